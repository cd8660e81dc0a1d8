//! Arguments of the web UI.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use sheaf_cluster_ui::EndpointOptions;

use super::{ClusterArgs, StoreArgs, TargetArgs};

/// Arguments of `sheaf ui`.
#[derive(Debug, Args)]
#[command(mut_arg("remote", |flag| flag.help("Shows the configured cluster [default: if it is reachable and no store is given]")))]
#[command(mut_arg("local", |flag| flag.help("Shows the store on this machine, even if a cluster is configured")))]
pub struct UiArgs {
    /// Address to listen on; port 0 picks a free port
    #[arg(long, default_value = "127.0.0.1:7480", value_name = "ADDR:PORT")]
    pub listen: SocketAddr,
    /// Store location.
    #[command(flatten)]
    pub store: StoreArgs,
    /// Location that the SQL page of a local store may read, besides the current directory; can be repeated
    #[arg(long, value_name = "LOCATION")]
    pub allow_root: Vec<PathBuf>,
    /// The embedded worker.
    #[command(flatten, next_help_heading = "Worker for the SQL page of a local store")]
    pub cluster: ClusterArgs,
    /// HTTPS settings.
    #[command(flatten)]
    pub https: UiHttpsArgs,
    /// The store or cluster to show.
    #[command(flatten)]
    pub target: TargetArgs,
}

/// Flags for a UI that other machines use.
#[derive(Debug, Args)]
#[command(next_help_heading = "Web UI for other machines")]
pub struct UiHttpsArgs {
    /// URL under which browsers reach the UI, directly or through a proxy; users then sign in with API tokens
    #[arg(long, value_name = "https://HOST[:PORT]")]
    pub ui_url: Option<String>,
    /// HTTPS certificate of the UI; required unless it listens on loopback
    #[arg(long, value_name = "FILE", requires = "ui_key")]
    pub ui_cert: Option<PathBuf>,
    /// Private key of --ui-cert
    #[arg(long, value_name = "FILE", requires = "ui_cert")]
    pub ui_key: Option<PathBuf>,
}

impl UiHttpsArgs {
    /// Returns the settings for a UI on the given address.
    pub fn to_options(&self, listen: SocketAddr) -> EndpointOptions {
        EndpointOptions { listen, public_url: self.ui_url.clone(), tls: self.ui_cert.clone().zip(self.ui_key.clone()) }
    }
}
