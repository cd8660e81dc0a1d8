//! The grouped map operator, which calls the function of a Python table, like Spark's `applyInPandas` and `mapInPandas`.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::memory_pool::MemoryLimit;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{
    Distribution, EquivalenceProperties, LexOrdering, OrderingRequirements, PhysicalExpr, PhysicalSortExpr,
};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, InputDistributionRequirements, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_model_spec::user_code::{UserCodeHost, UserCodeRunner, UserCodeScope};
use sheaf_sql_core::unary;
use sheaf_sql_core::unary::unknown_partitioning;
use sheaf_table_spec::python::PythonTable;

use super::errors::to_query_error;
use super::group_buffer::{GroupBuffer, GroupedRows};
use super::group_key::KEY_COLUMNS;
use super::{ArrowCall, call_arrow, output_schema};

/// The size limit of a group in bytes, which keeps Arrow's 32-bit offsets from overflowing.
const MAX_GROUP_BYTES: usize = 1 << 30;

/// The serialized form of a [`PythonTableExec`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PythonTableSpec {
    pub(super) name: String,
    pub(super) table: PythonTable,
    pub(super) scope: UserCodeScope,
}

/// An operator that calls Python for each group of the rows of a [`GroupKeyExec`](super::GroupKeyExec).
#[derive(Debug)]
pub struct PythonTableExec {
    input: Arc<dyn ExecutionPlan>,
    spec: Arc<PythonTableSpec>,
    host: Option<Arc<dyn UserCodeHost>>,
    properties: Arc<PlanProperties>,
}

impl PythonTableExec {
    /// Creates the operator. Without a host, it can be planned but not executed.
    pub fn try_new(input: Arc<dyn ExecutionPlan>, spec: PythonTableSpec, host: Option<Arc<dyn UserCodeHost>>) -> Result<Self> {
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(output_schema(&spec.table.function).map_err(DataFusionError::Plan)?),
            unknown_partitioning(&input),
            input.properties().emission_type,
            input.properties().boundedness,
        ));
        Ok(Self { input, spec: Arc::new(spec), host, properties })
    }

    /// Returns the serialized form.
    pub fn spec(&self) -> &PythonTableSpec {
        &self.spec
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Self::try_new(input, self.spec().clone(), self.host.clone())
    }

    /// Returns the bucket column and the hash column of the input.
    fn key_columns(&self) -> [Arc<dyn PhysicalExpr>; KEY_COLUMNS] {
        let schema = self.input.schema();
        let first = schema.fields().len() - KEY_COLUMNS;
        [first, first + 1].map(|index| Arc::new(Column::new(schema.field(index).name(), index)) as Arc<dyn PhysicalExpr>)
    }
}

impl DisplayAs for PythonTableExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PythonTableExec: {}, order=[{}]", self.spec.table.function.call, self.spec.table.order.join(", "))
    }
}

impl ExecutionPlan for PythonTableExec {
    unary!(benefits_from_partitioning: true);

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        let [bucket, _] = self.key_columns();
        InputDistributionRequirements::new(vec![Distribution::KeyPartitioned(vec![bucket])])
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        let [_, hash] = self.key_columns();
        vec![LexOrdering::new([PhysicalSortExpr::new_default(hash)]).map(OrderingRequirements::from)]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        // The sort below may hold the whole memory pool, so a group is limited instead of reserved. It is copied for
        // sorting and for sending.
        let max_group_bytes = match context.memory_pool().memory_limit() {
            MemoryLimit::Finite(bytes) => MAX_GROUP_BYTES.min(bytes / 4),
            MemoryLimit::Infinite | MemoryLimit::Unknown => MAX_GROUP_BYTES,
        };
        let mut buffer = GroupBuffer::new(Arc::clone(&self.spec), max_group_bytes);
        // `None` marks the end of the input.
        let input = self.input.execute(partition, context)?.map(Some).chain(stream::iter([None]));
        let calls = input.map(move |batch| -> Result<Vec<GroupedRows>> {
            match batch {
                Some(batch) => buffer.push(&batch?),
                None => Ok(buffer.flush()?.into_iter().collect()),
            }
        });
        let calls = calls.map_ok(|calls| stream::iter(calls).map(Ok::<GroupedRows, DataFusionError>)).try_flatten();
        let runner = UserCodeRunner { host: self.host.clone(), scope: Arc::new(self.spec.scope.clone()) };
        let (spec, output) = (Arc::clone(&self.spec), self.schema());
        let rows = calls.map(move |groups| call_function(&runner, &spec.table, &groups?, &output));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}

fn call_function(runner: &UserCodeRunner, table: &PythonTable, groups: &GroupedRows, output: &SchemaRef) -> Result<RecordBatch> {
    let function = &table.function;
    let arguments = json!({
        "call": function.call, "arguments": function.arguments, "by": table.by, "offsets": groups.offsets,
        "keeps_errors": table.max_error_fraction.is_some(),
        "is_stored": table.stores_batches() && runner.scope.job_directory.is_some(),
    });
    let call = ArrowCall {
        environment: &function.environment,
        handler: "functions.map_groups",
        label: &function.call,
        arguments: &arguments,
        bundles: function.files.as_slice(),
        input: &groups.rows,
        output: Arc::clone(output),
        is_memoized: table.stores_batches(),
    };
    call_arrow(runner, call).map_err(to_query_error)
}
