//! Scan order: each partition of a scan is already sorted by its row positions, which are unique.
//!
//! Scans do not declare that order, because DataFusion would then try to preserve it through shuffles, and would still sort
//! by the tie-breakers. Instead, a task skips each sort whose first key is the position. With a small limit, the planner also
//! selects the rows before it computes their columns.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::datasource::physical_plan::FileGroup;
use datafusion::datasource::source::DataSourceExec;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalSortExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::limit::LocalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties};
use sheaf_data_formats::columns::batches::BATCH_ROWS;
use sheaf_sql_core::plan_rewriting::{column_index, with_inputs};
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_core::unary;

use crate::scan::row_positions::RowPositionExec;
use crate::scan::row_source::file_scan_config;
use crate::workarounds::reset_equivalence_properties::ResetEquivalencesExec;

type PlanRef = Arc<dyn ExecutionPlan>;

/// Returns whether each partition of a sort's input is already in its order.
pub fn is_in_scan_order(sort: &SortExec) -> bool {
    trace_position(sort).is_some()
}

/// Returns the operators from the input of a sort down to the one that computes its first key, each with the index of that
/// column. Returns `None` unless the key is a row position, and the operators neither reorder nor repeat rows.
fn trace_position(sort: &SortExec) -> Option<Vec<(&PlanRef, usize)>> {
    let key = sort.expr().first();
    let mut column = column_index(&key.expr).filter(|_| !key.options.descending)?;
    let mut node = sort.input();
    let mut path = Vec::new();
    loop {
        path.push((node, column));
        if let Some(positions) = node.downcast_ref::<RowPositionExec>() {
            return (positions.column() == column).then_some(path);
        }
        let input = node.children().pop()?;
        if let Some(projection) = node.downcast_ref::<ProjectionExec>() {
            column = column_index(&projection.expr()[column].expr)?;
        } else if let Some(filter) = node.downcast_ref::<FilterExec>() {
            column = filter.projection().as_ref().map_or(column, |columns| columns[column]);
        } else if node.name() == "BundleExec" {
            column = input.schema().column_with_name(node.schema().field(column).name())?.0;
        } else if !node.is::<ResetEquivalencesExec>() {
            return None;
        }
        node = input;
    }
}

/// Applies a limit of up to one batch in scan order below the projections, so that they see no other rows.
#[derive(Debug)]
pub(crate) struct FirstRowsRule;

impl PhysicalOptimizerRule for FirstRowsRule {
    fn optimize(&self, plan: PlanRef, _: &ConfigOptions) -> Result<PlanRef> {
        plan.transform_up(|node| Ok(push_down_limit(&node)?.map_or(Transformed::no(node), Transformed::yes))).data()
    }

    fn name(&self) -> &str {
        "FirstRows"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn push_down_limit(node: &PlanRef) -> Result<Option<PlanRef>> {
    let is_small = node.fetch().is_some_and(|rows| rows <= BATCH_ROWS);
    let Some(sort) = node.downcast_ref::<SortExec>().filter(|sort| is_small && !sort.preserve_partitioning()) else {
        return Ok(None);
    };
    let Some(path) = trace_position(sort) else { return Ok(None) };
    let take_first_rows = |input: PlanRef, column: usize| -> PlanRef {
        let position = Arc::new(Column::new(input.schema().field(column).name(), column));
        let key = PhysicalSortExpr::new(position, sort.expr().first().options);
        Arc::new(SortExec::new([key].into(), input).with_fetch(sort.fetch()))
    };

    // All partitions search for the rows that pass a filter. Without one, a single task reads the start of the table.
    let filter = path.iter().position(|(operator, _)| operator.is::<FilterExec>());
    let depth = filter.unwrap_or(path.len() - 1);
    let (input, column) = path[depth];
    let input = if filter.is_some() { Arc::clone(input) } else { merge_partitions(input)? };

    // The barrier keeps projection pushdown from undoing this.
    let mut plan: PlanRef = Arc::new(ResetEquivalencesExec::new(take_first_rows(input, column))?);
    for &(operator, _) in path[..depth].iter().rev() {
        plan = with_inputs(Arc::clone(operator), vec![plan])?;
    }
    // The rows of a JSON array share a position, and the next key has their order in the file.
    with_inputs(Arc::clone(node), vec![plan]).map(Some)
}

/// Makes the scan below a [`RowPositionExec`] read all its files in one partition.
fn merge_partitions(positions: &PlanRef) -> Result<PlanRef> {
    let Some(mut config) = file_scan_config(positions.children()[0].as_ref()).cloned() else { return Ok(Arc::clone(positions)) };
    let files = std::mem::take(&mut config.file_groups).into_iter().flat_map(FileGroup::into_inner).collect();
    config.file_groups = vec![FileGroup::new(files)];
    // The optimizer does not divide a scan that declares its partitioning.
    config.output_partitioning = Some(Partitioning::UnknownPartitioning(1));
    let scan: PlanRef = DataSourceExec::from_data_source(config);
    with_inputs(Arc::clone(positions), vec![scan])
}

/// Returns a replacement for a sort whose input is in scan order. With a limit, it stops the scan early.
pub(crate) fn skip_sort(node: &PlanRef) -> Option<PlanRef> {
    let sort = node.downcast_ref::<SortExec>().filter(|sort| is_in_scan_order(sort))?;
    let mut input = Arc::clone(sort.input());
    if let Some(rows) = sort.fetch() {
        // A filter that does not know the limit would first collect a whole batch.
        let limited = input.with_fetch(Some(input.fetch().map_or(rows, |own| own.min(rows))));
        input = limited.unwrap_or_else(|| Arc::new(LocalLimitExec::new(Arc::clone(sort.input()), rows)));
    }
    Some(Arc::new(ScanOrderExec { input, properties: Arc::clone(node.properties()) }))
}

/// Returns its input, with the properties of the sort that it replaces.
#[derive(Debug)]
struct ScanOrderExec {
    input: PlanRef,
    properties: Arc<PlanProperties>,
}

impl ScanOrderExec {
    fn with_input(&self, input: PlanRef) -> Result<Self> {
        Ok(Self { input, properties: Arc::clone(&self.properties) })
    }
}

impl DisplayAs for ScanOrderExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScanOrderExec")
    }
}

impl ExecutionPlan for ScanOrderExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.input.execute(partition, context)
    }
}
