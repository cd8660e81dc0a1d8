//! Load history: the last hour of the cluster's load and its last departures, in the leader's memory.

use std::collections::BTreeSet;

use sheaf_cluster_scheduler::id::Millis;
use sheaf_proto::v1;

use super::workloads::ActiveWorkload;
use crate::event_loop::LoadSnapshot;
use crate::monitoring::fleet_status::FleetHandle;

const HISTORY_INTERVAL: Millis = Millis(5_000);
const MAX_SAMPLES: usize = 720;
const MAX_DEPARTURES: usize = 200;

#[derive(Debug, Default)]
pub(super) struct HistoryRecorder {
    last_sample: Millis,
    /// The number of busy workers in each snapshot since then.
    busy_counts: Vec<usize>,
}

impl HistoryRecorder {
    pub fn record(&mut self, fleet: &FleetHandle, load: &LoadSnapshot, workloads: &[ActiveWorkload], now: Millis) {
        let mut status = fleet.lock();
        for departure in &load.departures {
            status.departures.push_front(departure.clone());
        }
        status.departures.truncate(MAX_DEPARTURES);
        self.busy_counts.push(workloads.iter().flat_map(|workload| &workload.workers).collect::<BTreeSet<_>>().len());
        if now.since(self.last_sample) < HISTORY_INTERVAL {
            return;
        }
        let mut sample = v1::LoadSample {
            time_ms: now.0,
            workers: load.workers.len() as u32,
            starting_workers: status.autoscaler.as_ref().map_or(0, |autoscaler| autoscaler.starting_workers),
            busy_workers: self.busy_counts.iter().sum::<usize>() as f64 / self.busy_counts.len() as f64,
            ..Default::default()
        };
        for worker in &load.workers {
            sample.threads += worker.threads;
            sample.cpu_cores += worker.cpu_cores.unwrap_or(0.0);
            sample.resident_bytes += worker.resident_bytes.unwrap_or(0);
            sample.cache_bytes += worker.cache_bytes;
            sample.rows_per_second += worker.rows_per_second;
        }
        if status.samples.len() == MAX_SAMPLES {
            status.samples.pop_front();
        }
        status.samples.push_back(sample);
        *self = Self { last_sample: now, busy_counts: Vec::new() };
    }
}
