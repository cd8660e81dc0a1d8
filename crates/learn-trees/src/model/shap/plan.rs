//! TreeSHAP preprocessing: the edges of a tree in depth-first order, with all terms that do not depend on the row.

use super::quadrature::{QuadraturePoint, gauss_legendre};
use crate::model::tree::DecisionTree;

/// The edges of a tree, with parents before children.
pub(super) struct ShapPlan {
    /// The expected value of the tree: the mean of its leaf values, weighted by cover.
    pub expected: f64,
    /// The number of edges on the longest path.
    pub depth: usize,
    /// The quadrature points.
    pub points: Vec<QuadraturePoint>,
    /// The edges in depth-first order.
    pub edges: Vec<ShapEdge>,
    /// The factors of each edge at each quadrature point.
    pub factors: Vec<EdgeFactors>,
}

/// The edge from a split to one of its children.
pub(super) struct ShapEdge {
    /// The index of the split.
    pub split: usize,
    /// The feature that the split depends on.
    pub feature: usize,
    /// Whether it leads to the left child.
    pub is_left: bool,
    /// The number of edges from the root, including this one.
    pub depth: usize,
    /// The depth of the nearest ancestor edge on the same feature, or 0 if there is none.
    pub previous_depth: usize,
    /// The leaf value, if the edge ends in a leaf.
    pub leaf: Option<f64>,
    /// The fraction of the split's cover that follows this edge.
    pub cover_fraction: f64,
    /// The product of the cover fractions of this feature's edges, down to and including this one. This is z in the
    /// formula in [`super`].
    zero_fraction: f64,
    /// The `zero_fraction` of the previous edge on the same feature.
    previous_zero_fraction: f64,
}

/// The terms of one edge at one quadrature point: the factor for the path product, and the weight with which its
/// feature is credited for the leaves below.
///
/// An edge supersedes the previous edge on the same feature. That edge's factor is divided out, and its weight is
/// subtracted.
#[derive(Debug, Clone, Copy)]
pub(super) struct EdgeFactors {
    /// The product factor for rows that follow this edge and the earlier edges on its feature.
    pub taken_factor: f64,
    /// The product factor for rows that follow the earlier edges on its feature, but not this one.
    pub not_taken_factor: f64,
    /// The weight for rows that follow this edge and the earlier edges on its feature.
    pub taken_weight: f64,
    /// The weight for rows that follow the earlier edges on its feature, but not this one.
    pub not_taken_weight: f64,
}

/// The path from the root to the current edge.
#[derive(Default)]
struct TreePath {
    edges: Vec<PathEdge>,
    /// For each feature, the depth of its last edge on the path, or 0 if it has none.
    last_depth: Vec<usize>,
}

/// The state of the path after one of its edges.
struct PathEdge {
    feature: usize,
    /// The feature's entry in `last_depth` before this edge.
    previous_depth: usize,
    /// See [`ShapEdge::zero_fraction`].
    zero_fraction: f64,
    /// The fraction of the root's cover that reaches this point.
    path_fraction: f64,
    /// The number of distinct features so far.
    distinct_features: usize,
}

impl ShapPlan {
    /// Preprocesses a validated tree. `sources` has the feature behind each of its inputs.
    pub fn new(tree: &DecisionTree, sources: &[usize]) -> Self {
        let mut plan = Self { expected: 0.0, depth: 0, points: Vec::new(), edges: Vec::new(), factors: Vec::new() };
        let feature_count = tree.feature.iter().map(|input| sources[*input as usize] + 1).max().unwrap_or(0);
        let mut path = TreePath { edges: Vec::new(), last_depth: vec![0; feature_count] };
        // Each entry is a split, whether the edge leads to its left child, and the depth of the edge.
        let mut stack = Vec::new();
        match tree.splits() {
            0 => plan.expected = tree.value.first().copied().unwrap_or_default(),
            _ => stack.extend([(0, false, 1), (0, true, 1)]),
        }
        let mut max_path_features = 0;
        while let Some((split, is_left, depth)) = stack.pop() {
            path.truncate(depth - 1);
            let child = if is_left { tree.left[split] } else { tree.right[split] };
            let edge = path.enter(tree, split, sources[tree.feature[split] as usize], is_left, depth);
            // A negative child is the leaf `!child`. Any other child is a split, whose edges are visited next.
            let leaf = usize::try_from(child).map_or_else(
                |_| Some(tree.value[!child as usize]),
                |next| {
                    stack.extend([(next, false, depth + 1), (next, true, depth + 1)]);
                    None
                },
            );
            if let (Some(value), Some(step)) = (leaf, path.edges.last()) {
                plan.expected += value * step.path_fraction;
                max_path_features = max_path_features.max(step.distinct_features);
            }
            plan.depth = plan.depth.max(depth);
            plan.edges.push(ShapEdge { leaf, ..edge });
        }
        plan.points = gauss_legendre(max_path_features.div_ceil(2));
        plan.factors = plan.edges.iter().flat_map(|edge| plan.points.iter().map(|point| edge.factors(*point))).collect();
        plan
    }
}

