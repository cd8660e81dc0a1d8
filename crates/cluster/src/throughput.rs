//! Worker throughput estimation, used to give slow workers fewer shards.
//!
//! A worker's *pace* is its measured throughput as a fraction of the throughput expected from its thread count. Shard
//! placement multiplies the thread count by the pace.
//!
//! The pace is estimated from the durations of complete steps, relative to the other workers, and with hysteresis. It
//! falls only if the worker is clearly late twice in a row (or very late once), and rises only if it is clearly early.
//! Increases are based on duration rather than shards per second, because a worker with few shards spends most of a
//! step on fixed overhead.

use std::collections::BTreeMap;

use crate::id::{Millis, WorkerId};

/// The pace of a worker that runs at the expected speed. All ratios in this module are fixed-point fractions of it.
pub(crate) const FULL_PACE: u32 = 1024;

/// The minimum pace. With most datasets, a worker at this pace gets no load unit at all.
const MIN_PACE: u32 = FULL_PACE / 64;

/// A worker that takes more than 4/3 of the others' time is late.
const LATE_THRESHOLD: u32 = FULL_PACE * 3 / 4;

/// A worker whose relative speed is below this has its pace reduced immediately, without hysteresis.
const VERY_LATE_THRESHOLD: u32 = FULL_PACE / 3;

/// A worker that takes less than 2/3 of the others' time is early.
const EARLY_THRESHOLD: u32 = FULL_PACE * 3 / 2;

/// Number of step durations after which a slow worker's pace is first raised to probe whether it has recovered.
const FIRST_PROBE_STEPS: u64 = 64;

/// The first probe waits for at least the maximum probe interval divided by this number.
const MIN_PROBE_DELAY_DIVISOR: u64 = 8;

/// Number of times that the probe delay doubles, which takes it from the shortest delay to the maximum interval.
const MAX_DOUBLINGS: u8 = 3;

/// Number of consecutive late or early verdicts that are needed to change the pace.
const REQUIRED_STREAK: u8 = 2;

/// The throughput estimate of one worker.
#[derive(Debug, Clone)]
pub(crate) struct WorkerPace {
    share: u32,
    late_streak: u8,
    early_streak: u8,
    /// The time at which the pace was last measured or changed.
    updated_at: Millis,
    /// Number of recovery probes since the worker last had the full pace.
    probes: u8,
}

/// A worker's speed relative to the other workers, over a window of steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PaceVerdict {
    /// The worker's speed matches its pace.
    Steady,
    /// The worker reached only this fraction (of [`FULL_PACE`]) of the speed expected from its pace.
    Late(u32),
    /// The worker finished sooner than the others by this factor, which is greater than [`FULL_PACE`].
    Early(u32),
    /// Speculative copies finished the worker's shards first. It reached at most this fraction of the expected speed.
    Overtaken(u32),
}

impl WorkerPace {
    pub fn new(now: Millis) -> Self {
        Self { share: FULL_PACE, late_streak: 0, early_streak: 0, updated_at: now, probes: 0 }
    }

    /// Returns the pace as a fraction of [`FULL_PACE`].
    pub fn share(&self) -> u32 {
        self.share
    }

    /// Applies a verdict. Returns whether the pace changed.
    pub fn apply_verdict(&mut self, verdict: PaceVerdict, now: Millis) -> bool {
        self.updated_at = now;
        let (late, early) = match verdict {
            PaceVerdict::Steady => (0, 0),
            PaceVerdict::Late(_) | PaceVerdict::Overtaken(_) => (self.late_streak + 1, 0),
            PaceVerdict::Early(_) => (0, self.early_streak + 1),
        };
        (self.late_streak, self.early_streak) = (late.min(REQUIRED_STREAK), early.min(REQUIRED_STREAK));
        match verdict {
            PaceVerdict::Overtaken(fraction) => self.set_share(self.scaled(fraction)),
            PaceVerdict::Late(fraction) if late >= REQUIRED_STREAK || fraction < VERY_LATE_THRESHOLD => {
                self.set_share(self.scaled(fraction))
            }
            PaceVerdict::Early(fraction) if early >= REQUIRED_STREAK => self.set_share(self.scaled(fraction.min(2 * FULL_PACE))),
            _ => false,
        }
    }

    /// Raises the pace of a slow worker that has not been measured recently, to probe whether it has recovered. Returns
    /// whether the pace changed.
    ///
    /// Most slowdowns are temporary, but a worker without shards is never measured. Probes use exponential backoff: the
    /// delay starts at `first` and doubles up to `after`, so a permanently slow worker is probed only once per `after`.
    pub fn probe_recovery(&mut self, first: Millis, after: Millis, now: Millis) -> bool {
        let wait = (first.0 << self.probes.min(MAX_DOUBLINGS)).min(after.0);
        let due = self.share < FULL_PACE && now.since(self.updated_at).0 >= wait;
        if due {
            self.updated_at = now;
            self.probes = self.probes.saturating_add(1);
        }
        due && self.set_share(self.share.saturating_mul(2).max(FULL_PACE / 8))
    }

