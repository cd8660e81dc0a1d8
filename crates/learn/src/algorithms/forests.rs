//! Code shared by the random forest, extra trees and decision tree learners.
//!
//! The trees are independent. Each minimizes the squared error of the target itself, and the prediction is the average
//! of their leaf means. For binary targets this is a probability, and the squared error is equivalent to Gini impurity.
//!
//! A multiclass tree splits on all classes at once (see the Gini split search in [`sheaf_trees`]) and is stored as one
//! tree per class. With `monotone`, or with very many classes and columns, each class gets its own one-vs-rest trees
//! instead, and their outputs are normalized to sum to 1.

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::ClassWeight;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_trees::growth::gini_split::MAX_CLASS_COLUMNS;
use sheaf_learn_trees::loss::objective::{MulticlassBrierObjective, SquaredError, TreeObjective};
use sheaf_learn_trees::params::{GrowthPolicy, MAX_DEPTH, MAX_LEAVES, MAX_TREES, MIGRATION_HINTS, settings};
use sheaf_learn_trees::training::boosting::TreeBoosting;
use sheaf_learn_trees::training::sparse::algorithm::create_program;
use sheaf_model_spec::parameter::{
    COUNT, NON_NEGATIVE, POSITIVE_FRACTION, ParameterDefault, ParameterRange, ParameterSpec, define_parameter,
};
use sheaf_model_spec::parameter_reader::{ParameterReader, invalid_value_error, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::gradient_boosting::{
    self, MAX_LEAVES_ALIASES, MIN_SAMPLES_LEAF_ALIASES, MIN_SPLIT_GAIN_ALIASES, MONOTONE, SEED, TASKS, TREES_ALIASES,
    check_sparse_features,
};
use super::logistic_regression::{CLASS_WEIGHT, parse_class_weight};
use crate::registry_entry::RegistryEntry;

/// The variant of the forest learner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ForestKind {
    /// Random forest: bootstrap samples of the rows, and a sample of the features at every node.
    Random,
    /// Extra trees: one random threshold per feature at every node.
    Extra,
    /// A single tree on all rows and features.
    Single,
}

#[rustfmt::skip]
const COMMON_PARAMS: [ParameterSpec; 12] = {
    use ParameterRange::{Integer, OneOf};
    use ParameterDefault::{Depends, Fixed, Required};
    [
        define_parameter("task", OneOf(&["regression", "binary", "multiclass"]), Required, "the type of prediction task; it is not inferred from the target"),
        define_parameter("max_depth", Integer(1, MAX_DEPTH as u64), Depends("16 for binary classification, otherwise none"), "maximum depth of a tree"),
        define_parameter("max_leaves", Integer(2, MAX_LEAVES as u64), Depends("none"), "maximum number of leaves in a tree").with_aliases(MAX_LEAVES_ALIASES),
        define_parameter("min_samples_leaf", COUNT, Fixed("1"), "minimum number of rows in a leaf, estimated from the leaf's fraction of the total weight").with_aliases(MIN_SAMPLES_LEAF_ALIASES),
        define_parameter("min_child_weight", NON_NEGATIVE, Fixed("0.001"), "minimum sum of row weights in a leaf"),
        define_parameter("min_split_gain", NON_NEGATIVE, Fixed("0"), "a node is split only if the loss reduction is greater than this value").with_aliases(MIN_SPLIT_GAIN_ALIASES),
        define_parameter("max_bins", Integer(2, 255), Fixed("255"), "maximum number of histogram bins per feature; missing values get an additional bin").with_aliases(&["max_bin"]),
        define_parameter("cat_smooth", NON_NEGATIVE, Fixed("1"), "smoothing of category statistics in categorical splits; also the minimum number of rows for a category to be \
             considered"),
        define_parameter("max_cat_threshold", COUNT, Fixed("32"), "maximum number of categories on the smaller side of a categorical split"),
        define_parameter("min_data_per_group", COUNT, Fixed("1"), "minimum number of rows on each side of a categorical split"),
        define_parameter("monotone", MONOTONE, Depends("none"), "monotonic constraints: predictions are non-decreasing (1) or non-increasing (-1) in the column"),
        CLASS_WEIGHT,
    ]
};
const TREE_COUNT: ParameterSpec = define_parameter(
    "trees",
    ParameterRange::Integer(1, MAX_TREES as u64),
    ParameterDefault::Fixed("100"),
    "number of trees in the forest; for multiclass, each is stored as one tree per class",
)
.with_aliases(TREES_ALIASES);
const COLSAMPLE_BYNODE: ParameterSpec = define_parameter(
    "colsample_bynode",
    POSITIVE_FRACTION,
    ParameterDefault::Depends("sqrt(n)/n of n features for classification, 1 for regression"),
    "fraction of the features considered at each split",
)
.with_aliases(&["feature_fraction_bynode"]);

/// The parameters of a single decision tree.
pub(super) const SINGLE_TREE_PARAMS: &[ParameterSpec] = &COMMON_PARAMS;
/// The parameters of an ensemble of trees.
pub(super) const ENSEMBLE_PARAMS: &[ParameterSpec] = &{
    // Arrays cannot be concatenated in a constant expression, so destructure and rebuild.
    let [a, b, c, d, e, f, g, h, i, j, k, l] = COMMON_PARAMS;
    [a, b, c, d, e, f, g, h, i, j, k, l, TREE_COUNT, COLSAMPLE_BYNODE, SEED]
};

