//! Invariant: no leader destroys a file that a job may still need.
//!
//! Until a job's end is committed, nobody cleans up its files, deletes the checkpoint that the log points to, or
//! overwrites or deletes a file that a later leader wrote.

use std::collections::BTreeMap;

use sheaf_cluster_scheduler::{CheckpointLocation, JobId, JobRecord, Term};

use super::super::store::StoreWrite;
use super::super::trace_format::format_write;
use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct IntactFiles {
    /// The epoch that last wrote each file.
    writers: BTreeMap<(JobId, String), Term>,
}

impl IntactFiles {
    fn check_write(&mut self, write: &StoreWrite, epoch: Term, reference: &ReferenceModel) -> Result<(), String> {
        let find_unfinished = |job: &JobId| reference.committed.jobs.get(job).filter(|record| !record.has_ended());
        let previous_writer = match write {
            StoreWrite::DeleteAllFiles { job } if find_unfinished(job).is_some() => {
                return Err("the end of the job is not committed".to_owned());
            }
            StoreWrite::PutFile { job, name, .. } if find_unfinished(job).is_some() => {
                self.writers.insert((job.clone(), name.clone()), epoch)
            }
            StoreWrite::DeleteFile { job, name } => match find_unfinished(job) {
                Some(record) if points_to(record, name) => return Err("the log points to this checkpoint".to_owned()),
                Some(_) => self.writers.remove(&(job.clone(), name.clone())),
                None => None,
            },
            _ => None,
        };
        match previous_writer {
            Some(writer) if writer > epoch => Err(format!("the leader of epoch {writer} wrote this file")),
            _ => Ok(()),
        }
    }
}

fn points_to(record: &JobRecord, name: &str) -> bool {
    record.checkpoints.values().any(|saved| matches!(&saved.state, CheckpointLocation::Object { hash, .. } if hash == name))
}

impl SimInvariant for IntactFiles {
    fn name(&self) -> &'static str {
        "intact files"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        let SimObservation::StoreChanged { write, epoch } = observation else { return Ok(()) };
        self.check_write(write, *epoch, reference)
            .map_err(|reason| format!("the store applied `{}` from epoch {epoch}, but {reason}", format_write(write)))
    }
}
