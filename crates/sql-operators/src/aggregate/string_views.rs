//! String views from a Parquet scan up to an aggregation, so that the strings of its keys are not copied for every row.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::datasource::physical_plan::FileSource;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::projection::ProjectionExec;
use sheaf_sql_core::plan_rewriting::column_index;

use crate::scan::string_view_filter::{plain_scan, scan_with_string_views};

pub(super) fn uses_column(expr: &Arc<dyn PhysicalExpr>, index: usize) -> bool {
    collect_columns(expr).iter().any(|column| column.index() == index)
}

/// Returns `plan` with one output column as string views, if that column comes from a scan and nothing else reads it.
pub(super) fn read_as_views(plan: &Arc<dyn ExecutionPlan>, index: usize) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        let outputs = projection.expr();
        let is_used_once = |source: &usize| outputs.iter().filter(|output| uses_column(&output.expr, *source)).count() == 1;
        let Some(source) = column_index(&outputs[index].expr).filter(is_used_once) else { return Ok(None) };
        let Some(input) = read_as_views(projection.input(), source)? else { return Ok(None) };
        return Ok(Some(Arc::new(ProjectionExec::try_new(outputs.to_vec(), input)?)));
    }
    if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        let outputs = filter.projection().as_ref();
        let source = outputs.map_or(index, |outputs| outputs[index]);
        let is_repeated = outputs.is_some_and(|outputs| outputs.iter().filter(|output| **output == source).count() > 1);
        if is_repeated || uses_column(filter.predicate(), source) {
            return Ok(None);
        }
        let Some(input) = read_as_views(filter.input(), source)? else { return Ok(None) };
        let builder = FilterExecBuilder::new(Arc::clone(filter.predicate()), input).apply_projection_by_ref(outputs)?;
        return Ok(Some(Arc::new(builder.with_batch_size(filter.batch_size()).with_fetch(filter.fetch()).build()?)));
    }

    let Some((config, source)) = plain_scan(plan.as_ref()) else { return Ok(None) };
    let schema = plan.schema();
    let name = schema.field(index).name();
    let is_stored =
        source.table_schema().file_schema().field_with_name(name).is_ok_and(|field| *field.data_type() == DataType::Utf8);
    let is_compared = source.filter().is_some_and(|filter| collect_columns(&filter).iter().any(|column| column.name() == name));
    let is_repeated = schema.fields().iter().filter(|field| field.name() == name).count() > 1;
    if !is_stored || is_compared || is_repeated {
        return Ok(None);
    }
    scan_with_string_views(config, source, &BTreeSet::from([name.clone()]))
}
