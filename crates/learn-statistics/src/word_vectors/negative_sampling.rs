//! Negative sampling: draws words with probability proportional to their count to the power 3/4, using an alias table.

use serde::{Deserialize, Serialize};

/// An alias table with one entry per word: the probability of choosing that word, and the alias to choose otherwise.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct NegativeSampler(Vec<(f64, usize)>);

impl NegativeSampler {
    /// Builds the table from the count of each word.
    pub(super) fn from_counts(counts: &[u64]) -> Self {
        // Compute count^(3/4) from two square roots.
        let weights: Vec<f64> = counts.iter().map(|count| (*count as f64).sqrt()).map(|root| root * root.sqrt()).collect();
        let mean = weights.iter().fold(0.0_f64, |sum, weight| sum + weight) / weights.len() as f64;
        let mut table: Vec<(f64, usize)> = weights.iter().enumerate().map(|(word, weight)| (weight / mean, word)).collect();
        let (mut underfull, mut overfull): (Vec<usize>, Vec<usize>) = (0..table.len()).partition(|word| table[*word].0 < 1.0);
        // Fill each underfull entry with probability taken from an overfull one (Vose's method).
        while let (Some(underfull_entry), Some(overfull_entry)) = (underfull.pop(), overfull.pop()) {
            let remaining = table[overfull_entry].0 - (1.0 - table[underfull_entry].0);
            table[underfull_entry].1 = overfull_entry;
            table[overfull_entry].0 = remaining;
            if remaining < 1.0 { underfull.push(overfull_entry) } else { overfull.push(overfull_entry) }
        }
        Self(table)
    }

    /// Maps a uniform random number in [0, 1) to a word index.
    pub(super) fn sample_word(&self, uniform: f64) -> usize {
        // The integer part of `position` selects the entry, and the fractional part chooses between its word and its
        // alias.
        let position = uniform * self.0.len() as f64;
        let entry = (position as usize).min(self.0.len() - 1);
        let (probability, alias) = self.0[entry];
        if probability > position - entry as f64 { entry } else { alias }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_sampled_by_count_to_the_power_three_quarters() {
        let (sampler, mut sample_counts) = (NegativeSampler::from_counts(&[16, 1, 256, 81]), [0; 4]);
        for step in 0..100_u32 {
            sample_counts[sampler.sample_word((f64::from(step) + 0.5) / 100.0)] += 1;
        }
        assert_eq!(sample_counts, [8, 1, 64, 27]);
    }
}
