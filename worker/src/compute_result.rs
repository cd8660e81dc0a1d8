//! The partials and timings that one `Compute` command produces.

pub(crate) mod split_partial;

use std::ops::Range;

use sheaf_cluster_runtime::memory::MemoryGrant;
use sheaf_data_storage::stores::meter::RequestCounts;
use sheaf_proto::v1;

use split_partial::SplitPartial;

/// The result of one `Compute` command.
#[derive(Debug, Default)]
pub struct ComputeResult {
    /// Partials that cover exactly the requested shards: complete, aligned blocks, or one integer sum per range. In a
    /// reduce-scatter step, these are the digests of `split_partials`.
    pub blocks: Vec<(Range<u32>, Option<Vec<u8>>)>,
    /// The partials of a reduce-scatter step, which stay on this worker.
    pub split_partials: Vec<SplitPartial>,
    /// The number of shards of the stage.
    pub shard_count: u32,
    /// The time spent reading and encoding, in nanoseconds.
    pub read_ns: u64,
    /// The time spent computing partials, in nanoseconds.
    pub compute_ns: u64,
    /// The time spent merging partials, in nanoseconds.
    pub merge_ns: u64,
    /// The number of rows processed.
    pub rows: u64,
    /// The number of input bytes read since the previous result.
    pub bytes_read: u64,
    /// The time spent fetching broadcast variables and the step input, in nanoseconds.
    pub fetch_ns: u64,
    /// The number of bytes received from other workers since the previous report.
    pub peer_bytes: u64,
    /// The requests to object stores since the previous result.
    pub store_requests: RequestCounts,
    /// The memory reservation for `blocks`, held until they are sent.
    pub grant: Option<MemoryGrant>,
}

impl ComputeResult {
    /// Returns the counts and times that are reported to the coordinator.
    pub(crate) fn timings(&self) -> v1::Spent {
        let Self { read_ns, compute_ns, merge_ns, rows, bytes_read, fetch_ns, peer_bytes, .. } = *self;
        let RequestCounts { requests: store_requests, bytes: store_bytes, rounds: store_rounds } = self.store_requests;
        v1::Spent {
            read_ns,
            compute_ns,
            merge_ns,
            rows,
            bytes_read,
            fetch_ns,
            peer_bytes,
            store_requests,
            store_bytes,
            store_rounds,
        }
    }
}
