//! The `target_encode` step: replaces each category with its mean target, shrunk toward the global mean, like
//! scikit-learn's `TargetEncoder`.
//!
//! Training rows are encoded by cross-fitting, so that a row's own target does not leak into its features.

use serde::Deserialize;
use sheaf_learn_statistics::category_targets::{ColumnTargets, MomentsByFold};
use sheaf_model_spec::parameter::{NAME, NON_NEGATIVE, ParameterDefault, ParameterRange, define_parameter};
use sheaf_numeric::moments::WeightedMoments;
use sheaf_table_spec::feature_type::FeatureType;

use super::one_hot::MAX_CATEGORIES;
use crate::SplitSpec;
use crate::features::op::{CategoryLookupOp, CrossFitting, FeatureOp, FoldEncoding};
use crate::features::planner::{FeaturePlanner, TargetType};
use crate::features::schema::{FeatureColumn, FeatureColumnKind};
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

pub const STEP: StepDefinition = StepDefinition {
    name: "target_encode",
    doc: "replaces each category with its smoothed mean target; training rows are cross-fitted to prevent leakage",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "smoothing",
                NON_NEGATIVE,
                ParameterDefault::Depends("estimated from the variance within the category"),
                "weight of the global mean, as a number of rows added to each category",
            )
            .with_aliases(&["smooth", "m"]),
            define_parameter(
                "folds",
                ParameterRange::Integer(2, 20),
                ParameterDefault::Fixed("5"),
                "number of cross-fitting folds; a training row is encoded from the other folds, or from the earlier folds \
                 in a time-based split",
            )
            .with_aliases(&["cv"]),
            define_parameter(
                "suffix",
                NAME,
                ParameterDefault::Depends("none: the column is replaced"),
                "write the result to a new column whose name ends in this suffix",
            ),
        ],
        store_unchanged,
    ),
    aliases: &["TargetEncoder", "mean_encode", "likelihood_encode", "MEstimateEncoder"],
    plan: plan_arguments::<TargetEncode>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TargetEncode {
    columns: Vec<String>,
    #[serde(default)]
    smoothing: Option<f64>,
    #[serde(default = "default_folds")]
    folds: u32,
    #[serde(default)]
    suffix: Option<String>,
}

/// Returns the default number of folds.
fn default_folds() -> u32 {
    5
}

impl StepArguments for TargetEncode {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        validate_target(planner);
        let (columns_and_suffix, smoothing) = ((self.columns.as_slice(), self.suffix.as_deref()), self.smoothing);
        plan(planner, "target_encode", columns_and_suffix, self.folds, move |category, overall| {
            smoothed_mean(category, overall, smoothing)
        })
    }
}

/// Plans a cross-fitted encoding. `encode` computes a category's value from its target statistics and those of all
/// rows. With a suffix, the results are new columns.
pub(super) fn plan(
    planner: &mut FeaturePlanner<'_>,
    label: &str,
    (columns, suffix): (&[String], Option<&str>),
    folds: u32,
    encode: impl Fn(WeightedMoments, WeightedMoments) -> f64 + Send + Sync + 'static,
) -> Vec<StepAction> {
    let names = planner.select_categorical(columns, /* allow_roles */ false);
    let mut ops = Vec::new();
    for name in &names {
        let output = suffix.map(|suffix| format!("{name}{suffix}"));
        match &output {
            Some(output) => planner.add(FeatureColumn::plain(output, FeatureType::Float64)),
            None => planner.encode(name, FeatureColumnKind::Plain(FeatureType::Float64)),
        }
        ops.push(FeatureOp::CategoryLookup(CategoryLookupOp { output, ..CategoryLookupOp::unfitted(name) }));
    }
    let seed = planner.job.seed;
    // In a time-based split, a row is encoded from the earlier folds. Otherwise it is encoded from all other folds.
    let time_boundaries = match &planner.job.split {
        Some(SplitSpec::Time(split)) => split.training_period_boundaries(folds),
        _ => Vec::new(),
    };
    let folds = if time_boundaries.is_empty() { folds.max(2) } else { time_boundaries.len() as u32 + 1 };
    // Rows of the same group share a fold, unless the folds are time-based.
    let group_column = planner.job.columns.split_group().filter(|_| time_boundaries.is_empty()).map(str::to_owned);
    let statistic = FeatureStatistic::CategoryTargets { limit: MAX_CATEGORIES, folds, seed, cuts: time_boundaries.clone() };
    vec![StepAction::fit_constants(label, statistic, names, ops, move |op, statistics| {
        if let FeatureOp::CategoryLookup(lookup) = op {
            let (targets, is_time_based) = (statistics.category_targets(&lookup.column)?, !time_boundaries.is_empty());
            // Rows outside the training split use the encoding from all folds.
            let full_encoding = encode_from_folds(targets, &|_| true, &encode);
            lookup.names = targets.values.iter().map(|(value, _)| String::from_utf8_lossy(&value.0).into_owned()).collect();
            (lookup.encoded_values, lookup.unseen, lookup.missing) =
                (full_encoding.values, full_encoding.unseen, full_encoding.missing);
            // `source_folds(fold)` selects the folds from which the rows of `fold` are encoded.
            let source_folds = |fold: usize| move |other: usize| if is_time_based { other < fold } else { other != fold };
            let folds =
                (0..targets.overall.0.len()).map(|fold| encode_from_folds(targets, &source_folds(fold), &encode)).collect();
            lookup.cross_fitting =
                Some(CrossFitting { seed, folds, fold_start_times: time_boundaries.clone(), group: group_column.clone() });
            // Cross-fitting needs at least two non-empty folds.
            if let Some(group_column) =
                group_column.as_ref().filter(|_| targets.overall.0.iter().filter(|fold| fold.weight > 0.0).count() < 2)
            {
                let warning = format!(
                    "is encoded as a constant in the training rows, because all groups of `{group_column}` lie in one fold; raise \
                     `folds`, or group by a column with more distinct values"
                );
                statistics.warn(&lookup.column, &warning);
            }
        }
        Ok(())
    })]
}

