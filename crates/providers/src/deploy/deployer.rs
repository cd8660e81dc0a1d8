//! Deployer interface: the part of `sheaf cluster up` and `down` that depends on the provider.

use async_trait::async_trait;

use super::plan::ClusterPlan;
use crate::error::ProviderError;

/// A function that tells the user which step begins.
pub type ProgressCallback = fn(&str);

#[async_trait]
pub(super) trait ClusterDeployer: Sync {
    /// Checks the keys that only `up` reads.
    fn validate(&self, plan: &ClusterPlan) -> Result<(), ProviderError>;

    /// Returns one line for each kind of resource.
    fn describe(&self, plan: &ClusterPlan) -> Vec<String>;

    /// Returns the place that the user's credentials lead to, such as an account and a region.
    async fn find_scope(&self, plan: &ClusterPlan) -> Result<String, ProviderError>;

    /// Tries the settings that `destroy` depends on, without creating anything.
    async fn check_access(&self, plan: &ClusterPlan) -> Result<(), ProviderError>;

    /// Creates what is missing, and returns the coordinators' addresses for clients on this machine.
    async fn create(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<String, ProviderError>;

    /// Removes the coordinators first, so that they replace no worker, and then everything else.
    async fn destroy(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<(), ProviderError>;
}
