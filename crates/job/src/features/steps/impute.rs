//! The `impute` step: replaces missing values (null and NaN) with a constant that is either given or computed from the
//! training rows.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::facts::{Facts, NotFitted, Seen, Statistic};
use crate::features::frame::{Col, Kind};
use crate::features::op::{Fill, Op};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Refusal, Step, Takes, Written, planned};
use crate::features::types::{Type, float};

/// Maximum number of distinct values per column for the `most_frequent` strategy.
const MOST_DISTINCT: u64 = 1_000_000;

pub const STEP: Step = Step {
    name: "impute",
    doc: "replaces missing values (null and NaN)",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row(
                "strategy",
                Range::Word(&["mean", "median", "most_frequent", "constant"]),
                Unsaid::Is("mean"),
                "how to choose the fill value; statistics are computed on the training rows",
            )
            .same(&["method"]),
            row("fill_value", Range::Scalar, Unsaid::Depends("none"), "the fill value for `strategy: constant`").same(&["value"]),
            row("indicator", Range::Flag, Unsaid::Is("false"), "add a column `<column>_missing` that is 1 where the value was imputed")
                .same(&["add_indicator"]),
        ],
        value_where_due,
    ),
    same: &["SimpleImputer", "Imputer", "fillna"],
    plan: planned::<Impute>,
};

/// The method for choosing the fill value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Strategy {
    /// Mean of the training rows.
    Mean,
    /// Exact median of the training rows. For an even count, this is the mean of the two middle values.
    Median,
    /// Most frequent value. Ties go to the smallest value.
    MostFrequent,
    /// The given `fill_value`.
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
        (true, false) => Err(("fill_value", "`strategy: constant` requires a fill value", "set `fill_value`")),
        (false, true) => {
            Err(("fill_value", "`fill_value` applies only to `strategy: constant`", "set `strategy: constant`, or remove `fill_value`"))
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
    /// Returns the constant fill value as a string. Returns `Some(None)` for the other strategies, and `None` after
    /// recording an error.
    fn given(&self, planner: &mut Planner<'_>) -> Option<Option<String>> {
        let (message, hint) = match (self.strategy, &self.fill_value) {
            (Strategy::Constant, Some(Value::Bool(v))) => return Some(Some(v.to_string())),
            (Strategy::Constant, Some(Value::String(v))) => return Some(Some(v.clone())),
            (Strategy::Constant, Some(Value::Number(v))) => {
                let whole = v.as_i64().map(|i| i.to_string()).or_else(|| v.as_u64().map(|u| u.to_string()));
                return Some(whole.or_else(|| v.as_f64().map(float)));
            }
            (Strategy::Constant, None) => ("`strategy: constant` requires a fill value", "fill_value: 0"),
            (Strategy::Constant, Some(_)) => ("the fill value must be a number, a string or a boolean", "fill_value: 0"),
            (_, None) => return Some(None),
            (_, Some(_)) => ("`fill_value` applies only to `strategy: constant`", "strategy: constant"),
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
        (_, Some(Value::Bool(_))) => "boolean columns",
        (_, Some(_)) => "string columns, or date and timestamp columns if the fill value is a date or timestamp",
        _ => "columns that are not encoded yet",
    }
}

/// Returns the column's type after imputation. Means and medians are floats. Other fill values preserve the type if it
/// can represent them.
fn filled_type(averages: bool, given: Option<&str>, ty: Type) -> Type {
    let keeps = !averages && !matches!(ty, Type::Decimal(..)) && given.is_none_or(|text| ty.holds(text));
    if keeps { ty } else { Type::Float64 }
}

/// Computes the fill value from the statistics of the training rows.
fn found(strategy: Strategy, fill: &Fill, facts: &Facts<'_>) -> Result<String, NotFitted> {
    match strategy {
        Strategy::Mean => Ok(float(facts.moments(&fill.column)?.mean)),
        Strategy::Median => Ok(float(facts.quantiles(&fill.column)?[0])),
        Strategy::MostFrequent | Strategy::Constant => Ok(most_frequent(facts.values(&fill.column)?, fill.data_type)),
    }
}

/// Returns the most frequent value. Ties go to the smallest value, compared numerically for numeric columns and
/// bytewise otherwise.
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
