//! Arguments of `sheaf pki`, which manages the certificate authority of a cluster.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use sheaf_runtime::auth::Role;

use super::Format;

const EXAMPLES: &str = "\
Examples:
  sheaf pki init                                            make the authority in pki/ (keep pki/ca.key safe)
  sheaf pki issue --role coordinator --name c1 --host c1.example.net --host 10.0.0.5
  sheaf coordinator --listen 0.0.0.0:7433 --tls-cert c1.pem --tls-key c1.key --tls-ca ca.pem --pki pki
  sheaf pki token --ttl 1h > join.token                     then on another machine:
  sheaf worker --join c1.example.net:7433 --token-file join.token --state /var/lib/sheaf
  sheaf pki issue --role client --name ada                  for a person's own machine
  sheaf pki show c1.pem";

/// `sheaf pki`.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum PkiCommand {
    /// Makes an authority: a key and a certificate in a folder; one that is there is never overwritten
    #[command(after_help = "Example:\n  sheaf pki init --pki /etc/sheaf/pki")]
    Init(InitArgs),
    /// Issues a certificate with its key: NAME.pem and NAME.key, with the authority's ca.pem beside them
    #[command(
        after_help = "Examples:\n  sheaf pki issue --role coordinator --name c1 --host c1.example.net --host 10.0.0.5\n  sheaf pki issue --role client --name ada --days 30 --out ~/.sheaf\n  sheaf pki issue --role coordinator --name c1 --host c1.example.net --replace    (a running coordinator takes it up)"
    )]
    Issue(IssueArgs),
    /// Prints a join token: with it one worker gets a certificate, once
    #[command(
        after_help = "Example:\n  sheaf pki token --ttl 30m > join.token\n  sheaf worker --join c1.example.net:7433 --token-file join.token --state /var/lib/sheaf"
    )]
    Token(TokenArgs),
    /// Shows what certificates say: name, role, hosts, validity, fingerprint
    #[command(after_help = "Examples:\n  sheaf pki show c1.pem\n  sheaf pki show pki/ca.pem c1.pem -o json")]
    Show(ShowArgs),
}

/// Where the authority is.
#[derive(Debug, Args)]
pub struct AuthorityArgs {
    /// Folder of the authority
    #[arg(long, env = "SHEAF_PKI", default_value = "pki", value_name = "DIR")]
    pub pki: PathBuf,
}

/// `sheaf pki init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// The authority.
    #[command(flatten)]
    pub authority: AuthorityArgs,
    /// What people call the authority
    #[arg(long, default_value = "sheaf-authority")]
    pub name: String,
    /// How long it is good for; no certificate outlives it
    #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36500))]
    pub days: u32,
}

/// `sheaf pki issue`.
#[derive(Debug, Args)]
pub struct IssueArgs {
    /// The authority.
    #[command(flatten)]
    pub authority: AuthorityArgs,
    /// What the holder is: coordinator, worker or client
    #[arg(long)]
    pub role: Role,
    /// What people call the holder; also names the files
    #[arg(long)]
    pub name: String,
    /// DNS name or address by which others reach it (a coordinator has at least one)
    #[arg(long, value_name = "HOST")]
    pub host: Vec<String>,
    /// How long the certificate is valid
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=825))]
    pub days: u32,
    /// Folder for the files
    #[arg(long, default_value = ".", value_name = "DIR")]
    pub out: PathBuf,
    /// Replaces files that are there
    #[arg(long)]
    pub replace: bool,
}

/// `sheaf pki token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// The authority.
    #[command(flatten)]
    pub authority: AuthorityArgs,
    /// How long it can be used, such as 30m, 1h or 2d; at most 7d
    #[arg(long, default_value = "1h", value_parser = sheaf_job::file::parse_duration, value_name = "TIME")]
    pub ttl: Duration,
    /// What whoever uses it becomes
    #[arg(long, default_value = "worker")]
    pub role: Role,
}

/// `sheaf pki show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// Certificates (PEM)
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: Format,
}
