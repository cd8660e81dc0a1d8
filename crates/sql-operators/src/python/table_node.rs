//! The logical plan node of a Python table. No filter, limit or projection is pushed through it.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use datafusion::catalog::Session;
use datafusion::common::{DFSchema, DFSchemaRef, Result, internal_err};
use datafusion::logical_expr::{Expr, Extension, LogicalPlan, UserDefinedLogicalNode, UserDefinedLogicalNodeCore};
use datafusion::physical_plan::ExecutionPlan;
use sheaf_data_formats::columns::batches::prepared_schema;
use sheaf_errors::JobError;
use sheaf_table_spec::column_names::respell;
use sheaf_table_spec::python::{DEFAULT_BUCKETS, PythonTable};

use super::{GroupKeyExec, PythonTableExec, PythonTableSpec, find_user_code, output_schema};

/// Returns the plan that applies the function of the table `name` to the rows of `input`.
pub fn apply_python_table(name: &str, table: &PythonTable, input: LogicalPlan) -> Result<LogicalPlan, JobError> {
    let path = |key: &str| format!("tables.{name}.{key}");
    let input = crate::result_types::declare_coerced_types(input, /* keeps_widths */ true)
        .map_err(|error| JobError::at(path("from"), error.to_string()))?;
    let columns = prepared_schema(input.schema().as_arrow(), &path("from"))?;
    let known: Vec<&str> = columns.fields().iter().map(|field| field.name().as_str()).collect();
    let mut table = table.clone();
    for (key, names) in [("by", &mut table.by), ("order", &mut table.order)] {
        for name in names {
            if !respell(name, known.iter().copied(), &path(key))? {
                let error = JobError::at(path(key), format!("column `{name}` not found"));
                return Err(error.hint(format!("columns: {}", known.join(", "))));
            }
        }
    }
    if table.by.is_empty() && !table.order.is_empty() {
        return Err(JobError::at(path("order"), "`order` sorts the rows of a group, but there is no `by`").hint("add `by`"));
    }
    let output = output_schema(&table.function).map_err(|message| JobError::at(path("returns"), message))?;
    if output.fields().is_empty() {
        return Err(JobError::at(path("returns"), "the table has no columns").hint("list each column with its type"));
    }
    let schema = DFSchema::try_from(output).map_err(|e| JobError::at(path("returns"), e.strip_backtrace()))?;
    let node = PythonTableNode { name: name.to_owned(), table, input, schema: Arc::new(schema) };
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

/// Returns whether a node is a Python table.
pub fn is_python_table(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Extension(extension) if extension.node.as_any().is::<PythonTableNode>())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct PythonTableNode {
    name: String,
    table: PythonTable,
    input: LogicalPlan,
    schema: DFSchemaRef,
}

impl PartialOrd for PythonTableNode {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (&self.name, &self.input).partial_cmp(&(&other.name, &other.input)).filter(|order| order.is_ne() || self == other)
    }
}

impl UserDefinedLogicalNodeCore for PythonTableNode {
    fn name(&self) -> &str {
        "PythonTable"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = &self.table;
        write!(f, "PythonTable: {}, by=[{}], order=[{}]", table.function.call, table.by.join(", "), table.order.join(", "))
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        let Some(input) = inputs.pop() else { return internal_err!("a Python table has one input") };
        Ok(Self { name: self.name.clone(), table: self.table.clone(), input, schema: Arc::clone(&self.schema) })
    }
}

/// Plans a Python table. The optimizer adds the shuffle and the sort of its groups, or its batches.
pub fn plan_python_table(
    node: &dyn UserDefinedLogicalNode,
    physical_inputs: &[Arc<dyn ExecutionPlan>],
    session: &dyn Session,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let (Some(node), [input]) = (node.as_any().downcast_ref::<PythonTableNode>(), physical_inputs) else { return Ok(None) };
    let runner = find_user_code(session.config());
    let input = match node.table.by.is_empty() {
        true => Arc::clone(input),
        false => Arc::new(GroupKeyExec::new(Arc::clone(input), node.table.by.clone(), DEFAULT_BUCKETS)),
    };
    let scope = runner.scope.as_ref().clone();
    let spec = PythonTableSpec { name: node.name.clone(), table: node.table.clone(), scope, is_limited: false };
    let plan: Arc<dyn ExecutionPlan> = Arc::new(PythonTableExec::try_new(input, spec, runner.host)?);
    Ok(Some(plan))
}
