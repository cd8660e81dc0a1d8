//! Hyperparameter search settings, and the conversion of a candidate (one learner with one value for each searched
//! setting) into a concrete job.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sheaf_errors::JobError;
use sheaf_learn::registry;
use sheaf_learn::search::{SearchCandidate, SearchDimension, SearchMethod, SearchSpace};

use crate::features::STEPS;
use crate::features::step::{ParsedArguments, StepSyntax};
use crate::{Job, PINNED_KEYS, SplitSpec, TrainSpec};

/// Maximum number of trials in a search.
pub const MAX_TRIALS: usize = 2_000;

/// The `tune` section: a search over learners and hyperparameters.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TuneSpec {
    /// The search method.
    pub search: SearchMethod,
    /// Maximum number of trials.
    pub trials: usize,
    /// The built-in or custom metric to optimize.
    pub metric: String,
    /// Whether higher values are better.
    pub maximize: bool,
    /// The candidate learners, as configured in the job file. There is at least one.
    pub learners: Vec<TrainSpec>,
    /// The search space.
    pub space: Vec<SearchDimension>,
    /// The parsed arguments of the feature steps that have searched settings, by step ID.
    pub steps: BTreeMap<String, ParsedArguments>,
    /// Whether to stop trials that are worse than the median after a fold.
    pub prune: bool,
    /// Whether to retrain the best candidate on the training and validation rows.
    pub refit: bool,
    /// Time budget in seconds, after which no new trial starts.
    pub budget_s: Option<u64>,
    /// Seed for the search. Defaults to the job's seed.
    pub seed: Option<u64>,
    /// The only candidate to try, when a trial of an earlier search is retrained. A job file cannot set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "only")]
    pub fixed_candidate: Option<SearchCandidate>,
    /// The candidates that a random or TPE search tries first. A job file cannot set them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub portfolio: Vec<SearchCandidate>,
    /// Whether the first trial wins unless another model is significantly better. A job file cannot set it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_baseline: bool,
    /// Whether to combine the best trials in a stacked ensemble.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stack: bool,
}

impl TuneSpec {
    /// Returns the search space.
    pub fn space(&self) -> SearchSpace<'_> {
        SearchSpace { learners: self.learners.len(), dimensions: &self.space }
    }
}

impl Job {
    /// Returns all learners that the job may train.
    pub fn learners(&self) -> &[TrainSpec] {
        self.tune.as_ref().map_or(self.train.as_slice(), |tune| &tune.learners)
    }

    /// Returns whether the job's search ends with stacking.
    pub fn stacks(&self) -> bool {
        self.tune.as_ref().is_some_and(|tune| tune.stack && tune.fixed_candidate.is_none())
    }

    /// Returns whether the job's search ends with a comparison against its first trial.
    pub fn has_baseline_trial(&self) -> bool {
        self.tune.as_ref().is_some_and(|tune| tune.has_baseline && tune.fixed_candidate.is_none())
    }

    /// Returns whether the best candidate of a search is retrained with the validation rows included.
    pub fn refits(&self) -> bool {
        self.tune.as_ref().is_some_and(|tune| tune.refit) && self.split.as_ref().is_some_and(SplitSpec::has_validation)
    }

    /// Returns the job with a candidate's learner and settings applied.
    ///
    /// # Errors
    /// Fails if a setting's path does not exist in the job, or if the combination of values is invalid.
    pub fn with_candidate(&self, candidate: &SearchCandidate) -> Result<Job, JobError> {
        let unknown_path_error = |path: &str| JobError::at("tune.space", format!("the job has no `{path}`"));
        let mut train = self.learners().get(candidate.learner).ok_or_else(|| unknown_path_error("train"))?.clone();
        let mut steps = self.tune.as_ref().map(|tune| tune.steps.clone()).unwrap_or_default();
        for (path, value) in &candidate.settings {
            match path.split('.').collect::<Vec<_>>()[..] {
                ["train", name, ref nested_keys @ ..] => {
                    set_nested(train.params.entry(name.to_owned()).or_default(), nested_keys, value)
                }
                ["features", id, key] => {
                    drop(steps.get_mut(id).ok_or_else(|| unknown_path_error(path))?.insert(key.to_owned(), value.clone()))
                }
                _ => return Err(unknown_path_error(path)),
            }
        }
        registry::check_params(&train.algorithm, &train.params).map_err(JobError::from_learn_error)?;
        let mut job = Job { train: Some(train), ..self.clone() };
        // Normalize the arguments of the searched steps again, now that they contain the candidate's values.
        for step in &mut job.features {
            let step_syntax = STEPS.iter().find(|definition| definition.name == step.name).map(|definition| &definition.syntax);
            if let (Some(arguments), Some(StepSyntax::Parameters(_, normalize))) = (steps.remove(&step.id), step_syntax) {
                let to_error = |(key, message, hint)| JobError::at(format!("features.{}.{key}", step.id), message).hint(hint);
                let pinned = std::mem::replace(&mut step.args, normalize(arguments).map_err(to_error)?);
                for (key, value) in PINNED_KEYS.into_iter().filter_map(|key| Some((key, pinned.get(key)?))) {
                    step.args[key].clone_from(value);
                }
            }
        }
        Ok(job)
    }
}

/// Sets the value at the path `keys` below `target`, creating objects as needed.
fn set_nested(target: &mut Value, keys: &[&str], value: &Value) {
    let Some((key, remaining_keys)) = keys.split_first() else { return target.clone_from(value) };
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    set_nested(&mut target[*key], remaining_keys, value);
}