/// The fields of a registry entry that differ between the forest learners.
pub(super) struct ForestEntry {
    pub name: &'static str,
    pub summary: &'static str,
    pub aliases: &'static [&'static str],
    pub external_estimators: &'static [(&'static str, &'static str)],
    pub params: &'static [ParameterSpec],
    pub build: crate::registry_entry::BuildFn,
    pub check: fn(&BTreeMap<String, Value>) -> Result<(), LearnError>,
}

/// Builds the registry entry of a forest learner.
pub(super) const fn forest_entry(entry: ForestEntry) -> RegistryEntry {
    let ForestEntry { name, summary, aliases, external_estimators, params, build, check } = entry;
    RegistryEntry {
        name,
        summary,
        aliases,
        external_estimators,
        params,
        external_param_hints: MIGRATION_HINTS,
        tasks: &[PredictionTask::Regression, PredictionTask::Binary, PredictionTask::Multiclass],
        task,
        accepts_categories: true,
        accepts_missing: true,
        accepts_offset: true,
        exports_to_onnx: true,
        is_tree_learner: true,
        budget: Some("trees"),
        extra_outputs: &["explain", "leaves"],
        build,
        check,
        ..RegistryEntry::LEARNER
    }
}

/// Returns the task that the parameters specify, or `None` if it is missing or invalid.
fn task(values: &BTreeMap<String, Value>) -> Option<PredictionTask> {
    let task_name = values.get("task")?.as_str()?;
    TASKS.iter().find(|(name, _)| *name == task_name).map(|(_, task)| *task)
}

/// Builds the distributed program that trains a forest.
pub(super) fn build(
    kind: ForestKind,
    spec: &ProgramSpec,
    simd_level: SimdLevel,
) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(create_program(from_params(kind, &to_parameter_map(&spec.params)?, &spec.schema, simd_level)?))
}

/// Creates a forest learner from its parameters.
pub(super) fn from_params(
    kind: ForestKind,
    values: &BTreeMap<String, Value>,
    schema: &EncodedSchema,
    simd_level: SimdLevel,
) -> Result<TreeBoosting, LearnError> {
    let params = ParameterReader::new(values, if kind == ForestKind::Single { SINGLE_TREE_PARAMS } else { ENSEMBLE_PARAMS })?;
    // Settings that forests do not expose take the defaults of gradient boosting.
    let params = params.with_fallback_defaults(gradient_boosting::PARAMS);
    check_sparse_features(&params, schema)?;
    if params.get("task").is_none_or(Value::is_null) {
        let error = LearnError::param("task", "this parameter is required");
        return Err(error.hint("set it to `regression`, `binary` or `multiclass`"));
    }
    let task = params.choice("task", TASKS)?;
    let class_weight = match (task, params.get("class_weight")) {
        (PredictionTask::Binary | PredictionTask::Multiclass, _) => parse_class_weight(&params, &schema.classes)?,
        (_, None | Some(Value::Null)) => ClassWeight::None,
        (_, Some(value)) => {
            let error = invalid_value_error("class_weight", value, "supported for regression");
            return Err(error.hint("class weights apply only to `binary` and `multiclass`"));
        }
    };
    // Forests reuse the boosting trainer, in a mode in which the trees are independent.
    let mut settings = settings(&params, schema)?;
    settings.growth = GrowthPolicy::DepthWise;
    settings.learning_rate = 1.0;
    settings.forest = true;
    settings.bootstrap = kind == ForestKind::Random;
    settings.random_thresholds = f64::from(kind == ForestKind::Extra);
    if kind == ForestKind::Single {
        settings.trees = 1;
    }
    if params.get("max_depth").is_none() {
        // Deeper trees improve regression and multiclass results (the `hotel` and `hpc` datasets in
        // `bench/trees/small_tables.py`), but make binary results worse (`spam7`).
        settings.max_depth = (task == PredictionTask::Binary).then_some(16);
    }
    if params.get("max_leaves").is_none() {
        settings.max_leaves = MAX_LEAVES;
    }
    if settings.regularization.is_group_size_adaptive {
        settings.regularization.min_data_per_group = 1;
    }
    // Averaging over the trees already regularizes categorical splits.
    settings.regularization.cat_l2 = 0.0;
    // For classification, an ensemble considers sqrt(n) of the n features at each split by default.
    if params.get("colsample_bynode").is_none() && task != PredictionTask::Regression && kind != ForestKind::Single {
        let feature_count = schema.count_tree_inputs().max(1) as f64;
        settings.colsample_bynode = feature_count.sqrt() / feature_count;
    }
    let (classes, columns) = (schema.classes.len(), schema.features.len());
    // A monotonic constraint applies to the score of one class, so it rules out splitting on all classes at once.
    if task == PredictionTask::Multiclass && settings.regularization.monotone.is_empty() && classes * columns <= MAX_CLASS_COLUMNS
    {
        settings.classes_per_tree = classes.max(1);
        // Each histogram now holds the sums of all classes, so reduce the size limit accordingly.
        settings.limits.max_cells /= settings.classes_per_tree;
    }
    let objective = match task {
        PredictionTask::Binary => TreeObjective::Brier(SquaredError),
        PredictionTask::Multiclass => {
            TreeObjective::MulticlassBrier(MulticlassBrierObjective { classes: schema.classes.len() as u32 })
        }
        _ => TreeObjective::SquaredError(SquaredError),
    };
    Ok(TreeBoosting { settings, objective, class_weight, simd_level, schema: schema.clone() })
}
