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
pub(crate) const FULL: u32 = 1024;

/// The minimum pace. With most datasets, a worker at this pace gets no load unit at all.
const LEAST: u32 = FULL / 64;

/// A worker that takes more than 4/3 of the others' time is late.
const LATE: u32 = FULL * 3 / 4;

/// A worker whose relative speed is below this has its pace reduced immediately, without hysteresis.
const MUCH_TOO_LATE: u32 = FULL / 3;

/// A worker that takes less than 2/3 of the others' time is early.
const EARLY: u32 = FULL * 3 / 2;

/// Number of step durations after which a slow worker's pace is first raised to probe whether it has recovered.
const FIRST_CHANCE: u64 = 64;

/// The first probe waits for at least the maximum probe interval divided by this number.
const SOONEST: u64 = 8;

/// Number of times that the probe delay doubles, which takes it from the shortest delay to the maximum interval.
const MOST_DOUBLINGS: u8 = 3;

/// Number of consecutive late or early verdicts that are needed to change the pace.
const IN_A_ROW: u8 = 2;

/// The throughput estimate of one worker.
#[derive(Debug, Clone)]
pub(crate) struct Pace {
    share: u32,
    late: u8,
    early: u8,
    /// The time at which the pace was last measured or changed.
    judged: Millis,
    /// Number of recovery probes since the worker last had the full pace.
    chances: u8,
}

/// A worker's speed relative to the other workers, over a window of steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Judgement {
    /// The worker's speed matches its pace.
    Steady,
    /// The worker reached only this fraction (of [`FULL_PACE`]) of the speed expected from its pace.
    Late(u32),
    /// The worker finished sooner than the others by this factor, which is greater than [`FULL_PACE`].
    Early(u32),
    /// Speculative copies finished the worker's shards first. It reached at most this fraction of the expected speed.
    Overtaken(u32),
}

impl Pace {
    pub fn new(now: Millis) -> Self {
        Self { share: FULL, late: 0, early: 0, judged: now, chances: 0 }
    }

    /// Returns the pace as a fraction of [`FULL_PACE`].
    pub fn share(&self) -> u32 {
        self.share
    }

    /// Applies a verdict. Returns whether the pace changed.
    pub fn judge(&mut self, judgement: Judgement, now: Millis) -> bool {
        self.judged = now;
        let (late, early) = match judgement {
            Judgement::Steady => (0, 0),
            Judgement::Late(_) | Judgement::Overtaken(_) => (self.late + 1, 0),
            Judgement::Early(_) => (0, self.early + 1),
        };
        (self.late, self.early) = (late.min(IN_A_ROW), early.min(IN_A_ROW));
        match judgement {
            Judgement::Overtaken(part) => self.set(self.scaled(part)),
            Judgement::Late(part) if late >= IN_A_ROW || part < MUCH_TOO_LATE => self.set(self.scaled(part)),
            Judgement::Early(part) if early >= IN_A_ROW => self.set(self.scaled(part.min(2 * FULL))),
            _ => false,
        }
    }

    /// Raises the pace of a slow worker that has not been measured recently, to probe whether it has recovered. Returns
    /// whether the pace changed.
    ///
    /// Most slowdowns are temporary, but a worker without shards is never measured. Probes use exponential backoff: the
    /// delay starts at `first` and doubles up to `after`, so a permanently slow worker is probed only once per `after`.
    pub fn recover(&mut self, first: Millis, after: Millis, now: Millis) -> bool {
        let wait = (first.0 << self.chances.min(MOST_DOUBLINGS)).min(after.0);
        let due = self.share < FULL && now.since(self.judged).0 >= wait;
        if due {
            self.judged = now;
            self.chances = self.chances.saturating_add(1);
        }
        due && self.set(self.share.saturating_mul(2).max(FULL / 8))
    }

    fn scaled(&self, part: u32) -> u32 {
        (u64::from(self.share) * u64::from(part) / u64::from(FULL)) as u32
    }

    fn set(&mut self, share: u32) -> bool {
        let share = share.clamp(LEAST, FULL);
        (self.late, self.early) = (0, 0);
        if share == FULL {
            self.chances = 0;
        }
        std::mem::replace(&mut self.share, share) != share
    }
}

