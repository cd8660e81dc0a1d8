//! The phase journal, from which a job's driver resumes after a coordinator restart or a failover.
//!
//! Each finished phase stores its result, warnings and timings as a document in the store, and the Raft log records the
//! document's hash. A resumed job therefore reports the same result as an uninterrupted one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_cluster::id::Millis;
use sheaf_cluster::replicated_state::PhaseRecord;

use crate::stage_timings::StageTimings;

/// The stored document of a finished phase.
#[derive(Debug, Serialize, Deserialize)]
pub struct JournaledPhase<T> {
    /// The result of the phase.
    pub value: T,
    /// The warnings that the phase produced.
    pub warnings: Vec<String>,
    /// The timings of its stages, each with the name of the phase. The stored key is kept for compatibility.
    #[serde(rename = "accounts")]
    pub timings: Vec<(String, StageTimings)>,
    /// The duration of the phase.
    pub seconds: f64,
}

/// The phases that a previous leader logged, by phase number.
#[derive(Debug, Default)]
pub struct PhaseJournal {
    phases: BTreeMap<u32, PhaseRecord>,
}

impl PhaseJournal {
    /// Creates a journal from a job's phase records.
    pub fn new(phases: BTreeMap<u32, PhaseRecord>) -> Self {
        Self { phases }
    }

    /// Returns the document hash of a finished phase.
    pub fn document(&self, phase: u32) -> Option<&String> {
        self.phases.get(&phase)?.finished.as_ref().map(|finished| &finished.document)
    }

    /// Returns the name of a phase that has been entered.
    pub fn name(&self, phase: u32) -> Option<&str> {
        self.phases.get(&phase).map(|record| record.name.as_str())
    }

    /// Returns the start time of a phase that was entered but has not finished.
    pub fn entered_at(&self, phase: u32) -> Option<Millis> {
        self.phases.get(&phase).filter(|record| record.finished.is_none()).map(|record| record.entered)
    }

    /// Returns the number of finished phases.
    pub fn count_finished(&self) -> usize {
        self.phases.values().filter(|record| record.finished.is_some()).count()
    }
}
