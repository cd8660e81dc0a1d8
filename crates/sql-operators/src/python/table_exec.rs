//! The grouped map operator, which calls the function of a Python table, like Spark's `applyInPandas` and `mapInPandas`.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::memory_pool::MemoryLimit;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{Distribution, EquivalenceProperties, LexOrdering, OrderingRequirements, PhysicalSortExpr};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, InputDistributionRequirements, PlanProperties};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_model_spec::user_code::{UserCodeHost, UserCodeRunner, UserCodeScope};
use sheaf_sql_core::unary;
use sheaf_sql_core::unary::unknown_partitioning;
use sheaf_table_spec::python::PythonTable;

use super::function_call::FunctionCall;
use super::group_buffer::{GroupBuffer, GroupedRows};
use super::group_key::{canonicalize, key_columns};
use super::output_schema;

/// The size limit of a group in bytes, which keeps Arrow's 32-bit offsets from overflowing.
const MAX_GROUP_BYTES: usize = 1 << 30;
const LIMITED_LABEL: &str = ", limited";

/// The serialized form of a [`PythonTableExec`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PythonTableSpec {
    pub(super) name: String,
    pub(crate) table: PythonTable,
    pub(super) scope: UserCodeScope,
    /// Whether a limit takes the first rows, so that the others are never computed.
    pub(super) is_limited: bool,
}

/// Returns whether the text of a physical plan has a Python table that is not directly below a small limit.
pub fn reads_whole_python_table(plan: &str) -> bool {
    plan.lines().any(|line| line.contains(PythonTableExec::static_name()) && !line.contains(LIMITED_LABEL))
}

/// An operator that calls Python for each group of the rows of a [`GroupKeyExec`](super::GroupKeyExec) or, without `by`,
/// for each batch of a [`PythonBatchExec`](super::PythonBatchExec).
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

    pub(crate) fn below_limit(&self) -> Result<Self> {
        Self::try_new(Arc::clone(&self.input), PythonTableSpec { is_limited: true, ..self.spec().clone() }, self.host.clone())
    }

    /// Returns the input of each call.
    fn read_calls(&self, partition: usize, context: Arc<TaskContext>) -> Result<BoxStream<'static, Result<GroupedRows>>> {
        if self.spec.table.by.is_empty() {
            return Ok(self.input.execute(partition, context)?.map(|batch| to_single_group(&batch?)).boxed());
        }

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
        Ok(calls.map_ok(|calls| stream::iter(calls).map(Ok::<GroupedRows, DataFusionError>)).try_flatten().boxed())
    }
}

impl DisplayAs for PythonTableExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = &self.spec.table;
        let limited = if self.spec.is_limited { LIMITED_LABEL } else { "" };
        write!(f, "PythonTableExec: {}{limited}, order=[{}]", table.function.call, table.order.join(", "))
    }
}

impl ExecutionPlan for PythonTableExec {
    unary!(benefits_from_partitioning: true);

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        if self.spec.table.by.is_empty() {
            return InputDistributionRequirements::new(vec![Distribution::UnspecifiedDistribution]);
        }
        let [bucket, _] = key_columns(&self.input.schema());
        InputDistributionRequirements::new(vec![Distribution::KeyPartitioned(vec![bucket])])
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        if self.spec.table.by.is_empty() {
            return vec![None];
        }
        let [_, hash] = key_columns(&self.input.schema());
        vec![LexOrdering::new([PhysicalSortExpr::new_default(hash)]).map(OrderingRequirements::from)]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let calls = self.read_calls(partition, context)?;
        let runner = UserCodeRunner { host: self.host.clone(), scope: Arc::new(self.spec.scope.clone()) };
        let (spec, output) = (Arc::clone(&self.spec), self.schema());
        let rows = calls.map(move |groups| call_function(&runner, &spec.table, &groups?, &output));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}

fn to_single_group(batch: &RecordBatch) -> Result<GroupedRows> {
    let names = batch.schema_ref().fields().iter().map(|field| field.name());
    let columns = batch.columns().iter().map(canonicalize).collect::<Result<Vec<_>>>()?;
    Ok(GroupedRows { rows: RecordBatch::try_from_iter(names.zip(columns))?, offsets: vec![0, batch.num_rows()] })
}

fn call_function(runner: &UserCodeRunner, table: &PythonTable, groups: &GroupedRows, output: &SchemaRef) -> Result<RecordBatch> {
    let arguments = json!({"by": table.by, "offsets": groups.offsets, "keeps_errors": table.max_error_fraction.is_some()});
    let is_stored = table.stores_batches();
    FunctionCall { function: &table.function, handler: "functions.map_groups", arguments, output, is_stored }
        .run(runner, &groups.rows)
}
