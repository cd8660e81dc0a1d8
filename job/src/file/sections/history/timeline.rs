//! The SQL of a history: rows and events in one timeline for each entity, and windows over it.

use crate::Table;
use crate::file::length::Length;

/// Columns of the timeline that are no one else's.
const TIME: &str = "__history_time";
const IS_ROW: &str = "__history_is_row";
const OWN: &str = "__history_";

/// Where a window over all that was before begins.
const UNBOUNDED: &str = "UNBOUNDED";

/// A stretch of time before a row.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Window {
    /// As it was written: the end of columns' names.
    pub(super) name: String,
    /// In SQL; `None`: all that was before.
    interval: Option<String>,
}

impl Window {
    pub(super) fn all() -> Self {
        Self { name: "all".into(), interval: None }
    }

    /// `30d`, `12h` …
    pub(super) fn length(text: &str) -> Option<Self> {
        Length::read(text).map(|length| Self { name: text.to_owned(), interval: Some(length.sql) })
    }
}

/// The view as it grows.
pub(super) struct Timeline {
    /// Columns that say whose rows and events these are.
    by: Vec<String>,
    /// Own columns of the timeline.
    own: Vec<String>,
    /// What is selected from it.
    selected: Vec<String>,
    /// The columns that come of it.
    pub(super) made: Vec<String>,
    /// Events of each table.
    pub(super) events: Vec<String>,
}

impl Timeline {
    pub(super) fn new(by: Vec<String>) -> Self {
        Self { by, own: Vec::new(), selected: Vec::new(), made: Vec::new(), events: Vec::new() }
    }

    /// The rows with all that is said of them.
    pub(super) fn sql(&self, rows: &Table, time: &str) -> String {
        let own: Vec<String> = std::iter::once(TIME.to_owned()).chain(self.own.iter().cloned()).collect();
        let branches: String = self.events.iter().map(|events| format!("\n    UNION ALL BY NAME\n    {events}")).collect();
        format!(
            "SELECT * EXCLUDE ({IS_ROW}) FROM (
  SELECT * EXCLUDE ({}),
    {}
  FROM (
    SELECT *, CAST({} AS TIMESTAMP) AS {TIME}, true AS {IS_ROW} FROM {}{branches}
  )
) WHERE {IS_ROW}",
            own.join(", "),
            self.selected.join(",\n    "),
            quoted(time),
            quoted(&rows.name),
        )
    }

    /// A window of the timeline. For a row of no time one of some length holds other such rows alone, and so no value.
    fn over(&self, function: &str, own: &str, from: &str, to: &str) -> String {
        let by: Vec<String> = self.by.iter().map(|name| quoted(name)).collect();
        let by = by.join(", ");
        format!("{function}({own}) OVER (PARTITION BY {by} ORDER BY {TIME} RANGE BETWEEN {from} PRECEDING AND {to})")
    }

    fn within(&self, function: &str, own: &str, window: &Window) -> String {
        let from = window.interval.as_ref().map_or(UNBOUNDED.to_owned(), |interval| format!("INTERVAL '{interval}'"));
        let found = self.over(function, own, &from, "CURRENT ROW");
        if function == "count" || window.interval.is_none() { timed(&found) } else { found }
    }

    fn select(&mut self, found: &str, name: &str) {
        self.selected.push(format!("{found} AS {}", quoted(name)));
        self.made.push(name.to_owned());
    }
}

/// The events of a table, and what is said of them.
pub(super) struct Events<'t> {
    timeline: &'t mut Timeline,
    table: &'t str,
    when: String,
    /// What the timeline takes from the table: an expression and its own column.
    taken: Vec<(String, String)>,
}

impl<'t> Events<'t> {
    pub(super) fn new(timeline: &'t mut Timeline, table: &'t str, time: &str) -> Self {
        Self { timeline, table, when: format!("CAST({} AS TIMESTAMP)", quoted(time)), taken: Vec::new() }
    }

