//! Distributed radix selection, which finds the exact score at a given rank among all training rows.
//!
//! Non-negative floats sort in the same order as their bit patterns. Each step builds a histogram of the next 16 bits
//! of the scores that share the prefix found so far.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The number of bits per digit.
const DIGIT_BITS: u32 = 16;
/// The number of digits per score.
const DIGITS: u32 = u64::BITS / DIGIT_BITS;

/// The state of a radix selection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScoreRadixSelect {
    /// The number of leading digits found so far.
    #[serde(rename = "known")]
    pub digits_found: u32,
    /// The digits found so far, stored in the low bits.
    pub prefix: u64,
    /// The zero-based rank of the target among the scores that start with `prefix`.
    pub rank: u64,
}

/// Row counts, keyed by the next digit of the score.
pub type ScoreDigitCounts = BTreeMap<u16, u64>;

impl ScoreRadixSelect {
    /// Starts a search for the score with the zero-based ascending rank `rank`.
    pub fn new(rank: u64) -> Self {
        Self { digits_found: 0, prefix: 0, rank }
    }

    /// Adds the next digit of each score that matches the prefix to `counts`. Scores must be non-negative.
    pub fn count(self, scores: &[f64], counts: &mut ScoreDigitCounts) {
        for score in scores {
            let bits = score.to_bits();
            let matches_prefix = self.digits_found == 0 || bits >> (u64::BITS - self.digits_found * DIGIT_BITS) == self.prefix;
            if matches_prefix {
                let digit = (bits >> (u64::BITS - (self.digits_found + 1) * DIGIT_BITS)) as u16;
                *counts.entry(digit).or_default() += 1;
            }
        }
    }

    /// Determines the next digit from the counts of all rows.
    ///
    /// Returns `Some(Some(score))` after the last digit, `Some(None)` if more steps are needed, and `None` if `counts`
    /// has too few rows for the rank.
    pub fn advance(&mut self, counts: &ScoreDigitCounts) -> Option<Option<f64>> {
        let mut cumulative_count = 0;
        let (digit, _) = counts.iter().find(|(_, count)| {
            cumulative_count += **count;
            cumulative_count > self.rank
        })?;
        self.rank -= cumulative_count - counts[digit];
        self.prefix = self.prefix << DIGIT_BITS | u64::from(*digit);
        self.digits_found += 1;
        Some((self.digits_found == DIGITS).then(|| f64::from_bits(self.prefix)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_matches_sorting() {
        let scores: Vec<f64> = (0..997).map(|i| 0.3 + f64::from(i * 31 % 97) * 1e-9 + f64::from(i % 5) * 0.1).collect();
        let mut sorted = scores.clone();
        sorted.sort_by(f64::total_cmp);
        for rank in [0, 1, 400, 995, 996] {
            let mut search = ScoreRadixSelect::new(rank);
            let selected = loop {
                let mut counts = ScoreDigitCounts::new();
                scores.chunks(100).for_each(|part| search.count(part, &mut counts));
                if let Some(score) = search.advance(&counts).expect("the rank is less than the number of scores") {
                    break score;
                }
            };
            assert_eq!(selected, sorted[rank as usize]);
        }
        assert_eq!(ScoreRadixSelect::new(3).advance(&ScoreDigitCounts::from([(7, 3)])), None);
    }
}
