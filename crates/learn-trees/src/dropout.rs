//! DART: boosting with dropout (K. V. Rashmi and R. Gilad-Bachrach, 2015).
//!
//! Each new tree is fitted while a random subset of the earlier trees is dropped. Normalization follows LightGBM: if
//! `k` trees are dropped, their weights are multiplied by k / (k + 1), and the new tree gets weight 1 / (k + 1).
//!
//! The dropped trees and all weights are derived from the seed, so they are never serialized.

use sheaf_numeric::philox::RandomStream;

/// The maximum number of DART trees. Computing the schedule takes quadratic time.
pub const MAX_DART_TREES: u32 = 5_000;

/// The DART hyperparameters.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct DartParams {
    /// The fraction of trees to drop (`drop_rate`).
    pub rate: f64,
    /// The maximum number of trees dropped in one round (`max_drop`).
    pub max_drop: u32,
    /// The probability of skipping dropout in a round (`skip_drop`).
    pub skip_probability: f64,
}

/// The trees that are dropped in one round.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DroppedTrees {
    /// The tree indices in ascending order, each with its current weight.
    pub trees: Vec<(u32, f64)>,
}

impl DroppedTrees {
    /// Returns the weight of the new tree. The weights of the dropped trees are multiplied by 1 minus this.
    pub fn new_tree_weight(&self) -> f64 {
        1.0 / (self.trees.len() + 1) as f64
    }
}

/// The dropped trees of every round, which also determine the final tree weights.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DartSchedule {
    rounds: Vec<DroppedTrees>,
}

impl DartSchedule {
    /// Samples the schedule for `trees` rounds.
    pub fn new(dropout: DartParams, seed: u64, trees: u32) -> Self {
        let (mut rounds, mut weights) = (Vec::new(), Vec::new());
        for tree in 0..trees {
            let dropped = sample_dropped(dropout, seed, tree, &weights);
            update_weights(&mut weights, &dropped);
            rounds.push(dropped);
        }
        Self { rounds }
    }

    /// Returns the trees that are dropped while `tree` is grown.
    pub fn dropped(&self, tree: usize) -> Option<&DroppedTrees> {
        self.rounds.get(tree)
    }

    /// Returns the weights of the first `trees` trees after that many rounds.
    pub fn weights(&self, trees: usize) -> Vec<f64> {
        let mut weights = Vec::new();
        self.rounds.iter().take(trees).for_each(|dropped| update_weights(&mut weights, dropped));
        weights
    }
}

/// Samples the trees to drop in one round, with probability proportional to their weight. On average, a fraction `rate`
/// is dropped.
fn sample_dropped(dropout: DartParams, seed: u64, tree: u32, weights: &[f64]) -> DroppedTrees {
    let stream = RandomStream::new(seed, "dropped trees", u64::from(tree), 0);
    let mut dropped = DroppedTrees::default();
    // Counter `u32::MAX` is not a tree index, so the decision to skip is independent of the per-tree samples.
    if weights.is_empty() || stream.uniform(u128::from(u32::MAX)) < dropout.skip_probability {
        return dropped;
    }
    let count = weights.len() as f64;
    let max_rate = f64::from(dropout.max_drop) / count;
    let rate = if dropout.rate < max_rate { dropout.rate } else { max_rate };
    let sum: f64 = weights.iter().sum();
    for (i, &weight) in weights.iter().enumerate() {
        if dropped.trees.len() < dropout.max_drop as usize && stream.uniform(i as u128) < rate * weight * count / sum {
            dropped.trees.push((i as u32, weight));
        }
    }
    dropped
}

/// Rescales the weights of the dropped trees, and appends the weight of the new tree.
fn update_weights(weights: &mut Vec<f64>, dropped: &DroppedTrees) {
    let new_weight = dropped.new_tree_weight();
    for &(tree, weight) in &dropped.trees {
        weights[tree as usize] = weight - weight * new_weight;
    }
    weights.push(new_weight);
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn weights_match_the_dart_definition() {
        let schedule = DartSchedule::new(DartParams { rate: 0.3, max_drop: 5, skip_probability: 0.4 }, 7, 60);
        let mut weights: Vec<f64> = Vec::new();
        let (mut skipped, mut max_dropped) = (0, 0);
        for tree in 0..60 {
            assert_eq!(schedule.weights(tree), weights);
            let dropped = &schedule.dropped(tree).unwrap().trees;
            assert!(dropped.iter().all(|&(i, weight)| weights[i as usize] == weight), "{dropped:?}");
            let k = dropped.len() as f64;
            for (i, _) in dropped {
                let weight = &mut weights[*i as usize];
                assert!((schedule.weights(tree + 1)[*i as usize] - *weight * k / (k + 1.0)).abs() < 1e-15);
                *weight = schedule.weights(tree + 1)[*i as usize];
            }
            weights.push(1.0 / (k + 1.0));
            skipped += usize::from(dropped.is_empty());
            max_dropped = max_dropped.max(dropped.len());
        }
        assert!((18..35).contains(&skipped), "skipped {skipped} times");
        assert_eq!(max_dropped, 5);
    }

    #[test]
    fn schedule_depends_on_seed_but_not_on_tree_count() {
        let dropout = DartParams { rate: 0.1, max_drop: 50, skip_probability: 0.5 };
        let (short, long) = (DartSchedule::new(dropout, 3, 40), DartSchedule::new(dropout, 3, 90));
        assert_eq!(short.rounds, long.rounds[..40]);
        assert_ne!(short, DartSchedule::new(dropout, 4, 40));
        let always_drop = DartSchedule::new(DartParams { rate: 1.0, max_drop: 50, skip_probability: 0.0 }, 3, 4);
        assert_eq!(always_drop.dropped(1).unwrap().trees, [(0, 1.0)]);
        assert_eq!(always_drop.weights(2), [0.5, 0.5]);
    }
}
