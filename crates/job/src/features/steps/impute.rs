//! `impute`: replaces missing values (null and NaN) by a constant, given or found in the training rows.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::facts::{Facts, NotFitted, Seen, Statistic};
use crate::features::frame::{Col, Kind};
use crate::features::op::{Fill, Op};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Refusal, Step, Takes, Written, planned};
use crate::features::types::{Type, float};

/// Most distinct values of a column whose most frequent one is looked for.
const MOST_DISTINCT: u64 = 1_000_000;

pub const STEP: Step = Step {
    name: "impute",
    doc: "fills null and NaN",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row(
                "strategy",
                Range::Word(&["mean", "median", "most_frequent", "constant"]),
                Unsaid::Is("mean"),
                "what it fills in, found in the training rows",
            )
            .same(&["method"]),
            row("fill_value", Range::Scalar, Unsaid::Depends("none"), "the value of `constant`").same(&["value"]),
            row("indicator", Range::Flag, Unsaid::Is("false"), "adds `<column>_missing`, 1 where something was filled in")
                .same(&["add_indicator"]),
        ],
        value_where_due,
    ),
    same: &["SimpleImputer", "Imputer", "fillna"],
    plan: planned::<Impute>,
};

/// How a missing value is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Strategy {
    /// Mean of the training rows.
    Mean,
    /// Exact median of the training rows (mean of the middle two).
    Median,
    /// Most frequent value; ties: the smallest.
    MostFrequent,
    /// `fill_value`.
    Constant,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Impute {
    columns: Vec<String>,
    strategy: Strategy,
    #[serde(default)]
    fill_value: Option<Value>,
    #[serde(default)]
    indicator: bool,
}

fn value_where_due(written: Written) -> Result<Value, Refusal> {
    let given = written.get("fill_value").is_some_and(|value| !value.is_null());
    match (written.get("strategy").and_then(Value::as_str) == Some("constant"), given) {
        (true, false) => Err(("fill_value", "`strategy: constant` needs the value", "write `fill_value`")),
        (false, true) => {
            Err(("fill_value", "`fill_value` is the value of `strategy: constant` only", "write `strategy: constant`"))
        }
        _ => Ok(Value::Object(written)),
    }
}

impl Arguments for Impute {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let strategy = self.strategy;
        let Some(given) = self.given(planner) else {
            planner.broken = true;
            return Vec::new();
        };
        let value = self.fill_value.as_ref();
        let averages = matches!(strategy, Strategy::Mean | Strategy::Median);
        let fits = |c: &Col| c.ty().is_some_and(|ty| accepts(strategy, given.as_deref(), value, ty));
        let wild = |c: &Col| fits(c) && !(averages && (c.categorical || c.ty() == Some(Type::Bool)));
        let names = planner.select(&self.columns, wild, fits, takes(strategy, value), false);
        let mut ops = Vec::new();
        for column in &names {
            let Some(ty) = planner.frame.get(column).and_then(Col::ty) else { continue };
            let data_type = filled_type(averages, given.as_deref(), ty);
            planner.replace(column, Kind::Plain(data_type));
            if self.indicator {
                let output = format!("{column}_missing");
                planner.add(Col { indicator: true, ..Col::plain(&output, Type::Int(64)) });
                ops.push(Op::Indicate { column: column.clone(), output });
            }
            ops.push(Op::Fill(Fill { column: column.clone(), value: given.clone().unwrap_or_default(), data_type }));
        }
        let (how, statistic) = match strategy {
            Strategy::Constant => return vec![Planned::Ready(ops)],
            Strategy::Mean => ("mean", Statistic::Moments),
            Strategy::Median => ("median", Statistic::Quantiles(vec![0.5])),
            Strategy::MostFrequent => ("most_frequent", Statistic::Values { limit: MOST_DISTINCT, advice: None }),
        };
        vec![Planned::learn(format!("impute ({how})"), statistic, names, ops, move |op, facts| {
            if let Op::Fill(fill) = op {
                fill.value = found(strategy, fill, facts)?;
            }
            Ok(())
        })]
    }
}

