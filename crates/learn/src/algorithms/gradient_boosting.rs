//! Gradient boosted trees: regressions, classification and rankings on histograms of integers.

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

/// How a learner of other tools is written, of classes and of numbers.
pub(super) const CLASSES: &str = "with `task: binary` or `task: multiclass`";
pub(super) const NUMBERS: &str = "with `task: regression`";

/// The line in the registry.
pub const ENTRY: Entry = Entry {
    name: "gradient_boosting",
    summary: "boosted trees for numbers, counts, amounts, quantiles, classes and rankings",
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
    Range::Other("a map of column to 1 or -1", r#"{"type": "object", "additionalProperties": {"enum": [1, 0, -1]}}"#);
const INTERACTIONS: Range = Range::Other(
    "a list of lists of columns",
    r#"{"type": "array", "items": {"type": "array", "minItems": 1, "items": {"type": "string"}}}"#,
);
pub(super) const STOPPING: Range = Range::Other(
    "{rounds: whole number from 1 on} or false",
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
        row("task", Word(&["regression", "binary", "multiclass", "ranking"]), Depends("none"), "binary is the objective `binary`, multiclass `multiclass`, regression `squared_error`, ranking `lambdarank`; this or `objective` must be said"),
        row("objective", Word(OBJECTIVES), Depends("none"), "the loss that is boosted").same(&["loss"]),
        row("delta", ABOVE_0, Is("0.9"), "residual from which huber is absolute (LightGBM's alpha)"),
        row("probability", Number(Excluded(0.0), Excluded(1.0)), Is("0.5"), "which quantile is predicted"),
        row("power", Number(Excluded(1.0), Excluded(2.0)), Is("1.5"), "tweedie's variance power").same(&["tweedie_variance_power"]),
        row("truncation_level", COUNT, Is("30"), "rankings look at pairs of rows of a query of which one is among so many first ones").same(&["lambdarank_truncation_level"]),
        row("sigmoid", ABOVE_0, Is("1"), "steepness of a ranking's pairs"),
        row("lambdarank_norm", Flag, Is("true"), "whether gradients of a ranking's queries are brought to a like size"),
        row("trees", Whole(1, MOST_TREES as u64), Is("100"), "number of trees; of multiclass so many for each class").same(TREES),
        row("learning_rate", SHARE, Is("0.1"), "what leaf values are multiplied with").same(&["eta", "step_size", "shrinkage"]),
        row("growth", Word(&["leaf_wise", "depth_wise"]), Is("leaf_wise"), "the best leaves first, or level after level"),
        row("max_depth", Whole(1, MOST_DEPTH as u64), Depends("none; depth_wise 6"), "most splits on a path"),
        row("max_leaves", Whole(2, MOST_LEAVES as u64), Depends("31; depth_wise none"), "most leaves of a tree").same(LEAVES),
        row("min_samples_leaf", COUNT, Is("20"), "least rows of a leaf, estimated by its share of hessians").same(LEAF),
        row("min_child_weight", FROM_0, Is("0.001"), "least sum of hessians of a leaf").same(&["min_sum_hessian_in_leaf"]),
        row("l1", FROM_0, Is("0"), "taken from the sum of gradients of a leaf").same(&["reg_alpha", "lambda_l1"]),
        row("l2", FROM_0, Is("0"), "added to the sum of hessians of a leaf").same(&["reg_lambda", "lambda_l2", "l2_regularization", "lambda"]),
        row("min_split_gain", FROM_0, Is("0"), "a split must gain more").same(GAIN),
        row("subsample", SHARE, Is("1"), "share of rows that a tree is grown on").same(&["bagging_fraction", "subsampling_rate", "sample_rate"]),
        row("colsample_bytree", SHARE, Is("1"), "share of features of a tree").same(&["feature_fraction"]),
        row("colsample_bynode", SHARE, Is("1"), "share of these of a node").same(&["feature_fraction_bynode"]),
        row("max_bins", Whole(2, 255), Is("255"), "most bins of a feature; missing values have one of their own").same(&["max_bin"]),
        row("cat_smooth", FROM_0, Is("10"), "least rows of a category, and what smooths its statistics"),
        row("cat_l2", FROM_0, Is("10"), "what `l2` rises by in splits of many categories, up to 30 times as much where they differ by chance, less where they do not"),
        row("max_cat_threshold", COUNT, Is("32"), "most categories on the smaller side of a split"),
        row("min_data_per_group", COUNT, Depends("100; below 1,000 rows a tenth of them, but no less than `min_samples_leaf`"), "least rows of the categories that go one way in a split, of a feature with more than 4"),
        row("monotone", MONOTONE, Depends("none"), "predictions never fall (1) or rise (-1) when the column rises"),
        row("interactions", INTERACTIONS, Depends("any"), "columns that may stand together on a path"),
        CLASS_WEIGHT,
        row("early_stopping", STOPPING, Is("false"), "stop when the validation loss has not fallen for so many trees (of multiclass: for each class); the best stay"),
        row(outlook::NAME, FROM_0, Depends("none"), "stop when the validation loss, at its pace, will not fall to this; searches set it to that of their best trial"),
        row(outlook::OLDER_NAME, FROM_0, Depends("none"), "older name of `prune_above`"),
        row("boosting", Word(&["gbdt", "dart"]), Is("gbdt"), "each tree corrects all before it, or (dart) some are dropped while it is grown").same(&["boosting_type"]),
        row("drop_rate", PART, Is("0.1"), "dart: share of trees that are dropped").same(&["rate_drop"]),
        row("max_drop", COUNT, Is("50"), "dart: most trees that are dropped at once"),
        row("skip_drop", PART, Is("0.5"), "dart: probability that none is dropped"),
        row("warm_start", MODEL, Depends("none"), "a model of this algorithm whose trees stand before the new ones"),
        SEED,
    ]
};

/// What other tools call the parameters that forests have as well.
pub(super) const TREES: &[&str] =
    &["n_estimators", "num_iterations", "num_boost_round", "num_trees", "ntrees", "n_trees", "iterations"];
pub(super) const LEAVES: &[&str] = &["num_leaves", "max_leaf_nodes"];
pub(super) const LEAF: &[&str] = &["min_data_in_leaf", "min_child_samples", "min_instances_per_node", "min_rows"];
pub(super) const GAIN: &[&str] = &["gamma", "min_gain_to_split"];
pub(super) const SEED: Param = row("seed", Range::Whole(0, u64::MAX), Unsaid::Depends("the job's"), "of all that is drawn")
    .same(&["random_state", "random_seed"]);

/// Boosted trees with these parameters.
///
/// # Errors
/// A parameter is not what it should be, or the schema has a column that trees cannot read.
pub fn from_params(params: &BTreeMap<String, Value>, schema: &Schema, level: Level) -> Result<Boosting, LearnError> {
    let params = Params::new(params, PARAMS)?;
    check_sparse_features(&params, schema)?;
    let objective = objective(&params, schema.classes.len())?;
    let class_weight = match (objective, params.get("class_weight")) {
        (Objective::Binary(_) | Objective::Multiclass(_), _) => class_weight(&params, &schema.classes)?,
        (_, None | Some(Value::Null)) => ClassWeight::None,
        (_, Some(value)) => {
            let error = wrong("class_weight", value, "for this objective");
            return Err(error.hint("only `binary` and `multiclass` have classes"));
        }
    };
    let mut settings = settings(&params, schema)?;
    let monotone = params.get("monotone").and_then(Value::as_object);
    if objective.quantile().is_some() && monotone.is_some_and(|map| map.values().any(|direction| *direction != 0)) {
        let error = LearnError::param("monotone", "not with this objective");
        return Err(error.hint("its leaves are quantiles of residuals, which keep no order"));
    }
    let is_set = |name: &&str| params.get(name).is_some_and(|bar| !bar.is_null());
    if let Some(name) = [outlook::NAME, outlook::OLDER_NAME].into_iter().find(is_set) {
        settings.give_up_above = Some(params.number(name)?);
    }
    settings.earlier = warm_start::earlier(&params, objective, schema)?.map(Arc::new);
    Ok(Boosting { settings, objective, class_weight, level, schema: schema.clone() })
}

/// The validation loss at which a metric has this value, where the one follows from the other and falls steadily.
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

/// Tasks by name that forests have as well.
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
                format!("say `task` (regression, binary, multiclass, ranking) or `objective` ({})", OBJECTIVES.join(", "));
            return Err(LearnError::param("objective", message).hint("it is never guessed"));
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
            Err(LearnError::param("objective", "`task` and `objective` do not fit").hint("leave one of them out"))
        }
        _ => Ok(objective),
    }
}

/// Which pairs of a ranking count, and how.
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
