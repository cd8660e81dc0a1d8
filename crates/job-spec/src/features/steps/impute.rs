//! The `impute` step: replaces missing values (null and NaN) with a constant that is either given or computed from the
//! training rows.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::{FeatureType, canonical_float};

use crate::features::op::{FeatureOp, FillOp};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::{FeatureColumn, FeatureColumnKind};
use crate::features::statistics::{DistinctValueCounts, FeatureFitError, FeatureStatistic, StepStatistics};
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};

/// Maximum number of distinct values per column for the `most_frequent` strategy.
const MAX_DISTINCT_VALUES: u64 = 1_000_000;

pub const STEP: StepDefinition = StepDefinition {
    name: "impute",
    doc: "replaces missing values (null and NaN)",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "strategy",
                ParameterRange::OneOf(&["mean", "median", "most_frequent", "constant"]),
                ParameterDefault::Fixed("mean"),
                "how to choose the fill value; statistics are computed on the training rows",
            )
            .with_aliases(&["method"]),
            define_parameter(
                "fill_value",
                ParameterRange::Scalar,
                ParameterDefault::Depends("none"),
                "the fill value for `strategy: constant`",
            )
            .with_aliases(&["value"]),
            define_parameter(
                "indicator",
                ParameterRange::Boolean,
                ParameterDefault::Fixed("false"),
                "add a column `<column>_missing` that is 1 where the value was imputed",
            )
            .with_aliases(&["add_indicator"]),
        ],
        validate_fill_value,
    ),
    aliases: &["SimpleImputer", "Imputer", "fillna"],
    plan: plan_arguments::<Impute>,
};

/// The method for choosing the fill value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ImputeStrategy {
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
    strategy: ImputeStrategy,
    #[serde(default)]
    fill_value: Option<Value>,
    #[serde(default)]
    indicator: bool,
}

fn validate_fill_value(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let has_fill_value = args.get("fill_value").is_some_and(|value| !value.is_null());
    match (args.get("strategy").and_then(Value::as_str) == Some("constant"), has_fill_value) {
        (true, false) => Err(("fill_value", "`strategy: constant` requires a fill value", "set `fill_value`")),
        (false, true) => Err((
            "fill_value",
            "`fill_value` applies only to `strategy: constant`",
            "set `strategy: constant`, or remove `fill_value`",
        )),
        _ => Ok(Value::Object(args)),
    }
}

impl StepArguments for Impute {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let strategy = self.strategy;
        let Some(constant) = self.constant_value(planner) else {
            planner.schema_unknown = true;
            return Vec::new();
        };
        let value = self.fill_value.as_ref();
        let is_average = matches!(strategy, ImputeStrategy::Mean | ImputeStrategy::Median);
        let is_supported = |c: &FeatureColumn| c.ty().is_some_and(|ty| supports_type(strategy, constant.as_deref(), value, ty));
        // For the mean and median, wildcards skip categorical and boolean columns. They can still be listed by name.
        let matches_wildcard =
            |c: &FeatureColumn| is_supported(c) && !(is_average && (c.categorical || c.ty() == Some(FeatureType::Bool)));
        let names = planner.select(
            &self.columns,
            matches_wildcard,
            is_supported,
            describe_supported_types(strategy, value),
            /* allow_roles */ false,
        );
        let mut ops = Vec::new();
        for column in &names {
            let Some(ty) = planner.schema.get(column).and_then(FeatureColumn::ty) else { continue };
            let data_type = filled_type(is_average, constant.as_deref(), ty);
            planner.replace(column, FeatureColumnKind::Plain(data_type));
            if self.indicator {
                let output = format!("{column}_missing");
                planner.add(FeatureColumn { indicator: true, ..FeatureColumn::plain(&output, FeatureType::Int(64)) });
                ops.push(FeatureOp::MissingIndicator { column: column.clone(), output });
            }
            ops.push(FeatureOp::Fill(FillOp { column: column.clone(), value: constant.clone().unwrap_or_default(), data_type }));
        }
        let (strategy_name, statistic) = match strategy {
            ImputeStrategy::Constant => return vec![StepAction::Ready(ops)],
            ImputeStrategy::Mean => ("mean", FeatureStatistic::Moments),
            ImputeStrategy::Median => ("median", FeatureStatistic::Quantiles(vec![0.5])),
            ImputeStrategy::MostFrequent => {
                ("most_frequent", FeatureStatistic::DistinctValues { limit: MAX_DISTINCT_VALUES, hint: None })
            }
        };
        vec![StepAction::fit_constants(format!("impute ({strategy_name})"), statistic, names, ops, move |op, statistics| {
            if let FeatureOp::Fill(fill) = op {
                fill.value = fit_fill_value(strategy, fill, statistics)?;
            }
            Ok(())
        })]
    }
}

