//! `EXPLAIN` and `EXPLAIN ANALYZE`: statements whose result describes a query.

use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray};
use datafusion::common::human_readable_size;
use sheaf_data_shards::query::{DISPLAY_TEXT_KEY, QueryProgress, QueryRequest, QueryRows, QueryRunner};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::meter::RequestCounts;
use tokio::sync::watch;

use crate::DistributedQueryRunner;
use crate::protocol::stage_metrics::COUNTER_NAMES;
use crate::scheduler::progress::QueryStageProgress;

/// The keywords before a query that ask for a description instead of its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExplainMode {
    /// `EXPLAIN`: the plan, without running it.
    Plan,
    /// `EXPLAIN ANALYZE`: the metrics of each stage of a complete run.
    Analyze,
}

impl DistributedQueryRunner {
    /// Returns the result of `EXPLAIN` or `EXPLAIN ANALYZE` for a query.
    pub async fn run_explain(
        &self,
        mode: ExplainMode,
        request: QueryRequest,
        progress: watch::Sender<QueryProgress>,
    ) -> Result<QueryRows, DataError> {
        // The limit applies to the rows of the description.
        let request = QueryRequest { row_limit: None, ..request };
        if mode == ExplainMode::Plan {
            let plan = self.explain(request).await?;
            return to_result(vec![("plan", Arc::new(StringArray::from(vec![plan.as_str()])))], plan, Vec::new());
        }

        let mut result = self.run(request, progress).await?;
        while result.next().await?.is_some() {}
        let mut stages = self.tracker.snapshot().stages;
        // The requests of planning precede those of the first stage.
        if let Some(first) = stages.first_mut() {
            first.metrics.store_requests.add_later(self.execution.stores.meter().read());
        }
        let paragraphs: Vec<String> = stages.iter().map(describe_stage).collect();
        to_result(to_columns(&stages), paragraphs.join("\n\n"), result.warnings)
    }
}

fn to_columns(stages: &[QueryStageProgress]) -> Vec<(&'static str, ArrayRef)> {
    let integers = |value: &dyn Fn(&QueryStageProgress) -> u64| -> ArrayRef {
        Arc::new(Int64Array::from_iter_values(stages.iter().map(|stage| value(stage) as i64)))
    };
    let mut columns = vec![
        ("stage", integers(&|stage| stage.stage.into())),
        ("tasks", integers(&|stage| stage.tasks.into())),
        ("rows", integers(&|stage| stage.rows)),
        ("seconds", Arc::new(Float64Array::from_iter_values(stages.iter().map(QueryStageProgress::seconds)))),
    ];
    for (index, name) in COUNTER_NAMES.into_iter().enumerate() {
        columns.push((name, integers(&|stage| stage.metrics.to_array()[index])));
    }
    columns.push(("plan", Arc::new(StringArray::from_iter_values(stages.iter().map(|stage| &stage.metrics.plan)))));
    columns
}

fn describe_stage(progress: &QueryStageProgress) -> String {
    let QueryStageProgress { stage, tasks, rows, metrics, .. } = progress;
    let [memory, scanned, shuffled, spilled, replicated, _, store_bytes, _] =
        metrics.to_array().map(|bytes| human_readable_size(bytes as usize));
    let store = match metrics.store_requests {
        RequestCounts { requests: 0, .. } => String::new(),
        RequestCounts { requests, rounds, .. } => {
            format!("store requests {requests}, rounds {rounds}, transferred {store_bytes}\n")
        }
    };
    format!(
        "Stage {stage}: tasks {tasks}, rows {rows}, time {:.3} s, peak memory {memory}\n\
         scanned {scanned}, shuffled {shuffled}, spilled {spilled}, replicated {replicated}\n{store}  {}",
        progress.seconds(),
        metrics.plan.replace('\n', "\n  ")
    )
}

/// Returns a result of one batch, which a terminal shows as `text`.
fn to_result(columns: Vec<(&str, ArrayRef)>, text: String, warnings: Vec<String>) -> Result<QueryRows, DataError> {
    let mut batch = RecordBatch::try_from_iter(columns).map_err(|e| DataError::internal("explain", e))?;
    batch.schema_metadata_mut().insert(DISPLAY_TEXT_KEY.to_owned(), text);
    Ok(QueryRows { schema: batch.schema(), rows: Box::pin(futures::stream::iter([Ok(batch)])), warnings })
}
