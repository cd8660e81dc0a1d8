//! Stages one after the other beside those of other lanes. Their numbers do not depend on who is faster, so that a job that is taken up
//! again finds its checkpoints.

use std::time::Instant;

use serde::de::DeserializeOwned;
use sheaf_dataflow::dataset::Dataset;
use sheaf_dataflow::pipeline::FitRequest;
use sheaf_records::fault::Fault;

use super::{Driver, phases};
use crate::account::Account;

/// Lanes at once: workers keep for each what its learner keeps of every row.
pub const AT_ONCE: usize = 4;

/// A lane over the rows of a dataset.
pub struct Lane<'a> {
    pub driver: &'a Driver,
    dataset: &'a Dataset,
    next: u32,
    every: u32,
    /// What its stages have cost.
    pub account: Account,
}

impl<'a> Lane<'a> {
    /// The lane with the stages `first`, `first + every` ….
    pub fn new(driver: &'a Driver, dataset: &'a Dataset, first: u32, every: u32) -> Self {
        Self { driver, dataset, next: first, every, account: Account::default() }
    }

    /// The only lane of a phase.
    pub fn alone(driver: &'a Driver, dataset: &'a Dataset) -> Self {
        Self::new(driver, dataset, driver.stage, 1)
    }

    /// What a program says of the rows.
    pub async fn ask<T: DeserializeOwned>(&mut self, request: FitRequest) -> Result<T, Fault> {
        self.run(request, false).await
    }

    /// The same of one that takes long enough for checkpoints.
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
    /// Books what the lanes of the open phase have cost. Their times overlap: what they took together is the phase's.
    pub(super) fn book(&mut self, mut account: Account) {
        let began = self.open_phase.as_ref().map_or_else(Instant::now, |open| open.began);
        account.wall_ns = began.elapsed().as_nanos() as u64;
        self.accounts.push((self.phase_name(), account));
    }
}
