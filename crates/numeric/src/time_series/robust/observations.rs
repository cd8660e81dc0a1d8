//! The observations of a series, without gross errors such as a placeholder of 999,999.

/// A value is a gross error if its magnitude exceeds the third largest one by this factor.
const GROSS_ERROR_FACTOR: f64 = 50.0;
/// The number of observations that are needed to tell a gross error from the launch of a product.
const MIN_OBSERVATIONS: usize = 7;

/// The facts that are known in advance about each period of a series, besides its covariates.
#[derive(Default)]
pub struct EventCalendar {
    /// A code for the holidays in or next to each period, or 0. It may be empty.
    pub holidays: Vec<f64>,
    /// A code for the value of each known column that is not a number.
    pub labels: Vec<Vec<f64>>,
    /// The day of the year of each period, if they are days. A fixed date drifts through a season of 52 weeks.
    pub dates: Vec<usize>,
    /// The length of the season in which peaks recur, or 1.
    pub cycle: usize,
    /// The ascending periods in which many series had a peak or a dip.
    pub shared_peaks: Vec<usize>,
}

/// The values of a series so far. Periods are numbered from 0, the first observation.
#[derive(Default)]
pub(super) struct SeriesObservations {
    pub seasons: [usize; 2],
    /// The values of each covariate in every period, including future ones.
    pub covariates: Vec<Vec<f64>>,
    /// Models of version 0.5 have none. Their features know neither events nor level shifts, and their noise is proportional.
    pub calendar: Option<EventCalendar>,
    /// The observed periods.
    pub periods: Vec<usize>,
    values: Vec<f64>,
    /// The largest plausible magnitude, as of each period.
    limits: Vec<f64>,
    /// The three largest magnitudes, in ascending order.
    largest: [f64; 3],
}

impl SeriesObservations {
    pub fn new(seasons: [usize; 2], covariates: Vec<Vec<f64>>, calendar: Option<EventCalendar>) -> Self {
        Self { seasons, covariates, calendar, ..Self::default() }
    }

    pub fn push(&mut self, period: usize, value: f64) {
        assert!(period >= self.values.len(), "periods must increase");
        self.periods.push(period);
        self.values.resize(period, f64::NAN);
        self.values.push(value);

        self.largest[0] = self.largest[0].max(value.abs());
        self.largest.sort_by(f64::total_cmp);
        let has_limit = self.largest[0] > 0.0 && self.periods.len() >= MIN_OBSERVATIONS;
        self.limits.resize(period + 1, if has_limit { GROSS_ERROR_FACTOR * self.largest[0] } else { f64::INFINITY });
    }

    /// Returns the number of periods up to the latest observation.
    pub fn length(&self) -> usize {
        self.values.len()
    }

    /// Returns the value of a period, unless the periods before `end` show it to be a gross error. A peak that recurs after
    /// a season is none.
    pub fn value_as_of(&self, period: usize, end: usize) -> f64 {
        let is_extreme = |period: usize| period < end && self.values[period].abs() > self.limits[end - 1];
        let recurs = |season: usize| is_extreme(period + season) || period.checked_sub(season).is_some_and(is_extreme);
        let is_error = is_extreme(period) && !self.seasons.into_iter().filter(|season| *season > 1).any(recurs);
        if is_error { f64::NAN } else { self.values[period] }
    }

    /// Returns the value `lag` periods before a period. It is missing before the start of the series.
    pub fn lagged(&self, period: usize, lag: usize) -> f64 {
        period.checked_sub(lag).map_or(f64::NAN, |earlier| self.value_as_of(earlier, self.length()))
    }
}
