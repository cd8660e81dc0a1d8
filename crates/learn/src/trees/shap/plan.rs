//! TreeSHAP preprocessing: the edges of a tree in depth-first order, with all terms that do not depend on the row.

use crate::trees::tree::Tree;

use super::quadrature::{Point, rule};

/// The edges of a tree, with parents before children.
pub(super) struct Plan {
    /// The expected value of the tree: the mean of its leaf values, weighted by cover.
    pub expected: f64,
    /// The number of edges on the longest path.
    pub depth: usize,
    /// The quadrature points.
    pub points: Vec<Point>,
    /// The edges in depth-first order.
    pub edges: Vec<Edge>,
    /// The factors of each edge at each quadrature point.
    pub factors: Vec<Factors>,
}

/// The edge from a split to one of its children.
pub(super) struct Edge {
    /// The index of the split.
    pub split: usize,
    /// Whether it leads to the left child.
    pub left: bool,
    /// The number of edges from the root, including this one.
    pub depth: usize,
    /// The depth of the nearest ancestor edge on the same feature, or 0 if there is none.
    pub above: usize,
    /// The leaf value, if the edge ends in a leaf.
    pub leaf: Option<f64>,
    /// The fraction of the split's cover that follows this edge.
    pub share: f64,
    /// The product of the cover fractions of this feature's edges, down to and including this one.
    pass: f64,
    /// The `zero_fraction` of the previous edge on the same feature.
    pass_above: f64,
}

/// The terms of one edge at one quadrature point: the factor for the path product, and the weight with which its
/// feature is credited for the leaves below.
///
/// An edge supersedes the previous edge on the same feature. That edge's factor is divided out, and its weight is
/// subtracted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Factors {
    /// The product factor for rows that follow this edge and the earlier edges on its feature.
    pub taken: f64,
    /// The product factor for rows that follow the earlier edges on its feature, but not this one.
    pub left_out: f64,
    /// The weight for rows that follow this edge and the earlier edges on its feature.
    pub taken_weight: f64,
    /// The weight for rows that follow the earlier edges on its feature, but not this one.
    pub left_out_weight: f64,
}

/// The path from the root to the current edge.
#[derive(Default)]
struct Path {
    steps: Vec<Step>,
    /// For each feature, the depth of its last edge on the path, or 0 if it has none.
    last: Vec<usize>,
}

struct Step {
    feature: usize,
    /// The feature's entry in `last` before this edge.
    before: usize,
    pass: f64,
    /// The fraction of the root's cover that reaches this point.
    reach: f64,
    /// The number of distinct features so far.
    features: usize,
}

impl Plan {
    /// Preprocesses a validated tree.
    pub fn new(tree: &Tree) -> Self {
        let mut out = Self { expected: 0.0, depth: 0, points: Vec::new(), edges: Vec::new(), factors: Vec::new() };
        let most = tree.feature.iter().max().map_or(0, |&f| f as usize + 1);
        let mut path = Path { steps: Vec::new(), last: vec![0; most] };
        let mut waiting = Vec::new();
        match tree.splits() {
            0 => out.expected = tree.value.first().copied().unwrap_or_default(),
            _ => waiting.extend([(0, false, 1), (0, true, 1)]),
        }
        let mut features = 0;
        while let Some((split, left, depth)) = waiting.pop() {
            path.back_to(depth - 1);
            let child = if left { tree.left[split] } else { tree.right[split] };
            let edge = path.enter(tree, split, left, depth);
            let leaf = usize::try_from(child).map_or_else(
                |_| Some(tree.value[!child as usize]),
                |next| {
                    waiting.extend([(next, false, depth + 1), (next, true, depth + 1)]);
                    None
                },
            );
            if let (Some(value), Some(step)) = (leaf, path.steps.last()) {
                out.expected += value * step.reach;
                features = features.max(step.features);
            }
            out.depth = out.depth.max(depth);
            out.edges.push(Edge { leaf, ..edge });
        }
        out.points = rule(features.div_ceil(2));
        out.factors = out.edges.iter().flat_map(|edge| out.points.iter().map(|point| edge.factors(*point))).collect();
        out
    }
}

impl Path {
    /// Removes all edges deeper than `depth`.
    fn back_to(&mut self, depth: usize) {
        while self.steps.len() > depth {
            if let Some(step) = self.steps.pop() {
                self.last[step.feature] = step.before;
            }
        }
    }

    /// Extends the path by one edge.
    fn enter(&mut self, tree: &Tree, split: usize, left: bool, depth: usize) -> Edge {
        let feature = tree.feature[split] as usize;
        let share = share(tree, split, left);
        let above = self.last[feature];
        let pass_above = if above > 0 { self.steps[above - 1].pass } else { 1.0 };
        let pass = pass_above * share;
        let (reach, features) = self.steps.last().map_or((1.0, 0), |step| (step.reach, step.features));
        let features = features + usize::from(above == 0);
        self.steps.push(Step { feature, before: above, pass, reach: reach * share, features });
        self.last[feature] = depth;
        Edge { split, left, depth, above, leaf: None, share, pass, pass_above }
    }
}

/// Returns the fraction of a split's cover that goes to one child, or 1/2 if the cover is zero.
fn share(tree: &Tree, split: usize, left: bool) -> f64 {
    let cover = |child: i32| usize::try_from(child).map_or_else(|_| tree.leaf_cover[!child as usize], |s| tree.cover[s]);
    let (l, r) = (cover(tree.left[split]), cover(tree.right[split]));
    let both = l + r;
    match both > 0.0 {
        true => (if left { l } else { r }) / both,
        false => 0.5,
    }
}

impl Edge {
    fn factors(&self, Point { at, rest, .. }: Point) -> Factors {
        let taken = self.pass * rest + at;
        let taken_weight = (1.0 - self.pass) / taken;
        // This is −z / (z · (1 − t)), in which z cancels.
        let left_out_weight = -1.0 / rest;
        if self.above == 0 {
            return Factors { taken, left_out: self.pass * rest, taken_weight, left_out_weight };
        }
        let above = self.pass_above * rest + at;
        let above_weight = (1.0 - self.pass_above) / above;
        Factors {
            taken: taken / above,
            left_out: self.pass * rest / above,
            taken_weight: taken_weight - above_weight,
            left_out_weight: left_out_weight - above_weight,
        }
    }
}
