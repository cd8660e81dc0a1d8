//! The `select` step: univariate feature selection by a statistical test, mutual information or variance, like
//! scikit-learn's `SelectKBest` and related selectors.

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{
    NON_NEGATIVE, POSITIVE_FRACTION, ParameterDefault, ParameterRange, ParameterSpec, define_parameter,
};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::planner::{FeaturePlanner, TargetType};
use crate::features::schema::FeatureColumn;
use crate::features::statistics::{FeatureFitError, FeatureStatistic, StepStatistics};
use crate::features::step::{
    ArgumentError, COLUMNS, FeatureSetChange, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax,
    plan_arguments,
};

/// Maximum number of categories per column.
const MAX_CATEGORIES: u64 = 10_000;
/// Maximum number of column names in one warning.
const MAX_NAMES_IN_WARNING: usize = 10;

pub const STEP: StepDefinition = StepDefinition {
    name: "select",
    doc: "univariate feature selection: keeps the columns most associated with the target and drops the others",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "by",
                ParameterRange::OneOf(&["test", "mutual_information", "variance"]),
                ParameterDefault::Fixed("test"),
                "the scoring function. test: chi-squared for a categorical column and class labels, otherwise an F-test; \
                 mutual_information: for categorical columns and class labels (bin numeric columns first); variance: \
                 population variance (Spark uses the sample variance), which needs no target",
            )
            .with_aliases(&["score_func"]),
            TOP,
            define_parameter("share", POSITIVE_FRACTION, ParameterDefault::Depends("none"), "fraction of the columns to keep")
                .with_aliases(&["percentile"]),
            define_parameter(
                "fpr",
                POSITIVE_FRACTION,
                ParameterDefault::Depends("none"),
                "false positive rate: keep columns with a p-value below this",
            ),
            define_parameter(
                "fdr",
                POSITIVE_FRACTION,
                ParameterDefault::Depends("none"),
                "false discovery rate to control with the Benjamini-Hochberg procedure",
            ),
            define_parameter(
                "fwe",
                POSITIVE_FRACTION,
                ParameterDefault::Depends("none"),
                "family-wise error rate to control with the Bonferroni correction",
            ),
            define_parameter("above", NON_NEGATIVE, ParameterDefault::Depends("none"), "keep columns with a score above this")
                .with_aliases(&["threshold"]),
            define_parameter(
                "target_type",
                ParameterRange::OneOf(&["categorical", "continuous"]),
                ParameterDefault::Depends("from the task, or else from the column's type"),
                "whether a numeric target holds class labels, in a job without `train`",
            )
            .with_aliases(&["label_type"]),
        ],
        validate_criterion,
    ),
    aliases: &[
        "SelectKBest",
        "SelectPercentile",
        "SelectFpr",
        "SelectFdr",
        "SelectFwe",
        "VarianceThreshold",
        "ChiSqSelector",
        "UnivariateFeatureSelector",
        "VarianceThresholdSelector",
    ],
    plan: plan_arguments::<Select>,
};

const TOP: ParameterSpec =
    define_parameter("top", ParameterRange::Integer(1, 1 << 20), ParameterDefault::Depends("none"), "number of columns to keep")
        .with_aliases(&["k", "num_top_features"]);

/// Checks that exactly one selection criterion is set, and that it is compatible with `by`.
fn validate_criterion(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let criteria: Vec<&str> = ["top", "share", "fpr", "fdr", "fwe", "above"]
        .into_iter()
        .filter(|key| args.get(*key).is_some_and(|v| !v.is_null()))
        .collect();
    // The criteria that start with `f` (`fpr`, `fdr` and `fwe`) are thresholds on p-values.
    let needs_p_values = criteria.iter().any(|key| key.starts_with('f'));
    let score_function = args.get("by").and_then(Value::as_str);
    match criteria.len() {
        0 => Err(("columns", "no selection criterion is set", "add `top: 10`, or one of share, fpr, fdr, fwe, above")),
        1 if needs_p_values && score_function != Some("test") => {
            Err(("by", "this scoring function does not produce p-values", "use `top`, `share` or `above`"))
        }
        1 => Ok(Value::Object(args)),
        _ => Err(("columns", "more than one selection criterion is set", "set only one of top, share, fpr, fdr, fwe, above")),
    }
}

/// Arguments of the `select` step. The field names are its keys in job files.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Select {
    columns: Vec<String>,
    /// The scoring function: `test`, `mutual_information` or `variance`.
    by: String,
    /// Number of columns to keep.
    top: Option<usize>,
    /// Fraction of the columns to keep.
    share: Option<f64>,
    /// False positive rate.
    fpr: Option<f64>,
    /// False discovery rate.
    fdr: Option<f64>,
    /// Family-wise error rate.
    fwe: Option<f64>,
    /// Score that a column must exceed to be kept.
    above: Option<f64>,
    /// The type of the target: `categorical` or `continuous`.
    target_type: Option<String>,
}

/// A column's name, score and p-value. The p-value is 0 if the scoring function has none.
type ScoredColumn = (String, f64, f64);

