//! The rate of a training's optimizer steps, over a sliding window.
//!
//! The coordinator measures it, so that it is also right for a watcher that attaches late, and for a resumed training.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(30);
/// Workers report their steps in bursts, which would distort a rate over a shorter time.
const MIN_WINDOW: Duration = Duration::from_secs(2);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy)]
struct StepSample {
    time: Instant,
    step: u64,
    rows: u64,
}

/// The recent steps of one training.
#[derive(Debug, Default)]
pub(super) struct StepRate {
    samples: VecDeque<StepSample>,
    last_step: u64,
    /// The number of rows in all recorded steps.
    rows: u64,
    pub(super) steps_per_second: Option<f64>,
    pub(super) rows_per_second: Option<f64>,
}

impl StepRate {
    /// Records a step with the size of its batch, which is 0 if it is unknown.
    pub(super) fn record(&mut self, step: u64, rows: u64, now: Instant) {
        // After a failure, the training goes back to an earlier step.
        if step < self.last_step {
            self.samples.clear();
        }
        self.last_step = step;
        self.rows += rows;
        if self.samples.back().is_some_and(|last| now - last.time < SAMPLE_INTERVAL) {
            return;
        }

        self.samples.push_back(StepSample { time: now, step, rows: self.rows });
        while self.samples.get(1).is_some_and(|second| now - second.time >= WINDOW) {
            self.samples.pop_front();
        }
        let first = self.samples[0];
        if now - first.time >= MIN_WINDOW {
            let seconds = (now - first.time).as_secs_f64();
            self.steps_per_second = Some((step - first.step) as f64 / seconds);
            self.rows_per_second = (rows > 0).then_some((self.rows - first.rows) as f64 / seconds);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_covers_only_the_recent_steps_of_this_run() {
        let mut rate = StepRate::default();
        let start = Instant::now();
        // A resumed training reports ten steps at once, every second.
        (0..50).for_each(|index| rate.record(9_000 + index, 4, start + Duration::from_secs(index / 10)));
        assert_eq!((rate.steps_per_second, rate.rows_per_second), (Some(10.0), Some(40.0)));
        // It goes back, and continues with steps that are longer than the window.
        (1..4).for_each(|index| rate.record(index, 4, start + Duration::from_secs(100 * index)));
        assert_eq!((rate.steps_per_second, rate.rows_per_second), (Some(0.01), Some(0.04)));
    }
}
