//! SQL generation for point-in-time features: merges rows and events into one timeline per entity, and applies window
//! functions to it.
//!
//! The *rows* are the table that gets the features, and the *events* are the tables that they are computed from. An
//! event is placed one nanosecond after its time, so that no row sees itself or a simultaneous event. Events that have
//! only a date are ordered by a second column, the calendar day, so that no row sees the events of its own day either.
//! The column that orders a window, [`TIME`] or [`DAY`], is called its *axis*.

use sheaf_errors::JobError;
use sheaf_table_spec::SqlDialect;
use sheaf_table_spec::sql_dialect::{quote_identifier, quote_literal};
use sheaf_table_spec::time_zone::TimeZoneSpec;

use super::calendar::WeeklyOffsets;
use super::columns::ColumnReader;
use super::{ColumnTypes, EventFeature, EventSource, HistorySpec, IS_ROW, LookbackWindow, NAME, TimedTable};
use crate::stored_form::split_marker;

/// Helper column that orders the timeline by timestamp.
const TIME: &str = "__history_time";
/// Helper column that orders the timeline by calendar day.
const DAY: &str = "__history_day";
/// Prefix of the numbered helper columns that hold the arguments of window functions.
const ARGUMENT_PREFIX: &str = "__history_";

/// Generates the view's SQL. Each kind of entity has its own timeline, whose rows are the result of the previous one.
pub(super) fn generate_sql(spec: &HistorySpec, types: ColumnTypes<'_>) -> Result<String, JobError> {
    let mut sql = None;
    let mut remaining = spec.sources.clone();
    loop {
        let keys = remaining.first().map_or(&spec.rows.entity_keys[..], |source| source.matched_keys(&spec.rows)).to_vec();
        let sources = remaining.extract_if(.., |source| source.matched_keys(&spec.rows) == keys).collect();
        let part = HistorySpec {
            rows: TimedTable { entity_keys: keys, ..spec.rows.clone() },
            sources,
            time_zone: spec.time_zone.clone(),
        };
        let rows = sql.map_or_else(|| quote_identifier(&spec.rows.name), |earlier| format!("({earlier})"));
        let timeline = generate_timeline(&part, &rows, types)?;
        if remaining.is_empty() {
            return Ok(timeline);
        }
        sql = Some(timeline);
    }
}

fn generate_timeline(spec: &HistorySpec, rows_sql: &str, types: ColumnTypes<'_>) -> Result<String, JobError> {
    let zone_name = spec.time_zone.as_deref().unwrap_or("UTC");
    let zone = TimeZoneSpec::parse(zone_name).ok_or_else(|| JobError::at(NAME, format!("unknown time zone `{zone_name}`")))?;
    let mut timeline = Timeline {
        rows: ColumnReader { table: &spec.rows, types },
        zone: quote_literal(zone_name),
        offsets: (zone_name != "UTC").then(|| WeeklyOffsets::from_zone(zone)),
        arguments: Vec::new(),
        features: Vec::new(),
        branches: String::new(),
        uses_days: false,
    };
    let time = timeline.rows.time_sql(/* is_event_table */ false);
    for source in &spec.sources {
        timeline.add_source(source)?;
    }
    let Timeline { rows, zone, offsets, arguments, features, branches, uses_days } = timeline;
    // Compute each row's position on both axes. The instant of a date is its midnight in the time zone.
    let (instant, day) = match rows.has_dates() {
        true if offsets.is_some() => (format!("history_midnight({time}, {zone})"), time),
        true => (time.clone(), time),
        false => (time.clone(), format!("history_day({time}, {zone})")),
    };
    let (mut helper_columns, mut ordering_columns) = (vec![TIME.to_owned()], format!("{instant} AS {TIME}"));
    if uses_days {
        helper_columns.push(DAY.to_owned());
        ordering_columns.push_str(&format!(", {day} AS {DAY}"));
    }
    helper_columns.extend(arguments);
    Ok(format!(
        "SELECT * EXCLUDE ({IS_ROW}) FROM (
  SELECT * EXCLUDE ({}),
    {}
  FROM (
    SELECT *, {ordering_columns}, true AS {IS_ROW} FROM {rows_sql}{branches}
  )
) WHERE {IS_ROW}",
        helper_columns.join(", "),
        features.join(",\n    "),
    ))
}

