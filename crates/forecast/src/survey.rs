//! Series surveys: infer the frequency and the opening hours of a table, and report the series that do not fit them.
//!
//! A window function lists the *facts* of each series, and SQL adds them up, so a survey is small for any table.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sheaf_errors::JobError;
use sheaf_numeric::time_series::robust::DEFAULT_RELIABILITY;

use super::aligned::{AlignedSeries, SeriesRows};
use super::calendar::{OpeningHours, SeriesCalendar, locate_in_week};
use super::frequency::{DAY_SECONDS, SeriesFrequency};
use super::grid::{DAY, SECOND, TimeGrid, choose_zone, format_time, has_monthly_dates, number_period, to_local};
use super::origins::ForecastPair;
use super::settings::{ExampleSelection, ExampleSettings};

const MINUTE: i64 = 60 * SECOND;
/// A known number is unusual if it leaves its past range by these fractions of the range's width and of its magnitude.
const RANGE_MARGIN: f64 = 0.25;
const MAGNITUDE_MARGIN: f64 = 0.05;
/// A peak is shared if this many series have it, and one in so many.
const MIN_SHARING_SERIES: i64 = 3;
const MAX_SERIES_PER_SHARER: i64 = 3;

/// The purpose of a survey.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SurveyPurpose {
    /// To infer the calendar. Holds the time zone that the files state, because SQL sees their timestamps in UTC.
    Infer(Option<String>),
    /// To compare the series with the calendar.
    Check,
}

/// A property of a series, which has an amount and may have a key. Times are seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SeriesFact {
    /// The number of values.
    Values,
    /// The time of the last value.
    End,
    /// The time from the first value to the last.
    Span,
    /// The series has a time zone, which replaces its name as the label.
    Zone,
    /// The number of values in the minute of the week that is the key.
    Minute,
    /// The number of open periods without a row.
    Absent,
    /// The number of rows outside the opening hours.
    OutsideHours,
    /// The series has a lower frequency.
    LowerFrequency,
    /// The number of values that the baseline ignores as gross errors.
    GrossErrors,
    /// The number of held-out values that are not forecast.
    LeftOut,
    /// The number of held-out values that are forecast from a constant history.
    Unchanged,
    /// The number of future periods in which the series is closed.
    Closed,
    /// The number of forecasts that lack a known number which the history nearly always has.
    MissingKnown,
    /// The number of forecasts with a known number far outside the range of the history.
    UnusualKnown,
    /// The number of forecasts for holidays that the series has rarely seen.
    RareHoliday,
    /// The number of forecasts for periods in which many series have had a peak or a dip only once.
    UnconfirmedPeak,
    /// The series has what its forecast needs.
    Forecastable,
    /// The series is skipped, because it has no row with the known columns within one horizon of its last value.
    Unplanned,
    /// The series is skipped, because it has no value in an open period.
    Unobserved,
    /// The time of the last forecast.
    ForecastEnd,
    /// The weight of the series in the reliability of the seasonal band that is the key, in millionths.
    SeasonWeight,
    /// That weight times the band's correlation between cycles.
    SeasonCorrelation,
    /// The number of distances between values that equal the key. From here on, the number of keys is unbounded.
    Gap,
    /// The next value is due at the time that is the key.
    Due,
    /// The series has an unmarked peak in the period whose number is the key.
    Peak,
    /// The same for a dip.
    Dip,
}

/// The amount of each fact and key.
pub type SeriesFacts = BTreeMap<(SeriesFact, i64), i64>;

/// Returns the facts of one series.
///
/// # Errors
/// Returns the end of a sentence about the series if it is checked and its rows do not fit the frequency.
pub fn list_facts(settings: &ExampleSettings, purpose: &SurveyPurpose, rows: &SeriesRows) -> Result<SeriesFacts, String> {
    let times: Vec<i64> = rows.times.iter().zip(&rows.values).filter_map(|(time, value)| value.map(|_| *time)).collect();
    let mut facts = match purpose {
        SurveyPurpose::Infer(_) if times.is_empty() => SeriesFacts::new(),
        SurveyPurpose::Infer(_) => describe_times(settings, &times),
        SurveyPurpose::Check => check_series(settings, rows, &times)?,
    };
    facts.retain(|_, amount| *amount != 0);
    let Some((first, last)) = times.first().zip(times.last()) else { return Ok(facts) };
    facts.insert((SeriesFact::Values, 0), times.len() as i64);
    facts.insert((SeriesFact::End, 0), last.div_euclid(SECOND));
    facts.insert((SeriesFact::Span, 0), last / SECOND - first / SECOND);
    Ok(facts)
}