/// Returns the delay before the first recovery probe, given the typical step duration and the maximum delay `after`.
///
/// A failed probe slows down at least one or two steps, so the delay is short only if steps are short.
pub(crate) fn first_chance(step: Option<Millis>, after: Millis) -> Millis {
    let steps = step.map_or(after.0, |step| step.0.saturating_mul(FIRST_CHANCE));
    Millis(steps.clamp(after.0 / SOONEST, after.0))
}

/// One worker's totals over the steps of a window.
#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    shards: u64,
    millis: u64,
    steps: u32,
}

/// Accumulates the timings of consecutive steps until they are long enough to compare workers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Window {
    samples: BTreeMap<WorkerId, Sample>,
    steps: u32,
    millis: u64,
    /// The largest number of stages that ran concurrently during the window.
    rivals: u32,
}

impl Window {
    /// Records that a worker computed `shards` shards of a step in time `took`.
    pub fn add(&mut self, worker: WorkerId, shards: u32, took: Millis) {
        let sample = self.samples.entry(worker).or_default();
        sample.shards += u64::from(shards);
        sample.millis += took.0;
        sample.steps += 1;
    }

    /// Records the end of a step. Returns whether the window is now long enough to evaluate.
    pub fn step(&mut self, took: Millis, rivals: u32, enough: Millis) -> bool {
        self.steps += 1;
        self.rivals = self.rivals.max(rivals);
        self.millis += took.0;
        self.millis >= enough.0
    }

    /// Returns a verdict for each worker that took part in every step of the window, and starts a new window.
    ///
    /// `weight` returns a worker's placement weight and its pace.
    pub fn judge(&mut self, weight: impl Fn(WorkerId) -> Option<(u64, u32)>) -> Vec<(WorkerId, Judgement)> {
        let window = std::mem::take(self);
        let whole = window.samples.into_iter().filter(|(_, sample)| sample.steps == window.steps && sample.shards > 0);
        // Speed per unit of weight in fixed point: `shards * 2^40 / (millis * weight)`.
        let rated = |(worker, sample): (WorkerId, Sample)| {
            let (weight, pace) = weight(worker)?;
            let millis = sample.millis.max(1);
            let speed = (u128::from(sample.shards) << 40) / (u128::from(millis) * u128::from(weight.max(1)));
            Some((worker, millis, speed.max(1), pace))
        };
        let rated: Vec<_> = whole.filter_map(rated).collect();
        if rated.len() < 2 {
            return Vec::new();
        }
        let (mut times, mut speeds): (Vec<_>, Vec<_>) = rated.iter().map(|(_, millis, speed, _)| (*millis, *speed)).unzip();
        times.sort_unstable();
        speeds.sort_unstable();
        // Compare with the median. For an even count, use the faster of the two middle values.
        let (time, speed) = (times[(times.len() - 1) / 2], speeds[speeds.len() / 2]);
        let judged = rated.into_iter().map(|(worker, own_time, own_speed, pace)| {
            let by_time = part(u128::from(time), u128::from(own_time));
            let by_speed = part(own_speed, speed);
            (worker, judgement(by_time, by_speed, pace, window.rivals.max(1)))
        });
        judged.collect()
    }
}

/// Classifies a worker from its duration and its speed, both relative to the median.
///
/// A worker is late only if both are poor, since one that merely has more shards takes longer without being slow. The
/// thresholds are relaxed by the number of concurrent stages, because the worker may have served the others first.
fn judgement(by_time: u32, by_speed: u32, pace: u32, rivals: u32) -> Judgement {
    let best = by_time.max(by_speed).saturating_mul(rivals);
    if best < LATE {
        Judgement::Late(best)
    } else if pace < FULL && by_time > EARLY.saturating_mul(rivals) {
        Judgement::Early(by_time)
    } else {
        Judgement::Steady
    }
}

