//! Query groups for learning to rank: finds the rows of each query, ranks them by score, and computes NDCG, average
//! precision, reciprocal rank and recall.
//!
//! Relevance labels are integers from 0 to [`MAX_RELEVANCE_LABEL`], and a row is relevant if its label is positive. As
//! in LightGBM, every metric is 1 for a query without relevant rows.

use std::ops::Range;
use std::sync::LazyLock;

use sheaf_numeric::math;

/// The highest relevance label. Gains are 2^label − 1, which is exact up to this label.
pub const MAX_RELEVANCE_LABEL: u32 = 31;

/// Precomputed discounts of the first ranks.
static DISCOUNTS: LazyLock<Vec<f64>> = LazyLock::new(|| (0..1024).map(compute_discount).collect());

fn compute_discount(rank: usize) -> f64 {
    1.0 / math::log2(rank as f64 + 2.0)
}

/// Returns the discount 1 / log2(rank + 2) of a 0-based rank. Source: K. Järvelin and J. Kekäläinen (2002), "Cumulated
/// gain-based evaluation of IR techniques".
#[inline]
pub fn discount(rank: usize) -> f64 {
    DISCOUNTS.get(rank).copied().unwrap_or_else(|| compute_discount(rank))
}

/// Returns the gain of a relevance label, 2^label − 1.
#[inline]
pub fn gain(label: f64) -> f64 {
    ((1u64 << (label as u32).min(MAX_RELEVANCE_LABEL)) - 1) as f64
}

/// Returns true if `target` is an integer from 0 to `max_label`.
#[inline]
pub fn is_relevance_label(target: f64, max_label: u32) -> bool {
    target >= 0.0 && target <= f64::from(max_label) && target == (target as u32) as f64
}

/// Returns the row range of each query within `rows`. The rows of a query are contiguous.
///
/// # Panics
/// Panics if `rows` is out of bounds.
pub fn query_ranges(query_ids: &[u32], rows: Range<usize>) -> impl Iterator<Item = Range<usize>> + '_ {
    let mut start = rows.start;
    query_ids[rows].chunk_by(|a, b| a == b).map(move |query_rows| {
        let range = start..start + query_rows.len();
        start = range.end;
        range
    })
}

/// Returns the weight of a query, which is the mean of its row weights, as in LightGBM.
#[inline]
pub fn query_weight(row_weights: Option<&[f64]>) -> f64 {
    row_weights.map_or(1.0, |w| w.iter().sum::<f64>() / w.len() as f64)
}

/// Fills `indices` with the row indices in descending order of score. Ties keep the order of the rows in the dataset,
/// which comes from a hash and is therefore unbiased.
pub fn argsort_descending(scores: &[f64], indices: &mut Vec<u32>) {
    indices.clear();
    indices.extend(0..scores.len() as u32);
    // Adding 0.0 turns −0.0 into 0.0, so that the two tie.
    let score = |row: &u32| scores[*row as usize] + 0.0;
    indices.sort_by(|a, b| score(b).total_cmp(&score(a)));
}

/// The relevance labels of one query in ranked order. It can be reused across queries to avoid allocations.
#[derive(Debug, Default)]
pub struct RankedQuery {
    /// The labels in descending order of score.
    labels: Vec<f64>,
    /// The labels in descending order, which is the ideal ranking.
    ideal: Vec<f64>,
    relevant_count: usize,
    /// A reusable buffer for the row indices in descending order of score.
    ranked_rows: Vec<u32>,
}

impl RankedQuery {
    /// Ranks the rows of a query by score.
    ///
    /// # Panics
    /// Panics if `scores` and `labels` have different lengths.
    pub fn rank(&mut self, scores: &[f64], labels: &[f64]) {
        assert_eq!(scores.len(), labels.len(), "expected one label per score");
        argsort_descending(scores, &mut self.ranked_rows);
        self.labels.clear();
        self.labels.extend(self.ranked_rows.iter().map(|&row| labels[row as usize]));
        self.ideal.clear();
        self.ideal.extend_from_slice(labels);
        self.ideal.sort_by(|a, b| b.total_cmp(a));
        self.relevant_count = labels.iter().filter(|label| **label > 0.0).count();
    }

