//! Concurrent stages within a phase. A *lane* is a sequence of stages that runs concurrently with other lanes.
//!
//! Stage numbers do not depend on which lane is faster, so that a resumed job finds its checkpoints.

use std::time::Instant;

use serde::de::DeserializeOwned;
use sheaf_dataflow::dataset::Dataset;
use sheaf_dataflow::pipeline::FitRequest;
use sheaf_records::fault::Fault;

use super::{Driver, phases};
use crate::account::Account;

/// The maximum number of concurrent lanes. It bounds memory use, because workers hold a learner's per-row state for
/// each lane.
pub const AT_ONCE: usize = 4;

/// A sequence of stages over one dataset.
pub struct Lane<'a> {
    pub driver: &'a Driver,
    dataset: &'a Dataset,
    next: u32,
    every: u32,
    /// The summed timings of the lane's stages.
    pub account: Account,
}

impl<'a> Lane<'a> {
    /// Creates a lane with the stage numbers `first`, `first + stride`, and so on.
    pub fn new(driver: &'a Driver, dataset: &'a Dataset, first: u32, every: u32) -> Self {
        Self { driver, dataset, next: first, every, account: Account::default() }
    }

    /// Creates the only lane of a phase.
    pub fn alone(driver: &'a Driver, dataset: &'a Dataset) -> Self {
        Self::new(driver, dataset, driver.stage, 1)
    }

    /// Runs a distributed algorithm over the rows and returns its result.
    pub async fn ask<T: DeserializeOwned>(&mut self, request: FitRequest) -> Result<T, Fault> {
        self.run(request, false).await
    }

    /// Runs a distributed algorithm like [`Self::compute`], but with checkpoints.
    pub async fn train<T: DeserializeOwned>(&mut self, request: FitRequest) -> Result<T, Fault> {
        self.run(request, true).await
    }

    async fn run<T: DeserializeOwned>(&mut self, request: FitRequest, checkpoints: bool) -> Result<T, Fault> {
        let number = self.next;
        self.next += self.every;
        let (plan, work, label) = phases::steps(self.dataset, request);
        let ended = Box::pin(self.driver.run_stage(number, plan, work, checkpoints, true)).await;
        let (value, ended) = phases::measured(ended, &label)?;
        self.account.add(&ended.account);
        serde_json::from_value(value).map_err(|e| Fault::internal(format!("read the result of `{label}`: {e}")))
    }
}

impl Driver {
    /// Records the timings of the current phase's lanes. Lanes overlap, so the wall-clock time is taken from the phase.
    pub(super) fn book(&mut self, mut account: Account) {
        let began = self.open_phase.as_ref().map_or_else(Instant::now, |open| open.began);
        account.wall_ns = began.elapsed().as_nanos() as u64;
        self.accounts.push((self.phase_name(), account));
    }
}
