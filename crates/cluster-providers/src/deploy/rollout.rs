//! Rolling update: brings the coordinators to the revision of a plan while a majority keeps working.
//!
//! The leader comes last, so that the cluster changes its version only once, and only after the others have accepted it.

use std::time::{Duration, Instant};

use super::deployer::{ClusterDeployer, CoordinatorStatus, ProgressCallback};
use super::plan::ClusterPlan;
use crate::error::ProviderError;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(2);
/// The time in which a running coordinator must answer to count as working. It covers an election.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// The reason why `sheaf cluster up` has failed.
#[derive(Debug, thiserror::Error)]
pub enum RolloutError {
    /// The provider has rejected a step, or a coordinator has failed.
    #[error(transparent)]
    Provider(#[from] ProviderError),
    /// A coordinator did not work in time.
    #[error("{0}")]
    Unreachable(String),
    /// The coordinators work, but the workers do not.
    #[error("the trial job failed: {0}")]
    Trial(String),
}

/// The state of the Raft group, as a client sees it.
#[derive(Debug)]
pub struct GroupHealth {
    /// The index of the coordinator that serves as the leader.
    pub leader: Option<usize>,
    /// Whether any coordinator has answered.
    pub is_reachable: bool,
    /// For each coordinator, the reason unless it leads or has caught up with the leader.
    pub problems: Vec<Option<String>>,
}

/// The operator's client of the cluster. `addresses` has those of all coordinators, in order and separated by commas.
pub trait ClusterProbe {
    /// Makes the cluster the current context.
    fn save_context(&self, addresses: &str) -> Result<(), ProviderError>;

    /// Asks every coordinator once.
    fn check_group(&self, addresses: &str) -> impl Future<Output = GroupHealth>;

    /// Runs a job that reads, writes and commits. Returns false if it had to be skipped.
    fn run_trial(&self, addresses: &str) -> impl Future<Output = Result<bool, String>>;
}

pub(super) struct Rollout<'a, P> {
    pub(super) deployer: &'a dyn ClusterDeployer,
    pub(super) probe: &'a P,
    pub(super) progress: ProgressCallback,
    /// The time for each coordinator to start working.
    pub(super) timeout: Duration,
}

/// The working coordinators that a rollout restarts.
#[derive(Clone, Copy)]
pub(super) enum RolloutScope<'a> {
    /// All with another revision.
    Outdated,
    /// Those with this revision, which is being rolled back.
    Revision(&'a str),
    /// All at once, because they form a new group.
    Restore,
}

impl<P: ClusterProbe> Rollout<'_, P> {
    /// Returns the coordinators' addresses once all of them work.
    pub(super) async fn apply(&self, plan: &ClusterPlan, scope: RolloutScope<'_>) -> Result<String, RolloutError> {
        let revision = plan.revision()?;
        let members = self.deployer.inspect(plan).await?;
        let addresses = self.deployer.prepare(plan, self.progress).await?;
        self.probe.save_context(&addresses)?;
        let health = match scope {
            RolloutScope::Restore => None,
            _ => Some(self.observe(plan, &members, &addresses).await?),
        };

        // Restarting a member that does not work costs the group nothing, and a new group needs all of them.
        let mut outdated = Vec::new();
        for (index, member) in members.iter().enumerate() {
            let is_current = member.revision.as_ref() == Some(&revision);
            if health.as_ref().is_some_and(|health| health.problems[index].is_none()) {
                let is_spared = matches!(scope, RolloutScope::Revision(failed) if member.revision.as_deref() != Some(failed));
                outdated.extend((!is_current && !is_spared).then_some(index));
            } else if !is_current || self.deployer.find_failure(plan, index).await?.is_some() {
                (self.progress)(&format!("starting coordinator {}", index + 1));
                self.deployer.start_coordinator(plan, index).await?;
            }
        }

        (self.progress)(&format!("waiting for {addresses}"));
        loop {
            let leader = self.wait_for_group(plan, &addresses).await?;
            outdated.sort_by_key(|index| Some(*index) != leader);
            let Some(index) = outdated.pop() else { return Ok(addresses) };
            (self.progress)(&format!("restarting coordinator {}", index + 1));
            self.deployer.start_coordinator(plan, index).await?;
        }
    }

    /// Returns the group's health once the running members have had time to answer.
    pub(super) async fn observe(
        &self,
        plan: &ClusterPlan,
        members: &[CoordinatorStatus],
        addresses: &str,
    ) -> Result<GroupHealth, ProviderError> {
        let mut running = Vec::new();
        for (index, member) in members.iter().enumerate() {
            if member.revision.is_some() && self.deployer.find_failure(plan, index).await?.is_none() {
                running.push(index);
            }
        }
        if running.len() * 2 <= members.len() || self.timeout.is_zero() {
            return Ok(GroupHealth {
                leader: None,
                is_reachable: false,
                problems: vec![Some("no majority runs".to_owned()); members.len()],
            });
        }

        let start = Instant::now();
        loop {
            let health = self.probe.check_group(addresses).await;
            if running.iter().all(|index| health.problems[*index].is_none()) || start.elapsed() >= GRACE_PERIOD.min(self.timeout)
            {
                return Ok(health);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all members work, and returns the leader.
    async fn wait_for_group(&self, plan: &ClusterPlan, addresses: &str) -> Result<Option<usize>, RolloutError> {
        if self.timeout.is_zero() {
            return Err(RolloutError::Unreachable(format!("--timeout leaves {addresses} no time to answer")));
        }
        let start = Instant::now();
        let mut diagnosed_at = start;
        let mut delays = vec![None; plan.file.coordinators.count];
        loop {
            let health = self.probe.check_group(addresses).await;
            if health.problems.iter().all(Option::is_none) {
                return Ok(health.leader);
            }
            let is_late = start.elapsed() >= self.timeout;
            if is_late || diagnosed_at.elapsed() >= DIAGNOSIS_INTERVAL {
                let reasons = self.diagnose(plan, &health, &mut delays).await?;
                if is_late {
                    return Err(RolloutError::Unreachable(format!("timed out after {:?}: {reasons}", self.timeout)));
                }
                diagnosed_at = Instant::now();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if a coordinator has failed. Otherwise reports new delays, and returns what the rollout is waiting for.
    async fn diagnose(
        &self,
        plan: &ClusterPlan,
        health: &GroupHealth,
        delays: &mut [Option<String>],
    ) -> Result<String, ProviderError> {
        let mut reasons = Vec::new();
        for (index, problem) in health.problems.iter().enumerate() {
            let Some(problem) = problem else { continue };
            let name = format!("coordinator {}", index + 1);
            let delay = match self.deployer.find_failure(plan, index).await {
                Ok(Some(reason)) => return Err(ProviderError::Invalid(format!("{name} has failed: {reason}"))),
                Ok(None) => self.deployer.explain_delay(plan, index).await,
                Err(error) => Err(error),
            };
            // A failed request for the status is no reason to roll back.
            let delay = delay.unwrap_or_else(|error| Some(format!("its status is unknown: {error}")));
            let reason = format!("{name}: {}", delay.as_ref().unwrap_or(problem));
            if delay.is_some() && delay != delays[index] {
                (self.progress)(&reason);
            }
            reasons.push(reason);
            delays[index] = delay;
        }
        Ok(reasons.join("; "))
    }
}
