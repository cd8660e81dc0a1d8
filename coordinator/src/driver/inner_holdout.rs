//! The `inner holdout` phase: trains a model without some of the training rows, before the final one is trained on all.
//!
//! Those rows choose the number of trees if rows are related by time or group, calibrate prediction intervals, and give the
//! reference for drift. A job with its own validation rows or folds has no such phase.

use serde_json::json;
use sheaf_data_features::roles::target::TargetSpec;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_job_spec::inner_holdout::HOLDOUT_FRACTION;
use sheaf_job_spec::{Job, SplitSpec};
use sheaf_learn_statistics::profile::ColumnProfile;

use super::JobDriver;
use super::evaluation_requests::EvaluationData;
use super::folds::FoldResults;
use super::holdout::{HoldoutEvaluator, HoldoutResult};
use super::stage_runner::StageRunner;
use crate::jobs::validate::EARLY_STOPPING;

/// With fewer training rows or groups, the best number of trees is mostly noise.
const MIN_ROWS: u64 = 500;
const MIN_GROUPS: u64 = 25;
/// The number of trees without an improvement after which the inner model stops.
const PATIENCE: u32 = 50;
const MIN_TREES: f64 = 10.0;

/// The outcome of the phase.
pub(super) struct InnerHoldout {
    /// The job whose validation split is the holdout.
    pub job: Box<Job>,
    /// The model, as the only fold of that job.
    pub folds: FoldResults,
    /// The number of trees for all training rows, if it was chosen.
    pub trees: Option<u64>,
}

/// Runs the phase if the job needs it. `max_trees` is the default number of trees, unless the job has set its own.
pub(super) async fn run(
    driver: &mut JobDriver,
    job: &Job,
    max_trees: Option<u64>,
    (data, profile): (&EvaluationData<'_>, &[ColumnProfile]),
    target: Option<&TargetSpec>,
) -> Result<Option<InnerHoldout>, ExecutionError> {
    let needs_intervals = job.evaluate.prediction_intervals.is_some() && job.allows_inner_holdout();
    let Some(mut inner) = job.with_inner_holdout(profile) else {
        let message =
            "the training rows have too few times to hold some out for the prediction intervals; set `split.validation`";
        return if needs_intervals { Err(ExecutionError::new(ExecutionErrorKind::Data, message)) } else { Ok(None) };
    };
    let has_groups = |name: &str| profile.iter().any(|column| column.name == name && column.distinct >= MIN_GROUPS);
    let has_related_rows = matches!(inner.split, Some(SplitSpec::Time(_))) || inner.fold_group().is_some_and(has_groups);
    let max_trees = max_trees.filter(|_| has_related_rows && profile.iter().any(|column| column.rows >= MIN_ROWS));
    let Some(train) = inner.train.as_mut().filter(|_| needs_intervals || max_trees.is_some()) else { return Ok(None) };
    train.params.extend(max_trees.map(|_| (EARLY_STOPPING.to_owned(), json!({"rounds": PATIENCE}))));
    let learners = [train.clone()];

    let result: Option<HoldoutResult> = match driver.enter_phase("inner holdout", "").await? {
        Some(result) => result,
        None => {
            let evaluator = HoldoutEvaluator::new(&inner, /* fold */ 0).storing_models();
            let mut runner = StageRunner::single(driver, data.dataset);
            let outcome = async {
                let pipeline = evaluator.fit_features(&mut runner, data, target).await?;
                evaluator.train_and_evaluate(&mut runner, data, &pipeline, &learners, /* metrics */ &[]).await
            };
            let outcome = Box::pin(outcome).await;
            let timings = runner.timings;
            driver.record_runner_timings(timings);
            let result = match outcome {
                Ok(mut results) => results.pop().filter(|result| needs_intervals || result.metrics.rows > 0),
                // A class or a column may be absent from the remaining rows.
                Err(error) if error.kind == ExecutionErrorKind::Data && !error.retry && !needs_intervals => {
                    driver.log(
                        None,
                        format!("keeping the default number of trees, because the inner holdout failed: {}", error.message),
                    );
                    None
                }
                Err(error) => return Err(error.context("inner holdout")),
            };
            driver.finish_phase(&result).await?;
            result
        }
    };
    Ok(result.map(|result| {
        // More rows support more trees.
        let scaled = (f64::from(result.iterations) / (1.0 - HOLDOUT_FRACTION)).max(MIN_TREES).round() as u64;
        let folds = FoldResults::from_results(&inner, vec![result]);
        InnerHoldout { job: Box::new(inner), folds, trees: max_trees.map(|limit| scaled.min(limit)) }
    }))
}
