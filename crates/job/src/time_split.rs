//! A split by time: what is newest tests, what is just before validates, and the rest trains. It is settled by the times of the rows.

use serde::{Deserialize, Serialize};

use crate::JobError;

const SECOND_NS: i64 = 1_000_000_000;
/// Times are known as 64-bit floats, which tell apart no more in this century.
const STEP_NS: i64 = 256;

/// How rows get their segment by their time. Of rows at one time all have the same.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TimeSplit {
    /// The prepared column; absent: `columns.time`.
    pub column: Option<String>,
    /// Where test rows begin; absent: there are none.
    pub test: Option<Since>,
    /// Where validation rows begin; absent: there are none.
    pub validation: Option<Since>,
    /// Seconds between two segments whose rows are left out.
    pub gap: u64,
    /// Past stretches, each as long as the test, on which a model of what was before is measured.
    pub folds: Option<u32>,
    /// Where segments begin and end, once the times of the rows are known.
    pub bounds: Option<Bounds>,
    /// Times between equal parts of all rows, known then, too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<i64>,
    /// Whether the column holds dates rather than timestamps, known then, too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dates: bool,
}

/// Into how many equal parts rows are cut.
const PARTS: u32 = 40;

/// Where a segment begins.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Since {
    /// So many seconds before its end.
    Ago(u64),
    /// It holds this share of all rows.
    Share(f64),
    /// Nanoseconds since 1970.
    From(i64),
}

/// Segments by time, nanoseconds since 1970; the ends do not belong to them. Other rows are left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// Before this rows train.
    pub train: i64,
    /// From and to.
    pub validation: [i64; 2],
    /// From and to.
    pub test: [i64; 2],
}

impl TimeSplit {
    /// Shares of rows below the times that [`Self::settle`] wants to know: the oldest, the newest, where test and validation begin, and those
    /// between equal parts.
    pub fn shares(&self) -> Vec<f64> {
        let share = |since: &Option<Since>| match since {
            Some(Since::Share(share)) => *share,
            _ => 0.0,
        };
        let test = 1.0 - share(&self.test);
        let begin = [0.0, 1.0, test, (test - share(&self.validation)).max(0.0)];
        begin.into_iter().chain((1..PARTS).map(|part| f64::from(part) / f64::from(PARTS))).collect()
    }

    /// Times that cut the training rows into so many parts, about equal, as far as their times differ. A row belongs to the part of the last cut that
    /// is not after it.
    pub fn cuts(&self, parts: u32) -> Vec<i64> {
        let train = self.bounds.map_or(i64::MIN, |bounds| bounds.train);
        let mut inside: Vec<i64> = self.parts.iter().copied().filter(|time| *time < train).collect();
        inside.dedup();
        let mut cuts: Vec<i64> =
            (1..parts as usize).filter_map(|part| inside.get(inside.len() * part / parts as usize).copied()).collect();
        cuts.dedup();
        cuts
    }

    /// The split with its bounds; `times` are those of [`Self::shares`].
    ///
    /// # Errors
    /// A segment has no rows.
    pub fn settle(&self, times: &[i64]) -> Result<Self, JobError> {
        let (&[oldest, newest, tested, validated, ref parts @ ..], gap) = (times, ns(self.gap)) else {
            return Err(JobError::at("split", "the rows have no times"));
        };
        let end = newest.saturating_add(STEP_NS);
        let begins = |since: &Option<Since>, end: i64, share: i64| match since {
            None => end,
            Some(Since::Ago(seconds)) => end.saturating_sub(ns(*seconds)),
            Some(Since::Share(_)) => share.min(end),
            Some(Since::From(at)) => (*at).min(end),
        };
        let test = [begins(&self.test, end, tested), end];
        let before_test = if self.test.is_some() { test[0].saturating_sub(gap) } else { end };
        let validation = [begins(&self.validation, before_test, validated), before_test];
        let train = if self.validation.is_some() { validation[0].saturating_sub(gap) } else { before_test };
        for (name, is_asked, [from, to]) in
            [("test", self.test.is_some(), test), ("validation", self.validation.is_some(), validation)]
        {
            if is_asked && from >= to {
                return Err(self.empty(&format!("split.{name}"), &format!("no row is left for {name}"), [oldest, newest]));
            }
        }
        if train <= oldest {
            return Err(self.empty("split", "no row is left for training", [oldest, newest]));
        }
        let settled = Self { bounds: Some(Bounds { train, validation, test }), parts: parts.to_vec(), ..self.clone() };
        match settled.folds {
            Some(_) if settled.past(0).and_then(|fold| fold.bounds).is_none_or(|bounds| bounds.train <= oldest) => {
                Err(self.empty("split.folds", "no row is left for training before the first fold", [oldest, newest]))
            }
            _ => Ok(settled),
        }
    }

    /// Rounds a bound up to the first day, or for timestamps the first whole second, that is not before it.
    ///
    /// A duration is counted back from just after the newest row, so a row at the rounded-down time is in the earlier segment.
    pub fn round_up(&self, bound: i64) -> i64 {
        let unit = if self.dates { 86_400 * SECOND_NS } else { SECOND_NS };
        bound.saturating_add((unit - bound.rem_euclid(unit)) % unit)
    }

    fn empty(&self, path: &str, message: &str, [oldest, newest]: [i64; 2]) -> JobError {
        let (from, to) = (written(oldest), written(newest));
        JobError::at(path, format!("{message}: rows are from {from} to {to}"))
            .hint("take a shorter stretch of time, or an earlier date")
    }

