//! Code shared by the random forest, extra trees and decision tree learners.
//!
//! The trees are independent. Each minimizes the squared error of the target itself, and the prediction is the average
//! of their leaf means. For binary targets this is a probability, and the squared error is equivalent to Gini impurity.
//!
//! A multiclass tree splits on all classes at once (see the Gini split search in [`crate::trees`]) and is stored as one
//! tree per class. With `monotone`, or with very many classes and columns, each class gets its own one-vs-rest trees
//! instead, and their outputs are normalized to sum to 1.

use std::collections::BTreeMap;

use serde_json::Value;

use super::gradient_boosting::{self, GAIN, LEAF, LEAVES, MONOTONE, SEED, TASKS, TREES, check_sparse_features};
use super::logistic_regression::{CLASS_WEIGHT, class_weight};
use super::scaling::ClassWeight;
use crate::algorithm::LearnError;
use crate::kernels::Level;
use crate::model::Task;
use crate::parameter::{COUNT, FROM_0, Param, Range, SHARE, Unsaid, row};
use crate::params::{Params, map_of, wrong};
use crate::program::{Program, ProgramSpec};
use crate::registry::{Entry, Kind};
use crate::shard::Schema;
use crate::trees::boosting::Boosting;
use crate::trees::classes::MOST;
use crate::trees::objective::{Objective, Shares, SquaredError};
use crate::trees::params::{FOREIGN, Growth, MOST_DEPTH, MOST_LEAVES, MOST_TREES, settings};
use crate::trees::sparse::algorithm::create_program;

/// The variant of the forest learner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Forest {
    /// Random forest: bootstrap samples of the rows, and a sample of the features at every node.
    Random,
    /// Extra trees: one random threshold per feature at every node.
    Extra,
    /// A single tree on all rows and features.
    Single,
}

#[rustfmt::skip]
const COMMON: [Param; 12] = {
    use Range::{Whole, Word};
    use Unsaid::{Depends, Is, Needed};
    [
        row("task", Word(&["regression", "binary", "multiclass"]), Needed, "the type of prediction task; it is not inferred from the target"),
        row("max_depth", Whole(1, MOST_DEPTH as u64), Depends("16 for binary classification, otherwise none"), "maximum depth of a tree"),
        row("max_leaves", Whole(2, MOST_LEAVES as u64), Depends("none"), "maximum number of leaves in a tree").same(LEAVES),
        row("min_samples_leaf", COUNT, Is("1"), "minimum number of rows in a leaf, estimated from the leaf's fraction of the total weight").same(LEAF),
        row("min_child_weight", FROM_0, Is("0.001"), "minimum sum of row weights in a leaf"),
        row("min_split_gain", FROM_0, Is("0"), "a node is split only if the loss reduction is greater than this value").same(GAIN),
        row("max_bins", Whole(2, 255), Is("255"), "maximum number of histogram bins per feature; missing values get an additional bin").same(&["max_bin"]),
        row("cat_smooth", FROM_0, Is("1"), "smoothing of category statistics in categorical splits; also the minimum number of rows for a category to be considered"),
        row("max_cat_threshold", COUNT, Is("32"), "maximum number of categories on the smaller side of a categorical split"),
        row("min_data_per_group", COUNT, Is("1"), "minimum number of rows on each side of a categorical split"),
        row("monotone", MONOTONE, Depends("none"), "monotonic constraints: predictions are non-decreasing (1) or non-increasing (-1) in the column"),
        CLASS_WEIGHT,
    ]
};
const NUMBER: Param = row(
    "trees",
    Range::Whole(1, MOST_TREES as u64),
    Unsaid::Is("100"),
    "number of trees in the forest; for multiclass, each is stored as one tree per class",
)
.same(TREES);
const BYNODE: Param =
    row("colsample_bynode", SHARE, Unsaid::Depends("sqrt(n)/n of n features for classification, 1 for regression"), "fraction of the features considered at each split")
        .same(&["feature_fraction_bynode"]);

/// The parameters of a single decision tree.
pub(super) const SINGLE: &[Param] = &COMMON;
/// The parameters of an ensemble of trees.
pub(super) const MANY: &[Param] = &{
    let [a, b, c, d, e, f, g, h, i, j, k, l] = COMMON;
    [a, b, c, d, e, f, g, h, i, j, k, l, NUMBER, BYNODE, SEED]
};

