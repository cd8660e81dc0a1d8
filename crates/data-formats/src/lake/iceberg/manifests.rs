//! Iceberg manifests, which list data files and delete files, and the manifest list of a snapshot.
//!
//! The numbers in this file are the field IDs of the Iceberg specification.

use std::collections::BTreeMap;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::stores::StoreRegistry;

use super::avro::{AvroColumn, decode_file};
use crate::inference::schema_tasks::SchemaTask;

/// The effect that the snapshot which has written a manifest had on a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryStatus {
    Existing,
    Added,
    Deleted,
}

/// An entry of a manifest list.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct ManifestReference {
    pub(super) path: String,
    pub(super) spec_id: i32,
    /// The sequence number of the entries that have none of their own.
    pub(super) sequence_number: i64,
    pub(super) lists_deletes: bool,
    /// The range of each field of the partition spec. Workers do not need them.
    #[serde(skip)]
    pub(super) partitions: Vec<PartitionRange>,
    /// Format version 1 need not have it.
    #[serde(skip)]
    pub(super) summary: Option<ManifestSummary>,
}

/// The part of a manifest list's entry that only a writer needs.
#[derive(Clone, Default)]
pub(super) struct ManifestSummary {
    pub(super) bytes: i64,
    pub(super) min_sequence_number: i64,
    /// The snapshot that has written the manifest.
    pub(super) snapshot_id: i64,
    /// The numbers of files and of their rows, by [`EntryStatus`].
    pub(super) files: [i64; 3],
    pub(super) rows: [i64; 3],
}

impl ManifestSummary {
    pub(super) fn count_live_files(&self) -> i64 {
        self.files[EntryStatus::Existing as usize] + self.files[EntryStatus::Added as usize]
    }

    pub(super) fn count_live_rows(&self) -> i64 {
        self.rows[EntryStatus::Existing as usize] + self.rows[EntryStatus::Added as usize]
    }
}

/// The values of one partition field in a manifest. The binary bounds leave out null and NaN.
#[derive(Clone)]
pub(super) struct PartitionRange {
    pub(super) may_have_null: bool,
    pub(super) may_have_nan: bool,
    pub(super) lower: Option<Vec<u8>>,
    pub(super) upper: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FileContent {
    #[default]
    Data,
    PositionDeletes,
    DeletionVector {
        offset: u64,
        length: u64,
    },
    EqualityDeletes,
}

/// A live data file or delete file.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ManifestEntry {
    /// The location as the writer recorded it, which is also how delete files refer to a data file.
    pub(super) path: String,
    pub(super) content: FileContent,
    pub(super) format: String,
    is_encrypted: bool,
    pub(super) sequence_number: i64,
    pub(super) spec_id: i32,
    /// The binary partition values, by partition field ID.
    pub(super) partition: BTreeMap<i32, Option<Vec<u8>>>,
    /// Identifies the partition among those of the spec.
    pub(super) partition_key: Vec<Option<Vec<u8>>>,
    pub(super) rows: u64,
    /// The only data file to which a delete file applies.
    pub(super) referenced_file: Option<String>,
    pub(super) statistics: FileStatistics,
    /// The remaining fields are only copied to another manifest.
    pub(super) bytes: u64,
    pub(super) snapshot_id: i64,
    pub(super) file_sequence_number: i64,
    pub(super) sort_order_id: Option<i64>,
}

/// The statistics of a file's columns, by field ID.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct FileStatistics {
    pub(super) value_counts: Vec<(i32, u64)>,
    pub(super) null_counts: Vec<(i32, u64)>,
    pub(super) nan_counts: Vec<(i32, u64)>,
    pub(super) lower_bounds: PackedBounds,
    pub(super) upper_bounds: PackedBounds,
}

impl ManifestEntry {
    /// Returns the entry of a new Parquet file.
    pub(super) fn new(
        path: String,
        rows: u64,
        bytes: u64,
        partition: BTreeMap<i32, Option<Vec<u8>>>,
        statistics: FileStatistics,
    ) -> Self {
        Self { path, format: "PARQUET".to_owned(), rows, bytes, partition, statistics, ..Self::default() }
    }

    /// Rejects a file that is encrypted or has another format.
    pub(super) fn check_readable(&self, format: &str) -> Result<(), DataError> {
        let feature = match (self.is_encrypted, self.format.eq_ignore_ascii_case(format)) {
            (false, true) => return Ok(()),
            (false, false) => format!("the file format {}", self.format),
            (true, _) => "encryption".to_owned(),
        };
        let message = format!("the Iceberg table uses {feature}, which is not supported; rewrite its files as plain Parquet");
        Err(DataError::input(&self.path, message))
    }
}

