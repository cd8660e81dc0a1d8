//! Compiles a row-wise query over a table with [`bundles`]: struct columns that each stand for many columns of a wide
//! table, to keep planning fast.
//!
//! Only the columns outside bundles are compiled by DataFusion. The requested columns of the bundles are then appended
//! to the input and passed unchanged through each step, so a reader that needs three columns of a bundle reads only
//! those.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::datatypes::{FieldRef, Fields, Schema, SchemaRef};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::prelude::SessionContext;
use sheaf_data_formats::columns::batches::prepared_schema;
use sheaf_data_formats::types;
use sheaf_data_storage::error::DataError;
use sheaf_sql_core::bundle_schema;

use super::{RowwiseQuery, RowwiseStep};
use crate::frontend::bundles::{self, BundledTable};

/// Returns the table of a row-wise plan if it has bundles.
pub(super) fn find_table(mut plan: &LogicalPlan) -> Option<BundledTable> {
    while let [input] = plan.inputs()[..] {
        plan = input;
    }
    let LogicalPlan::TableScan(scan) = plan else { return None };
    source_as_provider(&scan.source).ok()?.downcast_ref::<BundledTable>().cloned()
}

/// Compiles the requested `columns` of a plan over `table`, or all of them if it is `None`.
pub(super) fn compile(
    session: &SessionContext,
    plan: &LogicalPlan,
    table: &BundledTable,
    columns: Option<&[String]>,
    path: &str,
) -> Result<RowwiseQuery, DataError> {
    let output = plan.schema().as_arrow();
    let requested_names: Vec<String> = match columns {
        Some(names) => names.to_vec(),
        None => prepared_schema(&bundles::flat_schema(output), path)?.fields().iter().map(|f| f.name().clone()).collect(),
    };
    let members =
        output.fields().iter().filter_map(|field| bundle_schema::bundle_members(field)).flat_map(|fields| fields.iter());
    let bundled_names: HashSet<&String> = members.map(|field| field.name()).collect();
    let (pass_through_names, computed_names): (Vec<String>, Vec<String>) =
        requested_names.iter().cloned().partition(|name| bundled_names.contains(name));

    let mut compiled = RowwiseQuery::compile_columns(session, plan, None, Some(&computed_names), path)?;
    compiled.source_columns = table.inner_positions(&compiled.source_columns);
    if compiled.source_columns.len() != compiled.input.fields().len() {
        return Err(DataError::internal(path, "a computed column reads a bundle"));
    }
    if pass_through_names.is_empty() {
        return Ok(compiled);
    }

    let flat_schema = table.inner_schema();
    let table_positions = types::index_by_name(&flat_schema);
    let positions: Option<Vec<usize>> =
        pass_through_names.iter().map(|name| table_positions.get(name.as_str()).copied()).collect();
    let positions = positions.ok_or_else(|| DataError::internal(path, "a bundle has a column that its table lacks"))?;
    let fields: Vec<FieldRef> = positions.iter().map(|index| Arc::clone(&flat_schema.fields()[*index])).collect();
    compiled.source_columns.extend(positions);
    let final_schema = pass_through(&mut compiled, &fields);

    // The computed columns come first, and the pass-through ones last. Put them in the requested order.
    let pass_through_start = final_schema.fields().len() - pass_through_names.len();
    let output_positions: HashMap<&String, usize> =
        computed_names.iter().zip(0..).chain(pass_through_names.iter().zip(pass_through_start..)).collect();
    let output_indices: Vec<usize> = requested_names.iter().map(|name| output_positions[name]).collect();
    let ordered_schema =
        Schema::new(output_indices.iter().map(|index| Arc::clone(&final_schema.fields()[*index])).collect::<Fields>());
    compiled.schema = prepared_schema(&ordered_schema, path)?;
    compiled.steps.push(RowwiseStep::Project(
        output_indices.iter().map(|index| column(final_schema.field(*index).name(), *index)).collect(),
        Arc::new(ordered_schema),
    ));
    Ok(compiled)
}

/// Appends columns to the input and to every projection. Returns the schema after the last step.
fn pass_through(compiled: &mut RowwiseQuery, fields: &[FieldRef]) -> SchemaRef {
    let extend_schema =
        |schema: &Schema| Arc::new(Schema::new(schema.fields().iter().chain(fields).cloned().collect::<Fields>()));
    compiled.input = extend_schema(&compiled.input);
    let mut current_schema = Arc::clone(&compiled.input);
    for step in &mut compiled.steps {
        if let RowwiseStep::Project(exprs, schema) = step {
            let first_appended = current_schema.fields().len() - fields.len();
            exprs.extend(fields.iter().zip(first_appended..).map(|(field, index)| column(field.name(), index)));
            *schema = extend_schema(schema);
            current_schema = Arc::clone(schema);
        }
    }
    current_schema
}

fn column(name: &str, position: usize) -> Arc<dyn PhysicalExpr> {
    Arc::new(Column::new(name, position))
}
