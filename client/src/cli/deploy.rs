//! Arguments of `sheaf cluster up` and `sheaf cluster down`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::parse_duration_or_zero;

/// Arguments of `sheaf cluster up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Cluster file
    #[arg(default_value = "cluster.yaml")]
    pub file: PathBuf,
    /// Checks the file, and prints the resources, the changes and the highest hourly cost, without contacting the provider
    #[arg(long)]
    pub dry_run: bool,
    /// Continues from the latest backup in the store: that of this cluster, or of the removed cluster with this ID
    #[arg(long, value_name = "ID", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    pub restore: Option<String>,
    /// Restores the backup with this number in STORE/backups/ID instead of the latest
    #[arg(long, value_name = "NUMBER", requires = "restore")]
    pub backup: Option<u64>,
    /// Skips the trial job, for which a new or changed cluster launches a worker
    #[arg(long)]
    pub no_trial: bool,
    /// Time to wait for each coordinator, and for the trial job; 0s restarts all outdated coordinators at once, without waiting
    #[arg(long, default_value = "10m", value_name = "TIME", value_parser = parse_duration_or_zero)]
    pub timeout: Duration,
}

/// Arguments of `sheaf cluster down`.
#[derive(Debug, Args)]
pub struct DownArgs {
    /// Name of the cluster, or its cluster file [default: the only cluster]
    pub cluster: Option<String>,
    /// Does not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}