impl Impute {
    /// The value of `constant` as text: `Some(None)` for the other strategies, `None` after an error.
    fn given(&self, planner: &mut Planner<'_>) -> Option<Option<String>> {
        let (message, hint) = match (self.strategy, &self.fill_value) {
            (Strategy::Constant, Some(Value::Bool(v))) => return Some(Some(v.to_string())),
            (Strategy::Constant, Some(Value::String(v))) => return Some(Some(v.clone())),
            (Strategy::Constant, Some(Value::Number(v))) => {
                let whole = v.as_i64().map(|i| i.to_string()).or_else(|| v.as_u64().map(|u| u.to_string()));
                return Some(whole.or_else(|| v.as_f64().map(float)));
            }
            (Strategy::Constant, None) => ("the strategy constant needs a value", "fill_value: 0"),
            (Strategy::Constant, Some(_)) => ("the value must be a number, a text, true or false", "fill_value: 0"),
            (_, None) => return Some(None),
            (_, Some(_)) => ("only the strategy constant takes a value", "strategy: constant"),
        };
        planner.error("fill_value", message, hint);
        None
    }
}

fn accepts(strategy: Strategy, given: Option<&str>, value: Option<&Value>, ty: Type) -> bool {
    match (strategy, given, value) {
        (Strategy::Mean | Strategy::Median, _, _) => ty.is_numeric_feature(),
        (Strategy::MostFrequent, _, _) => true,
        (_, _, Some(Value::Number(_))) => ty.is_number(),
        (_, _, Some(Value::Bool(_))) => ty == Type::Bool,
        (_, Some(text), _) => ty == Type::Text || (matches!(ty, Type::Date | Type::Timestamp) && ty.holds(text)),
        _ => false,
    }
}

fn takes(strategy: Strategy, value: Option<&Value>) -> &'static str {
    match (strategy, value) {
        (Strategy::Mean | Strategy::Median, _) | (_, Some(Value::Number(_))) => "numeric columns",
        (_, Some(Value::Bool(_))) => "bool columns",
        (_, Some(_)) => "text columns, and dates and timestamps where the value is one",
        _ => "columns that are not encoded yet",
    }
}

/// Means and medians are floats; other values keep the column's type where it can hold them.
fn filled_type(averages: bool, given: Option<&str>, ty: Type) -> Type {
    let keeps = !averages && !matches!(ty, Type::Decimal(..)) && given.is_none_or(|text| ty.holds(text));
    if keeps { ty } else { Type::Float64 }
}

/// The value from the training rows.
fn found(strategy: Strategy, fill: &Fill, facts: &Facts<'_>) -> Result<String, NotFitted> {
    match strategy {
        Strategy::Mean => Ok(float(facts.moments(&fill.column)?.mean)),
        Strategy::Median => Ok(float(facts.quantiles(&fill.column)?[0])),
        Strategy::MostFrequent | Strategy::Constant => Ok(most_frequent(facts.values(&fill.column)?, fill.data_type)),
    }
}

/// Highest count; of several the smallest value: by number where it is one, else bytewise.
fn most_frequent(seen: &Seen, ty: Type) -> String {
    let top = seen.values.iter().map(|(_, n)| *n).max().unwrap_or_default();
    let tied = seen.values.iter().filter(|(_, n)| *n == top).map(|(v, _)| v);
    let best = if ty.is_integer() {
        tied.min_by_key(|v| v.parse::<i128>().unwrap_or(i128::MAX))
    } else if ty.is_number() {
        let number = |v: &String| v.parse::<f64>().unwrap_or(f64::INFINITY);
        tied.min_by(|a, b| number(a).total_cmp(&number(b)))
    } else {
        tied.min()
    };
    best.cloned().unwrap_or_default()
}
