//! What growing trees depends on. Names and defaults are those of LightGBM where it has them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::algorithm::LearnError;
use crate::params::{Params, wrong};
use crate::shard::{FeatureKind, Schema};
use crate::suggest::nearest;

use super::batch::Limits;
use super::dropout::{self, Dropout, Schedule};
use super::model::TreeModel;

/// In which order nodes are split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Growth {
    /// A level at a time.
    DepthWise,
    /// The best of all leaves first.
    LeafWise,
}

/// Which splits are worth it.
#[derive(Debug, Clone, PartialEq)]
pub struct Regularization {
    /// Taken from the sum of gradients of a leaf.
    pub l1: f64,
    /// Added to the sum of hessians of a leaf.
    pub l2: f64,
    /// Least sum of hessians of a leaf.
    pub min_child_weight: f64,
    /// Least rows of a leaf.
    pub min_samples_leaf: u32,
    /// A split must gain more.
    pub min_split_gain: f64,
    /// Least rows of a category, and what smooths its statistics.
    pub cat_smooth: f64,
    /// Added to `l2` in splits of many categories.
    pub cat_l2: f64,
    /// Most categories on the smaller side.
    pub max_cat_threshold: u32,
    /// Least rows of a group of categories that goes one way, where there are many.
    pub min_data_per_group: u32,
    /// Whether fewer are enough where there are few rows: [`Regularization::of_rows`].
    pub fewer_per_group: bool,
    /// Per feature 1 (predictions never fall when it rises), −1 or 0; empty: all 0.
    pub monotone: Vec<i8>,
}

/// Part of the rows that a group of categories needs at most where nothing is said.
const GROUP: u64 = 10;

impl Regularization {
    /// The same for so many training rows: unless it was said, `min_data_per_group` is a tenth of them at most, as far as
    /// leaves may be as small.
    #[must_use]
    pub fn of_rows(&self, rows: u64) -> Self {
        let few = u32::try_from(rows / GROUP).unwrap_or(u32::MAX).max(self.min_samples_leaf);
        let group = if self.fewer_per_group { self.min_data_per_group.min(few) } else { self.min_data_per_group };
        Self { min_data_per_group: group, fewer_per_group: false, ..self.clone() }
    }
}

/// How trees are grown.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// Of all that is drawn.
    pub seed: u64,
    /// Number of trees.
    pub trees: u32,
    /// What leaf values are multiplied with.
    pub learning_rate: f64,
    /// In which order nodes are split.
    pub growth: Growth,
    /// Most splits on a path.
    pub max_depth: Option<u32>,
    /// Most leaves.
    pub max_leaves: u32,
    /// Most bins of a feature.
    pub max_bins: usize,
    /// Share of rows that a tree is grown on.
    pub subsample: f64,
    /// Share of features of a tree.
    pub colsample_bytree: f64,
    /// Share of these of a node.
    pub colsample_bynode: f64,
    /// Whether thresholds are drawn, one a feature.
    pub random_thresholds: bool,
    /// Whether trees stand beside each other and their mean is taken, instead of each correcting those before it.
    pub forest: bool,
    /// Classes that a tree of a forest tells apart at once; 1: each output has trees of its own.
    pub together: usize,
    /// Whether rows of a tree are drawn with replacement: each stands there about once (Poisson with mean 1).
    pub bootstrap: bool,
    /// Sets of features that may stand on one path; empty: any.
    pub interactions: Vec<Vec<u32>>,
    /// Trees without a better validation loss after which to stop.
    pub early_stopping: Option<u32>,
    /// The validation loss that must be in reach.
    pub give_up_above: Option<f64>,
    /// What trees are grown without; `None`: all trees before a tree stand.
    pub dropout: Option<Arc<Schedule>>,
    /// The model whose trees stand before the first.
    pub earlier: Option<Arc<TreeModel>>,
    /// Which splits are worth it.
    pub regularization: Regularization,
    /// What a step may cost.
    pub limits: Limits,
}

impl Settings {
    /// The number by which a tree draws: after those of the model that the fit goes on from, as if all were one fit.
    pub fn drawn(&self, tree: u32) -> u64 {
        u64::from(tree) + self.earlier.as_ref().map_or(0, |model| model.trees.len() as u64)
    }

    /// The number by which a round draws, as [`Settings::drawn`].
    pub fn drawn_round(&self, round: usize) -> u64 {
        round as u64 + self.earlier.as_ref().map_or(0, |model| (model.trees.len() / model.outputs()) as u64)
    }
}

