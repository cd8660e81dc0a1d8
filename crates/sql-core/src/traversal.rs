//! Type-erased traversals of DataFusion's plans and expressions.
//!
//! DataFusion's traversals are generic over the callback, so each call compiles another copy of a match over all kinds of
//! nodes. These methods pass the callback as a trait object, which leaves one copy per traversal and node type.

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan};

type Inspect<'f, N> = &'f mut dyn FnMut(&N) -> Result<TreeNodeRecursion>;
type Rewrite<'f, N> = &'f mut dyn FnMut(N) -> Result<Transformed<N>>;

/// The traversals of [`TreeNode`], under the same names. Import this trait instead of that one.
pub trait TreeTraversal: TreeNode {
    /// See [`TreeNode::apply`].
    fn apply<'n>(&'n self, mut f: impl FnMut(&'n Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        TreeNode::apply(self, &mut f as &mut dyn FnMut(&'n Self) -> Result<TreeNodeRecursion>)
    }

    /// See [`TreeNode::exists`].
    fn exists(&self, mut f: impl FnMut(&Self) -> Result<bool>) -> Result<bool> {
        TreeNode::exists(self, &mut f as &mut dyn FnMut(&Self) -> Result<bool>)
    }

    /// See [`TreeNode::map_children`].
    fn map_children(self, mut f: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::map_children(self, &mut f as Rewrite<'_, Self>)
    }

    /// See [`TreeNode::transform_down`].
    fn transform_down(self, mut f: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::transform_down(self, &mut f as Rewrite<'_, Self>)
    }

    /// See [`TreeNode::transform_up`].
    fn transform_up(self, mut f: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::transform_up(self, &mut f as Rewrite<'_, Self>)
    }
}

impl<N: TreeNode> TreeTraversal for N {}

/// The traversals that only [`LogicalPlan`] has. They need a suffix, because its own methods take precedence.
pub trait PlanTraversal: Sized {
    /// See [`LogicalPlan::apply_expressions`].
    fn apply_expressions_dyn(&self, f: impl FnMut(&Expr) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion>;

    /// See [`LogicalPlan::apply_with_subqueries`].
    fn apply_with_subqueries_dyn(&self, f: impl FnMut(&Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion>;

    /// See [`LogicalPlan::map_expressions`].
    fn map_expressions_dyn(self, f: impl FnMut(Expr) -> Result<Transformed<Expr>>) -> Result<Transformed<Self>>;

    /// See [`LogicalPlan::transform_up_with_subqueries`].
    fn transform_up_with_subqueries_dyn(self, f: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>>;
}

impl PlanTraversal for LogicalPlan {
    fn apply_expressions_dyn(&self, mut f: impl FnMut(&Expr) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        self.apply_expressions(&mut f as Inspect<'_, Expr>)
    }

    fn apply_with_subqueries_dyn(&self, mut f: impl FnMut(&Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        self.apply_with_subqueries(&mut f as Inspect<'_, Self>)
    }

    fn map_expressions_dyn(self, mut f: impl FnMut(Expr) -> Result<Transformed<Expr>>) -> Result<Transformed<Self>> {
        self.map_expressions(&mut f as Rewrite<'_, Expr>)
    }

    fn transform_up_with_subqueries_dyn(self, mut f: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        self.transform_up_with_subqueries(&mut f as Rewrite<'_, Self>)
    }
}
