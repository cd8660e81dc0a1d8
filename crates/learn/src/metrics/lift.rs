//! Cumulative gains, lift and the Kolmogorov-Smirnov statistic.
//!
//! These are computed in one scan from the highest score down. The total weight of each class must be known in advance.

use serde::{Deserialize, Serialize};

use super::registry::MetricOutcome;
use super::sums::ratio;

/// The percentages of top-scoring rows at which gains are reported.
const PERCENTS: [u8; 5] = [1, 5, 10, 20, 50];

/// The state of a scan from the highest score down to the current one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct GainsScan {
    /// The total (positive, negative) weights.
    all: (f64, f64),
    /// The (positive, negative) weights scanned so far.
    met: (f64, f64),
    /// The KS statistic so far: the largest difference between the scanned fractions of the two classes.
    apart: f64,
    /// The weight of the positive rows within each of the top [`PERCENTS`].
    found: [f64; PERCENTS.len()],
}

impl GainsScan {
    pub fn new(positive: f64, negative: f64) -> Self {
        Self { all: (positive, negative), ..Self::default() }
    }

    /// Returns the state for a span that has these weights above it. A cutoff that ends above the span gets no weight
    /// from it.
    pub fn skip(self, positive: f64, negative: f64) -> Self {
        let reaches_span = |percent: u8| (self.all.0 + self.all.1) * f64::from(percent) / 100.0 >= positive + negative;
        let found = PERCENTS.map(|percent| if reaches_span(percent) { positive } else { 0.0 });
        Self { met: (positive, negative), found, ..self }
    }

    /// Adds the finished state of the next lower span.
    pub fn append(&mut self, lower: &Self) {
        self.met = lower.met;
        self.apart = self.apart.max(lower.apart);
        self.found.iter_mut().zip(lower.found).for_each(|(found, lower)| *found = found.max(lower));
    }

    /// Adds the rows with the next lower score. If a cutoff falls among these tied rows, they count proportionally.
    pub fn add_tied_rows(&mut self, positive: f64, negative: f64) {
        let (before, tied_weight) = (self.met.0 + self.met.1, positive + negative);
        if positive > 0.0 {
            for (found, percent) in self.found.iter_mut().zip(PERCENTS) {
                let remaining = (self.all.0 + self.all.1) * f64::from(percent) / 100.0 - before;
                *found += positive * (remaining / tied_weight).clamp(0.0, 1.0);
            }
        }
        self.met = (self.met.0 + positive, self.met.1 + negative);
        self.apart = self.apart.max((self.met.0 / self.all.0 - self.met.1 / self.all.1).abs());
    }

    pub fn ks(&self) -> MetricOutcome {
        if self.all.0 > 0.0 && self.all.1 > 0.0 { Ok(self.apart) } else { Err("the split contains only one class") }
    }

    pub fn gains<const PERCENT: u8>(&self) -> MetricOutcome {
        let at = PERCENTS.iter().position(|percent| *percent == PERCENT).ok_or("gains are not computed at this percentage")?;
        ratio(self.found[at], self.all.0, "no row is positive")
    }

    pub fn lift<const PERCENT: u8>(&self) -> MetricOutcome {
        Ok(self.gains::<PERCENT>()? * 100.0 / f64::from(PERCENT))
    }
}