/// Most trees.
pub const MOST_TREES: u32 = 100_000;
/// Most splits on a path.
pub const MOST_DEPTH: u32 = 64;
/// Most leaves of a tree.
pub const MOST_LEAVES: u32 = 1 << 16;

/// Names of other tools that mean something else, with what to write here: of all learners that grow trees.
pub const FOREIGN: &[(&str, &str)] = &[
    // Elsewhere it is a limit that need not be reached.
    ("max_iter", "the number of trees is `trees`"),
    ("alpha", "XGBoost's penalty is `l1`; LightGBM's is `delta` (huber) or `probability` (quantile)"),
    ("max_features", "the name here is `colsample_bynode`, a share of the features"),
    ("feature_subset_strategy", "the name here is `colsample_bynode`, a share of the features"),
    ("grow_policy", "the name here is `growth`: leaf_wise or depth_wise"),
    ("monotone_constraints", "the name here is `monotone`, a map of column to 1 or -1"),
    ("monotonic_cst", "the name here is `monotone`, a map of column to 1 or -1"),
    ("interaction_constraints", "the name here is `interactions`, lists of columns"),
    ("interaction_cst", "the name here is `interactions`, lists of columns"),
    ("early_stopping_rounds", "write `early_stopping: {rounds: 50}`"),
    ("n_iter_no_change", "write `early_stopping: {rounds: 10}`"),
    ("scale_pos_weight", "write `class_weight: {1: w}`"),
    ("is_unbalance", "write `class_weight: balanced`"),
    ("booster", "write `boosting: dart`, or nothing for plain trees"),
    ("init_model", "write `warm_start: MODEL@VERSION`"),
    ("xgb_model", "write `warm_start: MODEL@VERSION`"),
    ("lambdarank_num_pair_per_sample", "pairs are chosen by `truncation_level`"),
    ("group", "write `columns.query`: the column that says which rows are ranked together"),
];

/// What decides over splits, in every algorithm of trees.
///
/// # Errors
/// A parameter is not what it should be.
pub fn regularization(params: &Params<'_>, schema: &Schema) -> Result<Regularization, LearnError> {
    Ok(Regularization {
        l1: params.number("l1")?,
        l2: params.number("l2")?,
        min_child_weight: params.number("min_child_weight")?,
        min_samples_leaf: params.whole("min_samples_leaf")?,
        min_split_gain: params.number("min_split_gain")?,
        cat_smooth: params.number("cat_smooth")?,
        cat_l2: params.number("cat_l2")?,
        max_cat_threshold: params.whole("max_cat_threshold")?,
        min_data_per_group: params.whole_if("min_data_per_group")?.unwrap_or(100),
        fewer_per_group: params.get("min_data_per_group").is_none(),
        monotone: monotone(params, schema)?,
    })
}

/// How trees grow: depth, leaves, bins, samples, constraints.
///
/// # Errors
/// A parameter is not what it should be.
pub fn settings(params: &Params<'_>, schema: &Schema) -> Result<Settings, LearnError> {
    let growth = params.choice("growth", &[("leaf_wise", Growth::LeafWise), ("depth_wise", Growth::DepthWise)])?;
    let (depth, leaves) = match growth {
        Growth::LeafWise => (None, 31),
        Growth::DepthWise => (Some(6), MOST_LEAVES),
    };
    let (seed, trees) = (seed(params)?, params.whole("trees")?);
    Ok(Settings {
        seed,
        trees,
        learning_rate: params.number("learning_rate")?,
        growth,
        max_depth: params.whole_if("max_depth")?.or(depth),
        max_leaves: params.whole_if("max_leaves")?.unwrap_or(leaves),
        max_bins: params.whole("max_bins")? as usize,
        subsample: params.number("subsample")?,
        colsample_bytree: params.number("colsample_bytree")?,
        colsample_bynode: params.number_if("colsample_bynode")?.unwrap_or(1.0),
        random_thresholds: false,
        forest: false,
        together: 1,
        bootstrap: false,
        interactions: interactions(params, schema)?,
        early_stopping: early_stopping(params)?,
        give_up_above: None,
        dropout: dropout(params, seed, trees)?,
        earlier: None,
        regularization: regularization(params, schema)?,
        limits: Limits::default(),
    })
}

/// The seed of all that is drawn; the coordinator writes the job's where there is none.
pub fn seed(params: &Params<'_>) -> Result<u64, LearnError> {
    if params.get("seed").is_some() { params.long("seed") } else { Ok(0) }
}

