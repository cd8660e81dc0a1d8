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
    /// For a query that is read in place, the plan in which the query engine computes the same rows and row IDs. It is
    /// used if the counting pass finds that reading in place does not pay, or that a join is not a lookup.
    pub fallback: Option<Arc<DatasetPlan>>,
}

/// The next step for a filtered dataset once its rows have been counted.
#[derive(Debug, Clone)]
pub enum CountOutcome {
    /// Shards can be read directly from the source files.
    Ready(Dataset),
    /// The filter retains less than an eighth of the rows, so they are materialized first.
    Materialize(Dataset),
    /// The query engine must run this plan instead.
    Query(Arc<DatasetPlan>),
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

    /// Decides how to continue, given the number of rows that pass the filter in each load unit. A count is `None` if
    /// the key of a lookup is not unique.
    pub fn apply_counts(&self, counts: Vec<Option<u64>>) -> CountOutcome {
        let has_repeated_key = counts.contains(&None);
        let dataset = self.dataset.clone().with_counts(counts.into_iter().map(Option::unwrap_or_default).collect());
        let is_selective = |source_rows: u64| dataset.rows().saturating_mul(8) < source_rows;
        let Some(fallback) = &self.fallback else {
            // Materializing changes the row IDs of a flat Parquet table, so its rule must stay as it was released.
            return if is_selective(dataset.source_rows()) {
                CountOutcome::Materialize(dataset)
            } else {
                CountOutcome::Ready(dataset)
            };
        };
        // Load units without a matching row, such as those of other partitions, are never read again.
        let read_rows = dataset.units.iter().filter(|unit| unit.rows > 0).map(|unit| unit.source_rows).sum();
        match has_repeated_key || dataset.rows() == 0 || is_selective(read_rows) {
            true => CountOutcome::Query(Arc::clone(fallback)),
            false => CountOutcome::Ready(dataset),
        }
    }
}

/// The pass that must run before the shards of a dataset can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredPass {
    /// No pass is needed: shards are read directly from the files.
    NotNeeded,
    /// The rows that pass the filter are counted per load unit (see [`DatasetPlan::apply_counts`]).
    Count,
    /// The rows are materialized: written once, in order, to files in the job's directory.
    Materialize,
    /// The distributed query engine computes and materializes the rows.
    Query,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::descriptor::tests::dataset;

    fn plan(unit_rows: &[u64], fallback: Option<DatasetPlan>) -> DatasetPlan {
        let dataset = dataset(unit_rows, 10);
        DatasetPlan {
            schema: dataset.schema(),
            rows: dataset.rows(),
            dataset,
            required_pass: RequiredPass::Count,
            explain: String::new(),
            warnings: Vec::new(),
            now_ns: 0,
            distributed_query: None,
            fallback: fallback.map(Arc::new),
        }
    }

    #[test]
    fn filter_retaining_less_than_an_eighth_is_materialized() {
        assert!(matches!(plan(&[80, 80], None).apply_counts(vec![Some(20), Some(0)]), CountOutcome::Ready(_)));
        assert!(matches!(plan(&[80, 80], None).apply_counts(vec![Some(19), Some(0)]), CountOutcome::Materialize(_)));
        assert!(matches!(plan(&[3], None).apply_counts(vec![Some(0)]), CountOutcome::Materialize(_)));
    }

    #[test]
    fn empty_load_units_do_not_count_against_reading_in_place() {
        let in_place = plan(&[80, 80], Some(plan(&[], None)));
        assert!(matches!(in_place.apply_counts(vec![Some(10), Some(0)]), CountOutcome::Ready(_)));
        assert!(matches!(in_place.apply_counts(vec![Some(10), Some(1)]), CountOutcome::Query(_)));
        assert!(matches!(in_place.apply_counts(vec![Some(0), Some(0)]), CountOutcome::Query(_)));
    }
}
