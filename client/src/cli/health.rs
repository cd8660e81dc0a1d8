//! Arguments of `sheaf health`.

use clap::Args;

/// Arguments of `sheaf health`.
#[derive(Debug, Args)]
pub struct HealthArgs {
    /// Admin address of the worker or coordinator, as given to its --admin flag
    #[arg(long, value_name = "HOST:PORT")]
    pub admin: String,
    /// Checks liveness (the process responds) instead of readiness (it is in a cluster and accepts work)
    #[arg(long)]
    pub live: bool,
    /// Checks that a coordinator reaches its store instead
    #[arg(long, conflicts_with = "live")]
    pub store: bool,
}
