//! LambdaRank gradients for learning to rank.
//!
//! A row's gradient is a sum over the pairs that it forms with differently labeled rows of the same query. Each pair
//! contributes its probability of being misordered, times the change in the query's metric from swapping the two rows.
//!
//! See C. Burges (2010), "From RankNet to LambdaRank to LambdaMART". Pair selection, normalization and weights follow
//! LightGBM's `lambdarank` objective.

use sheaf_learn_core::query_group::{RankedQuery, argsort_descending, query_ranges, query_weight};
use sheaf_numeric::math;
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::gradients::{GradientSummary, RowGradient};
use super::objective::{PairwiseParams, QueryLoss, RankingObjective};

/// The error message for a ranking objective without a query column.
pub(crate) const NO_QUERY: &str = "ranking requires a query column: name it in `columns.query`";

/// The rows of one or more complete queries.
#[derive(Debug, Clone, Copy)]
pub struct RankingRows<'a> {
    /// The raw scores.
    pub scores: &'a [f64],
    /// The relevance labels.
    pub target: &'a [f64],
    /// Sample weights. `None` means that all are 1.
    pub weight: Option<&'a [f64]>,
    /// The query ID of each row.
    pub query: &'a [u32],
}

/// Writes each row's gradient and Hessian to `out`, and returns their summary with the weighted sum of query losses. If
/// `out` is empty, only the loss is computed.
///
/// # Panics
/// Panics if the lengths differ.
pub fn compute_ranking_gradients(
    simd_level: SimdLevel,
    ranking: RankingObjective,
    rows: RankingRows<'_>,
    out: &mut [RowGradient],
) -> GradientSummary {
    let n = rows.scores.len();
    assert!(rows.target.len() == n && rows.query.len() == n, "expected one label and one query ID per row");
    assert!(rows.weight.is_none_or(|w| w.len() == n), "expected one weight per row");
    assert!(out.is_empty() || out.len() == n, "expected one gradient pair per row");
    simd_level.run(LambdaKernel { ranking, rows, out })
}

/// The arguments of [`compute_ranking_gradients`], as a kernel that is compiled for each SIMD instruction set.
struct LambdaKernel<'a> {
    ranking: RankingObjective,
    rows: RankingRows<'a>,
    out: &'a mut [RowGradient],
}

impl SimdKernel for LambdaKernel<'_> {
    type Output = GradientSummary;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> GradientSummary {
        match self.ranking {
            RankingObjective::Ndcg(loss) => self.run_queries(loss),
            RankingObjective::Map(loss) => self.run_queries(loss),
        }
    }
}

impl LambdaKernel<'_> {
    #[inline(always)]
    fn run_queries<L: QueryLoss>(self, loss: L) -> GradientSummary {
        let Self { rows, out, .. } = self;
        let (mut summary, mut buffers, mut ranked_query) =
            (GradientSummary::default(), QueryBuffers::default(), RankedQuery::default());
        for query_rows in query_ranges(rows.query, 0..rows.query.len()) {
            let (scores, labels) = (&rows.scores[query_rows.clone()], &rows.target[query_rows.clone()]);
            let weights = rows.weight.map(|w| &w[query_rows.clone()]);
            ranked_query.rank(scores, labels);
            summary.loss += query_weight(weights) * loss.loss(&ranked_query);
            if let Some(out) = out.get_mut(query_rows.clone()).filter(|out| !out.is_empty()) {
                buffers.compute_lambdas(loss, scores, labels);
                buffers.write(weights, out);
            }
        }
        let (mut max, mut dispersion_sums) = ([0.0f32; 2], [0.0f64; 2]);
        for pair in out.iter() {
            let (g, h) = (pair[0].abs(), pair[1]);
            max = [if g > max[0] { g } else { max[0] }, if h > max[1] { h } else { max[1] }];
            summary.overflow |= !g.is_finite() | !h.is_finite();
            dispersion_sums = [dispersion_sums[0] + f64::from(g) * f64::from(g), dispersion_sums[1] + f64::from(h)];
        }
        (summary.max_abs, summary.dispersion_sums) = (vec![max], vec![dispersion_sums]);
        summary
    }
}

