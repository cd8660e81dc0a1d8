//! Reproducibility invariant: every step input, stage result and job result is bit-for-bit identical to that of a
//! fault-free run.

use sheaf_cluster_scheduler::{ClusterLogEntry, JobId, JobOutcome};

use super::super::job::expected_result;
use super::super::problem::SimStageSpec;
use super::super::rng::{FNV_OFFSET_BASIS, fnv};
use super::{ReferenceModel, SimInvariant, SimObservation};

pub(super) struct Reproducibility;

fn check_job_result(job: &JobId, result: &str, reference: &ReferenceModel) -> Result<(), String> {
    let Some(spec) = reference.spec(job) else { return Err(format!("{job} ended but was never submitted")) };
    let baseline = expected_result(spec.problem);
    if baseline == result {
        Ok(())
    } else {
        Err(format!("the result of {job} is {result}, but that of the fault-free run is {baseline}"))
    }
}

fn stage_result_matches(spec: SimStageSpec, product: &str) -> bool {
    match spec.baseline() {
        Some(baseline) => baseline.result == product,
        None => format!("{:?}", (0..spec.leaf_count()).flat_map(|task| spec.output(task)).collect::<Vec<u8>>()) == product,
    }
}

impl SimInvariant for Reproducibility {
    fn name(&self) -> &'static str {
        "reproducibility"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::StepInput { stage, work, step, message } => {
                let baseline_digest = work.baseline().map(|solved| solved.step_input_digests.get(*step as usize).copied());
                if baseline_digest.is_some_and(|baseline_digest| baseline_digest != Some(fnv(FNV_OFFSET_BASIS, message))) {
                    return Err(format!("the input of {stage} step {step} differs from that of the fault-free run"));
                }
                Ok(())
            }
            SimObservation::StageResult { stage, work, result: actual } if !stage_result_matches(*work, actual) => {
                Err(format!("{stage} produced {actual}, which differs from the fault-free run"))
            }
            SimObservation::Applied {
                entry: ClusterLogEntry::JobEnded { job, outcome: JobOutcome::Succeeded { result: actual }, .. },
                ..
            } => check_job_result(job, actual, reference),
            _ => Ok(()),
        }
    }
}
