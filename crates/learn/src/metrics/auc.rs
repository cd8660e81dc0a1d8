//! ROC AUC and average precision, computed by scanning the scores in descending order.
//!
//! Scores are converted to order-preserving integer keys, and `exact_ranking` divides the keys into ranges called
//! *spans*. Each span is reduced to its distinct keys with the weight of each class, and then scanned. Without row
//! weights all quantities are counts, so the area is accumulated as an exact integer.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use sheaf_learn_statistics::compensated::CompensatedSum;
use sheaf_learn_statistics::sort_key::to_sort_key;
use sheaf_learn_statistics::{SortedRuns, merge_runs, runs_from_sorted};
use sheaf_numeric::partial::MergeablePartial;

use super::class_counts::ClassCountsByKey;
use super::lift::GainsScan;
use super::scored_rows::ScoredRows;

/// The keys from `first` to `last`, both inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyRange {
    pub first: u64,
    pub last: u64,
}

/// Returns the position of the range that contains a key, among disjoint ranges in ascending order.
#[inline]
pub(super) fn find_range(ranges: &[KeyRange], key: u64) -> Option<usize> {
    if key < ranges.first()?.first || key > ranges.last()?.last {
        return None;
    }
    let position = ranges.partition_point(|range| range.last < key);
    (ranges[position].first <= key).then_some(position)
}

/// A count or weight for each of the two classes.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct ClassWeights<T> {
    positive: T,
    negative: T,
}

impl<T: AddAssign> AddAssign for ClassWeights<T> {
    fn add_assign(&mut self, right: Self) {
        self.positive += right.positive;
        self.negative += right.negative;
    }
}

impl<T: Default> ClassWeights<T> {
    fn for_class(positive: bool, amount: T) -> Self {
        let (positive_amount, negative_amount) = if positive { (amount, T::default()) } else { (T::default(), amount) };
        Self { positive: positive_amount, negative: negative_amount }
    }
}

/// The distinct keys of a span in ascending order, with the count or weight of each class.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum SpanEntries {
    Unweighted(ClassCountsByKey),
    Weighted(SortedRuns<u64, ClassWeights<f64>>),
}

impl SpanEntries {
    /// Returns the entries of each range for one data split of a shard. Rows with equal keys are summed in row order.
    pub fn collect(ranges: &[KeyRange], is_unweighted: bool, scored: &ScoredRows) -> Vec<Self> {
        let locate = |(score, target, weight): (f64, f64, f64)| {
            let key = to_sort_key(score);
            Some((find_range(ranges, key)?, key, target == scored.positive, weight))
        };
        let rows = scored.rows().filter_map(locate);
        if is_unweighted {
            let mut keys = vec![[Vec::new(), Vec::new()]; ranges.len()];
            rows.for_each(|(range, key, is_positive, _)| keys[range][usize::from(is_positive)].push(key));
            return keys
                .into_iter()
                .map(|[negative, positive]| SpanEntries::Unweighted(ClassCountsByKey::from_keys(positive, negative)))
                .collect();
        }
        let mut keys = vec![Vec::new(); ranges.len()];
        rows.for_each(|(range, key, is_positive, weight)| keys[range].push((key, ClassWeights::for_class(is_positive, weight))));
        let sort = |mut rows: Vec<(u64, ClassWeights<f64>)>| {
            rows.sort_by_key(|(key, _)| *key);
            SpanEntries::Weighted(runs_from_sorted(rows))
        };
        keys.into_iter().map(sort).collect()
    }

    /// Returns true if both are unweighted or both are weighted.
    pub fn is_same_variant(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    /// Returns true if there are no rows in the span.
    pub fn is_empty(&self) -> bool {
        match self {
            SpanEntries::Unweighted(counts) => counts.is_empty(),
            SpanEntries::Weighted(runs) => runs.is_empty(),
        }
    }
}

impl MergeablePartial for SpanEntries {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (SpanEntries::Unweighted(left), SpanEntries::Unweighted(right)) => left.merge(right),
            (SpanEntries::Weighted(left), SpanEntries::Weighted(right)) => merge_runs(left, right),
            // The step input fixes the variant for every shard, and callers check it before merging.
            _ => debug_assert!(false, "cannot merge weighted and unweighted entries"),
        }
    }
}

