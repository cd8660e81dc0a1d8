//! Parser for the `tune` section: hyperparameter search and model selection. A list of learners in `train` also starts
//! a search, even without this section.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sheaf_errors::JobError;
use sheaf_learn::algorithms::auto;
use sheaf_learn::metrics::{self, MetricDefinition};
use sheaf_learn::registry::{self, LearnerLookup};
use sheaf_learn::search::{SearchDomain, SearchMethod};
use sheaf_model_spec::task::PredictionTask;
use sheaf_table_spec::duration::JobDuration;

use super::search_space;
use crate::file::reader::{JobFileReader, MapFields, MapGrammar};
use crate::file::sections::metric_names::{all_metrics, read_metric_name};
use crate::file::yaml::{YamlNode, YamlValue};
use crate::file::{overrides, params};
use crate::{Job, MAX_TRIALS, SplitSpec, TrainSpec, TuneSpec};

const METHODS: [(&str, SearchMethod); 4] = [
    ("grid", SearchMethod::Grid),
    ("random", SearchMethod::Random),
    ("tpe", SearchMethod::Tpe),
    ("halving", SearchMethod::Halving),
];

/// Default number of trials for methods other than grid search.
const DEFAULT_TRIALS: usize = 30;

const TUNE: MapGrammar = MapGrammar {
    description: "`tune`",
    keys: &["search", "trials", "folds", "metric", "maximize", "minimize", "space", "prune", "refit", "budget", "seed", "stack"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("cv", "write `folds`"),
        ("numFolds", "write `folds`"),
        ("n_iter", "write `trials`"),
        ("n_trials", "write `trials`"),
        ("scoring", "write `metric`"),
        ("direction", "write `maximize: NAME` or `minimize: NAME`"),
        ("param_grid", "write `space`"),
        ("param_distributions", "write `space`"),
        ("params", "write `space`"),
        ("method", "write `search`"),
        ("sampler", "write `search`"),
        ("timeout", "write `budget: 30min`"),
        ("trainRatio", "write `split: {validation: 0.2}`"),
    ],
};

/// Copies `tune.folds` to `split.folds`, for which it is a shorthand, so that the split parser handles it.
pub fn copy_folds_to_split(reader: &mut JobFileReader<'_>, root: &mut YamlNode) {
    let folds_of = |section: &str| root.entry(section)?.value.entry("folds").cloned();
    let Some(folds) = folds_of("tune") else { return };
    if folds_of("split").is_some() {
        reader.error(folds.span, "tune.folds", "`folds` is set in both `tune` and `split`").set_hint("keep one of them");
    } else if let Err((message, _)) = overrides::set_at_path(root, "", "split.folds", folds.value) {
        reader.error(folds.span, "tune.folds", message);
    }
}

/// Gives a job with `algorithm: auto` five folds, unless its split has folds or validation rows. A split by time gets a
/// validation period as long as its test period instead, or two backtests if the test period starts at a date, because few
/// tables have the history for five.
pub fn add_folds_for_auto(reader: &mut JobFileReader<'_>, root: &mut YamlNode) {
    let find =
        |section: &str, key: &str| root.entry(section)?.value.entry(key).map(|entry| &entry.value).filter(|node| !node.is_null());
    let Some(YamlValue::Scalar { text, .. }) = find("train", "algorithm").map(|node| &node.value) else { return };
    let find_text = |key: &str| match &find("split", key)?.value {
        YamlValue::Scalar { text, .. } => Some(text.as_str()),
        _ => None,
    };
    // A forecast holds out a validation period by itself.
    if root.entry("forecast").is_some() {
        return;
    }
    let (path, value) = match (find_text("by"), find_text("test")) {
        (Some("time"), Some(test)) if params::parse_instant(test).is_none() => ("split.validation", overrides::parse_value(test)),
        (Some("time"), _) => ("split.folds", overrides::parse_value("2")),
        _ => ("split.folds", overrides::parse_value("5")),
    };
    if matches!(registry::lookup_learner(text), LearnerLookup::Learner(entry) | LearnerLookup::Alias(entry) if entry.name == auto::ENTRY.name)
        && find("split", "folds").or(find("split", "validation")).is_none()
        && let Err((message, _)) = overrides::set_at_path(root, "", path, value)
    {
        reader.error_at("split", message);
    }
}

