//! Generated features: the aggregates of a related table, as `point_in_time` settings or as a view with `GROUP BY`.

use std::collections::BTreeMap;

use sheaf_job_spec::column_analysis::{ColumnKind, classify, is_integer, is_named_like_id, is_string};
use sheaf_learn_statistics::profile::{ColumnProfile, ProfileValue};
use sheaf_table_spec::{quote_identifier, quote_literal};

use super::joins::{JoinedColumn, JoinedTable, RelatedTable};
use super::tables::summarize_days;
use super::yaml::yaml_names;

/// The windows to choose from, with their lengths in days.
const WINDOWS: [(&str, f64); 7] =
    [("1h", 1.0 / 24.0), ("6h", 0.25), ("1d", 1.0), ("7d", 7.0), ("30d", 30.0), ("90d", 90.0), ("365d", 365.0)];
/// The number of a category's most frequent values that are counted.
const COUNTED_VALUES: usize = 12;
/// The columns of random numbers that are ranked with the candidates. Each is constant for an entity, or not.
pub(super) const PROBES: [(&str, bool); 4] =
    [("__probe_0", true), ("__probe_1", true), ("__probe_2", false), ("__probe_3", false)];
/// The features of an aggregate must have this many times the mean gain of the probes, on average.
const MIN_GAIN_RATIO: f64 = 1.5;
/// The name of the time column of a view of events.
pub(super) const EVENT_TIME: &str = "known_at";

/// An aggregate, which gives a feature for each window.
#[derive(Clone)]
struct Aggregate {
    /// The function's name in `point_in_time`.
    function: &'static str,
    column: Option<JoinedColumn>,
    /// The value of the column whose rows are counted.
    value: Option<String>,
}

/// A related table with its aggregates.
pub(super) struct FeatureSource<'a> {
    table: RelatedTable<'a>,
    /// The windows, or none if the table or the rows have no time.
    windows: Vec<&'static str>,
    aggregates: Vec<Aggregate>,
}

/// Returns the three longest windows that fit three times into the events' period, and all history.
fn choose_windows(time: &JoinedColumn, has_dates: bool) -> Vec<&'static str> {
    let span = summarize_days(&time.profile).map_or(0.0, |[min, _, max]| max - min);
    let shortest = if has_dates { 1.0 } else { 0.0 };
    let fitting: Vec<&str> =
        WINDOWS.iter().filter(|(_, days)| (shortest..=span / 3.0).contains(days)).map(|(name, _)| *name).collect();
    [&fitting[fitting.len().saturating_sub(3)..], &["all"]].concat()
}

fn list_names(columns: &[JoinedColumn]) -> Vec<&String> {
    columns.iter().map(|column| &column.profile.name).collect()
}

fn is_date(time: &JoinedColumn) -> bool {
    time.profile.data_type == "date"
}

/// Returns whether a column has calendar years, whose aggregates only say what time it is.
fn is_year(column: &ColumnProfile) -> bool {
    let range = column.numbers.as_ref().and_then(|numbers| numbers.min.zip(numbers.max));
    is_integer(column) && range.is_some_and(|(min, max)| min >= 1800.0 && max <= 2200.0)
}

