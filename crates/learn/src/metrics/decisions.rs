//! Metrics of two classes that follow from which rows are predicted positive, and so from a threshold.

use super::sums::ratio;
use super::table::Outcome;

/// Weights of rows by what they are and what is predicted.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Decisions {
    /// All rows.
    pub weight: f64,
    /// Those of the positive class.
    pub positive: f64,
    /// Positive, and predicted so.
    pub true_positive: f64,
    /// Negative, and predicted positive.
    pub false_positive: f64,
    /// Predicted as they are.
    pub correct: f64,
}

impl Decisions {
    /// A line for each true class, a column for each predicted one, the negative first. Rounded weights leave no cell below 0.
    pub(super) fn counts(&self) -> Vec<Vec<f64>> {
        let others = |all: f64| (all - self.true_positive).max(0.0);
        vec![vec![others(self.correct), self.false_positive], vec![others(self.positive), self.true_positive]]
    }

    pub(crate) fn accuracy(&self) -> Outcome {
        Ok(self.correct / self.weight)
    }

    pub(crate) fn precision(&self) -> Outcome {
        ratio(self.true_positive, self.true_positive + self.false_positive, "no row is predicted positive")
    }

    pub(crate) fn recall(&self) -> Outcome {
        ratio(self.true_positive, self.positive, "no row is positive")
    }

    /// 2·tp / (2·tp + fp + fn), where 2·tp + fp + fn = (tp + fp) + (tp + fn).
    pub(crate) fn f1(&self) -> Outcome {
        let all = self.true_positive + self.false_positive + self.positive;
        ratio(2.0 * self.true_positive, all, "no row is positive or predicted positive")
    }

    pub(crate) fn false_positive_rate(&self) -> Outcome {
        ratio(self.false_positive, self.weight - self.positive, "no row is negative")
    }

    pub(crate) fn selection_rate(&self) -> Outcome {
        Ok((self.true_positive + self.false_positive) / self.weight)
    }

    pub(crate) fn balanced_accuracy(&self) -> Outcome {
        Ok(0.5 * (self.recall()? + 1.0 - self.false_positive_rate()?))
    }

    /// The correlation of class and prediction (Matthews 1975); 0 where one of them is constant, as in scikit-learn.
    pub(crate) fn mcc(&self) -> Outcome {
        let (actual, predicted) = (self.positive / self.weight, self.selection_rate()?);
        let spread = actual * (1.0 - actual) * predicted * (1.0 - predicted);
        Ok(if spread > 0.0 { (self.true_positive / self.weight - actual * predicted) / spread.sqrt() } else { 0.0 })
    }
}
