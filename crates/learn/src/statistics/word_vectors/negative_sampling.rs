//! Negative sampling: draws words with probability proportional to their count to the power 3/4, using an alias table.

use serde::{Deserialize, Serialize};

/// An alias table with one cell per word: the probability of choosing that word, and the alias to choose otherwise.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct NegativeSampler(Vec<(f64, usize)>);

impl NegativeSampler {
    /// Builds the table from the count of each word.
    pub(super) fn from_counts(counts: &[u64]) -> Self {
        // Compute count^(3/4) from two square roots.
        let weights: Vec<f64> = counts.iter().map(|counts| (*counts as f64).sqrt()).map(|root| root * root.sqrt()).collect();
        let mean = weights.iter().fold(0.0_f64, |sum, weight| sum + weight) / weights.len() as f64;
        let mut cells: Vec<(f64, usize)> = weights.iter().enumerate().map(|(word, weight)| (weight / mean, word)).collect();
        let (mut underfull, mut overfull): (Vec<usize>, Vec<usize>) = (0..cells.len()).partition(|word| cells[*word].0 < 1.0);
        // Fill each underfull cell with probability taken from an overfull one (Vose's method).
        while let (Some(underfull_cell), Some(overfull_cell)) = (underfull.pop(), overfull.pop()) {
            let remaining = cells[overfull_cell].0 - (1.0 - cells[underfull_cell].0);
            cells[underfull_cell].1 = overfull_cell;
            cells[overfull_cell].0 = remaining;
            if remaining < 1.0 { underfull.push(overfull_cell) } else { overfull.push(overfull_cell) }
        }
        Self(cells)
    }

    /// Maps a uniform random number in [0, 1) to a word index.
    pub(super) fn sample_word(&self, uniform: f64) -> usize {
        // The integer part of `position` selects the cell, and the fractional part chooses between its word and its
        // alias.
        let position = uniform * self.0.len() as f64;
        let cell = (position as usize).min(self.0.len() - 1);
        let (probability, alias) = self.0[cell];
        if probability > position - cell as f64 { cell } else { alias }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_sampled_by_count_to_the_power_three_quarters() {
        let (noise, mut drawn) = (NegativeSampler::from_counts(&[16, 1, 256, 81]), [0; 4]);
        for at in 0..100_u32 {
            drawn[noise.sample_word((f64::from(at) + 0.5) / 100.0)] += 1;
        }
        assert_eq!(drawn, [8, 1, 64, 27]);
    }
}
