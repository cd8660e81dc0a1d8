//! The operators that compute and apply key summaries.

use std::fmt;
use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_err};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use sheaf_sql_core::unary;
use sheaf_sql_core::unary::unknown_partitioning;
use sheaf_sql_operators::shuffle::key_summaries::{self, KeySummary, SummaryUse};
use tokio::sync::OnceCell;

type PlanRef = Arc<dyn ExecutionPlan>;

fn create_properties(input: &PlanRef, schema: SchemaRef) -> Arc<PlanProperties> {
    let current = input.properties();
    Arc::new(PlanProperties::new(
        EquivalenceProperties::new(schema),
        unknown_partitioning(input),
        current.emission_type,
        current.boundedness,
    ))
}

/// Summarizes each partition of its input.
#[derive(Debug)]
pub(crate) struct SummarizeExec {
    input: PlanRef,
    pub(crate) summary: KeySummary,
    properties: Arc<PlanProperties>,
}

impl SummarizeExec {
    pub(crate) fn new(input: PlanRef, summary: KeySummary) -> Self {
        let schema = match summary {
            KeySummary::BloomFilter { .. } => Arc::new(Schema::new(vec![Field::new("bloom_filter", DataType::UInt64, false)])),
            KeySummary::Sample { .. } => input.schema(),
        };
        Self { properties: create_properties(&input, schema), input, summary }
    }

    fn with_input(&self, input: PlanRef) -> Result<Self> {
        Ok(Self::new(input, self.summary))
    }
}

impl DisplayAs for SummarizeExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.summary {
            KeySummary::BloomFilter { keys } => write!(f, "SummarizeExec: Bloom filter of {keys} keys"),
            KeySummary::Sample { step } => write!(f, "SummarizeExec: sample of one row in {step}"),
        }
    }
}

impl ExecutionPlan for SummarizeExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = self.input.execute(partition, Arc::clone(&context))?;
        let batches = match self.summary {
            KeySummary::BloomFilter { keys } => {
                let reservation = MemoryConsumer::new(self.name()).register(context.memory_pool());
                stream::once(key_summaries::build_bloom_filter(input, keys, self.schema(), reservation)).boxed()
            }
            KeySummary::Sample { step } => {
                let mut position = 0;
                input.map(move |batch| key_summaries::sample_rows(&batch?, step, &mut position)).boxed()
            }
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

/// A summary that is ready to be applied.
#[derive(Debug)]
struct LoadedSummary {
    /// The words of a Bloom filter, or the bounds of the ranges.
    values: RecordBatch,
    /// The label of each range.
    labels: Vec<u32>,
    _reservation: MemoryReservation,
}

/// Applies a broadcast summary, its first input, to the rows of its second input, and removes their key columns.
#[derive(Debug, Clone)]
pub(crate) struct ApplySummaryExec {
    summary: PlanRef,
    input: PlanRef,
    pub(crate) usage: SummaryUse,
    /// The number of input columns before the keys.
    columns: usize,
    /// The partitions of a task share one copy.
    loaded: Arc<OnceCell<Arc<LoadedSummary>>>,
    properties: Arc<PlanProperties>,
}

impl ApplySummaryExec {
    pub(crate) fn new(summary: PlanRef, input: PlanRef, usage: SummaryUse) -> Self {
        let (keys, label) = match &usage {
            SummaryUse::BloomFilter { keys } => (*keys, None),
            SummaryUse::Ranges { order, .. } => (order.len(), Some(Arc::new(Field::new("__range", DataType::UInt32, false)))),
        };
        let schema = input.schema();
        let columns = schema.fields().len() - keys;
        let fields: Vec<_> = schema.fields().iter().take(columns).cloned().chain(label).collect();
        let properties = create_properties(&input, Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone())));
        Self { summary, input, usage, columns, loaded: Arc::default(), properties }
    }

    async fn load(&self, context: &Arc<TaskContext>) -> Result<Arc<LoadedSummary>> {
        let batches: Vec<RecordBatch> = self.summary.execute(0, Arc::clone(context))?.try_collect().await?;
        let mut values = concat_batches(&self.summary.schema(), &batches)?;
        let mut labels = Vec::new();
        if let SummaryUse::Ranges { order, ranges } = &self.usage {
            values = key_summaries::find_bounds(values, order, *ranges)?;
            labels = key_summaries::find_partition_labels(*ranges)?;
        }
        let reservation = MemoryConsumer::new(self.name()).register(context.memory_pool());
        reservation.try_grow(values.get_array_memory_size())?;
        Ok(Arc::new(LoadedSummary { values, labels, _reservation: reservation }))
    }

    fn apply(&self, loaded: &LoadedSummary, batch: &RecordBatch) -> Result<RecordBatch> {
        let (columns, keys) = batch.columns().split_at(self.columns);
        let mut columns = columns.to_vec();
        match &self.usage {
            SummaryUse::BloomFilter { .. } => {
                let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
                key_summaries::apply_bloom_filter(
                    &loaded.values,
                    keys,
                    RecordBatch::try_new_with_options(self.schema(), columns, &options)?,
                )
            }
            SummaryUse::Ranges { order, .. } => {
                columns.push(key_summaries::label_ranges(&loaded.values, keys, order, &loaded.labels)?);
                Ok(RecordBatch::try_new(self.schema(), columns)?)
            }
        }
    }
}

impl DisplayAs for ApplySummaryExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.usage {
            SummaryUse::BloomFilter { .. } => f.write_str("ApplySummaryExec: Bloom filter"),
            SummaryUse::Ranges { ranges, .. } => write!(f, "ApplySummaryExec: {ranges} ranges"),
        }
    }
}

impl ExecutionPlan for ApplySummaryExec {
    fn name(&self) -> &str {
        Self::static_name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&PlanRef> {
        vec![&self.summary, &self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<PlanRef>) -> Result<PlanRef> {
        let [summary, input] = &children[..] else { return internal_err!("ApplySummaryExec needs two inputs") };
        Ok(Arc::new(Self::new(Arc::clone(summary), Arc::clone(input), self.usage.clone())))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let operator = self.clone();
        let batches = stream::once(async move {
            let loaded = Arc::clone(operator.loaded.get_or_try_init(|| operator.load(&context)).await?);
            let input = operator.input.execute(partition, context);
            input.map(|batches| batches.map(move |batch| operator.apply(&loaded, &batch?)))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.try_flatten())))
    }
}
