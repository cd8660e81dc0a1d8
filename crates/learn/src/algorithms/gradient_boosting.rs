//! The gradient boosting learner: histogram-based boosted trees for regression, classification and ranking. Gradients
//! are quantized to integers.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::ClassWeight;
use sheaf_learn_core::shard::EncodedSchema;
pub use sheaf_learn_trees::binning::category_folds::FOLDS as CATEGORY_FOLDS;
use sheaf_learn_trees::loss::objective::{
    AbsoluteObjective, BinaryObjective, GammaObjective, HuberObjective, LambdarankObjective, MapObjective, PairwiseParams,
    PoissonObjective, QuantileObjective, SoftmaxObjective, SquaredError, TreeObjective, TweedieObjective,
};
use sheaf_learn_trees::params::{MAX_DEPTH, MAX_LEAVES, MAX_TREES, MIGRATION_HINTS, settings};
use sheaf_learn_trees::training::boosting::TreeBoosting;
use sheaf_learn_trees::training::sparse::algorithm::create_program;
use sheaf_learn_trees::training::trial_pruning;
use sheaf_model_spec::parameter::{
    COUNT, FRACTION, NON_NEGATIVE, POSITIVE, POSITIVE_FRACTION, ParameterDefault, ParameterRange, ParameterSpec, define_parameter,
};
use sheaf_model_spec::parameter_reader::{ParameterReader, invalid_value_error, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::logistic_regression::{CLASS_WEIGHT, parse_class_weight};
use super::warm_start::{self, warm_start_error};
use crate::registry_entry::RegistryEntry;

/// Hint that names the settings equivalent to another library's classifier.
pub(super) const CLASSIFIER_HINT: &str = "with `task: binary` or `task: multiclass`";
/// Hint that names the settings equivalent to another library's regressor.
pub(super) const REGRESSOR_HINT: &str = "with `task: regression`";

/// The name of the parameter that turns target statistics of categories on.
pub const CATEGORY_STATISTICS: &str = "category_statistics";

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "gradient_boosting",
    summary: "gradient boosted trees for regression (including count and quantile losses), classification and ranking",
    aliases: &["lightgbm", "xgboost", "catboost", "gbm", "gbt", "gbdt", "gradient_boosted_trees", "boosted_trees"],
    external_estimators: &[
        ("GBTClassifier", "with `objective: binary`"),
        ("GBTRegressor", "with `objective: squared_error`"),
        ("GradientBoostingClassifier", CLASSIFIER_HINT),
        ("GradientBoostingRegressor", REGRESSOR_HINT),
        ("HistGradientBoostingClassifier", CLASSIFIER_HINT),
        ("HistGradientBoostingRegressor", REGRESSOR_HINT),
        ("LGBMClassifier", CLASSIFIER_HINT),
        ("LGBMRegressor", REGRESSOR_HINT),
        ("LGBMRanker", "with `task: ranking` and `columns.query`"),
        ("XGBClassifier", CLASSIFIER_HINT),
        ("XGBRegressor", REGRESSOR_HINT),
        ("XGBRanker", "with `task: ranking` and `columns.query`"),
        ("CatBoostClassifier", CLASSIFIER_HINT),
        ("CatBoostRegressor", REGRESSOR_HINT),
        ("LambdaMART", "with `task: ranking` and `columns.query`"),
    ],
    params: PARAMS,
    external_param_hints: MIGRATION_HINTS,
    tasks: &[PredictionTask::Regression, PredictionTask::Binary, PredictionTask::Multiclass, PredictionTask::Ranking],
    task,
    accepts_categories: true,
    accepts_missing: true,
    accepts_offset: true,
    exports_to_onnx: true,
    extra_outputs: &["explain", "leaves", "staged"],
    build,
    check,
    is_tree_learner: true,
    budget: Some("trees"),
    supports_early_stopping: true,
    ..RegistryEntry::LEARNER
};

