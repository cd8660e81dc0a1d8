//! Exactly-once invariant: every step includes each shard exactly once, both in the scheduler's commands and in the
//! aggregator's merges.

use std::collections::BTreeMap;

use sheaf_cluster_scheduler::exchange::ExchangeMessage;
use sheaf_cluster_scheduler::step_loop::StepLoopCommand;
use sheaf_cluster_scheduler::{SchedulerCommand, StageId};

use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct ExactSteps {
    /// For each stage, the current step and the number of times that each shard was merged.
    merged: BTreeMap<StageId, (u64, BTreeMap<u32, u32>)>,
}

impl ExactSteps {
    fn check_command(command: &SchedulerCommand, reference: &ReferenceModel) -> Result<(), String> {
        match command {
            SchedulerCommand::Accept { stage, step, block } => {
                let Some(current) = reference.leases().step(stage, *step) else {
                    return Err(format!("{stage} is not at step {step}"));
                };
                let range = block.range(current.counts.len() as u32);
                match range.clone().find(|shard| current.counts[*shard as usize] > 0) {
                    Some(shard) => Err(format!("shard {shard} of {stage} step {step} was accepted twice")),
                    None if range.is_empty() => Err(format!("{block:?} of {stage} covers no shards")),
                    None => Ok(()),
                }
            }
            SchedulerCommand::CompleteStep { stage, step } => match reference.leases().step(stage, *step) {
                Some(current) if current.complete => Err(format!("{stage} step {step} was completed twice")),
                Some(current) if current.counts.iter().any(|count| *count != 1) => {
                    Err(format!("{stage} step {step} was completed with the per-shard counts {:?}", current.counts))
                }
                Some(_) => Ok(()),
                None => Err(format!("{stage} is not at step {step}")),
            },
            SchedulerCommand::StepLoop(ExchangeMessage { stage, body: StepLoopCommand::Start { members, .. }, .. }) => {
                let leases = reference.leases();
                let live_members = members.iter().filter(|(worker, _)| leases.alive.contains(worker));
                let mut shards: Vec<u32> = live_members.flat_map(|(_, ranges)| ranges.iter().cloned().flatten()).collect();
                shards.sort_unstable();
                match leases.stages.get(stage) {
                    Some(open) if shards.iter().copied().eq(0..open.plan.shards) => Ok(()),
                    _ => Err(format!("the live members of a loop of {stage} have the shards {shards:?}")),
                }
            }
            _ => Ok(()),
        }
    }
}

impl SimInvariant for ExactSteps {
    fn name(&self) -> &'static str {
        "exact steps"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Command { command, .. } => return Self::check_command(command, reference),
            SimObservation::Merged { stage, step, range } => {
                let (current_step, counts) = self.merged.entry((*stage).clone()).or_default();
                if current_step != step {
                    (*current_step, *counts) = (*step, BTreeMap::new());
                }
                for shard in range.clone() {
                    let count = counts.entry(shard).or_default();
                    *count += 1;
                    if *count > 1 {
                        return Err(format!("shard {shard} of {stage} was merged twice into step {step}"));
                    }
                }
            }
            SimObservation::StepTotaled { stage, step, shards } => {
                let merged = self
                    .merged
                    .get(*stage)
                    .filter(|(current_step, _)| current_step == step)
                    .map_or(0, |(_, counts)| counts.len());
                if merged != *shards as usize {
                    return Err(format!("{stage} step {step} was totaled with {merged} of {shards} shards"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
