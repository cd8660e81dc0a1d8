//! Prunes trials of a hyperparameter search by learning-curve extrapolation, for the parameter `prune_above`.
//!
//! Boosting stops when the validation loss is not expected to reach the threshold. The extrapolation is optimistic, so
//! unlike median pruning it does not penalize trials with a low learning rate.

use sheaf_numeric::math::ln;

/// Name of the parameter.
pub const NAME: &str = "prune_above";
/// The parameter's older name, which job files and stored jobs may still use. [`NAME`] takes precedence over it.
pub const OLDER_NAME: &str = "give_up_above";
/// No trial is pruned before this many rounds, or within the first fifth of its rounds.
const WARMUP_ROUNDS: usize = 20;

/// Returns whether the losses after 0, 1, 2, ... rounds are expected to stay above `threshold` until `max_rounds`.
///
/// The improvement over the last fifth of the rounds is extrapolated linearly in the round number, or in its logarithm
/// once the improvement has started to slow down.
pub(crate) fn should_prune(losses: &[f64], max_rounds: usize, threshold: f64) -> bool {
    let round = losses.len().saturating_sub(1);
    if round < WARMUP_ROUNDS.max(max_rounds / 5) || round >= max_rounds || losses.iter().any(|loss| *loss <= threshold) {
        return false;
    }
    let window_start = round * 4 / 5;
    // The improvement between two rounds, per unit of the logarithm of the round number.
    let log_rate = |from: usize, to: usize| (losses[from] - losses[to]) / ln(to as f64 / from as f64);
    // Compare the last window with the one before it to tell whether the improvement is slowing down.
    let expected_improvement = if log_rate(window_start, round) <= log_rate(window_start * 4 / 5, window_start) {
        log_rate(window_start, round) * ln(max_rounds as f64 / round as f64)
    } else {
        (losses[window_start] - losses[round]) / (round - window_start) as f64 * (max_rounds - round) as f64
    };
    losses[round] - expected_improvement > threshold
}

#[cfg(test)]
mod tests {
    use sheaf_numeric::math::exp;

    use super::*;

    #[test]
    fn trials_that_would_reach_the_threshold_are_not_pruned() {
        for rate in [0.001, 0.01, 0.03, 0.1] {
            let losses: Vec<f64> = (0..=100).map(|round| 0.5 + 0.2 * exp(-rate * f64::from(round))).collect();
            let pruned_at = |threshold: f64| (0..=100).find(|last_round| should_prune(&losses[..=*last_round], 100, threshold));
            assert_eq!(pruned_at(losses[100] + 1e-9), None, "{rate}");
            assert!(pruned_at(0.49).is_some_and(|round| round < 60), "{rate}");
        }
    }
}