fn describe_times(settings: &ExampleSettings, times: &[i64]) -> SeriesFacts {
    let zone = choose_zone(settings.zone(), times);
    let is_monthly = has_monthly_dates(zone, times);
    let mut facts = SeriesFacts::from([((SeriesFact::Zone, 0), i64::from(settings.zone().is_some()))]);
    for time in times {
        *facts.entry((SeriesFact::Minute, to_local(zone, *time).rem_euclid(7 * DAY) / MINUTE)).or_default() += 1;
    }
    let measure_gap = |pair: &[i64]| {
        let on_clock = to_local(zone, pair[1]).saturating_sub(to_local(zone, pair[0]));
        let gap = if on_clock > 0 && on_clock % DAY == 0 { on_clock } else { pair[1].saturating_sub(pair[0]) };
        (gap.saturating_add(SECOND / 2) / SECOND).max(1) as u64
    };
    let gaps: Vec<u64> = times.windows(2).filter(|pair| pair[0] < pair[1]).map(measure_gap).collect();

    // Four months or years in a row never have the same length, unlike periods of 30 or 365 days.
    let shortest = gaps.iter().copied().min().unwrap_or(1);
    let is_fixed = gaps.len() >= 4 && gaps.iter().all(|gap| gap.is_multiple_of(shortest));
    for seconds in gaps {
        // Only the dates tell a quarter of 91 days from 13 weeks.
        let months = SeriesFrequency::round_to_months(seconds).filter(|_| is_monthly);
        let fixed = is_fixed.then_some(SeriesFrequency::Seconds(seconds));
        let frequency = months.or(fixed).unwrap_or_else(|| SeriesFrequency::from_usual_gap(seconds));
        *facts.entry((SeriesFact::Gap, frequency.seconds() as i64)).or_default() += 1;
    }
    facts
}

