//! Job log persistence: stores the log lines that users see for each job, as JSON Lines under `jobs/ID/` in the store.
//!
//! The lines are collected in the job's feed, the in-memory list of events that watching clients follow. They are read
//! from the store when the feed is no longer in memory. This log is unrelated to the Raft log.
//!
//! While the job runs, each leader rewrites its own file, `logs/EPOCH.jsonl`, which includes the lines of its
//! predecessors. Once the job's end is committed, these files are replaced by `log.jsonl`, whose last line reports the
//! end. Older releases also wrote `log.jsonl` while the job ran.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use serde::{Deserialize, Serialize};
use sheaf_cluster_scheduler::id::JobId;
use sheaf_data_storage::json_store::JsonStore;
use sheaf_errors::{DiagnosticCode, ExecutionError, record_format};
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;
use tracing::warn;

use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::job_events::{JobFeed, describe_end, is_end_line};
use crate::jobs::job_activity;
use crate::tenancy;

/// The interval at which new lines are stored. It bounds the lines lost in a leader failure.
const STORE_INTERVAL: Duration = Duration::from_secs(2);

/// The subdirectory of a job's directory that holds its log while it runs.
pub const RUNNING_LOGS_DIR: &str = "logs";

/// The number of logs that a new leader reads concurrently.
const CONCURRENT_RESTORES: usize = 16;

/// The warning for a failure to store a job log, which is never fatal.
const STORE_FAILURE: &str = "the job's log lines cannot be stored";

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
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    printed: bool,
}

fn final_log_file(job: &JobId) -> String {
    format!("jobs/{job}/log.jsonl")
}

fn running_log_file(job: &JobId, epoch: u64) -> String {
    format!("jobs/{job}/{RUNNING_LOGS_DIR}/{epoch}.jsonl")
}

fn encode_lines(lines: Vec<v1::LogLine>) -> Result<Bytes, ExecutionError> {
    let mut text = String::new();
    for v1::LogLine { time_ms, level, phase, step, worker, text: message, printed } in lines {
        let line = StoredLogLine { time_ms, level, phase, step, worker, text: message, printed };
        text.push_str(&record_format::encode(&line)?);
        text.push('\n');
    }
    Ok(text.into())
}

/// Reads a log file. A missing file has no lines.
async fn read_lines(store: &JsonStore, file: &str) -> Result<Vec<v1::LogLine>, ExecutionError> {
    let (bytes, location) = (store.read_bytes(file).await?.unwrap_or_default(), store.location(file));
    let text = std::str::from_utf8(&bytes).map_err(|e| ExecutionError::internal(format!("read {location}: {e}")))?;
    text.lines()
        .enumerate()
        .map(|(index, line)| {
            let StoredLogLine { time_ms, level, phase, step, worker, text, printed } =
                record_format::decode(&format!("line {} of {location}", index + 1), line.as_bytes())?;
            Ok(v1::LogLine { time_ms, level, phase, step, worker, text, printed })
        })
        .collect()
}

/// Writes the current log lines of a job that has not ended, and returns whether that succeeded.
pub async fn store_log(context: &CoordinatorContext, job: &JobId) -> bool {
    let write = async {
        let _guard = context.feeds.lock_for_storing(job).await;
        let (lines, _, ended) = context.feeds.for_job(job).lines_since(0);
        if ended || lines.is_empty() {
            return Ok(());
        }
        let store = tenancy::find_job_store(context, job).await?;
        let location = store.registry.json_store().location(&running_log_file(job, context.epoch));
        store.execution.stores.put_atomic(&location, encode_lines(lines)?).await.map_err(ExecutionError::from)
    };
    let result = write.await;
    let is_stored = result.is_ok();
    context.warn_unless_term_ended(job, DiagnosticCode::RecordNotSaved, STORE_FAILURE, result).await;
    is_stored
}

/// Writes the final log of a job whose end is committed, and then sends the end to the job's watchers. `context` must
/// be the one in which the job ran.
pub async fn end_log(context: &CoordinatorContext, job: &JobId, end_event: v1::JobEnded) {
    // The lock keeps the periodic task from writing the running log again before the feed has ended.
    let _guard = context.feeds.lock_for_storing(job).await;
    let feed = context.feeds.for_job(job);
    let last_line = describe_last_line(&feed, &end_event);
    let (mut lines, _, ended) = feed.lines_since(0);
    // The feed may have been ended already, also by a client that asked for the log just now.
    lines.extend((!ended).then(|| last_line.clone()));
    let result = write_final_log(context.registry.json_store(), job, lines).await;
    feed.end_with_line(end_event, last_line);
    context.warn_unless_term_ended(job, DiagnosticCode::RecordNotSaved, STORE_FAILURE, result).await;
}

/// Sends the committed end of a job to its watchers before [`end_log`] has stored it.
pub fn end_feed(context: &CoordinatorContext, job: &JobId, end_event: v1::JobEnded) {
    let feed = context.feeds.for_job(job);
    let last_line = describe_last_line(&feed, &end_event);
    feed.end_with_line(end_event, last_line);
}