/// Parses the section into a job whose other sections are already parsed. Validation that depends on those sections is
/// skipped if they have errors.
pub fn read(reader: &mut JobFileReader<'_>, node: Option<&YamlNode>, learners: Vec<TrainSpec>, job: &mut Job) {
    if learners.iter().any(|train| train.is_auto() && (node.is_some() || learners.len() > 1 || train.features.is_some())) {
        let message = "`auto` runs its own search, so it cannot have `tune`, other learners or its own `features`";
        return reader
            .error_at("train", message)
            .set_hint("set `trials`, `metric` and `budget` in `train`, and `folds` in `split`");
    }
    if node.is_none() && learners.len() < 2 {
        return;
    }
    let empty = overrides::parse_value("{}");
    if node.is_none() {
        reader.spans.insert("tune", reader.spans.get("train").unwrap_or_default());
    }
    // Without a `tune` section, parse an empty map to get the defaults.
    let Some(fields) = reader.fields(node.unwrap_or(&empty), "tune", &TUNE).filter(|_| reader.diagnostics.is_empty()) else {
        return;
    };
    let Some(task) = learners.first().and_then(task_of) else {
        return reader.error_at("tune", "`tune` requires `train`").set_hint("add `train`, or remove the section");
    };
    if !task.has_metrics() {
        let message = format!("`{}` has no metrics by which trials could be compared", learners[0].algorithm);
        return reader.error_at("tune", message).set_hint("remove `tune`, and train one learner");
    }
    let (metric, maximize) = read_objective(reader, &fields, job, task).unwrap_or_default();
    let mut tune = TuneSpec {
        search: SearchMethod::Grid,
        trials: DEFAULT_TRIALS,
        metric,
        maximize,
        learners,
        space: Vec::new(),
        steps: BTreeMap::new(),
        prune: false,
        refit: fields.get("refit").and_then(|n| reader.boolean(n, "tune.refit")).unwrap_or(true),
        budget_s: fields.get("budget").and_then(|n| read_budget(reader, n)),
        seed: fields.get("seed").and_then(|n| reader.integer(n, "tune.seed", 0, u64::MAX.into())).map(|seed| seed as u64),
        fixed_candidate: None,
        portfolio: Vec::new(),
        has_baseline: false,
        stack: fields.get("stack").and_then(|n| reader.boolean(n, "tune.stack")).unwrap_or(false),
    };
    if let Some(node) = fields.get("space") {
        search_space::read(reader, node, job, &mut tune);
    }
    if reader.diagnostics.is_empty() {
        read_search_method(reader, &fields, &mut tune);
        job.tune = Some(Box::new(tune.clone()));
        validate_search(reader, job, &tune);
        validate_candidates(reader, job, &tune, task);
    }
}

fn task_of(train: &TrainSpec) -> Option<PredictionTask> {
    registry::task(&train.algorithm, &train.params)
}

