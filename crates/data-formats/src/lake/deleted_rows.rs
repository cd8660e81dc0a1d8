//! Deleted rows of a Parquet file: reads Delta deletion vectors, and Iceberg's position delete files and Puffin vectors.

use std::ops::Range;

use arrow::array::{Array, AsArray, BooleanArray, BooleanBufferBuilder};
use arrow::datatypes::{DataType, Int64Type};
use async_trait::async_trait;
use parquet::arrow::arrow_reader::RowSelection;
use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{PinnedFile, PinnedObject};
use sheaf_data_storage::read_transform::DeleteContent;
use sheaf_data_storage::stores::StoreRegistry;

use crate::columns::batches::BATCH_ROWS;
use crate::inference::schema_tasks::SchemaTask;
use crate::lake::delta;
use crate::parquet_file::{ParquetFile, find_leaves, has_misleading_statistics};

/// The bytes that precede the bitmap of a deletion vector.
const VECTOR_MAGIC: [u8; 4] = [0xD1, 0xD3, 0x39, 0x64];

/// The positions of the deleted rows in one file.
#[derive(Debug, Default)]
pub struct DeletedRows(pub(crate) RoaringTreemap);

impl DeletedRows {
    /// Reads the deletion vectors and delete files that the pin of a file names.
    pub async fn read(object: &PinnedObject) -> Result<Self, DataError> {
        let Some(rewrite) = object.file().parquet_rewrite() else { return Ok(Self::default()) };
        let mut rows = match &rewrite.deletion_vector {
            Some(descriptor) => delta::read_deletion_vector(object, &rewrite.table, descriptor).await?,
            None => RoaringTreemap::new(),
        };
        if let Some(descriptor) = &rewrite.selection_vector {
            let stored_rows = rewrite.stored_rows.ok_or_else(|| DataError::internal(&object.file().location, "no row count"))?;
            let mut others = RoaringTreemap::new();
            others.insert_range(0..stored_rows);
            rows |= others - delta::read_deletion_vector(object, &rewrite.table, descriptor).await?;
        }
        for file in &rewrite.delete_files {
            let deletes = object.open_delete_file(file)?;
            rows |= match &file.content {
                DeleteContent::Positions { data_file } => read_positions(deletes, data_file).await?,
                DeleteContent::Vector { offset, length } => {
                    read_vector(&deletes, *offset..offset.saturating_add(*length)).await?
                }
            };
        }
        if let Some((last, stored)) = rows.max().zip(rewrite.stored_rows).filter(|(last, stored)| last >= stored) {
            let message = format!("the table deletes the row at position {last}, but the file has only {stored} rows");
            return Err(DataError::input(&object.file().location, message));
        }
        Ok(Self(rows))
    }

    /// Returns the number of rows in a range that are not deleted.
    pub fn count_live(&self, rows: Range<u64>) -> u64 {
        let live_before = |row: u64| row - row.checked_sub(1).map_or(0, |previous| self.0.rank(previous));
        live_before(rows.end) - live_before(rows.start)
    }

    /// Returns the length of the shortest prefix of a range that has `count` live rows.
    pub fn measure_prefix(&self, rows: Range<u64>, count: u64) -> u64 {
        let mut lengths = count..rows.end - rows.start;
        while !lengths.is_empty() {
            let middle = lengths.start.midpoint(lengths.end);
            if self.count_live(rows.start..rows.start + middle) < count {
                lengths.start = middle + 1;
            } else {
                lengths.end = middle;
            }
        }
        lengths.start
    }

    /// Returns whether each row of a range is live, or `None` if all are.
    pub fn mask_live(&self, rows: Range<u64>) -> Option<BooleanArray> {
        let mut deleted = self.0.iter();
        deleted.advance_to(rows.start);
        let mut deleted = deleted.take_while(|row| *row < rows.end).peekable();
        deleted.peek()?;
        let length = (rows.end - rows.start) as usize;
        let mut mask = BooleanBufferBuilder::new(length);
        mask.append_n(length, true);
        deleted.for_each(|row| mask.set_bit((row - rows.start) as usize, false));
        Some(BooleanArray::new(mask.finish(), None))
    }