impl TreePath {
    /// Removes all edges deeper than `depth`.
    fn truncate(&mut self, depth: usize) {
        while self.edges.len() > depth {
            if let Some(step) = self.edges.pop() {
                self.last_depth[step.feature] = step.previous_depth;
            }
        }
    }

    /// Extends the path by one edge.
    fn enter(&mut self, tree: &DecisionTree, split: usize, feature: usize, is_left: bool, depth: usize) -> ShapEdge {
        let cover_fraction = child_cover_fraction(tree, split, is_left);
        let previous_depth = self.last_depth[feature];
        let previous_zero_fraction = if previous_depth > 0 { self.edges[previous_depth - 1].zero_fraction } else { 1.0 };
        let zero_fraction = previous_zero_fraction * cover_fraction;
        let (path_fraction, features) = self.edges.last().map_or((1.0, 0), |step| (step.path_fraction, step.distinct_features));
        let features = features + usize::from(previous_depth == 0);
        self.edges.push(PathEdge {
            feature,
            previous_depth,
            zero_fraction,
            path_fraction: path_fraction * cover_fraction,
            distinct_features: features,
        });
        self.last_depth[feature] = depth;
        ShapEdge {
            split,
            feature,
            is_left,
            depth,
            previous_depth,
            leaf: None,
            cover_fraction,
            zero_fraction,
            previous_zero_fraction,
        }
    }
}

/// Returns the fraction of a split's cover that goes to one child, or 1/2 if the cover is zero.
fn child_cover_fraction(tree: &DecisionTree, split: usize, is_left: bool) -> f64 {
    let cover = |child: i32| usize::try_from(child).map_or_else(|_| tree.leaf_cover[!child as usize], |s| tree.cover[s]);
    let (left_cover, right_cover) = (cover(tree.left[split]), cover(tree.right[split]));
    let total_cover = left_cover + right_cover;
    match total_cover > 0.0 {
        true => (if is_left { left_cover } else { right_cover }) / total_cover,
        false => 0.5,
    }
}

impl ShapEdge {
    /// Returns the terms of this edge at the quadrature point t = `position`, where `complement` is 1 − t.
    fn factors(&self, QuadraturePoint { position, complement, .. }: QuadraturePoint) -> EdgeFactors {
        let taken_factor = self.zero_fraction * complement + position;
        let taken_weight = (1.0 - self.zero_fraction) / taken_factor;
        // This is −z / (z · (1 − t)), in which z cancels.
        let not_taken_weight = -1.0 / complement;
        if self.previous_depth == 0 {
            return EdgeFactors {
                taken_factor,
                not_taken_factor: self.zero_fraction * complement,
                taken_weight,
                not_taken_weight,
            };
        }
        let previous_factor = self.previous_zero_fraction * complement + position;
        let previous_weight = (1.0 - self.previous_zero_fraction) / previous_factor;
        EdgeFactors {
            taken_factor: taken_factor / previous_factor,
            not_taken_factor: self.zero_fraction * complement / previous_factor,
            taken_weight: taken_weight - previous_weight,
            not_taken_weight: not_taken_weight - previous_weight,
        }
    }
}
