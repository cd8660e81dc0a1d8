//! Deployer interface: the part of `sheaf cluster up` and `down` that depends on the provider.
//!
//! `up` calls `read_versions`, `check_access`, `identify_program`, `inspect` and `prepare`. It then starts the coordinators
//! that do not work, replaces the outdated ones one at a time, and calls `clean_up`. A rollback repeats the calls from
//! `inspect` on, with the previous plan. Every call may be interrupted and repeated.

use async_trait::async_trait;

use super::home::AuthorityFiles;
use super::plan::ClusterPlan;
use crate::error::ProviderError;

/// A function that tells the user which step begins.
pub type ProgressCallback = fn(&str);

/// What the provider knows about one coordinator.
#[derive(Debug, Clone, Default)]
pub(super) struct CoordinatorStatus {
    /// The [`ClusterPlan::revision`] with which it runs or boots, or `None` if it is absent or stopped. Any other text
    /// stands for a coordinator that Sheaf 0.4 started.
    pub(super) revision: Option<String>,
    /// Whether its disk exists.
    pub(super) has_state: bool,
}

#[async_trait]
pub(super) trait ClusterDeployer: Sync {
    /// Checks the keys that only `up` reads.
    fn validate(&self, plan: &ClusterPlan) -> Result<(), ProviderError>;

    /// Returns one line for each kind of resource.
    fn describe(&self, plan: &ClusterPlan) -> Vec<String>;

    /// Returns the place that the user's credentials lead to, such as an account and a region.
    async fn find_scope(&self, plan: &ClusterPlan) -> Result<String, ProviderError>;

    /// Returns the name and the version of each file, parameter or Secret from which the machines read credentials, or
    /// the reason why the version is unknown. That of a missing one is empty.
    async fn read_versions(&self, plan: &ClusterPlan) -> Result<Vec<(String, Result<String, String>)>, ProviderError>;

    /// Returns the certificate authority that `prepare` has put into the provider's secret store, if there is one.
    async fn read_authority(&self, _plan: &ClusterPlan) -> Result<Option<AuthorityFiles>, ProviderError> {
        Ok(None)
    }

    /// Checks all that can be checked without creating anything, including the settings that `destroy` depends on.
    async fn check_access(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<(), ProviderError>;

    /// Returns the value for [`ClusterPlan::program`], such as a checksum or an image.
    async fn identify_program(&self, plan: &ClusterPlan) -> Result<String, ProviderError>;

    /// Returns that value for a cluster that Sheaf 0.4 created, if a rollback can return to its program.
    async fn adopt_program(&self, plan: &ClusterPlan) -> Result<Option<String>, ProviderError>;

    /// Returns the status of each of the `coordinators.count` coordinators.
    async fn inspect(&self, plan: &ClusterPlan) -> Result<Vec<CoordinatorStatus>, ProviderError>;

    /// Creates or updates the shared resources, and stores the program unless it is there. It restarts no coordinator.
    ///
    /// Returns the coordinators' addresses for clients on this machine, in order and separated by commas.
    async fn prepare(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<String, ProviderError>;

    /// Makes a coordinator run with the plan's revision, and keeps its state. A process of another revision has ended when
    /// this returns, but the new one need not answer yet.
    async fn start_coordinator(&self, plan: &ClusterPlan, index: usize) -> Result<(), ProviderError>;

    /// Returns the reason, with the last lines of its log, if a started coordinator has failed and waiting will not help.
    async fn find_failure(&self, plan: &ClusterPlan, index: usize) -> Result<Option<String>, ProviderError>;

    /// Returns why a started coordinator does not run yet, if waiting may still help.
    async fn explain_delay(&self, _plan: &ClusterPlan, _index: usize) -> Result<Option<String>, ProviderError> {
        Ok(None)
    }

    /// Removes what only other revisions needed, once all coordinators work.
    async fn clean_up(&self, plan: &ClusterPlan) -> Result<(), ProviderError>;

    /// Removes the coordinators first, so that they replace no worker, and then everything else.
    async fn destroy(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<(), ProviderError>;
}
