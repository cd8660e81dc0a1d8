//! Triggers as they travel and are kept: a job file, and what starts it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use sheaf_job::Job;
use sheaf_job::file::{self, Overrides, Source};

/// A job that starts by itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Trigger {
    /// One of a cluster has it.
    pub name: String,
    /// What starts it.
    pub cause: Cause,
    /// Namespace of its jobs.
    pub namespace: String,
    /// Their priority.
    pub priority: i32,
    /// Time after which one is given up.
    pub deadline_ms: Option<u64>,
}

/// What starts a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// A time.
    Time {
        /// As cron writes it.
        cron: String,
        /// Its zone, by the name of the IANA.
        zone: String,
        /// The first time that counts, ms since 1970; absent: when it is added.
        from_ms: Option<i64>,
        /// Of several times that are due only the last one runs.
        only_latest: bool,
    },
    /// A file that was not there, or was written again.
    Files {
        /// Below this folder.
        folder: String,
        /// When nothing has changed for so long.
        settle_ms: i64,
    },
    /// A job of the same namespace has succeeded.
    Job {
        /// One of this name.
        name: String,
    },
    /// A model has broken a limit.
    Limit {
        /// The one that this reference leads to.
        model: String,
        /// A limit that stays broken counts again after so long.
        again_ms: i64,
    },
}

impl std::fmt::Display for Cause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Cause::Time { cron, zone, .. } => write!(f, "{cron} ({zone})"),
            Cause::Files { folder, .. } => write!(f, "new files in {folder}"),
            Cause::Job { name } => write!(f, "after {name}"),
            Cause::Limit { model, .. } => write!(f, "a limit of {model}"),
        }
    }
}

/// A job file with all that came from outside it. It is read anew each time, since `$now` may stand anywhere.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Template {
    /// The file's name.
    pub file: String,
    /// Its text.
    pub text: String,
    /// Its folder.
    pub base: PathBuf,
    /// `--set`.
    pub set: Vec<(String, String)>,
    /// `--table`.
    pub tables: Vec<(String, String)>,
    /// The variables that it asks for, as who added it had them.
    pub env: BTreeMap<String, String>,
}

impl Template {
    /// The job at a time, or what is wrong with it.
    pub fn job(&self, now_ns: i64) -> Result<Job, String> {
        let Template { file: name, text, base, set, tables, env } = self.clone();
        let (source, env) = (Source { name, text }, Box::new(move |name: &str| env.get(name).cloned()));
        let read = file::read(&source, &Overrides { set, tables, now_ns, env, base });
        read.map(|file| file.job).map_err(|errors| file::render(&source, &errors, false))
    }
}

/// One time that a trigger's cause came.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Firing {
    /// From 1.
    pub number: u64,
    /// `$now` of its job, ms since 1970 UTC.
    pub now_ms: i64,
    /// What happened.
    pub cause: String,
    /// Its job.
    pub job: Option<String>,
    /// What has come of it.
    pub state: FiringState,
    /// More of that.
    pub message: String,
}

/// What has come of a firing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FiringState {
    /// Its job is still to be submitted.
    Due,
    /// Its job waits or runs.
    Started,
    /// Its job has succeeded.
    Succeeded,
    /// Its job has failed.
    Failed,
    /// Its job was cancelled.
    Cancelled,
    /// Its job was not accepted.
    Refused,
    /// Times that were left out for a later one.
    Skipped,
}

/// A trigger and what it has done.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Standing {
    /// What it is.
    #[serde(flatten)]
    pub trigger: Trigger,
    /// Who added it.
    pub by: String,
    /// The next time, ms since 1970 UTC, where a time starts it.
    pub next_ms: Option<i64>,
    /// Why it does not get on.
    pub trouble: Option<String>,
    /// The newest firings, the oldest of them first.
    pub firings: Vec<Firing>,
}