/// Returns `a / b` as a fixed-point fraction of [`FULL_PACE`].
pub(crate) fn part(a: u128, b: u128) -> u32 {
    u32::try_from(a * u128::from(FULL) / b.max(1)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = Millis(5_000);

    /// Returns the verdict for the last of four single-threaded workers. Each of the others computes 10 shards in one
    /// second.
    fn judge(pace: u32, shards: u32, millis: u64) -> Judgement {
        let mut window = Window::default();
        for worker in 1..=3 {
            window.add(WorkerId(worker), 10, Millis(1_000));
        }
        window.add(WorkerId(4), shards, Millis(millis));
        assert!(window.step(Millis(1_000), 1, Millis(500)));
        let weight = |worker| if worker == WorkerId(4) { (u64::from(pace), pace) } else { (u64::from(FULL), FULL) };
        window.judge(|worker| Some(weight(worker)))[3].1
    }

    #[test]
    fn only_clear_cases_are_judged() {
        assert_eq!(judge(FULL, 10, 1_000), Judgement::Steady);
        assert_eq!(judge(FULL, 10, 1_300), Judgement::Steady);
        assert_eq!(judge(FULL, 10, 2_000), Judgement::Late(512));
        assert_eq!(judge(FULL, 20, 2_000), Judgement::Steady, "a larger share takes longer");
        assert_eq!(judge(FULL, 10, 100), Judgement::Steady, "the pace never exceeds the full pace");
        assert_eq!(judge(102, 1, 1_000), Judgement::Steady);
        assert_eq!(judge(102, 1, 100), Judgement::Early(10 * FULL));
        assert_eq!(judge(102, 1, 990), Judgement::Steady, "fixed overhead per step does not make a worker late");
    }

    #[test]
    fn noise_moves_nothing_and_a_slow_worker_gets_less() {
        let mut pace = Pace::new(NOW);
        for judgement in [Judgement::Late(700), Judgement::Steady, Judgement::Late(700), Judgement::Early(2_000)] {
            assert!(!pace.judge(judgement, NOW));
        }
        assert!(!pace.judge(Judgement::Late(512), NOW));
        assert!(pace.judge(Judgement::Late(512), NOW));
        assert_eq!(pace.share(), 512);
        assert!(pace.judge(Judgement::Late(103), NOW));
        assert_eq!(pace.share(), 51);
        assert!(pace.judge(Judgement::Overtaken(100), NOW) && !pace.judge(Judgement::Overtaken(100), NOW));
        assert_eq!(pace.share(), LEAST);
    }

    #[test]
    fn a_worker_that_is_well_again_gets_its_share_back() {
        let mut pace = Pace::new(NOW);
        pace.judge(Judgement::Overtaken(100), NOW);
        let after = Millis(10_000);
        assert!(!pace.recover(after, after, Millis(14_999)));
        assert!(pace.recover(after, after, Millis(15_000)));
        assert_eq!(pace.share(), 200);
        for share in [400, 800, FULL] {
            assert!(!pace.judge(Judgement::Early(5_000), NOW));
            assert!(pace.judge(Judgement::Early(5_000), NOW));
            assert_eq!(pace.share(), share);
        }
        assert!(!pace.recover(after, after, Millis(99_000)));
    }

    #[test]
    fn a_worker_that_stays_slow_gets_chances_ever_more_seldom() {
        let mut pace = Pace::new(NOW);
        let (after, mut now, mut waits) = (Millis(10_000), NOW, Vec::new());
        let first = first_chance(Some(Millis(5)), after);
        for _ in 0..6 {
            pace.judge(Judgement::Overtaken(100), now);
            let since = now;
            while !pace.recover(first, after, now) {
                now = now.plus(Millis(10));
            }
            waits.push(now.since(since).0);
        }
        assert_eq!(waits, [1_250, 2_500, 5_000, 10_000, 10_000, 10_000]);
        // Reaching the full pace resets the backoff.
        while pace.share() < FULL {
            pace.judge(Judgement::Early(5_000), now);
        }
        pace.judge(Judgement::Overtaken(100), now);
        assert!(!pace.recover(first, after, now.plus(Millis(1_249))));
        assert!(pace.recover(first, after, now.plus(Millis(1_250))));
        let long = [None, Some(Millis(157)), Some(Millis(100)), Some(Millis(0))];
        assert_eq!(long.map(|step| first_chance(step, after).0), [10_000, 10_000, 6_400, 1_250]);
    }

    #[test]
    fn a_window_needs_two_and_whole_steps() {
        let mut window = Window::default();
        window.add(WorkerId(1), 10, Millis(100));
        window.add(WorkerId(2), 10, Millis(100));
        assert!(!window.step(Millis(100), 1, Millis(200)));
        window.add(WorkerId(1), 10, Millis(100));
        assert!(window.step(Millis(100), 1, Millis(200)));
        assert_eq!(window.judge(|_| Some((1, FULL))), vec![]);
        assert!(!window.step(Millis(100), 1, Millis(200)));
    }
}
