//! The tree-structured Parzen estimator: draws points near the best trials and takes the one that is likeliest among these relative to
//! the others. Sources: Bergstra et al. (2011); kernels over all settings at once as in Falkner, Klein and Hutter (2018).

use super::space::{Candidate, Domain, Space};
use crate::distributions::{normal_below, normal_quantile};
use crate::math::{exp, pow};

/// Share of the trials that are the good ones.
const GOOD: f64 = 0.15;
/// Points that are drawn for one proposal.
const DRAWS: usize = 32;
/// How often a choice near a trial is any, and not the trial's.
const OTHER_CHOICE: f64 = 0.3;

/// A density: a kernel around each of some trials, and one that is level.
struct Parzen<'a> {
    space: Space<'a>,
    trials: &'a [&'a Candidate],
    /// Standard deviation of kernels, as a share of a range.
    width: f64,
}

impl Parzen<'_> {
    /// The shares of a kernel that lie below 0 and below 1.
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

    /// Relative to the level one.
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

/// The next point after these trials, the best first; none if all that were drawn have been tried.
pub(super) fn propose(space: Space<'_>, ranked: &[&Candidate], mut uniform: impl FnMut() -> f64) -> Option<Candidate> {
    let (good, others) = ranked.split_at((GOOD * ranked.len() as f64).ceil() as usize);
    // Scott's rule.
    let width = 0.2 * pow(ranked.len() as f64, -1.0 / (space.axes.len() + 4) as f64);
    let [good, others] = [good, others].map(|trials| Parzen { space, trials, width });
    let drawn = (0..DRAWS).map(|_| good.draw(&mut uniform)).filter(|point| !ranked.contains(&point));
    let rated = drawn.map(|point| (good.density(&point) / others.density(&point), point));
    rated.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, point)| point)
}