    /// Returns the normalized discounted cumulative gain of the top `k` rows.
    pub fn ndcg(&self, k: usize) -> f64 {
        if self.relevant_count == 0 { 1.0 } else { dcg(&self.labels, k) / dcg(&self.ideal, k) }
    }

    /// Returns the average precision of the top `k` rows: the sum of the precisions at the relevant rows, divided by
    /// the smaller of `k` and the number of relevant rows.
    pub fn average_precision(&self, k: usize) -> f64 {
        if self.relevant_count == 0 {
            return 1.0;
        }
        let (mut hits, mut sum) = (0.0, 0.0);
        for (rank, label) in self.labels.iter().take(k).enumerate() {
            if *label > 0.0 {
                hits += 1.0;
                sum += hits / (rank + 1) as f64;
            }
        }
        sum / self.relevant_count.min(k) as f64
    }

    /// Returns the reciprocal of the 1-based rank of the first relevant row.
    pub fn reciprocal_rank(&self) -> f64 {
        self.labels.iter().position(|label| *label > 0.0).map_or(1.0, |rank| 1.0 / (rank + 1) as f64)
    }

    /// Returns the fraction of the relevant rows that are in the top `k`.
    pub fn recall(&self, k: usize) -> f64 {
        if self.relevant_count == 0 {
            return 1.0;
        }
        self.labels.iter().take(k).filter(|label| **label > 0.0).count() as f64 / self.relevant_count as f64
    }
}

/// Returns the discounted cumulative gain of the first `k` labels.
pub fn dcg(labels: &[f64], k: usize) -> f64 {
    labels.iter().take(k).enumerate().map(|(rank, label)| gain(*label) * discount(rank)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_metrics_match_their_definitions() {
        let mut ranked = RankedQuery::default();
        // The labels in descending order of score are 0, 2, 1, 0, 1.
        ranked.rank(&[0.5, 0.9, -1.0, 0.2, 0.7], &[1.0, 0.0, 1.0, 0.0, 2.0]);
        let ideal_dcg = 3.0 + 1.0 / math::log2(3.0) + 0.5;
        let actual_dcg = 3.0 / math::log2(3.0) + 0.5 + 1.0 / math::log2(6.0);
        assert!((ranked.ndcg(usize::MAX) - actual_dcg / ideal_dcg).abs() < 1e-15);
        assert_eq!(ranked.ndcg(1), 0.0);
        assert_eq!(ranked.average_precision(3), (1.0 / 2.0 + 2.0 / 3.0) / 3.0);
        assert_eq!(ranked.average_precision(2), (1.0 / 2.0) / 2.0);
        assert_eq!((ranked.reciprocal_rank(), ranked.recall(2), ranked.recall(10)), (0.5, 1.0 / 3.0, 1.0));
    }

    #[test]
    fn ties_are_stable_and_queries_without_relevant_rows_score_one() {
        let mut ranked = RankedQuery::default();
        ranked.rank(&[0.0, -0.0, 1.0], &[0.0, 1.0, 0.0]);
        assert_eq!(ranked.reciprocal_rank(), 1.0 / 3.0);
        ranked.rank(&[1.0, 2.0], &[0.0, 0.0]);
        assert_eq!([ranked.ndcg(10), ranked.average_precision(5), ranked.reciprocal_rank(), ranked.recall(1)], [1.0; 4]);
    }

    #[test]
    fn labels_gains_and_query_ranges() {
        assert_eq!([gain(0.0), gain(1.0), gain(4.0), gain(31.0)], [0.0, 1.0, 15.0, 2_147_483_647.0]);
        assert!(
            is_relevance_label(31.0, MAX_RELEVANCE_LABEL)
                && !is_relevance_label(32.0, MAX_RELEVANCE_LABEL)
                && !is_relevance_label(2.0, 1)
        );
        assert!(
            !is_relevance_label(0.5, MAX_RELEVANCE_LABEL)
                && !is_relevance_label(-1.0, MAX_RELEVANCE_LABEL)
                && !is_relevance_label(f64::NAN, MAX_RELEVANCE_LABEL)
        );
        let ranges: Vec<_> = query_ranges(&[4, 4, 7, 1, 1, 1, 4], 1..6).collect();
        assert_eq!(ranges, [1..2, 2..3, 3..6]);
        assert_eq!((query_weight(None), query_weight(Some(&[1.0, 2.0]))), (1.0, 1.5));
    }
}
