//! Partitioned writes: groups buffered rows by their partition, and keeps their order within it.
//!
//! The rows are encoded one partition at a time, so the memory does not depend on the number of partitions.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, Hasher};
use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};
use sheaf_data_formats::columns::batches::BATCH_ROWS;
use sheaf_data_formats::columns::gather::{RowPosition, gather_rows, take_rows};
use sheaf_data_formats::hive_paths::format_partition_segment;
use xxhash_rust::xxh3::xxh3_64;

use super::layout::{FileLayout, PartitionValues};

/// The average length at which runs of consecutive rows are cheaper to encode as slices than to copy.
const MIN_RUN_ROWS: usize = 1024;

/// Hashes a key several times as fast as the default hasher.
#[derive(Default)]
struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 ^= xxh3_64(bytes);
    }

    fn write_usize(&mut self, length: usize) {
        self.0 ^= length as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Rows that are grouped by partition.
#[derive(Default)]
pub(super) struct PartitionBuffer {
    batches: Vec<RecordBatch>,
    /// The rows of each partition.
    positions: Vec<Vec<RowPosition>>,
    /// The index of each partition in `positions`.
    by_values: BTreeMap<PartitionValues, usize>,
    /// The same indexes by Arrow's row format, in which null and the empty string are two keys.
    by_key: HashMap<Box<[u8]>, usize, BuildHasherDefault<KeyHasher>>,
    pub(super) rows: usize,
    /// The size of the values and their positions.
    pub(super) bytes: usize,
}

impl PartitionBuffer {
    /// Adds rows, with the values of their partition columns.
    pub(super) fn push(
        &mut self,
        mut batch: RecordBatch,
        partition_columns: &[ArrayRef],
        layout: &FileLayout,
    ) -> Result<(), ArrowError> {
        let batch_index = self.batches.len() as u32;
        if partition_columns.is_empty() {
            let partition = self.find_partition(&[], 0, layout)?;
            self.positions[partition].extend((0..batch.num_rows() as u32).map(|row| (batch_index, row)));
        } else {
            let fields = partition_columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
            let keys = RowConverter::new(fields)?.convert_columns(partition_columns)?;
            // The partitions of this batch, each with the number of its earlier rows.
            let mut extended = Vec::new();
            for (row, key) in keys.iter().enumerate() {
                let partition = if let Some(known) = self.by_key.get(key.data()) {
                    *known
                } else {
                    let partition = self.find_partition(partition_columns, row, layout)?;
                    self.by_key.insert(key.data().into(), partition);
                    partition
                };
                let positions = &mut self.positions[partition];
                if positions.last().is_none_or(|(batch, _)| *batch != batch_index) {
                    extended.push((partition, positions.len()));
                }
                positions.push((batch_index, row as u32));
            }

            // Group the rows while the batch is in the cache, so that a partition is later copied in runs.
            let mut order = Vec::with_capacity(batch.num_rows());
            for (partition, start) in extended {
                let moves = self.positions[partition][start..].iter_mut().zip(order.len() as u32..batch.num_rows() as u32);
                order.extend(moves.map(|((_, row), new_row)| std::mem::replace(row, new_row)));
            }
            if !order.is_sorted() {
                batch = take_rows(&batch, &order.into())?;
            }
        }

        self.rows += batch.num_rows();
        self.bytes += measure_rows(&batch) + batch.num_rows() * size_of::<RowPosition>();
        self.batches.push(batch);
        Ok(())
    }

    /// Returns the index of a row's partition, which is added if it is new.
    fn find_partition(&mut self, columns: &[ArrayRef], row: usize, layout: &FileLayout) -> Result<usize, ArrowError> {
        let mut values = PartitionValues::new();
        for column in columns {
            if let Some(table) = &layout.table {
                values.push(table.format_key(&column.slice(row, 1))?);
                continue;
            }
            let text = cast(&column.slice(row, 1), &DataType::Utf8)?;
            // A string that has the directory of null belongs to that partition.
            let has_own_directory = |value: &&str| format_partition_segment("", value) != format_partition_segment("", "");
            values.push(text.as_string::<i32>().iter().flatten().filter(has_own_directory).collect());
        }
        let index = *self.by_values.entry(values).or_insert(self.positions.len());
        self.positions.resize_with(self.by_values.len(), Vec::new);
        Ok(index)
    }

    /// Removes the first partition, and returns the positions of its rows.
    pub(super) fn pop_partition(&mut self) -> Option<(PartitionValues, Vec<RowPosition>)> {
        let (values, index) = self.by_values.pop_first()?;
        Some((values, std::mem::take(&mut self.positions[index])))
    }

    /// Returns the rows at these positions.
    pub(super) fn gather(&self, positions: &[RowPosition]) -> Result<Vec<RecordBatch>, ArrowError> {
        let runs = || positions.chunk_by(|a, b| (a.0, a.1 + 1) == *b);
        if self.positions.len() == 1 || runs().nth(positions.len() / MIN_RUN_ROWS).is_none() {
            return Ok(runs().map(|run| self.batches[run[0].0 as usize].slice(run[0].1 as usize, run.len())).collect());
        }
        positions.chunks(BATCH_ROWS).map(|positions| gather_rows(&self.batches, positions)).collect()
    }
}

/// Returns the size of a batch's values. Unlike Arrow's own measures, it does not depend on how the batch was built.
pub fn measure_rows(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(|column| measure_values(column.as_ref(), 0..batch.num_rows())).sum()
}

fn measure_values(array: &dyn Array, rows: Range<usize>) -> usize {
    if let Some(width) = array.data_type().primitive_width() {
        return width * rows.len();
    }
    // The content of a null is undefined.
    let content_bytes = match array.nulls() {
        None => measure_content(array, rows.clone()),
        Some(nulls) => {
            let nulls = nulls.slice(rows.start, rows.len());
            nulls.valid_slices().map(|(start, end)| measure_content(array, rows.start + start..rows.start + end)).sum()
        }
    };
    content_bytes + size_of::<i32>() * rows.len()
}

/// Returns the size of the bytes or the children of rows that are not null.
fn measure_content(array: &dyn Array, rows: Range<usize>) -> usize {
    let span = |offsets: &[i32]| offsets[rows.start] as usize..offsets[rows.end] as usize;
    match array.data_type() {
        DataType::Utf8 => span(array.as_string::<i32>().value_offsets()).len(),
        DataType::Binary => span(array.as_binary::<i32>().value_offsets()).len(),
        DataType::List(_) => {
            measure_values(array.as_list::<i32>().values().as_ref(), span(array.as_list::<i32>().value_offsets()))
        }
        DataType::FixedSizeList(_, size) => {
            measure_values(array.as_fixed_size_list().values().as_ref(), rows.start * *size as usize..rows.end * *size as usize)
        }
        DataType::Map(..) => measure_values(array.as_map().entries(), span(array.as_map().value_offsets())),
        DataType::Struct(_) => array.as_struct().columns().iter().map(|field| measure_values(field.as_ref(), rows.clone())).sum(),
        _ => 0,
    }
}
