//! Mean average precision (MAP) ranking objective, like XGBoost's `rank:map`.
//!
//! Each pair is weighted by the change in average precision from swapping it. Pairs are selected and normalized as for
//! `lambdarank`. See C. Burges (2010), "From RankNet to LambdaRank to LambdaMART", section 6.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::query_group::RankedQuery;

use super::{PairwiseParams, QueryLoss};

/// Optimizes mean average precision for binary relevance labels.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct MapObjective {
    /// The pair selection and weighting parameters.
    pub pairs: PairwiseParams,
}

impl QueryLoss for MapObjective {
    fn pairwise_params(self) -> PairwiseParams {
        self.pairs
    }

    /// Computes each rank's terms as the upper and as the lower row of a pair, and returns 1 / the number of relevant
    /// rows.
    ///
    /// Let n(k) be the number of relevant rows in ranks 1 to k, and s(k) the sum of 1/r over their ranks r. A relevant
    /// row at rank k contributes n(k)/k. Swapping ranks i < j with different labels changes three things:
    ///
    /// * The contribution at j, n(j)/j, is gained or lost.
    /// * So is the contribution at i: n(i)/i, or (n(i) + 1)/i if that row was not relevant.
    /// * Each relevant row in between has one more or one fewer above it, for a total of s(j − 1) − s(i).
    fn rank_terms(self, labels: &[f64], [upper, lower]: &mut [Vec<f64>; 2]) -> f64 {
        upper.clear();
        lower.clear();
        let (mut relevant_count, mut reciprocal_ranks) = (0.0, 0.0);
        for (rank, label) in labels.iter().enumerate() {
            let k = (rank + 1) as f64;
            let (is_relevant, previous_reciprocal_ranks) = (f64::from(u8::from(*label > 0.0)), reciprocal_ranks);
            relevant_count += is_relevant;
            reciprocal_ranks += is_relevant / k;
            upper.push((relevant_count + (1.0 - is_relevant)) / k - reciprocal_ranks);
            lower.push(previous_reciprocal_ranks - relevant_count / k);
        }
        if relevant_count > 0.0 { 1.0 / relevant_count } else { 0.0 }
    }

    #[inline(always)]
    fn swap_delta(upper: [f64; 2], lower: [f64; 2]) -> f64 {
        // Add the first term of the upper row and the second term of the lower row, as defined in `rank_terms`.
        upper[0] + lower[1]
    }

    fn loss(self, ranked: &RankedQuery) -> f64 {
        1.0 - ranked.average_precision(super::EVAL_AT)
    }
}
