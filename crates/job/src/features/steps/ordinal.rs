//! The `ordinal` step: encodes categories as 0, 1, 2 and so on, like scikit-learn's `OrdinalEncoder`.

use std::cmp::Reverse;

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::parameter::{ParameterDefault, ParameterRange, parameter_row};

use super::one_hot::MAX_CATEGORIES;
use crate::features::frame::{FeatureColumn, FeatureColumnKind};
use crate::features::op::{CategoryLookupOp, FeatureOp};
use crate::features::plan::FeaturePlanner;
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};
use crate::features::types::{FeatureType, canonical_float};

const LIST: ParameterRange = ParameterRange::Other(
    "a list of categories, or frequency",
    r#"{"oneOf": [{"const": "frequency"}, {"type": "array", "items": {"type": ["string", "number", "boolean"]}, "minItems": 1, "uniqueItems": true}]}"#,
);

pub const STEP: StepDefinition = StepDefinition {
    name: "ordinal",
    doc: "encodes categories as 0, 1, 2 and so on, in a given order or in sorted order",
    syntax: StepSyntax::Keys(
        &[
            COLUMNS,
            parameter_row(
                "order",
                LIST,
                ParameterDefault::Depends("numeric order for integers, byte order otherwise"),
                "the categories in order, starting with the one encoded as 0; `frequency` puts the most frequent first",
            )
            .with_aliases(&["categories"]),
            parameter_row(
                "unknown",
                ParameterRange::OneOf(&["missing", "error"]),
                ParameterDefault::Fixed("missing"),
                "how to handle an unknown category",
            ),
        ],
        normalize_order,
    ),
    aliases: &["OrdinalEncoder", "StringIndexer", "string_index", "label_encode"],
    plan: plan_arguments::<Ordinal>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ordinal {
    columns: Vec<String>,
    #[serde(default)]
    order: Option<CategoryOrder>,
    #[serde(default)]
    unknown: UnseenPolicy,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum CategoryOrder {
    Given(Vec<String>),
    Learnt(FittedOrder),
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum FittedOrder {
    Frequency,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum UnseenPolicy {
    #[default]
    Missing,
    Error,
}

/// Validates `order` and converts its categories to canonical strings.
fn normalize_order(mut args: ParsedArguments) -> Result<Value, ArgumentError> {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Number(number) if number.is_f64() => number.as_f64().map(canonical_float),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    };
    let error =
        ("order", "`order` must be a list of distinct categories, or `frequency`", "for example `order: [low, middle, high]`");
    if let Some(order) = args.get_mut("order").filter(|order| !order.is_null() && order.as_str() != Some("frequency")) {
        let texts: Option<Vec<String>> = order.as_array().and_then(|all| all.iter().map(text).collect());
        let texts = texts.filter(|all| !all.is_empty()).ok_or(error)?;
        if (1..texts.len()).any(|i| texts[..i].contains(&texts[i])) {
            return Err(error);
        }
        *order = texts.into();
    }
    Ok(Value::Object(args))
}

impl StepArguments for Ordinal {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let names = planner.select_categorical(&self.columns, false);
        let types: Vec<(String, Option<FeatureType>)> =
            names.iter().map(|name| (name.clone(), planner.frame.get(name).and_then(FeatureColumn::ty))).collect();
        for name in &names {
            planner.encode(name, FeatureColumnKind::Plain(FeatureType::Float64));
        }
        let by_frequency = matches!(self.order, Some(CategoryOrder::Learnt(FittedOrder::Frequency)));
        let order = if let Some(CategoryOrder::Given(order)) = &self.order { order.clone() } else { Vec::new() };
        let strict = self.unknown == UnseenPolicy::Error;
        let table = |column: &String| CategoryLookupOp {
            numbers: ordinal_codes(&order),
            names: order.clone(),
            strict,
            ..CategoryLookupOp::unfitted(column)
        };
        let ops = names.iter().map(|column| FeatureOp::Table(table(column))).collect();
        if self.order.is_some() && !by_frequency {
            return vec![StepAction::Ready(ops)];
        }
        let statistic = FeatureStatistic::Values { limit: MAX_CATEGORIES, advice: None };
        vec![StepAction::fit_constants("ordinal", statistic, names, ops, move |op, facts| {
            if let FeatureOp::Table(table) = op {
                let mut categories = facts.values(&table.column)?.values.clone();
                let is_integer = types.iter().any(|(name, ty)| *name == table.column && ty.is_some_and(FeatureType::is_integer));
                match is_integer {
                    true => categories.sort_by_key(|(name, _)| name.parse::<i128>().unwrap_or(i128::MAX)),
                    false => categories.sort_unstable(),
                }
                if by_frequency {
                    // The sort is stable, so equally frequent categories stay in sorted order.
                    categories.sort_by_key(|(_, rows)| Reverse(*rows));
                }
                table.names = categories.into_iter().map(|(name, _)| name).collect();
                table.numbers = ordinal_codes(&table.names);
            }
            Ok(())
        })]
    }
}

fn ordinal_codes(names: &[String]) -> Vec<f64> {
    (0..names.len()).map(|at| at as f64).collect()
}
