//! Hyperparameters of tree learners. Names and defaults follow LightGBM where it has an equivalent.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_errors::suggest::closest_name;
use sheaf_learn_core::shard::{EncodedSchema, FeatureKind};
use sheaf_model_spec::parameter_reader::{ParameterReader, invalid_value_error};

use super::dropout::{self, DartParams, DartSchedule};
use super::model::TreeModel;

/// The order in which nodes are split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrowthPolicy {
    /// A level at a time.
    DepthWise,
    /// The leaf with the highest gain first.
    LeafWise,
}

/// The regularization and constraints that determine which splits are allowed.
#[derive(Debug, Clone, PartialEq)]
pub struct SplitRegularization {
    /// The L1 penalty, which soft-thresholds a leaf's gradient sum.
    pub l1: f64,
    /// The L2 penalty, which is added to a leaf's Hessian sum.
    pub l2: f64,
    /// The minimum Hessian sum of a leaf.
    pub min_child_weight: f64,
    /// The minimum number of rows in a leaf.
    pub min_samples_leaf: u32,
    /// The gain that a split must exceed.
    pub min_split_gain: f64,
    /// The minimum number of rows of a category, also added to its Hessian sum when categories are sorted.
    pub cat_smooth: f64,
    /// The extra L2 penalty for high-cardinality categorical splits.
    pub cat_l2: f64,
    /// The maximum number of categories on the smaller side of a split.
    pub max_cat_threshold: u32,
    /// The minimum number of rows per group of categories in a high-cardinality split.
    pub min_data_per_group: u32,
    /// Whether `min_data_per_group` is lowered for small datasets. See [`SplitRegularization::for_row_count`].
    pub is_group_size_adaptive: bool,
    /// The monotone constraint of each feature: 1 (non-decreasing), −1 (non-increasing) or 0. Empty means no
    /// constraints.
    pub monotone: Vec<i8>,
}

/// By default, `min_data_per_group` is capped at the number of training rows divided by this.
const GROUP_SIZE_DIVISOR: u64 = 10;

impl SplitRegularization {
    /// Adapts the settings to the categorical splits of a feature with target statistics. Those splits are there for
    /// interactions, so they accept categories with few rows in the node, but need clearer evidence that they differ.
    pub(super) fn for_feature_with_statistics(&self) -> Self {
        Self { cat_smooth: 0.3 * self.cat_smooth, cat_l2: 10.0 * self.cat_l2, monotone: Vec::new(), ..*self }
    }

    /// Adapts the settings to `rows` training rows. Unless the user set `min_data_per_group`, it is capped at a tenth
    /// of the rows, or at `min_samples_leaf` if that is larger.
    #[must_use]
    pub fn for_row_count(&self, rows: u64) -> Self {
        let cap = u32::try_from(rows / GROUP_SIZE_DIVISOR).unwrap_or(u32::MAX).max(self.min_samples_leaf);
        let min_data_per_group =
            if self.is_group_size_adaptive { self.min_data_per_group.min(cap) } else { self.min_data_per_group };
        Self { min_data_per_group, is_group_size_adaptive: false, ..self.clone() }
    }
}

/// Limits on the memory and message size of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TreeBatchLimits {
    /// The maximum number of trees per batch. A worker stores a row partition for each.
    pub max_trees: usize,
    /// The maximum total number of leaves per batch. Every step resends the trees' splits.
    pub max_leaves: u64,
    /// The maximum number of histogram cells per step, although one node query is always allowed. A cell takes 8 bytes
    /// in an accumulator, 24 once many rows were added, and at most 16 when serialized.
    pub max_cells: usize,
    /// The maximum number of cells cached for histogram subtraction, at 8 or 16 bytes each.
    pub max_cached_cells: usize,
    /// The number of features per range. Each step builds histograms for one range.
    pub features_per_range: usize,
    /// The memory in which a forest may grow whole trees, unless the caller offers its own amount when it plans a step.
    pub max_table_bytes: u64,
}