/// Records an error unless the job has a target whose mean is meaningful.
fn validate_target(planner: &mut FeaturePlanner<'_>) {
    let job = planner.job;
    if reject_unsupervised(planner) {
        return;
    }
    if planner.resolve_target("columns", TargetType::Continuous) == Some(TargetType::Multiclass) {
        if job.train.is_none() {
            // Class labels have a mean only if they are binary, which is checked when they are read.
            planner.resolve_target("columns", TargetType::Binary);
        } else {
            let hint = "encode the column with one_hot or count_encode, or pass it unencoded to a tree model";
            planner.error("columns", "target encoding does not support multiclass targets", hint);
        }
    }
}

/// Records an error and returns true if the learner must not see the target, which then only serves to evaluate it.
pub(super) fn reject_unsupervised(planner: &mut FeaturePlanner<'_>) -> bool {
    let Some(train) = &planner.job.train else { return false };
    let task = sheaf_learn::registry::task(&train.algorithm, &train.params);
    let unsupervised = task.is_some_and(|task| !task.info().is_supervised);
    if unsupervised {
        let message = format!("{} is unsupervised, so its features cannot be encoded by a target", train.algorithm);
        planner.error("columns", message, "use one_hot or count_encode instead");
    }
    unsupervised
}

/// Computes the encoding of each category from the folds for which `use_fold` returns true.
fn encode_from_folds(
    targets: &ColumnTargets,
    use_fold: &dyn Fn(usize) -> bool,
    encode: &dyn Fn(WeightedMoments, WeightedMoments) -> f64,
) -> FoldEncoding {
    let sum = |folds: &MomentsByFold| -> WeightedMoments {
        folds.0.iter().enumerate().filter(|(fold, _)| use_fold(*fold)).map(|(_, moments)| *moments).sum()
    };
    let mut overall = sum(&targets.overall);
    if overall.weight == 0.0 {
        // The selected folds are empty. This happens if all rows are in one fold, and for the first fold of a
        // time-based split. All categories then get the same mean, taken from the first non-empty fold.
        overall = targets.overall.0.iter().copied().find(|moments| moments.weight > 0.0).unwrap_or_default();
    }
    let encode_category = |folds: &MomentsByFold| encode(sum(folds), overall);
    FoldEncoding {
        values: targets.values.iter().map(|(_, folds)| encode_category(folds)).collect(),
        unseen: Some(encode(WeightedMoments::default(), overall)),
        missing: Some(encode_category(&targets.missing)),
    }
}

/// Returns the mean target of a category, shrunk toward the global mean.
///
/// If `smoothing` is `None`, the shrinkage follows equations 5 and 6 of D. Micci-Barreca, "A preprocessing scheme for
/// high-cardinality categorical attributes in classification and prediction problems" (2001).
fn smoothed_mean(category: WeightedMoments, overall: WeightedMoments, smoothing: Option<f64>) -> f64 {
    if category.weight == 0.0 {
        return overall.mean;
    }
    let category_weight = match smoothing {
        Some(rows) => category.weight / (category.weight + rows),
        None => {
            let scaled_overall_variance = overall.squared_deviations / overall.weight * category.weight;
            scaled_overall_variance / (scaled_overall_variance + category.squared_deviations / category.weight)
        }
    };
    // The weight is NaN if the target is constant, because both variances are then 0.
    if category_weight.is_nan() { overall.mean } else { category_weight * category.mean + (1.0 - category_weight) * overall.mean }
}
