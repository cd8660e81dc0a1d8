//! Diagnostics for users: writes scheduling events to the job log, and adds the data location to job failures.

use sheaf_cluster::durable::FailKind;
use sheaf_cluster::id::{JobId, Stage};
use sheaf_cluster::{Note, What};
use sheaf_proto::v1::{self, watch_job_response::Event as Watch};
use sheaf_records::fault::{Fault, Kind};
use tracing::{info, warn};

use super::EventLoop;
use crate::context::now;

/// A line of a job's log.
struct Line {
    trouble: bool,
    what: &'static str,
    text: String,
    phase: String,
    step: Option<u64>,
    worker: Option<u64>,
    /// The affected shard ranges, such as `4..9,12..13`.
    shards: String,
}

impl EventLoop {
    /// Appends the file and rows of the failing shard to a message.
    pub(super) fn with_place(&self, message: String, shard: Option<(Stage, u32)>) -> String {
        let place = shard.and_then(|(stage, shard)| Some(self.stages.get(&stage)?.opening.subject.place(shard)));
        match place.filter(|place| !place.is_empty()) {
            Some(place) => format!("{message} ({place})"),
            None => message,
        }
    }

    /// Records a scheduling event in the job log and the metrics.
    pub(super) fn note(&mut self, note: Note) {
        let Note { stage, step, worker, shards, what, text } = note;
        if what == What::SetAside
            && let Some(entry) = worker.and_then(|worker| self.workers.get_mut(&worker))
        {
            entry.summary.trouble.clone_from(&text);
        }
        let phase = self.stages.get(&stage).map(|entry| entry.opening.phase.clone()).unwrap_or_default();
        let (step, worker) = (step.map(|step| step.0), worker.map(|worker| worker.0));
        self.metrics.note(what.name(), shards.iter().map(|r| r.len() as u64).sum());
        let shards = shards.iter().map(|r| format!("{}..{}", r.start, r.end)).collect::<Vec<_>>().join(",");
        self.log(&stage.job, &Line { trouble: what.is_trouble(), what: what.name(), text, phase, step, worker, shards });
    }

    /// Writes a line to both the job log and the process log.
    fn log(&self, job: &JobId, line: &Line) {
        let Line { trouble, what, text, phase, step, worker, shards } = line;
        match trouble {
            true => warn!(%job, phase, step, worker, shards, what, "{text}"),
            false => info!(%job, phase, step, worker, shards, what, "{text}"),
        }
        let level = if *trouble { "warn" } else { "info" }.to_owned();
        let (time_ms, phase, text) = (now().0, phase.clone(), text.clone());
        self.feeds.of(job).send(Watch::Log(v1::LogLine { time_ms, level, phase, step: *step, worker: *worker, text }));
    }

    /// Builds the error of a failed job. It keeps the kind that the worker reported, because the scheduler only knows
    /// the message.
    pub(super) fn fault_of(&self, job: &JobId, kind: FailKind, message: String) -> Fault {
        let own = self.stages.iter().filter(|(stage, _)| stage.job == *job).find_map(|(_, entry)| entry.fault.as_ref());
        let kind = match (kind, own) {
            (FailKind::Data | FailKind::Input | FailKind::Job, Some(fault)) => fault.kind,
            (FailKind::Job, None) => Kind::Job,
            (FailKind::Input | FailKind::Data, None) => Kind::Data,
            (FailKind::Limit, _) => Kind::Limit,
            (FailKind::Deadline, _) => Kind::Deadline,
            (FailKind::Internal, _) => Kind::Internal,
        };
        Fault::new(kind, message)
    }
}