impl Default for TreeBatchLimits {
    fn default() -> Self {
        Self {
            max_trees: 32,
            max_leaves: 1 << 18,
            max_cells: 6 << 20,
            max_cached_cells: 16 << 20,
            features_per_range: 1_024,
            max_table_bytes: 256 << 20,
        }
    }
}

impl TreeBatchLimits {
    /// Returns the batch size for trees with `leaves` leaves.
    pub fn trees_per_batch(&self, leaves: u64) -> usize {
        let max_trees_by_leaves = usize::try_from(self.max_leaves / leaves.max(1)).unwrap_or(usize::MAX);
        max_trees_by_leaves.min(self.max_trees).max(1)
    }
}

/// The hyperparameters of a boosting or forest fit.
#[derive(Debug, Clone, PartialEq)]
pub struct TreeSettings {
    /// The random seed.
    pub seed: u64,
    /// Number of trees.
    pub trees: u32,
    /// The shrinkage factor for leaf values.
    pub learning_rate: f64,
    /// The largest absolute leaf value before shrinkage. It may be infinite.
    pub max_delta_step: f64,
    /// Whether the trees of a rare class get an L2 penalty, which is the default for classifiers.
    pub penalizes_rare_classes: bool,
    /// An additional L2 penalty, in units of the mean row weight.
    pub relative_l2: f64,
    /// The minimum gain per level of depth, in units of the estimated noise.
    pub noise_penalty: f64,
    /// The order in which nodes are split.
    pub growth: GrowthPolicy,
    /// The maximum tree depth.
    pub max_depth: Option<u32>,
    /// The maximum number of leaves per tree.
    pub max_leaves: u32,
    /// The maximum number of bins per feature.
    pub max_bins: usize,
    /// Whether features with many or rare categories get target statistics.
    pub category_statistics: bool,
    /// The fraction of rows sampled for each tree.
    pub subsample: f64,
    /// The fraction of features sampled for each tree.
    pub colsample_bytree: f64,
    /// The fraction of the tree's features sampled for each node.
    pub colsample_bynode: f64,
    /// The fraction of the trees that try only one random threshold per feature, as extremely randomized trees do.
    pub random_thresholds: f64,
    /// Whether the trees are independent and averaged (a forest) rather than boosted.
    pub forest: bool,
    /// The number of classes that each tree of a forest handles at once. With 1, each output has its own trees.
    pub classes_per_tree: usize,
    /// Whether rows are sampled with replacement, using a Poisson bootstrap with mean 1.
    pub bootstrap: bool,
    /// Interaction constraints: the sets of features that may appear on one path. Empty means no constraints.
    pub interactions: Vec<Vec<u32>>,
    /// The number of rounds without an improvement in validation loss after which training stops.
    pub early_stopping: Option<u32>,
    /// Training is pruned if the validation loss is not expected to reach this value.
    pub prune_above: Option<f64>,
    /// The DART dropout schedule, or `None` for plain boosting.
    pub dropout: Option<Arc<DartSchedule>>,
    /// The model to continue training from.
    pub warm_start: Option<Arc<TreeModel>>,
    /// The regularization and split constraints.
    pub regularization: SplitRegularization,
    /// The limits on the memory and message size of a step.
    pub limits: TreeBatchLimits,
}

impl TreeSettings {
    /// Returns an upper bound on the leaves of a tree that is grown on `rows` rows.
    pub(super) fn bound_leaves(&self, rows: u64) -> u64 {
        let max_leaves_at_depth = self.max_depth.filter(|&depth| depth < 63).map_or(u64::MAX, |depth| 1 << depth);
        u64::from(self.max_leaves).min(max_leaves_at_depth).min(rows)
    }

    /// Returns the index that seeds a tree's random choices. It continues after the trees of a warm-start model, as if
    /// both were one fit.
    pub fn tree_seed_index(&self, tree: u32) -> u64 {
        u64::from(tree) + self.warm_start.as_ref().map_or(0, |model| model.trees.len() as u64)
    }

    /// Returns the index that seeds a round's random choices, like [`TreeSettings::tree_seed_index`].
    pub fn round_seed_index(&self, round: usize) -> u64 {
        round as u64 + self.warm_start.as_ref().map_or(0, |model| (model.trees.len() / model.outputs()) as u64)
    }
}

