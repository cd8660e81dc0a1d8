//! The key of an output: that of the query's last join, window or grouping, whose shuffle can then also serve the writers.
//!
//! The key decides the order of the output's rows. It is therefore chosen from the unoptimized logical plan, which is the
//! same on every cluster. [`super::shuffle_reuse`] decides whether a physical plan saves its last shuffle.

use std::sync::Arc;

use datafusion::common::{Column, DFSchema, JoinType, Result};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable, Filter, Join, LogicalPlan, LogicalPlanBuilder, Operator, Projection, SubqueryAlias,
    TableScan, lit,
};
use sheaf_sql_operators::shuffle::key_bucket::{is_bucket_key, key_bucket};

/// The name of the column with a row's bucket.
const KEY_BUCKET_COLUMN: &str = "__key_bucket";
/// The most operators through which a column is traced.
const MAX_DEPTH: usize = 64;

/// Columns of a table that become the key.
pub(crate) struct KeySource {
    pub(crate) scan: TableScan,
    columns: Vec<Column>,
}

/// The key of an output.
pub(crate) struct OutputKey {
    /// The number of operators above the one that has the key.
    depth: usize,
    /// The positions of the key among that operator's columns.
    columns: Vec<usize>,
    /// The tables whose keys may be hot. The key of a grouping is unique, and has none.
    pub(crate) sources: Vec<KeySource>,
}

impl OutputKey {
    /// Returns the key, if only projections and filters follow its operator.
    pub(crate) fn find(plan: &LogicalPlan) -> Option<Self> {
        let path = std::iter::successors(Some(plan), |node| match node {
            LogicalPlan::Projection(Projection { input, .. })
            | LogicalPlan::Filter(Filter { input, .. })
            | LogicalPlan::SubqueryAlias(SubqueryAlias { input, .. }) => Some(input),
            _ => None,
        });
        let (depth, node) = path.take(MAX_DEPTH).enumerate().last()?;

        let (columns, sources) = match node {
            LogicalPlan::Aggregate(aggregate) if !aggregate.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) => {
                ((0..aggregate.group_expr.len()).collect(), Vec::new())
            }
            LogicalPlan::Window(window) => {
                let Expr::WindowFunction(call) = window.window_expr.first()?.clone().unalias() else { return None };
                let columns = find_positions(&call.params.partition_by, window.input.schema())?;
                let source = trace_to_scan(&window.input, columns.clone())?;
                (columns, vec![source])
            }
            LogicalPlan::Join(join) => find_join_key(join)?,
            _ => return None,
        };
        let is_supported = columns.iter().all(|index| is_bucket_key(node.schema().field(*index).data_type()));
        (is_supported && !columns.is_empty()).then_some(Self { depth, columns, sources })
    }

    /// Returns the plan, which must be the one that has this key, with each row's bucket as an additional last column.
    pub(crate) fn append_bucket(&self, plan: &LogicalPlan, bits: u32) -> Result<LogicalPlan> {
        self.append_bucket_at(plan, self.depth, bits)
    }

    fn append_bucket_at(&self, node: &LogicalPlan, depth: usize, bits: u32) -> Result<LogicalPlan> {
        let Some(remaining) = depth.checked_sub(1) else {
            let columns = node.schema().columns();
            let bucket = call_key_bucket(self.columns.iter().map(|index| &columns[*index]), bits);
            let exprs = columns.into_iter().map(Expr::Column).chain([bucket]).collect();
            return Projection::try_new(exprs, Arc::new(node.clone())).map(LogicalPlan::Projection);
        };
        let input = self.append_bucket_at(node.inputs()[0], remaining, bits)?;
        let mut exprs = node.expressions();
        if matches!(node, LogicalPlan::Projection(_)) {
            exprs.extend(input.schema().columns().pop().map(Expr::Column));
        }
        node.with_new_exprs(exprs, vec![input])
    }
}

impl KeySource {
    /// Returns the plan of the bucket of each row of the table.
    pub(crate) fn plan_buckets(&self, bits: u32) -> Result<LogicalPlanBuilder> {
        LogicalPlanBuilder::from(LogicalPlan::TableScan(self.scan.clone())).project([call_key_bucket(&self.columns, bits)])
    }
}

fn call_key_bucket<'a>(columns: impl IntoIterator<Item = &'a Column>, bits: u32) -> Expr {
    let arguments = std::iter::once(lit(bits)).chain(columns.into_iter().cloned().map(Expr::Column));
    key_bucket().call(arguments.collect()).alias(KEY_BUCKET_COLUMN)
}

/// Returns the positions of expressions that are all columns.
fn find_positions(exprs: &[Expr], schema: &DFSchema) -> Option<Vec<usize>> {
    exprs.iter().map(|expr| schema.maybe_index_of_column(expr.try_as_col()?)).collect()
}

/// Returns the positions of a join's equal columns on a side that every output row has, and the sources of both sides.
fn find_join_key(join: &Join) -> Option<(Vec<usize>, Vec<KeySource>)> {
    let (left, right) = (join.left.schema(), join.right.schema());
    let conditions = join.filter.iter().flat_map(split_conjunction).filter_map(|condition| match condition {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => Some((left.as_ref(), right.as_ref())),
        _ => None,
    });

    let mut left_keys = Vec::new();
    let mut right_keys = Vec::new();
    for (first, second) in join.on.iter().map(|(first, second)| (first, second)).chain(conditions) {
        let locate = |a: &Expr, b: &Expr| {
            let positions = (left.maybe_index_of_column(a.try_as_col()?)?, right.maybe_index_of_column(b.try_as_col()?)?);
            (a.get_type(left).ok()? == b.get_type(right).ok()?).then_some(positions)
        };
        if let Some((left_key, right_key)) = locate(first, second).or_else(|| locate(second, first)) {
            left_keys.push(left_key);
            right_keys.push(right_key);
        }
    }

    let columns = match join.join_type {
        JoinType::Inner | JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti => left_keys.clone(),
        JoinType::Right => right_keys.iter().map(|index| left.fields().len() + index).collect(),
        _ => return None,
    };
    Some((columns, vec![trace_to_scan(&join.left, left_keys)?, trace_to_scan(&join.right, right_keys)?]))
}

/// Returns the table from which the columns at these positions come unchanged.
fn trace_to_scan(mut node: &LogicalPlan, mut positions: Vec<usize>) -> Option<KeySource> {
    for _ in 0..MAX_DEPTH {
        let is_within = |input: &LogicalPlan| positions.iter().all(|index| *index < input.schema().fields().len());
        node = match node {
            LogicalPlan::TableScan(scan) => {
                let columns = positions.iter().map(|index| Column::from(scan.projected_schema.qualified_field(*index)));
                return Some(KeySource { scan: scan.clone(), columns: columns.collect() });
            }
            LogicalPlan::Projection(projection) => {
                let exprs: Vec<Expr> = positions.iter().map(|index| projection.expr[*index].clone().unalias()).collect();
                positions = find_positions(&exprs, projection.input.schema())?;
                &projection.input
            }
            LogicalPlan::Filter(Filter { input, .. }) | LogicalPlan::SubqueryAlias(SubqueryAlias { input, .. }) => input,
            LogicalPlan::Window(window) if is_within(&window.input) => &window.input,
            LogicalPlan::Join(join) if matches!(join.join_type, JoinType::Inner | JoinType::Left) && is_within(&join.left) => {
                &join.left
            }
            _ => return None,
        };
    }
    None
}
