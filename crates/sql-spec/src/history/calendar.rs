//! Calendar days in a time zone, for point-in-time features (the `point_in_time` section).
//!
//! A lookback window that is counted in days is an hour shorter or longer when it spans a daylight saving time change.
//! This module finds those differences for the SQL generator, and warns about time columns whose days may be
//! miscounted. The *rows* are the table that gets the features, and the *events* are the tables that they are computed
//! from.

use std::collections::BTreeSet;

use arrow_schema::DataType;
use sheaf_table_spec::time_zone::TimeZoneSpec;

use super::{ColumnTypes, EventFeature, HistorySpec, SECTION, TimeBounds, TimedTable};

pub(super) const DAY_SECONDS: i64 = 86_400;
/// Number of weeks from 1970 to 2100, the period that is searched for offset changes.
const SAMPLED_WEEKS: i64 = 6_784;

/// The UTC offsets of a time zone, sampled once a week.
pub(super) struct WeeklyOffsets(Vec<i32>);

impl WeeklyOffsets {
    pub(super) fn from_zone(zone: TimeZoneSpec) -> Self {
        Self((0..SAMPLED_WEEKS).map(|week| zone.utc_offset(week * 7 * DAY_SECONDS)).collect())
    }

    /// Returns each nonzero amount, in seconds, by which the UTC offset can change over `days` days. A positive amount
    /// means that the clocks go forward.
    pub(super) fn possible_shifts(&self, days: u32) -> BTreeSet<i32> {
        let weeks = days as usize / 7;
        let mut shifts = BTreeSet::new();
        for (week, offset) in self.0.iter().enumerate() {
            // Each end of a window lies between two samples, so include the neighboring samples.
            let earlier_offsets = &self.0[week.saturating_sub(weeks + 2)..=week.saturating_sub(weeks.saturating_sub(1))];
            shifts.extend(earlier_offsets.iter().map(|earlier_offset| offset - earlier_offset).filter(|shift| *shift != 0));
        }
        // A few zones have skipped a whole day. A window cannot shrink to nothing.
        shifts.retain(|shift| i64::from(*shift) < i64::from(days) * DAY_SECONDS);
        shifts
    }
}

/// Returns whether a lag is counted in days. It needs an exact match, so one hour of difference makes it null.
pub(super) fn has_calendar_lag(spec: &HistorySpec) -> bool {
    let mut features = spec.sources.iter().flat_map(|source| &source.features);
    features.any(|feature| matches!(feature, EventFeature::Lag { by, .. } if by.calendar_days().is_some()))
}

/// Returns a warning if the section counts days in UTC although a time column is stored with another zone.
pub(super) fn stored_zone_warning(spec: &HistorySpec, stored_types: ColumnTypes<'_>) -> Option<String> {
    let mut lookbacks = spec.sources.iter().flat_map(|source| &source.features).filter_map(EventFeature::lookback);
    let has_dates = spec.tables().any(|table| stored_types(&table.name, &table.time) == Some(DataType::Date32));
    // The time zone matters only if none is set, and the section uses dates or windows in calendar days.
    if spec.time_zone.is_some() || !(has_dates || lookbacks.any(|lookback| lookback.calendar_days().is_some())) {
        return None;
    }
    spec.tables().find_map(|table| {
        let DataType::Timestamp(_, Some(zone)) = stored_types(&table.name, &table.time)? else { return None };
        let offsets = WeeklyOffsets::from_zone(TimeZoneSpec::parse(&zone)?).0;
        // A constant offset moves midnight, which matters only where dates are compared with timestamps.
        let zone_affects_days = offsets.iter().any(|offset| *offset != offsets[0] || (has_dates && *offset != 0));
        zone_affects_days.then(|| {
            format!(
                "{SECTION}: column `{}` of `{}` is stored in the time zone {zone}, but days are counted in UTC; add \
                 `zone: {zone}` to this section to follow its calendar and daylight saving time, or `zone: UTC` to keep this",
                table.time, table.name
            )
        })
    })
}

/// Returns a warning for each table of events that seems to hold dates as timestamps, as pandas writes them, if the rows have
/// times of day.
pub(super) fn midnight_warnings(spec: &HistorySpec, stored_types: ColumnTypes<'_>, bounds: TimeBounds<'_>) -> Vec<String> {
    // Returns `None` for a column that does not hold timestamps, and `Some(false)` if the bounds are unknown.
    let has_only_midnights = |table: &TimedTable| {
        let DataType::Timestamp(_, zone) = stored_types(&table.name, &table.time)? else { return None };
        let bounds = bounds(&table.name, &table.time);
        let mut zones =
            [Some("UTC"), zone.as_deref(), spec.time_zone.as_deref()].into_iter().flatten().filter_map(TimeZoneSpec::parse);
        let is_midnight =
            |zone: TimeZoneSpec, second: i64| second.saturating_add(zone.utc_offset(second).into()) % DAY_SECONDS == 0;
        Some(!bounds.is_empty() && zones.any(|zone| bounds.iter().all(|second| is_midnight(zone, *second))))
    };
    if has_only_midnights(&spec.rows) != Some(false) {
        return Vec::new();
    }
    let date_like_tables =
        spec.sources.iter().map(|source| &source.table).filter(|table| has_only_midnights(table) == Some(true));
    date_like_tables.map(|table| describe_same_day_leak(table, "seems to hold dates as timestamps at midnight")).collect()
}

/// Returns the warning for events whose dates are not of type DATE. `evidence` describes what the column holds instead.
pub(super) fn describe_same_day_leak(events: &TimedTable, evidence: &str) -> String {
    format!(
        "{SECTION}.{}: column `{}` {evidence}, so a row sees all events of its day, even later ones; if they are known only \
         when their day is over, CAST the column to DATE in a table with `sql`, and otherwise to TIMESTAMP",
        events.name, events.time
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possible_shifts_match_the_zone_rules() {
        let shifts = |zone, days| {
            TimeZoneSpec::parse(zone).map(|zone| Vec::from_iter(WeeklyOffsets::from_zone(zone).possible_shifts(days)))
        };
        assert_eq!(shifts("Europe/Berlin", 1), Some(vec![-3600, 3600]));
        assert_eq!(shifts("Australia/Lord_Howe", 30), Some(vec![-3600, -1800, 1800, 3600]));
        assert_eq!(shifts("Asia/Kolkata", 7), Some(Vec::new()));
    }
}