/// Scratch buffers for one query, indexed by rank.
#[derive(Default)]
struct QueryBuffers {
    /// The row at each rank, by descending score.
    rows_by_rank: Vec<u32>,
    scores: Vec<f64>,
    labels: Vec<f64>,
    /// The per-rank terms of the swap delta. See [`QueryLoss`].
    terms: [Vec<f64>; 2],
    gradient: Vec<f64>,
    hessian: Vec<f64>,
    /// The gradient and Hessian contributions of the pairs between one row and each row below it.
    pair_gradient: Vec<f64>,
    pair_hessian: Vec<f64>,
}

/// The higher-ranked row of the current pairs.
#[derive(Clone, Copy)]
struct UpperRow {
    score: f64,
    label: f64,
    terms: [f64; 2],
}

impl QueryBuffers {
    /// Computes the unweighted gradients and Hessians of one query, in rank order.
    #[inline(always)]
    fn compute_lambdas<L: QueryLoss>(&mut self, loss: L, scores: &[f64], labels: &[f64]) {
        let n = scores.len();
        argsort_descending(scores, &mut self.rows_by_rank);
        self.scores.clear();
        self.scores.extend(self.rows_by_rank.iter().map(|&row| scores[row as usize]));
        self.labels.clear();
        self.labels.extend(self.rows_by_rank.iter().map(|&row| labels[row as usize]));
        for values in [&mut self.gradient, &mut self.hessian, &mut self.pair_gradient, &mut self.pair_hessian] {
            values.clear();
            values.resize(n, 0.0);
        }
        let params = loss.pairwise_params();
        let factor = loss.rank_terms(&self.labels, &mut self.terms);
        // A query without relevant rows has no gradients.
        if factor == 0.0 {
            return;
        }
        let scores_differ = self.scores[0] != self.scores[n - 1];
        let mut total = 0.0;
        for i in 0..(n - 1).min(params.truncation_level as usize) {
            let upper = UpperRow { score: self.scores[i], label: self.labels[i], terms: [self.terms[0][i], self.terms[1][i]] };
            self.compute_pairs::<L>(upper, i + 1, params, factor, params.norm && scores_differ);
            total += self.accumulate_pairs(i);
        }
        // As in LightGBM, damp the gradients of queries with a large sum of lambdas.
        if params.norm && total > 0.0 {
            let norm = math::log2(1.0 + total) / total;
            self.gradient.iter_mut().chain(&mut self.hessian).for_each(|x| *x *= norm);
        }
    }

    /// Computes the lambda and Hessian of the pair between `upper` and each row from rank `first` onward. A positive
    /// lambda pushes `upper` toward a higher score.
    #[inline(always)]
    fn compute_pairs<L: QueryLoss>(
        &mut self,
        upper: UpperRow,
        first: usize,
        params: PairwiseParams,
        factor: f64,
        normalize: bool,
    ) {
        let [left, right] = &self.terms;
        let rows = self.scores[first..].iter().zip(&self.labels[first..]).zip(left[first..].iter().zip(&right[first..]));
        let out = self.pair_gradient[first..].iter_mut().zip(&mut self.pair_hessian[first..]);
        for (((score, label), (left, right)), (lambda, hessian)) in rows.zip(out) {
            let sign = if upper.label > *label { 1.0 } else { -1.0 };
            let pair_factor = if upper.label == *label { 0.0 } else { factor };
            let distance = upper.score - score;
            let mut metric_delta = L::swap_delta(upper.terms, [*left, *right]) * pair_factor;
            // As in LightGBM, divide by the score difference. The 0.01 prevents a division by zero.
            metric_delta = if normalize { metric_delta / (0.01 + distance.abs()) } else { metric_delta };
            // The probability that the pair is in the wrong order.
            let misorder_probability = 1.0 / (1.0 + math::exp(params.sigmoid * (sign * distance)));
            *lambda = sign * (params.sigmoid * metric_delta * misorder_probability);
            *hessian = params.sigmoid * params.sigmoid * metric_delta * (misorder_probability * (1.0 - misorder_probability));
        }
    }

