//! The `target_encode` step: replaces each category with its mean target, shrunk toward the global mean, like
//! scikit-learn's `TargetEncoder`.
//!
//! Training rows are encoded by cross-fitting, so that a row's own target does not leak into its features.

use serde::Deserialize;
use serde_json::json;
use sheaf_learn::parameter::{FROM_0, NAME, Range, Unsaid, row};
use sheaf_learn::statistics::category_targets::{ByFold, ColumnTargets, Tally};

use super::one_hot::MOST_CATEGORIES;
use crate::Split;
use crate::features::facts::Statistic;
use crate::features::frame::{Col, Kind};
use crate::features::op::{Crossed, Numbers, Op, Table};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::supervised::TargetType;
use crate::features::types::Type;

pub const STEP: Step = Step {
    name: "target_encode",
    doc: "replaces each category with its smoothed mean target; training rows are cross-fitted to prevent leakage",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row(
                "smoothing",
                FROM_0,
                Unsaid::Depends("estimated from the variance within the category"),
                "weight of the global mean, as a number of rows added to each category",
            )
            .same(&["smooth", "m"]),
            row(
                "folds",
                Range::Whole(2, 20),
                Unsaid::Is("5"),
                "number of cross-fitting folds; a training row is encoded from the other folds, or from the earlier folds in a time-based split",
            )
            .same(&["cv"]),
            row("suffix", NAME, Unsaid::Depends("none: the column is replaced"), "write the result to a new column whose name ends in this suffix"),
        ],
        as_written,
    ),
    same: &["TargetEncoder", "mean_encode", "likelihood_encode", "MEstimateEncoder"],
    plan: planned::<TargetEncode>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TargetEncode {
    columns: Vec<String>,
    #[serde(default)]
    smoothing: Option<f64>,
    #[serde(default = "five")]
    folds: u32,
    #[serde(default)]
    suffix: Option<String>,
}

fn five() -> u32 {
    5
}

impl Arguments for TargetEncode {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        refuse_without_target(planner);
        let (columns, smoothing) = ((self.columns.as_slice(), self.suffix.as_deref()), self.smoothing);
        plan(planner, "target_encode", columns, self.folds, move |own, all| encoded(own, all, smoothing))
    }
}

/// Plans a cross-fitted encoding. `encode` computes a category's value from its target statistics and those of all
/// rows. With a suffix, the results are new columns.
pub(super) fn plan(
    planner: &mut Planner<'_>,
    label: &str,
    (columns, suffix): (&[String], Option<&str>),
    folds: u32,
    encode: impl Fn(Tally, Tally) -> f64 + Send + Sync + 'static,
) -> Vec<Planned> {
    let names = planner.categories_of(columns, false);
    let mut ops = Vec::new();
    for name in &names {
        let output = suffix.map(|suffix| format!("{name}{suffix}"));
        match &output {
            Some(output) => planner.add(Col::plain(output, Type::Float64)),
            None => planner.encode(name, Kind::Plain(Type::Float64)),
        }
        ops.push(Op::Table(Table { output, ..Table::of(name) }));
    }
    let seed = planner.job.seed;
    // In a time-based split, a row is encoded from the earlier folds. Otherwise it is encoded from all other folds.
    let cuts = match &planner.job.split {
        Some(Split::Time(split)) => split.cuts(folds),
        _ => Vec::new(),
    };
    let folds = if cuts.is_empty() { folds.max(2) } else { cuts.len() as u32 + 1 };
    let group = planner.job.columns.split_group().filter(|_| cuts.is_empty()).map(str::to_owned);
    let statistic = Statistic::Targets { limit: MOST_CATEGORIES, folds, seed, cuts: cuts.clone() };
    vec![Planned::learn(label, statistic, names, ops, move |op, facts| {
        if let Op::Table(table) = op {
            let (seen, by_time) = (facts.targets(&table.column)?, !cuts.is_empty());
            let whole = numbers(seen, &|_| true, &encode);
            table.names = seen.values.iter().map(|(value, _)| String::from_utf8_lossy(&value.0).into_owned()).collect();
            (table.numbers, table.unseen, table.missing) = (whole.of, whole.unseen, whole.missing);
            let others = |fold: usize| move |other: usize| if by_time { other < fold } else { other != fold };
            let folds = (0..seen.all.0.len()).map(|fold| numbers(seen, &others(fold), &encode)).collect();
            table.crossed = Some(Crossed { seed, folds, cuts: cuts.clone(), group: group.clone() });
            if let Some(group) = group.as_ref().filter(|_| seen.all.0.iter().filter(|fold| fold.weight > 0.0).count() < 2) {
                let warning = format!(
                    "is encoded as a constant in the training rows, because all groups of `{group}` lie in one fold; raise \
                     `folds`, or group by a column with more distinct values"
                );
                facts.warn(&table.column, &warning);
            }
        }
        Ok(())
    })]
}