    /// The split of a fold, the oldest first: it validates on a past stretch and trains on what was before. `None` before the split is settled.
    pub fn past(&self, fold: u32) -> Option<Self> {
        let Bounds { train, test, .. } = self.bounds?;
        let (folds, length) = (i64::from(self.folds?), test[1] - test[0]);
        let from = train.saturating_sub(length.saturating_mul(folds - i64::from(fold)));
        let validation = [from, from.saturating_add(length)];
        let bounds = Bounds { train: from.saturating_sub(ns(self.gap)), validation, test: [i64::MAX; 2] };
        Some(Self { folds: None, bounds: Some(bounds), ..self.clone() })
    }
}

fn ns(seconds: u64) -> i64 {
    i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(SECOND_NS)
}

/// A time for people, to the second.
pub fn written(ns: i64) -> String {
    let second = ns.div_euclid(SECOND_NS);
    let time = chrono::DateTime::from_timestamp_nanos(second * SECOND_NS);
    let midnight = second.rem_euclid(86_400) == 0;
    time.format(if midnight { "%Y-%m-%d" } else { "%Y-%m-%dT%H:%M:%SZ" }).to_string()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const DAY: i64 = 86_400 * SECOND_NS;

    fn days(split: &TimeSplit, newest: i64) -> Bounds {
        split.settle(&[0, newest * DAY, newest * DAY / 2, newest * DAY / 4]).unwrap().bounds.unwrap()
    }

    #[test]
    fn stretches_are_counted_back_from_the_newest_row() {
        let split = TimeSplit {
            test: Some(Since::Ago(10 * 86_400)),
            validation: Some(Since::Ago(5 * 86_400)),
            gap: 86_400,
            ..Default::default()
        };
        let found = days(&split, 100);
        // The newest row is the last of its ten days.
        assert_eq!(found.test, [90 * DAY + STEP_NS, 100 * DAY + STEP_NS]);
        assert_eq!(found.validation, [84 * DAY + STEP_NS, 89 * DAY + STEP_NS]);
        assert_eq!(found.train, 83 * DAY + STEP_NS);
    }

    #[test]
    fn bounds_round_up_to_the_resolution_of_the_column() {
        let (dates, timestamps) = (TimeSplit { dates: true, ..Default::default() }, TimeSplit::default());
        let bounds = [-DAY + STEP_NS, 3 * DAY - STEP_NS, 3 * DAY, 3 * DAY + STEP_NS];
        assert_eq!(bounds.map(|bound| dates.round_up(bound)), [0, 3 * DAY, 3 * DAY, 4 * DAY]);
        assert_eq!(bounds.map(|bound| timestamps.round_up(bound)), [-DAY + SECOND_NS, 3 * DAY, 3 * DAY, 3 * DAY + SECOND_NS]);
    }

    #[test]
    fn dates_and_shares_say_where_segments_begin() {
        let split = TimeSplit { test: Some(Since::From(60 * DAY)), ..Default::default() };
        let found = days(&split, 100);
        assert_eq!((found.train, found.test[0], found.validation), (60 * DAY, 60 * DAY, [60 * DAY; 2]));
        let split = TimeSplit { test: Some(Since::Share(0.5)), validation: Some(Since::Share(0.25)), ..Default::default() };
        assert_eq!(split.shares()[..4], [0.0, 1.0, 0.5, 0.25]);
        let found = days(&split, 100);
        assert_eq!((found.train, found.validation, found.test[0]), (25 * DAY, [25 * DAY, 50 * DAY], 50 * DAY));
    }

    #[test]
    fn folds_lie_one_behind_the_other_before_the_test() {
        let split = TimeSplit { test: Some(Since::Ago(10 * 86_400)), folds: Some(3), gap: 2 * 86_400, ..Default::default() };
        let split = split.settle(&[0, 100 * DAY, 0, 0]).unwrap();
        let folds: Vec<Bounds> = (0..3).map(|fold| split.past(fold).unwrap().bounds.unwrap()).collect();
        assert_eq!(folds[2].validation, [78 * DAY + STEP_NS, 88 * DAY + STEP_NS], "up to where training ends");
        assert_eq!((folds[0].train, folds[0].validation), (56 * DAY + STEP_NS, [58 * DAY + STEP_NS, 68 * DAY + STEP_NS]));
    }

    #[test]
    fn training_rows_are_cut_where_their_times_differ() {
        let times: Vec<i64> = [0, 100, 0, 0].into_iter().chain([10, 10, 20, 30, 40, 50, 60, 95]).collect();
        let split = TimeSplit { test: Some(Since::From(55)), ..Default::default() }.settle(&times).unwrap();
        assert_eq!((split.cuts(2), split.cuts(5)), (vec![30], vec![20, 30, 40, 50]));
        assert_eq!(TimeSplit::default().cuts(5), [0; 0]);
    }

    #[test]
    fn segments_without_rows_are_errors_with_the_times_there_are() {
        let refused = |split: TimeSplit| split.settle(&[0, 100 * DAY, 0, 0]).unwrap_err().message;
        let split = TimeSplit { test: Some(Since::Ago(200 * 86_400)), ..Default::default() };
        assert_eq!(refused(split), "no row is left for training: rows are from 1970-01-01 to 1970-04-11");
        let split = TimeSplit { test: Some(Since::From(500 * DAY)), ..Default::default() };
        assert!(refused(split).starts_with("no row is left for test"));
        let split = TimeSplit { test: Some(Since::Ago(30 * 86_400)), folds: Some(4), ..Default::default() };
        assert!(refused(split).starts_with("no row is left for training before the first fold"));
    }
}
