//! Arguments of `sheaf serve`, `sheaf monitor` and `sheaf store`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use sheaf_records::clean::Retention;
use sheaf_runtime::memory::parse_size;
use sheaf_runtime::webhook::{Webhook, WebhookFormat};

use super::{EmbeddedArgs, Format, RootArgs, StoreArgs, Switch, duration, pair};
use crate::failure::Failure;

/// Where alerts go.
#[derive(Debug, Args)]
pub struct AlertArgs {
    /// Webhook that is told of broken limits, as JSON: https, or http on this machine
    #[arg(long, env = "SHEAF_ALERTS", hide_env_values = true, value_name = "URL")]
    pub alerts: Option<String>,
    /// Request body that the webhook expects
    #[arg(long, env = "SHEAF_ALERTS_FORMAT", value_enum, default_value = "json", value_name = "FORMAT")]
    pub alerts_format: AlertFormat,
    /// Authorization header for the webhook, such as "Bearer TOKEN"; prefer the environment variable
    #[arg(long, env = "SHEAF_ALERTS_AUTHORIZATION", hide_env_values = true, value_name = "VALUE")]
    pub alerts_authorization: Option<String>,
}

/// The values of `--alerts-format`.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum AlertFormat {
    /// All fields of the alert; suits Slack
    Json,
    /// Only the field `text`; suits Google Chat
    Text,
    /// A list for Alertmanager's /api/v2/alerts
    Alertmanager,
}

impl AlertArgs {
    /// The webhook. It is checked here, where no message repeats it.
    pub fn webhook(&self) -> Result<Option<Webhook>, Failure> {
        let format = match self.alerts_format {
            AlertFormat::Json => WebhookFormat::Json,
            AlertFormat::Text => WebhookFormat::Text,
            AlertFormat::Alertmanager => WebhookFormat::Alertmanager,
        };
        let authorization = self.alerts_authorization.as_deref().filter(|value| !value.is_empty());
        self.alerts
            .as_deref()
            .filter(|url| !url.is_empty())
            .map(|url| Webhook::new(url, format, authorization))
            .transpose()
            .map_err(|why| Failure::usage(format!("--alerts: {why}")))
    }
}

/// `sheaf serve`.
#[derive(Debug, Args)]
pub struct ServeArgs {
    /// NAME@ALIAS or NAME@latest, which are followed, NAME@VERSION or a job id; the first one answers /invocations
    #[arg(required = true)]
    pub models: Vec<String>,
    /// Where to listen; anywhere but on loopback it needs TLS and tokens
    #[arg(long, default_value = "127.0.0.1:8080", value_name = "ADDR:PORT")]
    pub listen: SocketAddr,
    /// Certificate (PEM) of any authority; read again when it changes
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// Its key
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Tokens that callers may show as `Authorization: Bearer`, one a line; read again when it changes
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Largest body of a request
    #[arg(long, default_value = "32MiB", value_parser = parse_size, value_name = "SIZE")]
    pub max_body: u64,
    /// Requests to be scored in a second; more are answered with 429 [default: no limit]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
    pub max_rate: Option<u32>,
    /// Threads that score [default: this machine's]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub threads: Option<u16>,
    /// Time between two looks at where the aliases point
    #[arg(long, default_value = "1s", value_parser = duration, value_name = "TIME")]
    pub follow_every: Duration,
    /// Whether rows are compared with those of training [default: on for a model whose job has `monitor`]
    #[arg(long, value_enum, hide_possible_values = true, value_name = "on|off")]
    pub monitor: Option<Switch>,
    /// Time whose rows are judged together
    #[arg(long, default_value = "1h", value_parser = duration, value_name = "TIME")]
    pub monitor_every: Duration,
    /// Writes HOST:PORT here once it listens
    #[arg(long, value_name = "FILE")]
    pub address_file: Option<PathBuf>,
    /// Where alerts go.
    #[command(flatten)]
    pub alerts: AlertArgs,
    /// The store.
    #[command(flatten)]
    pub store: StoreArgs,
}

/// `sheaf monitor`.
#[derive(Debug, Args)]
pub struct MonitorArgs {
    /// NAME@VERSION, NAME@ALIAS, NAME@latest or a job id
    pub model: String,
    /// Replaces a table of the model; its own `prepare` runs again
    #[arg(long, value_name = "NAME=PATH", value_parser = pair, required_unless_present = "history")]
    pub table: Vec<(String, String)>,
    /// Labels that came later: a table with the key's columns and the target
    #[arg(long, value_name = "PATH")]
    pub labels: Option<String>,
    /// Changes a parameter of the model's job
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    pub set: Vec<(String, String)>,
    /// Looks at no rows, and shows the last N observations; of all versions where the model is a name alone
    #[arg(long, value_name = "N", num_args = 0..=1, require_equals = true, default_missing_value = "30", conflicts_with_all = ["table", "labels", "set"])]
    pub history: Option<u64>,
    /// Writes what was seen, with its history, as one HTML page, too
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Where alerts go.
    #[command(flatten)]
    pub alerts: AlertArgs,
    /// What may be read.
    #[command(flatten)]
    pub roots: RootArgs,
    /// The cluster.
    #[command(flatten)]
    pub embedded: EmbeddedArgs,
}

/// `sheaf store`.
#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Removes what no job and no model needs; jobs, versions and observations only as it is told
    #[command(
        after_help = "It may run beside jobs and servers.\n\nExamples:\n  sheaf store clean\n  sheaf store clean --keep-jobs 30d --keep-versions 10 --dry-run"
    )]
    Clean(CleanArgs),
}

/// What a store keeps.
#[derive(Debug, Args)]
pub struct KeepArgs {
    /// Removes jobs that ended longer ago, with their logs, results and unpublished models
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub keep_jobs: Option<Duration>,
    /// Removes all but the newest N versions of each model; those with an alias stay, and those that a rollback leads to
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
    pub keep_versions: Option<u32>,
    /// Removes older observations of models at work
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub keep_observations: Option<Duration>,
}

impl KeepArgs {
    /// What they come to, if one is given.
    pub fn retention(&self) -> Option<Retention> {
        let (jobs, versions, observations) =
            (self.keep_jobs, self.keep_versions.map(|most| most as usize), self.keep_observations);
        (jobs.or(observations).is_some() || versions.is_some()).then(|| Retention {
            jobs,
            versions,
            observations,
            ..Retention::default()
        })
    }
}

/// `sheaf store clean`.
#[derive(Debug, Args)]
pub struct CleanArgs {
    /// What stays.
    #[command(flatten)]
    pub keep: KeepArgs,
    /// Younger documents stay: it must be longer than a submit or an import takes, and than clocks differ
    #[arg(long, default_value = "1h", value_parser = duration, value_name = "TIME")]
    pub min_age: Duration,
    /// Removes a job that seems to run and never will again: its process was killed, or its coordinator is gone for good
    #[arg(long, value_name = "JOB")]
    pub abandoned: Vec<String>,
    /// Only says what would go
    #[arg(long)]
    pub dry_run: bool,
    /// The store.
    #[command(flatten)]
    pub store: StoreArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: Format,
}