#[cfg(test)]
impl TreeSettings {
    /// Returns LightGBM's defaults.
    pub(crate) fn for_tests() -> Self {
        let regularization = SplitRegularization {
            l1: 0.0,
            l2: 0.0,
            min_child_weight: 0.001,
            min_samples_leaf: 20,
            min_split_gain: 0.0,
            cat_smooth: 10.0,
            cat_l2: 10.0,
            max_cat_threshold: 32,
            min_data_per_group: 100,
            is_group_size_adaptive: true,
            monotone: Vec::new(),
        };
        Self {
            seed: 0,
            trees: 100,
            learning_rate: 0.1,
            relative_l2: 0.0,
            noise_penalty: 0.0,
            max_delta_step: f64::INFINITY,
            penalizes_rare_classes: false,
            growth: GrowthPolicy::LeafWise,
            max_depth: None,
            max_leaves: 31,
            max_bins: 255,
            category_statistics: false,
            subsample: 1.0,
            colsample_bytree: 1.0,
            colsample_bynode: 1.0,
            random_thresholds: 0.0,
            forest: false,
            classes_per_tree: 1,
            bootstrap: false,
            interactions: Vec::new(),
            early_stopping: None,
            prune_above: None,
            dropout: None,
            warm_start: None,
            regularization,
            limits: TreeBatchLimits::default(),
        }
    }
}

/// The maximum number of trees.
pub const MAX_TREES: u32 = 100_000;
/// The maximum tree depth.
pub const MAX_DEPTH: u32 = 64;
/// The maximum number of leaves per tree.
pub const MAX_LEAVES: u32 = 1 << 16;

/// Parameter names from other libraries that have no exact alias, each with a hint. Shared by all tree learners.
pub const MIGRATION_HINTS: &[(&str, &str)] = &[
    // In other libraries, this is an upper limit that need not be reached.
    ("max_iter", "use `trees` to set the number of trees"),
    ("alpha", "use `l1` for XGBoost's `alpha`; for LightGBM's, use `delta` (huber) or `probability` (quantile)"),
    ("max_features", "use `colsample_bynode`, a fraction of the features"),
    ("feature_subset_strategy", "use `colsample_bynode`, a fraction of the features"),
    ("grow_policy", "use `growth`: leaf_wise or depth_wise"),
    ("monotone_constraints", "use `monotone`, a map from column to 1 or -1"),
    ("monotonic_cst", "use `monotone`, a map from column to 1 or -1"),
    ("interaction_constraints", "use `interactions`, a list of lists of columns"),
    ("interaction_cst", "use `interactions`, a list of lists of columns"),
    ("early_stopping_rounds", "use `early_stopping: {rounds: 50}`"),
    ("n_iter_no_change", "use `early_stopping: {rounds: 10}`"),
    ("scale_pos_weight", "use `class_weight: {1: w}`"),
    ("is_unbalance", "use `class_weight: balanced`"),
    ("booster", "use `boosting: dart`, or omit it for standard gradient boosting"),
    ("init_model", "use `warm_start: MODEL@VERSION`"),
    ("xgb_model", "use `warm_start: MODEL@VERSION`"),
    ("lambdarank_num_pair_per_sample", "use `truncation_level` to control which pairs are used"),
    ("group", "use `columns.query` to name the column that identifies each row's query group"),
];

/// Parses the regularization parameters that all tree learners share.
///
/// # Errors
/// Returns an error if a parameter is invalid.
pub fn regularization(params: &ParameterReader<'_>, schema: &EncodedSchema) -> Result<SplitRegularization, LearnError> {
    Ok(SplitRegularization {
        l1: params.number("l1")?,
        l2: params.optional_number("l2")?.unwrap_or(0.0),
        min_child_weight: params.number("min_child_weight")?,
        min_samples_leaf: params.integer("min_samples_leaf")?,
        min_split_gain: params.number("min_split_gain")?,
        cat_smooth: params.number("cat_smooth")?,
        cat_l2: params.number("cat_l2")?,
        max_cat_threshold: params.integer("max_cat_threshold")?,
        min_data_per_group: params.optional_integer("min_data_per_group")?.unwrap_or(100),
        is_group_size_adaptive: params.get("min_data_per_group").is_none(),
        monotone: parse_monotone_constraints(params, schema)?,
    })
}

