//! The phase journal, from which a job's driver resumes after a coordinator restart or a failover.
//!
//! Each finished phase stores its result, warnings and timings as a document. The Raft log has a small one itself, and
//! the hash of any other in the store. A resumed job therefore reports the same result as an uninterrupted one.
//!
//! After an upgrade to another numeric version, the job starts again. The log cannot forget phases, so the new run takes
//! the next phase numbers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_cluster_scheduler::id::Millis;
use sheaf_cluster_scheduler::replicated_state::{CommitDecision, PhaseRecord};
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::ExecutionError;
use sheaf_numeric::version::NUMERIC_VERSION;

use crate::stages::stage_timings::StageTimings;

/// The stored document of a finished phase.
#[derive(Debug, Serialize, Deserialize)]
pub struct JournaledPhase<T> {
    /// The result of the phase. Sheaf 0.4 ignores `run`, so the key differs from its own to keep it from using the result.
    #[serde(rename = "result", alias = "value")]
    pub value: T,
    /// The run to which the phase belongs.
    #[serde(default)]
    pub run: JobRun,
    /// The warnings that the phase produced.
    pub warnings: Vec<String>,
    /// The timings of its stages, each with the name of the phase. The stored key is kept for compatibility.
    #[serde(rename = "accounts")]
    pub timings: Vec<(String, StageTimings)>,
    /// The duration of the phase.
    pub seconds: f64,
}

/// One pass through a job's phases. The default stands for Sheaf 0.4 and earlier.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    numeric_version: u32,
    first_phase: u32,
}

/// The part of a [`JournaledPhase`] that every release can read.
#[derive(Deserialize)]
struct PhaseHeader {
    #[serde(default)]
    run: JobRun,
}

/// The phases that a previous leader logged, by phase number.
#[derive(Debug, Default)]
pub struct PhaseJournal {
    phases: BTreeMap<u32, PhaseRecord>,
    /// The number of the current run's first phase.
    pub first_phase: u32,
}

impl PhaseJournal {
    /// Opens a job's journal, and begins a new run unless the last one can continue.
    pub async fn open(
        documents: &DocumentStore,
        phases: BTreeMap<u32, PhaseRecord>,
        decision: Option<&CommitDecision>,
        may_train: bool,
    ) -> Result<Self, ExecutionError> {
        let mut journal = Self { phases, first_phase: 0 };
        let Some(last) = journal.phases.values().rev().find_map(|record| record.finished.clone()) else { return Ok(journal) };
        let PhaseHeader { run } = documents.get_record(&last.document).await?;

        // A job whose model or only output is final must not produce a second one.
        let publication = journal.phases.iter().rfind(|(_, record)| record.name == "publish");
        let is_final = publication.is_some_and(|(_, record)| record.finished.is_some()) || (decision.is_some() && !may_train);
        if run.numeric_version == NUMERIC_VERSION || is_final {
            journal.first_phase = run.first_phase;
        } else if decision.is_some_and(|decision| journal.name(decision.phase) == Some("publish")) {
            return Err(ExecutionError::internal(
                "the cluster changed to another numeric version while the job was publishing its model; check `sheaf models \
                 list`, and retry the job if the model or its alias is missing",
            ));
        } else {
            journal.first_phase = journal.phases.last_key_value().map_or(0, |(number, _)| number + 1);
        }
        Ok(journal)
    }

    /// Returns the run to which new phases belong.
    pub fn current_run(&self) -> JobRun {
        JobRun { numeric_version: NUMERIC_VERSION, first_phase: self.first_phase }
    }

    /// Returns whether an earlier run was interrupted in this phase, and the phase has this name.
    pub fn was_abandoned_in(&self, phase: u32, name: &str) -> bool {
        phase < self.first_phase && self.entered_at(phase).is_some() && self.name(phase) == Some(name)
    }

    /// Returns the reference to the document of a finished phase.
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
        self.phases.range(self.first_phase..).filter(|(_, record)| record.finished.is_some()).count()
    }
}
