//! Arguments that select whether a command works on this machine or on a running cluster.

use clap::Args;

use super::ConnectArgs;

/// Flags of the commands that work either with a store and files that this process opens, or through a cluster.
#[derive(Debug, Args)]
#[command(next_help_heading = "Cluster")]
pub struct TargetArgs {
    /// Uses the cluster of the environment or the current context, with its models and files. Every connection flag
    /// implies this [default: if the credentials are an API token, and no store or embedded cluster is specified]
    #[arg(long)]
    pub remote: bool,
    /// Works on this machine, even if an API token is configured
    #[arg(long)]
    pub local: bool,
    /// Namespace whose models and files are used [env: SHEAF_NAMESPACE] [default: from the context, or `default`]
    #[arg(long, value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// Cluster connection.
    #[command(flatten)]
    pub connect: ConnectArgs,
}

impl TargetArgs {
    /// Returns whether a flag asks for a cluster.
    pub fn requests_cluster(&self) -> bool {
        self.remote || self.namespace.is_some() || self.connect.is_given()
    }
}

impl ConnectArgs {
    /// Returns whether any connection flag is given.
    pub fn is_given(&self) -> bool {
        let Self { addr, context, api_token_file, credentials } = self;
        let has_credentials = api_token_file.is_some() || credentials.secret_file.is_some() || credentials.tls.tls_ca.is_some();
        addr.is_some() || context.is_some() || has_credentials
    }
}
