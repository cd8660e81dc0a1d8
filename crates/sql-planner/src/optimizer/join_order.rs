//! Join reordering: runs adjacent inner joins in the order that keeps their intermediate results small.
//!
//! The search is greedy operator ordering: of the joins whose tables are available, the one with the fewest
//! [estimated rows](super::cardinality) runs next. These rules limit the harm of a wrong estimate:
//!
//! * Each join keeps its whole condition, so none becomes a cross join, or a join on a part of its keys.
//! * A join whose keys have no bounds may multiply its rows by any factor, so it stays above the joins written below it.
//! * A join whose condition can fail keeps its place, so that it sees the same rows and raises the same errors.
//! * The written order stays if the size of an input is unknown, or if another order gains little.
//!
//! The rewrite follows logical optimization, whose result decides how a job's rows are prepared, and so affects models.

use std::ops::Range;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, JoinConstraint, JoinType, Result, TableReference};
use datafusion::logical_expr::{Expr, Join, LogicalPlan, Projection};
use sheaf_sql_core::deadline;
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_operators::expressions::short_circuit::can_fail;

use super::cardinality::{ColumnEstimate, RowEstimate, estimate_join, estimate_plan};
use super::outer_joins::{as_column, eliminate_outer_joins};

/// The written order must handle more than this many times the rows of another order, counting inputs and results.
const MIN_GAIN: f64 = 1.5;

/// Rewrites an optimized plan. Returns `None` if it has no join.
pub(crate) fn reorder_joins(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    if !plan.exists(|node| Ok(matches!(node, LogicalPlan::Join(_))))? {
        return Ok(None);
    }
    Ok(Some(reorder_trees(eliminate_outer_joins(plan.clone())?)?.data))
}

fn reorder_trees(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    plan.transform_down(|node| {
        if !is_join_tree(&node)? {
            return Ok(Transformed::no(node));
        }
        deadline::check()?;
        let tree = reorder_inputs(node)?;
        let reordered = reorder_tree(&tree.data)?;
        let is_changed = tree.transformed || reordered.is_some();
        Ok(Transformed::new(reordered.unwrap_or(tree.data), is_changed, TreeNodeRecursion::Jump))
    })
}

/// Reorders the joins inside the inputs of a tree, such as those below an aggregation or an outer join.
fn reorder_inputs(tree: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    tree.transform_down(|node| match is_join_tree(&node)? {
        true => Ok(Transformed::no(node)),
        false => Ok(Transformed { tnr: TreeNodeRecursion::Jump, ..reorder_trees(node)? }),
    })
}

/// Returns whether a node is a join that may move, or only selects and renames the columns of one.
fn is_join_tree(mut node: &LogicalPlan) -> Result<bool> {
    loop {
        node = match node {
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            LogicalPlan::Projection(projection) if projection.expr.iter().all(|expr| as_column(expr).is_some()) => {
                &projection.input
            }
            LogicalPlan::Join(join) if join.join_type == JoinType::Inner && !join.on.is_empty() => {
                for expr in join.on.iter().flat_map(|(left, right)| [left, right]).chain(&join.filter) {
                    if can_fail(expr, &join.schema)? {
                        return Ok(false);
                    }
                }
                return Ok(true);
            }
            _ => return Ok(false),
        };
    }
}

/// Returns a tree of joins in a better order, if there is one.
fn reorder_tree(tree: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let mut graph = JoinGraph::default();
    let Some(output) = graph.add(tree)? else { return Ok(None) };
    let written = graph.find_order(/* is_greedy */ false);
    let greedy = graph.find_order(/* is_greedy */ true);
    if written.total_rows > MIN_GAIN * greedy.total_rows { graph.build(&greedy, &output, tree).map(Some) } else { Ok(None) }
}

/// The inputs and the joins of a tree. Both, and all columns of the inputs, are identified by their positions here.
#[derive(Default)]
struct JoinGraph<'a> {
    inputs: Vec<GraphInput<'a>>,
    /// The joins, each after those that are written below it.
    joins: Vec<GraphJoin<'a>>,
    columns: Vec<GraphColumn>,
}

struct GraphInput<'a> {
    plan: &'a LogicalPlan,
    rows: f64,
    columns: Range<usize>,
}

struct GraphColumn {
    input: usize,
    /// The column with a qualifier of its own, because the subqueries of a tree may use the same names.
    unique_name: Column,
    estimate: ColumnEstimate,
}

