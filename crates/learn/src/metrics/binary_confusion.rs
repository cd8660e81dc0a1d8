//! Threshold-based metrics for binary classification, computed from the confusion matrix.

use super::outcome::{MetricOutcome, ratio};

/// A weighted binary confusion matrix. Every field is a sum of row weights.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BinaryConfusion {
    /// All rows.
    pub weight: f64,
    /// Rows of the positive class.
    pub positive: f64,
    /// Positive rows that are predicted positive.
    pub true_positive: f64,
    /// Negative rows that are predicted positive.
    pub false_positive: f64,
    /// Rows that are predicted correctly.
    pub correct: f64,
}

impl BinaryConfusion {
    /// Returns the matrix with one row per true class and one column per predicted class, negative first. Cells are
    /// clamped at 0, since rounding could make them negative.
    pub(super) fn counts(&self) -> Vec<Vec<f64>> {
        let minus_true_positives = |total: f64| (total - self.true_positive).max(0.0);
        vec![
            vec![minus_true_positives(self.correct), self.false_positive],
            vec![minus_true_positives(self.positive), self.true_positive],
        ]
    }

    pub(crate) fn accuracy(&self) -> MetricOutcome {
        Ok(self.correct / self.weight)
    }

    pub(crate) fn precision(&self) -> MetricOutcome {
        ratio(self.true_positive, self.true_positive + self.false_positive, "no row is predicted positive")
    }

    pub(crate) fn recall(&self) -> MetricOutcome {
        ratio(self.true_positive, self.positive, "no row is positive")
    }

    /// Returns 2·tp / (2·tp + fp + fn), where 2·tp + fp + fn = (tp + fp) + (tp + fn).
    pub(crate) fn f1(&self) -> MetricOutcome {
        let denominator = self.true_positive + self.false_positive + self.positive;
        ratio(2.0 * self.true_positive, denominator, "no row is positive or predicted positive")
    }

    pub(crate) fn false_positive_rate(&self) -> MetricOutcome {
        ratio(self.false_positive, self.weight - self.positive, "no row is negative")
    }

    pub(crate) fn selection_rate(&self) -> MetricOutcome {
        Ok((self.true_positive + self.false_positive) / self.weight)
    }

    pub(crate) fn balanced_accuracy(&self) -> MetricOutcome {
        Ok(0.5 * (self.recall()? + 1.0 - self.false_positive_rate()?))
    }

    /// Returns the Matthews correlation coefficient (Matthews 1975). As in scikit-learn, it is 0 if the labels or the
    /// predictions are constant.
    pub(crate) fn mcc(&self) -> MetricOutcome {
        let (actual, predicted) = (self.positive / self.weight, self.selection_rate()?);
        let variance_product = actual * (1.0 - actual) * predicted * (1.0 - predicted);
        Ok(if variance_product > 0.0 {
            (self.true_positive / self.weight - actual * predicted) / variance_product.sqrt()
        } else {
            0.0
        })
    }
}
