//! Negative sampling: draws words with probability proportional to their count to the power 3/4, using an alias table.

use serde::{Deserialize, Serialize};

/// An alias table with one cell per word: the probability of choosing that word, and the alias to choose otherwise.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Noise(Vec<(f64, usize)>);

impl Noise {
    /// Builds the table from the count of each word.
    pub(super) fn of(times: &[u64]) -> Self {
        let weights: Vec<f64> = times.iter().map(|times| (*times as f64).sqrt()).map(|root| root * root.sqrt()).collect();
        let mean = weights.iter().fold(0.0_f64, |sum, weight| sum + weight) / weights.len() as f64;
        let mut cells: Vec<(f64, usize)> = weights.iter().enumerate().map(|(word, weight)| (weight / mean, word)).collect();
        let (mut light, mut heavy): (Vec<usize>, Vec<usize>) = (0..cells.len()).partition(|word| cells[*word].0 < 1.0);
        // Fill each underfull cell with probability taken from an overfull one (Vose's method).
        while let (Some(taker), Some(giver)) = (light.pop(), heavy.pop()) {
            let left = cells[giver].0 - (1.0 - cells[taker].0);
            cells[taker].1 = giver;
            cells[giver].0 = left;
            if left < 1.0 { light.push(giver) } else { heavy.push(giver) }
        }
        Self(cells)
    }

    /// Maps a uniform random number in [0, 1) to a word index.
    pub(super) fn word(&self, drawn: f64) -> usize {
        let place = drawn * self.0.len() as f64;
        let cell = (place as usize).min(self.0.len() - 1);
        let (own, other) = self.0[cell];
        if own > place - cell as f64 { cell } else { other }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_drawn_by_a_power_of_their_counts() {
        let (noise, mut drawn) = (Noise::of(&[16, 1, 256, 81]), [0; 4]);
        for at in 0..100_u32 {
            drawn[noise.word((f64::from(at) + 0.5) / 100.0)] += 1;
        }
        assert_eq!(drawn, [8, 1, 64, 27]);
    }
}