/// `times` are those of the rows that have a value.
fn check_series(settings: &ExampleSettings, rows: &SeriesRows, times: &[i64]) -> Result<SeriesFacts, String> {
    let is_future = settings.selection == ExampleSelection::Future;
    let Some(series) = AlignedSeries::new(settings, rows)? else {
        let facts = [(SeriesFact::OutsideHours, times.len() as i64), (SeriesFact::Unobserved, i64::from(is_future))];
        return Ok(facts.into_iter().map(|(fact, amount)| ((fact, 0), amount)).collect());
    };
    if is_future && rows.has_known_columns() && series.planned_pairs(settings.horizon).is_empty() {
        return Ok(SeriesFacts::from([((SeriesFact::Unplanned, 0), 1)]));
    }
    let mut facts = SeriesFacts::from([((SeriesFact::Forecastable, 0), i64::from(is_future))]);
    if settings.calendar.is_none() {
        return Ok(facts);
    }
    let last = series.points[series.last_observed()];
    let closures = series.find_closures()?;

    let is_wanted = |row: &usize| rows.values[*row].is_some() || (is_future && rows.has_known_columns() && *row > last.row);
    let kept = series.points.iter().filter(|point| point.has_row && is_wanted(&point.row)).count();
    let mut counts = vec![(SeriesFact::OutsideHours, (0..rows.times.len()).filter(is_wanted).count() - kept)];
    if series.has_lower_frequency() {
        counts.push((SeriesFact::LowerFrequency, 1));
    } else {
        counts
            .push((SeriesFact::Absent, series.list_absent()?.iter().filter(|point| !series.is_closed(&closures, point)).count()));
        let mut due = series.advance(&last)?;
        while series.is_closed(&closures, &due) {
            due = series.advance(&due)?;
        }
        facts.insert((SeriesFact::Due, due.time.div_euclid(SECOND)), 1);
    }

    counts.extend(
        series.observe_before(i64::MAX, settings, rows).map(|history| (SeriesFact::GrossErrors, history.count_gross_errors())),
    );
    facts.extend(describe_seasons(&series, settings, rows));

    let backtest_start = match &settings.selection {
        ExampleSelection::History { cutoffs, .. } => cutoffs.first().copied(),
        ExampleSelection::Latest => Some(series.find_latest_cutoff(settings.horizon)),
        ExampleSelection::Future => None,
    };
    if let Some(start) = backtest_start {
        // A row can have several origins, of which this keeps the latest.
        let pairs = series.select_pairs(settings, rows)?.into_iter().filter(|(_, point)| point.time >= start);
        let origins: BTreeMap<usize, usize> = pairs.map(|(origin, point)| (point.position, origin)).collect();
        let held_out = series.observed.iter().filter(|point| series.points[**point].time >= start).count();
        let first_change = series.observed.iter().find(|point| series.points[**point].value != series.points[0].value);
        let unchanged = origins.values().filter(|origin| first_change.is_none_or(|change| *origin < change)).count();
        counts.extend([(SeriesFact::LeftOut, held_out - origins.len()), (SeriesFact::Unchanged, unchanged)]);
    } else if is_future {
        let pairs = series.select_pairs(settings, rows)?;
        counts.push((SeriesFact::Closed, if rows.has_known_columns() { 0 } else { settings.horizon - pairs.len() }));
        counts.extend(check_known_columns(&series, rows, &pairs));
        counts.push((SeriesFact::UnconfirmedPeak, series.count_unconfirmed_peaks(settings, &pairs)));
        counts.push((SeriesFact::RareHoliday, series.count_rare_holidays(pairs.iter().map(|(_, point)| point))));
        facts.extend(pairs.last().map(|(_, point)| ((SeriesFact::ForecastEnd, 0), point.time.div_euclid(SECOND))));
    }
    facts.extend(counts.into_iter().map(|(fact, count)| ((fact, 0), count as i64)));
    Ok(facts)
}

/// In training, returns the evidence about seasons and peaks that is pooled over all series.
fn describe_seasons(series: &AlignedSeries<'_>, settings: &ExampleSettings, rows: &SeriesRows) -> SeriesFacts {
    let mut facts = SeriesFacts::new();
    let Some(mut history) = series.observe_training_periods(settings, rows) else { return facts };
    for (band, evidence) in (0_i64..).zip(history.measure_seasons().into_iter().flatten()) {
        let weight = 1e6 * evidence.weight();
        facts.insert((SeriesFact::SeasonWeight, band), weight.round() as i64);
        facts.insert((SeriesFact::SeasonCorrelation, band), (weight * evidence.correlation).round() as i64);
    }
    for (period, is_peak) in history.list_spikes() {
        facts.insert((if *is_peak { SeriesFact::Peak } else { SeriesFact::Dip }, series.first_period + *period as i64), 1);
    }
    facts
}

/// Counts the forecasts whose known numbers are unlike those of the history.
fn check_known_columns(series: &AlignedSeries<'_>, rows: &SeriesRows, pairs: &[ForecastPair]) -> [(SeriesFact, usize); 2] {
    let mut required = Vec::new();
    let mut ranges = Vec::new();
    for column in &rows.known {
        let past = || series.observed.iter().map(|point| column[series.points[*point].row]).filter(|value| !value.is_nan());
        // Where nulls are common, as for a discount, the model has learned their meaning.
        if 20 * (series.observed.len() - past().count()) < series.observed.len() {
            required.push(column);
        }
        if let Some((low, high)) = past().reduce(f64::min).zip(past().reduce(f64::max)) {
            let margin = (RANGE_MARGIN * (high - low)).max(MAGNITUDE_MARGIN * low.abs().max(high.abs()));
            ranges.push((column, low - margin, high + margin));
        }
    }

    let planned = || pairs.iter().map(|(_, point)| point.row);
    let missing = planned().filter(|row| required.iter().any(|column| column[*row].is_nan()));
    let unusual = planned().filter(|row| ranges.iter().any(|(column, low, high)| column[*row] < *low || column[*row] > *high));
    [(SeriesFact::MissingKnown, missing.count()), (SeriesFact::UnusualKnown, unusual.count())]
}

