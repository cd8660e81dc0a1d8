//! The inputs of a forecast's calendar: the time zone of the files, the table of holidays, and the result of a survey.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::{DataType, Int64Type, Schema, TimeUnit, TimestampSecondType};
use futures::TryStreamExt;
use sheaf_data_formats::table::{OpenTable, TableFileStats};
use sheaf_data_shards::Dataset;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_forecast::{ExampleSettings, FactTotal, SeriesSurvey};
use sheaf_table_spec::time_zone::TimeZoneSpec;

use crate::reader::ShardReader;

/// The most holidays, which a model stores.
const MAX_HOLIDAYS: u64 = 5_000;
const DAY_SECONDS: i64 = 86_400;

/// Returns the time zones that Parquet files state for a column. If no table has timestamps of that name, SQL has derived
/// them from others.
pub(crate) fn list_column_zones(tables: &[(String, OpenTable)], column: &str) -> BTreeSet<String> {
    let mut zones: BTreeMap<bool, BTreeSet<String>> = BTreeMap::new();
    for (_, table) in tables {
        let TableFileStats::Parquet(files) = &table.stats else { continue };
        for field in files.first().into_iter().flat_map(|file| file.schema().fields().iter()) {
            if let DataType::Timestamp(_, zone) = field.data_type() {
                zones.entry(field.name() == column).or_default().extend(zone.as_deref().map(str::to_owned));
            }
        }
    }
    zones.into_values().next_back().unwrap_or_default()
}

fn is_utc(zone: &str) -> bool {
    matches!(zone, "UTC" | "+00:00")
}

/// Returns the stored time zone of a column, unless it is UTC.
pub(crate) fn choose_column_zone(zones: BTreeSet<String>, column: &str) -> Result<Option<String>, JobError> {
    let mut zones: Vec<String> = zones.into_iter().filter(|zone| !is_utc(zone)).collect();
    if zones.len() > 1 || zones.iter().any(|zone| TimeZoneSpec::parse(zone).is_none()) {
        let message = format!("the time zone of `{column}` is unclear, because the tables state {}", zones.join(" and "));
        return Err(JobError::at("forecast", message).hint("name it, as in `forecast: {zone: Europe/Berlin}`"));
    }
    Ok(zones.pop())
}

/// Returns a warning if the timestamps for a trained model are stored with other `zones` than in training.
pub(crate) fn check_column_zones(zones: &BTreeSet<String>, column: &str, settings: &ExampleSettings) -> Option<String> {
    let is_zone_stored = settings.calendar.as_ref()?.is_zone_stored;
    // A zone in the job file overrides those of the files.
    if settings.zone().is_some() && !is_zone_stored {
        return None;
    }
    let expected = settings.zone().unwrap_or("UTC");
    let problem = match zones.iter().find(|zone| !is_utc(zone) && *zone != expected) {
        Some(zone) => format!("has the time zone {zone}"),
        None if is_zone_stored && zones.is_empty() && !settings.frequency?.has_whole_days() => {
            "states no time zone, and is read as UTC unless its values have an offset".to_owned()
        }
        None => return None,
    };
    Some(format!(
        "forecast: `{column}` {problem}, but the model counts days and seasons in {expected}, so forecasts may be shifted; write \
         the times as in training, or train again on this table"
    ))
}

/// Returns the positions of the holidays' dates and of their names.
pub(crate) fn find_holiday_columns(schema: &Schema) -> Result<(usize, Option<usize>), JobError> {
    let is_date = |index: &usize| matches!(schema.field(*index).data_type(), DataType::Date32 | DataType::Timestamp(..));
    let (dates, others): (Vec<usize>, Vec<usize>) = (0..schema.fields().len()).partition(is_date);
    match (dates.as_slice(), others.as_slice()) {
        ([date], []) => Ok((*date, None)),
        ([date], [name]) if *schema.field(*name).data_type() == DataType::Utf8 => Ok((*date, Some(*name))),
        _ => {
            let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
            let message = format!("holidays need one column of dates and at most one of names, but have {}", names.join(", "));
            Err(JobError::at("forecast.holidays", message)
                .hint("select them in a view; holidays that differ between series belong in a column of `forecast.known`"))
        }
    }
}

async fn read_all(dataset: Dataset, stores: &StoreRegistry) -> Result<RecordBatch, ExecutionError> {
    let shards = 0..dataset.shard_count();
    let reader = ShardReader::open(Arc::new(dataset), stores.clone(), None).await?;
    let batches: Vec<RecordBatch> = reader.shards(shards).map_ok(|shard| shard.batch).try_collect().await?;
    concat_batches(&reader.schema(), &batches).map_err(ExecutionError::internal)
}

fn cast_column(rows: &RecordBatch, index: usize, data_type: &DataType) -> Result<ArrayRef, ExecutionError> {
    cast(rows.column(index), data_type).map_err(ExecutionError::internal)
}

/// Reads the rows of `Job::survey_job`.
pub async fn read_survey(dataset: Dataset, stores: &StoreRegistry) -> Result<SeriesSurvey, ExecutionError> {
    if dataset.rows() == 0 {
        return Ok(SeriesSurvey(Vec::new()));
    }
    let rows = read_all(dataset, stores).await?;
    let labels = cast_column(&rows, 5, &DataType::Utf8)?;
    let to_total = |row: usize| {
        let [fact, key, series, sum, max] =
            [0, 1, 2, 3, 4].map(|index| rows.column(index).as_primitive::<Int64Type>().value(row));
        FactTotal { fact, key, series, sum, max, label: labels.as_string::<i32>().value(row).to_owned() }
    };
    Ok(SeriesSurvey((0..rows.num_rows()).map(to_total).collect()))
}

/// Reads the rows of `Job::holidays_job` for a calendar. Names are numbered from 1 in alphabetical order.
pub async fn read_holidays(
    dataset: Dataset,
    stores: &StoreRegistry,
    zone: Option<&str>,
) -> Result<Vec<(i32, u32)>, ExecutionError> {
    if !(1..=MAX_HOLIDAYS).contains(&dataset.rows()) {
        let message = format!("the table has {} rows, but 1 to {MAX_HOLIDAYS} are supported", dataset.rows());
        return Err(JobError::at("forecast.holidays", message)
            .hint("list the holidays of the history and the next years")
            .into());
    }
    let rows = read_all(dataset, stores).await?;
    let (date_column, name_column) = find_holiday_columns(&rows.schema())?;
    let times = cast_column(&rows, date_column, &DataType::Timestamp(TimeUnit::Second, None))?;
    let names = name_column.map(|index| rows.column(index).as_string::<i32>());
    let zone = zone.and_then(TimeZoneSpec::parse);

    let mut days_by_name: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    let mut names = names.into_iter().flatten();
    for time in times.as_primitive::<TimestampSecondType>() {
        let local = time.zip(zone).map(|(time, zone)| time + i64::from(zone.utc_offset(time)));
        let Some(midnight) = [time, local].into_iter().flatten().find(|time| time % DAY_SECONDS == 0) else {
            let error = JobError::at("forecast.holidays", "the date of a holiday is null, or has a time of day");
            return Err(error.hint("filter the rows, or cast the column to DATE, in a view").into());
        };
        days_by_name.entry(names.next().flatten().unwrap_or_default()).or_default().push((midnight / DAY_SECONDS) as i32);
    }
    // A day with several names keeps the last.
    let numbered = days_by_name.into_values().zip(1..).flat_map(|(days, number)| days.into_iter().map(move |day| (day, number)));
    Ok(numbered.collect::<BTreeMap<i32, u32>>().into_iter().collect())
}
