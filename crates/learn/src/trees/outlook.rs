//! The parameter `give_up_above`: boosting ends when its validation loss is not going to reach a bar. What is foreseen errs on the side of
//! hope, so that, unlike with a median after so many trees, who learns slowly is at no disadvantage.

use crate::math::ln;

/// Name of the parameter.
pub const NAME: &str = "prune_above";
/// The parameter's older name, which job files and stored jobs may still use. [`NAME`] takes precedence over it.
pub const OLDER_NAME: &str = "give_up_above";
/// Rounds before which nothing is foreseen; nor is within the first fifth.
const LEAST: usize = 20;

/// Whether the losses after 0, 1, 2 … rounds stay above `bar` up to `most` rounds. They are continued at the pace of their last fifth: by
/// the round, or by its logarithm once that pace has begun to fall.
pub(super) fn is_hopeless(losses: &[f64], most: usize, bar: f64) -> bool {
    let now = losses.len().saturating_sub(1);
    if now < LEAST.max(most / 5) || now >= most || losses.iter().any(|loss| *loss <= bar) {
        return false;
    }
    let before = now * 4 / 5;
    let pace = |from: usize, to: usize| (losses[from] - losses[to]) / ln(to as f64 / from as f64);
    let gain = if pace(before, now) <= pace(before * 4 / 5, before) {
        pace(before, now) * ln(most as f64 / now as f64)
    } else {
        (losses[before] - losses[now]) / (now - before) as f64 * (most - now) as f64
    };
    losses[now] - gain > bar
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::math::exp;

    #[test]
    fn who_would_reach_the_bar_goes_on_at_any_learning_rate() {
        for rate in [0.001, 0.01, 0.03, 0.1] {
            let losses: Vec<f64> = (0..=100).map(|round| 0.5 + 0.2 * exp(-rate * f64::from(round))).collect();
            let ends = |bar: f64| (0..=100).find(|now| is_hopeless(&losses[..=*now], 100, bar));
            assert_eq!(ends(losses[100] + 1e-9), None, "{rate}");
            assert!(ends(0.49).is_some_and(|round| round < 60), "{rate}");
        }
    }
}