    /// The own column of an expression; one that several functions read is there once.
    fn own(&mut self, taken: String) -> String {
        if let Some((_, own)) = self.taken.iter().find(|(known, _)| *known == taken) {
            return own.clone();
        }
        let own = format!("{OWN}{}", self.timeline.own.len());
        self.timeline.own.push(own.clone());
        self.taken.push((taken, own.clone()));
        own
    }

    pub(super) fn count(&mut self, window: &Window) {
        let own = self.own("true".to_owned());
        let found = self.timeline.within("count", &own, window);
        self.timeline.select(&found, &format!("{}_count_{}", self.table, window.name));
    }

    /// `name` is the function's in job files, `sql` that in SQL, `distinct` what stands before its argument.
    pub(super) fn of_column(&mut self, (name, sql, distinct): (&str, &str, &str), column: &str, window: &Window) {
        let own = self.own(quoted(column));
        let found = self.timeline.within(sql, &format!("{distinct}{own}"), window);
        self.timeline.select(&found, &format!("{}_{name}_{column}_{}", self.table, window.name));
    }

    /// The last value that is not null; of several at one time the largest.
    pub(super) fn last(&mut self, column: &str) {
        let value = quoted(column);
        let own = self.own(format!("CASE WHEN {value} IS NOT NULL THEN named_struct('at', {}, 'value', {value}) END", self.when));
        // The engine reads the field of a struct that CASE has made null as if it were not.
        let found = timed(&format!("({})['value']", self.timeline.over("max", &own, UNBOUNDED, "CURRENT ROW")));
        self.timeline.select(&found, &format!("{}_last_{column}", self.table));
    }

    /// Days since the last event.
    pub(super) fn since(&mut self) {
        let own = self.own(format!("CAST({} AS BIGINT)", self.when));
        let found = format!("(CAST({TIME} AS BIGINT) - {}) / 86400e9", self.timeline.within("max", &own, &Window::all()));
        self.timeline.select(&found, &format!("{}_days_since", self.table));
    }

    /// The value so long before the row, to the nanosecond; of several the largest.
    pub(super) fn lag(&mut self, column: &str, by: &Window) {
        let own = self.own(quoted(column));
        // An event stands a nanosecond behind its time.
        let at = format!("INTERVAL '{} -1 nanoseconds'", by.interval.as_deref().unwrap_or_default());
        let found = self.timeline.over("max", &own, &at, &format!("{at} PRECEDING"));
        self.timeline.select(&found, &format!("{}_lag_{column}_{}", self.table, by.name));
    }

    /// Adds the events to the timeline; `by` are their names of its columns. Those of nobody or of no time are left out.
    pub(super) fn add(self, by: &[String], time: &str, filter: Option<String>) {
        let keys = by.iter().zip(&self.timeline.by).map(|(own, name)| format!("{} AS {}", quoted(own), quoted(name)));
        let mut columns: Vec<String> = keys.collect();
        // Behind rows of the same time, so that no row sees itself or what happens as it is made.
        columns.push(format!("{} + INTERVAL '1 nanosecond' AS {TIME}", self.when));
        columns.push(format!("false AS {IS_ROW}"));
        columns.extend(self.taken.iter().map(|(taken, own)| format!("{taken} AS {own}")));
        let known = by.iter().map(String::as_str).chain([time]).map(|name| format!("{} IS NOT NULL", quoted(name)));
        let conditions: Vec<String> = known.chain(filter.map(|filter| format!("({filter})"))).collect();
        let events = format!("SELECT {} FROM {} WHERE {}", columns.join(", "), quoted(self.table), conditions.join(" AND "));
        self.timeline.events.push(events);
    }
}

/// What is found, for rows that have a time: the others know nothing.
fn timed(found: &str) -> String {
    format!("CASE WHEN {TIME} IS NOT NULL THEN {found} END")
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