fn describe_last_line(feed: &JobFeed, end_event: &v1::JobEnded) -> v1::LogLine {
    v1::LogLine { phase: feed.phase_name(), ..describe_end(end_event, now().0) }
}

/// Writes the final log of a job that ended under a leader that left a running log behind. `last_line` is used if that
/// leader did not store its own.
pub async fn finalize_stored_log(store: &JsonStore, job: &JobId, last_line: v1::LogLine) -> Result<(), ExecutionError> {
    let mut lines = load_log(store, job).await?;
    if !lines.last().is_some_and(is_end_line) {
        lines.push(last_line);
    }
    write_final_log(store, job, lines).await
}

async fn write_final_log(store: &JsonStore, job: &JobId, lines: Vec<v1::LogLine>) -> Result<(), ExecutionError> {
    store.write_bytes(&final_log_file(job), encode_lines(lines)?).await?;
    store.stores.delete_directory(&store.location(&format!("jobs/{job}/{RUNNING_LOGS_DIR}"))).await?;
    Ok(())
}

/// Reads a job's stored log lines: the final log, or else that of the latest leader. Returns an empty list if there is
/// none.
pub async fn load_log(store: &JsonStore, job: &JobId) -> Result<Vec<v1::LogLine>, ExecutionError> {
    let lines = read_lines(store, &final_log_file(job)).await?;
    if lines.last().is_some_and(is_end_line) {
        return Ok(lines);
    }
    let files = store.list(&format!("jobs/{job}/{RUNNING_LOGS_DIR}")).await?;
    match files.iter().filter_map(|file| file.name.strip_suffix(".jsonl")?.parse::<u64>().ok()).max() {
        Some(epoch) => read_lines(store, &running_log_file(job, epoch)).await,
        None => Ok(lines),
    }
}

/// Loads the lines that a previous leader stored into the feeds of unfinished jobs.
///
/// An unreadable log produces a warning, and does not prevent the job from resuming.
pub async fn restore(context: &CoordinatorContext, jobs: &[JobId]) {
    let restores: Vec<_> = jobs.iter().map(|job| restore_feed(context, job)).collect();
    futures::stream::iter(restores).buffer_unordered(CONCURRENT_RESTORES).boxed().count().await;
}

async fn restore_feed(context: &CoordinatorContext, job: &JobId) {
    let feed = context.feeds.for_job(job);
    let load = async {
        let store = tenancy::find_job_store(context, job).await?;
        load_log(store.registry.json_store(), job).await
    };
    match load.await {
        Ok(lines) => feed.restore(lines),
        Err(load_error) => {
            warn!(code = %DiagnosticCode::RecordUnreadable, %job, error = %load_error, "the job's earlier log lines cannot be read")
        }
    }
    match job_activity::read_stored(context, job).await {
        Ok(activity) => context.feeds.timelines.restore(job, activity),
        Err(error) => warn!(code = %DiagnosticCode::RecordUnreadable, %job, %error, "the job's earlier timeline cannot be read"),
    }
    let text = "a coordinator has started and is resuming the job".to_owned();
    feed.send(WatchEvent::Log(v1::LogLine { level: "info".to_owned(), text, ..Default::default() }));
}

/// Stores the lines of all unfinished jobs during a graceful shutdown. The coordinator must still hold its lease.
pub async fn flush(context: &CoordinatorContext) {
    for (job, _) in context.feeds.all_feeds() {
        store_log(context, &job).await;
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
            if store_log(&context, &job).await {
                stored_cursors.insert(job, cursor);
            }
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};

    use super::*;

    #[tokio::test]
    async fn a_deposed_leader_cannot_replace_a_newer_log() {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions { local_roots: vec![directory.path().to_owned()], ..StoreOptions::default() };
        let store = JsonStore { stores: StoreRegistry::new(options).unwrap(), base: directory.path().to_str().unwrap().into() };
        let job = JobId("j".to_owned());
        let write = async |file: String, text: &str| {
            let lines = vec![v1::LogLine { text: text.to_owned(), ..Default::default() }];
            store.write_bytes(&file, encode_lines(lines).unwrap()).await.unwrap();
        };
        let load = async || load_log(&store, &job).await.unwrap().into_iter().map(|line| line.text).collect::<Vec<_>>();
        assert!(load().await.is_empty());
        write(final_log_file(&job), "an older release").await;
        assert_eq!(load().await, ["an older release"]);
        write(running_log_file(&job, 10), "the leader").await;
        write(running_log_file(&job, 9), "a deposed leader").await;
        assert_eq!(load().await, ["the leader"]);

        let last_line = || describe_end(&v1::JobEnded { state: "cancelled".into(), ..Default::default() }, 1);
        for _ in 0..2 {
            finalize_stored_log(&store, &job, last_line()).await.unwrap();
            assert_eq!(store.list("jobs/j").await.unwrap().len(), 1);
            write(running_log_file(&job, 9), "a deposed leader").await;
            assert_eq!(load().await, ["the leader", "job cancelled"]);
        }
    }
}
