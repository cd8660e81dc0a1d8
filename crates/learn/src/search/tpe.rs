//! The tree-structured Parzen estimator (TPE). It samples points near the best trials, and proposes the one with the
//! highest ratio of its density under the good trials to that under the others.
//!
//! See Bergstra et al. (2011). The kernels are multivariate, as in Falkner, Klein and Hutter (2018).

use sheaf_numeric::distributions::{normal_cdf, normal_quantile};
use sheaf_numeric::math::{exp, pow};

use super::search_space::{SearchCandidate, SearchDomain, SearchSpace};

/// The fraction of the trials that count as good.
const GOOD_FRACTION: f64 = 0.15;
/// The number of points sampled for one proposal.
const SAMPLES_PER_PROPOSAL: usize = 32;
/// The probability that a categorical value is resampled uniformly instead of copied from the trial.
const RESAMPLE_PROBABILITY: f64 = 0.3;

/// A kernel density estimate: a mixture of one kernel per trial and a uniform prior.
struct ParzenEstimator<'a> {
    space: SearchSpace<'a>,
    trials: &'a [&'a SearchCandidate],
    /// The standard deviation of the kernels, as a fraction of an interval.
    bandwidth: f64,
}

impl ParzenEstimator<'_> {
    /// Returns the CDF of a kernel at 0 and at 1, where it is truncated.
    fn truncation_bounds(&self, center: f64) -> (f64, f64) {
        (normal_cdf(-center / self.bandwidth), normal_cdf((1.0 - center) / self.bandwidth))
    }

    /// Samples a candidate from the mixture, using uniform random numbers in [0, 1).
    fn sample(&self, uniform: &mut impl FnMut() -> f64) -> SearchCandidate {
        // Choose one of the trials' kernels, or the uniform prior as one extra component.
        let Some(trial) = self.trials.get((uniform() * (self.trials.len() + 1) as f64) as usize) else {
            return self.space.sample((uniform() * self.space.learners as f64) as usize, uniform);
        };
        self.space.dimensions_of(trial.learner).fold((*trial).clone(), |candidate, dimension| match &dimension.domain {
            SearchDomain::Range(interval) => {
                let center = interval.fraction_of(trial.settings[&dimension.path].as_f64().unwrap_or(interval.low));
                let (low, high) = self.truncation_bounds(center);
                let fraction = center + self.bandwidth * normal_quantile(low + (high - low) * uniform());
                candidate.with_value(dimension, interval.value_at(fraction.clamp(0.0, 1.0)))
            }
            choices if uniform() < RESAMPLE_PROBABILITY => candidate.with_value(dimension, choices.value_at(uniform())),
            SearchDomain::Choices(_) => candidate,
        })
    }

    /// Returns the density at a point, relative to the uniform prior.
    fn density(&self, point: &SearchCandidate) -> f64 {
        // A trial's kernel is the product of one kernel per hyperparameter, each relative to its uniform density.
        let kernel = |trial: &SearchCandidate| {
            self.space.dimensions_of(point.learner).fold(self.space.learners as f64, |product, dimension| {
                let (point_value, trial_value) = (&point.settings[&dimension.path], &trial.settings[&dimension.path]);
                product
                    * match &dimension.domain {
                        SearchDomain::Choices(values) if point_value == trial_value => {
                            RESAMPLE_PROBABILITY + (1.0 - RESAMPLE_PROBABILITY) * values.len() as f64
                        }
                        SearchDomain::Choices(_) => RESAMPLE_PROBABILITY,
                        SearchDomain::Range(interval) => {
                            let [x, center] = [point_value, trial_value]
                                .map(|value| interval.fraction_of(value.as_f64().unwrap_or(interval.low)));
                            let (z, (low, high)) = ((x - center) / self.bandwidth, self.truncation_bounds(center));
                            exp(-0.5 * z * z) / (self.bandwidth * std::f64::consts::TAU.sqrt() * (high - low))
                        }
                    }
            })
        };
        // The sum starts at 1, which is the relative density of the prior.
        let same_learner = self.trials.iter().filter(|trial| trial.learner == point.learner);
        same_learner.fold(1.0, |sum, trial| sum + kernel(trial)) / (self.trials.len() + 1) as f64
    }
}

/// Proposes the next candidate, given the trials from best to worst. Returns `None` if every sampled point has already
/// been tried.
pub(super) fn propose(
    space: SearchSpace<'_>,
    ranked: &[&SearchCandidate],
    mut uniform: impl FnMut() -> f64,
) -> Option<SearchCandidate> {
    let (good, others) = ranked.split_at((GOOD_FRACTION * ranked.len() as f64).ceil() as usize);
    // Scott's rule.
    let bandwidth = 0.2 * pow(ranked.len() as f64, -1.0 / (space.dimensions.len() + 4) as f64);
    let [good, others] = [good, others].map(|trials| ParzenEstimator { space, trials, bandwidth });
    let samples = (0..SAMPLES_PER_PROPOSAL).map(|_| good.sample(&mut uniform)).filter(|point| !ranked.contains(&point));
    let scored_samples = samples.map(|point| (good.density(&point) / others.density(&point), point));
    scored_samples.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, point)| point)
}
