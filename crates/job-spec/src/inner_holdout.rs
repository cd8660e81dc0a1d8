//! The inner holdout: a validation split within the training rows of a job that has none, which follows its time or groups.

use sheaf_learn_statistics::profile::{ColumnProfile, PROBABILITIES};

use crate::{Job, PeriodStart, SplitSpec, TimeSplit, TimeSplitBounds};

/// The fraction of the training rows that is held out.
pub const HOLDOUT_FRACTION: f64 = 0.2;
const DAY_NS: f64 = 86_400e9;

impl Job {
    /// Returns whether the job holds out no rows on which to decide anything, and its split could.
    pub fn allows_inner_holdout(&self) -> bool {
        let has_own = self.folds().is_some() || self.split.as_ref().is_some_and(SplitSpec::has_validation);
        let is_divisible = matches!(self.split, None | Some(SplitSpec::Time(_) | SplitSpec::Random { strata: None, .. }));
        is_divisible && !has_own && self.tune.is_none() && self.forecast.is_none() && self.warm_start().is_none()
    }

    /// Returns the resolved job with the inner holdout as its validation split. `profile` describes its training rows.
    pub fn with_inner_holdout(&self, profile: &[ColumnProfile]) -> Option<Self> {
        let by_time = |split: TimeSplit| {
            let name = split.column.as_ref().or(self.columns.time.as_ref())?;
            let column = profile.iter().find(|column| column.name == *name && column.missing == 0)?;
            let unit = match column.data_type.as_str() {
                "date" => DAY_NS,
                other => other.starts_with("timestamp").then_some(1.0)?,
            };
            let quantiles = &column.numbers.as_ref()?.quantiles;
            let start = (quantiles.get(PROBABILITIES.partition_point(|p| *p < 0.999 - HOLDOUT_FRACTION))? * unit) as i64;
            let train_end = start.saturating_sub((split.gap as i64).saturating_mul(1_000_000_000));
            let validation = [start, split.bounds.map_or(i64::MAX, |bounds| bounds.train_end)];
            let bounds = Some(TimeSplitBounds { train_end, validation, test: [i64::MAX; 2] });
            // At least a quarter of the rows must remain for training.
            let has_rows = quantiles[PROBABILITIES.partition_point(|p| *p < 0.249)] * unit < train_end as f64;
            has_rows.then_some(SplitSpec::Time(TimeSplit { validation: Some(PeriodStart::Timestamp(start)), bounds, ..split }))
        };
        let at_random = |test: f64, seed: Option<u64>| SplitSpec::Random {
            test,
            validation: HOLDOUT_FRACTION * (1.0 - test),
            seed,
            folds: None,
            strata: None,
            groups: Vec::new(),
        };
        let split = match self.split.as_ref() {
            _ if !self.allows_inner_holdout() => return None,
            Some(SplitSpec::Time(split)) => by_time(split.clone())?,
            Some(SplitSpec::Random { test, seed, .. }) => at_random(*test, *seed),
            _ => by_time(TimeSplit::default()).unwrap_or_else(|| at_random(0.0, None)),
        };
        Some(Self { split: Some(split), ..self.clone() })
    }
}