/// The running totals of a scan over all thresholds, from the highest score down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ThresholdScan {
    /// The numbers of positive and negative rows above the current threshold, if every weight is 1.
    counts: (u64, u64),
    /// Twice the unnormalized area under the ROC curve, if every weight is 1.
    twice_area: u128,
    /// The weight of the positive rows above the current threshold, if rows are weighted.
    positive: CompensatedSum,
    /// The weight of the negative rows above the current threshold, if rows are weighted.
    negative: CompensatedSum,
    /// The unnormalized area under the ROC curve, if rows are weighted.
    area: CompensatedSum,
    /// Σ over thresholds of (positive weight at the threshold) · (precision at the threshold).
    #[serde(rename = "precision")]
    precision_sum: CompensatedSum,
    /// The state for gains, lift and KS. It is tracked only if one of those metrics is requested.
    #[serde(rename = "tops")]
    pub gains: Option<GainsScan>,
}

impl ThresholdScan {
    /// Returns the initial scan of a span, given the weight of each class among the higher scores. `self` must have no
    /// rows yet. The area and precision sums of the result will cover that span alone.
    pub fn skip(self, positive: CompensatedSum, negative: CompensatedSum, is_unweighted: bool) -> Self {
        let gains = self.gains.map(|gains| gains.skip(positive.value(), negative.value()));
        match is_unweighted {
            true => Self { counts: (positive.value() as u64, negative.value() as u64), gains, ..self },
            false => Self { positive, negative, gains, ..self },
        }
    }

    /// Adds the finished scan of the next lower span.
    pub fn append(&mut self, lower: &Self) {
        (self.counts, self.positive, self.negative) = (lower.counts, lower.positive, lower.negative);
        self.twice_area += lower.twice_area;
        self.area += lower.area;
        self.precision_sum += lower.precision_sum;
        if let (Some(gains), Some(lower)) = (&mut self.gains, &lower.gains) {
            gains.append(lower);
        }
    }

    /// Adds the entries of this scan's span.
    pub fn add_entries(&mut self, entries: &SpanEntries) {
        match entries {
            SpanEntries::Unweighted(counts) => {
                counts.descending().for_each(|(positive, negative)| self.add_counts(positive, negative))
            }
            SpanEntries::Weighted(runs) => runs.iter().rev().for_each(|(_, weights)| self.add_weights(*weights)),
        }
        match (&mut self.gains, entries) {
            (None, _) => {}
            (Some(gains), SpanEntries::Unweighted(counts)) => {
                counts.descending().for_each(|(positives, negatives)| gains.add_tied_rows(positives as f64, negatives as f64))
            }
            (Some(gains), SpanEntries::Weighted(runs)) => {
                runs.iter().rev().for_each(|(_, weights)| gains.add_tied_rows(weights.positive, weights.negative))
            }
        }
    }

    /// Adds the unweighted rows that are tied at the next lower score.
    fn add_counts(&mut self, positive: u64, negative: u64) {
        let (true_positives, false_positives) = &mut self.counts;
        // Trapezoidal rule, doubled so that the half credit for ties stays an integer.
        self.twice_area += u128::from(negative) * (2 * u128::from(*true_positives) + u128::from(positive));
        *true_positives += positive;
        *false_positives += negative;
        // Without a positive row the term is 0 and changes nothing.
        if positive > 0 {
            self.precision_sum.add(positive as f64 * (*true_positives as f64 / (*true_positives + *false_positives) as f64));
        }
    }

    /// Adds the weighted rows that are tied at the next lower score.
    fn add_weights(&mut self, tied: ClassWeights<f64>) {
        self.area.add(tied.negative * (self.positive.value() + tied.positive * 0.5));
        self.positive.add(tied.positive);
        self.negative.add(tied.negative);
        let (true_positives, false_positives) = (self.positive.value(), self.negative.value());
        if tied.positive > 0.0 {
            self.precision_sum.add(tied.positive * (true_positives / (true_positives + false_positives)));
        }
    }

    /// Returns the area under the ROC curve.
    pub fn auc(&self) -> Result<f64, &'static str> {
        let (positives, negatives) = self.counts;
        let weights = (self.positive.value(), self.negative.value());
        // Only unweighted scans fill `counts`, and only weighted scans fill the sums of weights.
        if positives + negatives > 0 {
            let pairs = 2 * u128::from(positives) * u128::from(negatives);
            if pairs == 0 { Err(ONE_CLASS) } else { Ok(self.twice_area as f64 / pairs as f64) }
        } else if weights.0 > 0.0 && weights.1 > 0.0 {
            Ok(self.area.value() / weights.0 / weights.1)
        } else {
            Err(ONE_CLASS)
        }
    }

    /// Returns the average precision.
    pub fn average_precision(&self) -> Result<f64, &'static str> {
        let positive = self.counts.0 as f64 + self.positive.value();
        if positive > 0.0 { Ok(self.precision_sum.value() / positive) } else { Err("no row is positive") }
    }
}

/// The reason that is reported when the AUC is undefined.
const ONE_CLASS: &str = "the split contains only one class";
