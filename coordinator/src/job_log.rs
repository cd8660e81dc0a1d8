//! Job log persistence: stores the log lines that users see for each job, as JSON Lines under `jobs/ID/` in the store.
//!
//! The lines are collected in the job's feed, the in-memory list of events that watching clients follow. The file is
//! written while the job runs and when it ends, and is read when the feed is no longer in memory. This log is unrelated
//! to the Raft log.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sheaf_cluster::id::JobId;
use sheaf_proto::v1::{self, watch_job_response::Event as WatchEvent};
use sheaf_records::documents::join;
use sheaf_records::error::ExecutionError;
use tracing::warn;

use crate::context::CoordinatorContext;

/// The interval at which new lines are stored. It bounds the lines lost in a leader failure.
const STORE_INTERVAL: Duration = Duration::from_secs(2);

/// A log line as stored.
#[derive(Debug, Serialize, Deserialize)]
struct StoredLogLine {
    time_ms: u64,
    level: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    phase: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    step: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    worker: Option<u64>,
    text: String,
}

/// Returns the location of a job's log file in the store.
fn log_location(context: &CoordinatorContext, job: &JobId) -> String {
    join(&context.store_root, &format!("jobs/{job}/log.jsonl"))
}

/// Writes all of a job's current log lines to the store.
pub async fn store_log(context: &CoordinatorContext, job: &JobId) -> Result<(), ExecutionError> {
    let _guard = context.feeds.lock_for_storing().await;
    let (lines, _, _) = context.feeds.for_job(job).lines_since(0);
    let mut text = String::new();
    for v1::LogLine { time_ms, level, phase, step, worker, text: message } in lines {
        let line = StoredLogLine { time_ms, level, phase, step, worker, text: message };
        text.push_str(&serde_json::to_string(&line).map_err(|e| ExecutionError::internal(format!("write log line: {e}")))?);
        text.push('\n');
    }
    Ok(context.stores.put_atomic(&log_location(context, job), Bytes::from(text)).await?)
}

/// Reads a job's stored log lines. Returns an empty list if there is no log file.
pub async fn load_log(context: &CoordinatorContext, job: &JobId) -> Result<Vec<v1::LogLine>, ExecutionError> {
    let location = log_location(context, job);
    if context.stores.size(&location).await?.is_none() {
        return Ok(Vec::new());
    }
    let bytes = context.stores.get(&location).await?;
    let text = std::str::from_utf8(&bytes).map_err(|e| ExecutionError::internal(format!("read {location}: {e}")))?;
    text.lines()
        .enumerate()
        .map(|(index, line)| {
            let StoredLogLine { time_ms, level, phase, step, worker, text } = serde_json::from_str(line)
                .map_err(|e| ExecutionError::internal(format!("read {location}: line {}: {e}", index + 1)))?;
            Ok(v1::LogLine { time_ms, level, phase, step, worker, text })
        })
        .collect()
}

/// Loads the lines that a previous leader stored into the feeds of unfinished jobs.
///
/// An unreadable log produces a warning, and does not prevent the job from resuming.
pub async fn restore(context: &CoordinatorContext, jobs: &[JobId]) {
    for job in jobs {
        let feed = context.feeds.for_job(job);
        match load_log(context, job).await {
            Ok(lines) => feed.restore(lines),
            Err(load_error) => warn!(%job, error = %load_error, "the job's earlier log lines cannot be read"),
        }
        let text = "a coordinator has started and is resuming the job".to_owned();
        feed.send(WatchEvent::Log(v1::LogLine { level: "info".to_owned(), text, ..Default::default() }));
    }
}

/// Stores the lines of all unfinished jobs during a graceful shutdown.
pub async fn flush(context: &CoordinatorContext) {
    for (job, feed) in context.feeds.all_feeds() {
        let (lines, _, ended) = feed.lines_since(0);
        if !ended && !lines.is_empty() {
            warn_on_failure(&job, store_log(context, &job).await);
        }
    }
}

/// Logs a failure to store a job log, which is never fatal.
fn warn_on_failure(job: &JobId, result: Result<(), ExecutionError>) {
    if let Err(store_error) = result {
        warn!(%job, error = %store_error, "the job's log lines cannot be stored");
    }
}

/// Stores the new lines of all jobs periodically, for as long as the coordinator is the leader.
pub async fn store_periodically(context: CoordinatorContext) {
    // For each job, the position in its feed up to which the lines have been stored.
    let mut stored_cursors: BTreeMap<JobId, u64> = BTreeMap::new();
    let mut ticks = tokio::time::interval(STORE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let feeds = context.feeds.all_feeds();
        stored_cursors.retain(|job, _| feeds.iter().any(|(feed_job, _)| feed_job == job));
        for (job, feed) in feeds {
            let (lines, cursor, ended) = feed.lines_since(stored_cursors.get(&job).copied().unwrap_or(0));
            if ended || lines.is_empty() {
                // An ended job has already stored all its lines, and a job without new lines needs no write.
                continue;
            }
            match store_log(&context, &job).await {
                Ok(()) => drop(stored_cursors.insert(job, cursor)),
                Err(store_error) => warn!(%job, error = %store_error, "the job's log lines cannot be stored"),
            }
        }
    }
}
