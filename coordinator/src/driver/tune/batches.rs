//! Trial batching for hyperparameter search.
//!
//! Trials that differ only in their regularization penalties form a family. A batch is one family on one fold, and its
//! trials are trained in the same passes over the data. Batches run concurrently, each with its own [`StageRunner`].
//! Features are fitted once for all batches with the same learner, feature steps and fold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sheaf_data_features::pipeline::FeaturePipeline;
use sheaf_data_features::roles::target::TargetSpec;
use sheaf_errors::{ExecutionError, ExecutionErrorKind, JobError};
use sheaf_job_spec::{Job, TrainSpec};
use sheaf_learn::algorithms::gradient_boosting::metric_to_validation_loss;
use sheaf_learn::algorithms::penalty_grid;
use sheaf_learn::registry;
use sheaf_learn::search::{SearchMethod, SearchRound, SearchTrial};
use sheaf_learn_trees::training::trial_pruning;
use sheaf_model_spec::user_code::list_raw_columns;
use tokio::sync::OnceCell;

use super::open_saved_values;
use super::saved_values::ValueKind;
use crate::driver::JobDriver;
use crate::driver::evaluation_requests::EvaluationData;
use crate::driver::holdout::{HoldoutEvaluator, HoldoutResult};
use crate::driver::stage_runner::{RunnerPlacement, StageRunner};
use crate::stages::stage_timings::StageTimings;

/// The maximum number of trials in a batch.
const MAX_TRIALS_PER_BATCH: usize = 32;
/// The first stage number of a search. A search needs more numbers than a phase has, so it uses a range above those of
/// all phases.
const FIRST_STAGE: u32 = 1 << 30;
/// The number of stage numbers reserved for each [`StageRunner`].
const STAGES_PER_RUNNER: u32 = 1 << 12;

/// The inputs shared by all trials.
pub struct TrialContext<'a> {
    pub driver: &'a JobDriver,
    pub job: &'a Job,
    pub evaluation_data: &'a EvaluationData<'a>,
    pub target: Option<&'a TargetSpec>,
    /// The names of the metrics to compute for every trial.
    pub metrics: Vec<String>,
}

/// The result or error of a trial on one fold, and its share of the batch's duration in seconds.
pub type TrialOutcome = (Result<HoldoutResult, String>, f64);

/// A feature pipeline that is fitted, with its own stage runner, by the first batch that needs it.
struct SharedFeatures {
    runner_index: u32,
    pipeline: OnceCell<Result<FeaturePipeline, ExecutionError>>,
}

/// Trials that can be trained in the same passes.
struct TrialFamily {
    /// The job of the first trial.
    job: Job,
    /// The indices of the trials in the search.
    trials: Vec<usize>,
    /// The learner of each trial, in the order of `trials`.
    learners: Vec<TrainSpec>,
}

/// One family of trials on one fold.
struct TrialBatch<'a> {
    /// Selects the batch's range of stage numbers, and identifies its stored result.
    runner_index: u32,
    fold: u32,
    family: &'a TrialFamily,
    features: Arc<SharedFeatures>,
}

/// The result of a batch. It is stored, so that a resumed job does not train the batch again. The stored keys
/// are kept for compatibility.
#[derive(Serialize, Deserialize)]
struct BatchResult {
    /// One result per trial, or the error that failed the whole batch.
    #[serde(rename = "tested")]
    results: Result<Vec<HoldoutResult>, String>,
    seconds: f64,
    #[serde(rename = "account")]
    timings: StageTimings,
}

/// Runs the batches of a search, and holds the state that persists across rounds.
#[derive(Default)]
pub struct TrialRunner {
    next_runner_index: u32,
    /// The fitted features, keyed by the JSON of the algorithm and feature steps, and by the fold.
    features: BTreeMap<(String, u32), Arc<SharedFeatures>>,
    pub timings: StageTimings,
}

