//! Words that are drawn against true neighbours, each as often as its count to the power ¾, by an alias table.

use serde::{Deserialize, Serialize};

/// A cell for each word: the share of it that the word has itself, and the word that has the rest.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Noise(Vec<(f64, usize)>);

impl Noise {
    /// Of words that stand there so many times.
    pub(super) fn of(times: &[u64]) -> Self {
        let weights: Vec<f64> = times.iter().map(|times| (*times as f64).sqrt()).map(|root| root * root.sqrt()).collect();
        let mean = weights.iter().fold(0.0_f64, |sum, weight| sum + weight) / weights.len() as f64;
        let mut cells: Vec<(f64, usize)> = weights.iter().enumerate().map(|(word, weight)| (weight / mean, word)).collect();
        let (mut light, mut heavy): (Vec<usize>, Vec<usize>) = (0..cells.len()).partition(|word| cells[*word].0 < 1.0);
        while let (Some(taker), Some(giver)) = (light.pop(), heavy.pop()) {
            let left = cells[giver].0 - (1.0 - cells[taker].0);
            cells[taker].1 = giver;
            cells[giver].0 = left;
            if left < 1.0 { light.push(giver) } else { heavy.push(giver) }
        }
        Self(cells)
    }

    /// The word of a number in [0, 1).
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