/// The total of one fact and key over all series.
#[derive(Debug, Clone)]
pub struct FactTotal {
    /// The number of the [`SeriesFact`].
    pub fact: i64,
    /// The key, or 0.
    pub key: i64,
    /// The number of series that have the fact.
    pub series: i64,
    /// The sum of their amounts.
    pub sum: i64,
    /// The largest amount.
    pub max: i64,
    /// The first of their names.
    pub label: String,
}

/// The size of a table of series.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SeriesSizes {
    /// The number of series that have a value.
    pub series: u64,
    /// The number of values, with an estimate of the zeros of absent periods.
    pub values: u64,
    /// The number of open periods of the longest series. With opening hours, it is an estimate.
    pub longest: u64,
}

/// The result of a survey, in any order.
#[derive(Debug, Clone)]
pub struct SeriesSurvey(pub Vec<FactTotal>);

impl SeriesSurvey {
    fn list(&self, fact: SeriesFact) -> impl Iterator<Item = &FactTotal> {
        self.0.iter().filter(move |total| total.fact == fact as i64)
    }

    fn find(&self, fact: SeriesFact) -> Option<&FactTotal> {
        self.list(fact).next()
    }

    /// Completes the frequency and the calendar. Returns `None` if no series has two values.
    pub fn infer(&self, settings: &mut ExampleSettings) -> Option<SeriesSizes> {
        let usual_gap = self.list(SeriesFact::Gap).max_by_key(|gap| (gap.sum, Reverse(gap.key)))?.key as u64;
        let months = SeriesFrequency::round_to_months(usual_gap).filter(|months| months.seconds() == usual_gap);
        let frequency = *settings.frequency.get_or_insert(months.unwrap_or(SeriesFrequency::Seconds(usual_gap)));
        let span = self.find(SeriesFact::Span)?;
        let mut open_share = 1.0;
        if let Some(calendar) = &mut settings.calendar {
            calendar.zone = self.find(SeriesFact::Zone).map(|zone| zone.label.clone());
            calendar.history_days = (span.max as u64 / DAY_SECONDS) as u32 + 1;
            // Opening hours would change the meaning of seasons that the user has counted in all periods.
            if calendar.open.is_none() && (settings.seasons.is_none() || calendar.absent.is_some()) {
                calendar.open = self.infer_opening_hours(calendar, frequency);
            }
            if let Some(open) = &calendar.open {
                open_share = (open.count_per_week() as u64 * frequency.seconds()) as f64 / (7 * DAY_SECONDS) as f64;
            }
        }

        let count_periods = |seconds: i64| (open_share * seconds as f64 / frequency.seconds() as f64).round() as u64;
        let end = self.find(SeriesFact::End)?;
        let series = end.series as u64;
        let values = match settings.fills_zeros() {
            true => count_periods(span.sum + end.max.saturating_mul(end.series) - end.sum) + series,
            false => self.find(SeriesFact::Values)?.sum as u64,
        };
        Some(SeriesSizes { series, values, longest: count_periods(span.max) + 1 })
    }

    fn infer_opening_hours(&self, calendar: &SeriesCalendar, frequency: SeriesFrequency) -> Option<OpeningHours> {
        let slots_per_day = frequency.slots_per_day()?;
        let mut is_used = vec![false; 7 * usize::from(slots_per_day)];
        for minute in self.list(SeriesFact::Minute) {
            is_used[usize::from(locate_in_week(number_period(frequency, minute.key * MINUTE), slots_per_day).1)] = true;
        }
        let open = OpeningHours::from_flags(&is_used);
        let span = self.find(SeriesFact::Span)?;
        let periods = span.sum as f64 / (7 * DAY_SECONDS) as f64 * open.count_per_week() as f64 + span.series as f64;
        let values = self.find(SeriesFact::Values)?.sum as f64;
        calendar.closes_unused_slots(&is_used, span.max / DAY_SECONDS as i64, values, periods).then_some(open)
    }