/// Parses the tree hyperparameters: depth, leaves, bins, sampling and constraints.
///
/// # Errors
/// Returns an error if a parameter is invalid.
pub fn settings(params: &ParameterReader<'_>, schema: &EncodedSchema) -> Result<TreeSettings, LearnError> {
    let growth = params.choice("growth", &[("leaf_wise", GrowthPolicy::LeafWise), ("depth_wise", GrowthPolicy::DepthWise)])?;
    // The defaults are LightGBM's 31 leaves and XGBoost's depth of 6.
    let (default_depth, default_leaves) = match growth {
        GrowthPolicy::LeafWise => (None, 31),
        GrowthPolicy::DepthWise => (Some(6), MAX_LEAVES),
    };
    let (seed, trees) = (seed(params)?, params.integer("trees")?);
    Ok(TreeSettings {
        seed,
        trees,
        learning_rate: params.number("learning_rate")?,
        relative_l2: params.number("relative_l2")?,
        noise_penalty: params.number("noise_penalty")?,
        max_delta_step: f64::INFINITY,
        penalizes_rare_classes: false,
        growth,
        max_depth: params.optional_integer("max_depth")?.or(default_depth),
        max_leaves: params.optional_integer("max_leaves")?.unwrap_or(default_leaves),
        max_bins: params.integer("max_bins")? as usize,
        category_statistics: params.flag("category_statistics")?,
        subsample: params.number("subsample")?,
        colsample_bytree: params.number("colsample_bytree")?,
        colsample_bynode: params.optional_number("colsample_bynode")?.unwrap_or(1.0),
        random_thresholds: params.number("random_thresholds")?,
        forest: false,
        classes_per_tree: 1,
        bootstrap: false,
        interactions: parse_interaction_constraints(params, schema)?,
        early_stopping: early_stopping(params)?,
        prune_above: None,
        dropout: parse_dropout(params, seed, trees)?,
        warm_start: None,
        regularization: regularization(params, schema)?,
        limits: TreeBatchLimits::default(),
    })
}

/// Parses the random seed. The coordinator fills in the job's seed if the parameter is not set.
pub fn seed(params: &ParameterReader<'_>) -> Result<u64, LearnError> {
    if params.get("seed").is_some() { params.long_integer("seed") } else { Ok(0) }
}

/// Parses `boosting: dart` and its parameters.
fn parse_dropout(params: &ParameterReader<'_>, seed: u64, trees: u32) -> Result<Option<Arc<DartSchedule>>, LearnError> {
    const DART_PARAMETERS: [&str; 3] = ["drop_rate", "max_drop", "skip_drop"];
    if !params.choice("boosting", &[("gbdt", false), ("dart", true)])? {
        return match DART_PARAMETERS.iter().find(|name| params.get(name).is_some()) {
            Some(name) => Err(LearnError::param("boosting", format!("`{name}` requires `boosting: dart`"))),
            None => Ok(None),
        };
    }
    if early_stopping(params)?.is_some() {
        let error = LearnError::param("early_stopping", "not supported with `boosting: dart`");
        return Err(error.hint("later trees change the weights of earlier ones"));
    }
    if trees > dropout::MAX_DART_TREES {
        return Err(LearnError::param("trees", format!("must be at most {} with `boosting: dart`", dropout::MAX_DART_TREES)));
    }
    let dropout = DartParams {
        rate: params.number("drop_rate")?,
        max_drop: params.integer("max_drop")?,
        skip_probability: params.number("skip_drop")?,
    };
    Ok(Some(Arc::new(DartSchedule::new(dropout, seed, trees))))
}

