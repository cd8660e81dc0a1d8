//! Worker throughput estimation, used by the scheduler to give slow workers fewer shards.
//!
//! A worker's *relative throughput* is its measured throughput as a fraction of the throughput expected from its thread
//! count. Shard placement multiplies the thread count by it.
//!
//! It is estimated from the durations of complete steps, relative to the other workers, and with hysteresis. It falls
//! only if the worker is clearly late twice in a row (or very late once), and rises only if it is clearly early.
//! Increases are based on duration rather than shards per second, because a worker with few shards spends most of a
//! step on fixed overhead.
//!
//! A worker without shards cannot be measured, so its estimate is also raised from time to time to test whether it has
//! recovered. This is called a *probe*.

use std::collections::BTreeMap;

use crate::id::{Millis, WorkerId};

/// The relative throughput of a worker that runs at the expected speed. All ratios in this module are fixed-point
/// fractions of it.
pub(crate) const FULL_THROUGHPUT: u32 = 1024;

/// The minimum relative throughput. With most datasets, a worker with this estimate gets no shards at all.
const MIN_THROUGHPUT: u32 = FULL_THROUGHPUT / 64;

/// A worker that takes more than 4/3 of the others' time is late.
const LATE_THRESHOLD: u32 = FULL_THROUGHPUT * 3 / 4;

/// A worker whose relative speed is below this has its estimate reduced immediately, without hysteresis.
const VERY_LATE_THRESHOLD: u32 = FULL_THROUGHPUT / 3;

/// A worker that takes less than 2/3 of the others' time is early.
const EARLY_THRESHOLD: u32 = FULL_THROUGHPUT * 3 / 2;

/// Number of step durations after which a slow worker's estimate is first raised to probe whether it has recovered.
const FIRST_PROBE_STEPS: u64 = 64;

/// The first probe waits for at least the maximum probe interval divided by this number.
const MIN_PROBE_DELAY_DIVISOR: u64 = 8;

/// Number of times that the probe delay doubles, which takes it from the shortest delay to the maximum interval.
const MAX_DOUBLINGS: u8 = 3;

/// Number of consecutive late or early verdicts that are needed to change the estimate.
const REQUIRED_STREAK: u8 = 2;

/// The throughput estimate of one worker.
#[derive(Debug, Clone)]
pub(crate) struct ThroughputEstimate {
    /// The relative throughput, as a fraction of [`FULL_THROUGHPUT`].
    relative_throughput: u32,
    late_streak: u8,
    early_streak: u8,
    /// The time at which the estimate was last measured or changed.
    updated_at: Millis,
    /// Number of recovery probes since the worker last had full throughput.
    probes: u8,
}

/// A worker's speed relative to the other workers, over a window of steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ThroughputVerdict {
    /// The worker's speed matches its estimate.
    Steady,
    /// The worker reached only this fraction (of [`FULL_THROUGHPUT`]) of its estimated speed.
    Late(u32),
    /// The worker finished sooner than the others by this factor, which is greater than [`FULL_THROUGHPUT`].
    Early(u32),
    /// Speculative copies finished the worker's shards first. It reached at most this fraction of the expected speed.
    Overtaken(u32),
}

impl ThroughputEstimate {
    pub fn new(now: Millis) -> Self {
        Self { relative_throughput: FULL_THROUGHPUT, late_streak: 0, early_streak: 0, updated_at: now, probes: 0 }
    }

    /// Returns the relative throughput as a fraction of [`FULL_THROUGHPUT`].
    pub fn relative_throughput(&self) -> u32 {
        self.relative_throughput
    }

    /// Applies a verdict. Returns whether the estimate changed.
    pub fn apply_verdict(&mut self, verdict: ThroughputVerdict, now: Millis) -> bool {
        self.updated_at = now;
        let (late_streak, early_streak) = match verdict {
            ThroughputVerdict::Steady => (0, 0),
            ThroughputVerdict::Late(_) | ThroughputVerdict::Overtaken(_) => (self.late_streak + 1, 0),
            ThroughputVerdict::Early(_) => (0, self.early_streak + 1),
        };
        (self.late_streak, self.early_streak) = (late_streak.min(REQUIRED_STREAK), early_streak.min(REQUIRED_STREAK));
        match verdict {
            ThroughputVerdict::Overtaken(fraction) => self.set_relative_throughput(self.scaled(fraction)),
            ThroughputVerdict::Late(fraction) if late_streak >= REQUIRED_STREAK || fraction < VERY_LATE_THRESHOLD => {
                self.set_relative_throughput(self.scaled(fraction))
            }
            // The estimate at most doubles at a time.
            ThroughputVerdict::Early(fraction) if early_streak >= REQUIRED_STREAK => {
                self.set_relative_throughput(self.scaled(fraction.min(2 * FULL_THROUGHPUT)))
            }
            _ => false,
        }
    }

