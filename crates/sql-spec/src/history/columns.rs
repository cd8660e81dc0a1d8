//! Type-dependent SQL expressions that read the times, keys and values of point-in-time features.
//!
//! The *rows* are the table that gets the features, and the *events* are the tables that they are computed from. The
//! `history_*` functions in the generated SQL are Sheaf's own; they take a column label for their error messages.
//!
//! A column of unknown type is read unchanged, so that the SQL planner reports it if it does not exist.

use arrow_schema::DataType;
use sheaf_errors::JobError;
use sheaf_table_spec::sql_dialect::quote_identifier;

use super::calendar::{DAY_SECONDS, describe_same_day_leak, has_calendar_lag};
use super::{ColumnTypes, EventFeature, HistorySpec, NAME, SECTION, TimedTable, label_column};

/// Generates the SQL expressions that read the columns of one table.
pub(super) struct ColumnReader<'a> {
    pub(super) table: &'a TimedTable,
    pub(super) types: ColumnTypes<'a>,
}

impl ColumnReader<'_> {
    fn type_of(&self, column: &str) -> Option<DataType> {
        (self.types)(&self.table.name, column).filter(|data_type| !data_type.is_null())
    }

    /// Returns the column's label for error messages, as a SQL string.
    fn label(&self, column: &str) -> String {
        label_column(&self.table.name, column)
    }

    /// Returns whether the time column holds dates instead of timestamps.
    pub(super) fn has_dates(&self) -> bool {
        matches!(self.type_of(&self.table.time), Some(DataType::Date32))
    }

    /// Returns the time as a nanosecond timestamp. A date becomes its midnight in UTC, and numbers are seconds since 1970.
    pub(super) fn time_sql(&self, is_event_table: bool) -> String {
        let (column, label) = (quote_identifier(&self.table.time), self.label(&self.table.time));
        match self.type_of(&self.table.time) {
            Some(DataType::Date32 | DataType::Timestamp(..)) => format!("history_time({column}, {label}, {is_event_table})"),
            Some(other) if other.is_numeric() => format!("CAST(history_seconds({column}, {label}) AS TIMESTAMP)"),
            _ => format!("CAST({column} AS TIMESTAMP)"),
        }
    }

    /// Returns a value, with NaN as null.
    pub(super) fn value_sql(&self, column: &str) -> String {
        let value = quote_identifier(column);
        match self.type_of(column) {
            Some(data_type) if data_type.is_floating() => format!("CASE WHEN NOT isnan({value}) THEN {value} END"),
            _ => value,
        }
    }

    /// Returns a key of the events in the type of the rows' key, or null where that type has no such value.
    ///
    /// The rows' key is never converted: the common type of the two might round it.
    pub(super) fn key_sql(&self, column: &str, rows: &ColumnReader<'_>, rows_column: &str) -> Result<String, JobError> {
        let (key, label) = (self.value_sql(column), self.label(column));
        let (Some(event_type), Some(row_type)) = (self.type_of(column), rows.type_of(rows_column)) else { return Ok(key) };
        // These types are comparable without a conversion.
        if event_type == row_type
            || (event_type.is_string() && row_type.is_string())
            || (event_type.is_temporal() && row_type.is_temporal())
        {
            return Ok(key);
        }
        let is_comparable = event_type.is_string() || row_type.is_string() || (event_type.is_numeric() && row_type.is_numeric());
        let Some(target_type) = sql_type(&event_type).and(sql_type(&row_type)).filter(|_| is_comparable) else {
            let message = format!(
                "key `{column}` of `{}` is {event_type}, which cannot be matched with key `{rows_column}` of `{}`, which is {row_type}",
                self.table.name, rows.table.name
            );
            return Err(JobError::at(format!("{NAME}.by"), message).hint("CAST one of them in a table with `sql`"));
        };
        if row_type.is_floating() && !event_type.is_floating() {
            return Ok(format!("history_key(TRY_CAST({key} AS {target_type}), {label})"));
        }
        // A key without a fractional part needs only a cast.
        if !event_type.is_numeric() || event_type.is_integer() {
            return Ok(format!("TRY_CAST({key} AS {target_type})"));
        }
        // A cast would round a fraction to another entity's key.
        let key = if event_type.is_floating() && !row_type.is_floating() { format!("history_key({key}, {label})") } else { key };
        Ok(if row_type.is_string() {
            let integer = format!("TRY_CAST({key} AS BIGINT)");
            format!("CASE WHEN {integer} = {key} THEN CAST({integer} AS VARCHAR) ELSE CAST({key} AS VARCHAR) END")
        } else {
            format!("CASE WHEN TRY_CAST({key} AS {target_type}) = {key} THEN TRY_CAST({key} AS {target_type}) END")
        })
    }
}

