//! The `ordinal` step: encodes categories as 0, 1, 2 and so on, like scikit-learn's `OrdinalEncoder`.

use std::cmp::Reverse;

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::one_hot::MOST_CATEGORIES;
use crate::features::facts::Statistic;
use crate::features::frame::{Col, Kind};
use crate::features::op::{Op, Table};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Refusal, Step, Takes, Written, planned};
use crate::features::types::{Type, float};

const LIST: Range = Range::Other(
    "a list of categories, or frequency",
    r#"{"oneOf": [{"const": "frequency"}, {"type": "array", "items": {"type": ["string", "number", "boolean"]}, "minItems": 1, "uniqueItems": true}]}"#,
);

pub const STEP: Step = Step {
    name: "ordinal",
    doc: "encodes categories as 0, 1, 2 and so on, in a given order or in sorted order",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row(
                "order",
                LIST,
                Unsaid::Depends("numeric order for integers, byte order otherwise"),
                "the categories in order, starting with the one encoded as 0; `frequency` puts the most frequent first",
            )
            .same(&["categories"]),
            row(
                "unknown",
                Range::Word(&["missing", "error"]),
                Unsaid::Is("missing"),
                "how to handle an unknown category",
            ),
        ],
        texts,
    ),
    same: &["OrdinalEncoder", "StringIndexer", "string_index", "label_encode"],
    plan: planned::<Ordinal>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ordinal {
    columns: Vec<String>,
    #[serde(default)]
    order: Option<Order>,
    #[serde(default)]
    unknown: Unseen,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Order {
    Given(Vec<String>),
    Learnt(By),
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum By {
    Frequency,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Unseen {
    #[default]
    Missing,
    Error,
}

/// Validates `order` and converts its categories to canonical strings.
fn texts(mut written: Written) -> Result<Value, Refusal> {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Number(number) if number.is_f64() => number.as_f64().map(float),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    };
    let wrong = (
        "order",
        "`order` must be a list of distinct categories, or `frequency`",
        "for example `order: [low, middle, high]`",
    );
    if let Some(order) = written.get_mut("order").filter(|order| !order.is_null() && order.as_str() != Some("frequency")) {
        let texts: Option<Vec<String>> = order.as_array().and_then(|all| all.iter().map(text).collect());
        let texts = texts.filter(|all| !all.is_empty()).ok_or(wrong)?;
        if (1..texts.len()).any(|i| texts[..i].contains(&texts[i])) {
            return Err(wrong);
        }
        *order = texts.into();
    }
    Ok(Value::Object(written))
}

impl Arguments for Ordinal {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let names = planner.categories_of(&self.columns, false);
        let types: Vec<(String, Option<Type>)> =
            names.iter().map(|name| (name.clone(), planner.frame.get(name).and_then(Col::ty))).collect();
        for name in &names {
            planner.encode(name, Kind::Plain(Type::Float64));
        }
        let by_frequency = matches!(self.order, Some(Order::Learnt(By::Frequency)));
        let order = if let Some(Order::Given(order)) = &self.order { order.clone() } else { Vec::new() };
        let strict = self.unknown == Unseen::Error;
        let table = |column: &String| Table { numbers: numbered(&order), names: order.clone(), strict, ..Table::of(column) };
        let ops = names.iter().map(|column| Op::Table(table(column))).collect();
        if self.order.is_some() && !by_frequency {
            return vec![Planned::Ready(ops)];
        }
        let statistic = Statistic::Values { limit: MOST_CATEGORIES, advice: None };
        vec![Planned::learn("ordinal", statistic, names, ops, move |op, facts| {
            if let Op::Table(table) = op {
                let mut met = facts.values(&table.column)?.values.clone();
                let whole = types.iter().any(|(name, ty)| *name == table.column && ty.is_some_and(Type::is_integer));
                match whole {
                    true => met.sort_by_key(|(name, _)| name.parse::<i128>().unwrap_or(i128::MAX)),
                    false => met.sort_unstable(),
                }
                if by_frequency {
                    // The sort is stable, so equally frequent categories stay in sorted order.
                    met.sort_by_key(|(_, rows)| Reverse(*rows));
                }
                table.names = met.into_iter().map(|(name, _)| name).collect();
                table.numbers = numbered(&table.names);
            }
            Ok(())
        })]
    }
}

fn numbered(names: &[String]) -> Vec<f64> {
    (0..names.len()).map(|at| at as f64).collect()
}
