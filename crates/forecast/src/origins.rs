//! Forecast origins: pairs the periods of one series with the earlier ones from which they are forecast.

use std::ops::Range;

use sheaf_numeric::hash::salted_bits;

use super::aligned::{AlignedSeries, OUT_OF_RANGE, SeriesPoint, SeriesRows};
use super::settings::{ExampleSelection, ExampleSettings};

/// The number of the origin's point, and the period that is forecast.
pub(super) type ForecastPair = (usize, SeriesPoint);

impl AlignedSeries<'_> {
    /// Returns the pairs of the examples, in ascending order.
    pub(super) fn select_pairs(&self, settings: &ExampleSettings, rows: &SeriesRows) -> Result<Vec<ForecastPair>, String> {
        let horizon = settings.horizon;
        let mut pairs = match &settings.selection {
            ExampleSelection::History { origins_per_row, cutoffs } => {
                let (rolling_start, cutoffs) = settings.divide_cutoffs(cutoffs);
                let end = cutoffs.first().copied().unwrap_or(i64::MAX);
                let seed = settings.method.map(|_| rows.seed);
                let sampled = self.sample_pairs(rolling_start.unwrap_or(end)..end, horizon, *origins_per_row, seed);
                [sampled, self.backtest_pairs(cutoffs, horizon)].concat()
            }
            ExampleSelection::Latest => self.backtest_pairs(&[self.find_latest_cutoff(horizon)], horizon),
            ExampleSelection::Future if rows.has_known_columns() => self.planned_pairs(horizon),
            ExampleSelection::Future => self.future_pairs(horizon)?,
        };
        pairs.sort_unstable_by_key(|(origin, target)| (*origin, target.position));
        Ok(pairs)
    }

    /// Returns the start of the last observed horizon.
    pub(super) fn find_latest_cutoff(&self, horizon: usize) -> i64 {
        let end = self.points[self.last_observed()].position;
        self.points[self.points.partition_point(|point| point.position + horizon <= end)].time
    }

    /// Forecasts the rows within one horizon after the last value. A series that has ended has none.
    pub(super) fn planned_pairs(&self, horizon: usize) -> Vec<ForecastPair> {
        let origin = self.last_observed();
        let end = self.points[origin].position + horizon;
        self.points[origin + 1..].iter().take_while(|point| point.position <= end).map(|point| (origin, *point)).collect()
    }

    /// Forecasts the periods after the last value, except for those without a row in which the series is closed.
    fn future_pairs(&self, horizon: usize) -> Result<Vec<ForecastPair>, String> {
        let origin = self.last_observed();
        let closures = self.find_closures()?;
        let mut point = self.points[origin];
        let latest_times = [self.points[origin.saturating_sub(1)].time, point.time];
        let mut pairs = Vec::with_capacity(horizon);
        for step in 1..=horizon {
            point = self.advance(&point)?;
            if let Ok(found) = self.points.binary_search_by_key(&point.index, |point| point.index) {
                point = self.points[found];
            } else if self.calendar.is_none() {
                point.time = self.grid.frequency.advance(latest_times, step).ok_or(OUT_OF_RANGE)?;
            } else if self.is_closed(&closures, &point) {
                continue;
            }
            pairs.push((origin, point));
        }
        Ok(pairs)
    }

    /// Pairs each observation before the end of `rolling` with evenly spaced origins, from a pseudorandom offset.
    ///
    /// Within `rolling`, no origin precedes the last value before it, so a model of the earlier rows has not seen its future.
    fn sample_pairs(&self, rolling: Range<i64>, horizon: usize, origins_per_row: usize, seed: Option<u128>) -> Vec<ForecastPair> {
        let last_before = self.observed.partition_point(|point| self.points[*point].time < rolling.start).saturating_sub(1);
        let mut pairs = Vec::new();
        for (index, point) in
            self.observed.iter().enumerate().skip(1).take_while(|(_, point)| self.points[**point].time < rolling.end)
        {
            let target = self.points[*point];
            let first = if index > last_before { last_before } else { 0 };
            let earlier = &self.observed[index.saturating_sub(horizon).max(first)..index];
            let origins = &earlier[earlier.partition_point(|origin| self.points[*origin].position + horizon < target.position)..];
            // Without a seed, the previous value gives each series its own offsets.
            let previous = self.points[self.observed[index - 1]].value.map_or(0, f64::to_bits);
            let bits = salted_bits(*point as u128, "forecast origin", seed.map_or(previous, |seed| seed as u64));
            // The first rolling origin gets all its steps, which makes up for the late origins that have only early ones.
            let is_first_horizon = index > last_before && origins.first() == Some(&self.observed[last_before]);
            let offset = if is_first_horizon { 0 } else { (bits >> 32) as usize };
            let count = origins_per_row.min(origins.len());
            pairs.extend((0..count).map(|sample| (origins[(offset + sample * origins.len() / count) % origins.len()], target)));
        }
        pairs
    }

    /// Forecasts from the last observation before each cutoff, and again whenever the horizon is used up.
    fn backtest_pairs(&self, cutoffs: &[i64], horizon: usize) -> Vec<ForecastPair> {
        let cutoffs_passed = |point: usize| cutoffs.partition_point(|cutoff| *cutoff <= self.points[point].time);
        let mut pairs = Vec::new();
        let mut origin: usize = 0;
        for (&previous, &point) in self.observed.iter().zip(&self.observed[1..]).filter(|(_, point)| cutoffs_passed(**point) > 0)
        {
            let target = self.points[point];
            let reaches_target = |origin: usize| target.position - self.points[origin].position <= horizon;
            if cutoffs_passed(previous) != cutoffs_passed(point) || !reaches_target(origin) {
                origin = previous;
            }
            pairs.extend(reaches_target(origin).then_some((origin, target)));
        }
        pairs
    }
}