/// The binary bounds of all columns of a file, in one buffer.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct PackedBounds {
    /// The field ID of each bound, and its start and end in `bytes`.
    ranges: Vec<(i32, u32, u32)>,
    bytes: Vec<u8>,
}

impl PackedBounds {
    pub(super) fn insert(&mut self, field_id: i32, bound: &[u8]) {
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(bound);
        self.ranges.push((field_id, start, self.bytes.len() as u32));
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (i32, &[u8])> {
        self.ranges.iter().map(|(id, start, end)| (*id, &self.bytes[*start as usize..*end as usize]))
    }

    pub(super) fn get(&self, field_id: i32) -> Option<&[u8]> {
        let (_, start, end) = self.ranges.iter().find(|(id, ..)| *id == field_id)?;
        self.bytes.get(*start as usize..*end as usize)
    }
}

/// A map from field IDs to a statistic, which Avro stores as a list of pairs.
struct StatisticColumn<'b> {
    pairs: AvroColumn<'b>,
    keys: AvroColumn<'b>,
    values: AvroColumn<'b>,
}

impl<'b> StatisticColumn<'b> {
    fn new(pairs: AvroColumn<'b>, key_id: i32) -> Self {
        Self { pairs, keys: pairs.field(key_id), values: pairs.field(key_id + 1) }
    }

    fn read_counts(&self, row: usize) -> Vec<(i32, u64)> {
        self.pairs.element_rows(row).filter_map(|pair| self.keys.integer(pair).zip(self.values.integer(pair))).collect()
    }

    fn read_bounds(&self, row: usize) -> PackedBounds {
        let mut bounds = PackedBounds::default();
        for (id, value) in self.pairs.element_rows(row).filter_map(|pair| self.keys.integer(pair).zip(self.values.bytes(pair))) {
            bounds.insert(id, value);
        }
        bounds
    }
}

pub(super) async fn read_manifest_list(stores: &StoreRegistry, location: &str) -> Result<Vec<ManifestReference>, DataError> {
    let content = stores.get(location).await?;
    decode_file(location, content, convert_references).await
}

fn convert_references(batch: AvroColumn<'_>) -> Result<Vec<ManifestReference>, String> {
    let path = batch.field(500);
    let spec_id = batch.field(502);
    let sequence_number = batch.field(515);
    let content = batch.field(517);
    let key_metadata = batch.field(519);
    let partitions = batch.field(507);
    let [contains_null, lower_bound, upper_bound, contains_nan] = [509, 510, 511, 518].map(|id| partitions.field(id));
    let convert_range = |row: usize| PartitionRange {
        may_have_null: contains_null.boolean(row).unwrap_or(true),
        may_have_nan: contains_nan.boolean(row).unwrap_or(true),
        lower: lower_bound.bytes(row).map(<[u8]>::to_vec),
        upper: upper_bound.bytes(row).map(<[u8]>::to_vec),
    };
    let [bytes, min_sequence_number, snapshot_id] = [501, 516, 503].map(|id| batch.field(id));
    let counts = [[505, 504, 506], [513, 512, 514]].map(|ids| ids.map(|id| batch.field(id)));
    let summarize = |row: usize| {
        let [files, rows] =
            counts.map(|[existing, added, deleted]| Some([existing.integer(row)?, added.integer(row)?, deleted.integer(row)?]));
        Some(ManifestSummary {
            bytes: bytes.integer(row)?,
            min_sequence_number: min_sequence_number.integer(row).unwrap_or(0),
            snapshot_id: snapshot_id.integer(row)?,
            files: files?,
            rows: rows?,
        })
    };
    let convert = |row| -> Result<ManifestReference, String> {
        if key_metadata.bytes(row).is_some_and(|key| !key.is_empty()) {
            return Err("the table uses encryption, which is not supported".to_owned());
        }
        Ok(ManifestReference {
            path: path.text(row).ok_or("`manifest_path` is missing")?.to_owned(),
            spec_id: spec_id.integer(row).ok_or("`partition_spec_id` is missing")?,
            sequence_number: sequence_number.integer(row).unwrap_or(0),
            lists_deletes: content.integer::<i64>(row).is_some_and(|content| content != 0),
            partitions: partitions.element_rows(row).map(convert_range).collect(),
            summary: summarize(row),
        })
    };
    (0..batch.count_rows()).map(convert).collect()
}

