//! Required column analysis: finds the output columns of each plan node that its ancestors read.
//!
//! Rows that are equal in these columns are interchangeable, so tie-breaking needs no others. A window that uses two
//! columns of a 200-column table therefore does not sort by all 200.

use std::collections::{BTreeSet, HashMap};
use std::mem::Discriminant;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, JoinType, Result};
use datafusion::logical_expr::{Distinct, Expr, LogicalPlan};
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};

/// The required output columns of a node, by position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RequiredColumns {
    /// Every column.
    All,
    /// Only the columns at these positions.
    Some(BTreeSet<usize>),
}

impl RequiredColumns {
    /// Returns whether `column` is required.
    pub(super) fn contains(&self, column: usize) -> bool {
        match self {
            Self::All => true,
            Self::Some(columns) => columns.contains(&column),
        }
    }

    fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::Some(a), Self::Some(b)) => Self::Some(&a | &b),
            _ => Self::All,
        }
    }

    /// Returns the required columns in `start..end`, renumbered from `start`.
    fn slice(&self, start: usize, end: usize) -> Self {
        match self {
            Self::All => Self::All,
            Self::Some(columns) => Self::Some(columns.range(start..end).map(|c| c - start).collect()),
        }
    }
}

/// The required columns of every node of a plan and its subqueries, in the order in which a rewriter visits them.
pub(super) struct RequiredColumnsByNode {
    /// The variant, the column count and the required columns of each node.
    nodes: Vec<(Discriminant<LogicalPlan>, usize, RequiredColumns)>,
    next_index: usize,
}