/// The fields of a registry entry that differ between the forest learners.
pub(super) struct Line {
    pub name: &'static str,
    pub summary: &'static str,
    pub same: &'static [&'static str],
    pub answers: &'static [(&'static str, &'static str)],
    pub params: &'static [Param],
    pub build: crate::registry::BuildFn,
    pub check: fn(&BTreeMap<String, Value>) -> Result<(), LearnError>,
}

/// Builds the registry entry of a forest learner.
pub(super) const fn entry(line: Line) -> Entry {
    let Line { name, summary, same, answers, params, build, check } = line;
    Entry {
        name,
        summary,
        kind: Kind::Learner,
        same,
        answers,
        params,
        foreign: FOREIGN,
        tasks: &[Task::Regression, Task::Binary, Task::Multiclass],
        task,
        takes_text: true,
        takes_missing: true,
        wants_shuffled: false,
        details: &["explain", "leaves"],
        build,
        check,
    }
}

/// Returns the task that the parameters specify, or `None` if it is missing or invalid.
fn task(values: &BTreeMap<String, Value>) -> Option<Task> {
    let said = values.get("task")?.as_str()?;
    TASKS.iter().find(|(name, _)| *name == said).map(|(_, task)| *task)
}

/// Builds the distributed program that trains a forest.
pub(super) fn build(forest: Forest, spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    Ok(create_program(from_params(forest, &map_of(&spec.params)?, &spec.schema, level)?))
}

/// Creates a forest learner from its parameters.
pub(super) fn from_params(
    forest: Forest,
    values: &BTreeMap<String, Value>,
    schema: &Schema,
    level: Level,
) -> Result<Boosting, LearnError> {
    let params = Params::new(values, if forest == Forest::Single { SINGLE } else { MANY })?;
    // Settings that forests do not expose take the defaults of gradient boosting.
    let params = params.or_as_in(gradient_boosting::PARAMS);
    check_sparse_features(&params, schema)?;
    if params.get("task").is_none_or(Value::is_null) {
        let error = LearnError::param("task", "this parameter is required");
        return Err(error.hint("set it to `regression`, `binary` or `multiclass`"));
    }
    let task = params.choice("task", TASKS)?;
    let class_weight = match (task, params.get("class_weight")) {
        (Task::Binary | Task::Multiclass, _) => class_weight(&params, &schema.classes)?,
        (_, None | Some(Value::Null)) => ClassWeight::None,
        (_, Some(value)) => {
            let error = wrong("class_weight", value, "supported for regression");
            return Err(error.hint("class weights apply only to `binary` and `multiclass`"));
        }
    };
    let mut settings = settings(&params, schema)?;
    settings.growth = Growth::DepthWise;
    settings.learning_rate = 1.0;
    settings.forest = true;
    settings.bootstrap = forest == Forest::Random;
    settings.random_thresholds = forest == Forest::Extra;
    if forest == Forest::Single {
        settings.trees = 1;
    }
    if params.get("max_depth").is_none() {
        // Deeper trees improve regression and multiclass results (hotel and hpc in `bench/trees/small_tables.py`), but
        // make binary results worse (spam7).
        settings.max_depth = (task == Task::Binary).then_some(16);
    }
    if params.get("max_leaves").is_none() {
        settings.max_leaves = MOST_LEAVES;
    }
    if settings.regularization.fewer_per_group {
        settings.regularization.min_data_per_group = 1;
    }
    // Averaging over the trees already regularizes categorical splits.
    settings.regularization.cat_l2 = 0.0;
    if params.get("colsample_bynode").is_none() && task != Task::Regression && forest != Forest::Single {
        let features = schema.count_inputs().max(1) as f64;
        settings.colsample_bynode = features.sqrt() / features;
    }
    let (classes, columns) = (schema.classes.len(), schema.features.len());
    // A monotonic constraint applies to the score of one class, so it rules out splitting on all classes at once.
    if task == Task::Multiclass && settings.regularization.monotone.is_empty() && classes * columns <= MOST {
        settings.together = classes.max(1);
        settings.limits.cells /= settings.together;
    }
    let objective = match task {
        Task::Binary => Objective::Brier(SquaredError),
        Task::Multiclass => Objective::Shares(Shares { classes: schema.classes.len() as u32 }),
        Task::Regression | Task::Ranking | Task::Anomaly | Task::Cluster => Objective::SquaredError(SquaredError),
    };
    Ok(Boosting { settings, objective, class_weight, level, schema: schema.clone() })
}