    fn scaled(&self, fraction: u32) -> u32 {
        (u64::from(self.share) * u64::from(fraction) / u64::from(FULL_PACE)) as u32
    }

    fn set_share(&mut self, share: u32) -> bool {
        let share = share.clamp(MIN_PACE, FULL_PACE);
        (self.late_streak, self.early_streak) = (0, 0);
        if share == FULL_PACE {
            self.probes = 0;
        }
        std::mem::replace(&mut self.share, share) != share
    }
}

/// Returns the delay before the first recovery probe, given the typical step duration and the maximum delay `after`.
///
/// A failed probe slows down at least one or two steps, so the delay is short only if steps are short.
pub(crate) fn first_probe_delay(step: Option<Millis>, after: Millis) -> Millis {
    let steps = step.map_or(after.0, |step| step.0.saturating_mul(FIRST_PROBE_STEPS));
    Millis(steps.clamp(after.0 / MIN_PROBE_DELAY_DIVISOR, after.0))
}

/// One worker's totals over the steps of a window.
#[derive(Debug, Clone, Copy, Default)]
struct WorkerSample {
    shards: u64,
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
    /// Records that a worker computed `shards` shards of a step in time `took`.
    pub fn add(&mut self, worker: WorkerId, shards: u32, took: Millis) {
        let sample = self.samples.entry(worker).or_default();
        sample.shards += u64::from(shards);
        sample.millis += took.0;
        sample.steps += 1;
    }

    /// Records the end of a step. Returns whether the window is now long enough to evaluate.
    pub fn record_step(&mut self, took: Millis, concurrent_stages: u32, min_duration: Millis) -> bool {
        self.steps += 1;
        self.concurrent_stages = self.concurrent_stages.max(concurrent_stages);
        self.millis += took.0;
        self.millis >= min_duration.0
    }

    /// Returns a verdict for each worker that took part in every step of the window, and starts a new window.
    ///
    /// `weight` returns a worker's placement weight and its pace.
    pub fn evaluate(&mut self, weight: impl Fn(WorkerId) -> Option<(u64, u32)>) -> Vec<(WorkerId, PaceVerdict)> {
        let window = std::mem::take(self);
        let complete = window.samples.into_iter().filter(|(_, sample)| sample.steps == window.steps && sample.shards > 0);
        // Speed per unit of weight in fixed point: `shards * 2^40 / (millis * weight)`.
        let rated = |(worker, sample): (WorkerId, WorkerSample)| {
            let (weight, pace) = weight(worker)?;
            let millis = sample.millis.max(1);
            let speed = (u128::from(sample.shards) << 40) / (u128::from(millis) * u128::from(weight.max(1)));
            Some((worker, millis, speed.max(1), pace))
        };
        let rated: Vec<_> = complete.filter_map(rated).collect();
        if rated.len() < 2 {
            return Vec::new();
        }
        let (mut times, mut speeds): (Vec<_>, Vec<_>) = rated.iter().map(|(_, millis, speed, _)| (*millis, *speed)).unzip();
        times.sort_unstable();
        speeds.sort_unstable();
        // Compare with the median. For an even count, use the faster of the two middle values.
        let (time, speed) = (times[(times.len() - 1) / 2], speeds[speeds.len() / 2]);
        let verdicts = rated.into_iter().map(|(worker, own_time, own_speed, pace)| {
            let by_time = fixed_point_ratio(u128::from(time), u128::from(own_time));
            let by_speed = fixed_point_ratio(own_speed, speed);
            (worker, classify_worker(by_time, by_speed, pace, window.concurrent_stages.max(1)))
        });
        verdicts.collect()
    }
}

/// Classifies a worker from its duration and its speed, both relative to the median.
///
/// A worker is late only if both are poor, since one that merely has more shards takes longer without being slow. The
/// thresholds are relaxed by the number of concurrent stages, because the worker may have served the others first.
fn classify_worker(by_time: u32, by_speed: u32, pace: u32, concurrent_stages: u32) -> PaceVerdict {
    let best = by_time.max(by_speed).saturating_mul(concurrent_stages);
    if best < LATE_THRESHOLD {
        PaceVerdict::Late(best)
    } else if pace < FULL_PACE && by_time > EARLY_THRESHOLD.saturating_mul(concurrent_stages) {
        PaceVerdict::Early(by_time)
    } else {
        PaceVerdict::Steady
    }
}