struct GraphJoin<'a> {
    written: &'a Join,
    /// The keys and the filter, with the unique names of their columns.
    on: Vec<(Expr, Expr)>,
    filter: Option<Expr>,
    /// The columns that they read.
    columns: Vec<usize>,
    /// The inputs that the left and the right side must contain.
    required_inputs: [Vec<usize>; 2],
    selectivity: f64,
}

/// An order in which all joins run.
struct JoinOrder {
    steps: Vec<JoinStep>,
    /// The estimated rows of all inputs and of all results.
    total_rows: f64,
}

struct JoinStep {
    join: usize,
    /// The input that stands for each side. The left one stands for the result afterwards.
    sides: [usize; 2],
    /// The estimated rows of the result.
    rows: f64,
    is_right_smaller: bool,
}

impl<'a> JoinGraph<'a> {
    /// Adds a tree or one of its inputs, and returns its columns. Returns `None` if the size of an input is unknown.
    fn add(&mut self, node: &'a LogicalPlan) -> Result<Option<Vec<usize>>> {
        if !is_join_tree(node)? {
            return Ok(estimate_plan(node)?.map(|estimate| self.add_input(node, estimate)));
        }
        match node {
            LogicalPlan::Join(join) => {
                let first_left = self.inputs.len();
                let Some(left) = self.add(&join.left)? else { return Ok(None) };
                let first_right = self.inputs.len();
                let Some(right) = self.add(&join.right)? else { return Ok(None) };
                self.add_join(
                    join,
                    [left.as_slice(), right.as_slice()],
                    [first_left..first_right, first_right..self.inputs.len()],
                )?;
                Ok(Some([left, right].concat()))
            }
            LogicalPlan::Projection(projection) => {
                let Some(input) = self.add(&projection.input)? else { return Ok(None) };
                let mut columns = Vec::new();
                for column in projection.expr.iter().filter_map(as_column) {
                    columns.push(input[projection.input.schema().index_of_column(column)?]);
                }
                Ok(Some(columns))
            }
            alias => self.add(alias.inputs()[0]),
        }
    }

    fn add_input(&mut self, plan: &'a LogicalPlan, estimate: RowEstimate) -> Vec<usize> {
        let first_column = self.columns.len();
        for (field, column_estimate) in plan.schema().fields().iter().zip(estimate.columns) {
            let qualifier = TableReference::bare(format!("column_{}", self.columns.len()));
            let unique_name = Column::new(Some(qualifier), field.name());
            self.columns.push(GraphColumn { input: self.inputs.len(), unique_name, estimate: column_estimate });
        }
        let columns = first_column..self.columns.len();
        self.inputs.push(GraphInput { plan, rows: estimate.rows, columns: columns.clone() });
        columns.collect()
    }

    /// Adds a join, given the columns and the inputs of its two sides.
    fn add_join(&mut self, join: &'a Join, side_columns: [&[usize]; 2], side_inputs: [Range<usize>; 2]) -> Result<()> {
        let schemas = [join.left.schema(), join.right.schema()];
        let mut columns = Vec::new();
        // Each column is looked up on the given side first.
        let mut rename = |expr: &Expr, side: usize| -> Result<Expr> {
            let renamed = expr.clone().transform_up(|part| {
                let Expr::Column(column) = &part else { return Ok(Transformed::no(part)) };
                let side = if schemas[side].is_column_from_schema(column) { side } else { 1 - side };
                let id = side_columns[side][schemas[side].index_of_column(column)?];
                columns.push(id);
                Ok(Transformed::yes(self.to_expr(id)))
            })?;
            Ok(renamed.data)
        };
        let mut on = Vec::new();
        for (left, right) in &join.on {
            on.push((rename(left, 0)?, rename(right, 1)?));
        }
        let filter = join.filter.as_ref().map(|filter| rename(filter, 0)).transpose()?;

        let [left, right] = [0, 1].map(|side: usize| RowEstimate {
            rows: self.inputs[side_inputs[side].clone()].iter().map(|input| input.rows).fold(1.0, f64::max),
            columns: side_columns[side].iter().map(|id| self.columns[*id].estimate).collect(),
        });
        let estimate = estimate_join(join, &left, &right);
        let required_inputs: [Vec<usize>; 2] = side_inputs.map(|inputs| {
            let read: Vec<usize> =
                columns.iter().map(|id| self.columns[*id].input).filter(|input| inputs.contains(input)).collect();
            if estimate.has_bounds && !read.is_empty() { read } else { inputs.collect() }
        });
        self.joins.push(GraphJoin { written: join, on, filter, columns, required_inputs, selectivity: estimate.selectivity });
        Ok(())
    }