impl RequiredColumnsByNode {
    pub(super) fn analyze(plan: &LogicalPlan) -> Result<Self> {
        let (mut nodes, mut by_address) = (Vec::new(), HashMap::<*const LogicalPlan, RequiredColumns>::new());
        plan.apply_with_subqueries_dyn(|node| {
            let required = by_address.get(&std::ptr::from_ref(node)).cloned().unwrap_or(RequiredColumns::All);
            for (input, input_required) in node.inputs().into_iter().zip(required_input_columns(node, &required)) {
                // A node with several parents must provide the columns that any of them requires.
                let address = std::ptr::from_ref(input);
                let merged_required = match by_address.remove(&address) {
                    Some(previous_required) => previous_required.union(input_required),
                    None => input_required,
                };
                by_address.insert(address, merged_required);
            }
            nodes.push((std::mem::discriminant(node), node.schema().fields().len(), required));
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(Self { nodes, next_index: 0 })
    }

    /// Returns the required columns of the next node, or all columns if `node` does not match the node that was
    /// analyzed.
    pub(super) fn next(&mut self, node: &LogicalPlan) -> RequiredColumns {
        let entry = self.nodes.get(self.next_index);
        self.next_index += 1;
        match entry {
            Some((variant, width, required))
                if *variant == std::mem::discriminant(node) && *width == node.schema().fields().len() =>
            {
                required.clone()
            }
            _ => RequiredColumns::All,
        }
    }
}

/// Returns the columns that a node requires from each input, given its own required output columns.
pub(super) fn required_input_columns(plan: &LogicalPlan, required: &RequiredColumns) -> Vec<RequiredColumns> {
    match plan {
        LogicalPlan::Projection(node) => {
            let exprs = node.expr.iter().enumerate().filter(|(i, _)| required.contains(*i)).map(|(_, e)| e);
            vec![referenced_columns(exprs, node.input.schema())]
        }
        LogicalPlan::Filter(node) => vec![required.clone().union(referenced_columns([&node.predicate], node.input.schema()))],
        LogicalPlan::Sort(node) => {
            vec![required.clone().union(referenced_columns(node.expr.iter().map(|s| &s.expr), node.input.schema()))]
        }
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Limit(_) | LogicalPlan::Subquery(_) => vec![required.clone()],
        LogicalPlan::Window(node) => {
            let schema = node.input.schema();
            vec![required.slice(0, schema.fields().len()).union(referenced_columns(&node.window_expr, schema))]
        }
        LogicalPlan::Aggregate(node) => {
            vec![referenced_columns(node.group_expr.iter().chain(&node.aggr_expr), node.input.schema())]
        }
        LogicalPlan::Distinct(Distinct::On(node)) => {
            let sort = node.sort_expr.iter().flatten().map(|s| &s.expr);
            vec![referenced_columns(node.on_expr.iter().chain(&node.select_expr).chain(sort), node.input.schema())]
        }
        // Lateral joins fall through to all columns, because the left columns that they read appear only inside the
        // subquery.
        LogicalPlan::Join(node)
            if matches!(node.join_type, JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full)
                && node.right.all_out_ref_exprs().is_empty() =>
        {
            let (left, right) = (node.left.schema(), node.right.schema());
            let left_width = left.fields().len();
            let keys = |side: fn(&(Expr, Expr)) -> &Expr, schema| referenced_columns(node.on.iter().map(side), schema);
            let output_required = match &node.filter {
                Some(filter) => required.clone().union(referenced_columns([filter], &node.schema)),
                None => required.clone(),
            };
            vec![
                output_required.slice(0, left_width).union(keys(|on| &on.0, left)),
                output_required.slice(left_width, left_width + right.fields().len()).union(keys(|on| &on.1, right)),
            ]
        }
        other => vec![RequiredColumns::All; other.inputs().len()],
    }
}

/// Returns the columns of `schema` that the expressions read. Returns all columns if there is a subquery or an
/// unresolved column.
fn referenced_columns<'a>(exprs: impl IntoIterator<Item = &'a Expr>, schema: &DFSchema) -> RequiredColumns {
    let mut column_indices = BTreeSet::new();
    for expr in exprs {
        let has_subquery = expr.exists(|e| {
            Ok(matches!(e, Expr::Exists(_) | Expr::InSubquery(_) | Expr::ScalarSubquery(_) | Expr::SetComparison(_)))
        });
        if has_subquery.unwrap_or(true) {
            return RequiredColumns::All;
        }
        for column in expr.column_refs() {
            match schema.maybe_index_of_column(column) {
                Some(index) => column_indices.insert(index),
                None => return RequiredColumns::All,
            };
        }
    }
    RequiredColumns::Some(column_indices)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use arrow::datatypes::{DataType, Field, Schema};
    use datafusion::logical_expr::{LogicalPlanBuilder, col, table_scan};

    fn some(columns: &[usize]) -> RequiredColumns {
        RequiredColumns::Some(columns.iter().copied().collect())
    }

    fn scan(name: &str) -> LogicalPlanBuilder {
        let fields: Vec<_> = ["a", "b", "c"].iter().map(|n| Field::new(*n, DataType::Int64, true)).collect();
        table_scan(Some(name), &Schema::new(fields), None).unwrap()
    }

    #[test]
    fn unread_columns_are_not_required() {
        let plan = scan("t").filter(col("b").gt(col("a"))).unwrap().project([col("c"), col("a")]).unwrap();
        let plan = plan.project([col("c")]).unwrap().build().unwrap();
        let mut required = RequiredColumnsByNode::analyze(&plan).unwrap();
        let mut visited = Vec::new();
        plan.apply(|node| {
            visited.push(required.next(node));
            Ok(TreeNodeRecursion::Continue)
        })
        .unwrap();
        assert_eq!(visited, [RequiredColumns::All, some(&[0]), some(&[2]), some(&[0, 1, 2])]);
    }

    #[test]
    fn join_splits_required_columns_between_its_inputs() {
        let right = scan("u").build().unwrap();
        let plan = scan("t").join(right, JoinType::Left, (vec!["t.a"], vec!["u.b"]), None).unwrap().build().unwrap();
        assert_eq!(required_input_columns(&plan, &some(&[1, 5])), [some(&[0, 1]), some(&[1, 2])]);
        assert_eq!(required_input_columns(&plan, &RequiredColumns::All), [RequiredColumns::All, RequiredColumns::All]);
    }
}
