//! A search as a job says it, and the job that each of its candidates stands for.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sheaf_learn::registry;
use sheaf_learn::search::{Axis, Candidate, Method, Space};

use crate::features::STEPS;
use crate::features::step::{Takes, Written};
use crate::{Job, JobError, Split, Train};

/// Most trials of a search.
pub const MOST_TRIALS: usize = 2_000;

/// The search for the best learner and settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tune {
    /// How trials are chosen.
    pub search: Method,
    /// How many at most.
    pub trials: usize,
    /// The metric or measure of one's own that decides.
    pub metric: String,
    /// Whether more of it is better.
    pub maximize: bool,
    /// The learners that compete, as the file has them; at least one.
    pub learners: Vec<Train>,
    /// The settings that are searched.
    pub space: Vec<Axis>,
    /// What the file says of the steps that have such settings, by their ids.
    pub steps: BTreeMap<String, Written>,
    /// Whether trials stop that are worse than the median after a fold.
    pub prune: bool,
    /// Whether the winner trains on the validation rows as well.
    pub refit: bool,
    /// Seconds after which no trial begins.
    pub budget_s: Option<u64>,
    /// Own seed; else the job's.
    pub seed: Option<u64>,
    /// The one candidate that is tried, where a trial of an earlier search is trained again. Nobody writes it in a job file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<Candidate>,
}

impl Tune {
    /// What it chooses among.
    pub fn space(&self) -> Space<'_> {
        Space { learners: self.learners.len(), axes: &self.space }
    }
}

impl Job {
    /// Everything that may be trained.
    pub fn learners(&self) -> &[Train] {
        self.tune.as_ref().map_or(self.train.as_slice(), |tune| &tune.learners)
    }

    /// Whether the winner of a search trains on rows that validated the trials.
    pub fn refits(&self) -> bool {
        self.tune.as_ref().is_some_and(|tune| tune.refit) && self.split.as_ref().is_some_and(Split::has_validation)
    }

    /// The job with the learner and the settings of a candidate.
    ///
    /// # Errors
    /// A setting has no place, or the values do not go together.
    pub fn of_candidate(&self, candidate: &Candidate) -> Result<Job, JobError> {
        let unknown = |path: &str| JobError::at("tune.space", format!("the job has no `{path}`"));
        let mut train = self.learners().get(candidate.learner).ok_or_else(|| unknown("train"))?.clone();
        let mut steps = self.tune.as_ref().map(|tune| tune.steps.clone()).unwrap_or_default();
        for (path, value) in &candidate.settings {
            match path.split('.').collect::<Vec<_>>()[..] {
                ["train", name, ref inner @ ..] => put(train.params.entry(name.to_owned()).or_default(), inner, value),
                ["features", id, key] => {
                    drop(steps.get_mut(id).ok_or_else(|| unknown(path))?.insert(key.to_owned(), value.clone()))
                }
                _ => return Err(unknown(path)),
            }
        }
        registry::check_params(&train.algorithm, &train.params).map_err(JobError::of_learner)?;
        let mut job = Job { train: Some(train), ..self.clone() };
        for step in &mut job.features {
            let takes = STEPS.iter().find(|known| known.name == step.name).map(|known| &known.takes);
            if let (Some(written), Some(Takes::Keys(_, keep))) = (steps.remove(&step.id), takes) {
                let refused = |(key, message, hint)| JobError::at(format!("features.{}.{key}", step.id), message).hint(hint);
                step.args = keep(written).map_err(refused)?;
            }
        }
        Ok(job)
    }
}

fn put(at: &mut Value, keys: &[&str], value: &Value) {
    let Some((key, inner)) = keys.split_first() else { return at.clone_from(value) };
    if !at.is_object() {
        *at = Value::Object(Map::new());
    }
    put(&mut at[*key], inner, value);
}
