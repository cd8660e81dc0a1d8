//! Log parsing that verifies that an injected fault took effect. A test must fail if its fault had no effect.
//!
//! The evidence comes from the coordinator's JSON log, which is written to disk line by line and therefore survives a
//! kill.

use std::ops::Range;

use serde_json::Value;

/// One line of a process's JSON log.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry(Value);

impl Entry {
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
pub fn entries(log: &str) -> Vec<Entry> {
    log.lines().filter_map(|line| serde_json::from_str(line).ok().map(Entry)).collect()
}

/// A scheduling event that the coordinator logged for a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incident {
    /// The kind of event, such as `lost`, `joining`, `moved`, `doubled` (speculative execution), `paced` (share
    /// adjusted to the worker's throughput), `retried`, `suspected` or `leaving`.
    pub what: String,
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

impl Incident {
    /// Returns whether the event affected assigned shards during a training step.
    pub fn hit_training(&self) -> bool {
        self.phase == "train" && self.step.is_some() && !self.shards.is_empty()
    }

    /// Returns the number of affected shards.
    pub fn count(&self) -> usize {
        self.shards.iter().map(ExactSizeIterator::len).sum()
    }
}

/// Returns all scheduling events of a job, in log order.
pub fn incidents(log: &str, job: &str) -> Vec<Incident> {
    entries(log).iter().filter(|entry| entry.text("job") == job && !entry.text("what").is_empty()).map(incident).collect()
}

fn incident(entry: &Entry) -> Incident {
    Incident {
        what: entry.text("what"),
        phase: entry.text("phase"),
        step: entry.number("step"),
        worker: entry.number("worker"),
        shards: ranges(&entry.text("shards")),
        text: entry.message(),
    }
}

/// Parses a list of ranges such as `4..9,12..13`.
fn ranges(text: &str) -> Vec<Range<u32>> {
    let range = |part: &str| {
        let (start, end) = part.split_once("..")?;
        Some(start.parse().ok()?..end.parse().ok()?)
    };
    text.split(',').filter_map(range).collect()
}

/// Returns the worker IDs that the coordinator has assigned to a process, oldest first. A process gets a new ID
/// whenever it rejoins.
pub fn numbers_of(log: &str, pid: u32) -> Vec<u64> {
    let joined = |entry: &Entry| entry.message() == "worker joined" && entry.number("pid") == Some(u64::from(pid));
    entries(log).iter().filter(|entry| joined(entry)).filter_map(|entry| entry.number("worker")).collect()
}

/// Returns whether the coordinator has logged a worker as lost or disconnected.
pub fn is_gone(log: &str, number: u64) -> bool {
    let gone = ["worker lost", "worker disconnected"];
    entries(log).iter().any(|entry| gone.contains(&entry.message().as_str()) && entry.number("worker") == Some(number))
}

/// Returns the event in which a process was lost while it had unfinished shards of a training step, if there is one.
pub fn lost_busy(log: &str, job: &str, pid: u32) -> Option<Incident> {
    let numbers = numbers_of(log, pid);
    let about = |incident: &Incident| incident.worker.is_some_and(|worker| numbers.contains(&worker));
    incidents(log, job).into_iter().find(|incident| incident.what == "lost" && about(incident) && incident.hit_training())
}

/// Returns the scheduling events of one kind for a job.
pub fn of_kind(log: &str, job: &str, what: &str) -> Vec<Incident> {
    incidents(log, job).into_iter().filter(|incident| incident.what == what).collect()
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
    fn a_loss_in_training_is_found_and_another_is_not() {
        let lost = lost_busy(LOG, "J", 77).unwrap();
        assert_eq!((lost.step, lost.count(), lost.shards), (Some(12), 6, vec![4..9, 12..13]));
        assert_eq!(lost_busy(LOG, "J", 78), None);
        assert_eq!(lost_busy(LOG, "K", 77), None);
        let all = of_kind(LOG, "J", "lost");
        assert_eq!(all.len(), 2);
        assert!(!all[1].hit_training());
    }
}