    /// Returns the weighted mean correlation of each seasonal band, in thousandths. The default counts like half a series.
    pub fn pool_season_reliability(&self) -> [[u16; 2]; 2] {
        let pool = |band: i64| {
            let sum =
                |fact: SeriesFact| self.list(fact).find(|total| total.key == band).map_or(0.0, |total| total.sum as f64 / 1e6);
            let mean = (sum(SeriesFact::SeasonCorrelation) + 0.5 * DEFAULT_RELIABILITY) / (sum(SeriesFact::SeasonWeight) + 0.5);
            (1e3 * mean.max(0.0)).round() as u16
        };
        [[pool(0), pool(1)], [pool(2), pool(3)]]
    }

    fn count_series(&self, fact: SeriesFact) -> i64 {
        self.find(fact).map_or(0, |total| total.series)
    }

    /// Returns the ascending numbers of the periods in which many series had a peak, or many had a dip. Days that
    /// stand out every month, such as paydays, are left to the learner, which knows the day of the month.
    pub fn list_shared_peaks(&self, settings: &ExampleSettings) -> Vec<i64> {
        let series = self.count_series(SeriesFact::End);
        let spikes = self.list(SeriesFact::Peak).chain(self.list(SeriesFact::Dip));
        let shared = spikes.filter(|spike| spike.series >= MIN_SHARING_SERIES && MAX_SERIES_PER_SHARER * spike.series >= series);
        let periods: BTreeSet<i64> = shared.map(|spike| spike.key).collect();

        let is_daily = settings.frequency.is_some_and(|frequency| frequency.seconds() == DAY_SECONDS);
        let days_per_week = settings.opening_hours().map_or(7, OpeningHours::count_per_week) as i64;
        let is_monthly = |period: i64| {
            let other_months = [-2, -1, 1, 2].into_iter().map(|months| period + months * 52 * days_per_week / 12);
            is_daily && other_months.filter(|day| periods.range(day - 2..=day + 2).next().is_some()).count() >= 2
        };
        periods.iter().copied().filter(|period| !is_monthly(*period)).collect()
    }

    /// Returns the warnings of a survey that checked the series against these settings.
    ///
    /// # Errors
    /// Fails if every series is skipped.
    pub fn list_warnings(&self, settings: &ExampleSettings) -> Result<Vec<String>, JobError> {
        Ok([self.describe_skipped_series(settings)?, self.describe_misfits(settings)].concat())
    }

    fn describe_skipped_series(&self, settings: &ExampleSettings) -> Result<Vec<String>, JobError> {
        let kinds = [SeriesFact::Forecastable, SeriesFact::Unplanned, SeriesFact::Unobserved];
        let [forecastable, unplanned, unobserved] = kinds.map(|fact| self.count_series(fact));
        let last_value = match self.find(SeriesFact::End).zip(settings.frequency) {
            Some((end, frequency)) if forecastable == 0 && unplanned == 1 => {
                let time = end.max * SECOND;
                format_time(to_local(TimeGrid::new(frequency, settings.zone(), &[time]).zone, time))
            }
            _ => "their last value".to_owned(),
        };
        let reasons = [
            (
                SeriesFact::Unplanned,
                format!("no values of `forecast.known` for the periods after {last_value}"),
                "unless they have ended, add their latest values, and a row with a null target for each period to forecast",
            ),
            (SeriesFact::Unobserved, "no observed value to forecast from".to_owned(), "add their history, or remove their rows"),
        ];

        let mut warnings = Vec::new();
        for (fact, reason, advice) in reasons {
            let Some(FactTotal { series, label, .. }) = self.find(fact) else { continue };
            let examples = format!("{series} of {} series, such as `{label}`", forecastable + unplanned + unobserved);
            if forecastable == 0 {
                return Err(
                    JobError::at("forecast", format!("no series can be forecast: {examples}, have {reason}")).hint(advice)
                );
            }
            warnings.push(format!("forecast: series that are skipped, because they have {reason}: {examples}; {advice}"));
        }
        Ok(warnings)
    }