/// Reads the live entries of one manifest. It opens none of the locations in them.
#[derive(Serialize, Deserialize)]
pub(crate) struct ManifestTask {
    pub(super) file: PinnedFile,
    pub(super) reference: ManifestReference,
}

#[async_trait]
impl SchemaTask for ManifestTask {
    const KIND: &'static str = "iceberg_manifest";
    type Output = Vec<ManifestEntry>;

    fn file(&self) -> &PinnedFile {
        &self.file
    }

    async fn run(&self, stores: &StoreRegistry) -> Result<Self::Output, DataError> {
        let content = self.file.open(stores)?.read(0..self.file.size).await?;
        let reference = self.reference.clone();
        decode_file(&self.file.location, content, move |batch| convert_entries(batch, &reference)).await
    }
}

fn convert_entries(batch: AvroColumn<'_>, manifest: &ManifestReference) -> Result<Vec<ManifestEntry>, String> {
    let status = batch.field(0);
    let file = batch.field(2);
    let sequence_number = batch.field(3);
    let path = file.field(100);
    let format = file.field(101);
    let partition = file.field(102).list_fields();
    let record_count = file.field(103);
    let key_metadata = file.field(131);
    let content = file.field(134);
    let referenced_file = file.field(143);
    let content_offset = file.field(144);
    let content_size = file.field(145);
    let [snapshot_id, file_sequence_number] = [1, 4].map(|id| batch.field(id));
    let [bytes, sort_order_id] = [104, 140].map(|id| file.field(id));
    let value_counts = StatisticColumn::new(file.field(109), 119);
    let null_counts = StatisticColumn::new(file.field(110), 121);
    let lower_bounds = StatisticColumn::new(file.field(125), 126);
    let upper_bounds = StatisticColumn::new(file.field(128), 129);
    let nan_counts = StatisticColumn::new(file.field(137), 138);

    let mut entries = Vec::with_capacity(batch.count_rows());
    for row in 0..batch.count_rows() {
        if status.integer::<i32>(row).ok_or("`status` is missing")? == EntryStatus::Deleted as i32 {
            continue;
        }
        let format = format.text(row).ok_or("`file_format` is missing")?;
        let content = match content.integer::<i64>(row).unwrap_or(0) {
            0 => FileContent::Data,
            1 if format.eq_ignore_ascii_case("puffin") => {
                referenced_file.text(row).ok_or("`referenced_data_file` is missing")?;
                FileContent::DeletionVector {
                    offset: content_offset.integer(row).ok_or("`content_offset` is missing")?,
                    length: content_size.integer(row).ok_or("`content_size_in_bytes` is missing")?,
                }
            }
            1 => FileContent::PositionDeletes,
            2 => FileContent::EqualityDeletes,
            other => return Err(format!("the content type {other} is not supported")),
        };
        entries.push(ManifestEntry {
            path: path.text(row).ok_or("`file_path` is missing")?.to_owned(),
            content,
            format: format.to_owned(),
            is_encrypted: key_metadata.bytes(row).is_some_and(|key| !key.is_empty()),
            sequence_number: sequence_number.integer(row).unwrap_or(manifest.sequence_number),
            spec_id: manifest.spec_id,
            partition: partition.iter().map(|(id, values)| (*id, values.serialize(row))).collect(),
            partition_key: partition.iter().map(|(_, values)| values.to_key(row)).collect(),
            rows: record_count.integer(row).ok_or("`record_count` is missing or negative")?,
            referenced_file: referenced_file.text(row).map(str::to_owned),
            bytes: bytes.integer(row).unwrap_or(0),
            snapshot_id: snapshot_id.integer(row).or(manifest.summary.as_ref().map(|summary| summary.snapshot_id)).unwrap_or(0),
            file_sequence_number: file_sequence_number.integer(row).unwrap_or(manifest.sequence_number),
            sort_order_id: sort_order_id.integer(row),
            statistics: FileStatistics {
                value_counts: value_counts.read_counts(row),
                null_counts: null_counts.read_counts(row),
                nan_counts: nan_counts.read_counts(row),
                lower_bounds: lower_bounds.read_bounds(row),
                upper_bounds: upper_bounds.read_bounds(row),
            },
        });
    }
    Ok(entries)
}
