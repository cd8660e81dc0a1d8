//! The tree-structured Parzen estimator (TPE). It samples points near the best trials, and proposes the one with the
//! highest ratio of its density under the good trials to that under the others.
//!
//! See Bergstra et al. (2011). The kernels are multivariate, as in Falkner, Klein and Hutter (2018).

use super::space::{Candidate, Domain, Space};
use crate::distributions::{normal_below, normal_quantile};
use crate::math::{exp, pow};

/// The fraction of the trials that count as good.
const GOOD: f64 = 0.15;
/// The number of points sampled for one proposal.
const DRAWS: usize = 32;
/// The probability that a categorical value is resampled uniformly instead of copied from the trial.
const OTHER_CHOICE: f64 = 0.3;

/// A kernel density estimate: a mixture of one kernel per trial and a uniform prior.
struct Parzen<'a> {
    space: Space<'a>,
    trials: &'a [&'a Candidate],
    /// The standard deviation of the kernels, as a fraction of an interval.
    width: f64,
}

impl Parzen<'_> {
    /// Returns the CDF of a kernel at 0 and at 1, where it is truncated.
    fn ends(&self, centre: f64) -> (f64, f64) {
        (normal_below(-centre / self.width), normal_below((1.0 - centre) / self.width))
    }

    fn draw(&self, uniform: &mut impl FnMut() -> f64) -> Candidate {
        let Some(trial) = self.trials.get((uniform() * (self.trials.len() + 1) as f64) as usize) else {
            return self.space.draw((uniform() * self.space.learners as f64) as usize, uniform);
        };
        self.space.axes_of(trial.learner).fold((*trial).clone(), |near, axis| match &axis.domain {
            Domain::Range(interval) => {
                let centre = interval.share(trial.settings[&axis.path].as_f64().unwrap_or(interval.low));
                let (low, high) = self.ends(centre);
                let share = centre + self.width * normal_quantile(low + (high - low) * uniform());
                near.with(axis, interval.at(share.clamp(0.0, 1.0)))
            }
            choices if uniform() < OTHER_CHOICE => near.with(axis, choices.at(uniform())),
            Domain::Choices(_) => near,
        })
    }

    /// Returns the density at a point, relative to the uniform prior.
    fn density(&self, point: &Candidate) -> f64 {
        let kernel = |trial: &Candidate| {
            self.space.axes_of(point.learner).fold(self.space.learners as f64, |product, axis| {
                let (here, there) = (&point.settings[&axis.path], &trial.settings[&axis.path]);
                product
                    * match &axis.domain {
                        Domain::Choices(values) if here == there => OTHER_CHOICE + (1.0 - OTHER_CHOICE) * values.len() as f64,
                        Domain::Choices(_) => OTHER_CHOICE,
                        Domain::Range(interval) => {
                            let [x, centre] = [here, there].map(|value| interval.share(value.as_f64().unwrap_or(interval.low)));
                            let (z, (low, high)) = ((x - centre) / self.width, self.ends(centre));
                            exp(-0.5 * z * z) / (self.width * std::f64::consts::TAU.sqrt() * (high - low))
                        }
                    }
            })
        };
        let own = self.trials.iter().filter(|trial| trial.learner == point.learner);
        own.fold(1.0, |sum, trial| sum + kernel(trial)) / (self.trials.len() + 1) as f64
    }
}

/// Proposes the next candidate, given the trials from best to worst. Returns `None` if every sampled point has already
/// been tried.
pub(super) fn propose(space: Space<'_>, ranked: &[&Candidate], mut uniform: impl FnMut() -> f64) -> Option<Candidate> {
    let (good, others) = ranked.split_at((GOOD * ranked.len() as f64).ceil() as usize);
    // Scott's rule.
    let width = 0.2 * pow(ranked.len() as f64, -1.0 / (space.axes.len() + 4) as f64);
    let [good, others] = [good, others].map(|trials| Parzen { space, trials, width });
    let drawn = (0..DRAWS).map(|_| good.draw(&mut uniform)).filter(|point| !ranked.contains(&point));
    let rated = drawn.map(|point| (good.density(&point) / others.density(&point), point));
    rated.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, point)| point)
}
