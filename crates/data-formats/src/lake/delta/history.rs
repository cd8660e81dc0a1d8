//! Table history: the results of `DESCRIBE HISTORY`, with a row for each commit in the Delta log, and of `DESCRIBE DETAIL`.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use arrow::json::ReaderBuilder;
use delta_kernel::KernelError;
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;

use super::actions::read_commit;
use super::log_listing::CONCURRENT_READS;
use super::replay_cache::active_files;
use super::snapshot_access::{require_table, with_table};
use super::write::is_table;
use crate::types;

/// Returns the modification time of each commit from the version `first` on, in milliseconds.
pub(super) async fn list_commit_times(
    stores: &StoreRegistry,
    table_dir: &str,
    first: u64,
) -> Result<BTreeMap<u64, i64>, DataError> {
    let log = format!("{}/_delta_log", table_dir.trim_end_matches('/'));
    let entries: Vec<_> = stores.stream_entries(&log, &format!("{first:020}"))?.try_collect().await?;
    Ok(entries.iter().filter_map(|entry| Some((entry.name.strip_suffix(".json")?.parse().ok()?, entry.modified_ms))).collect())
}

/// Returns the newest `limit` commits, with Spark's column names. Returns `None` if the directory has no Delta log.
pub async fn read_history(stores: &StoreRegistry, table_dir: &str, limit: usize) -> Result<Option<RecordBatch>, DataError> {
    let times = list_commit_times(stores, table_dir, 0).await?;
    if times.is_empty() && !is_table(stores, table_dir).await? {
        return Ok(None);
    }

    let schema = &Arc::new(history_schema());
    let describe = |(version, modified_ms): (u64, i64)| async move {
        let actions = read_commit(stores, table_dir, version).await?;
        let info = actions.into_iter().find_map(|action| action.commit_info).unwrap_or_default();
        let mut row: Value = schema.fields().iter().map(|field| (field.name(), convert(&info[field.name()], field))).collect();
        row["version"] = json!(version);
        // Time travel uses the same time.
        row["timestamp"] = json!(info["inCommitTimestamp"].as_i64().unwrap_or(modified_ms).saturating_mul(1000));
        Ok::<_, DataError>(row)
    };
    let commits = futures::stream::iter(times.into_iter().rev().take(limit));
    let rows: Vec<Value> = commits.map(describe).buffered(CONCURRENT_READS).boxed().try_collect().await?;

    to_batch(schema, &rows).map(Some)
}

/// Returns one row about the latest version, with Spark's column names. The name and the comment are those in the catalog.
pub async fn read_detail(
    stores: &StoreRegistry,
    table_dir: &str,
    name: Option<&str>,
    comment: Option<&str>,
) -> Result<RecordBatch, DataError> {
    let log_stores = stores.clone();
    let mut row = with_table(stores, table_dir, move |table, engine| {
        let snapshot = require_table(table)?;
        let files = active_files(&log_stores, &snapshot, engine)?;
        let table = snapshot.table_configuration();
        let mut row = serde_json::to_value(table.metadata()).map_err(KernelError::from)?;
        row["createdAt"] = json!(row["createdTime"].as_i64().map(|millis| millis.saturating_mul(1000)));
        row["lastModified"] = json!(snapshot.reader().get_timestamp(engine)?.saturating_mul(1000));
        row["numFiles"] = json!(files.len());
        row["sizeInBytes"] = json!(files.iter().map(|file| file.size).sum::<u64>());
        row["properties"] = json!(table.metadata().configuration().iter().collect::<BTreeMap<_, _>>());
        row["minReaderVersion"] = json!(table.protocol().min_reader_version());
        row["minWriterVersion"] = json!(table.protocol().min_writer_version());
        Ok(row)
    })
    .await?;
    row["format"] = json!("delta");
    row["location"] = json!(table_dir);
    row["name"] = json!(name.or(row["name"].as_str()));
    row["description"] = json!(comment.or(row["description"].as_str()));

    let columns = [
        ("format", DataType::Utf8),
        ("id", DataType::Utf8),
        ("name", DataType::Utf8),
        ("description", DataType::Utf8),
        ("location", DataType::Utf8),
        ("createdAt", DataType::Timestamp(TimeUnit::Microsecond, Some(types::UTC.into()))),
        ("lastModified", DataType::Timestamp(TimeUnit::Microsecond, Some(types::UTC.into()))),
        ("partitionColumns", types::list(DataType::Utf8)),
        ("numFiles", DataType::Int64),
        ("sizeInBytes", DataType::Int64),
        ("properties", types::map(DataType::Utf8, DataType::Utf8)),
        ("minReaderVersion", DataType::Int32),
        ("minWriterVersion", DataType::Int32),
    ];
    to_batch(&Arc::new(Schema::new(columns.map(|(name, data_type)| Field::new(name, data_type, true)).to_vec())), &[row])
}

pub(crate) fn to_batch(schema: &SchemaRef, rows: &[Value]) -> Result<RecordBatch, DataError> {
    let batch = ReaderBuilder::new(Arc::clone(schema)).build_decoder().and_then(|mut decoder| {
        decoder.serialize(rows)?;
        decoder.flush()
    });
    let batch = batch.map_err(|error| DataError::internal("Delta log", error))?;
    Ok(batch.unwrap_or_else(|| RecordBatch::new_empty(Arc::clone(schema))))
}

pub(crate) fn history_schema() -> Schema {
    let text_map = || types::map(DataType::Utf8, DataType::Utf8);
    let columns = [
        ("version", DataType::Int64),
        ("timestamp", DataType::Timestamp(TimeUnit::Microsecond, Some(types::UTC.into()))),
        ("userName", DataType::Utf8),
        ("operation", DataType::Utf8),
        ("operationParameters", text_map()),
        ("readVersion", DataType::Int64),
        ("isolationLevel", DataType::Utf8),
        ("isBlindAppend", DataType::Boolean),
        ("operationMetrics", text_map()),
        ("userMetadata", DataType::Utf8),
        ("engineInfo", DataType::Utf8),
    ];
    Schema::new(columns.map(|(name, data_type)| Field::new(name, data_type, true)).to_vec())
}

/// Converts a value of `commitInfo` to the type of its column. Writers differ in the JSON types that they use.
fn convert(value: &Value, column: &Field) -> Value {
    let to_text = |value: &Value| if value.is_string() || value.is_null() { value.clone() } else { value.to_string().into() };
    match (column.data_type(), value) {
        (DataType::Map(..), Value::Object(entries)) => entries.iter().map(|(key, value)| (key, to_text(value))).collect(),
        (DataType::Utf8, _) => to_text(value),
        (DataType::Int64, _) => json!(value.as_i64()),
        (DataType::Boolean, _) => json!(value.as_bool()),
        _ => Value::Null,
    }
}
