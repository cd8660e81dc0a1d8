//! TreeSHAP kernel: a SIMD traversal of all edges of a tree, which accumulates each feature's contribution for a block
//! of rows.
//!
//! Each of the `LANES` SIMD lanes holds one row. See [`super`] for the formula and the role of the quadrature points.

use sheaf_numeric::simd::{LANES, SimdKernel, SimdVector};

use super::ShapChunk;
use super::plan::{EdgeFactors, ShapEdge, ShapPlan};
use crate::model::goes_left;
use crate::model::tree::DecisionTree;

/// Adds one tree's SHAP values to one output of all rows of a chunk.
pub(super) struct ShapKernel<'a> {
    pub plan: &'a ShapPlan,
    pub tree: &'a DecisionTree,
    pub chunk: &'a mut ShapChunk,
    pub output: usize,
}

/// The traversal state along the current path, indexed by depth.
struct PathState {
    /// The number of quadrature points.
    points: usize,
    /// The index of the edge at each depth.
    edges: Vec<usize>,
    /// 1 for rows that follow the edge and all earlier edges on its feature, and 0 otherwise.
    follows_edge: Vec<[f64; LANES]>,
    /// The path product at each quadrature point.
    products: Vec<[f64; LANES]>,
    /// The sum over the leaves below at each quadrature point.
    sums: Vec<[f64; LANES]>,
}

impl SimdKernel for ShapKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(self) {
        let Self { plan, tree, chunk, output } = self;
        let (features, points) = (chunk.features, plan.points.len());
        let mut path = PathState {
            points,
            edges: vec![0; plan.depth + 1],
            follows_edge: vec![[1.0; LANES]; plan.depth + 1],
            products: vec![[0.0; LANES]; (plan.depth + 1) * points],
            sums: vec![[0.0; LANES]; (plan.depth + 1) * points],
        };
        for (product, point) in path.products.iter_mut().zip(&plan.points) {
            *product = [point.weight; LANES];
        }
        let mut left_masks = vec![[0.0; LANES]; tree.splits()];
        let sums = chunk.sums.chunks_mut(chunk.outputs * (features + 1));
        for (block, sums) in sums.enumerate() {
            let values = &chunk.values[block * chunk.inputs..][..chunk.inputs];
            for (split, left) in left_masks.iter_mut().enumerate() {
                evaluate_split(tree, split, &values[tree.feature[split] as usize], left);
            }
            let output_sums = &mut sums[output * (features + 1)..][..features + 1];
            path.walk::<V>(plan, &left_masks, output_sums);
            output_sums[features].iter_mut().for_each(|sum| *sum += plan.expected);
        }
    }
}

/// Writes 1 for rows that go left at a split, and 0 for the others.
#[inline(always)]
fn evaluate_split(tree: &DecisionTree, split: usize, values: &[u32; LANES], out: &mut [f64; LANES]) {
    if tree.categorical[split] {
        out.iter_mut().zip(values).for_each(|(o, &bits)| *o = f64::from(u8::from(goes_left(tree, split, bits))));
        return;
    }
    let (threshold, missing_left) = (tree.threshold[split] as f32, tree.missing_left[split]);
    for l in 0..LANES {
        let x = f32::from_bits(values[l]);
        out[l] = if (x <= threshold) | (x.is_nan() & missing_left) { 1.0 } else { 0.0 };
    }
}

impl PathState {
    /// Visits all edges in depth-first order, and adds each feature's contribution to its entry of `out`.
    #[inline(always)]
    fn walk<V: SimdVector>(&mut self, plan: &ShapPlan, left_masks: &[[f64; LANES]], out: &mut [[f64; LANES]]) {
        let mut depth = 0;
        for (edge_index, edge) in plan.edges.iter().enumerate() {
            // Go back up to the parent of this edge.
            while depth >= edge.depth {
                self.leave::<V>(depth, plan, out);
                depth -= 1;
            }
            depth = edge.depth;
            self.edges[depth] = edge_index;
            self.enter::<V>(edge, &plan.factors[edge_index * self.points..][..self.points], &left_masks[edge.split]);
        }
        while depth > 0 {
            self.leave::<V>(depth, plan, out);
            depth -= 1;
        }
    }

    /// Propagates the path products down an edge. At a leaf, it multiplies them by the leaf value to start the sums.
    #[inline(always)]
    fn enter<V: SimdVector>(&mut self, edge: &ShapEdge, factors: &[EdgeFactors], left: &[f64; LANES]) {
        let (points, depth) = (self.points, edge.depth);
        let previous_taken = self.follows_edge[edge.previous_depth];
        let taken = &mut self.follows_edge[depth];
        for l in 0..LANES {
            taken[l] = if edge.is_left { left[l] } else { 1.0 - left[l] } * previous_taken[l];
        }
        let (parent, current) = self.products.split_at_mut(depth * points);
        let (parent, current) = (&parent[(depth - 1) * points..], &mut current[..points]);
        let sums = &mut self.sums[depth * points..][..points];
        // The masks are 0 or 1, so comparing them with one half selects by mask.
        let (half, cover_fraction, value) = (V::splat(0.5), V::splat(edge.cover_fraction), V::splat(edge.leaf.unwrap_or(0.0)));
        for part in 0..V::PARTS {
            let (taken, previous_taken) = (V::load(taken, part), V::load(&previous_taken, part));
            for q in 0..points {
                let (taken_factor, not_taken_factor) = (V::splat(factors[q].taken_factor), V::splat(factors[q].not_taken_factor));
                // For rows that already left the path at an earlier edge on this feature, only the cover fraction
                // applies.
                let not_taken_factor = V::select_if_less(half, previous_taken, not_taken_factor, cover_fraction);
                let product = V::load(&parent[q], part).times(V::select_if_less(half, taken, taken_factor, not_taken_factor));
                product.store(&mut current[q], part);
                product.times(value).store(&mut sums[q], part);
            }
        }
    }

    /// Propagates the leaf sums up an edge, and credits the edge's feature with its share of them.
    #[inline(always)]
    fn leave<V: SimdVector>(&mut self, depth: usize, plan: &ShapPlan, out: &mut [[f64; LANES]]) {
        let (points, edge_index) = (self.points, self.edges[depth]);
        let edge = &plan.edges[edge_index];
        let factors = &plan.factors[edge_index * points..][..points];
        let (parent, current) = self.sums.split_at_mut(depth * points);
        let (parent, current) = (&mut parent[(depth - 1) * points..], &current[..points]);
        let (taken, previous_taken) = (&self.follows_edge[depth], &self.follows_edge[edge.previous_depth]);
        let out = &mut out[edge.feature];
        let (half, zero) = (V::splat(0.5), V::splat(0.0));
        for part in 0..V::PARTS {
            let (taken, previous_taken) = (V::load(taken, part), V::load(previous_taken, part));
            let mut sum = V::load(out, part);
            for q in 0..points {
                let (taken_weight, not_taken_weight) = (V::splat(factors[q].taken_weight), V::splat(factors[q].not_taken_weight));
                let weight =
                    V::select_if_less(half, taken, taken_weight, V::select_if_less(half, previous_taken, not_taken_weight, zero));
                let leaf_sums = V::load(&current[q], part);
                sum = sum.plus(leaf_sums.times(weight));
                V::load(&parent[q], part).plus(leaf_sums).store(&mut parent[q], part);
            }
            sum.store(out, part);
        }
    }
}
