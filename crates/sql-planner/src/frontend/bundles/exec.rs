//! The operator that packs the columns of a scan into [bundles](super), or expands the bundles of a result.
//!
//! A bundle is a struct column that stands for many columns of a wide table, which keeps planning fast.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StructArray};
use arrow::datatypes::{Fields, Schema, SchemaRef};
use datafusion::common::stats::Precision;
use datafusion::common::{ColumnStatistics, DataFusionError, Result, Statistics, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{ChildStats, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, StatisticsArgs};
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use sheaf_data_formats::columns::batches;
use sheaf_sql_core::bundle_schema::{bundle_members, expand_array};
use sheaf_sql_core::size_estimate::estimate_row_width;
use sheaf_sql_core::unary;
use sheaf_sql_core::unary::unknown_partitioning;

use super::{bundle_field, flat_schema};

/// Input columns that become one output column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnRun {
    /// The name of the bundle, or `None` for a single column that is passed through.
    pub(super) bundle: Option<String>,
    /// The positions of the columns in the input.
    pub(super) positions: Vec<usize>,
}

/// The layout of the output of a [`BundleExec`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BatchLayout {
    /// One column for each run of input columns.
    Bundled(Vec<ColumnRun>),
    /// Each bundle is replaced by its columns.
    Flat,
    /// Like `Flat`, with every column cast to the type that it has in prepared rows, which are the input of training.
    Prepared,
}

impl BatchLayout {
    /// Returns the output schema for the given input schema.
    pub(super) fn output_schema(&self, input: &Schema) -> Result<SchemaRef> {
        match self {
            Self::Bundled(runs) => {
                if runs.iter().flat_map(|run| &run.positions).any(|index| *index >= input.fields().len()) {
                    return internal_err!("the bundles do not match the {} columns of their scan", input.fields().len());
                }
                let fields = split_runs(runs, &input.fields()[..]).map(|(bundle, columns)| match bundle {
                    Some(name) => bundle_field(name, columns.into_iter()),
                    None => Arc::clone(columns[0]),
                });
                Ok(Arc::new(Schema::new_with_metadata(fields.collect::<Fields>(), input.metadata().clone())))
            }
            Self::Flat => Ok(Arc::new(flat_schema(input))),
            Self::Prepared => {
                batches::prepared_schema(&flat_schema(input), "prepare").map_err(|e| DataFusionError::External(Box::new(e)))
            }
        }
    }

    /// Converts a batch with the schema `input` to this layout, whose schema is `output`.
    pub(super) fn convert_batch(&self, batch: &RecordBatch, input: &Schema, output: &SchemaRef) -> Result<RecordBatch> {
        let mut columns = Vec::with_capacity(output.fields().len());
        if let Self::Bundled(runs) = self {
            for ((_, arrays), field) in split_runs(runs, batch.columns()).zip(output.fields()) {
                columns.push(match bundle_members(field) {
                    Some(fields) => {
                        Arc::new(StructArray::try_new(fields.clone(), arrays.into_iter().cloned().collect(), None)?) as ArrayRef
                    }
                    None => Arc::clone(arrays[0]),
                });
            }
        } else {
            for (array, field) in batch.columns().iter().zip(input.fields()) {
                match bundle_members(field) {
                    Some(_) => columns.extend(expand_array(array)?),
                    None => columns.push(Arc::clone(array)),
                }
            }
        }
        if *self == Self::Prepared {
            for (array, field) in columns.iter_mut().zip(output.fields()) {
                *array = batches::cast_strict(array, field.data_type())?;
            }
        }
        batches::new_batch(output, columns, batch.num_rows())
    }
}

/// Returns the name and the items of each run.
fn split_runs<'a, T>(runs: &'a [ColumnRun], items: &'a [T]) -> impl Iterator<Item = (Option<&'a str>, Vec<&'a T>)> {
    runs.iter().map(move |run| (run.bundle.as_deref(), run.positions.iter().map(|index| &items[*index]).collect()))
}

/// Returns the rows with each bundle replaced by its columns.
pub fn expand_rows(rows: &RecordBatch) -> Result<RecordBatch> {
    BatchLayout::Flat.convert_batch(rows, rows.schema_ref(), &Arc::new(flat_schema(rows.schema_ref())))
}

/// Changes the layout of each batch. It runs right above a scan or at the top of an optimized plan, so no optimizer rule
/// depends on an ordering of its output.
#[derive(Debug)]
pub struct BundleExec {
    input: Arc<dyn ExecutionPlan>,
    layout: Arc<BatchLayout>,
    properties: Arc<PlanProperties>,
}

impl BundleExec {
    /// Creates the operator. Fails if the layout does not fit the columns of the input.
    pub fn try_new(input: Arc<dyn ExecutionPlan>, layout: BatchLayout) -> Result<Self> {
        let equivalences = EquivalenceProperties::new(layout.output_schema(&input.schema())?);
        let input_properties = input.properties();
        let properties = Arc::new(PlanProperties::new(
            equivalences,
            unknown_partitioning(&input),
            input_properties.emission_type,
            input_properties.boundedness,
        ));
        Ok(Self { input, layout: Arc::new(layout), properties })
    }

    /// Returns the layout of the output.
    pub fn layout(&self) -> &BatchLayout {
        &self.layout
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Self::try_new(input, self.layout().clone())
    }
}

impl DisplayAs for BundleExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BundleExec: {} columns as {}", self.input.schema().fields().len(), self.schema().fields().len())
    }
}

impl ExecutionPlan for BundleExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn child_stats_requests(&self, partition: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(partition)]
    }

    /// Always reports a size in bytes if the row count is known. DataFusion and Ballista would otherwise estimate a
    /// bundle as one small value.
    fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        let [input] = inputs else { return internal_err!("BundleExec has one input") };
        let schema = self.schema();
        let mut statistics = Statistics { num_rows: input.num_rows, ..Statistics::new_unknown(&schema) };
        statistics.total_byte_size = match (input.total_byte_size, input.num_rows.get_value()) {
            (Precision::Absent, Some(rows)) => Precision::Inexact(rows.saturating_mul(estimate_row_width(&schema))),
            (size, _) => size,
        };
        if let BatchLayout::Bundled(runs) = self.layout()
            && input.column_statistics.len() == self.input.schema().fields().len()
        {
            let columns = split_runs(runs, &input.column_statistics[..]).map(|(bundle, columns)| match bundle {
                Some(_) => ColumnStatistics::new_unknown(),
                None => columns[0].clone(),
            });
            statistics.column_statistics = columns.collect();
        }
        Ok(Arc::new(statistics))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (layout, input, output) = (Arc::clone(&self.layout), self.input.schema(), self.schema());
        let batches = self.input.execute(partition, context)?.map(move |batch| layout.convert_batch(&batch?, &input, &output));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}
