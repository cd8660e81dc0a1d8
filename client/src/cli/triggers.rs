//! Arguments of `sheaf triggers`.

use std::time::Duration;

use chrono::{DateTime, Datelike as _, NaiveDate, NaiveTime};
use clap::{ArgGroup, Args, Subcommand};

use super::{AskArgs, FileArgs, duration};

/// `sheaf triggers`.
#[derive(Debug, Subcommand)]
pub enum TriggersCommand {
    /// Has the cluster submit a job file whenever something happens; a trigger of the same name is replaced
    #[command(
        after_help = "The file is kept as it is now. Jobs of one trigger run one after the other.\n\nExamples:\n  sheaf triggers add nightly score.yaml --cron \"0 3 * * *\" --zone Europe/Berlin\n  sheaf triggers add look watch.yaml --on-files s3://lake/transactions/\n  sheaf triggers add retrain job.yaml --on-limit card-fraud@production\n  sheaf triggers add report report.yaml --after card-fraud"
    )]
    Add(Box<AddTriggerArgs>),
    /// Lists the triggers
    #[command(after_help = "Example:\n  sheaf triggers list -o json")]
    List(AskArgs),
    /// Shows when a trigger has fired, why, and what came of it
    #[command(after_help = "Example:\n  sheaf triggers show retrain")]
    Show(TriggerArgs),
    /// Removes a trigger; a job that it has started goes on
    #[command(after_help = "Example:\n  sheaf triggers remove retrain")]
    Remove(TriggerArgs),
}

/// One trigger of a cluster.
#[derive(Debug, Args)]
pub struct TriggerArgs {
    /// Name of the trigger
    pub name: String,
    /// The cluster.
    #[command(flatten)]
    pub ask: AskArgs,
}

/// `sheaf triggers add`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("cause").required(true)))]
#[command(group(ArgGroup::new("times").multiple(true).conflicts_with_all(["on_files", "after", "on_limit"])))]
pub struct AddTriggerArgs {
    /// Which.
    #[command(flatten)]
    pub trigger: TriggerArgs,
    /// The job.
    #[command(flatten)]
    pub file: FileArgs,
    /// At these times, which are its `$now`: minute, hour, day, month, weekday, or @hourly, @daily, @weekly
    #[arg(long, group = "cause", value_name = "SCHEDULE")]
    pub cron: Option<String>,
    /// Zone of the schedule
    #[arg(long, default_value = "UTC", group = "times")]
    pub zone: String,
    /// From this time on, also a past one: 2026-04-01 (UTC) or 2026-04-01T06:00:00+02:00 [default: now]
    #[arg(long, value_parser = moment, value_name = "TIME", group = "times")]
    pub from: Option<i64>,
    /// Of times that were missed only the last one runs; without it all do, in their order
    #[arg(long, group = "times")]
    pub only_latest: bool,
    /// When there are new files below this folder
    #[arg(long, group = "cause", value_name = "FOLDER")]
    pub on_files: Option<String>,
    /// Time for which nothing must have changed there
    #[arg(long, default_value = "30s", value_parser = duration, value_name = "TIME", conflicts_with_all = ["cron", "after", "on_limit"])]
    pub settle: Duration,
    /// When a job of this name has succeeded, with that job's `$now`
    #[arg(long, group = "cause", value_name = "NAME")]
    pub after: Option<String>,
    /// When this model has broken a limit of `monitor`; a name alone is NAME@production
    #[arg(long, group = "cause", value_name = "NAME@ALIAS")]
    pub on_limit: Option<String>,
    /// Time after which a limit that stays broken counts again
    #[arg(long = "cooldown", alias = "again", default_value = "1d", value_parser = duration, value_name = "TIME")]
    #[arg(conflicts_with_all = ["cron", "after", "on_files"])]
    pub again: Duration,
    /// Namespace of its jobs [default: that of the context]
    #[arg(long)]
    pub namespace: Option<String>,
    /// Their priority; higher runs first
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub priority: i32,
    /// Gives each up after this time
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub deadline: Option<Duration>,
}

/// Milliseconds since 1970.
fn moment(text: &str) -> Result<i64, String> {
    let time = DateTime::parse_from_rfc3339(text)
        .map(|time| time.to_utc())
        .or_else(|_| text.parse().map(|day: NaiveDate| day.and_time(NaiveTime::MIN).and_utc()));
    let time = time.ok().filter(|time| (1971..2200).contains(&time.year()));
    time.map(|time| time.timestamp_millis())
        .ok_or_else(|| "write a day or a time from 1971 to 2199, such as 2026-04-01T06:00:00Z".to_owned())
}
