//! A histogram of worker activity over time, in bounded memory: the intervals double in length as the job goes on.

use std::collections::BTreeMap;

const FIRST_INTERVAL_US: u64 = 10_000;
const MAX_INTERVALS: u64 = 160;
const MAX_LANES: usize = 400;
/// The maximum number of intervals in all lanes together, which bounds the size of a timeline.
const MAX_CELLS: usize = 12_000;

/// Microseconds spent reading, computing, exchanging, waiting and running SQL tasks.
pub type ActivityTimes = [u64; 5];

/// The owner of a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LaneKey {
    /// A lane that an earlier leader stored, by its position.
    Restored(usize),
    /// A worker of this leader.
    Worker(u64),
}

#[derive(Debug, Clone)]
pub struct ActivityHistogram {
    pub start_ms: u64,
    pub interval_us: u64,
    pub lanes: BTreeMap<LaneKey, Vec<ActivityTimes>>,
    pub is_truncated: bool,
}

impl ActivityHistogram {
    pub fn new(start_ms: u64) -> Self {
        Self { start_ms, interval_us: FIRST_INTERVAL_US, lanes: BTreeMap::new(), is_truncated: false }
    }

    /// Spreads `times` evenly over the `span_us` microseconds before `end_ms`.
    pub fn add(&mut self, lane: LaneKey, end_ms: u64, span_us: u64, times: ActivityTimes) {
        if self.lanes.len() >= MAX_LANES && !self.lanes.contains_key(&lane) {
            self.is_truncated = true;
            return;
        }
        let end = (end_ms.saturating_sub(self.start_ms) * 1000).max(1);
        let start = end.saturating_sub(span_us.max(1));
        while end > self.interval_us * MAX_INTERVALS {
            self.coarsen();
        }
        let (width, cells) = (self.interval_us, self.lanes.entry(lane).or_default());
        cells.resize(cells.len().max(end.div_ceil(width) as usize), [0; 5]);
        for index in start / width..end.div_ceil(width) {
            let share = (end.min((index + 1) * width) - start.max(index * width)) as f64 / (end - start) as f64;
            for (sum, time) in cells[index as usize].iter_mut().zip(times) {
                *sum += (time as f64 * share).round() as u64;
            }
        }
    }

    /// Lengthens the intervals until the timeline is small enough to send.
    pub fn limit_size(&mut self) {
        while self.lanes.values().map(Vec::len).sum::<usize>() > MAX_CELLS {
            self.coarsen();
        }
    }

    /// Converts times to percentages of an interval. Waiting overlaps with work, and gets only the time that work leaves.
    pub fn to_percentages(&self, [read, compute, exchange, wait, sql]: ActivityTimes) -> [u8; 5] {
        let busy = read + compute + exchange + sql;
        let whole = self.interval_us.max(busy);
        [read, compute, exchange, wait.min(whole - busy), sql].map(|time| ((time * 100 + whole / 2) / whole) as u8)
    }

    fn coarsen(&mut self) {
        self.interval_us *= 2;
        for cells in self.lanes.values_mut() {
            let merge = |pair: &[ActivityTimes]| -> ActivityTimes {
                std::array::from_fn(|kind| pair.iter().map(|cell| cell[kind]).sum())
            };
            *cells = cells.chunks(2).map(merge).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_job_on_many_workers_keeps_its_proportions_in_bounded_space() {
        let mut histogram = ActivityHistogram::new(5);
        for hour in 1..=48 {
            for worker in 0..500 {
                histogram.add(
                    LaneKey::Worker(worker),
                    5 + hour * 3_600_000,
                    3_600_000_000,
                    [900_000_000, 1_800_000_000, 0, 0, 0],
                );
            }
        }
        histogram.limit_size();
        assert!(histogram.is_truncated && histogram.lanes.values().map(Vec::len).sum::<usize>() <= MAX_CELLS);
        assert_eq!(histogram.to_percentages(histogram.lanes[&LaneKey::Worker(7)][3]), [25, 50, 0, 0, 0]);
    }

    #[test]
    fn work_takes_precedence_over_waiting() {
        assert_eq!(ActivityHistogram::new(0).to_percentages([0, 8_000, 0, 9_000, 0]), [0, 80, 0, 20, 0]);
    }
}