    /// Raises the estimate of a slow worker that has not been measured recently, to probe whether it has recovered.
    /// Returns whether the estimate changed.
    ///
    /// Most slowdowns are temporary, but a worker without shards is never measured. Probes use exponential backoff: the
    /// delay starts at `initial_delay` and doubles up to `max_delay`, so a permanently slow worker is probed only once
    /// per `max_delay`.
    pub fn probe_recovery(&mut self, initial_delay: Millis, max_delay: Millis, now: Millis) -> bool {
        let delay = (initial_delay.0 << self.probes.min(MAX_DOUBLINGS)).min(max_delay.0);
        let is_due = self.relative_throughput < FULL_THROUGHPUT && now.since(self.updated_at).0 >= delay;
        if is_due {
            self.updated_at = now;
            self.probes = self.probes.saturating_add(1);
        }
        // A probe doubles the estimate, and raises it to at least an eighth of full throughput.
        is_due && self.set_relative_throughput(self.relative_throughput.saturating_mul(2).max(FULL_THROUGHPUT / 8))
    }

    /// Returns the estimate multiplied by a fixed-point fraction.
    fn scaled(&self, fraction: u32) -> u32 {
        (u64::from(self.relative_throughput) * u64::from(fraction) / u64::from(FULL_THROUGHPUT)) as u32
    }

    /// Sets the estimate, clamped to its valid range, and resets the streaks. Returns whether the estimate changed.
    fn set_relative_throughput(&mut self, share: u32) -> bool {
        let share = share.clamp(MIN_THROUGHPUT, FULL_THROUGHPUT);
        (self.late_streak, self.early_streak) = (0, 0);
        if share == FULL_THROUGHPUT {
            self.probes = 0;
        }
        std::mem::replace(&mut self.relative_throughput, share) != share
    }
}

/// Returns the delay before the first recovery probe, given the typical step duration and the maximum delay.
///
/// A failed probe slows down at least one or two steps, so the delay is short only if steps are short.
pub(crate) fn first_probe_delay(step_time: Option<Millis>, max_delay: Millis) -> Millis {
    let delay = step_time.map_or(max_delay.0, |step_time| step_time.0.saturating_mul(FIRST_PROBE_STEPS));
    Millis(delay.clamp(max_delay.0 / MIN_PROBE_DELAY_DIVISOR, max_delay.0))
}

/// One worker's totals over the steps of a window.
#[derive(Debug, Clone, Copy, Default)]
struct WorkerSample {
    rows: u64,
    millis: u64,
    steps: u32,
}

/// Accumulates the timings of consecutive steps until they are long enough to compare workers.
#[derive(Debug, Clone, Default)]
pub(crate) struct ThroughputWindow {
    samples: BTreeMap<WorkerId, WorkerSample>,
    steps: u32,
    millis: u64,
    /// The largest number of stages that ran concurrently during the window.
    concurrent_stages: u32,
}

impl ThroughputWindow {
    /// Records that a worker computed `rows` rows of a step in time `elapsed`.
    pub fn add(&mut self, worker: WorkerId, rows: u64, elapsed: Millis) {
        let sample = self.samples.entry(worker).or_default();
        sample.rows += rows;
        sample.millis += elapsed.0;
        sample.steps += 1;
    }

    /// Records the end of a step. Returns whether the window is now long enough to evaluate.
    pub fn record_step(&mut self, elapsed: Millis, concurrent_stages: u32, min_duration: Millis) -> bool {
        self.steps += 1;
        self.concurrent_stages = self.concurrent_stages.max(concurrent_stages);
        self.millis += elapsed.0;
        self.millis >= min_duration.0
    }