/// `boosting: dart` with what belongs to it.
fn dropout(params: &Params<'_>, seed: u64, trees: u32) -> Result<Option<Arc<Schedule>>, LearnError> {
    const OWN: [&str; 3] = ["drop_rate", "max_drop", "skip_drop"];
    if !params.choice("boosting", &[("gbdt", false), ("dart", true)])? {
        return match OWN.iter().find(|name| params.get(name).is_some()) {
            Some(name) => Err(LearnError::param("boosting", format!("`{name}` belongs to `boosting: dart`, which is not set"))),
            None => Ok(None),
        };
    }
    if early_stopping(params)?.is_some() {
        let error = LearnError::param("early_stopping", "not with `boosting: dart`");
        return Err(error.hint("later trees change the weights of earlier ones"));
    }
    if trees > dropout::MOST_TREES {
        return Err(LearnError::param("trees", format!("at most {} with `boosting: dart`", dropout::MOST_TREES)));
    }
    let dropout =
        Dropout { rate: params.number("drop_rate")?, most: params.whole("max_drop")?, skip: params.number("skip_drop")? };
    Ok(Some(Arc::new(Schedule::new(dropout, seed, trees))))
}

/// `{rounds: n}`, or nothing.
/// After how many rounds without a better validation loss a fit ends.
///
/// # Errors
/// It is written otherwise.
pub fn early_stopping(params: &Params<'_>) -> Result<Option<u32>, LearnError> {
    let expected = "{rounds: whole number from 1 on} or false";
    let map = match params.get("early_stopping") {
        None | Some(Value::Null | Value::Bool(false)) => return Ok(None),
        Some(Value::Object(map)) if map.len() == 1 => map,
        Some(other) => return Err(wrong("early_stopping", other, expected)),
    };
    let rounds = map.get("rounds").and_then(Value::as_u64).and_then(|x| u32::try_from(x).ok()).filter(|&x| x > 0);
    rounds.map(Some).ok_or_else(|| wrong("early_stopping", &Value::Object(map.clone()), expected))
}

/// Names that fit into a message.
const NAMED: usize = 20;

fn some(names: Vec<&str>) -> String {
    let named = names[..names.len().min(NAMED)].join(", ");
    if names.len() > NAMED { format!("{named} and {} more", names.len() - NAMED) } else { named }
}

/// Number of a column; without a schema columns are not known yet: names are checked when it is.
fn column(parameter: &str, schema: &Schema, name: &str) -> Result<Option<usize>, LearnError> {
    let found = schema.features.iter().position(|f| f.name == name);
    if found.is_some() || schema.features.is_empty() {
        return Ok(found);
    }
    let names = || schema.features.iter().map(|f| f.name.as_str());
    let hint = match nearest(name, names()) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("features are {}", some(names().collect())),
    };
    Err(LearnError::param(parameter, format!("there is no feature `{name}`")).hint(hint))
}

fn monotone(params: &Params<'_>, schema: &Schema) -> Result<Vec<i8>, LearnError> {
    let map = match params.get("monotone") {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(Value::Object(map)) => map,
        Some(other) => return Err(wrong("monotone", other, "a map of column to 1 or -1")),
    };
    let mut out = vec![0; schema.features.len()];
    for (name, value) in map {
        let direction = value.as_i64().filter(|d| [-1, 0, 1].contains(d));
        let direction = direction.ok_or_else(|| wrong("monotone", value, "1, -1 or 0"))? as i8;
        let Some(at) = column("monotone", schema, name)? else { continue };
        out[at] = match schema.features[at].kind {
            // Trees see the column before its scale.
            FeatureKind::Numeric { scale, .. } if scale < 0.0 => -direction,
            FeatureKind::Numeric { .. } => direction,
            _ => {
                let message = format!("feature `{name}` has no order: its values are categories");
                return Err(LearnError::param("monotone", message).hint("name numbers only"));
            }
        };
    }
    Ok(out)
}

fn interactions(params: &Params<'_>, schema: &Schema) -> Result<Vec<Vec<u32>>, LearnError> {
    let expected = "a list of lists of columns";
    let groups = match params.get("interactions") {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(Value::Array(groups)) => groups,
        Some(other) => return Err(wrong("interactions", other, expected)),
    };
    let mut out = Vec::new();
    for group in groups {
        let names = group.as_array().filter(|g| !g.is_empty()).ok_or_else(|| wrong("interactions", group, expected))?;
        let mut columns = Vec::new();
        for name in names {
            let name = name.as_str().ok_or_else(|| wrong("interactions", name, expected))?;
            columns.extend(column("interactions", schema, name)?.map(|at| at as u32));
        }
        out.push(columns);
    }
    Ok(out)
}
