//! Line search with the approximate Wolfe conditions of Hager and Zhang (SIAM J. Optim. 16, 2005).
//!
//! Where function values differ only by rounding error, these conditions use the directional derivative (the slope)
//! instead. Each evaluation tests one step length.

use serde::{Deserialize, Serialize};

/// The constant of the sufficient decrease condition.
const DELTA: f64 = 0.1;
/// The constant of the curvature condition.
const SIGMA: f64 = 0.9;
/// The relative increase of the value that is still treated as rounding error.
const ROUNDING_TOLERANCE: f64 = 1e-13;
/// The factor by which a step that is too short is extended.
const GROWTH: f64 = 4.0;
/// The maximum number of step lengths that one search evaluates.
const MAX_TRIALS: u32 = 40;

/// The outcome of evaluating one step length.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum LineSearchOutcome {
    /// Take this step.
    Accept,
    /// Evaluate the new step length.
    Retry,
    /// No step was found.
    Fail,
}

/// A search along one direction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct LineSearch {
    /// Step length to evaluate.
    pub step: f64,
    #[serde(rename = "value")]
    initial_value: f64,
    #[serde(rename = "slope")]
    initial_slope: f64,
    /// The lower end of the bracket: its step length and slope.
    low: (f64, f64),
    /// The upper end of the bracket: its step length, and its slope if that can be used for interpolation.
    high: Option<(f64, Option<f64>)>,
    trials: u32,
}

impl LineSearch {
    /// Starts a search from a point with this value and (negative) slope.
    pub fn new(value: f64, slope: f64, step: f64) -> Self {
        Self { step, initial_value: value, initial_slope: slope, low: (0.0, slope), high: None, trials: 0 }
    }

    /// Receives the value and the slope at `step`.
    pub fn tell(&mut self, value: f64, slope: f64) -> LineSearchOutcome {
        self.trials += 1;
        let is_finite = value.is_finite() && slope.is_finite();
        let has_not_increased = value <= self.initial_value + ROUNDING_TOLERANCE * self.initial_value.abs();
        if is_finite && self.accepts(value, slope, has_not_increased) {
            return LineSearchOutcome::Accept;
        }
        if is_finite && has_not_increased && slope < 0.0 {
            self.low = (self.step, slope);
        } else {
            // If the slope is non-negative, interpolate. If only the value rose, or a result is not finite, bisect.
            self.high = Some((self.step, (is_finite && slope >= 0.0).then_some(slope)));
        }
        self.step = self.next_step_length();
        let width = self.high.map_or(f64::INFINITY, |(h, _)| h - self.low.0);
        let is_exhausted = self.trials >= MAX_TRIALS || self.step == self.low.0 || width <= f64::EPSILON * self.step;
        if is_exhausted { LineSearchOutcome::Fail } else { LineSearchOutcome::Retry }
    }

    /// Returns whether the current step satisfies the Wolfe conditions or their approximate form.
    fn accepts(&self, value: f64, slope: f64, has_not_increased: bool) -> bool {
        let meets_curvature_condition = slope >= SIGMA * self.initial_slope;
        let has_sufficient_decrease = value <= self.initial_value + DELTA * self.step * self.initial_slope;
        let has_approximate_decrease = has_not_increased && slope <= (2.0 * DELTA - 1.0) * self.initial_slope;
        meets_curvature_condition && (has_sufficient_decrease || has_approximate_decrease)
    }

    /// Extends the step until the minimum is bracketed, and then narrows the bracket by the secant method or by
    /// bisection.
    fn next_step_length(&self) -> f64 {
        let (low, low_slope) = self.low;
        match self.high {
            None => GROWTH * self.step,
            Some((high, Some(high_slope))) => {
                let width = high - low;
                let secant = low + width * (low_slope / (low_slope - high_slope));
                // Every fourth trial bisects, so that the bracket always shrinks.
                if self.trials % 4 == 3 { low + 0.5 * width } else { secant.clamp(low + 0.01 * width, high - 0.01 * width) }
            }
            Some((high, None)) => low + 0.5 * (high - low),
        }
    }
}