/// Returns the SQL name of a type to and from which keys are converted.
fn sql_type(data_type: &DataType) -> Option<String> {
    let name = match data_type {
        DataType::Int8 => "TINYINT",
        DataType::Int16 => "SMALLINT",
        DataType::Int32 => "INT",
        DataType::Int64 => "BIGINT",
        DataType::UInt8 => "TINYINT UNSIGNED",
        DataType::UInt16 => "SMALLINT UNSIGNED",
        DataType::UInt32 => "INT UNSIGNED",
        DataType::UInt64 => "BIGINT UNSIGNED",
        DataType::Float32 => "REAL",
        DataType::Float64 => "DOUBLE",
        DataType::Date32 => "DATE",
        DataType::Boolean => "BOOLEAN",
        DataType::Decimal128(precision, scale) => return Some(format!("DECIMAL({precision}, {scale})")),
        other if other.is_string() => "VARCHAR",
        _ => return None,
    };
    Some(name.to_owned())
}

/// Returns warnings about combinations of types that work, but often by mistake.
pub(super) fn type_warnings(spec: &HistorySpec, types: ColumnTypes<'_>) -> Vec<String> {
    let (rows, mut warnings) = (ColumnReader { table: &spec.rows, types }, Vec::new());
    for TimedTable { name, time, .. } in
        spec.tables().filter(|table| types(&table.name, &table.time).is_some_and(|ty| ty.is_numeric()))
    {
        let warning = format!(
            "{SECTION}: column `{time}` of `{name}` holds numbers, which are read as seconds since 1970; to make that explicit, \
             convert it with to_timestamp_seconds in a table with `sql`"
        );
        // The same table may supply both the rows and the events.
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    for source in &spec.sources {
        let (events, name) = (ColumnReader { table: &source.table, types }, &source.table.name);
        for (column, rows_column) in source.table.entity_keys.iter().zip(source.matched_keys(&spec.rows)) {
            if let (Some(event_type), Some(row_type)) = (events.type_of(column), rows.type_of(rows_column))
                && event_type.is_string() != row_type.is_string()
            {
                warnings.push(format!(
                    "{SECTION}.{name}: key `{column}` is {event_type}, but key `{rows_column}` of `{}` is {row_type}; the events' keys are \
                     converted, and those that are spelled differently match no row; CAST one of them in a table with `sql`",
                    spec.rows.name
                ));
            }
        }
        // A row at midnight UTC does not see an event at that same time.
        let can_leak_same_day = spec.time_zone.is_some() || !rows.has_dates();
        if can_leak_same_day && events.type_of(&source.table.time).is_some_and(|data_type| data_type.is_string()) {
            warnings.push(describe_same_day_leak(&source.table, "holds strings, and one with only a date is read as midnight"));
        }
        let mut lookbacks = source.features.iter().filter_map(EventFeature::lookback);
        let partial_day_window = lookbacks
            .find(|window| window.length.as_ref().is_some_and(|(_, seconds)| !seconds.is_multiple_of(DAY_SECONDS as u64)));
        if let Some(partial_day_window) = partial_day_window.filter(|_| events.has_dates()) {
            warnings.push(format!(
                "{SECTION}.{name}: column `{}` holds dates, so events count in whole days only, and `{}` is not a whole number \
                 of days; write the duration in days",
                source.table.time, partial_day_window.name
            ));
        }
    }
    let has_zoned_timestamps =
        spec.tables().any(|table| matches!(types(&table.name, &table.time), Some(DataType::Timestamp(_, Some(_)))));
    if spec.time_zone.is_none() && has_zoned_timestamps && has_calendar_lag(spec) {
        warnings.push(format!(
            "{SECTION}: a day of `lag` is 24 hours, so it misses local times across a change to or from daylight saving time; \
             add the time zone to this section, such as `zone: Europe/Berlin`, or `zone: UTC` to keep this"
        ));
    }
    warnings
}
