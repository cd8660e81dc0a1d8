//! Machine providers: start and stop the machines of an elastic cluster, as its cluster file describes them.
//!
//! The coordinator's autoscaler decides how many workers to run, and calls a [`WorkerProvider`]. A [`ManagedCluster`]
//! creates and removes the coordinators themselves.

mod access_variables;
mod aws;
mod command;
mod deploy;
mod error;
mod file;
mod http;
mod kubernetes;
mod local;
mod process;
mod provider;
mod registry;
mod revision;

pub use deploy::{
    ClusterHome, ClusterLease, ClusterProbe, GroupHealth, LeasePurpose, ManagedCluster, RolloutError, StoreOpener, UpOptions,
};
pub use error::ProviderError;
pub use file::{ClusterFile, ProviderKind, WorkerPool};
pub use provider::{LaunchedMachine, MachineDiagnosis, WorkerLaunch, WorkerProvider};
pub use registry::open_provider;
pub use revision::WorkerRevision;