impl<'a> FeatureSource<'a> {
    /// Lists the candidates, the most promising first, until there are `budget` features.
    pub(super) fn new(table: RelatedTable<'a>, row_time: Option<&JoinedColumn>, budget: usize) -> Self {
        let (time, has_dates) = (table.rows.times.last().filter(|_| row_time.is_some()), table.rows.times.iter().any(is_date));
        let windows = time.map(|time| choose_windows(time, has_dates)).unwrap_or_default();
        let is_timed = !windows.is_empty();
        // A category without a value in the training rows is an error.
        let find_days = |time: Option<&JoinedColumn>| summarize_days(&time?.profile);
        let starts_early =
            find_days(table.rows.times.last()).zip(find_days(row_time)).is_some_and(|(own, rows)| own[0] < rows[1]);
        let mut aggregates = vec![Aggregate { function: "count", column: None, value: None }];
        aggregates.extend(is_timed.then_some(Aggregate { function: "since", column: None, value: None }));
        for function in ["mean", "last", "sum", "max", "min", "distinct", "count"] {
            for column in table.rows.columns.iter().filter(|column| !list_names(&table.key).contains(&&column.profile.name)) {
                let profile = &column.profile;
                let kind = classify(profile);
                let is_code = is_named_like_id(&profile.name);
                let is_quantity = kind == ColumnKind::Number && !is_code && !is_year(profile);
                let aggregate = Aggregate { function, column: Some(column.clone()), value: None };
                let suits = match function {
                    "last" => {
                        is_timed
                            && (is_quantity
                                || (kind == ColumnKind::Category
                                    && !is_code
                                    && starts_early
                                    && 2 * profile.missing < profile.rows))
                    }
                    "distinct" => kind == ColumnKind::Category || (kind == ColumnKind::Number && is_code),
                    "count" => false,
                    _ => is_quantity && profile.data_type != "bool",
                };
                aggregates.extend(suits.then(|| aggregate.clone()));
                if function == "count" && !is_timed && is_string(profile) && kind == ColumnKind::Category {
                    for frequent in profile.top.iter().take(COUNTED_VALUES) {
                        let ProfileValue::Text(text) = &frequent.value else { continue };
                        aggregates
                            .push(Aggregate { value: Some(String::from_utf8_lossy(&text.0).into_owned()), ..aggregate.clone() });
                    }
                }
            }
        }
        let mut source = Self { table, windows, aggregates: Vec::new() };
        let mut features = 0;
        for aggregate in aggregates {
            features += source.list_features(&aggregate).len();
            source.aggregates.extend((features <= budget || aggregate.column.is_none()).then_some(aggregate));
        }
        source
    }

    /// Returns whether the features come from `point_in_time`.
    pub(super) fn is_timed(&self) -> bool {
        !self.windows.is_empty()
    }

    pub(super) fn row_key(&self) -> &[JoinedColumn] {
        &self.table.row_key
    }

    /// Returns the names of the rows' key columns, as a YAML value.
    pub(super) fn format_row_key(&self) -> String {
        yaml_names(list_names(self.row_key()))
    }

    /// Returns the columns that the aggregates read, besides the key and the time.
    fn list_columns(&self) -> Vec<JoinedColumn> {
        let is_read = |column: &&JoinedColumn| {
            self.aggregates
                .iter()
                .filter_map(|aggregate| aggregate.column.as_ref())
                .any(|read| read.profile.name == column.profile.name)
        };
        self.table.rows.columns.iter().filter(is_read).cloned().collect()
    }