/// Reads the metric to optimize, and whether higher values are better.
pub(super) fn read_objective(
    reader: &mut JobFileReader<'_>,
    fields: &MapFields<'_>,
    job: &Job,
    task: PredictionTask,
) -> Option<(String, bool)> {
    let objective_keys: Vec<_> =
        ["metric", "maximize", "minimize"].into_iter().filter_map(|key| Some((key, fields.get(key)?))).collect();
    let (key, name) = match objective_keys[..] {
        [] if job.forecast.is_some() => ("metric", crate::forecast::DEFAULT_METRIC.to_owned()),
        [] => ("metric", job.evaluate.metric_names(task).into_iter().next()?),
        [(key, node)] => (key, read_metric_name(reader, node, &fields.path_of(key), &job.evaluate)?),
        _ => {
            reader
                .error_at(&fields.path, "only one metric can be optimized")
                .set_hint("keep one of `metric`, `maximize` and `minimize`");
            return None;
        }
    };
    let key_path = &fields.path_of(key);
    match (MetricDefinition::parse(task, &name), key) {
        (Ok(metric), "metric") => return Some((name, metric.higher_is_better)),
        (Err(_), _) if job.evaluate.is_built_in(&name) => {
            let hint = format!("write one of: {}", metrics::suggest_metrics(task, &name).join(", "));
            reader.error_at(key_path, format!("`{name}` is not a metric of {} models", task.name())).set_hint(hint);
        }
        (Err(_), "metric") if !job.evaluate.is_forecast_metric(&name) => {
            let hint = format!("write `maximize: {name}` or `minimize: {name}`");
            reader
                .error_at(key_path, format!("cannot tell whether higher or lower values of `{name}` are better"))
                .set_hint(hint);
        }
        _ => {}
    }
    Some((name, key == "maximize"))
}