    fn to_expr(&self, id: usize) -> Expr {
        Expr::Column(self.columns[id].unique_name.clone())
    }

    /// Returns the greedy order or the written one.
    fn find_order(&self, is_greedy: bool) -> JoinOrder {
        // Each input belongs to one partial result, for which another input may stand.
        let mut owners: Vec<usize> = (0..self.inputs.len()).collect();
        let mut rows: Vec<f64> = self.inputs.iter().map(|input| input.rows).collect();
        let mut order = JoinOrder { steps: Vec::new(), total_rows: rows.iter().sum() };
        let mut pending: Vec<usize> = (0..self.joins.len()).collect();
        loop {
            let find_owner = |inputs: &[usize]| {
                let owner = owners[inputs[0]];
                inputs.iter().all(|input| owners[*input] == owner).then_some(owner)
            };
            // The joins form a tree, so the first pending one can always run, and no two sides have been joined already.
            let mut candidates = pending.iter().filter_map(|&index| {
                let join = &self.joins[index];
                let left = find_owner(&join.required_inputs[0])?;
                let right = find_owner(&join.required_inputs[1])?;
                let result_rows = (rows[left] * rows[right] * join.selectivity).round().max(1.0);
                Some(JoinStep {
                    join: index,
                    sides: [left, right],
                    rows: result_rows,
                    is_right_smaller: rows[right] < rows[left],
                })
            });
            // Of equal candidates, `min_by` returns the first.
            let next = if is_greedy { candidates.min_by(|a, b| a.rows.total_cmp(&b.rows)) } else { candidates.next() };
            let Some(step) = next else { return order };

            let [left, right] = step.sides;
            for owner in owners.iter_mut().filter(|owner| **owner == right) {
                *owner = left;
            }
            rows[left] = step.rows;
            pending.retain(|index| *index != step.join);
            order.total_rows += step.rows;
            order.steps.push(step);
        }
    }

    /// Returns the plan of an order. `output` has the columns of the written tree.
    fn build(&self, order: &JoinOrder, output: &[usize], written: &LogicalPlan) -> Result<LogicalPlan> {
        let mut remaining_uses = vec![0_usize; self.columns.len()];
        for id in self.joins.iter().flat_map(|join| &join.columns).chain(output) {
            remaining_uses[*id] += 1;
        }

        // The partial results, each with its columns.
        let mut results: Vec<(Arc<LogicalPlan>, Vec<usize>)> = Vec::new();
        for input in &self.inputs {
            let columns = input.plan.schema().columns().into_iter().zip(&self.columns[input.columns.clone()]);
            let exprs = columns.map(|(name, column)| alias_as(Expr::Column(name), &column.unique_name)).collect();
            results.push((project(exprs, input.plan.clone())?, input.columns.clone().collect()));
        }

        let mut root = 0;
        for step in &order.steps {
            // The left side is hashed if DataFusion's own estimates do not decide.
            let join = &self.joins[step.join];
            let mut sides = step.sides.map(|side| results[side].clone());
            let mut on = join.on.clone();
            if step.is_right_smaller {
                sides.reverse();
                on = on.into_iter().map(|(left, right)| (right, left)).collect();
            }
            let [(left, left_columns), (right, right_columns)] = sides;
            let joined = Join::try_new(
                left,
                right,
                on,
                join.filter.clone(),
                JoinType::Inner,
                JoinConstraint::On,
                join.written.null_equality,
                /* null_aware */ false,
            )?;

            // Drop the columns that no later join reads.
            for id in &join.columns {
                remaining_uses[*id] -= 1;
            }
            let columns: Vec<usize> =
                left_columns.into_iter().chain(right_columns).filter(|id| remaining_uses[*id] > 0).collect();
            let exprs = columns.iter().map(|id| self.to_expr(*id)).collect();
            root = step.sides[0];
            results[root] = (project(exprs, LogicalPlan::Join(joined))?, columns);
        }

        let columns = output.iter().zip(written.schema().columns());
        let exprs = columns.map(|(id, name)| alias_as(self.to_expr(*id), &name)).collect();
        let (joined, _) = results.swap_remove(root);
        Projection::try_new_with_schema(exprs, joined, Arc::clone(written.schema())).map(LogicalPlan::Projection)
    }
}

fn alias_as(expr: Expr, name: &Column) -> Expr {
    expr.alias_qualified(name.relation.clone(), &name.name)
}

fn project(exprs: Vec<Expr>, input: LogicalPlan) -> Result<Arc<LogicalPlan>> {
    Ok(Arc::new(LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(input))?)))
}
