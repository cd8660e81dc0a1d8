//! Limits on the size of a logical plan, which bound planning time and stack usage.
//!
//! The optimizer inlines the expressions of one projection into the next, so `a + a AS a` in thirty nested SELECTs
//! would grow to a billion terms. Every expression is therefore measured as if all the columns that it reads were
//! inlined.

use std::collections::HashSet;
use std::ops::ControlFlow;

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion, TreeNodeVisitor};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::sqlparser::ast::{self, VisitorMut, WindowSpec, WindowType};
use sheaf_job::JobError;

use super::message;
use super::walk::walk;
use crate::bundle_schema;

/// The maximum number of plan nodes, with views and CTEs inlined.
const MAX_NODES: usize = 4_000;
/// The maximum nesting of joins, subqueries, aggregates, windows and sorts. The optimizer cannot merge them, and
/// planning, serializing and running a plan all use stack space for each.
const MAX_HEIGHT: usize = 1_000;
/// The maximum number of columns of one plan node.
pub(super) const MAX_COLUMNS: usize = 20_000;
/// The maximum total number of columns of all plan nodes.
const MAX_ALL_COLUMNS: usize = 1_000_000;
/// The maximum total number of columns of all joins, counting both sides. Optimizer time is quadratic in it.
const MAX_JOINED_COLUMNS: usize = 50_000;
/// The maximum nesting of operators and calls. Evaluating and printing use a few KiB of stack per level.
const MAX_DEPTH: u64 = 250;
/// The maximum number of operators, calls and columns in one expression.
const MAX_TERMS: u64 = 20_000;
/// The maximum number of operators, calls and columns in all expressions of a plan.
const MAX_ALL_TERMS: u64 = 2_000_000;

/// Returns an error if the plan exceeds a limit.
pub(super) fn check(plan: &LogicalPlan, path: &str) -> Result<(), JobError> {
    let failed = |e| JobError::at(path, message(&e));
    check_size(plan, path)?;
    let mut visitor = InlinedSizeVisitor::default();
    plan.visit_with_subqueries(&mut visitor).map_err(failed)?;
    if let Some(height) = visitor.heights.pop().filter(|height| *height > MAX_HEIGHT) {
        let what = format!(
            "the query nests {height} joins, subqueries, aggregates, windows and sorts, at most {MAX_HEIGHT} are allowed"
        );
        return Err(
            JobError::at(path, what).hint("each window with its own PARTITION BY or ORDER BY counts: split it into several jobs")
        );
    }
    let SizeSummary { depth, terms, total_terms: all } = visitor.summary;
    let remedy = "compute some of the expressions in a separate job that writes its result";
    if depth > MAX_DEPTH {
        let what = format!("too many nested operators after inlining subqueries and views ({depth}, at most {MAX_DEPTH})");
        return Err(JobError::at(path, what).hint(remedy));
    }
    if terms > MAX_TERMS || all > MAX_ALL_TERMS {
        let what =
            format!("an expression has {terms} terms after inlining subqueries and views, at most {MAX_TERMS} are allowed");
        let all = format!("the query's expressions have {all} terms, at most {MAX_ALL_TERMS} are allowed");
        return Err(JobError::at(path, if terms > MAX_TERMS { what } else { all }).hint(remedy));
    }
    Ok(())
}

/// Rejects a SELECT with more different windows than a plan may stack. This cannot wait for the plan: each window gets an
/// operator with all earlier columns, so planning 20,000 of them would take more than 10 GB.
pub(super) fn check_windows(statement: &mut ast::Statement, path: &str) -> Result<(), JobError> {
    if walk(statement, &mut WindowCounter { open: vec![HashSet::new()] }).is_continue() {
        return Ok(());
    }
    let what = format!("a SELECT has more than {MAX_HEIGHT} different windows, at most {MAX_HEIGHT} are allowed");
    Err(JobError::at(path, what).hint("each window with its own PARTITION BY or ORDER BY counts: split it into several jobs"))
}

/// Stops as soon as one SELECT exceeds the window limit.
struct WindowCounter {
    /// The windows outside any SELECT, and those of each SELECT that is being visited, without their frames.
    open: Vec<HashSet<String>>,
}

