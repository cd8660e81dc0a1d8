//! The timing sections of a job result: phase durations, and the time spent by each worker and step.
//!
//! A job runs in *phases*, such as prepare, train and evaluate. A *step* is one pass of a distributed algorithm: the
//! workers compute partial results over their *shards* (fixed ranges of rows), and the results are merged.
//!
//! Field names are stable JSON keys. Keys that end in `_s` are in seconds, and `blocks` counts partial results. Maps of
//! workers are keyed by the worker's number.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::macros::result_structs;

result_structs! {
    /// The duration of one phase of a job.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct PhaseDuration {
        /// The phase's name.
        pub name: String,
        /// The elapsed time.
        pub seconds: f64,
        /// A row count from which a throughput is shown. Sheaf itself reports row counts under `work` instead.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub rows: Option<u64>,
    }

    /// The requests that a job has sent to object stores.
    #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct StoreRequests {
        /// The number of requests.
        pub requests: u64,
        /// The size of the bodies of the requests and of their responses.
        pub bytes: u64,
        /// The number of requests that the job waited for one after another.
        pub rounds: u64,
    }

    /// The work of one stage of a job's SQL query.
    #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct QueryStageMetrics {
        /// The number of the query within the job, from 1.
        pub query: u32,
        /// The number of the stage within the query.
        pub stage: u32,
        /// The number of tasks.
        pub tasks: u32,
        /// The number of rows that they produced.
        pub rows: u64,
        /// The total duration of the finished tasks.
        pub seconds: f64,
        /// The most memory that the operators of one task reserved at once.
        pub peak_memory_bytes: u64,
        /// The bytes read from the files of tables.
        pub scanned_bytes: u64,
        /// The bytes written to shuffle files for later stages.
        pub shuffled_bytes: u64,
        /// The bytes that operators spilled to disk.
        pub spilled_bytes: u64,
        /// The bytes of shuffle files that were copied to the store.
        pub replicated_bytes: u64,
        /// The operators of one task, one per line. The text may change between releases.
        pub plan: String,
    }

    /// How the workers spent their time in one phase. Times and counts are summed over all workers.
    #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct PhaseTiming {
        /// The phase's name.
        pub phase: String,
        /// The elapsed time of the phase's stages.
        pub wall_s: f64,
        /// The time spent reading and encoding rows.
        pub read_s: f64,
        /// The time spent computing.
        pub compute_s: f64,
        /// The time spent merging partial results.
        pub merge_s: f64,
        /// The time spent waiting.
        pub wait_s: f64,
        /// The number of rows processed.
        pub rows: u64,
        /// The number of bytes read.
        pub bytes_read: u64,
        /// The number of bytes sent to the coordinator.
        pub bytes_sent: u64,
        /// The number of bytes that workers sent to each other, apart from query shuffles. Older results lack it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub peer_bytes: Option<u64>,
        /// The totals over the phase's steps.
        pub steps: StepTiming,
        /// The number of rounds through the coordinator, of which one can have many steps. Older results lack it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub rounds: Option<u64>,
        /// The times and counts of each worker.
        pub workers: BTreeMap<String, WorkerTiming>,
        /// How much the workers' busy times differ. It is null if no worker took part.
        pub skew: Option<WorkerSkew>,
        /// The seconds that others waited for each straggler.
        pub waited_for: BTreeMap<String, f64>,
        /// The number of partial results from each worker that contributed any.
        pub blocks: BTreeMap<String, u64>,
        /// The number of shards processed by each of those workers.
        pub shards: BTreeMap<String, u64>,
    }

    /// How one worker spent its time in a phase.
    #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct WorkerTiming {
        /// The time spent reading and encoding rows.
        pub read_s: f64,
        /// The time spent computing.
        pub compute_s: f64,
        /// The time spent merging partial results.
        pub merge_s: f64,
        /// The time spent waiting.
        pub wait_s: f64,
        /// The number of rows processed.
        pub rows: u64,
        /// The number of bytes read.
        pub bytes_read: u64,
        /// The number of bytes sent to the coordinator.
        pub bytes_sent: u64,
        /// The number of shards processed.
        pub shards: u64,
        /// The number of partial results contributed.
        pub blocks: u64,
        /// The number of steps that the worker took part in.
        pub steps: u64,
    }

    /// The totals over the steps of a phase.
    #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
    pub struct StepTiming {
        /// The number of steps.
        pub count: u64,
        /// The elapsed time.
        pub wall_s: f64,
        /// The time spent broadcasting the state to the workers.
        pub broadcast_s: f64,
        /// The time of the busiest worker in each step.
        pub compute_s: f64,
        /// The time spent updating the state.
        pub update_s: f64,
        /// The remaining time.
        pub overhead_s: f64,
    }

    /// The distribution of the workers' busy times.
    #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
    pub struct WorkerSkew {
        /// The shortest busy time.
        pub min_s: f64,
        /// The median busy time.
        pub median_s: f64,
        /// The longest busy time.
        pub max_s: f64,
    }
}
