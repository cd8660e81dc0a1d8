//! Summarizes stage timings by phase, for a job's JSON result and for the status of a running job. The JSON key of the
//! summary is `work`.

use std::collections::BTreeMap;

use sheaf_model_registry::job_result::{PhaseDuration, PhaseTiming, StepTiming, WorkerSkew, WorkerTiming};

use crate::stages::stage_timings::{StageTimings, StepTotals, WorkerStageTimings};

/// Returns the finished phases and their durations, for the job result.
pub fn list_phases(phase_seconds: &[(String, f64)]) -> Vec<PhaseDuration> {
    phase_seconds.iter().map(|(name, seconds)| PhaseDuration { name: name.clone(), seconds: *seconds, rows: None }).collect()
}

/// Returns one entry per phase, in execution order.
pub fn summarize_timings(timings: &[(String, StageTimings)]) -> Vec<PhaseTiming> {
    let mut phases: Vec<(&str, StageTimings)> = Vec::new();
    for (phase, stage_timings) in timings {
        match phases.last_mut() {
            Some((last, sum)) if *last == phase => sum.add(stage_timings),
            _ => phases.push((phase, stage_timings.clone())),
        }
    }
    phases.iter().map(|(phase, stage_timings)| summarize_phase(phase, stage_timings)).collect()
}

/// Summarizes a phase: totals, per-worker timings, skew, stragglers and the breakdown of step time.
fn summarize_phase(phase: &str, timings: &StageTimings) -> PhaseTiming {
    let sum = |field: fn(&WorkerStageTimings) -> u64| timings.workers.values().map(field).sum::<u64>();
    // A block is a merged partial result for a range of shards. Only workers that sent at least one are listed.
    let per_contributor = |field: fn(&WorkerStageTimings) -> u64| -> BTreeMap<String, u64> {
        timings.workers.iter().filter(|(_, w)| w.blocks > 0).map(|(worker, w)| (worker.to_string(), field(w))).collect()
    };
    let workers = timings.workers.iter().map(|(worker, w)| (worker.to_string(), summarize_worker(w))).collect();
    let waited_for = timings.straggler_delay_ns.iter().map(|(worker, ns)| (worker.to_string(), seconds(*ns))).collect();
    PhaseTiming {
        phase: phase.to_owned(),
        wall_s: seconds(timings.wall_ns),
        read_s: seconds(sum(|w| w.read_ns)),
        compute_s: seconds(sum(|w| w.compute_ns)),
        merge_s: seconds(sum(|w| w.merge_ns)),
        wait_s: seconds(sum(|w| w.wait_ns)),
        rows: sum(|w| w.rows),
        bytes_read: sum(|w| w.bytes_read),
        bytes_sent: sum(|w| w.bytes_sent),
        peer_bytes: Some(timings.peer_bytes),
        steps: summarize_steps(&timings.steps),
        rounds: Some(timings.rounds),
        workers,
        skew: skew(timings),
        waited_for,
        blocks: per_contributor(|w| w.blocks),
        shards: per_contributor(|w| w.shards),
    }
}

fn summarize_worker(worker: &WorkerStageTimings) -> WorkerTiming {
    WorkerTiming {
        read_s: seconds(worker.read_ns),
        compute_s: seconds(worker.compute_ns),
        merge_s: seconds(worker.merge_ns),
        wait_s: seconds(worker.wait_ns),
        rows: worker.rows,
        bytes_read: worker.bytes_read,
        bytes_sent: worker.bytes_sent,
        shards: worker.shards,
        blocks: worker.blocks,
        steps: worker.steps,
    }
}

fn summarize_steps(steps: &StepTotals) -> StepTiming {
    StepTiming {
        count: steps.count,
        wall_s: seconds(steps.wall_ns),
        broadcast_s: seconds(steps.broadcast_ns),
        compute_s: seconds(steps.compute_ns),
        update_s: seconds(steps.update_ns),
        overhead_s: seconds(steps.overhead_ns),
    }
}

/// Returns the minimum, median and maximum busy time of the workers.
fn skew(timings: &StageTimings) -> Option<WorkerSkew> {
    let mut busy_times: Vec<u64> = timings.workers.values().map(WorkerStageTimings::busy_ns).collect();
    busy_times.sort_unstable();
    match (busy_times.first(), busy_times.get(busy_times.len() / 2), busy_times.last()) {
        (Some(min), Some(median), Some(max)) => {
            Some(WorkerSkew { min_s: seconds(*min), median_s: seconds(*median), max_s: seconds(*max) })
        }
        _ => None,
    }
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use serde_json::json;

    use super::*;

    fn timings_for_worker(worker: u64, compute_ns: u64) -> StageTimings {
        let mut timings = StageTimings { wall_ns: 2_000_000_000, ..StageTimings::default() };
        let worker_timings =
            WorkerStageTimings { compute_ns, wait_ns: 500_000_000, rows: 10, blocks: 1, shards: 2, ..Default::default() };
        timings.workers.insert(worker, worker_timings);
        timings
    }

    #[test]
    fn stages_of_one_phase_are_one_entry() {
        let stages = [
            ("profile", timings_for_worker(1, 1)),
            ("train", timings_for_worker(1, 1_000_000_000)),
            ("train", timings_for_worker(2, 3_000_000_000)),
        ];
        let phases = summarize_timings(&stages.map(|(phase, timings)| (phase.to_owned(), timings)));
        assert_eq!(phases.len(), 2);
        let train = json!(phases[1]);
        assert_eq!((train["phase"].as_str(), train["wall_s"].as_f64()), (Some("train"), Some(4.0)));
        assert_eq!((train["compute_s"].as_f64(), train["wait_s"].as_f64()), (Some(4.0), Some(1.0)));
        assert_eq!(train["workers"]["2"]["compute_s"].as_f64().unwrap(), 3.0);
        assert_eq!(train["shards"], json!({"1": 2, "2": 2}));
        assert_eq!(train["skew"], json!({"min_s": 1.0, "median_s": 3.0, "max_s": 3.0}));
        assert_eq!(summarize_phase("plan", &StageTimings::default()).skew, None);
    }
}
