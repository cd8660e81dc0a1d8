//! Point-in-time features: the `point_in_time` section of a job, and the SQL view that computes it.
//!
//! The right SQL depends on the column types, which are unknown when the job file is read. The view is therefore stored
//! as generic SQL together with its [`HistorySpec`], and the planner generates it again for the actual types. A view without
//! a specification, such as that of an older model, is planned unchanged.

mod calendar;
mod columns;
mod timeline;

use arrow_schema::DataType;
use serde::{Deserialize, Serialize};
use sheaf_errors::JobError;
use sheaf_table_spec::duration::JobDuration;
use sheaf_table_spec::sql_dialect::{quote_identifier, quote_literal};
use sheaf_table_spec::time_zone::TimeZoneSpec;
use sheaf_table_spec::{SqlDialect, TableSpec};

use crate::stored_form::{join_history, split_marker};

/// The name of the section in job files and messages.
pub const SECTION: &str = "point_in_time";

/// The name of the section's view, which stored models refer to. It is also the deprecated name of the section. The key
/// paths of errors use it, so that older clients can locate them.
pub const NAME: &str = "history";

/// The helper column of the view that is true for rows and false for events.
pub const IS_ROW: &str = "__history_is_row";

/// The contents of a `point_in_time` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistorySpec {
    /// The table whose rows get the features.
    pub rows: TimedTable,
    /// The time zone in which days begin; UTC if absent.
    #[serde(rename = "zone")]
    pub time_zone: Option<String>,
    /// The tables of events.
    pub sources: Vec<EventSource>,
}

/// A table with its time column and its entity keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimedTable {
    /// The name of the table.
    pub name: String,
    /// The time column.
    pub time: String,
    /// The columns that identify the entity.
    #[serde(rename = "by")]
    pub entity_keys: Vec<String>,
}

/// A table of events, and the features that are computed from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventSource {
    /// The table.
    pub table: TimedTable,
    /// The columns of the rows that the table's keys match, unless they are those of the section.
    #[serde(rename = "for", default, skip_serializing_if = "Vec::is_empty")]
    pub row_keys: Vec<String>,
    /// The name of the table in the filter and in the names of the features, if the events are read from a copy of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
    /// A SQL predicate that selects the events.
    pub filter: Option<String>,
    /// The features, in the order of their columns.
    pub features: Vec<EventFeature>,
}

/// One column of the view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventFeature {
    /// The number of events in a window.
    Count(LookbackWindow),
    /// An aggregate of a column over a window.
    Aggregate {
        /// The name of the function in job files.
        function: String,
        /// The column.
        column: String,
        /// The window.
        window: LookbackWindow,
    },
    /// The latest value of a column that is not null.
    Last(String),
    /// The days since the latest event.
    #[serde(rename = "since")]
    DaysSince,
    /// The value of a column at an exact earlier time.
    Lag {
        /// The column.
        column: String,
        /// The duration before the row.
        by: LookbackWindow,
    },
}

/// A duration before a row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookbackWindow {
    /// The duration as written in the job file. It is the suffix of the column names.
    name: String,
    /// The duration as a SQL interval and in seconds; `None` for the unbounded window, which job files call `all`.
    length: Option<(String, u64)>,
}

impl LookbackWindow {
    /// Returns the window over all earlier events.
    pub fn unbounded() -> Self {
        Self { name: "all".into(), length: None }
    }

    /// Parses a duration such as `30d` or `12h`.
    pub fn parse(text: &str) -> Option<Self> {
        JobDuration::parse(text).map(|length| Self { name: text.to_owned(), length: Some((length.sql, length.seconds)) })
    }

    /// Returns the number of calendar days, if the duration was written in days or weeks.
    fn calendar_days(&self) -> Option<u32> {
        self.length.as_ref()?.0.strip_suffix(" days")?.parse().ok()
    }
}

impl EventSource {
    fn label(&self) -> &str {
        self.alias.as_ref().unwrap_or(&self.table.name)
    }

    fn matched_keys<'a>(&'a self, rows: &'a TimedTable) -> &'a [String] {
        if self.row_keys.is_empty() { &rows.entity_keys } else { &self.row_keys }
    }
}

impl EventFeature {
    fn column_name(&self, table: &str) -> String {
        match self {
            Self::Count(window) => format!("{table}_count_{}", window.name),
            Self::Aggregate { function, column, window } => format!("{table}_{function}_{column}_{}", window.name),
            Self::Last(column) => format!("{table}_last_{column}"),
            Self::DaysSince => format!("{table}_days_since"),
            Self::Lag { column, by } => format!("{table}_lag_{column}_{}", by.name),
        }
    }

