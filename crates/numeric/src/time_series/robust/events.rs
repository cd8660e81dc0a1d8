//! Event effects: holidays, rare values of known columns, and seasonal peaks.
//!
//! Each effect has one owner. The learner predicts an event that a series has not seen. Afterwards it belongs to the baseline,
//! which removes it before it fits the seasons, and the learner's correction is bounded. Without that bound, the learner would
//! add what it has learned from the first occurrence to a baseline that already contains it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::moments::{mean, ratio, square};
use super::neighbors::{LocalDeviations, Neighborhood};
use super::observations::{EventCalendar, SeriesObservations};
use super::peaks::find_peaks;

/// An event is rare up to this many occurrences. With more, the first one is a small part of the learner's examples.
const MAX_RARE_OCCURRENCES: usize = 5;
/// A column marks events if it has one value in this fraction of the periods, and leaves it for at most so many strides.
const MIN_USUAL_FRACTION: f64 = 0.75;
const MAX_EVENT_STRIDES: usize = 4;
/// An effect is 0 unless its squared t-statistic exceeds this value.
const MIN_SQUARED_T: f64 = 4.0;
/// The prominence from which a value counts towards a peak that many series share.
const MIN_SPIKE_PROMINENCE: f64 = 2.0;
/// Shorter cycles have no peaks.
const MIN_PEAK_CYCLE: usize = 12;
/// In a cycle below this length, such as 12 months, a peak weighs enough to make the season reliable once it has recurred.
const MIN_FINE_CYCLE: usize = 48;

/// The observed effect of one kind of event on a series.
#[derive(Default)]
struct EventEffect {
    occurrences: usize,
    effect: f64,
}

/// The events that one column marks by leaving its usual value. Values are identified by their bits.
struct EventColumn {
    /// The index in [`list_columns`].
    index: usize,
    usual: u64,
    events: BTreeMap<u64, EventEffect>,
    /// The occurrences of any other value, which has an effect through the regression if the column is a covariate.
    other_occurrences: usize,
}

/// The events in one period.
#[derive(Clone, Copy, Default)]
pub(super) struct PeriodEvents {
    /// Their effect beyond that of the covariates. It is a logarithm if the decomposition is multiplicative.
    pub effect: f64,
    /// Whether the series has had one of them before, but rarely.
    pub has_rare: bool,
    /// Whether one of them is new to the series.
    pub has_new: bool,
}

impl PeriodEvents {
    pub fn is_ordinary(self) -> bool {
        self.effect == 0.0 && !self.has_rare && !self.has_new
    }
}

/// The events of a window of a series.
#[derive(Default)]
pub(super) struct FittedEvents {
    columns: Vec<EventColumn>,
    /// The peaks by the phase of the cycle, and by the day of the year.
    peaks: [BTreeMap<usize, f64>; 2],
    noise: f64,
    /// The periods that stand out although nothing marks them, and whether they are above their neighbors.
    pub spikes: Vec<(usize, bool)>,
}

/// Returns the covariates, the labels and the holidays.
fn list_columns<'a>(series: &'a SeriesObservations, calendar: &'a EventCalendar) -> impl Iterator<Item = &'a Vec<f64>> {
    series.covariates.iter().chain(&calendar.labels).chain(Some(&calendar.holidays).filter(|codes| !codes.is_empty()))
}

/// Returns the fraction of an estimate that the non-negative garrote keeps.
fn find_trust(estimate: f64, variance: f64) -> f64 {
    ratio(square(estimate) - MIN_SQUARED_T * variance, square(estimate)).max(0.0)
}

/// Returns the value that more than half of the values have, or else any.
fn find_majority(values: &[u64]) -> u64 {
    let vote = |(leader, lead): (u64, usize), value: &u64| match lead {
        0 => (*value, 1),
        _ if *value == leader => (leader, lead + 1),
        _ => (leader, lead - 1),
    };
    values.iter().fold((0, 0), vote).0
}

impl EventColumn {
    /// Counts the events among the `codes` of the observed periods. Returns `None` if the column does not mark events.
    fn find(index: usize, codes: &[u64], is_covariate: bool, is_holidays: bool, stride: usize) -> Option<Self> {
        let usual = if is_holidays { 0 } else { find_majority(codes) };
        let runs = || codes.chunk_by(|left, right| left == right).filter(|run| run[0] != usual);
        let has_usual_value = runs().map(<[u64]>::len).sum::<usize>() as f64 <= (1.0 - MIN_USUAL_FRACTION) * codes.len() as f64;
        let is_brief = runs().all(|run| run.len() <= MAX_EVENT_STRIDES * stride);
        // The regression alone suits a covariate that changes often.
        let other_occurrences = if is_covariate { runs().count() } else { 0 };
        if !(is_holidays || (has_usual_value && is_brief && other_occurrences <= MAX_RARE_OCCURRENCES)) {
            return None;
        }
        let mut events: BTreeMap<u64, EventEffect> = BTreeMap::new();
        runs().for_each(|run| events.entry(run[0]).or_default().occurrences += 1);
        Some(Self { index, usual, events, other_occurrences })
    }

    /// Estimates the effects from the `codes` of all periods, and subtracts them.
    fn fit(&mut self, codes: &[f64], local: &mut LocalDeviations) {
        let mut indexes: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (index, code) in codes.iter().enumerate().filter(|(_, code)| code.to_bits() != self.usual) {
            indexes.entry(code.to_bits()).or_default().extend(Some(index).filter(|index| !local.deviation(*index).is_nan()));
        }
        for (code, indexes) in indexes {
            let Some(event) = self.events.get_mut(&code) else { continue };
            let estimate = mean(indexes.iter().map(|index| local.deviation(*index)));
            event.effect = estimate * find_trust(estimate, ratio(square(local.noise), indexes.len() as f64));
            indexes.into_iter().for_each(|index| local.values[index] -= event.effect);
        }
    }
}