/// Reads the time budget of the search, in seconds.
fn read_budget(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<u64> {
    let duration = reader.json(node, "tune.budget")?.as_str().and_then(JobDuration::parse);
    if duration.is_none() {
        reader.report_expected(node, "tune.budget", "a duration").set_hint("write `90s`, `30min` or `2h`");
    }
    Some(duration?.seconds)
}

/// Reads the search method, the number of trials and the pruning flag. The default is grid search if the space is
/// finite and `trials` is not set, and TPE otherwise.
fn read_search_method(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, tune: &mut TuneSpec) {
    let trials = fields.get("trials").and_then(|n| reader.integer(n, "tune.trials", 1, MAX_TRIALS as i128)).map(|n| n as usize);
    let method_name = fields.get("search").and_then(|n| reader.keyword(n, "tune.search", &METHODS.map(|(name, _)| name), &[]));
    let space_size = tune.space().size();
    let default_method = if space_size.is_some() && trials.is_none() { SearchMethod::Grid } else { SearchMethod::Tpe };
    tune.search = METHODS.into_iter().find(|(name, _)| Some(*name) == method_name).map_or(default_method, |(_, method)| method);
    let prune = fields.get("prune").and_then(|n| reader.boolean(n, "tune.prune"));
    tune.prune = prune.unwrap_or(matches!(tune.search, SearchMethod::Random | SearchMethod::Tpe));
    let max_trials = trials.unwrap_or(if tune.search == SearchMethod::Grid { MAX_TRIALS } else { DEFAULT_TRIALS });
    tune.trials = max_trials.min(space_size.unwrap_or(max_trials));
    let has_budget_parameter =
        |train: &TrainSpec| registry::learner(&train.algorithm).is_ok_and(|learner| learner.budget_parameter().is_some());
    match (tune.search, space_size) {
        (SearchMethod::Grid, None) => {
            let range_index =
                tune.space.iter().position(|dimension| matches!(dimension.domain, SearchDomain::Range(_))).unwrap_or_default();
            reader
                .error_at(&format!("tune.space[{range_index}]"), "grid search cannot enumerate a range")
                .set_hint("add `steps: 10` to the range, or write `search: tpe`");
        }
        (SearchMethod::Grid, Some(space_size)) if space_size > max_trials => {
            reader
                .error_at("tune.space", format!("the grid has {space_size} trials, more than {max_trials}"))
                .set_hint("list fewer values, or write `search: tpe`");
        }
        (SearchMethod::Halving, _) if !tune.learners.iter().all(has_budget_parameter) => {
            let hint = "write `search: random`, which prunes poor trials after their first folds";
            reader
                .error_at(
                    "tune.search",
                    "successive halving varies the number of trees or epochs, but one of the learners has neither",
                )
                .set_hint(hint);
        }
        _ => {}
    }
}

/// Checks that there is something to search, and held-out rows on which to compare the candidates.
fn validate_search(reader: &mut JobFileReader<'_>, job: &Job, tune: &TuneSpec) {
    if tune.space.is_empty() && tune.learners.len() < 2 {
        reader
            .error_at("tune", "there is nothing to search")
            .set_hint("write `space: {train.l2: {log: [1e-6, 1]}}`, or list learners in `train`");
    }
    if job.folds().is_none() && !job.split.as_ref().is_some_and(SplitSpec::has_validation) {
        let message = "comparing candidates requires validation rows or cross-validation folds, but the job has neither";
        reader.error_at("tune", message).set_hint("add `folds: 5` or `validation: 0.2` to `split`");
    }
}

/// Checks that all learners have the same task, and that each listed value and range bound is valid in combination with
/// at least some values of the other settings.
fn validate_candidates(reader: &mut JobFileReader<'_>, job: &Job, tune: &TuneSpec, task: PredictionTask) {
    let check_learner = |train: &TrainSpec| match task_of(train) {
        _ if train.params.contains_key("warm_start") => Err(JobError::at(
            "train.warm_start",
            "`warm_start` cannot be used in a search, which trains every model from scratch",
        )
        .hint("remove it")),
        Some(learner_task) if learner_task != task => {
            let message = format!(
                "`{}` has the task {}, but the first learner has the task {}",
                train.algorithm,
                learner_task.name(),
                task.name()
            );
            Err(JobError::at("train", message).hint("give all learners the same `task` or `objective`"))
        }
        _ => Ok(()),
    };
    for (index, train) in tune.learners.iter().enumerate() {
        if let Err(error) = check_learner(train) {
            reader.error_at(&format!("train[{index}]"), error.message).hint = error.hint;
            return;
        }
    }
    for (index, dimension) in tune.space.iter().enumerate() {
        for (learner, value) in dimension
            .learners
            .iter()
            .flat_map(|learner_index| dimension.domain.boundary_values().into_iter().map(|value| (*learner_index, value)))
        {
            let candidates = tune.space().validation_candidates(learner, dimension, &value).into_iter();
            let mut candidates = candidates.map(|candidate| {
                job.with_candidate(&candidate).and_then(|candidate_job| candidate_job.train.iter().try_for_each(check_learner))
            });
            // Report the first error only if the value fails in every combination.
            if let (Some(Err(error)), false) = (candidates.next(), candidates.any(|other| other.is_ok())) {
                reader.error_at(&format!("tune.space[{index}]"), format!("`{}`: {}", error.path, error.message)).hint =
                    error.hint;
            }
        }
    }
}

/// JSON Schema of the section.
pub fn schema() -> Value {
    let metric = json!({"type": "string", "description": "A built-in metric, or a custom metric defined in evaluate.metrics"});
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "search": {"enum": METHODS.map(|(name, _)| name)},
            "trials": {"type": "integer", "minimum": 1, "maximum": MAX_TRIALS},
            "folds": {"type": "integer", "minimum": 2, "description": "Short for split.folds"},
            "metric": {"enum": all_metrics()},
            "maximize": metric,
            "minimize": metric,
            "space": search_space::schema(),
            "prune": {"type": "boolean", "description": "Stop trials that are worse than the median after a fold"},
            "refit": {"type": "boolean", "default": true, "description": "Retrain the best candidate on the training and validation rows"},
            "stack": {"type": "boolean", "default": false, "description": "Combine the best trials in a stacked ensemble"},
            "budget": {"type": "string", "description": "Time budget after which no new trial starts: 90s, 30min, 2h"},
            "seed": {"type": "integer", "minimum": 0}
        }
    })
}