impl Impute {
    /// Returns the constant fill value as a string. Returns `Some(None)` for the other strategies, and `None` after
    /// recording an error.
    fn constant_value(&self, planner: &mut FeaturePlanner<'_>) -> Option<Option<String>> {
        let (message, hint) = match (self.strategy, &self.fill_value) {
            (ImputeStrategy::Constant, Some(Value::Bool(v))) => return Some(Some(v.to_string())),
            (ImputeStrategy::Constant, Some(Value::String(v))) => return Some(Some(v.clone())),
            (ImputeStrategy::Constant, Some(Value::Number(v))) => {
                let integer = v.as_i64().map(|i| i.to_string()).or_else(|| v.as_u64().map(|u| u.to_string()));
                return Some(integer.or_else(|| v.as_f64().map(canonical_float)));
            }
            (ImputeStrategy::Constant, None) => ("`strategy: constant` requires a fill value", "fill_value: 0"),
            (ImputeStrategy::Constant, Some(_)) => ("the fill value must be a number, a string or a boolean", "fill_value: 0"),
            (_, None) => return Some(None),
            (_, Some(_)) => ("`fill_value` applies only to `strategy: constant`", "strategy: constant"),
        };
        planner.error("fill_value", message, hint);
        None
    }
}

/// Returns whether a column of type `ty` can be imputed. `value` is the job's `fill_value`, and `constant` is its
/// string form.
fn supports_type(strategy: ImputeStrategy, constant: Option<&str>, value: Option<&Value>, ty: FeatureType) -> bool {
    match (strategy, constant, value) {
        (ImputeStrategy::Mean | ImputeStrategy::Median, _, _) => ty.is_numeric_feature(),
        (ImputeStrategy::MostFrequent, _, _) => !matches!(ty, FeatureType::Binary | FeatureType::TextList),
        (_, _, Some(Value::Number(_))) => ty.is_number(),
        (_, _, Some(Value::Bool(_))) => ty == FeatureType::Bool,
        (_, Some(text), _) => {
            ty == FeatureType::Text || (matches!(ty, FeatureType::Date | FeatureType::Timestamp) && ty.can_represent(text))
        }
        _ => false,
    }
}

fn describe_supported_types(strategy: ImputeStrategy, value: Option<&Value>) -> &'static str {
    match (strategy, value) {
        (ImputeStrategy::Mean | ImputeStrategy::Median, _) | (_, Some(Value::Number(_))) => "numeric columns",
        (_, Some(Value::Bool(_))) => "boolean columns",
        (_, Some(_)) => "string columns, or date and timestamp columns if the fill value is a date or timestamp",
        _ => "columns that are not encoded yet",
    }
}

/// Returns the column's type after imputation. Means and medians are floats. Other fill values preserve the type if it
/// can represent them.
fn filled_type(is_average: bool, constant: Option<&str>, ty: FeatureType) -> FeatureType {
    let preserves_type =
        !is_average && !matches!(ty, FeatureType::Decimal(..)) && constant.is_none_or(|text| ty.can_represent(text));
    if preserves_type { ty } else { FeatureType::Float64 }
}

/// Computes the fill value from the statistics of the training rows.
fn fit_fill_value(strategy: ImputeStrategy, fill: &FillOp, statistics: &StepStatistics<'_>) -> Result<String, FeatureFitError> {
    match strategy {
        ImputeStrategy::Mean => Ok(canonical_float(statistics.moments(&fill.column)?.mean)),
        ImputeStrategy::Median => Ok(canonical_float(statistics.quantiles(&fill.column)?[0])),
        ImputeStrategy::MostFrequent | ImputeStrategy::Constant => {
            Ok(most_frequent(statistics.distinct_values(&fill.column)?, fill.data_type))
        }
    }
}

/// Returns the most frequent value. Ties go to the smallest value, compared numerically for numeric columns and
/// bytewise otherwise.
fn most_frequent(value_counts: &DistinctValueCounts, ty: FeatureType) -> String {
    let max_count = value_counts.values.iter().map(|(_, n)| *n).max().unwrap_or_default();
    let tied_values = value_counts.values.iter().filter(|(_, n)| *n == max_count).map(|(v, _)| v);
    let best = if ty.is_integer() {
        tied_values.min_by_key(|v| v.parse::<i128>().unwrap_or(i128::MAX))
    } else if ty.is_number() {
        let parse_number = |v: &String| v.parse::<f64>().unwrap_or(f64::INFINITY);
        tied_values.min_by(|a, b| parse_number(a).total_cmp(&parse_number(b)))
    } else {
        tied_values.min()
    };
    best.cloned().unwrap_or_default()
}
