//! What forests share: trees beside each other, each grown by squared error on the target itself; the prediction is the
//! mean of their leaves' means. Of two classes that is a probability, and squared error is Gini's impurity. Trees of more
//! classes tell them all apart at once ([`crate::trees::classes`]) and are kept as one a class; with `monotone`, or very many
//! classes and columns, each class has trees of its own against the rest, whose shares are divided by their sum.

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

/// What tells one forest from another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Forest {
    /// Rows are drawn with replacement, features at every node.
    Random,
    /// Thresholds are drawn, one a feature of a node.
    Extra,
    /// One tree of everything.
    Single,
}

#[rustfmt::skip]
const COMMON: [Param; 12] = {
    use Range::{Whole, Word};
    use Unsaid::{Depends, Is, Needed};
    [
        row("task", Word(&["regression", "binary", "multiclass"]), Needed, "what is learnt; it is never guessed"),
        row("max_depth", Whole(1, MOST_DEPTH as u64), Depends("binary: 16; else none"), "most splits on a path"),
        row("max_leaves", Whole(2, MOST_LEAVES as u64), Depends("none"), "most leaves of a tree").same(LEAVES),
        row("min_samples_leaf", COUNT, Is("1"), "least rows of a leaf, estimated by its share of weight").same(LEAF),
        row("min_child_weight", FROM_0, Is("0.001"), "least weight of a leaf"),
        row("min_split_gain", FROM_0, Is("0"), "a split must gain more").same(GAIN),
        row("max_bins", Whole(2, 255), Is("255"), "most bins of a feature; missing values have one of their own").same(&["max_bin"]),
        row("cat_smooth", FROM_0, Is("1"), "least rows of a category, and what smooths its statistics"),
        row("max_cat_threshold", COUNT, Is("32"), "most categories on the smaller side of a split"),
        row("min_data_per_group", COUNT, Is("1"), "least rows of the categories that go one way in a split"),
        row("monotone", MONOTONE, Depends("none"), "predictions never fall (1) or rise (-1) when the column rises"),
        CLASS_WEIGHT,
    ]
};
const NUMBER: Param = row(
    "trees",
    Range::Whole(1, MOST_TREES as u64),
    Unsaid::Is("100"),
    "number of trees; of multiclass each is kept as one a class",
)
.same(TREES);
const BYNODE: Param =
    row("colsample_bynode", SHARE, Unsaid::Depends("classes: √n/n; regression: 1"), "share of the features of a node")
        .same(&["feature_fraction_bynode"]);

/// Parameters of one tree.
pub(super) const SINGLE: &[Param] = &COMMON;
/// Parameters of many trees.
pub(super) const MANY: &[Param] = &{
    let [a, b, c, d, e, f, g, h, i, j, k, l] = COMMON;
    [a, b, c, d, e, f, g, h, i, j, k, l, NUMBER, BYNODE, SEED]
};

/// What tells a learner's line in the registry from another's.
pub(super) struct Line {
    pub name: &'static str,
    pub summary: &'static str,
    pub same: &'static [&'static str],
    pub answers: &'static [(&'static str, &'static str)],
    pub params: &'static [Param],
    pub build: crate::registry::BuildFn,
    pub check: fn(&BTreeMap<String, Value>) -> Result<(), LearnError>,
}

/// The line in the registry.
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

/// What the parameters say, if they say it rightly.
fn task(values: &BTreeMap<String, Value>) -> Option<Task> {
    let said = values.get("task")?.as_str()?;
    TASKS.iter().find(|(name, _)| *name == said).map(|(_, task)| *task)
}

/// A forest of a spec.
pub(super) fn build(forest: Forest, spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    Ok(create_program(from_params(forest, &map_of(&spec.params)?, &spec.schema, level)?))
}

/// A forest with these parameters.
pub(super) fn from_params(
    forest: Forest,
    values: &BTreeMap<String, Value>,
    schema: &Schema,
    level: Level,
) -> Result<Boosting, LearnError> {
    let params = Params::new(values, if forest == Forest::Single { SINGLE } else { MANY })?;
    // What a forest has no parameter for is as in boosting.
    let params = params.or_as_in(gradient_boosting::PARAMS);
    check_sparse_features(&params, schema)?;
    if params.get("task").is_none_or(Value::is_null) {
        let error = LearnError::param("task", "say `regression`, `binary` or `multiclass`");
        return Err(error.hint("it is never guessed"));
    }
    let task = params.choice("task", TASKS)?;
    let class_weight = match (task, params.get("class_weight")) {
        (Task::Binary | Task::Multiclass, _) => class_weight(&params, &schema.classes)?,
        (_, None | Some(Value::Null)) => ClassWeight::None,
        (_, Some(value)) => {
            let error = wrong("class_weight", value, "for a regression");
            return Err(error.hint("only `binary` and `multiclass` have classes"));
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
        // Deeper trees make regressions and many classes better (`bench/trees/small_tables.py`: hotel, hpc), two classes worse (spam7).
        settings.max_depth = (task == Task::Binary).then_some(16);
    }
    if params.get("max_leaves").is_none() {
        settings.max_leaves = MOST_LEAVES;
    }
    if settings.regularization.fewer_per_group {
        settings.regularization.min_data_per_group = 1;
    }
    // The mean over trees smooths already.
    settings.regularization.cat_l2 = 0.0;
    if params.get("colsample_bynode").is_none() && task != Task::Regression && forest != Forest::Single {
        let features = schema.count_inputs().max(1) as f64;
        settings.colsample_bynode = features.sqrt() / features;
    }
    let (classes, columns) = (schema.classes.len(), schema.features.len());
    // What holds for the score of one class does not for splits of all.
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
