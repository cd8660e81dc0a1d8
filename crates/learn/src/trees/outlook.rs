//! Trial pruning by learning-curve extrapolation, for the parameter `give_up_above`.
//!
//! Boosting stops when the validation loss is not expected to reach the threshold. The extrapolation is optimistic, so
//! unlike median pruning it does not penalize trials with a low learning rate.

use crate::math::ln;

/// Name of the parameter.
pub const NAME: &str = "prune_above";
/// The parameter's older name, which job files and stored jobs may still use. [`NAME`] takes precedence over it.
pub const OLDER_NAME: &str = "give_up_above";
/// No trial is pruned before this many rounds, or within the first fifth of its rounds.
const LEAST: usize = 20;

/// Returns whether the losses after 0, 1, 2, ... rounds are expected to stay above `threshold` until `max_rounds`.
///
/// The improvement over the last fifth of the rounds is extrapolated linearly in the round number, or in its logarithm
/// once the improvement has started to slow down.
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
