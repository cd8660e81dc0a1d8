//! Cumulative gains, lift and the Kolmogorov-Smirnov (KS) statistic.
//!
//! These are computed in one scan from the highest score down. The total weight of each class must be known in advance.
//! The scores are divided into ranges called *spans* (see [`super::exact_ranking`]), which are scanned independently
//! and then appended to each other.

use serde::{Deserialize, Serialize};

use super::outcome::{MetricOutcome, ratio};

/// The percentages of top-scoring rows at which gains are reported.
const PERCENTS: [u8; 5] = [1, 5, 10, 20, 50];

/// The state of a scan from the highest score down to the current one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct GainsScan {
    /// The total (positive, negative) weights.
    #[serde(rename = "all")]
    totals: (f64, f64),
    /// The (positive, negative) weights scanned so far.
    #[serde(rename = "met")]
    scanned: (f64, f64),
    /// The KS statistic so far: the largest difference between the scanned fractions of the two classes.
    #[serde(rename = "apart")]
    max_gap: f64,
    /// The weight of the positive rows within each of the top [`PERCENTS`].
    #[serde(rename = "found")]
    top_positives: [f64; PERCENTS.len()],
}

impl GainsScan {
    /// Creates an empty scan, given the total weight of each class.
    pub fn new(positive: f64, negative: f64) -> Self {
        Self { totals: (positive, negative), ..Self::default() }
    }

    /// Returns the initial state for a span, given the weight of each class among the higher scores. A percentage
    /// cutoff that ends above the span gets no weight from it.
    pub fn skip(self, positive: f64, negative: f64) -> Self {
        let reaches_span = |percent: u8| (self.totals.0 + self.totals.1) * f64::from(percent) / 100.0 >= positive + negative;
        let top_positives = PERCENTS.map(|percent| if reaches_span(percent) { positive } else { 0.0 });
        Self { scanned: (positive, negative), top_positives, ..self }
    }

    /// Adds the finished state of the next lower span.
    pub fn append(&mut self, lower: &Self) {
        self.scanned = lower.scanned;
        self.max_gap = self.max_gap.max(lower.max_gap);
        self.top_positives
            .iter_mut()
            .zip(lower.top_positives)
            .for_each(|(top_positives, lower)| *top_positives = top_positives.max(lower));
    }

    /// Adds the rows with the next lower score. If a cutoff falls among these tied rows, they count proportionally.
    pub fn add_tied_rows(&mut self, positive: f64, negative: f64) {
        let (weight_above, tied_weight) = (self.scanned.0 + self.scanned.1, positive + negative);
        if positive > 0.0 {
            for (top_positives, percent) in self.top_positives.iter_mut().zip(PERCENTS) {
                let remaining = (self.totals.0 + self.totals.1) * f64::from(percent) / 100.0 - weight_above;
                *top_positives += positive * (remaining / tied_weight).clamp(0.0, 1.0);
            }
        }
        self.scanned = (self.scanned.0 + positive, self.scanned.1 + negative);
        self.max_gap = self.max_gap.max((self.scanned.0 / self.totals.0 - self.scanned.1 / self.totals.1).abs());
    }

    /// Returns the Kolmogorov-Smirnov statistic.
    pub fn ks(&self) -> MetricOutcome {
        if self.totals.0 > 0.0 && self.totals.1 > 0.0 { Ok(self.max_gap) } else { Err("the split contains only one class") }
    }

    /// Returns the fraction of the positive weight that is within the top `PERCENT` percent of the rows.
    pub fn gains<const PERCENT: u8>(&self) -> MetricOutcome {
        let index = PERCENTS.iter().position(|percent| *percent == PERCENT).ok_or("gains are not computed at this percentage")?;
        ratio(self.top_positives[index], self.totals.0, "no row is positive")
    }

    /// Returns the gains at `PERCENT` percent, relative to those of a random ranking.
    pub fn lift<const PERCENT: u8>(&self) -> MetricOutcome {
        Ok(self.gains::<PERCENT>()? * 100.0 / f64::from(PERCENT))
    }
}
