//! The gradient boosting learner: histogram-based boosted trees for regression, classification and ranking. Gradients
//! are quantized to integers.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use super::logistic_regression::{CLASS_WEIGHT, class_weight};
use super::scaling::ClassWeight;
use super::warm_start;
use crate::algorithm::LearnError;
use crate::kernels::Level;
use crate::model::Task;
use crate::parameter::{ABOVE_0, COUNT, FROM_0, PART, Param, Range, SHARE, Unsaid, row};
use crate::params::{Params, map_of, wrong};
use crate::program::{Program, ProgramSpec};
use crate::registry::{Entry, Kind};
use crate::shard::Schema;
use crate::trees::boosting::Boosting;
use crate::trees::objective::{
    Absolute, Binary, Gamma, Huber, Lambdarank, MeanPrecision, Multiclass, Objective, Pairs, Poisson, Quantile, SquaredError,
    Tweedie,
};
use crate::trees::outlook;
use crate::trees::params::{FOREIGN, MOST_DEPTH, MOST_LEAVES, MOST_TREES, settings};
use crate::trees::sparse::algorithm::create_program;

/// The settings that correspond to other libraries' classifiers and regressors, for hints.
pub(super) const CLASSES: &str = "with `task: binary` or `task: multiclass`";
pub(super) const NUMBERS: &str = "with `task: regression`";

/// The registry entry.
pub const ENTRY: Entry = Entry {
    name: "gradient_boosting",
    summary: "gradient boosted trees for regression (including count and quantile losses), classification and ranking",
    kind: Kind::Learner,
    same: &["lightgbm", "xgboost", "catboost", "gbm", "gbt", "gbdt", "gradient_boosted_trees", "boosted_trees"],
    answers: &[
        ("GBTClassifier", "with `objective: binary`"),
        ("GBTRegressor", "with `objective: squared_error`"),
        ("GradientBoostingClassifier", CLASSES),
        ("GradientBoostingRegressor", NUMBERS),
        ("HistGradientBoostingClassifier", CLASSES),
        ("HistGradientBoostingRegressor", NUMBERS),
        ("LGBMClassifier", CLASSES),
        ("LGBMRegressor", NUMBERS),
        ("LGBMRanker", "with `task: ranking` and `columns.query`"),
        ("XGBClassifier", CLASSES),
        ("XGBRegressor", NUMBERS),
        ("XGBRanker", "with `task: ranking` and `columns.query`"),
        ("CatBoostClassifier", CLASSES),
        ("CatBoostRegressor", NUMBERS),
        ("LambdaMART", "with `task: ranking` and `columns.query`"),
        ("PoissonRegressor", "with `objective: poisson`"),
        ("poisson_regression", "with `objective: poisson`"),
        ("GammaRegressor", "with `objective: gamma`"),
        ("TweedieRegressor", "with `objective: tweedie`"),
        ("quantile_regression", "with `objective: quantile`"),
    ],
    params: PARAMS,
    foreign: FOREIGN,
    tasks: &[Task::Regression, Task::Binary, Task::Multiclass, Task::Ranking],
    task,
    takes_text: true,
    takes_missing: true,
    wants_shuffled: false,
    details: &["explain", "leaves", "staged"],
    build,
    check,
};

