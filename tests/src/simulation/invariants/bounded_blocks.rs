//! Invariant: leases are not fragmented.
//!
//! At the start of a step, each worker gets one assignment. The ranges of every assignment are ascending and not
//! adjacent, so a range of `n` shards needs at most `2 log2 n` blocks of the reduction tree.

use std::collections::BTreeSet;

use sheaf_cluster_scheduler::coverage::covering_blocks;
use sheaf_cluster_scheduler::{SchedulerCommand, SchedulerEvent, StageId, WorkerId};

use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct BoundedBlocks {
    assigned: BTreeSet<(WorkerId, StageId)>,
}

impl SimInvariant for BoundedBlocks {
    fn name(&self) -> &'static str {
        "bounded blocks"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        let (worker, stage, ranges, is_step_start) = match observation {
            SimObservation::Event { .. } => {
                self.assigned.clear();
                return Ok(());
            }
            SimObservation::Command { event, command: SchedulerCommand::Compute { worker, stage, ranges, .. } } => {
                (worker, stage, ranges, matches!(event, SchedulerEvent::StepReady { .. }))
            }
            _ => return Ok(()),
        };
        if !self.assigned.insert((*worker, stage.clone())) && is_step_start {
            return Err(format!("worker {worker} received two assignments for {stage} at the start of a step"));
        }
        if let Some(pair) = ranges.windows(2).find(|pair| pair[0].end >= pair[1].start) {
            return Err(format!("an assignment for {stage} has the ranges {pair:?}, which are adjacent or not ascending"));
        }
        let Some(open) = reference.leases().stages.get(stage) else { return Ok(()) };
        let shards = open.plan.shards;
        let height = u64::from(shards.max(1)).next_power_of_two().trailing_zeros() as usize;
        let blocks: usize = ranges.iter().map(|range| covering_blocks(range.clone(), shards).len()).sum();
        let bound = ranges.len() * (2 * height).max(1);
        if blocks > bound {
            return Err(format!("worker {worker} was assigned {blocks} blocks of {stage} in {} ranges", ranges.len()));
        }
        Ok(())
    }
}
