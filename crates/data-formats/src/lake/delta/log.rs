//! Delta log replay: reads the active data files of a table with the Delta kernel.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::json::LineDelimitedWriter;
use delta_kernel::engine::arrow_data::ArrowEngineData;
use delta_kernel::scan::StatsOptions;
use delta_kernel::{KernelError, KernelResult, SnapshotRef};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use url::Url;

use super::engine::KernelEngine;
use super::flatten_error;

/// The key of the tag in a file's `add` action that names the job section or model that wrote the file.
pub(super) const WRITER_TAG: &str = "sheaf.writer";

/// An active data file: one that was added to the table and has not been removed.
#[derive(Debug, Clone)]
pub struct DeltaDataFile {
    /// The URL of the file.
    pub url: Url,
    /// The path exactly as it appears in the log.
    pub(super) path: String,
    pub(super) size: u64,
    pub(super) modified_ms: i64,
    /// The partition values, keyed by physical column name.
    pub partition_values: BTreeMap<String, Option<String>>,
    pub(crate) deletion_vector: Option<DeletionVector>,
    /// Statistics as JSON text.
    pub(super) statistics: Option<String>,
    pub(super) tags: BTreeMap<String, Option<String>>,
    pub(super) clustering_provider: Option<String>,
    /// The base row id and the default row commit version, if the table tracks rows.
    pub(super) row_tracking: Option<(i64, i64)>,
}

/// The part of a file's statistics that every query may need.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RecordCount {
    num_records: u64,
}

impl DeltaDataFile {
    /// Returns the number of rows with the deleted ones, if the log has it.
    pub(super) fn count_stored_rows(&self) -> Option<u64> {
        serde_json::from_str::<RecordCount>(self.statistics.as_deref()?).ok().map(|count| count.num_records)
    }

    /// Returns the value of [`WRITER_TAG`].
    pub(super) fn writer(&self) -> Option<&String> {
        self.tags.get(WRITER_TAG)?.as_ref()
    }

    pub(super) fn vector_descriptor(&self) -> Option<&serde_json::Value> {
        self.deletion_vector.as_ref().map(|vector| &vector.descriptor)
    }
}

/// The deleted rows of a file.
#[derive(Debug, Clone)]
pub(crate) struct DeletionVector {
    /// The descriptor, as in the log.
    pub(super) descriptor: serde_json::Value,
    /// The number of deleted rows.
    pub(crate) rows: u64,
}

impl DeletionVector {
    pub(super) fn parse(descriptor: Option<serde_json::Value>) -> KernelResult<Option<Self>> {
        let Some(descriptor) = descriptor.filter(|descriptor| !descriptor.is_null()) else { return Ok(None) };
        let rows = descriptor["cardinality"].as_u64();
        let rows = rows.ok_or_else(|| KernelError::generic("a deletion vector has no `cardinality` (number of deleted rows)"))?;
        Ok(Some(Self { descriptor, rows }))
    }
}

/// One row of the kernel's scan metadata, which describes one data file.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ScanFileRow {
    path: String,
    size: u64,
    #[serde(default)]
    modification_time: i64,
    stats: Option<String>,
    #[serde(default)]
    deletion_vector: Option<serde_json::Value>,
    #[serde(default)]
    file_constant_values: FileConstantValues,
}

/// The values of a [`ScanFileRow`] that apply to every row of the data file.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct FileConstantValues {
    #[serde(default)]
    partition_values: BTreeMap<String, Option<String>>,
    #[serde(default)]
    tags: BTreeMap<String, Option<String>>,
    clustering_provider: Option<String>,
    base_row_id: Option<i64>,
    default_row_commit_version: Option<i64>,
}

/// Returns the data files of a snapshot, sorted by URL. This function blocks.
pub(super) fn active_files(snapshot: &SnapshotRef, engine: &KernelEngine) -> KernelResult<Vec<DeltaDataFile>> {
    // A checkpoint may have its statistics only in the struct `stats_parsed`. The kernel converts that to JSON if it is asked
    // for both forms, but then also parses the JSON of all other files, so it is asked only if needed.
    let replay_json = || replay(snapshot, engine, StatsOptions::json_only());
    if snapshot.table_properties().should_write_stats_as_json() {
        let files = replay_json()?;
        // The property may have changed since the checkpoint.
        if snapshot.log_segment().checkpoint_version.is_none() || files.iter().all(|file| file.statistics.is_some()) {
            return Ok(files);
        }
    }
    // Statistics are optional, so a table stays readable if they are not.
    replay(snapshot, engine, StatsOptions::all()).or_else(|error| {
        tracing::info!(%error, "cannot read the struct statistics of the Delta table");
        replay_json()
    })
}

fn replay(snapshot: &SnapshotRef, engine: &KernelEngine, statistics: StatsOptions) -> KernelResult<Vec<DeltaDataFile>> {
    let scan = Arc::clone(snapshot).scan_builder().with_stats(statistics).build().map_err(flatten_error)?;
    let mut files = Vec::new();
    for metadata in scan.scan_metadata(engine).map_err(flatten_error)? {
        let (data, selection) = metadata.map_err(flatten_error)?.scan_files.into_parts();
        let mut batch = ArrowEngineData::try_from_engine_data(data)?.record_batch().clone();
        if let Ok(index) = batch.schema_ref().index_of("stats_parsed") {
            batch.remove_column(index);
        }
        // Rows beyond the end of the selection vector are selected.
        let rows = (0..batch.num_rows()).map(|row| Some(selection.get(row).copied().unwrap_or(true)));
        let batch = filter_record_batch(&batch, &rows.collect::<BooleanArray>())?;
        for row in decode_rows::<ScanFileRow>(&batch)? {
            files.push(to_data_file(row, snapshot.table_root())?);
        }
    }
    files.sort_by(|a, b| a.url.cmp(&b.url));
    Ok(files)
}

/// Decodes rows by way of JSON lines, so that serde can read the nested fields.
pub(super) fn decode_rows<T: DeserializeOwned>(batch: &RecordBatch) -> KernelResult<Vec<T>> {
    let mut lines = LineDelimitedWriter::new(Vec::new());
    lines.write(batch)?;
    lines.finish()?;
    let text = lines.into_inner();
    let rows: Result<Vec<T>, _> = serde_json::Deserializer::from_slice(&text).into_iter().collect();
    Ok(rows?)
}

fn to_data_file(row: ScanFileRow, table: &Url) -> KernelResult<DeltaDataFile> {
    let url = table.join(&row.path).map_err(KernelError::generic_err)?;
    let constants = row.file_constant_values;
    Ok(DeltaDataFile {
        url,
        path: row.path,
        size: row.size,
        modified_ms: row.modification_time,
        partition_values: constants.partition_values,
        deletion_vector: DeletionVector::parse(row.deletion_vector)?,
        statistics: row.stats,
        tags: constants.tags,
        clustering_provider: constants.clustering_provider,
        row_tracking: constants.base_row_id.zip(constants.default_row_commit_version),
    })
}