pub(super) const MONOTONE: Range =
    Range::Other("a map from column to 1 or -1", r#"{"type": "object", "additionalProperties": {"enum": [1, 0, -1]}}"#);
const INTERACTIONS: Range = Range::Other(
    "a list of lists of columns",
    r#"{"type": "array", "items": {"type": "array", "minItems": 1, "items": {"type": "string"}}}"#,
);
pub(super) const STOPPING: Range = Range::Other(
    "{rounds: positive integer} or false",
    r#"{"oneOf": [{"const": false}, {"type": "object", "required": ["rounds"], "additionalProperties": false, "properties": {"rounds": {"type": "integer", "minimum": 1}}}]}"#,
);
const MODEL: Range = Range::Other("MODEL@VERSION", r#"{"type": "string", "minLength": 1}"#);

const OBJECTIVES: &[&str] = &[
    "squared_error",
    "binary",
    "multiclass",
    "absolute",
    "huber",
    "quantile",
    "poisson",
    "tweedie",
    "gamma",
    "lambdarank",
    "map",
];

#[rustfmt::skip]
pub(super) const PARAMS: &[Param] = {
    use Range::{Flag, Number, Whole, Word};
    use Unsaid::{Depends, Is};
    use std::ops::Bound::Excluded;
    &[
        row("task", Word(&["regression", "binary", "multiclass", "ranking"]), Depends("none"), "the type of prediction task, which selects the objective `squared_error` (regression), `binary`, `multiclass` or `lambdarank` (ranking); either `task` or `objective` is required"),
        row("objective", Word(OBJECTIVES), Depends("none"), "the loss function to minimize").same(&["loss"]),
        row("delta", ABOVE_0, Is("0.9"), "the residual at which the `huber` loss changes from quadratic to linear (LightGBM's `alpha`)"),
        row("probability", Number(Excluded(0.0), Excluded(1.0)), Is("0.5"), "the quantile to predict with the `quantile` objective"),
        row("power", Number(Excluded(1.0), Excluded(2.0)), Is("1.5"), "variance power of the `tweedie` objective").same(&["tweedie_variance_power"]),
        row("truncation_level", COUNT, Is("30"), "ranking objectives use only pairs in which at least one row is among this many top-ranked rows of its query").same(&["lambdarank_truncation_level"]),
        row("sigmoid", ABOVE_0, Is("1"), "steepness of the sigmoid in the pairwise loss of ranking objectives"),
        row("lambdarank_norm", Flag, Is("true"), "whether ranking objectives normalize the gradients of each query"),
        row("trees", Whole(1, MOST_TREES as u64), Is("100"), "number of boosting rounds; for multiclass, each round adds one tree per class").same(TREES),
        row("learning_rate", SHARE, Is("0.1"), "shrinkage factor applied to the leaf values of each tree").same(&["eta", "step_size", "shrinkage"]),
        row("growth", Word(&["leaf_wise", "depth_wise"]), Is("leaf_wise"), "tree growth policy: `leaf_wise` splits the leaf with the highest gain first, `depth_wise` grows level by level"),
        row("max_depth", Whole(1, MOST_DEPTH as u64), Depends("none; 6 with `depth_wise`"), "maximum depth of a tree"),
        row("max_leaves", Whole(2, MOST_LEAVES as u64), Depends("31; none with `depth_wise`"), "maximum number of leaves in a tree").same(LEAVES),
        row("min_samples_leaf", COUNT, Is("20"), "minimum number of rows in a leaf, estimated from the leaf's fraction of the Hessian sum").same(LEAF),
        row("min_child_weight", FROM_0, Is("0.001"), "minimum sum of Hessians in a leaf").same(&["min_sum_hessian_in_leaf"]),
        row("l1", FROM_0, Is("0"), "L1 regularization of the leaf values").same(&["reg_alpha", "lambda_l1"]),
        row("l2", FROM_0, Is("0"), "L2 regularization of the leaf values").same(&["reg_lambda", "lambda_l2", "l2_regularization", "lambda"]),
        row("min_split_gain", FROM_0, Is("0"), "a node is split only if the loss reduction is greater than this value").same(GAIN),
        row("subsample", SHARE, Is("1"), "fraction of the training rows sampled for each tree").same(&["bagging_fraction", "subsampling_rate", "sample_rate"]),
        row("colsample_bytree", SHARE, Is("1"), "fraction of the features sampled for each tree").same(&["feature_fraction"]),
        row("colsample_bynode", SHARE, Is("1"), "fraction of the tree's features considered at each split").same(&["feature_fraction_bynode"]),
        row("max_bins", Whole(2, 255), Is("255"), "maximum number of histogram bins per feature; missing values get an additional bin").same(&["max_bin"]),
        row("cat_smooth", FROM_0, Is("10"), "smoothing of category statistics in categorical splits; also the minimum number of rows for a category to be considered"),
        row("cat_l2", FROM_0, Is("10"), "additional L2 regularization in splits of features with many categories; it adapts to the data, up to 30 times this value if the categories differ only by chance, and less if they differ clearly"),
        row("max_cat_threshold", COUNT, Is("32"), "maximum number of categories on the smaller side of a categorical split"),
        row("min_data_per_group", COUNT, Depends("100; with fewer than 1,000 rows, a tenth of the rows but at least `min_samples_leaf`"), "minimum number of rows on each side of a categorical split, for features with more than 4 categories"),
        row("monotone", MONOTONE, Depends("none"), "monotonic constraints: predictions are non-decreasing (1) or non-increasing (-1) in the column"),
        row("interactions", INTERACTIONS, Depends("any"), "interaction constraints: groups of columns that may be used together in one branch of a tree"),
        CLASS_WEIGHT,
        row("early_stopping", STOPPING, Is("false"), "stop when the validation loss has not improved for this many boosting rounds, and keep the trees up to the best round"),
        row(outlook::NAME, FROM_0, Depends("none"), "stop early if the trend of the validation loss shows that it will not fall to this value; hyperparameter search sets it to the loss of the best trial so far"),
        row(outlook::OLDER_NAME, FROM_0, Depends("none"), "older name of `prune_above`"),
        row("boosting", Word(&["gbdt", "dart"]), Is("gbdt"), "boosting type: `gbdt` is standard gradient boosting; `dart` drops a random subset of the earlier trees in each round").same(&["boosting_type"]),
        row("drop_rate", PART, Is("0.1"), "fraction of the earlier trees dropped in a round (`dart` only)").same(&["rate_drop"]),
        row("max_drop", COUNT, Is("50"), "maximum number of trees dropped in a round (`dart` only)"),
        row("skip_drop", PART, Is("0.5"), "probability of skipping dropout in a round (`dart` only)"),
        row("warm_start", MODEL, Depends("none"), "a registered gradient boosting model to continue training from; new trees are added to its trees"),
        SEED,
    ]
};

/// Other libraries' names for the parameters that forests also have.
pub(super) const TREES: &[&str] =
    &["n_estimators", "num_iterations", "num_boost_round", "num_trees", "ntrees", "n_trees", "iterations"];
pub(super) const LEAVES: &[&str] = &["num_leaves", "max_leaf_nodes"];
pub(super) const LEAF: &[&str] = &["min_data_in_leaf", "min_child_samples", "min_instances_per_node", "min_rows"];
pub(super) const GAIN: &[&str] = &["gamma", "min_gain_to_split"];
pub(super) const SEED: Param = row("seed", Range::Whole(0, u64::MAX), Unsaid::Depends("the job's `seed`"), "seed for all random choices in training")
    .same(&["random_state", "random_seed"]);

/// Creates a gradient boosting learner from its parameters.
///
/// # Errors
/// Returns an error if a parameter is invalid, or if the schema has a column that trees cannot use.
pub fn from_params(params: &BTreeMap<String, Value>, schema: &Schema, level: Level) -> Result<Boosting, LearnError> {
    let params = Params::new(params, PARAMS)?;
    check_sparse_features(&params, schema)?;
    let objective = objective(&params, schema.classes.len())?;
    let class_weight = match (objective, params.get("class_weight")) {
        (Objective::Binary(_) | Objective::Multiclass(_), _) => class_weight(&params, &schema.classes)?,
        (_, None | Some(Value::Null)) => ClassWeight::None,
        (_, Some(value)) => {
            let error = wrong("class_weight", value, "supported with this objective");
            return Err(error.hint("class weights apply only to `binary` and `multiclass`"));
        }
    };
    let mut settings = settings(&params, schema)?;
    let monotone = params.get("monotone").and_then(Value::as_object);
    if objective.quantile().is_some() && monotone.is_some_and(|map| map.values().any(|direction| *direction != 0)) {
        let error = LearnError::param("monotone", "monotonic constraints are not supported with this objective");
        return Err(error.hint("its leaf values are quantiles of the residuals, which can violate the constraints"));
    }
    let is_set = |name: &&str| params.get(name).is_some_and(|bar| !bar.is_null());
    if let Some(name) = [outlook::NAME, outlook::OLDER_NAME].into_iter().find(is_set) {
        settings.give_up_above = Some(params.number(name)?);
    }
    settings.earlier = warm_start::earlier(&params, objective, schema)?.map(Arc::new);
    Ok(Boosting { settings, objective, class_weight, level, schema: schema.clone() })
}

/// Converts a metric value to the equivalent validation loss. Returns `None` unless the metric determines the loss and
/// the loss falls steadily, which rules out DART.
pub fn loss_at(algorithm: &str, params: &BTreeMap<String, Value>, metric: &str, value: f64) -> Option<f64> {
    let is_steady = algorithm == ENTRY.name && params.get("boosting").is_none_or(|kind| kind == "gbdt");
    crate::metrics::as_loss(metric, value, objective(&Params::new(params, PARAMS).ok().filter(|_| is_steady)?, 0).ok()?)
}

/// Checks that trees with these parameters can read the sparse features of the schema, if it has any.
pub(super) fn check_sparse_features(params: &Params<'_>, schema: &Schema) -> Result<(), LearnError> {
    schema.check_unmixed("trees")?;
    let is_set = |name: &&str| params.get(name).is_some_and(|value| !value.is_null());
    match ["monotone", "interactions"].into_iter().find(is_set) {
        Some(name) if schema.is_sparse() => {
            Err(LearnError::param(name, "constraints are not supported with sparse features").hint("remove this parameter"))
        }
        _ => Ok(()),
    }
}

/// The tasks that forests also support, by name.
pub(super) const TASKS: &[(&str, Task)] =
    &[("regression", Task::Regression), ("binary", Task::Binary), ("multiclass", Task::Multiclass)];

#[derive(Clone, Copy, PartialEq)]
enum Name {
    Unsaid,
    SquaredError,
    Binary,
    Multiclass,
    Absolute,
    Huber,
    Quantile,
    Poisson,
    Tweedie,
    Gamma,
    Lambdarank,
    Map,
}

/// Parses the objective from the `objective` and `task` parameters.
pub(super) fn objective(params: &Params<'_>, classes: usize) -> Result<Objective, LearnError> {
    let named = match params.get("objective") {
        None | Some(Value::Null) => Name::Unsaid,
        Some(_) => params.choice(
            "objective",
            &[
                ("squared_error", Name::SquaredError),
                ("binary", Name::Binary),
                ("multiclass", Name::Multiclass),
                ("absolute", Name::Absolute),
                ("huber", Name::Huber),
                ("quantile", Name::Quantile),
                ("poisson", Name::Poisson),
                ("tweedie", Name::Tweedie),
                ("gamma", Name::Gamma),
                ("lambdarank", Name::Lambdarank),
                ("map", Name::Map),
                ("logistic", Name::Binary),
                ("absolute_error", Name::Absolute),
            ],
        )?,
    };
    let task = match params.get("task") {
        None | Some(Value::Null) => None,
        Some(_) => Some(params.choice("task", &[TASKS, &[("ranking", Task::Ranking)]].concat())?),
    };
    let name = match (named, task) {
        (Name::Unsaid, Some(Task::Regression)) => Name::SquaredError,
        (Name::Unsaid, Some(Task::Binary)) => Name::Binary,
        (Name::Unsaid, Some(Task::Multiclass)) => Name::Multiclass,
        (Name::Unsaid, Some(Task::Ranking)) => Name::Lambdarank,
        (name, _) => name,
    };
    let objective = match name {
        Name::Unsaid => {
            let message =
                format!("either `task` (regression, binary, multiclass, ranking) or `objective` ({}) is required", OBJECTIVES.join(", "));
            return Err(LearnError::param("objective", message).hint("the task is not inferred from the target"));
        }
        Name::SquaredError => Objective::SquaredError(SquaredError),
        Name::Binary => Objective::Binary(Binary),
        Name::Multiclass => Objective::Multiclass(Multiclass { classes: classes as u32 }),
        Name::Absolute => Objective::Absolute(Absolute),
        Name::Huber => Objective::Huber(Huber { delta: params.number("delta")? }),
        Name::Quantile => Objective::Quantile(Quantile { probability: params.number("probability")? }),
        Name::Poisson => Objective::Poisson(Poisson { caution: 0.7 }),
        Name::Tweedie => Objective::Tweedie(Tweedie { power: params.number("power")? }),
        Name::Gamma => Objective::Gamma(Gamma),
        Name::Lambdarank => Objective::Lambdarank(Lambdarank { pairs: pairs(params)? }),
        Name::Map => Objective::Map(MeanPrecision { pairs: pairs(params)? }),
    };
    match task {
        Some(task) if task != objective.task() => {
            Err(LearnError::param("objective", "`task` and `objective` are incompatible").hint("remove one of them"))
        }
        _ => Ok(objective),
    }
}

/// Parses the parameters of the pairwise ranking objectives.
fn pairs(params: &Params<'_>) -> Result<Pairs, LearnError> {
    Ok(Pairs {
        truncation_level: params.whole("truncation_level")?,
        sigmoid: params.number("sigmoid")?,
        norm: params.flag("lambdarank_norm")?,
    })
}

fn task(params: &BTreeMap<String, Value>) -> Option<Task> {
    let params = Params::new(params, PARAMS).ok()?;
    objective(&params, 0).ok().map(|objective| objective.task())
}

fn build(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    Ok(create_program(from_params(&map_of(&spec.params)?, &spec.schema, level)?))
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    from_params(params, &Schema::default(), Level::detect()).map(|_| ())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_pruning_threshold_is_accepted_under_both_names() -> Result<(), LearnError> {
        for (params, expected) in [
            (json!({"task": "binary"}), None),
            (json!({"task": "binary", "prune_above": 0.5}), Some(0.5)),
            (json!({"task": "binary", "give_up_above": 0.25}), Some(0.25)),
            (json!({"task": "binary", "prune_above": 0.5, "give_up_above": 0.25}), Some(0.5)),
        ] {
            let boosting = from_params(&map_of(&params)?, &Schema::default(), Level::detect())?;
            assert_eq!(boosting.settings.give_up_above, expected, "{params}");
        }
        Ok(())
    }
}
