//! `target_encode`: each category as the mean of the target where it stands, drawn towards the mean of all, as scikit-learn's
//! `TargetEncoder`. What a training row gets was learnt from other rows, or the learner would read its target there.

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
    doc: "each category as the mean target of its rows, for training rows learnt from others (cross-fitted)",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row(
                "smoothing",
                FROM_0,
                Unsaid::Depends("by the variance within the category"),
                "rows of the overall mean that each category has beside its own",
            )
            .same(&["smooth", "m"]),
            row(
                "folds",
                Range::Whole(2, 20),
                Unsaid::Is("5"),
                "a training row gets what the rows outside its fold say; in a split by time, those before it",
            )
            .same(&["cv"]),
            row("suffix", NAME, Unsaid::Depends("none: the column is replaced"), "makes a new column of that name's end"),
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

/// Plans numbers that are learnt from the target where each category stands, and where all do. With a suffix they are new columns.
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
    // By time a row is encoded by those before it, else by those of other folds.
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

/// There must be a target, and one whose mean says something.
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
            let hint = "encode the column by one_hot or count_encode, or leave it to a learner of trees";
            planner.error("columns", "a target of many classes has no mean", hint);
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

/// What the rows of some folds say of each category.
fn numbers(seen: &ColumnTargets, of: &dyn Fn(usize) -> bool, encode: &dyn Fn(Tally, Tally) -> f64) -> Numbers {
    let sum =
        |folds: &ByFold| -> Tally { folds.0.iter().enumerate().filter(|(fold, _)| of(*fold)).map(|(_, tally)| *tally).sum() };
    let mut all = sum(&seen.all);
    if all.weight == 0.0 {
        // Of so few rows that they stand in one fold, and of the first by time: no category is known, and all get one mean.
        all = seen.all.0.iter().copied().find(|tally| tally.weight > 0.0).unwrap_or_default();
    }
    let number = |folds: &ByFold| encode(sum(folds), all);
    Numbers {
        of: seen.values.iter().map(|(_, folds)| number(folds)).collect(),
        unseen: Some(encode(Tally::default(), all)),
        missing: Some(number(&seen.missing)),
    }
}

/// The mean of a category, drawn towards the mean of all. Without a smoothing, by equations 5 and 6 of D. Micci-Barreca, "A
/// preprocessing scheme for high-cardinality categorical attributes in classification and prediction problems" (2001).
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
    // Both variances are 0 where the target is constant.
    if share.is_nan() { all.mean } else { share * own.mean + (1.0 - share) * all.mean }
}

/// The parameters of the program that measures it.
pub(crate) fn params(limit: u64, folds: u32, seed: u64, cuts: &[i64]) -> serde_json::Value {
    json!({"limit": limit, "folds": folds, "seed": seed, "cuts": cuts, "purpose": crate::features::op::CROSSED})
}