impl FittedEvents {
    /// Fits the `values` of a window, which are free of the effects of the covariates.
    pub fn fit(
        series: &SeriesObservations,
        calendar: &EventCalendar,
        window: Range<usize>,
        values: Vec<f64>,
        is_logarithmic: bool,
        is_intermittent: bool,
    ) -> Self {
        let [short, long] = series.seasons;
        let stride = if long > 1 || short < MIN_PEAK_CYCLE { short } else { 1 };
        let all_codes: Vec<&[f64]> = list_columns(series, calendar).map(|codes| &codes[window.clone()]).collect();
        let mut fitted = Self::default();
        let mut is_marked = vec![false; values.len()];
        for (index, codes) in all_codes.iter().enumerate() {
            let observed = codes.iter().zip(&values).filter(|(_, value)| !value.is_nan());
            let observed: Vec<u64> = observed.map(|(code, _)| code.to_bits()).collect();
            let is_holidays = index == series.covariates.len() + calendar.labels.len();
            let Some(column) = EventColumn::find(index, &observed, index < series.covariates.len(), is_holidays, stride) else {
                continue;
            };
            is_marked.iter_mut().zip(*codes).for_each(|(is_marked, code)| *is_marked |= code.to_bits() != column.usual);
            fitted.columns.push(column);
        }

        let is_fine = calendar.cycle >= MIN_FINE_CYCLE;
        let has_peaks = !is_intermittent && calendar.cycle >= MIN_PEAK_CYCLE && (is_fine || values.len() < 2 * calendar.cycle);
        if fitted.columns.is_empty() && !has_peaks {
            return fitted;
        }
        // The median of five neighbors ignores a peak of three weeks.
        let count = if stride == 1 && is_fine { 5 } else { 3 };
        let neighborhood = Neighborhood { stride, count, is_intermittent };
        let mut local = LocalDeviations::new(values, &is_marked, neighborhood, is_logarithmic.then_some(1.0));
        fitted.noise = local.noise;
        fitted.columns.iter_mut().for_each(|column| column.fit(all_codes[column.index], &mut local));
        if has_peaks {
            let prominences = window.clone().map(|period| (period, local.prominence(period - window.start)));
            let spikes = prominences.filter(|(_, prominence)| prominence.abs() > MIN_SPIKE_PROMINENCE);
            fitted.spikes = spikes.map(|(period, prominence)| (period, prominence > 0.0)).collect();
            fitted.fit_peaks(calendar, window, &mut local);
        }
        fitted
    }

    fn fit_peaks(&mut self, calendar: &EventCalendar, window: Range<usize>, local: &mut LocalDeviations) {
        let is_shared: Vec<bool> = window.clone().map(|period| calendar.shared_peaks.binary_search(&period).is_ok()).collect();
        let phases: Vec<usize> = window.clone().map(|period| period % calendar.cycle).collect();
        self.peaks[0] = find_peaks(local, &phases, &is_shared);
        let Some(dates) = calendar.dates.get(window) else { return };

        // A peak of several days fits both calendars in part, so the one that explains more has the first choice.
        let positions = [phases.as_slice(), dates];
        self.peaks[1] = find_peaks(local, dates, &is_shared);
        let [by_phase, by_date] = [0, 1].map(|kind: usize| {
            let sizes = positions[kind].iter().enumerate().filter_map(|(index, at)| Some((index, self.peaks[kind].get(at)?)));
            let gains = sizes.map(|(index, size)| square(local.deviation(index)) - square(local.deviation(index) - size));
            gains.filter(|gain| !gain.is_nan()).sum::<f64>()
        });
        let [first, second] = if by_date > 1.01 * by_phase { [1, 0] } else { [0, 1] };
        for (value, position) in local.values.iter_mut().zip(positions[first]) {
            *value -= self.peaks[first].get(position).unwrap_or(&0.0);
        }
        self.peaks[second] = find_peaks(local, positions[second], &is_shared);
    }

    /// Returns the events of a period.
    pub fn at(&self, series: &SeriesObservations, period: usize) -> PeriodEvents {
        let mut events = PeriodEvents::default();
        let Some(calendar) = &series.calendar else { return events };
        for column in &self.columns {
            let code = list_columns(series, calendar).nth(column.index).map_or(column.usual, |codes| codes[period].to_bits());
            if code == column.usual {
                continue;
            }
            let event = column.events.get(&code);
            let occurrences = event.map_or(column.other_occurrences, |event| event.occurrences);
            events.effect += event.map_or(0.0, |event| event.effect);
            events.has_rare |= (1..=MAX_RARE_OCCURRENCES).contains(&occurrences);
            events.has_new |= occurrences == 0;
        }
        let positions = [Some(period % calendar.cycle), calendar.dates.get(period).copied()];
        for size in self.peaks.iter().zip(positions).filter_map(|(peaks, position)| peaks.get(&position?)) {
            events.effect += size;
            events.has_rare = true;
        }
        events
    }

    /// Returns how clearly the effect in one period differs from noise, from 0 to 1.
    pub fn measure_trust(&self, effect: f64) -> f64 {
        find_trust(effect, square(self.noise))
    }
}