/// The valid values of `monotone`, as a description and a JSON Schema.
pub(super) const MONOTONE: ParameterRange =
    ParameterRange::Other("a map from column to 1 or -1", r#"{"type": "object", "additionalProperties": {"enum": [1, 0, -1]}}"#);
const INTERACTIONS: ParameterRange = ParameterRange::Other(
    "a list of lists of columns",
    r#"{"type": "array", "items": {"type": "array", "minItems": 1, "items": {"type": "string"}}}"#,
);
pub(super) const EARLY_STOPPING_RANGE: ParameterRange = ParameterRange::Other(
    "{rounds: positive integer} or false",
    r#"{"oneOf": [{"const": false}, {"type": "object", "required": ["rounds"], "additionalProperties": false, "properties": {"rounds": {"type": "integer", "minimum": 1}}}]}"#,
);
const MODEL_REFERENCE: ParameterRange = ParameterRange::Other("MODEL@VERSION", r#"{"type": "string", "minLength": 1}"#);

/// The default limit of a leaf value, in log-odds. A Newton step is unbounded where the predictions are confident.
const CLASSIFIER_MAX_DELTA_STEP: f64 = 10.0;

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
pub(super) const PARAMS: &[ParameterSpec] = {
    use ParameterRange::{Boolean, Number, Integer, OneOf};
    use ParameterDefault::{Depends, Fixed};
    use std::ops::Bound::Excluded;
    &[
        define_parameter("task", OneOf(&["regression", "binary", "multiclass", "ranking"]), Depends("none"), "the type of prediction task, which selects the objective `squared_error` (regression), `binary`, \
             `multiclass` or `lambdarank` (ranking); either `task` or `objective` is required"),
        define_parameter("objective", OneOf(OBJECTIVES), Depends("none"), "the loss function to minimize").with_aliases(&["loss"]),
        define_parameter("delta", POSITIVE, Fixed("0.9"), "the residual at which the `huber` loss changes from quadratic to linear (LightGBM's `alpha`)"),
        define_parameter("probability", Number(Excluded(0.0), Excluded(1.0)), Fixed("0.5"), "the quantile to predict with the `quantile` objective"),
        define_parameter("power", Number(Excluded(1.0), Excluded(2.0)), Fixed("1.5"), "variance power of the `tweedie` objective").with_aliases(&["tweedie_variance_power"]),
        define_parameter("truncation_level", COUNT, Fixed("30"), "ranking objectives use only pairs in which at least one row is among this many top-ranked rows of its query").with_aliases(&["lambdarank_truncation_level"]),
        define_parameter("sigmoid", POSITIVE, Fixed("1"), "steepness of the sigmoid in the pairwise loss of ranking objectives"),
        define_parameter("lambdarank_norm", Boolean, Fixed("true"), "whether ranking objectives normalize the gradients of each query"),
        define_parameter("trees", Integer(1, MAX_TREES as u64), Fixed("100"), "number of boosting rounds; for multiclass, each round adds one tree per class. Unless both this and \
             `learning_rate` are set, the defaults adapt to the table, as `sheaf plan` shows").with_aliases(TREES_ALIASES),
        define_parameter("learning_rate", POSITIVE_FRACTION, Fixed("0.1"), "shrinkage factor applied to the leaf values of each tree").with_aliases(&["eta", "step_size", "shrinkage"]),
        define_parameter("growth", OneOf(&["leaf_wise", "depth_wise"]), Fixed("leaf_wise"), "tree growth policy: `leaf_wise` splits the leaf with the highest gain first, `depth_wise` grows level by level"),
        define_parameter("max_depth", Integer(1, MAX_DEPTH as u64), Depends("none; 6 with `depth_wise`"), "maximum depth of a tree"),
        define_parameter("max_leaves", Integer(2, MAX_LEAVES as u64), Depends("31; none with `depth_wise`"), "maximum number of leaves in a tree").with_aliases(MAX_LEAVES_ALIASES),
        define_parameter("min_samples_leaf", COUNT, Fixed("20"), "minimum number of rows in a leaf, estimated from the leaf's fraction of the Hessian sum").with_aliases(MIN_SAMPLES_LEAF_ALIASES),
        define_parameter("min_child_weight", NON_NEGATIVE, Fixed("0.001"), "minimum sum of Hessians in a leaf").with_aliases(&["min_sum_hessian_in_leaf"]),
        define_parameter("l1", NON_NEGATIVE, Fixed("0"), "L1 regularization of the leaf values").with_aliases(&["reg_alpha", "lambda_l1"]),
        define_parameter("l2", NON_NEGATIVE, Depends("0; for a class with less than 5% of the weight, it rises to 10 as the class gets rarer"), "L2 regularization of the leaf values").with_aliases(&["reg_lambda", "lambda_l2", "l2_regularization", "lambda"]),
        define_parameter("relative_l2", NON_NEGATIVE, Fixed("0"), "additional L2 regularization in units of the mean row weight; if it is set, `l2` defaults to 0 for all classes"),
        define_parameter("max_delta_step", NON_NEGATIVE, Depends("10 for `binary` and `multiclass`, otherwise 0"), "maximum absolute leaf value before the learning rate is applied; 0 means no limit").with_aliases(&["max_leaf_output"]),
        define_parameter("min_split_gain", NON_NEGATIVE, Fixed("0"), "a node is split only if the loss reduction is greater than this value").with_aliases(MIN_SPLIT_GAIN_ALIASES),
        define_parameter("noise_penalty", NON_NEGATIVE, Fixed("0"), "a split must gain this multiple of the estimated noise for each level below the root, so noisy targets get \
             smaller trees; below 32 features, it is reduced in proportion to their number"),
        define_parameter("random_thresholds", FRACTION, Fixed("0"), "fraction of the trees that try one random threshold per numeric feature, which gives smoother predictions"),
        define_parameter("subsample", POSITIVE_FRACTION, Fixed("1"), "fraction of the training rows sampled for each tree").with_aliases(&["bagging_fraction", "subsampling_rate", "sample_rate"]),
        define_parameter("colsample_bytree", POSITIVE_FRACTION, Fixed("1"), "fraction of the features sampled for each tree").with_aliases(&["feature_fraction"]),
        define_parameter("colsample_bynode", POSITIVE_FRACTION, Fixed("1"), "fraction of the tree's features considered at each split").with_aliases(&["feature_fraction_bynode"]),
        define_parameter("max_bins", Integer(2, 255), Fixed("255"), "maximum number of histogram bins per feature; missing values get an additional bin").with_aliases(&["max_bin"]),
        define_parameter(CATEGORY_STATISTICS, Boolean, Fixed("false"), "whether columns with many or rare categories are also split by the cross-fitted mean target and count of each \
             category; jobs turn it on unless it is set"),
        define_parameter("cat_smooth", NON_NEGATIVE, Fixed("10"), "smoothing of category statistics in categorical splits; also the minimum number of rows for a category to be \
             considered"),
        define_parameter("cat_l2", NON_NEGATIVE, Fixed("10"), "additional L2 regularization in splits of features with many categories; it adapts to the data, up to 30 \
             times this value if the categories differ only by chance, and less if they differ clearly"),
        define_parameter("max_cat_threshold", COUNT, Fixed("32"), "maximum number of categories on the smaller side of a categorical split"),
        define_parameter("min_data_per_group", COUNT, Depends("100; with fewer than 1,000 rows, a tenth of the rows but at least `min_samples_leaf`"), "minimum number of rows on each side of a categorical split, for features with more than 4 categories"),
        define_parameter("monotone", MONOTONE, Depends("none"), "monotonic constraints: predictions are non-decreasing (1) or non-increasing (-1) in the column"),
        define_parameter("interactions", INTERACTIONS, Depends("any"), "interaction constraints: groups of columns that may be used together in one branch of a tree"),
        CLASS_WEIGHT,
        define_parameter("early_stopping", EARLY_STOPPING_RANGE, Fixed("false"), "stop when the validation loss has not improved for this many boosting rounds, and keep the trees up to the \
             best round"),
        define_parameter(trial_pruning::NAME, NON_NEGATIVE, Depends("none"), "stop early if the trend of the validation loss shows that it will not fall to this value; hyperparameter \
             search sets it to the loss of the best trial so far"),
        define_parameter(trial_pruning::OLDER_NAME, NON_NEGATIVE, Depends("none"), "older name of `prune_above`"),
        define_parameter("boosting", OneOf(&["gbdt", "dart"]), Fixed("gbdt"), "boosting type: `gbdt` is standard gradient boosting; `dart` drops a random subset of the earlier trees in \
             each round").with_aliases(&["boosting_type"]),
        define_parameter("drop_rate", FRACTION, Fixed("0.1"), "fraction of the earlier trees dropped in a round (`dart` only)").with_aliases(&["rate_drop"]),
        define_parameter("max_drop", COUNT, Fixed("50"), "maximum number of trees dropped in a round (`dart` only)"),
        define_parameter("skip_drop", FRACTION, Fixed("0.5"), "probability of skipping dropout in a round (`dart` only)"),
        define_parameter("warm_start", MODEL_REFERENCE, Depends("none"), "a registered gradient boosting model to continue training from; new trees are added to its trees"),
        SEED,
    ]
};

/// Other libraries' names for the parameters that forests also have.
pub(super) const TREES_ALIASES: &[&str] =
    &["n_estimators", "num_iterations", "num_boost_round", "num_trees", "ntrees", "n_trees", "iterations"];
pub(super) const MAX_LEAVES_ALIASES: &[&str] = &["num_leaves", "max_leaf_nodes"];
pub(super) const MIN_SAMPLES_LEAF_ALIASES: &[&str] =
    &["min_data_in_leaf", "min_child_samples", "min_instances_per_node", "min_rows"];
pub(super) const MIN_SPLIT_GAIN_ALIASES: &[&str] = &["gamma", "min_gain_to_split"];
pub(super) const SEED: ParameterSpec = define_parameter(
    "seed",
    ParameterRange::Integer(0, u64::MAX),
    ParameterDefault::Depends("the job's `seed`"),
    "seed for all random choices in training",
)
.with_aliases(&["random_state", "random_seed"]);

/// Creates a gradient boosting learner from its parameters.
///
/// # Errors
/// Returns an error if a parameter is invalid, or if the schema has a column that trees cannot use.
pub fn from_params(
    params: &BTreeMap<String, Value>,
    schema: &EncodedSchema,
    simd_level: SimdLevel,
) -> Result<TreeBoosting, LearnError> {
    let params = ParameterReader::new(params, PARAMS)?;
    check_sparse_features(&params, schema)?;
    let objective = parse_objective(&params, schema.classes.len())?;
    let class_weight = match (objective, params.get("class_weight")) {
        (TreeObjective::Binary(_) | TreeObjective::Multiclass(_), _) => parse_class_weight(&params, &schema.classes)?,
        (_, None | Some(Value::Null)) => ClassWeight::None,
        (_, Some(value)) => {
            let error = invalid_value_error("class_weight", value, "supported with this objective");
            return Err(error.hint("class weights apply only to `binary` and `multiclass`"));
        }
    };
    let mut settings = settings(&params, schema)?;
    let is_classifier = matches!(objective, TreeObjective::Binary(_) | TreeObjective::Multiclass(_));
    settings.penalizes_rare_classes =
        is_classifier && params.optional_number("l2")?.is_none() && params.get("relative_l2").is_none();
    let max_delta_step = params.optional_number("max_delta_step")?.or(is_classifier.then_some(CLASSIFIER_MAX_DELTA_STEP));
    settings.max_delta_step = max_delta_step.filter(|step| *step > 0.0).unwrap_or(f64::INFINITY);
    if objective.quantile().is_some() && settings.max_delta_step.is_finite() {
        let error = LearnError::param("max_delta_step", "the leaf values of this objective cannot be limited");
        return Err(error.hint("remove this parameter"));
    }
    let monotone = params.get("monotone").and_then(Value::as_object);
    if objective.quantile().is_some() && monotone.is_some_and(|map| map.values().any(|direction| *direction != 0)) {
        let error = LearnError::param("monotone", "monotonic constraints are not supported with this objective");
        return Err(error.hint("its leaf values are quantiles of the residuals, which can violate the constraints"));
    }
    let is_set = |name: &&str| params.get(name).is_some_and(|threshold| !threshold.is_null());
    if let Some(name) = [trial_pruning::NAME, trial_pruning::OLDER_NAME].into_iter().find(is_set) {
        settings.prune_above = Some(params.number(name)?);
    }
    settings.warm_start = warm_start::parse_initial_model(&params, objective, schema)?.map(Arc::new);
    Ok(TreeBoosting { settings, objective, class_weight, simd_level, schema: schema.clone() })
}

/// Converts a metric value to the equivalent validation loss. Returns `None` unless the metric determines the loss and
/// the loss falls steadily, which rules out DART.
pub fn metric_to_validation_loss(algorithm: &str, params: &BTreeMap<String, Value>, metric: &str, value: f64) -> Option<f64> {
    let loss_falls_steadily = algorithm == ENTRY.name && params.get("boosting").is_none_or(|kind| kind == "gbdt");
    crate::metrics::as_loss(
        metric,
        value,
        parse_objective(&ParameterReader::new(params, PARAMS).ok().filter(|_| loss_falls_steadily)?, 0).ok()?,
    )
}

/// Checks that trees with these parameters can read the sparse features of the schema, if it has any.
pub(super) fn check_sparse_features(params: &ParameterReader<'_>, schema: &EncodedSchema) -> Result<(), LearnError> {
    let is_set = |name: &&str| params.get(name).is_some_and(|value| !value.is_null());
    match ["monotone", "interactions"].into_iter().find(is_set) {
        Some(name) if schema.is_sparse() => {
            Err(LearnError::param(name, "constraints are not supported with sparse features").hint("remove this parameter"))
        }
        _ => Ok(()),
    }
}

/// The tasks that forests also support, by name.
pub(super) const TASKS: &[(&str, PredictionTask)] =
    &[("regression", PredictionTask::Regression), ("binary", PredictionTask::Binary), ("multiclass", PredictionTask::Multiclass)];

/// The value of the `objective` parameter, before the objective's own parameters are read.
#[derive(Clone, Copy, PartialEq)]
enum ObjectiveName {
    Unspecified,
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
pub(super) fn parse_objective(params: &ParameterReader<'_>, classes: usize) -> Result<TreeObjective, LearnError> {
    let explicit_objective = match params.get("objective") {
        None | Some(Value::Null) => ObjectiveName::Unspecified,
        Some(_) => params.choice(
            "objective",
            &[
                ("squared_error", ObjectiveName::SquaredError),
                ("binary", ObjectiveName::Binary),
                ("multiclass", ObjectiveName::Multiclass),
                ("absolute", ObjectiveName::Absolute),
                ("huber", ObjectiveName::Huber),
                ("quantile", ObjectiveName::Quantile),
                ("poisson", ObjectiveName::Poisson),
                ("tweedie", ObjectiveName::Tweedie),
                ("gamma", ObjectiveName::Gamma),
                ("lambdarank", ObjectiveName::Lambdarank),
                ("map", ObjectiveName::Map),
                ("logistic", ObjectiveName::Binary),
                ("absolute_error", ObjectiveName::Absolute),
            ],
        )?,
    };
    let task = match params.get("task") {
        None | Some(Value::Null) => None,
        Some(_) => Some(params.choice("task", &[TASKS, &[("ranking", PredictionTask::Ranking)]].concat())?),
    };
    let name = match (explicit_objective, task) {
        (ObjectiveName::Unspecified, Some(PredictionTask::Regression)) => ObjectiveName::SquaredError,
        (ObjectiveName::Unspecified, Some(PredictionTask::Binary)) => ObjectiveName::Binary,
        (ObjectiveName::Unspecified, Some(PredictionTask::Multiclass)) => ObjectiveName::Multiclass,
        (ObjectiveName::Unspecified, Some(PredictionTask::Ranking)) => ObjectiveName::Lambdarank,
        (name, _) => name,
    };
    let objective = match name {
        ObjectiveName::Unspecified => {
            let message = format!(
                "either `task` (regression, binary, multiclass, ranking) or `objective` ({}) is required",
                OBJECTIVES.join(", ")
            );
            return Err(LearnError::param("objective", message).hint("the task is not inferred from the target"));
        }
        ObjectiveName::SquaredError => TreeObjective::SquaredError(SquaredError),
        ObjectiveName::Binary => TreeObjective::Binary(BinaryObjective),
        ObjectiveName::Multiclass => TreeObjective::Multiclass(SoftmaxObjective { classes: classes as u32 }),
        ObjectiveName::Absolute => TreeObjective::Absolute(AbsoluteObjective),
        ObjectiveName::Huber => TreeObjective::Huber(HuberObjective { delta: params.number("delta")? }),
        ObjectiveName::Quantile => TreeObjective::Quantile(QuantileObjective { probability: params.number("probability")? }),
        // 0.7 is LightGBM's default for `poisson_max_delta_step`.
        ObjectiveName::Poisson => TreeObjective::Poisson(PoissonObjective { max_delta_step: 0.7 }),
        ObjectiveName::Tweedie => TreeObjective::Tweedie(TweedieObjective { power: params.number("power")? }),
        ObjectiveName::Gamma => TreeObjective::Gamma(GammaObjective),
        ObjectiveName::Lambdarank => TreeObjective::Lambdarank(LambdarankObjective { pairs: parse_pairwise_params(params)? }),
        ObjectiveName::Map => TreeObjective::Map(MapObjective { pairs: parse_pairwise_params(params)? }),
    };
    match task {
        Some(task) if task != objective.task() => {
            Err(LearnError::param("objective", "`task` and `objective` are incompatible").hint("remove one of them"))
        }
        _ => Ok(objective),
    }
}

/// Parses the parameters of the pairwise ranking objectives.
fn parse_pairwise_params(params: &ParameterReader<'_>) -> Result<PairwiseParams, LearnError> {
    Ok(PairwiseParams {
        truncation_level: params.integer("truncation_level")?,
        sigmoid: params.number("sigmoid")?,
        norm: params.flag("lambdarank_norm")?,
    })
}

/// Checks that boosting with `params` can continue from a model that was trained with `previous_params`.
///
/// # Errors
/// Returns an error if the objective or one of its parameters differs.
pub fn check_same_objective(
    params: &BTreeMap<String, Value>,
    previous_params: &BTreeMap<String, Value>,
) -> Result<(), LearnError> {
    // The number of classes is not compared here. It comes from the data, and the model's schema records it.
    let objective_of = |values| parse_objective(&ParameterReader::new(values, PARAMS)?, 0);
    if objective_of(params)? == objective_of(previous_params)? {
        return Ok(());
    }
    Err(warm_start_error("the model was trained with a different objective: the objective and its parameters must stay the same"))
}

fn task(params: &BTreeMap<String, Value>) -> Option<PredictionTask> {
    let params = ParameterReader::new(params, PARAMS).ok()?;
    // The task does not depend on the number of classes, so pass 0.
    parse_objective(&params, 0).ok().map(|objective| objective.task())
}

fn build(spec: &ProgramSpec, simd_level: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(create_program(from_params(&to_parameter_map(&spec.params)?, &spec.schema, simd_level)?))
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    from_params(params, &EncodedSchema::default(), SimdLevel::detect()).map(|_| ())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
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
            let boosting = from_params(&to_parameter_map(&params)?, &EncodedSchema::default(), SimdLevel::detect())?;
            assert_eq!(boosting.settings.prune_above, expected, "{params}");
        }
        Ok(())
    }

    fn assert_outcome(params: Value, previous_params: Value, expected: &str) {
        let result = check_same_objective(&to_parameter_map(&params).unwrap(), &to_parameter_map(&previous_params).unwrap());
        let outcome = result.map_or_else(|e| e.to_string(), |()| "fine".into());
        assert!(outcome.contains(expected), "{params} {previous_params}: {outcome}");
    }

    #[test]
    fn warm_start_requires_only_the_same_objective() {
        assert_outcome(json!({"task": "binary", "trees": 5}), json!({"objective": "binary", "max_leaves": 3}), "fine");
        assert_outcome(json!({"objective": "absolute"}), json!({"objective": "huber"}), "different objective");
        assert_outcome(
            json!({"objective": "quantile", "probability": 0.9}),
            json!({"objective": "quantile"}),
            "different objective",
        );
        assert_outcome(json!({"objective": "poisson"}), json!({"objective": "poisson", "warm_start": "m@1"}), "fine");
    }
}