/// A builder for the parts of the query.
struct Timeline<'a> {
    rows: ColumnReader<'a>,
    /// The name of the time zone, as a SQL string.
    zone: String,
    /// The UTC offsets of the time zone; `None` for UTC.
    offsets: Option<WeeklyOffsets>,
    /// The helper columns that window functions read.
    arguments: Vec<String>,
    /// The select list of the features.
    features: Vec<String>,
    /// The SQL of one `UNION ALL` branch for each table of events.
    branches: String,
    /// True if any window is ordered by [`DAY`].
    uses_days: bool,
}

impl Timeline<'_> {
    /// Adds a table's events and their features. Events without a key or a time are left out.
    fn add_source(&mut self, source: &EventSource) -> Result<(), JobError> {
        let events = ColumnReader { table: &source.table, types: self.rows.types };
        // If the rows are dates in UTC as well, the two axes are the same, and one sort serves both.
        let by_day = events.has_dates() && (self.offsets.is_some() || !self.rows.has_dates());
        self.uses_days |= by_day;
        let (axis, time) = (if by_day { DAY } else { TIME }, events.time_sql(/* is_event_table */ true));

        let (mut columns, mut predicates) = (Vec::new(), Vec::new());
        for (column, rows_column) in source.table.entity_keys.iter().zip(&self.rows.table.entity_keys) {
            let key = events.key_sql(column, &self.rows, rows_column)?;
            columns.push(format!("{key} AS {}", quote_identifier(rows_column)));
            predicates.push(format!("{key} IS NOT NULL"));
        }
        columns.push(format!("{time} + INTERVAL '1 nanosecond' AS {axis}"));
        columns.push(format!("false AS {IS_ROW}"));
        predicates.push(format!("{} IS NOT NULL", events.value_sql(&source.table.time)));
        predicates.extend(source.filter.as_ref().map(|filter| match split_marker(filter) {
            (SqlDialect::Sheaf, _) => format!("({filter})"),
            // Until the planner has translated the filter, a true condition holds its text.
            (SqlDialect::Spark, _) => format!("{} IS NOT NULL", quote_literal(filter)),
        }));

        // Features with the same argument share a helper column.
        let (first_argument_index, mut expressions) = (self.arguments.len(), Vec::new());
        for feature in &source.features {
            let expression = argument_of(feature, &events, &time);
            let index = expressions.iter().position(|existing| *existing == expression).unwrap_or(expressions.len());
            let argument = format!("{ARGUMENT_PREFIX}{}", first_argument_index + index);
            if index == expressions.len() {
                columns.push(format!("{expression} AS {argument}"));
                self.arguments.push(argument.clone());
                expressions.push(expression);
            }
            let value = self.feature_sql(feature, &argument, axis);
            self.features.push(format!("{value} AS {}", quote_identifier(&feature.column_name(source.label()))));
        }
        let (columns, table, predicates) = (columns.join(", "), quote_identifier(&source.table.name), predicates.join(" AND "));
        let alias = source.alias.as_ref().map(|alias| format!(" AS {}", quote_identifier(alias))).unwrap_or_default();
        self.branches.push_str(&format!("\n    UNION ALL BY NAME\n    SELECT {columns} FROM {table}{alias} WHERE {predicates}"));
        Ok(())
    }

    /// Returns the expression of a feature over its helper column.
    fn feature_sql(&self, feature: &EventFeature, argument: &str, axis: &str) -> String {
        match feature {
            EventFeature::Count(window) => self.aggregate("count", argument, window, axis),
            EventFeature::Aggregate { function, window, .. } => match function.as_str() {
                "distinct" => self.aggregate("count", &format!("DISTINCT {argument}"), window, axis),
                "mean" => self.aggregate("avg", argument, window, axis),
                other => self.aggregate(other, argument, window, axis),
            },
            // The CASE goes around the field access: DataFusion reads the field of a null struct as if it were not null.
            EventFeature::Last(_) => {
                null_without_time(&format!("({})['value']", self.window_call("max", argument, axis, "UNBOUNDED", "CURRENT ROW")))
            }
            EventFeature::DaysSince => {
                // Convert nanoseconds to days.
                format!(
                    "(CAST({axis} AS BIGINT) - {}) / 86400e9",
                    self.aggregate("max", argument, &LookbackWindow::unbounded(), axis)
                )
            }
            EventFeature::Lag { by, .. } => self.calendar_aware_window(by, axis, |interval| {
                // Events are placed one nanosecond late, so the single-instant frame is one nanosecond closer than the
                // lag.
                let frame_offset = format!("INTERVAL '{interval} -1 nanoseconds'");
                self.window_call("max", argument, axis, &frame_offset, &format!("{frame_offset} PRECEDING"))
            }),
        }
    }

    /// Returns the SQL of an aggregate function over a lookback window.
    fn aggregate(&self, function: &str, argument: &str, window: &LookbackWindow, axis: &str) -> String {
        if window.length.is_none() {
            return null_without_time(&self.window_call(function, argument, axis, "UNBOUNDED", "CURRENT ROW"));
        }
        let value = self.calendar_aware_window(window, axis, |interval| {
            self.window_call(function, argument, axis, &format!("INTERVAL '{interval}'"), "CURRENT ROW")
        });
        // The bounded frame of a row without a time holds no event, so only a count has to be made null.
        if function == "count" { null_without_time(&value) } else { value }
    }

    /// Returns the SQL that `window_sql` builds for the duration of a lookback.
    ///
    /// A frame has a fixed length, but calendar days do not. So there is a frame for each length that they can have in
    /// the time zone, and every row picks its own. Ordering by local time instead would show later events to a row in
    /// the hour that is repeated in the fall.
    fn calendar_aware_window(&self, lookback: &LookbackWindow, axis: &str, window_sql: impl Fn(&str) -> String) -> String {
        let interval = lookback.length.as_ref().map_or("", |(interval, _)| interval.as_str());
        let calendar = self.offsets.as_ref().filter(|_| axis == TIME).zip(lookback.calendar_days());
        let Some((offsets, days)) = calendar else { return window_sql(interval) };
        let case = |shift: i32| format!(" WHEN {shift} THEN {}", window_sql(&format!("{interval} {} seconds", -shift)));
        let cases: String = offsets.possible_shifts(days).into_iter().map(case).collect();
        if cases.is_empty() {
            return window_sql(interval);
        }
        format!("CASE history_shift({TIME}, {}, {days}){cases} ELSE {} END", self.zone, window_sql(interval))
    }

    /// Returns a window function call over the entity's timeline, with the frame `from PRECEDING` to `to`.
    fn window_call(&self, function: &str, argument: &str, axis: &str, from: &str, to: &str) -> String {
        let keys = self.rows.table.entity_keys.iter().map(|name| quote_identifier(name)).collect::<Vec<_>>().join(", ");
        format!("{function}({argument}) OVER (PARTITION BY {keys} ORDER BY {axis} RANGE BETWEEN {from} PRECEDING AND {to})")
    }
}

/// Returns the per-event expression that a feature aggregates.
fn argument_of(feature: &EventFeature, events: &ColumnReader<'_>, time: &str) -> String {
    match feature {
        EventFeature::Count(_) => "true".to_owned(),
        EventFeature::Aggregate { column, .. } | EventFeature::Lag { column, .. } => events.value_sql(column),
        // The maximum of these structs is the latest value, and the largest of simultaneous ones.
        EventFeature::Last(column) => {
            let value = events.value_sql(column);
            format!("CASE WHEN {value} IS NOT NULL THEN named_struct('at', {time}, 'value', {value}) END")
        }
        EventFeature::DaysSince => format!("CAST({time} AS BIGINT)"),
    }
}

/// Wraps a SQL expression so that it is null for a row whose time is null.
fn null_without_time(value: &str) -> String {
    format!("CASE WHEN {TIME} IS NOT NULL THEN {value} END")
}
