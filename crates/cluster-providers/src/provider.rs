//! Worker provider interface: one launch is one machine with one worker process, which is never restarted.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;

use crate::error::ProviderError;

/// The tag or label that holds the cluster's ID on every resource.
pub(crate) const CLUSTER_TAG: &str = "sheaf-cluster";
/// The tag or label that holds the launch ID on a worker's machine.
pub(crate) const LAUNCH_TAG: &str = "sheaf-launch";
/// The port on which a worker with a machine of its own serves shuffle data.
pub(crate) const WORKER_PORT: u16 = 7435;

/// A worker to start. It has no `Debug`, because its environment is secret.
#[derive(Clone)]
pub struct WorkerLaunch {
    /// An ID that is never reused: at most 40 lowercase letters, digits and inner hyphens.
    pub id: String,
    /// The arguments of `sheaf`, beginning with `worker`. A flag and its value are separate items.
    pub arguments: Vec<String>,
    /// The environment variables with the worker's credentials.
    pub environment: Vec<(String, String)>,
}

impl WorkerLaunch {
    /// Returns the join token, which a worker on another machine needs.
    pub(crate) fn join_token(&self) -> Result<&str, ProviderError> {
        let token = self.environment.iter().find(|(name, _)| name == "SHEAF_JOIN_TOKEN").map(|(_, token)| token.as_str());
        token.ok_or_else(|| ProviderError::Invalid("this provider needs a coordinator with TLS and --pki".to_owned()))
    }
}

/// A machine that a provider has started, or will start.
#[derive(Debug, Clone, PartialEq)]
pub struct LaunchedMachine {
    /// The provider's name for the machine, for operators.
    pub description: String,
    /// The machine's price according to the cluster file.
    pub price_per_hour: Option<f64>,
}

/// What a provider knows about a machine whose worker is late or has failed. The caller shortens both texts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineDiagnosis {
    /// Why the machine is stuck or has stopped, such as `Unschedulable: ...`. It is empty during a normal start.
    pub status: String,
    /// The end of the output of the boot script and the worker, or empty.
    pub log: String,
}

/// A source of machines for one cluster. Calls may overlap, and each has its own timeout.
#[async_trait]
pub trait WorkerProvider: Debug + Send + Sync {
    /// Starts at most one machine, without waiting for it to boot. The machine may exist even after an error.
    async fn launch(&self, launch: &WorkerLaunch) -> Result<LaunchedMachine, ProviderError>;

    /// Returns the launch IDs of the cluster's pending and running machines, whichever coordinator started them. A new
    /// machine may be missing for a while.
    async fn list(&self) -> Result<Vec<String>, ProviderError>;

    /// Returns the longest time from the end of a launch call, or from the death of its caller, until its machine is listed.
    fn max_listing_delay(&self) -> Duration;

    /// Returns the status and the output of a launch's machine, which are empty if the provider does not know it.
    ///
    /// It is called periodically until the worker joins, and before a failed launch is terminated. If there was no output
    /// by then, it is called a few more times afterwards.
    async fn diagnose(&self, launch_id: &str) -> Result<MachineDiagnosis, ProviderError>;

    /// Terminates the machine of a launch, if there is one.
    async fn terminate(&self, launch_id: &str) -> Result<(), ProviderError>;

    /// Stops the coordinators that `sheaf cluster up` has created, including the caller, and keeps their state.
    async fn stop_coordinators(&self) -> Result<(), ProviderError>;
}