/// Returns `a / b` as a fixed-point fraction of [`FULL_PACE`].
pub(crate) fn fixed_point_ratio(a: u128, b: u128) -> u32 {
    u32::try_from(a * u128::from(FULL_PACE) / b.max(1)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = Millis(5_000);

    /// Returns the verdict for the last of four single-threaded workers. Each of the others computes 10 shards in one
    /// second.
    fn verdict_for(pace: u32, shards: u32, millis: u64) -> PaceVerdict {
        let mut window = ThroughputWindow::default();
        for worker in 1..=3 {
            window.add(WorkerId(worker), 10, Millis(1_000));
        }
        window.add(WorkerId(4), shards, Millis(millis));
        assert!(window.record_step(Millis(1_000), 1, Millis(500)));
        let weight = |worker| if worker == WorkerId(4) { (u64::from(pace), pace) } else { (u64::from(FULL_PACE), FULL_PACE) };
        window.evaluate(|worker| Some(weight(worker)))[3].1
    }

    #[test]
    fn only_clear_deviations_are_late_or_early() {
        assert_eq!(verdict_for(FULL_PACE, 10, 1_000), PaceVerdict::Steady);
        assert_eq!(verdict_for(FULL_PACE, 10, 1_300), PaceVerdict::Steady);
        assert_eq!(verdict_for(FULL_PACE, 10, 2_000), PaceVerdict::Late(512));
        assert_eq!(verdict_for(FULL_PACE, 20, 2_000), PaceVerdict::Steady, "a larger share takes longer");
        assert_eq!(verdict_for(FULL_PACE, 10, 100), PaceVerdict::Steady, "the pace never exceeds the full pace");
        assert_eq!(verdict_for(102, 1, 1_000), PaceVerdict::Steady);
        assert_eq!(verdict_for(102, 1, 100), PaceVerdict::Early(10 * FULL_PACE));
        assert_eq!(verdict_for(102, 1, 990), PaceVerdict::Steady, "fixed overhead per step does not make a worker late");
    }

    #[test]
    fn noise_is_ignored_and_a_slow_worker_loses_pace() {
        let mut pace = WorkerPace::new(NOW);
        for judgement in [PaceVerdict::Late(700), PaceVerdict::Steady, PaceVerdict::Late(700), PaceVerdict::Early(2_000)] {
            assert!(!pace.apply_verdict(judgement, NOW));
        }
        assert!(!pace.apply_verdict(PaceVerdict::Late(512), NOW));
        assert!(pace.apply_verdict(PaceVerdict::Late(512), NOW));
        assert_eq!(pace.share(), 512);
        assert!(pace.apply_verdict(PaceVerdict::Late(103), NOW));
        assert_eq!(pace.share(), 51);
        assert!(pace.apply_verdict(PaceVerdict::Overtaken(100), NOW) && !pace.apply_verdict(PaceVerdict::Overtaken(100), NOW));
        assert_eq!(pace.share(), MIN_PACE);
    }

    #[test]
    fn a_recovered_worker_regains_its_pace() {
        let mut pace = WorkerPace::new(NOW);
        pace.apply_verdict(PaceVerdict::Overtaken(100), NOW);
        let after = Millis(10_000);
        assert!(!pace.probe_recovery(after, after, Millis(14_999)));
        assert!(pace.probe_recovery(after, after, Millis(15_000)));
        assert_eq!(pace.share(), 200);
        for share in [400, 800, FULL_PACE] {
            assert!(!pace.apply_verdict(PaceVerdict::Early(5_000), NOW));
            assert!(pace.apply_verdict(PaceVerdict::Early(5_000), NOW));
            assert_eq!(pace.share(), share);
        }
        assert!(!pace.probe_recovery(after, after, Millis(99_000)));
    }

    #[test]
    fn recovery_probes_back_off_exponentially() {
        let mut pace = WorkerPace::new(NOW);
        let (after, mut now, mut waits) = (Millis(10_000), NOW, Vec::new());
        let first = first_probe_delay(Some(Millis(5)), after);
        for _ in 0..6 {
            pace.apply_verdict(PaceVerdict::Overtaken(100), now);
            let since = now;
            while !pace.probe_recovery(first, after, now) {
                now = now.plus(Millis(10));
            }
            waits.push(now.since(since).0);
        }
        assert_eq!(waits, [1_250, 2_500, 5_000, 10_000, 10_000, 10_000]);
        // Reaching the full pace resets the backoff.
        while pace.share() < FULL_PACE {
            pace.apply_verdict(PaceVerdict::Early(5_000), now);
        }
        pace.apply_verdict(PaceVerdict::Overtaken(100), now);
        assert!(!pace.probe_recovery(first, after, now.plus(Millis(1_249))));
        assert!(pace.probe_recovery(first, after, now.plus(Millis(1_250))));
        let long = [None, Some(Millis(157)), Some(Millis(100)), Some(Millis(0))];
        assert_eq!(long.map(|step| first_probe_delay(step, after).0), [10_000, 10_000, 6_400, 1_250]);
    }

    #[test]
    fn a_window_needs_two_workers_that_took_part_in_every_step() {
        let mut window = ThroughputWindow::default();
        window.add(WorkerId(1), 10, Millis(100));
        window.add(WorkerId(2), 10, Millis(100));
        assert!(!window.record_step(Millis(100), 1, Millis(200)));
        window.add(WorkerId(1), 10, Millis(100));
        assert!(window.record_step(Millis(100), 1, Millis(200)));
        assert_eq!(window.evaluate(|_| Some((1, FULL_PACE))), vec![]);
        assert!(!window.record_step(Millis(100), 1, Millis(200)));
    }
}