    /// Returns a verdict for each worker that took part in every step of the window, and starts a new window.
    ///
    /// `weight` returns a worker's placement weight and its relative throughput.
    pub fn evaluate(&mut self, weight: impl Fn(WorkerId) -> Option<(u64, u32)>) -> Vec<(WorkerId, ThroughputVerdict)> {
        let window = std::mem::take(self);
        let complete_samples = window.samples.into_iter().filter(|(_, sample)| sample.steps == window.steps && sample.rows > 0);
        // Speed per unit of weight in fixed point: `rows * 2^40 / (millis * weight)`.
        let measurement = |(worker, sample): (WorkerId, WorkerSample)| {
            let (weight, relative_throughput) = weight(worker)?;
            let millis = sample.millis.max(1);
            let speed = (u128::from(sample.rows) << 40) / (u128::from(millis) * u128::from(weight.max(1)));
            Some((worker, millis, speed.max(1), relative_throughput))
        };
        let measurements: Vec<_> = complete_samples.filter_map(measurement).collect();
        // A single worker has nothing to be compared with.
        if measurements.len() < 2 {
            return Vec::new();
        }
        let (mut times, mut speeds): (Vec<_>, Vec<_>) =
            measurements.iter().map(|(_, millis, speed, _)| (*millis, *speed)).unzip();
        times.sort_unstable();
        speeds.sort_unstable();
        // Compare with the median. For an even count, use the faster of the two middle values.
        let (median_time, median_speed) = (times[(times.len() - 1) / 2], speeds[speeds.len() / 2]);
        let verdicts = measurements.into_iter().map(|(worker, worker_time, worker_speed, relative_throughput)| {
            let time_ratio = fixed_point_ratio(u128::from(median_time), u128::from(worker_time));
            let speed_ratio = fixed_point_ratio(worker_speed, median_speed);
            (worker, classify_worker(time_ratio, speed_ratio, relative_throughput, window.concurrent_stages.max(1)))
        });
        verdicts.collect()
    }
}

/// Classifies a worker from its duration and its speed, both relative to the median.
///
/// A worker is late only if both are poor, since one that merely has more rows takes longer without being slow. The
/// thresholds are relaxed by the number of concurrent stages, because the worker may have served the others first.
fn classify_worker(time_ratio: u32, speed_ratio: u32, relative_throughput: u32, concurrent_stages: u32) -> ThroughputVerdict {
    let best_ratio = time_ratio.max(speed_ratio).saturating_mul(concurrent_stages);
    if best_ratio < LATE_THRESHOLD {
        ThroughputVerdict::Late(best_ratio)
    } else if relative_throughput < FULL_THROUGHPUT && time_ratio > EARLY_THRESHOLD.saturating_mul(concurrent_stages) {
        ThroughputVerdict::Early(time_ratio)
    } else {
        ThroughputVerdict::Steady
    }
}

