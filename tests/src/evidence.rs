//! Log parsing that verifies that an injected fault took effect. A test must fail if its fault had no effect.
//!
//! The evidence comes from the coordinator's JSON log, which is written to disk line by line and therefore survives a
//! kill.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value;

/// One line of a process's JSON log.
#[derive(Debug, Clone, PartialEq)]
pub struct ProcessLogEntry(Value);

impl ProcessLogEntry {
    /// Returns a field, whether it is at the top level or nested under `fields`.
    pub fn get(&self, name: &str) -> &Value {
        match &self.0[name] {
            Value::Null => &self.0["fields"][name],
            value => value,
        }
    }

    /// Returns a field as a string, or an empty string if it is missing.
    pub fn text(&self, name: &str) -> String {
        match self.get(name) {
            Value::String(text) => text.clone(),
            Value::Null => String::new(),
            other => other.to_string(),
        }
    }

    /// Returns a field as an integer, even if it was logged as a string.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.text(name).parse().ok()
    }

    /// Returns the log message.
    pub fn message(&self) -> String {
        self.text("message")
    }
}

/// Parses the JSON lines of a log. Other lines, such as panic messages, are skipped.
pub fn parse_log(log: &str) -> Vec<ProcessLogEntry> {
    log.lines().filter_map(|line| serde_json::from_str(line).ok().map(ProcessLogEntry)).collect()
}

/// A scheduling event that the coordinator logged for a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedSchedulingEvent {
    /// The kind of event, such as `lost`, `joining`, `moved`, `doubled` (speculative execution), `paced` (share
    /// adjusted to the worker's throughput), `retried`, `suspected` or `leaving`.
    pub kind: String,
    /// The phase of the job.
    pub phase: String,
    /// The step that was in progress.
    pub step: Option<u64>,
    /// The ID of the worker.
    pub worker: Option<u64>,
    /// The affected shards.
    pub shards: Vec<Range<u32>>,
    /// The log message.
    pub text: String,
}

impl LoggedSchedulingEvent {
    /// Returns whether the event affected assigned shards during a training step.
    pub fn affected_training(&self) -> bool {
        self.phase == "train" && self.step.is_some() && !self.shards.is_empty()
    }

    /// Returns the number of affected shards.
    pub fn shard_count(&self) -> usize {
        self.shards.iter().map(ExactSizeIterator::len).sum()
    }
}

/// Returns all scheduling events of a job, in log order.
pub fn scheduling_events(log: &str, job: &str) -> Vec<LoggedSchedulingEvent> {
    parse_log(log).iter().filter(|entry| entry.text("job") == job && !entry.text("what").is_empty()).map(parse_event).collect()
}

fn parse_event(entry: &ProcessLogEntry) -> LoggedSchedulingEvent {
    LoggedSchedulingEvent {
        kind: entry.text("what"),
        phase: entry.text("phase"),
        step: entry.number("step"),
        worker: entry.number("worker"),
        shards: parse_ranges(&entry.text("shards")),
        text: entry.message(),
    }
}

/// Parses a list of ranges such as `4..9,12..13`.
fn parse_ranges(text: &str) -> Vec<Range<u32>> {
    let range = |part: &str| {
        let (start, end) = part.split_once("..")?;
        Some(start.parse().ok()?..end.parse().ok()?)
    };
    text.split(',').filter_map(range).collect()
}

/// Returns the worker IDs that the coordinator has assigned to a process, oldest first. A process gets a new ID
/// whenever it rejoins.
pub fn worker_ids_of_process(log: &str, pid: u32) -> Vec<u64> {
    let joined = |entry: &ProcessLogEntry| entry.message() == "worker joined" && entry.number("pid") == Some(u64::from(pid));
    parse_log(log).iter().filter(|entry| joined(entry)).filter_map(|entry| entry.number("worker")).collect()
}

/// Returns whether the coordinator has logged a worker as lost or disconnected.
pub fn is_worker_lost(log: &str, worker_id: u64) -> bool {
    let loss_messages = ["worker lost", "worker disconnected"];
    parse_log(log)
        .iter()
        .any(|entry| loss_messages.contains(&entry.message().as_str()) && entry.number("worker") == Some(worker_id))
}

/// Returns the event in which a process was lost while it had unfinished shards of a training step, if there is one.
pub fn find_loss_during_training(log: &str, job: &str, pid: u32) -> Option<LoggedSchedulingEvent> {
    let worker_ids = worker_ids_of_process(log, pid);
    let concerns_process = |event: &LoggedSchedulingEvent| event.worker.is_some_and(|worker| worker_ids.contains(&worker));
    scheduling_events(log, job)
        .into_iter()
        .find(|event| event.kind == "lost" && concerns_process(event) && event.affected_training())
}

/// Returns the scheduling events of one kind for a job.
pub fn events_of_kind(log: &str, job: &str, what: &str) -> Vec<LoggedSchedulingEvent> {
    scheduling_events(log, job).into_iter().filter(|event| event.kind == what).collect()
}

/// Returns how often the coordinators have logged the success of each job, by job ID.
pub fn count_successes(log: &str) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    // The log of a long scenario is large, so only the lines that can match are parsed.
    for entry in log.lines().filter(|line| line.contains("job ended")).flat_map(parse_log) {
        if entry.message() == "job ended" && entry.text("state") == "succeeded" {
            *counts.entry(entry.text("job")).or_default() += 1;
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = r#"listening on 127.0.0.1:1
{"ts":"1","level":"INFO","message":"worker joined","worker":3,"pid":77}
{"ts":"2","level":"WARN","message":"worker 3 lost","job":"J","phase":"train","step":12,"worker":3,"shards":"4..9,12..13","what":"lost"}
{"ts":"3","level":"WARN","fields":{"message":"worker 4 lost","job":"J","phase":"profile","step":1,"worker":4,"shards":"","what":"lost"}}
"#;

    #[test]
    fn only_losses_during_training_are_found() {
        let lost = find_loss_during_training(LOG, "J", 77).unwrap();
        assert_eq!((lost.step, lost.shard_count(), lost.shards), (Some(12), 6, vec![4..9, 12..13]));
        assert_eq!(find_loss_during_training(LOG, "J", 78), None);
        assert_eq!(find_loss_during_training(LOG, "K", 77), None);
        let all = events_of_kind(LOG, "J", "lost");
        assert_eq!(all.len(), 2);
        assert!(!all[1].affected_training());
    }
}
