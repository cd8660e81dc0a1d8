//! Compensated (Kahan-Neumaier) summation, which tracks the rounding error so that a total barely depends on the order
//! of addition.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use sheaf_numeric::partial::MergeablePartial;

/// A floating-point sum together with its accumulated rounding error. Terms must be finite.
///
/// Source: Neumaier (1974), "Rundungsfehleranalyse einiger Verfahren zur Summation endlicher Summen".
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct CompensatedSum {
    sum: f64,
    #[serde(rename = "lost")]
    compensation: f64,
}

impl CompensatedSum {
    /// Adds a term.
    #[inline]
    pub fn add(&mut self, term: f64) {
        let total = self.sum + term;
        let (large, small) = if self.sum.abs() >= term.abs() { (self.sum, term) } else { (term, self.sum) };
        self.compensation += (large - total) + small;
        self.sum = total;
    }

    /// Returns the sum, corrected by the rounding error.
    #[inline]
    pub fn value(self) -> f64 {
        self.sum + self.compensation
    }

    /// Sums the terms in the given order.
    pub fn from_terms(terms: impl IntoIterator<Item = f64>) -> Self {
        let mut sum = Self::default();
        terms.into_iter().for_each(|t| sum.add(t));
        sum
    }
}

impl MergeablePartial for CompensatedSum {
    #[inline]
    fn merge(&mut self, right: Self) {
        self.add(right.sum);
        self.compensation += right.compensation;
    }
}

impl AddAssign for CompensatedSum {
    #[inline]
    fn add_assign(&mut self, right: Self) {
        self.merge(right);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_terms_survive_cancellation() {
        assert_eq!(CompensatedSum::from_terms([1.0, 1e100, 1.0, -1e100]).value(), 2.0);
        let mut halves = CompensatedSum::from_terms([1.0, 1e100]);
        halves.merge(CompensatedSum::from_terms([1.0, -1e100]));
        assert_eq!(halves.value(), 2.0);
    }
}
