//! The registry entry of automatic machine learning (AutoML). It trains nothing itself: once the columns are profiled, the
//! job is expanded into a search over other learners (`sheaf_job_spec::automl`).

use sheaf_model_spec::parameter::ParameterDefault::{Depends, Fixed};
use sheaf_model_spec::parameter::{ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, invalid_value_error};
use sheaf_model_spec::task::PredictionTask;

use crate::registry_entry::RegistryEntry;

/// The entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "auto",
    summary: "AutoML: preprocesses the columns, searches over several learners, and stacks the best models",
    aliases: &["automl", "H2OAutoML"],
    params: PARAMS,
    external_param_hints: &[
        ("max_runtime_secs", "use `budget`, such as `budget: 10min`"),
        ("time_budget", "use `budget`, such as `budget: 10min`"),
        ("folds", "use `split: {folds: 5}`"),
    ],
    tasks: TASKS,
    task: |params| ParameterReader::new(params, PARAMS).ok()?.task(TASKS).ok(),
    accepts_categories: true,
    accepts_missing: true,
    check: |values| {
        let params = ParameterReader::new(values, PARAMS)?;
        let find_error = |spec: &ParameterSpec| {
            params
                .get(spec.name)
                .filter(|value| !spec.range.accepts(value))
                .map(|value| invalid_value_error(spec.name, value, &spec.range.describe()))
        };
        PARAMS.iter().find_map(find_error).map_or(Ok(()), Err)
    },
    ..RegistryEntry::LEARNER
};

const TASKS: &[PredictionTask] = &[PredictionTask::Regression, PredictionTask::Binary, PredictionTask::Multiclass];

/// The families of learners that are tried.
pub const FAMILIES: [&str; 5] = [
    super::gradient_boosting::ENTRY.name,
    "linear",
    super::extra_trees::ENTRY.name,
    super::random_forest::ENTRY.name,
    super::factorization_machine::ENTRY.name,
];

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("task", ParameterRange::OneOf(&["regression", "binary", "multiclass"]), Depends("inferred from the target"), "the type of prediction task"),
    define_parameter("trials", ParameterRange::Integer(1, 2000), Fixed("16"), "number of models to try, including the fixed portfolio").with_aliases(&["max_models", "n_trials"]),
    define_parameter("metric", ParameterRange::Text("a metric"), Depends("the job's first metric"), "metric by which models are compared").with_aliases(&["sort_metric"]),
    define_parameter("stack", ParameterRange::Boolean, Fixed("true"), "whether to combine the best models in a stacked ensemble").with_aliases(&["ensemble"]),
    define_parameter("budget", ParameterRange::Text("a duration, such as 90s or 10min"), Depends("none"), "time after which no new trial starts; the result then depends on the speed of the cluster"),
    define_parameter("algorithms", ParameterRange::AnyOf(&FAMILIES), Depends("all"), "families of learners to try").with_aliases(&["include_algos"]),
];