    fn lookback(&self) -> Option<&LookbackWindow> {
        match self {
            Self::Count(window) | Self::Aggregate { window, .. } | Self::Lag { by: window, .. } => Some(window),
            Self::Last(_) | Self::DaysSince => None,
        }
    }
}

/// A callback that returns the type of a column, given the table name and the column name, or `None` if it is unknown.
pub type ColumnTypes<'a> = &'a dyn Fn(&str, &str) -> Option<DataType>;

/// A callback that returns the minimum and maximum of each row group of a timestamp column, in seconds since 1970,
/// given the table name and the column name. The result is empty if they are unknown.
pub type TimeBounds<'a> = &'a dyn Fn(&str, &str) -> Vec<i64>;

/// The view's SQL for known column types.
pub struct HistoryQuery {
    /// The query.
    pub sql: String,
    /// Warnings, each prefixed with its key path in the job file.
    pub warnings: Vec<String>,
}

impl HistorySpec {
    /// Returns the view that a job stores.
    pub fn to_view(&self) -> Result<TableSpec, JobError> {
        let spec = serde_json::to_string(self).map_err(|e| JobError::at(NAME, e.to_string()))?;
        let generic_sql = self.to_sql(&|_, _| None)?.sql;
        let names = self.sources.iter().flat_map(|source| source.features.iter().map(|f| f.column_name(source.label())));
        Ok(TableSpec { generated_columns: names.collect(), ..TableSpec::view(NAME, join_history(&spec, &generic_sql)) })
    }

    /// Reads the section of a stored view.
    pub(crate) fn from_json(json: &str) -> Result<Self, JobError> {
        serde_json::from_str(json).map_err(|e| {
            JobError::at(NAME, format!("cannot read the stored `{SECTION}` section: {e}"))
                .hint("use the version of Sheaf that stored it, or a newer one")
        })
    }

    /// Returns the filters that are in Spark's dialect, each with the name of its table. They must be translated before
    /// the view is planned.
    pub fn spark_filters(&mut self) -> Vec<(&str, &mut String)> {
        let filters = self.sources.iter_mut().filter_map(|source| Some((source.table.name.as_str(), source.filter.as_mut()?)));
        filters.filter(|(_, filter)| split_marker(filter).0 == SqlDialect::Spark).collect()
    }

    /// Generates the view's SQL for the given column types.
    ///
    /// # Errors
    /// The time zone is unknown, or the keys of rows and events cannot be compared.
    pub fn to_sql(&self, types: ColumnTypes<'_>) -> Result<HistoryQuery, JobError> {
        let sql = timeline::generate_sql(self, types)?;
        Ok(HistoryQuery { sql, warnings: columns::type_warnings(self, types) })
    }

    /// Returns the warnings that follow from the metadata of files: about time zones, and about dates stored as
    /// timestamps.
    ///
    /// `stored_types` returns the types in the files; SQL sees every timestamp in UTC.
    pub fn file_warnings(&self, stored_types: ColumnTypes<'_>, bounds: TimeBounds<'_>) -> Vec<String> {
        calendar::stored_zone_warning(self, stored_types)
            .into_iter()
            .chain(calendar::midnight_warnings(self, stored_types, bounds))
            .collect()
    }

    /// Returns the time up to which events are needed to compute the rows dated `date`. Both are in nanoseconds
    /// since 1970.
    ///
    /// `date` is the midnight in UTC, which dates are cast to. In a time zone west of Greenwich, the result is the
    /// later local midnight. It is never before `date`.
    pub fn find_cutoff(&self, date: i64) -> i64 {
        const SECOND_NS: i64 = 1_000_000_000;
        let Some(zone) = self.time_zone.as_deref().and_then(TimeZoneSpec::parse) else { return date };
        // The clocks may change between the two midnights.
        let offsets = [0, calendar::DAY_SECONDS].map(|seconds_later| zone.utc_offset(date.div_euclid(SECOND_NS) + seconds_later));
        // Only a negative UTC offset delays the cutoff. Use the more negative of the two.
        date.saturating_sub(i64::from(offsets[0].min(offsets[1]).min(0)) * SECOND_NS)
    }

    /// Returns the table of rows, followed by the tables of events.
    fn tables(&self) -> impl Iterator<Item = &TimedTable> {
        std::iter::once(&self.rows).chain(self.sources.iter().map(|source| &source.table))
    }
}

/// Returns the SQL that reads a time column of any type, and fails on numbers that cannot be seconds since 1970.
pub fn checked_time_sql(table: &str, column: &str) -> String {
    format!("history_seconds({}, {})", quote_identifier(column), label_column(table, column))
}

/// Returns the name of a column for error messages, as a SQL string.
fn label_column(table: &str, column: &str) -> String {
    quote_literal(&format!("column `{column}` of `{table}`"))
}
