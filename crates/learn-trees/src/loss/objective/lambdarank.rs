//! LambdaMART: a pairwise ranking objective that weights each pair by the change in NDCG from swapping it.
//!
//! See C. Burges (2010), "From RankNet to LambdaRank to LambdaMART". The parameters are those of LightGBM's
//! `lambdarank` objective.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::query_group::{RankedQuery, dcg, discount, gain};

use super::{PairwiseParams, QueryLoss};

/// Optimizes NDCG for graded relevance labels.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct LambdarankObjective {
    /// The pair selection and weighting parameters.
    pub pairs: PairwiseParams,
}

impl QueryLoss for LambdarankObjective {
    fn pairwise_params(self) -> PairwiseParams {
        self.pairs
    }

    /// Computes the gain and discount of each rank, and returns 1 / the ideal DCG.
    fn rank_terms(self, labels: &[f64], [gains, discounts]: &mut [Vec<f64>; 2]) -> f64 {
        gains.clear();
        gains.extend(labels.iter().map(|label| gain(*label)));
        discounts.clear();
        discounts.extend((0..labels.len()).map(discount));
        let mut ideal = labels.to_vec();
        ideal.sort_by(|a, b| b.total_cmp(a));
        let ideal = dcg(&ideal, self.pairs.truncation_level as usize);
        if ideal > 0.0 { 1.0 / ideal } else { 0.0 }
    }

    #[inline(always)]
    fn swap_delta(upper: [f64; 2], lower: [f64; 2]) -> f64 {
        // The change in DCG is the difference of the gains times the difference of the discounts.
        (upper[0] - lower[0]).abs() * (upper[1] - lower[1]).abs()
    }

    fn loss(self, ranked: &RankedQuery) -> f64 {
        1.0 - ranked.ndcg(super::EVAL_AT)
    }
}
