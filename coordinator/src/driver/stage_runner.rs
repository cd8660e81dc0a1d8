//! Runs a sequence of stages within a phase, possibly concurrently with other sequences, such as one for each
//! cross-validation fold.
//!
//! Each [`StageRunner`] has its own series of stage numbers. The numbers do not depend on which runner is faster, so a
//! resumed job finds its checkpoints.

use std::time::Instant;

use serde::de::DeserializeOwned;
use sheaf_data_features::pipeline::FitRequest;
use sheaf_data_shards::Dataset;
use sheaf_errors::ExecutionError;

use super::{JobDriver, phases};
use crate::jobs::submit::list_workers;
use crate::stages::stage_timings::StageTimings;

/// The maximum number of concurrent runners that each use all workers. It bounds memory use, because workers hold a
/// learner's per-row state for each runner.
pub const MAX_CONCURRENT_RUNNERS: usize = 4;
/// The maximum number of concurrent runners that each use one worker. Every stage has a thread on the coordinator.
const MAX_SIDE_BY_SIDE_RUNNERS: usize = 64;
/// The number of values (rows × columns) up to which every worker may cache the whole dataset.
const MAX_REPLICATED_VALUES: u64 = 16 << 20;

/// The scheduling policy for the trials of a search or the folds of a cross-validation. It does not affect results.
#[derive(Debug, Clone, Copy)]
pub struct RunnerPlacement {
    /// The number of runners that run at the same time.
    pub concurrency: usize,
    /// Whether each stage runs on one worker, which then needs no messages between its steps.
    is_side_by_side: bool,
}

impl RunnerPlacement {
    /// Every stage is distributed over all workers.
    const DISTRIBUTED: Self = Self { concurrency: MAX_CONCURRENT_RUNNERS, is_side_by_side: false };

    /// Places runners side by side if the dataset is small, and they keep as many workers busy as one of them could.
    pub async fn choose(driver: &JobDriver, dataset: &Dataset, runners: usize) -> Result<Self, ExecutionError> {
        let mut workers = list_workers(&driver.context).await.map_err(|status| ExecutionError::internal(status.message()))?;
        let pool = driver.context.fleet.find_pool(&driver.job);
        workers.retain(|worker| worker.pool == pool);
        let is_small = dataset.rows().saturating_mul(dataset.schema().fields().len() as u64) <= MAX_REPLICATED_VALUES;
        // Python code would run over all rows on every worker.
        if !is_small || driver.user_code_scope.is_some() || runners < workers.len().min(dataset.shard_count() as usize) {
            return Ok(Self::DISTRIBUTED);
        }
        let threads: usize = workers.iter().map(|worker| worker.threads as usize).sum();
        Ok(Self { concurrency: threads.clamp(MAX_CONCURRENT_RUNNERS, MAX_SIDE_BY_SIDE_RUNNERS), is_side_by_side: true })
    }
}

/// Runs stages over one dataset, one after another, and sums their timings.
pub struct StageRunner<'a> {
    pub driver: &'a JobDriver,
    dataset: &'a Dataset,
    next_stage: u32,
    /// The difference between two consecutive stage numbers of this runner.
    stride: u32,
    placement: RunnerPlacement,
    /// The summed timings of the runner's stages.
    pub timings: StageTimings,
}

impl<'a> StageRunner<'a> {
    /// Creates a runner with the stage numbers `first`, `first + stride`, and so on.
    pub fn new(driver: &'a JobDriver, dataset: &'a Dataset, first: u32, stride: u32, placement: RunnerPlacement) -> Self {
        Self { driver, dataset, next_stage: first, stride, placement, timings: StageTimings::default() }
    }

    /// Creates the only runner of a phase.
    pub fn single(driver: &'a JobDriver, dataset: &'a Dataset) -> Self {
        Self::new(driver, dataset, driver.next_stage_number, 1, RunnerPlacement::DISTRIBUTED)
    }

    /// Runs a distributed algorithm over the rows and returns its result.
    pub async fn compute<T: DeserializeOwned>(&mut self, request: FitRequest) -> Result<T, ExecutionError> {
        self.run(request, /* use_checkpoints */ false).await
    }

    /// Runs a distributed algorithm like [`Self::compute`], but with checkpoints.
    pub async fn train<T: DeserializeOwned>(&mut self, request: FitRequest) -> Result<T, ExecutionError> {
        self.run(request, /* use_checkpoints */ true).await
    }

    async fn run<T: DeserializeOwned>(&mut self, request: FitRequest, use_checkpoints: bool) -> Result<T, ExecutionError> {
        let number = self.next_stage;
        self.next_stage += self.stride;
        let (mut plan, spec, label) = phases::plan_algorithm_stage(self.dataset, request);
        if self.placement.is_side_by_side {
            // Without cache affinity, the scheduler chooses the least loaded worker.
            (plan.max_workers, plan.affinity_key) = (Some(1), None);
        }
        let finished_stage = Box::pin(self.driver.run_stage(number, plan, spec, use_checkpoints, /* is_concurrent */ true)).await;
        let (value, finished_stage) = phases::extract_algorithm_result(finished_stage, &label)?;
        self.timings.add(&finished_stage.timings);
        serde_json::from_value(value).map_err(|e| ExecutionError::internal(format!("read the result of `{label}`: {e}")))
    }
}

impl JobDriver {
    /// Records the timings of the current phase's runners. Runners overlap, so the wall-clock time is taken from the
    /// phase.
    pub(super) fn record_runner_timings(&mut self, mut timings: StageTimings) {
        let start = self.open_phase.as_ref().map_or_else(Instant::now, |open| open.started_at);
        timings.wall_ns = start.elapsed().as_nanos() as u64;
        self.timings.push((self.phase_name(), timings));
    }
}
