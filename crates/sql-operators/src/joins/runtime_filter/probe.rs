//! Drops the rows of a probe side whose keys are not on the build sides.

use std::fmt;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter_record_batch;
use datafusion::common::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::StreamExt;
use sheaf_sql_core::unary;

use super::build_keys::BuildKeys;

/// The number of batches for which a filter is skipped after it dropped less than a quarter of the remaining rows.
const SKIPPED_BATCHES: usize = 16;

/// The filter on one column.
#[derive(Debug, Clone)]
struct KeyFilter {
    column: usize,
    keys: Arc<BuildKeys>,
    batches_to_skip: usize,
}

/// Applies the bitmaps of several joins, and copies the remaining rows once.
#[derive(Debug, Clone)]
pub(crate) struct RuntimeFilterExec {
    input: Arc<dyn ExecutionPlan>,
    filters: Vec<KeyFilter>,
}

impl RuntimeFilterExec {
    /// Adds a filter above `input`, or to `input` if that is such an operator.
    pub(super) fn extend(input: Arc<dyn ExecutionPlan>, column: usize, keys: Arc<BuildKeys>) -> Self {
        let mut operator = input.downcast_ref::<Self>().cloned().unwrap_or(Self { input, filters: Vec::new() });
        operator.filters.push(KeyFilter { column, keys, batches_to_skip: 0 });
        operator
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self { input, filters: self.filters.clone() })
    }
}

fn filter_batch(batch: &RecordBatch, filters: &mut [KeyFilter]) -> Result<RecordBatch> {
    let mut selected = BooleanBuffer::new_set(batch.num_rows());
    for filter in filters {
        if filter.batches_to_skip > 0 {
            filter.batches_to_skip -= 1;
        } else if let Some(remaining) = filter.keys.find_candidates(batch.column(filter.column), &selected) {
            if 4 * remaining.count_set_bits() < 3 * selected.count_set_bits() {
                selected = remaining;
            } else {
                filter.batches_to_skip = SKIPPED_BATCHES;
            }
        }
    }
    Ok(filter_record_batch(batch, &BooleanArray::new(selected, None))?)
}

impl DisplayAs for RuntimeFilterExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RuntimeFilterExec")
    }
}

impl ExecutionPlan for RuntimeFilterExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let mut filters = self.filters.clone();
        let batches = self.input.execute(partition, context)?.map(move |batch| filter_batch(&batch?, &mut filters));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}