    /// Selects the live rows of a file that stores `total` rows.
    pub fn select_live(&self, total: u64) -> RowSelection {
        let deleted = || self.0.iter().take_while(|row| *row < total).map(|row| row as usize);
        let starts = std::iter::once(0).chain(deleted().map(|row| row + 1));
        let ranges = starts.zip(deleted().chain([total as usize])).map(|(start, end)| start..end);
        RowSelection::from_consecutive_ranges(ranges.filter(|range| !range.is_empty()), total as usize)
    }
}

/// Reads a blob of a Puffin file: a length, the magic bytes, a bitmap, and the CRC-32 of the last two.
async fn read_vector(object: &PinnedObject, bytes: Range<u64>) -> Result<RoaringTreemap, DataError> {
    let corrupt = || DataError::input(&object.file().location, format!("the deletion vector in the bytes {bytes:?} is corrupt"));
    if bytes.is_empty() || bytes.end > object.file().size {
        return Err(corrupt());
    }
    let blob = object.read(bytes.clone()).await?;
    let decode = || {
        let (length, rest) = blob.split_first_chunk::<4>()?;
        let (body, checksum) = rest.split_last_chunk::<4>()?;
        let is_intact =
            u32::from_be_bytes(*length) as usize == body.len() && u32::from_be_bytes(*checksum) == crc32fast::hash(body);
        RoaringTreemap::deserialize_from(body.strip_prefix(&VECTOR_MAGIC).filter(|_| is_intact)?).ok()
    };
    decode().ok_or_else(corrupt)
}

/// Reads the positions that a position delete file has for one data file.
async fn read_positions(object: PinnedObject, data_file: &str) -> Result<RoaringTreemap, DataError> {
    let invalid = |problem: &str| DataError::input(&object.file().location, format!("the position delete file {problem}"));
    let file = ParquetFile::from_object(object.clone()).await?;
    let find_column = |name: &str| file.schema().index_of(name).map_err(|_| invalid(&format!("has no column `{name}`")));
    let columns = [find_column("file_path")?, find_column("pos")?];
    let path_leaf = find_leaves(file.metadata(), columns[0]).start;

    let mut deleted = RoaringTreemap::new();
    for (index, group) in file.metadata().row_groups().iter().enumerate() {
        // The rows are sorted by path, so most row groups of a shared file can be skipped.
        let chunk = group.columns().get(path_leaf).filter(|chunk| !has_misleading_statistics(chunk));
        let bounds =
            chunk.and_then(|chunk| chunk.statistics()).and_then(|values| values.min_bytes_opt().zip(values.max_bytes_opt()));
        if group.num_rows() == 0 || bounds.is_some_and(|(min, max)| !(min..=max).contains(&data_file.as_bytes())) {
            continue;
        }
        let mut reader = file.fetch(index, 0..group.num_rows().unsigned_abs(), &columns, &[], BATCH_ROWS).await?;
        while let Some((_, batch)) = reader.next(&[DataType::Utf8, DataType::Int64])? {
            if batch.iter().any(|column| column.null_count() > 0) {
                return Err(invalid("has a null"));
            }
            let rows = batch[0].as_string::<i32>().iter().zip(batch[1].as_primitive::<Int64Type>().values());
            deleted.extend(rows.filter(|(path, _)| *path == Some(data_file)).map(|(_, position)| *position as u64));
        }
    }
    Ok(deleted)
}

/// Counts the deleted rows of a file for which the table's metadata has no count. Planning needs exact row counts.
#[derive(Serialize, Deserialize)]
pub(crate) struct DeletedRowsTask(pub(crate) PinnedFile);

#[async_trait]
impl SchemaTask for DeletedRowsTask {
    const KIND: &'static str = "deleted_rows";
    type Output = u64;

    fn file(&self) -> &PinnedFile {
        &self.0
    }

    fn read_bytes(&self) -> u64 {
        self.0.parquet_rewrite().map_or(0, |rewrite| rewrite.delete_files.iter().map(|file| file.size).sum())
    }

    async fn run(&self, stores: &StoreRegistry) -> Result<u64, DataError> {
        Ok(DeletedRows::read(&self.0.open(stores)?).await?.0.len())
    }
}
