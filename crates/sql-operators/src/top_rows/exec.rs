//! The operator that keeps the top rows of each key.

use std::fmt;
use std::sync::Arc;

use arrow::array::UInt64Array;
use arrow::datatypes::{DataType, Field, SchemaBuilder};
use datafusion::common::{ColumnStatistics, Result, Statistics, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{Distribution, EquivalenceProperties};
use datafusion::physical_plan::coop::make_cooperative;
use datafusion::physical_plan::execution_plan::EmissionType;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildStats, DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, InputDistributionRequirements,
    PlanProperties, StatisticsArgs,
};
use futures::{StreamExt, TryStreamExt, stream};
use sheaf_data_formats::columns::batches::new_batch;
use sheaf_sql_core::unary;
use sheaf_sql_spill::row_buffer::RowBuffer;
use sheaf_sql_spill::spill_file::SpillDisk;

use super::reducer::Reducer;
use super::selection::TopRowsSpec;
use crate::sort::keys::{SortKey, select_column};

/// Keeps the top rows of each key, in any order. A partial operator may keep other rows too.
#[derive(Debug)]
pub struct TopRowsExec {
    input: Arc<dyn ExecutionPlan>,
    spec: Arc<TopRowsSpec>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl TopRowsExec {
    /// Creates the operator.
    pub fn try_new(input: Arc<dyn ExecutionPlan>, spec: TopRowsSpec) -> Result<Self> {
        let mut schema = SchemaBuilder::from(input.schema().as_ref());
        schema.extend(spec.number_column.iter().map(|name| Field::new(name, DataType::UInt64, false)));
        let mut equivalences =
            EquivalenceProperties::new(Arc::new(schema.finish())).extend(input.equivalence_properties().clone())?;
        equivalences.clear_orderings();
        let properties =
            PlanProperties::new(equivalences, input.output_partitioning().clone(), EmissionType::Both, input.boundedness());
        Ok(Self { input, spec: Arc::new(spec), properties: Arc::new(properties), metrics: ExecutionPlanMetricsSet::new() })
    }

    /// Returns the description of the rows to keep.
    pub fn spec(&self) -> &TopRowsSpec {
        &self.spec
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Self::try_new(input, self.spec().clone())
    }
}

impl DisplayAs for TopRowsExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TopRowsSpec { partition_by, order_by, ranking, limit, number_column } = self.spec();
        let list = |keys: &[SortKey]| {
            let keys = keys.iter().map(|key| format!("{} {}", select_column(&self.input, key.column).0, key.options()));
            keys.collect::<Vec<_>>().join(", ")
        };
        let mode = if number_column.is_some() { "Final" } else { "Partial" };
        write!(f, "TopRowsExec: mode={mode}, {ranking:?} <= {limit}, keys=[{}], order=[{}]", list(partition_by), list(order_by))
    }
}

impl ExecutionPlan for TopRowsExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        let keys = self.spec.partition_by.iter().map(|key| select_column(&self.input, key.column).0);
        InputDistributionRequirements::new(vec![match self.spec.number_column {
            Some(_) => Distribution::KeyPartitioned(keys.collect()),
            None => Distribution::UnspecifiedDistribution,
        }])
    }

    fn child_stats_requests(&self, partition: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(partition)]
    }

    /// Assumes that all keys are unique.
    fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        let [input] = inputs else { return internal_err!("TopRowsExec has one input") };
        let mut statistics = input.as_ref().clone().to_inexact();
        statistics.column_statistics.resize(self.schema().fields().len(), ColumnStatistics::new_unknown());
        Ok(Arc::new(statistics))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let buffer = RowBuffer::new("top rows per key", self.input.schema(), &context);
        let disk = SpillDisk::new(&context, &self.metrics, partition);
        let batch_rows = context.session_config().batch_size();
        let reducer =
            Reducer::new(Arc::clone(&self.spec), self.input.execute(partition, context)?.boxed(), buffer, disk, batch_rows);
        let top_rows = stream::try_unfold(reducer, Reducer::advance).map_ok(stream::iter).try_flatten();

        let schema = self.schema();
        let numbered = top_rows.map(move |batch| {
            let (_, mut columns, rows) = batch?.into_parts();
            if columns.len() < schema.fields().len() {
                columns.push(Arc::new(UInt64Array::from_value(1, rows)));
            }
            new_batch(&schema, columns, rows)
        });
        Ok(make_cooperative(Box::pin(RecordBatchStreamAdapter::new(self.schema(), numbered))))
    }
}
