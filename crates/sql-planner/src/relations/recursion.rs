//! Physical planning of recursive CTEs: separates the step from the loop invariants, and plans it for one partition.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchemaRef, Result, internal_err, plan_err};
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::{
    Expr, Extension, LogicalPlan, LogicalPlanBuilder, RecursiveQuery, UserDefinedLogicalNode, UserDefinedLogicalNodeCore,
};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::work_table::WorkTableExec;
use datafusion::physical_planner::PhysicalPlanner;
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_operators::recursion::exec::RecursionExec;
use sheaf_sql_operators::recursion::spec::{RecursionSpec, StepSource};

use crate::workarounds::decorrelation::{columns, project};

/// Replaces each recursive query of an optimized plan by a node for [`plan_recursion`]. Returns `None` if it has none.
pub(crate) fn isolate_steps(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    if !plan.exists(|node| Ok(matches!(node, LogicalPlan::RecursiveQuery(_))))? {
        return Ok(None);
    }
    let isolated = plan.clone().transform_up(|node| match node {
        LogicalPlan::RecursiveQuery(query) => {
            Ok(Transformed::yes(LogicalPlan::Extension(Extension { node: Arc::new(RecursionNode::try_new(query)?) })))
        }
        other => Ok(Transformed::no(other)),
    })?;
    Ok(Some(isolated.data))
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct RecursionNode {
    name: String,
    is_distinct: bool,
    /// The anchor, followed by the loop invariants.
    inputs: Vec<LogicalPlan>,
    /// The name and schema of the work table through which the step reads each input.
    tables: Vec<(String, SchemaRef)>,
    step: LogicalPlan,
    schema: DFSchemaRef,
}

impl RecursionNode {
    fn try_new(query: RecursiveQuery) -> Result<Self> {
        let RecursiveQuery { name, static_term, recursive_term, is_distinct, schema } = query;
        let mut tables = vec![(name.clone(), Arc::clone(schema.inner()))];
        let mut inputs = vec![Arc::unwrap_or_clone(static_term)];
        let step = Arc::unwrap_or_clone(recursive_term).transform_down(|node| {
            if let Some(work_schema) = work_table_schema(&node, &name) {
                tables[0].1 = work_schema;
            }
            if node.exists(|part| Ok(work_table_schema(part, &name).is_some()))? {
                return Ok(Transformed::no(node));
            }
            let table = format!("{name}/{}", inputs.len());
            let (scan, table_schema) = scan_in_place_of(&node, &table)?;
            tables.push((table, table_schema));
            inputs.push(node);
            Ok(Transformed::new(scan, /* transformed */ true, TreeNodeRecursion::Jump))
        })?;
        // DataFusion fixes the types of the work table before it coerces those of the anchor.
        for (declared, actual) in tables[0].1.fields().iter().zip(inputs[0].schema().fields()) {
            let (column, from, to) = (declared.name(), declared.data_type(), actual.data_type());
            if from != to && (from.is_null() || from.is_primitive()) {
                return plan_err!(
                    "column `{column}` of the recursive query `{name}` starts with values of the types {from} and {to}; \
                     cast them to one type"
                );
            }
        }
        Ok(Self { name, is_distinct, inputs, tables, step: step.data, schema })
    }

    /// Returns the input and the columns that a scan of a work table reads.
    fn source_of(&self, scan: &WorkTableExec) -> Result<StepSource> {
        let Some(input) = self.tables.iter().position(|(name, _)| name == WorkTableExec::name(scan)) else {
            return internal_err!("the step of a recursive query reads an unknown work table");
        };
        let mut columns = Vec::new();
        for field in ExecutionPlan::schema(scan).fields() {
            columns.push(self.tables[input].1.index_of(field.name())?);
        }
        Ok(StepSource { input, columns })
    }
}

/// Returns the schema of the work table `name` if the node scans it.
fn work_table_schema(node: &LogicalPlan, name: &str) -> Option<SchemaRef> {
    let LogicalPlan::TableScan(scan) = node else { return None };
    let provider = source_as_provider(&scan.source).ok()?;
    provider.downcast_ref::<CteWorkTable>().filter(|table| table.name() == name).map(CteWorkTable::schema)
}

/// Returns a plan that has the columns of `plan` but reads them from a new work table, and that table's schema.
fn scan_in_place_of(plan: &LogicalPlan, table: &str) -> Result<(LogicalPlan, SchemaRef)> {
    let fields = plan.schema().fields().iter().enumerate();
    let fields: Vec<Field> =
        fields.map(|(index, field)| Field::new(format!("c{index}"), field.data_type().clone(), true)).collect();
    let schema = Arc::new(Schema::new(fields));
    let source = provider_as_source(Arc::new(CteWorkTable::new(table, Arc::clone(&schema))));
    let scan = LogicalPlanBuilder::scan("__invariant", source, None)?.build()?;
    let renamed = columns(&scan).into_iter().zip(plan.schema().iter());
    let renamed = renamed.map(|(column, (qualifier, field))| column.alias_qualified(qualifier.cloned(), field.name())).collect();
    Ok((project(scan, renamed)?, schema))
}

impl PartialOrd for RecursionNode {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (&self.name, &self.inputs).partial_cmp(&(&other.name, &other.inputs)).filter(|order| order.is_ne() || self == other)
    }
}

impl UserDefinedLogicalNodeCore for RecursionNode {
    fn name(&self) -> &str {
        "Recursion"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        self.inputs.iter().collect()
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Recursion: {}", self.name)
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        Ok(Self { inputs, ..self.clone() })
    }
}

/// Plans the nodes that [`isolate_steps`] makes.
pub(crate) async fn plan_recursion(
    planner: &dyn PhysicalPlanner,
    node: &dyn UserDefinedLogicalNode,
    physical_inputs: &[Arc<dyn ExecutionPlan>],
    session: &dyn Session,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(node) = node.as_any().downcast_ref::<RecursionNode>() else { return Ok(None) };
    let state = single_partition_state(session)?;
    let step = planner.create_physical_plan(&node.step, &state).await?;
    // Work tables cannot be serialized, so they are replaced by `EmptyExec` placeholders.
    let mut sources = Vec::new();
    let step = step.transform_up(|operator| {
        if let Some(scan) = operator.downcast_ref::<WorkTableExec>() {
            sources.push(Some(node.source_of(scan)?));
            return Ok(Transformed::yes(Arc::new(EmptyExec::new(operator.schema())) as Arc<dyn ExecutionPlan>));
        }
        if operator.is::<EmptyExec>() {
            sources.push(None);
        }
        Ok(Transformed::no(operator))
    })?;
    let columns = node.schema.fields().iter().map(|field| (field.name().clone(), field.is_nullable())).collect();
    let spec = RecursionSpec { name: node.name.clone(), is_distinct: node.is_distinct, columns, sources };
    let plan: Arc<dyn ExecutionPlan> = Arc::new(RecursionExec::try_new(physical_inputs.to_vec(), step.data, spec)?);
    Ok(Some(plan))
}

/// Returns the session with the settings and rules of single-process execution.
fn single_partition_state(session: &dyn Session) -> Result<SessionState> {
    let Some(state) = session.as_any().downcast_ref::<SessionState>() else {
        return internal_err!("a recursive query needs a SessionState");
    };
    let mut state = state.clone();
    let options = state.config_mut().options_mut();
    options.execution.target_partitions = 1;
    options.optimizer.prefer_hash_join = true;
    Ok(SessionStateBuilder::new_from_existing(state).with_physical_optimizer_rules(sheaf_sql_operators::rules::rules()).build())
}
