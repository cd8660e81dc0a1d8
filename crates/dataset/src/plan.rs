//! Dataset plans: a dataset, and the pass or query that must run before its shards can be read.

mod distributed_query;
mod selective_filter;
pub mod single_task;

use std::sync::Arc;

use arrow::datatypes::SchemaRef;

pub use self::distributed_query::DistributedQuery;
pub use self::single_task::SingleTaskPlan;
use crate::Dataset;

/// The plan for a job's prepared dataset.
#[derive(Debug, Clone)]
pub struct DatasetPlan {
    /// Prepared columns.
    pub schema: SchemaRef,
    /// The dataset. Its row counts do not reflect filters until `required_pass` has been carried out.
    pub dataset: Dataset,
    /// Number of rows before filters. It is 0 (unknown) for a query that is not row-wise.
    pub rows: u64,
    /// The pass that must run before shards can be read.
    pub required_pass: RequiredPass,
    /// A human-readable description of the plan.
    pub explain: String,
    /// Warnings for the user.
    pub warnings: Vec<String>,
    /// The job's timestamp, in nanoseconds since the Unix epoch.
    pub now_ns: i64,
    /// The query, if the distributed query engine computes the rows.
    pub distributed_query: Option<Arc<DistributedQuery>>,
}

impl DatasetPlan {
    /// Returns the number of shards, assuming that no row is filtered out.
    pub fn shard_count(&self) -> u32 {
        u32::try_from(self.rows.div_ceil(u64::from(self.dataset.shard_rows))).unwrap_or(u32::MAX)
    }
}

/// The pass that must run before the shards of a dataset can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredPass {
    /// No pass is needed: shards are read directly from the files.
    NotNeeded,
    /// The rows that pass the filter are counted per load unit (see [`Dataset::with_counts`]).
    Count,
    /// The rows are materialized: written once, in order, to files in the job's directory.
    Materialize,
    /// The distributed query engine computes and materializes the rows.
    Query,
}