    /// Returns the table with only the joins that the aggregates need.
    pub(super) fn needed_rows(&self) -> JoinedTable<'a> {
        let mut rows = self.table.rows.clone();
        rows.retain_joins(&[self.list_columns(), rows.times.clone()].concat());
        rows
    }

    fn subject(&self) -> &str {
        self.table.rows.tables[self.table.subject].name()
    }

    /// Returns the name of the table or view that the features are read from.
    pub(super) fn name(&self) -> String {
        let mut name = self.subject().to_owned();
        let needs_view = !self.is_timed() || self.needed_rows().list_tables().len() > 1;
        while needs_view && self.table.rows.tables.iter().any(|table| table.name() == name) {
            name.push_str(if self.is_timed() { "_events" } else { "_totals" });
        }
        name
    }

    fn list_features(&self, aggregate: &Aggregate) -> Vec<String> {
        let table = if self.is_timed() { self.name() } else { self.subject().to_owned() };
        let function = if aggregate.function == "since" { "days_since" } else { aggregate.function };
        let details = aggregate.column.iter().map(|column| &column.profile.name).chain(&aggregate.value);
        let name = details.fold(format!("{table}_{function}"), |name, detail| format!("{name}_{detail}"));
        match self.is_timed() && !["since", "last"].contains(&aggregate.function) {
            true => self.windows.iter().map(|window| format!("{name}_{window}")).collect(),
            false => vec![name],
        }
    }

    /// Returns the number of features.
    pub(super) fn count_features(&self) -> usize {
        self.aggregates.iter().map(|aggregate| self.list_features(aggregate).len()).sum()
    }

    /// Returns the select list and the other lines of the view, if the features need one.
    pub(super) fn to_view(&self) -> Option<(Vec<String>, Vec<String>)> {
        let rows = self.needed_rows();
        let mut items: Vec<String> = self.table.key.iter().map(|column| rows.select(column)).collect();
        let mut lines = rows.list_from_lines();
        if self.is_timed() {
            // A date is known at the end of its day, but would be converted to its start.
            let convert = |time: &JoinedColumn| match rows.times.iter().any(is_date) && !is_date(time) {
                true => format!("CAST({} AS DATE)", rows.qualify(time)),
                false => rows.qualify(time),
            };
            let times: Vec<String> = rows.times.iter().map(convert).collect();
            let time = if let [only] = &times[..] { only.clone() } else { format!("greatest({})", times.join(", ")) };
            // `greatest` skips nulls.
            let present: Vec<String> = rows.times.iter().map(|time| format!("{} IS NOT NULL", rows.qualify(time))).collect();
            lines.extend((present.len() > 1).then(|| format!("WHERE {}", present.join(" AND "))));
            items.push(format!("{time} AS {EVENT_TIME}"));
            items.extend(self.list_columns().iter().map(|column| rows.select(column)));
            return (lines.len() > 1).then_some((items, lines));
        }
        for aggregate in &self.aggregates {
            let argument = aggregate.column.as_ref().map_or("*".to_owned(), |column| rows.qualify(column));
            let call = match (aggregate.function, &aggregate.value) {
                (_, Some(value)) => format!("count(*) FILTER (WHERE {argument} = {})", quote_literal(value)),
                ("distinct", _) => format!("count(DISTINCT {argument})"),
                ("mean", _) => format!("avg({argument})"),
                (function, _) => format!("{function}({argument})"),
            };
            items.push(format!("{call} AS {}", quote_identifier(&self.list_features(aggregate).concat())));
        }
        let key: Vec<String> = self.table.key.iter().map(|column| rows.qualify(column)).collect();
        lines.push(format!("GROUP BY {}", key.join(", ")));
        Some((items, lines))
    }

    /// Returns the select item and the join that add the view with `GROUP BY` to the rows.
    pub(super) fn to_join(&self, rows: &JoinedTable<'_>) -> (String, String) {
        let name = quote_identifier(&self.name());
        let key: Vec<String> = self.table.key.iter().map(|column| quote_identifier(&column.profile.name)).collect();
        let conditions: Vec<String> =
            self.row_key().iter().zip(&key).map(|(left, right)| format!("{} = {name}.{right}", rows.qualify(left))).collect();
        (format!("{name}.* EXCLUDE ({})", key.join(", ")), format!("LEFT JOIN {name} ON {}", conditions.join(" AND ")))
    }

    /// Returns the lines of the table's entry in `point_in_time`, whose own key is `by`.
    pub(super) fn list_settings(&self, by: &str) -> Vec<String> {
        let (row_key, key) = (self.format_row_key(), yaml_names(list_names(&self.table.key)));
        let mut lines = Vec::from_iter((row_key != by).then(|| format!("for: {row_key}")));
        lines.extend((key != row_key).then(|| format!("by: {key}")));
        lines.push(format!("windows: {}", yaml_names(&self.windows)));
        for same in self.aggregates.chunk_by(|a, b| a.function == b.function) {
            let columns: Vec<&String> =
                same.iter().filter_map(|aggregate| Some(&aggregate.column.as_ref()?.profile.name)).collect();
            lines.push(format!(
                "{}: {}",
                same[0].function,
                if columns.is_empty() { "true".to_owned() } else { yaml_names(columns) }
            ));
        }
        lines
    }
}

/// Keeps the aggregates with the largest gain, up to `budget` features.
pub(super) fn keep_best(sources: &mut Vec<FeatureSource<'_>>, gains: &BTreeMap<String, f64>, budget: usize) {
    let mut ranking = Vec::new();
    for (source_index, source) in sources.iter().enumerate() {
        for (index, aggregate) in source.aggregates.iter().enumerate() {
            let features = source.list_features(aggregate);
            ranking.push((
                features.iter().filter_map(|name| gains.get(name)).sum::<f64>(),
                features.len(),
                (source_index, index),
            ));
        }
    }
    ranking.sort_by(|a, b| b.0.total_cmp(&a.0));

    let min_gain = MIN_GAIN_RATIO * PROBES.iter().filter_map(|(name, _)| gains.get(*name)).sum::<f64>() / PROBES.len() as f64;
    let mut remaining = budget;
    ranking.retain(|(gain, features, _)| {
        *gain > min_gain * *features as f64 && remaining.checked_sub(*features).inspect(|rest| remaining = *rest).is_some()
    });
    for (source_index, source) in sources.iter_mut().enumerate() {
        let mut indexes = 0..;
        source
            .aggregates
            .retain(|_| indexes.next().is_some_and(|index| ranking.iter().any(|kept| kept.2 == (source_index, index))));
    }
    sources.retain(|source| !source.aggregates.is_empty());
}