impl VisitorMut for WindowCounter {
    type Break = ();

    fn pre_visit_select(&mut self, _: &mut ast::Select) -> ControlFlow<()> {
        self.open.push(HashSet::new());
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, _: &mut ast::Select) -> ControlFlow<()> {
        self.open.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        let (ast::Expr::Function(call), Some(windows)) = (expr, self.open.last_mut()) else { return ControlFlow::Continue(()) };
        windows.extend(call.over.as_ref().map(|window| match window {
            WindowType::WindowSpec(spec) => WindowSpec { window_frame: None, ..spec.clone() }.to_string(),
            WindowType::NamedWindow(name) => name.to_string(),
        }));
        if windows.len() > MAX_HEIGHT { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

/// Checks the node and column counts, stopping as soon as a limit is exceeded. This runs first, because a plan with
/// shared subplans may be a small graph with very many paths.
fn check_size(plan: &LogicalPlan, path: &str) -> Result<(), JobError> {
    let (mut nodes, mut widest, mut columns, mut joined) = (0, 0, 0, 0);
    let walk = plan.apply_with_subqueries(|node| {
        let width = bundle_schema::flat_fields(node.schema().as_arrow()).count();
        (nodes, widest, columns) = (nodes + 1, width.max(widest), columns + width);
        joined += if matches!(node, LogicalPlan::Join(_)) { width } else { 0 };
        let is_exceeded = nodes > MAX_NODES || widest > MAX_COLUMNS || columns > MAX_ALL_COLUMNS || joined > MAX_JOINED_COLUMNS;
        Ok(if is_exceeded { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    walk.map_err(|e| JobError::at(path, message(&e)))?;
    let what = match () {
        () if nodes > MAX_NODES => format!("the query plan has more than {MAX_NODES} nodes"),
        () if widest > MAX_COLUMNS => format!("a node of the query plan has {widest} columns, at most {MAX_COLUMNS} are allowed"),
        () if columns > MAX_ALL_COLUMNS => {
            format!("the nodes of the query plan have more than {MAX_ALL_COLUMNS} columns in total")
        }
        () if joined > MAX_JOINED_COLUMNS => {
            format!("the joins of the query have more than {MAX_JOINED_COLUMNS} columns in total")
        }
        () => return Ok(()),
    };
    Err(JobError::at(path, what).hint("split it into several jobs, or select fewer columns early"))
}

/// The size of an expression after the columns that it reads are inlined.
#[derive(Debug, Clone, Copy, Default)]
struct InlinedSize {
    depth: u64,
    terms: u64,
}

/// The greatest depth and term count of any expression, and the term count of all expressions.
#[derive(Debug, Default)]
struct SizeSummary {
    depth: u64,
    terms: u64,
    total_terms: u64,
}

/// Computes the inlined size of every expression of a plan, bottom up.
#[derive(Default)]
struct InlinedSizeVisitor {
    /// The column sizes of each visited node whose parent has not been finished.
    done: Vec<Vec<InlinedSize>>,
    /// The heights of the same nodes, counted as for [`MAX_HEIGHT`].
    heights: Vec<usize>,
    /// For each node being visited, the length of `done` when it was entered.
    open: Vec<usize>,
    summary: SizeSummary,
}

impl<'n> TreeNodeVisitor<'n> for InlinedSizeVisitor {
    type Node = LogicalPlan;

    fn f_down(&mut self, _node: &'n LogicalPlan) -> Result<TreeNodeRecursion> {
        self.open.push(self.done.len());
        Ok(TreeNodeRecursion::Continue)
    }

    fn f_up(&mut self, node: &'n LogicalPlan) -> Result<TreeNodeRecursion> {
        let first = self.open.pop().unwrap_or_default();
        let below = self.done.split_off(first);
        // Each subquery becomes a join below this node.
        let subqueries = below.len().saturating_sub(node.inputs().len());
        let merges = matches!(node, LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_));
        let highest = self.heights.drain(first..).max();
        self.heights.push(highest.map_or(0, |highest| highest + subqueries + usize::from(!merges)));
        // Subqueries are visited before inputs. They are skipped here, because each is read as a single value.
        let inputs = &below[subqueries..];
        let joined: Vec<InlinedSize> = inputs.iter().flatten().copied().collect();
        let schema = joined_schema(node)?;
        let exprs = node.expressions();
        let mut sizes = Vec::with_capacity(exprs.len());
        for expr in &exprs {
            let size = inlined_size(expr, &schema, &joined)?;
            self.summary.depth = self.summary.depth.max(size.depth);
            self.summary.terms = self.summary.terms.max(size.terms);
            self.summary.total_terms = self.summary.total_terms.saturating_add(size.terms);
            sizes.push(size);
        }
        self.done.push(output_sizes(node, sizes, inputs, joined));
        Ok(TreeNodeRecursion::Continue)
    }
}

/// Returns the sizes of a node's output columns. The results of aggregates, windows and scans are never inlined, so
/// each counts as one term.
fn output_sizes(
    node: &LogicalPlan,
    exprs: Vec<InlinedSize>,
    inputs: &[Vec<InlinedSize>],
    joined: Vec<InlinedSize>,
) -> Vec<InlinedSize> {
    let width = node.schema().fields().len();
    let mut columns = match node {
        LogicalPlan::Projection(_) => exprs,
        LogicalPlan::Aggregate(aggregate) => exprs.into_iter().take(aggregate.group_expr.len()).collect(),
        LogicalPlan::Union(_) => {
            let max_over_inputs = |i: usize| {
                let all = inputs.iter().filter_map(|input| input.get(i));
                all.fold(InlinedSize::default(), |a, b| InlinedSize { depth: a.depth.max(b.depth), terms: a.terms.max(b.terms) })
            };
            (0..width).map(max_over_inputs).collect()
        }
        _ => joined,
    };
    columns.resize(width, InlinedSize { depth: 0, terms: 1 });
    columns
}

/// Returns the concatenated schema of a join's inputs, or the schema of the first input of any other node.
fn joined_schema(node: &LogicalPlan) -> Result<DFSchema> {
    match node {
        LogicalPlan::Join(join) => join.left.schema().join(join.right.schema()),
        other => Ok(other.inputs().first().map_or_else(DFSchema::empty, |input| input.schema().as_ref().clone())),
    }
}

/// Returns the inlined size of `expr`, given the sizes of the columns of `schema`.
fn inlined_size(expr: &Expr, schema: &DFSchema, columns: &[InlinedSize]) -> Result<InlinedSize> {
    struct Walk<'a> {
        schema: &'a DFSchema,
        columns: &'a [InlinedSize],
        current_depth: u64,
        found: InlinedSize,
    }
    impl<'n> TreeNodeVisitor<'n> for Walk<'_> {
        type Node = Expr;

        fn f_down(&mut self, expr: &'n Expr) -> Result<TreeNodeRecursion> {
            let inner = match expr {
                Expr::Column(column) => {
                    let column_size = self.schema.maybe_index_of_column(column).and_then(|i| self.columns.get(i));
                    column_size.copied().unwrap_or(InlinedSize { depth: 0, terms: 1 })
                }
                Expr::Literal(..) | Expr::Alias(_) => InlinedSize { depth: 0, terms: 1 },
                _ => {
                    self.current_depth += 1;
                    InlinedSize { depth: 0, terms: 1 }
                }
            };
            self.found.depth = self.found.depth.max(self.current_depth.saturating_add(inner.depth));
            self.found.terms = self.found.terms.saturating_add(inner.terms);
            Ok(TreeNodeRecursion::Continue)
        }

        fn f_up(&mut self, expr: &'n Expr) -> Result<TreeNodeRecursion> {
            if !matches!(expr, Expr::Column(_) | Expr::Literal(..) | Expr::Alias(_)) {
                self.current_depth -= 1;
            }
            Ok(TreeNodeRecursion::Continue)
        }
    }
    let mut walk = Walk { schema, columns, current_depth: 0, found: InlinedSize::default() };
    expr.visit(&mut walk)?;
    Ok(walk.found)
}
