//! The decision whether the buckets of an output follow its [key](crate::planning::output_key).
//!
//! All rows of a key would go to one writer, so a query first counts the rows of the tables in each bucket. The counts are
//! exact, so that the decision depends only on the data.

use std::time::Duration;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::functions_aggregate::count::count_all;
use datafusion::logical_expr::{Expr, LogicalPlan};
use futures::TryStreamExt;
use sheaf_data_shards::descriptor::DatasetSource;
use sheaf_data_shards::plan::{DatasetPlan, DistributedQuery};
use sheaf_data_shards::query::QueryProgress;
use sheaf_data_storage::error::DataError;

use super::prepare::PrepareQueryOptions;
use crate::DistributedQueryRunner;
use crate::planning::output_key::{KeySource, OutputKey};
use crate::scheduler::QueryKind;

/// The factor by which a bucket may exceed the average.
const MAX_SKEW: i64 = 2;
/// A table that is this many times smaller than the other side of its join is broadcast on any cluster.
const BROADCAST_RATIO: u64 = 32;

impl DistributedQueryRunner {
    /// Returns whether the query has a key that divides its rows evenly among `2^bits` buckets.
    pub(super) async fn has_even_key(
        &self,
        (dataset_plan, query): (&DatasetPlan, &DistributedQuery),
        options: &PrepareQueryOptions,
        bits: u32,
        report: &mut (impl FnMut(QueryProgress) + Send),
    ) -> Result<bool, DataError> {
        let session = self.execution.create_session(dataset_plan.now_ns);
        let Some(key) = OutputKey::find(&query.plan(&session, &self.execution, &dataset_plan.dataset).await?) else {
            return Ok(false);
        };
        let sizes: Option<Vec<u64>> = key.sources.iter().map(|source| measure_parquet_table(dataset_plan, source)).collect();
        match sizes.as_deref() {
            Some([]) => return Ok(true),
            Some([left, right]) if *left.min(right) < left.max(right) / BROADCAST_RATIO => return Ok(false),
            Some(_) => {}
            // Counting the keys of another format would take as long as reading it.
            None => return Ok(false),
        }

        // If the worker with the counts is lost before they are read, the second attempt has replicas of them.
        let mut is_retry = false;
        let batches: Vec<RecordBatch> = loop {
            let plan_counts = |plan: LogicalPlan| count_bucket_rows(&plan, bits);
            let (context, plan, _) =
                self.plan_job_query((dataset_plan, query), options, self.initial_mode, &plan_counts, report).await?;
            let replicate_after = if is_retry { Duration::ZERO } else { self.replication.delay };
            let mut counting = self.scheduler.submit(QueryKind::Job, context, plan, &self.tracker, replicate_after).await?;
            let locations = counting.wait(|_| {}).await?;
            match async { self.read_result(locations).await?.try_collect().await }.await {
                Err(error) if !std::mem::replace(&mut is_retry, true) => tracing::info!(%error, "the keys are counted again"),
                result => break result?,
            }
        };
        let counts = || batches.iter().flat_map(|batch| batch.column(1).as_primitive::<Int64Type>().values().iter().copied());
        Ok(counts().max().unwrap_or(0) <= (MAX_SKEW * counts().sum::<i64>()) >> bits)
    }
}

/// Returns the size of a source's files in bytes, or `None` if they are not Parquet files.
fn measure_parquet_table(dataset_plan: &DatasetPlan, source: &KeySource) -> Option<u64> {
    let DatasetSource::Query(tables) = &dataset_plan.dataset.source else { return None };
    let table = tables
        .iter()
        .find(|table| table.name == source.scan.table_name.to_string() || table.name == source.scan.table_name.table())?;
    (table.csv.is_none() && table.format.is_none()).then(|| table.files.iter().map(|file| file.size).sum())
}

/// Returns the plan of each bucket's number of rows in the sources of a query's key.
fn count_bucket_rows(query: &LogicalPlan, bits: u32) -> Result<LogicalPlan> {
    let sources = OutputKey::find(query).map(|key| key.sources).unwrap_or_default();
    let (first, others) = sources.split_first().ok_or_else(|| internal_datafusion_err!("the key of an output has no source"))?;
    let mut buckets = first.plan_buckets(bits)?;
    for source in others {
        buckets = buckets.union(source.plan_buckets(bits)?.build()?)?;
    }
    let bucket = buckets.schema().columns().into_iter().map(Expr::Column);
    buckets.aggregate(bucket, [count_all()])?.build()
}
