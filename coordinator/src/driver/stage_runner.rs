//! Runs a sequence of stages within a phase, possibly concurrently with other sequences, such as one for each
//! cross-validation fold.
//!
//! Each [`StageRunner`] has its own series of stage numbers. The numbers do not depend on which runner is faster, so a
//! resumed job finds its checkpoints.

use std::time::Instant;

use serde::de::DeserializeOwned;
use sheaf_dataflow::pipeline::FitRequest;
use sheaf_dataset::Dataset;
use sheaf_errors::ExecutionError;

use super::{JobDriver, phases};
use crate::stage_timings::StageTimings;

/// The maximum number of concurrent runners. It bounds memory use, because workers hold a learner's per-row state for
/// each runner.
pub const MAX_CONCURRENT_RUNNERS: usize = 4;

/// Runs stages over one dataset, one after another, and sums their timings.
pub struct StageRunner<'a> {
    pub driver: &'a JobDriver,
    dataset: &'a Dataset,
    next_stage: u32,
    /// The difference between two consecutive stage numbers of this runner.
    stride: u32,
    /// The summed timings of the runner's stages.
    pub timings: StageTimings,
}

impl<'a> StageRunner<'a> {
    /// Creates a runner with the stage numbers `first`, `first + stride`, and so on.
    pub fn new(driver: &'a JobDriver, dataset: &'a Dataset, first: u32, stride: u32) -> Self {
        Self { driver, dataset, next_stage: first, stride, timings: StageTimings::default() }
    }

    /// Creates the only runner of a phase.
    pub fn single(driver: &'a JobDriver, dataset: &'a Dataset) -> Self {
        Self::new(driver, dataset, driver.next_stage_number, 1)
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
        let (plan, spec, label) = phases::plan_algorithm_stage(self.dataset, request);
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