/// Parses `early_stopping: {rounds: n}`, the number of rounds without an improvement in validation loss after which
/// training stops.
///
/// # Errors
/// Returns an error if the value has a different form.
pub fn early_stopping(params: &ParameterReader<'_>) -> Result<Option<u32>, LearnError> {
    let expected = "{rounds: positive integer} or false";
    let map = match params.get("early_stopping") {
        None | Some(Value::Null | Value::Bool(false)) => return Ok(None),
        Some(Value::Object(map)) if map.len() == 1 => map,
        Some(other) => return Err(invalid_value_error("early_stopping", other, expected)),
    };
    let rounds = map.get("rounds").and_then(Value::as_u64).and_then(|x| u32::try_from(x).ok()).filter(|&x| x > 0);
    rounds.map(Some).ok_or_else(|| invalid_value_error("early_stopping", &Value::Object(map.clone()), expected))
}

/// The maximum number of feature names listed in an error message.
const MAX_LISTED_NAMES: usize = 20;

fn format_name_list(names: Vec<&str>) -> String {
    let listed_names = names[..names.len().min(MAX_LISTED_NAMES)].join(", ");
    if names.len() > MAX_LISTED_NAMES {
        format!("{listed_names} and {} more", names.len() - MAX_LISTED_NAMES)
    } else {
        listed_names
    }
}

/// Returns the index of the feature `name`. Returns `None` if the schema is still empty, because names can only be
/// checked later.
fn find_feature(parameter: &str, schema: &EncodedSchema, name: &str) -> Result<Option<usize>, LearnError> {
    let index = schema.features.iter().position(|f| f.name == name);
    if index.is_some() || schema.features.is_empty() {
        return Ok(index);
    }
    let names = || schema.features.iter().map(|f| f.name.as_str());
    let hint = match closest_name(name, names()) {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None => format!("features are {}", format_name_list(names().collect())),
    };
    Err(LearnError::param(parameter, format!("there is no feature `{name}`")).hint(hint))
}

/// Parses `monotone`, a map from feature name to direction, into one constraint per feature.
fn parse_monotone_constraints(params: &ParameterReader<'_>, schema: &EncodedSchema) -> Result<Vec<i8>, LearnError> {
    let map = match params.get("monotone") {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(Value::Object(map)) => map,
        Some(other) => return Err(invalid_value_error("monotone", other, "a map from column to 1 or -1")),
    };
    let mut constraints = vec![0; schema.features.len()];
    for (name, value) in map {
        let direction = value.as_i64().filter(|d| [-1, 0, 1].contains(d));
        let direction = direction.ok_or_else(|| invalid_value_error("monotone", value, "1, -1 or 0"))? as i8;
        let Some(index) = find_feature("monotone", schema, name)? else { continue };
        constraints[index] = match schema.features[index].kind {
            // Trees split on the unscaled column, so a negative scale reverses the direction.
            FeatureKind::Numeric { scale, .. } if scale < 0.0 => -direction,
            FeatureKind::Numeric { .. } => direction,
            _ => {
                let message = format!("feature `{name}` has no order because it is categorical");
                return Err(LearnError::param("monotone", message).hint("monotone constraints only apply to numeric features"));
            }
        };
    }
    Ok(constraints)
}

/// Parses `interactions`, a list of lists of feature names, into lists of feature indices.
fn parse_interaction_constraints(params: &ParameterReader<'_>, schema: &EncodedSchema) -> Result<Vec<Vec<u32>>, LearnError> {
    let expected = "a list of lists of columns";
    let groups = match params.get("interactions") {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(Value::Array(groups)) => groups,
        Some(other) => return Err(invalid_value_error("interactions", other, expected)),
    };
    let mut constraints = Vec::new();
    for group in groups {
        let names =
            group.as_array().filter(|g| !g.is_empty()).ok_or_else(|| invalid_value_error("interactions", group, expected))?;
        let mut columns = Vec::new();
        for name in names {
            let name = name.as_str().ok_or_else(|| invalid_value_error("interactions", name, expected))?;
            columns.extend(find_feature("interactions", schema, name)?.map(|index| index as u32));
        }
        constraints.push(columns);
    }
    Ok(constraints)
}