impl TrialRunner {
    /// Runs one round. Calls `on_result` for every trial and fold, with the folds of each trial in order.
    pub async fn run(
        &mut self,
        trial_context: &TrialContext<'_>,
        trials: &[SearchTrial],
        round: &SearchRound,
        mut on_result: impl FnMut(usize, u32, TrialOutcome),
    ) -> Result<(), ExecutionError> {
        let mut families: Vec<TrialFamily> = Vec::new();
        let best_score = trials.iter().filter_map(|trial| *trial.scores.first()?).max_by(f64::total_cmp);
        // Group the trials into families. A trial with invalid settings fails at once, on every fold.
        for trial_index in &round.trials {
            match build_trial_job(trial_context.job, &trials[*trial_index]) {
                Ok((job, mut train)) => {
                    // Pruning applies only to minimized metrics, whose score is the negated metric value.
                    let pruning_loss = best_score.and_then(|score| pruning_threshold(trial_context.job, &train, -score));
                    train.params.extend(pruning_loss.map(|loss| (trial_pruning::NAME.to_owned(), json!(loss))));
                    add_to_family(&mut families, *trial_index, job, train);
                }
                Err(error) => round.folds.clone().for_each(|fold| on_result(*trial_index, fold, (Err(error.to_string()), 0.0))),
            }
        }
        let mut batches = Vec::new();
        for family in &families {
            batches.extend(round.folds.clone().map(|fold| self.create_batch(family, fold)));
        }
        let placement =
            RunnerPlacement::choose(trial_context.driver, trial_context.evaluation_data.dataset, batches.len()).await?;
        let runs: Vec<_> = batches.iter().map(|batch| batch.run(trial_context, placement)).collect();
        let mut results = futures::stream::iter(runs).buffered(placement.concurrency);
        while let Some((batch, result)) = results.next().await.transpose()? {
            self.timings.add(&result.timings);
            let seconds = result.seconds / batch.family.trials.len() as f64;
            for (position, trial_index) in batch.family.trials.iter().enumerate() {
                on_result(
                    *trial_index,
                    batch.fold,
                    (result.results.as_ref().map(|trial_results| trial_results[position].clone()).map_err(Clone::clone), seconds),
                );
            }
        }
        Ok(())
    }

    fn create_batch<'a>(&mut self, family: &'a TrialFamily, fold: u32) -> TrialBatch<'a> {
        let runner_index = self.next_runner_index;
        // Reserve two stage runners: one for training, and one for fitting the features.
        self.next_runner_index += 2;
        let create_features = || Arc::new(SharedFeatures { runner_index: runner_index + 1, pipeline: OnceCell::new() });
        // The key includes the algorithm, because a learner that accepts raw strings gets different features.
        let learner = &family.learners[0];
        let features_key =
            json!([learner.algorithm, family.job.features, learner.features, list_raw_columns(&learner.params)]).to_string();
        TrialBatch {
            runner_index,
            fold,
            family,
            features: Arc::clone(self.features.entry((features_key, fold)).or_insert_with(create_features)),
        }
    }
}

/// Returns the loss that a trial must reach to beat `best_value`, the best metric value so far, if the trial can be
/// pruned during training.
///
/// This applies only without folds or successive halving, which provide their own pruning points.
pub fn pruning_threshold(job: &Job, train: &TrainSpec, best_value: f64) -> Option<f64> {
    let tune = job.tune.as_ref().filter(|tune| tune.prune && !tune.maximize && tune.search != SearchMethod::Halving)?;
    // With a target transform or a forecast, the learner's loss and the metric are on different scales.
    let is_comparable = job.folds().is_none() && job.columns.target_transform.is_none() && job.forecast.is_none();
    metric_to_validation_loss(&train.algorithm, &train.params, &tune.metric, best_value).filter(|_| is_comparable)
}

