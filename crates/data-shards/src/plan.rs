//! Dataset plans: a dataset, and the pass or query that must run before its shards can be read.

mod distributed_query;
mod selective_filter;
pub mod single_task;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use serde::{Deserialize, Serialize};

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
    /// For a query that is read in place, the plan in which the query engine computes the same rows and row IDs. It is
    /// used if the counting pass finds that reading in place does not pay, or that a join is not a lookup.
    pub fallback: Option<Arc<DatasetPlan>>,
    /// The reason why this plan was chosen. It is empty in a fallback.
    pub rationale: PreparationRationale,
    /// Whether the query has a join, which may repeat rows. It is set only if the query engine computes them.
    pub has_join: bool,
    /// The columns whose timestamps had no time zone before they were prepared.
    pub local_times: LocalTimeColumns,
}

/// The columns of a query that have timestamps without a time zone.
#[derive(Debug, Clone, Default)]
pub struct LocalTimeColumns {
    /// The name of each column's type.
    pub types: BTreeMap<String, String>,
    /// Whether the query reads only Delta and Iceberg tables. In plain files, such as those with Spark's INT96, a timestamp
    /// without a zone may be a time in UTC.
    pub are_certain: bool,
}

/// The reason why rows are read in place or materialized.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PreparationRationale {
    /// The deciding condition, in words.
    pub reason: String,
    /// The limits that were checked, up to the first that is not met.
    pub limits: Vec<CheckedLimit>,
}

/// A measured value, and its limit for reading in place.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CheckedLimit {
    /// The name of the quantity.
    pub name: String,
    /// The measured value.
    pub value: u64,
    /// The limit.
    #[serde(flatten)]
    pub bound: LimitBound,
}

/// An inclusive bound.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitBound {
    /// A minimum.
    AtLeast(u64),
    /// A maximum.
    AtMost(u64),
}

impl DatasetPlan {
    /// Returns the number of shards, assuming that no row is filtered out.
    pub fn shard_count(&self) -> u32 {
        u32::try_from(self.rows.div_ceil(u64::from(self.dataset.shard_rows))).unwrap_or(u32::MAX)
    }

    /// Returns the plan that lists every table of the query: the fallback if there is one, and otherwise this plan.
    pub fn with_all_tables(&self) -> &Self {
        self.fallback.as_deref().unwrap_or(self)
    }
}

/// The pass that must run before the shards of a dataset can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredPass {
    /// No pass is needed: shards are read directly from the files.
    NotNeeded,
    /// The rows that pass the filter are counted per load unit, which decides whether they are materialized.
    Count,
    /// The distributed query engine computes and materializes the rows.
    Query,
}
