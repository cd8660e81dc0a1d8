//! Compiles a row-wise query over a table with [`bundles`].
//!
//! Only the columns outside bundles are compiled by DataFusion. The wanted columns of the bundles are then appended to the input
//! and to each step, so a reader that needs three columns of a bundle reads only those.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::datatypes::{FieldRef, Fields, Schema, SchemaRef};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::prelude::SessionContext;
use sheaf_formats::batches::prepared_schema;
use sheaf_formats::types;
use sheaf_storage::error::DataError;

use super::{RowwiseQuery, RowwiseStep};
use crate::bundle_schema;
use crate::sql::bundles::{self, BundledTable};

/// Returns the table of a row-wise plan if it has bundles.
pub(super) fn find_table(mut plan: &LogicalPlan) -> Option<BundledTable> {
    while let [input] = plan.inputs()[..] {
        plan = input;
    }
    let LogicalPlan::TableScan(scan) = plan else { return None };
    source_as_provider(&scan.source).ok()?.downcast_ref::<BundledTable>().cloned()
}

/// Compiles the wanted columns of a plan over `table`, or all of them.
pub(super) fn compile(
    session: &SessionContext,
    plan: &LogicalPlan,
    table: &BundledTable,
    columns: Option<&[String]>,
    path: &str,
) -> Result<RowwiseQuery, DataError> {
    let output = plan.schema().as_arrow();
    let wanted: Vec<String> = match columns {
        Some(names) => names.to_vec(),
        None => prepared_schema(&bundles::flat_schema(output), path)?.fields().iter().map(|f| f.name().clone()).collect(),
    };
    let members = output.fields().iter().filter_map(|field| bundle_schema::members(field)).flat_map(|fields| fields.iter());
    let bundled: HashSet<&String> = members.map(|field| field.name()).collect();
    let (passed, computed): (Vec<String>, Vec<String>) = wanted.iter().cloned().partition(|name| bundled.contains(name));

    let mut compiled = RowwiseQuery::compile_columns(session, plan, Some(&computed), path)?;
    compiled.source = table.inner_positions(&compiled.source);
    if compiled.source.len() != compiled.input.fields().len() {
        return Err(DataError::internal(path, "a computed column reads a bundle"));
    }
    if passed.is_empty() {
        return Ok(compiled);
    }

    let flat = table.inner_schema();
    let in_table = types::index_by_name(&flat);
    let positions: Option<Vec<usize>> = passed.iter().map(|name| in_table.get(name.as_str()).copied()).collect();
    let positions = positions.ok_or_else(|| DataError::internal(path, "a bundle has a column that its table lacks"))?;
    let fields: Vec<FieldRef> = positions.iter().map(|at| Arc::clone(&flat.fields()[*at])).collect();
    compiled.source.extend(positions);
    let last = pass_through(&mut compiled, &fields);

    // The computed columns come first, and the passed ones last. Put them in the wanted order.
    let first_passed = last.fields().len() - passed.len();
    let places: HashMap<&String, usize> = computed.iter().zip(0..).chain(passed.iter().zip(first_passed..)).collect();
    let order: Vec<usize> = wanted.iter().map(|name| places[name]).collect();
    let ordered = Schema::new(order.iter().map(|at| Arc::clone(&last.fields()[*at])).collect::<Fields>());
    compiled.schema = prepared_schema(&ordered, path)?;
    compiled
        .steps
        .push(RowwiseStep::Project(order.iter().map(|at| column(last.field(*at).name(), *at)).collect(), Arc::new(ordered)));
    Ok(compiled)
}

/// Appends columns to the input and to every projection. Returns the schema after the last step.
fn pass_through(compiled: &mut RowwiseQuery, fields: &[FieldRef]) -> SchemaRef {
    let extended = |schema: &Schema| Arc::new(Schema::new(schema.fields().iter().chain(fields).cloned().collect::<Fields>()));
    compiled.input = extended(&compiled.input);
    let mut current = Arc::clone(&compiled.input);
    for step in &mut compiled.steps {
        if let RowwiseStep::Project(exprs, schema) = step {
            let first = current.fields().len() - fields.len();
            exprs.extend(fields.iter().zip(first..).map(|(field, at)| column(field.name(), at)));
            *schema = extended(schema);
            current = Arc::clone(schema);
        }
    }
    current
}

fn column(name: &str, position: usize) -> Arc<dyn PhysicalExpr> {
    Arc::new(Column::new(name, position))
}