/// Returns the job of a trial, and its learner with the trees or epochs reduced to the trial's successive halving
/// budget.
fn build_trial_job(job: &Job, trial: &SearchTrial) -> Result<(Job, TrainSpec), JobError> {
    let job = job.with_candidate(&trial.candidate)?;
    let mut train = job.train.clone().ok_or_else(|| JobError::at("tune", "`tune` requires `train`"))?;
    if let Some(budget_parameter) = registry::learner(&train.algorithm)
        .map_err(JobError::from_learn_error)?
        .budget_parameter()
        .filter(|_| trial.budget_divisor > 1)
    {
        let full_budget = train.params.get(budget_parameter.name).cloned().or_else(|| budget_parameter.default.value());
        let budget =
            full_budget.as_ref().and_then(Value::as_u64).map(|full_budget| full_budget.div_ceil(trial.budget_divisor.into()));
        train.params.extend(budget.map(|budget| (budget_parameter.name.to_owned(), json!(budget))));
    }
    Ok((job, train))
}

/// Adds a trial to a compatible family that is not full, or starts a new family.
fn add_to_family(families: &mut Vec<TrialFamily>, trial: usize, job: Job, train: TrainSpec) {
    let family_key = |train: &TrainSpec| {
        penalty_grid::shared_parameters(&train.algorithm, &train.params).map(|params| (train.algorithm.clone(), params))
    };
    // The weights of an ensemble must not depend on the trials with which its members shared passes.
    let key = family_key(&train).filter(|_| !job.stacks());
    // A trial without a key cannot share passes, so it always starts its own family.
    let accepts = |family: &&mut TrialFamily| {
        key.is_some()
            && family.trials.len() < MAX_TRIALS_PER_BATCH
            && family.job.all_steps().eq(job.all_steps())
            && family_key(&family.learners[0]) == key
    };
    match families.iter_mut().find(accepts) {
        Some(family) => {
            family.trials.push(trial);
            family.learners.push(train);
        }
        None => families.push(TrialFamily { job, trials: vec![trial], learners: vec![train] }),
    }
}

impl TrialBatch<'_> {
    /// Returns the batch with its result, which is loaded from the store if the batch ran before a restart.
    async fn run(
        &self,
        trial_context: &TrialContext<'_>,
        placement: RunnerPlacement,
    ) -> Result<(&Self, BatchResult), ExecutionError> {
        let (name, compute) =
            (format!("trials-{}", self.runner_index), Box::pin(self.train_and_evaluate(trial_context, placement)));
        let result = open_saved_values(trial_context.driver).load_or_compute(&name, ValueKind::Reproducible, compute).await?;
        Ok((self, result))
    }

    /// Trains and evaluates the batch. Parameter and data errors fail only its trials; any other error fails the job.
    async fn train_and_evaluate(
        &self,
        trial_context: &TrialContext<'_>,
        placement: RunnerPlacement,
    ) -> Result<BatchResult, ExecutionError> {
        let (start_time, evaluator) = (Instant::now(), HoldoutEvaluator::new(&self.family.job, self.fold));
        let create_runner = |runner_index: u32| {
            StageRunner::new(
                trial_context.driver,
                trial_context.evaluation_data.dataset,
                FIRST_STAGE + runner_index * STAGES_PER_RUNNER,
                1,
                placement,
            )
        };
        let (mut feature_runner, mut training_runner) =
            (create_runner(self.features.runner_index), create_runner(self.runner_index));
        let results = match self
            .features
            .pipeline
            .get_or_init(|| evaluator.fit_features(&mut feature_runner, trial_context.evaluation_data, trial_context.target))
            .await
        {
            Ok(pipeline) => {
                evaluator
                    .train_and_evaluate(
                        &mut training_runner,
                        trial_context.evaluation_data,
                        pipeline,
                        &self.family.learners,
                        &trial_context.metrics,
                    )
                    .await
            }
            Err(error) => Err(error.clone()),
        };
        training_runner.timings.add(&feature_runner.timings);
        let results = match results {
            Err(error) if !matches!(error.kind, ExecutionErrorKind::Job | ExecutionErrorKind::Data) => return Err(error),
            results => results.map_err(|error| error.message),
        };
        Ok(BatchResult { results, seconds: start_time.elapsed().as_secs_f64(), timings: training_runner.timings })
    }
}