/// Returns `a / b` as a fixed-point fraction of [`FULL_THROUGHPUT`].
pub(crate) fn fixed_point_ratio(a: u128, b: u128) -> u32 {
    u32::try_from(a * u128::from(FULL_THROUGHPUT) / b.max(1)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = Millis(5_000);

    /// Returns the verdict for the last of four single-threaded workers. Each of the others computes 10 rows in one
    /// second.
    fn verdict_for(relative_throughput: u32, rows: u64, millis: u64) -> ThroughputVerdict {
        let mut window = ThroughputWindow::default();
        for worker in 1..=3 {
            window.add(WorkerId(worker), 10, Millis(1_000));
        }
        window.add(WorkerId(4), rows, Millis(millis));
        assert!(window.record_step(Millis(1_000), 1, Millis(500)));
        let weight = |worker| {
            if worker == WorkerId(4) {
                (u64::from(relative_throughput), relative_throughput)
            } else {
                (u64::from(FULL_THROUGHPUT), FULL_THROUGHPUT)
            }
        };
        window.evaluate(|worker| Some(weight(worker)))[3].1
    }

    #[test]
    fn only_clear_deviations_are_late_or_early() {
        assert_eq!(verdict_for(FULL_THROUGHPUT, 10, 1_000), ThroughputVerdict::Steady);
        assert_eq!(verdict_for(FULL_THROUGHPUT, 10, 1_300), ThroughputVerdict::Steady);
        assert_eq!(verdict_for(FULL_THROUGHPUT, 10, 2_000), ThroughputVerdict::Late(512));
        assert_eq!(verdict_for(FULL_THROUGHPUT, 20, 2_000), ThroughputVerdict::Steady, "a larger share takes longer");
        assert_eq!(
            verdict_for(FULL_THROUGHPUT, 10, 100),
            ThroughputVerdict::Steady,
            "the estimate never exceeds full throughput"
        );
        assert_eq!(verdict_for(102, 1, 1_000), ThroughputVerdict::Steady);
        assert_eq!(verdict_for(102, 1, 100), ThroughputVerdict::Early(10 * FULL_THROUGHPUT));
        assert_eq!(verdict_for(102, 1, 990), ThroughputVerdict::Steady, "fixed overhead per step does not make a worker late");
    }

    #[test]
    fn noise_is_ignored_and_a_slow_worker_gets_a_lower_estimate() {
        let mut estimate = ThroughputEstimate::new(NOW);
        for verdict in [
            ThroughputVerdict::Late(700),
            ThroughputVerdict::Steady,
            ThroughputVerdict::Late(700),
            ThroughputVerdict::Early(2_000),
        ] {
            assert!(!estimate.apply_verdict(verdict, NOW));
        }
        assert!(!estimate.apply_verdict(ThroughputVerdict::Late(512), NOW));
        assert!(estimate.apply_verdict(ThroughputVerdict::Late(512), NOW));
        assert_eq!(estimate.relative_throughput(), 512);
        assert!(estimate.apply_verdict(ThroughputVerdict::Late(103), NOW));
        assert_eq!(estimate.relative_throughput(), 51);
        assert!(
            estimate.apply_verdict(ThroughputVerdict::Overtaken(100), NOW)
                && !estimate.apply_verdict(ThroughputVerdict::Overtaken(100), NOW)
        );
        assert_eq!(estimate.relative_throughput(), MIN_THROUGHPUT);
    }

    #[test]
    fn a_recovered_worker_regains_full_throughput() {
        let mut estimate = ThroughputEstimate::new(NOW);
        estimate.apply_verdict(ThroughputVerdict::Overtaken(100), NOW);
        let probe_delay = Millis(10_000);
        assert!(!estimate.probe_recovery(probe_delay, probe_delay, Millis(14_999)));
        assert!(estimate.probe_recovery(probe_delay, probe_delay, Millis(15_000)));
        assert_eq!(estimate.relative_throughput(), 200);
        for share in [400, 800, FULL_THROUGHPUT] {
            assert!(!estimate.apply_verdict(ThroughputVerdict::Early(5_000), NOW));
            assert!(estimate.apply_verdict(ThroughputVerdict::Early(5_000), NOW));
            assert_eq!(estimate.relative_throughput(), share);
        }
        assert!(!estimate.probe_recovery(probe_delay, probe_delay, Millis(99_000)));
    }

    #[test]
    fn recovery_probes_back_off_exponentially() {
        let mut estimate = ThroughputEstimate::new(NOW);
        let (max_delay, mut now, mut waits) = (Millis(10_000), NOW, Vec::new());
        let initial_delay = first_probe_delay(Some(Millis(5)), max_delay);
        for _ in 0..6 {
            estimate.apply_verdict(ThroughputVerdict::Overtaken(100), now);
            let slowed_at = now;
            while !estimate.probe_recovery(initial_delay, max_delay, now) {
                now = now.plus(Millis(10));
            }
            waits.push(now.since(slowed_at).0);
        }
        assert_eq!(waits, [1_250, 2_500, 5_000, 10_000, 10_000, 10_000]);
        // Reaching full throughput resets the backoff.
        while estimate.relative_throughput() < FULL_THROUGHPUT {
            estimate.apply_verdict(ThroughputVerdict::Early(5_000), now);
        }
        estimate.apply_verdict(ThroughputVerdict::Overtaken(100), now);
        assert!(!estimate.probe_recovery(initial_delay, max_delay, now.plus(Millis(1_249))));
        assert!(estimate.probe_recovery(initial_delay, max_delay, now.plus(Millis(1_250))));
        let step_times = [None, Some(Millis(157)), Some(Millis(100)), Some(Millis(0))];
        assert_eq!(step_times.map(|step| first_probe_delay(step, max_delay).0), [10_000, 10_000, 6_400, 1_250]);
    }

    #[test]
    fn a_window_needs_two_workers_that_took_part_in_every_step() {
        let mut window = ThroughputWindow::default();
        window.add(WorkerId(1), 10, Millis(100));
        window.add(WorkerId(2), 10, Millis(100));
        assert!(!window.record_step(Millis(100), 1, Millis(200)));
        window.add(WorkerId(1), 10, Millis(100));
        assert!(window.record_step(Millis(100), 1, Millis(200)));
        assert_eq!(window.evaluate(|_| Some((1, FULL_THROUGHPUT))), vec![]);
        assert!(!window.record_step(Millis(100), 1, Millis(200)));
    }
}