    /// Adds the contributions of the pairs of rank `upper` to both rows of each pair. Returns twice the sum of the
    /// absolute lambdas.
    #[inline(always)]
    fn accumulate_pairs(&mut self, upper: usize) -> f64 {
        let (mut gradient_sum, mut hessian_sum, mut total) = (0.0, 0.0, 0.0);
        for j in upper + 1..self.scores.len() {
            gradient_sum += self.pair_gradient[j];
            hessian_sum += self.pair_hessian[j];
            total += self.pair_gradient[j].abs();
            self.gradient[j] += self.pair_gradient[j];
            self.hessian[j] += self.pair_hessian[j];
        }
        self.gradient[upper] -= gradient_sum;
        self.hessian[upper] += hessian_sum;
        2.0 * total
    }

    /// Writes the weighted gradients and Hessians to `out`, in the original row order.
    fn write(&self, weights: Option<&[f64]>, out: &mut [RowGradient]) {
        for (rank, &row) in self.rows_by_rank.iter().enumerate() {
            let weight = weights.map_or(1.0, |w| w[row as usize]);
            out[row as usize] = [(self.gradient[rank] * weight) as f32, (self.hessian[rank] * weight) as f32];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loss::objective::{LambdarankObjective, MapObjective};

    fn pairwise_params(truncation_level: u32, norm: bool) -> PairwiseParams {
        PairwiseParams { truncation_level, sigmoid: 1.0, norm }
    }

    fn single_query(
        ranking: RankingObjective,
        scores: &[f64],
        target: &[f64],
        weight: Option<&[f64]>,
    ) -> (Vec<RowGradient>, GradientSummary) {
        let mut out = vec![[0.0; 2]; scores.len()];
        let rows = RankingRows { scores, target, weight, query: &vec![3; scores.len()] };
        let summary = compute_ranking_gradients(SimdLevel::detect(), ranking, rows, &mut out);
        (out, summary)
    }

    #[test]
    fn pair_gradient_is_proportional_to_swap_delta() {
        let (out, summary) = single_query(
            RankingObjective::Ndcg(LambdarankObjective { pairs: pairwise_params(30, false) }),
            &[1.0, 0.5],
            &[0.0, 2.0],
            None,
        );
        // The relevant row has gain 3 at rank 2 instead of rank 1, and the ideal DCG is 3.
        let ndcg_delta = 1.0 - 1.0 / math::log2(3.0);
        let misorder_probability = 1.0 / (1.0 + math::exp(-0.5));
        assert!((f64::from(out[0][0]) - ndcg_delta * misorder_probability).abs() < 1e-7 && out[1][0] == -out[0][0], "{out:?}");
        assert!(
            (f64::from(out[0][1]) - ndcg_delta * misorder_probability * (1.0 - misorder_probability)).abs() < 1e-7
                && out[1][1] == out[0][1]
        );
        assert!((summary.loss - ndcg_delta).abs() < 1e-15);
        let map_objective = RankingObjective::Map(MapObjective { pairs: pairwise_params(30, false) });
        let (out, summary) = single_query(map_objective, &[1.0, 0.5], &[0.0, 1.0], None);
        assert!((f64::from(out[0][0]) - 0.5 * misorder_probability).abs() < 1e-7 && summary.loss == 0.5);
    }

    /// Compares each swap delta with the result of recomputing the metric.
    #[test]
    fn swap_deltas_match_recomputed_metrics() {
        let labels = [0.0, 1.0, 0.0, 0.0, 1.0, 1.0, 0.0];
        let graded = [0.0, 3.0, 1.0, 0.0, 2.0, 1.0, 4.0];
        let descending_scores: Vec<f64> = (0..labels.len()).map(|i| -(i as f64)).collect();
        let check = |labels: &[f64], swap_delta: &dyn Fn(usize, usize) -> f64, metric: &dyn Fn(&RankedQuery) -> f64| {
            let mut ranked = RankedQuery::default();
            for j in 1..labels.len() {
                for i in (0..j).filter(|&i| labels[i] != labels[j]) {
                    ranked.rank(&descending_scores, labels);
                    let before = metric(&ranked);
                    let mut swapped = labels.to_vec();
                    swapped.swap(i, j);
                    ranked.rank(&descending_scores, &swapped);
                    let expected = (metric(&ranked) - before).abs();
                    assert!((swap_delta(i, j) - expected).abs() < 1e-14, "{i} {j}: {} {expected}", swap_delta(i, j));
                }
            }
        };
        let mut terms = <[Vec<f64>; 2]>::default();
        let factor = LambdarankObjective { pairs: pairwise_params(30, true) }.rank_terms(&graded, &mut terms);
        let terms_at = |i: usize| [terms[0][i], terms[1][i]];
        check(&graded, &|i, j| LambdarankObjective::swap_delta(terms_at(i), terms_at(j)) * factor, &|r| r.ndcg(30));
        let mut terms = <[Vec<f64>; 2]>::default();
        let factor = MapObjective { pairs: pairwise_params(30, true) }.rank_terms(&labels, &mut terms);
        let terms_at = |i: usize| [terms[0][i], terms[1][i]];
        check(&labels, &|i, j| MapObjective::swap_delta(terms_at(i), terms_at(j)) * factor, &|r| r.average_precision(30));
    }

    #[test]
    fn gradients_match_across_instruction_sets_and_vanish_for_trivial_queries() {
        let n = 300;
        let scores: Vec<f64> = (0..n).map(|i| ((i * 37) % 101) as f64 / 17.0).collect();
        let target: Vec<f64> = (0..n).map(|i| ((i * 13) % 5) as f64).collect();
        let weight: Vec<f64> = (0..n).map(|i| 1.0 + (i % 3) as f64).collect();
        let query: Vec<u32> = (0..n as u32).map(|i| i / 41).collect();
        let rows = RankingRows { scores: &scores, target: &target, weight: Some(&weight), query: &query };
        let ranking = RankingObjective::Ndcg(LambdarankObjective { pairs: pairwise_params(10, true) });
        let compute_with = |simd_level: SimdLevel| {
            let mut out = vec![[0.0; 2]; n];
            let summary = compute_ranking_gradients(simd_level, ranking, rows, &mut out);
            (out, summary)
        };
        let expected = compute_with(SimdLevel::detect());
        assert!(expected.1.max_abs[0][0] > 0.0 && !expected.1.overflow && expected.0.iter().all(|s| s[1] >= 0.0));
        for simd_level in SimdLevel::available() {
            assert_eq!(compute_with(simd_level), expected, "{}", simd_level.name());
        }
        let loss_only = compute_ranking_gradients(SimdLevel::detect(), ranking, rows, &mut []);
        assert_eq!(loss_only.loss, expected.1.loss);
        let (out, summary) = single_query(ranking, &[1.0, 2.0, 3.0], &[0.0; 3], None);
        assert_eq!((out, summary.loss), (vec![[0.0; 2]; 3], 0.0));
        assert_eq!(single_query(ranking, &[1.0], &[1.0], None).0, [[0.0; 2]]);
        assert_eq!(single_query(ranking, &[3.0, 2.0], &[1.0, 0.0], Some(&[0.0, 0.0])).0, [[0.0; 2]; 2]);
    }
}