impl StepArguments for Select {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let is_supported_type = |ty: FeatureType| ty.is_numeric_feature() || ty.is_category();
        let expected = "numeric or categorical columns that are not encoded yet";
        let is_supported = |column: &FeatureColumn| column.ty().is_some_and(is_supported_type);
        let names = planner.select(&self.columns, is_supported, is_supported, expected, /* allow_roles */ false);
        let target_warning = if self.by == "variance" { None } else { self.check_target(planner) };
        let is_categorical = |name: &&String| {
            let column = planner.schema.get(name);
            column.is_some_and(|c| c.categorical || c.ty().is_some_and(|ty| !ty.is_numeric_feature()))
        };
        // Mutual information treats every column as categorical.
        let categorical_columns: Vec<String> = match self.by.as_str() {
            "mutual_information" => names.clone(),
            _ => names.iter().filter(is_categorical).cloned().collect(),
        };
        if self.by == "variance" && !categorical_columns.is_empty() {
            planner.error(
                "columns",
                format!("cannot compute the variance of non-numeric column `{}`", categorical_columns[0]),
                "list only numeric columns",
            );
        }
        let statistic = if self.by == "variance" {
            FeatureStatistic::Moments
        } else {
            FeatureStatistic::TargetAssociations { limit: MAX_CATEGORIES, categorical_columns }
        };
        let (label, columns) = (format!("select ({})", self.by), names.clone());
        let change = move |statistics: &mut StepStatistics<'_>| {
            if let Some(target_warning) = &target_warning {
                statistics.warn_step(target_warning);
            }
            Ok(FeatureSetChange { excluded: self.rejected_columns(&names, statistics)?, ..FeatureSetChange::default() })
        };
        vec![StepAction::fit_schema(label, statistic, columns, change)]
    }
}

impl Select {
    /// Checks that the target suits the test. Returns a warning if it is only assumed to be continuous.
    fn check_target(&self, planner: &mut FeaturePlanner<'_>) -> Option<String> {
        let categorical = self.target_type.as_deref().map(|target_type| target_type == "categorical");
        let needs_classes = self.by == "mutual_information";
        let preferred = if categorical.unwrap_or(needs_classes) { TargetType::Multiclass } else { TargetType::Continuous };
        let continuous = planner.resolve_target("by", preferred)? == TargetType::Continuous;
        let name = planner.job.columns.target.clone()?;
        // The explicit `target_type` contradicts the resolved type.
        if categorical == Some(continuous) {
            let actual = if continuous { "continuous" } else { "categorical" };
            let message = format!("target `{name}` is {actual}, according to the task, its type or an earlier step");
            planner.error("target_type", message, "remove `target_type`");
        } else if needs_classes && continuous {
            let message = format!("mutual information needs class labels, and target `{name}` is continuous");
            planner.error("by", message, "use `by: test`");
        }
        let is_assumed_continuous = continuous && categorical.is_none() && planner.job.train.is_none();
        is_assumed_continuous
            .then(|| format!("treats target `{name}` as continuous; set `target_type: categorical` if it holds class labels"))
    }

    /// Scores the columns and returns those that are not selected.
    fn rejected_columns(&self, names: &[String], statistics: &mut StepStatistics<'_>) -> Result<Vec<String>, FeatureFitError> {
        let mut scored: Vec<ScoredColumn> = Vec::with_capacity(names.len());
        for name in names {
            scored.push(match self.by.as_str() {
                "variance" => (name.clone(), statistics.moments(name)?.variance, 0.0),
                "mutual_information" => {
                    (name.clone(), statistics.target_association(name)?.mutual_information().unwrap_or(0.0), 0.0)
                }
                _ => {
                    let test_result = statistics.target_association(name)?.test();
                    (name.clone(), test_result.statistic, if test_result.p_value.is_nan() { 1.0 } else { test_result.p_value })
                }
            });
        }
        // Sort by p-value first, because scores of different tests are not comparable. Ties preserve the column order.
        scored.sort_by(|a, b| {
            let by_score = b.1.total_cmp(&a.1);
            if self.above.is_some() { by_score } else { a.2.total_cmp(&b.2).then(by_score) }
        });
        let selected_count = self.selected_count(&scored);
        if selected_count == 0 {
            let best =
                scored.first().map(|(name, score, p)| format!("the best is `{name}` with a score of {score:.4} and p = {p:.4}"));
            return Err(statistics.step_error(&format!("no column was selected: {}", best.unwrap_or_default())));
        }
        let rejected_names: Vec<String> = scored.drain(selected_count..).map(|(name, _, _)| name).collect();
        if !rejected_names.is_empty() {
            let overflow_suffix = if rejected_names.len() > MAX_NAMES_IN_WARNING {
                format!(" and {} more", rejected_names.len() - MAX_NAMES_IN_WARNING)
            } else {
                String::new()
            };
            statistics.warn_step(&format!(
                "dropped {}{overflow_suffix}",
                rejected_names[..rejected_names.len().min(MAX_NAMES_IN_WARNING)].join(", ")
            ));
        }
        Ok(rejected_names)
    }

    /// Returns the number of columns to keep. `scored` must be sorted with the best column first.
    fn selected_count(&self, scored: &[ScoredColumn]) -> usize {
        let column_count = scored.len();
        let count_below = |limit: f64| scored.iter().filter(|(_, _, p)| *p < limit).count();
        if let Some(top) = self.top {
            return top.min(column_count);
        }
        if let Some(share) = self.share {
            return ((column_count as f64 * share) as usize).max(1);
        }
        if let Some(fdr) = self.fdr {
            // Benjamini-Hochberg: keep all columns up to the largest rank k whose p-value is at most `fdr * k / n`.
            let is_significant = |i: &usize| scored[*i].2 <= fdr * (*i + 1) as f64 / column_count as f64;
            return (0..column_count).rev().find(is_significant).map_or(0, |last| last + 1);
        }
        if let Some(above) = self.above {
            return scored.iter().filter(|(_, score, _)| *score > above).count();
        }
        // Exactly one of `fpr` and `fwe` is set here. The latter applies the Bonferroni correction.
        self.fpr.map_or(0, count_below) + self.fwe.map_or(0, |fwe| count_below(fwe / column_count as f64))
    }
}