/// Records an error unless the job has a target whose mean is meaningful.
fn refuse_without_target(planner: &mut Planner<'_>) {
    let job = planner.job;
    if refuse_unsupervised(planner) {
        return;
    }
    if planner.resolve_target("columns", TargetType::Numbers) == Some(TargetType::Multiclass) {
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
pub(super) fn refuse_unsupervised(planner: &mut Planner<'_>) -> bool {
    let Some(train) = &planner.job.train else { return false };
    let task = sheaf_learn::registry::task(&train.algorithm, &train.params);
    let unsupervised = task.is_some_and(|task| !task.facts().learns_target);
    if unsupervised {
        let message = format!("{} is unsupervised, so its features cannot be encoded by a target", train.algorithm);
        planner.error("columns", message, "use one_hot or count_encode instead");
    }
    unsupervised
}

/// Computes the encoding of each category from the folds for which `use_fold` returns true.
fn numbers(seen: &ColumnTargets, of: &dyn Fn(usize) -> bool, encode: &dyn Fn(Tally, Tally) -> f64) -> Numbers {
    let sum =
        |folds: &ByFold| -> Tally { folds.0.iter().enumerate().filter(|(fold, _)| of(*fold)).map(|(_, tally)| *tally).sum() };
    let mut all = sum(&seen.all);
    if all.weight == 0.0 {
        // The selected folds are empty. This happens if all rows are in one fold, and for the first fold of a
        // time-based split. All categories then get the same mean, taken from the first non-empty fold.
        all = seen.all.0.iter().copied().find(|tally| tally.weight > 0.0).unwrap_or_default();
    }
    let number = |folds: &ByFold| encode(sum(folds), all);
    Numbers {
        of: seen.values.iter().map(|(_, folds)| number(folds)).collect(),
        unseen: Some(encode(Tally::default(), all)),
        missing: Some(number(&seen.missing)),
    }
}

/// Returns the mean target of a category, shrunk toward the global mean.
///
/// If `smoothing` is `None`, the shrinkage follows equations 5 and 6 of D. Micci-Barreca, "A preprocessing scheme for
/// high-cardinality categorical attributes in classification and prediction problems" (2001).
fn encoded(own: Tally, all: Tally, smoothing: Option<f64>) -> f64 {
    if own.weight == 0.0 {
        return all.mean;
    }
    let share = match smoothing {
        Some(rows) => own.weight / (own.weight + rows),
        None => {
            let between = all.deviation / all.weight * own.weight;
            between / (between + own.deviation / own.weight)
        }
    };
    // The weight is NaN if the target is constant, because both variances are then 0.
    if share.is_nan() { all.mean } else { share * own.mean + (1.0 - share) * all.mean }
}

/// Returns the parameters of the distributed algorithm that computes the target statistics.
pub(crate) fn params(limit: u64, folds: u32, seed: u64, cuts: &[i64]) -> serde_json::Value {
    json!({"limit": limit, "folds": folds, "seed": seed, "cuts": cuts, "purpose": crate::features::op::CROSSED})
}
