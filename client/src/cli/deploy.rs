//! Arguments of `sheaf cluster up` and `sheaf cluster down`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::duration;

/// Arguments of `sheaf cluster up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Cluster file
    #[arg(default_value = "cluster.yaml")]
    pub file: PathBuf,
    /// Prints the resources and the highest hourly cost, without contacting the provider
    #[arg(long)]
    pub dry_run: bool,
    /// Time to wait for the coordinators to answer after they have been created
    #[arg(long, default_value = "10m", value_name = "TIME", value_parser = duration)]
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