    fn describe_misfits(&self, settings: &ExampleSettings) -> Vec<String> {
        let (Some(calendar), Some(frequency), Some(end)) = (&settings.calendar, settings.frequency, self.find(SeriesFact::End))
        else {
            return Vec::new();
        };
        let period = settings.describe_frequency(frequency);
        let name_series = |count: i64, label: &str| format!("{count} of {} series, such as `{label}`", end.series);
        let mut warnings = Vec::new();
        let mut warn = |fact: SeriesFact, problem: &str, advice: &str| {
            let Some(total) = self.find(fact) else { return };
            let amount = if fact == SeriesFact::LowerFrequency { String::new() } else { format!("{} in ", total.sum) };
            warnings.push(format!("forecast: {problem}: {amount}{}; {advice}", name_series(total.series, &total.label)));
        };
        warn(
            SeriesFact::LowerFrequency,
            &format!("series with a lower frequency than the model's ({period})"),
            "each value counts as that of one period, so if they are longer totals, train another model for these series",
        );
        if calendar.absent.is_none() {
            warn(
                SeriesFact::Absent,
                &format!("periods ({period}) that have no row"),
                "they count as missing values, not as zeros; train with `forecast.absent` set to zero, missing or closed",
            );
            warn(
                SeriesFact::Closed,
                "periods that are not forecast",
                "the series has never had a value at that time of the week or on that holiday; train with `forecast.absent` set \
                 to closed to confirm this, or to missing to forecast them",
            );
        }
        warn(
            SeriesFact::OutsideHours,
            &format!("rows that are left out because they are outside the model's periods ({period})"),
            &format!("to use them, train with `frequency: {frequency}` and `absent: missing`"),
        );
        warn(
            SeriesFact::MissingKnown,
            "future rows with a null in `forecast.known`",
            "they are forecast as if it had its past mean, so fill in the planned values",
        );
        warn(
            SeriesFact::UnusualKnown,
            "future rows with a value of `forecast.known` far outside the series' past values",
            "its effect is not extrapolated and may be underestimated, so check the value and its unit",
        );
        warn(
            SeriesFact::RareHoliday,
            "forecasts for holidays that the series has seen at most twice",
            "their effect may be misjudged and their intervals too narrow, so add history or give similar ones one name",
        );
        warn(
            SeriesFact::UnconfirmedPeak,
            "forecasts one season after a peak or dip that many series have seen only once",
            "it is repeated unless an earlier season lacks it, so if that is wrong or its date moves, mark it in \
             `forecast.holidays` or `forecast.known`",
        );
        warn(
            SeriesFact::GrossErrors,
            "outliers that the baseline ignores",
            "they dwarf the rest of their series, so replace them with NULL if they are wrong, or remove the earlier rows if \
             they start a new level",
        );
        warn(
            SeriesFact::LeftOut,
            "held-out rows that are left out of the backtests",
            "they start a series, or follow the previous value by more than `forecast.horizon`",
        );
        warn(SeriesFact::Unchanged, "held-out rows that are left out of `mase`", "the series had never changed before them");

        let without_forecast = self.count_series(SeriesFact::Forecastable) - self.count_series(SeriesFact::ForecastEnd);
        if self.find(SeriesFact::Closed).is_some() && without_forecast > 0 {
            warnings.push(format!(
                "forecast: series that are closed for the whole horizon, and get no forecast: {without_forecast}; to reach their \
                 next open period, train with a longer `forecast.horizon`"
            ));
        }

        let grid = TimeGrid::new(frequency, settings.zone(), &[end.max * SECOND]);
        let overdue = || self.list(SeriesFact::Due).filter(|due| due.key <= end.max);
        if let Some(oldest) = overdue().min_by_key(|due| due.key) {
            let [due, end] = [oldest.key, end.max].map(|seconds| format_time(to_local(grid.zone, seconds * SECOND)));
            warnings.push(format!(
                "forecast: series that ended before {end}: {}, whose forecast starts at {due}; remove them, add their latest \
                 rows, or train with `absent: zero`",
                name_series(overdue().map(|due| due.series).sum(), &oldest.label)
            ));
        }
        let last_date = grid.find_date(self.find(SeriesFact::ForecastEnd).unwrap_or(end).max * SECOND);
        warnings.extend(calendar.check_holiday_range(last_date));
        warnings
    }
}
