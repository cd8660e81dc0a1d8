//! Grouping of sorted rows into the calls of a Python table.
//!
//! The rows of a group and their order depend only on the data. Which groups share a call depends on the cluster, but the
//! function sees one group at a time.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, UInt64Array};
use arrow::compute::{SortOptions, concat_batches, take_record_batch};
use arrow::row::{RowConverter, SortField};
use arrow::util::display::array_value_to_string;
use datafusion::common::{DataFusionError, Result};
use sheaf_errors::UserCodeError;

use super::PythonTableSpec;
use super::errors::to_query_error;
use super::group_key::{KEY_COLUMNS, decode_hashes};
use super::row_size::{RowsSize, measure_rows};

/// The largest number of groups in a call. They share its time limit.
const MAX_CALL_GROUPS: usize = 64;

/// Whole groups for one call.
pub(super) struct GroupedRows {
    pub(super) rows: RecordBatch,
    /// The first row of each group, followed by the number of rows.
    pub(super) offsets: Vec<usize>,
}

/// Buffers rows until they fill a call.
pub(super) struct GroupBuffer {
    spec: Arc<PythonTableSpec>,
    max_group_bytes: usize,
    batches: Vec<RecordBatch>,
    group_starts: Vec<usize>,
    /// The hash of the last group.
    group_id: Option<u128>,
    group_size: RowsSize,
    call_size: RowsSize,
}

impl GroupBuffer {
    pub(super) fn new(spec: Arc<PythonTableSpec>, max_group_bytes: usize) -> Self {
        let (group_size, call_size) = (RowsSize::default(), RowsSize::default());
        Self { spec, max_group_bytes, batches: Vec::new(), group_starts: Vec::new(), group_id: None, group_size, call_size }
    }

    /// Adds rows with their bucket and hash, and returns the calls that they complete.
    pub(super) fn push(&mut self, keyed: &RecordBatch) -> Result<Vec<GroupedRows>> {
        let width = keyed.num_columns() - KEY_COLUMNS;
        let rows = keyed.project(&(0..width).collect::<Vec<_>>())?;
        let ids = decode_hashes(keyed.column(width + 1))?;
        let (mut calls, mut start) = (Vec::new(), 0);
        for (row, (id, bytes)) in ids.into_iter().zip(measure_rows(&rows)).enumerate() {
            if self.group_id != Some(id) {
                if self.group_id > Some(id) {
                    return Err(DataFusionError::Internal("the input of a Python table is not sorted by group".to_owned()));
                }
                if self.call_size.reaches(RowsSize::FULL_CALL) || self.group_starts.len() >= MAX_CALL_GROUPS {
                    self.batches.push(rows.slice(start, row - start));
                    start = row;
                    calls.extend(self.flush()?);
                }
                self.group_starts.push(self.call_size.rows);
                (self.group_id, self.group_size) = (Some(id), RowsSize::default());
            }
            self.group_size.add_row(bytes);
            self.call_size.add_row(bytes);
            self.check_group_size(&rows, row)?;
        }
        self.batches.push(rows.slice(start, rows.num_rows() - start));
        Ok(calls)
    }

    /// Removes and returns the buffered groups. The last one must be complete.
    pub(super) fn flush(&mut self) -> Result<Option<GroupedRows>> {
        if std::mem::take(&mut self.call_size).rows == 0 {
            return Ok(None);
        }
        let rows = concat_batches(self.batches[0].schema_ref(), &self.batches)?;
        self.batches.clear();
        let mut offsets = std::mem::take(&mut self.group_starts);
        offsets.push(rows.num_rows());
        let rows = take_record_batch(&rows, &self.sort(&rows, &offsets)?)?;
        Ok(Some(GroupedRows { rows, offsets }))
    }

    /// Fails if the last group, which contains `row`, is too large.
    fn check_group_size(&self, rows: &RecordBatch, row: usize) -> Result<()> {
        let PythonTableSpec { name, table, .. } = self.spec.as_ref();
        if self.group_size.rows as u64 > table.max_group_rows {
            return Err(to_query_error(UserCodeError::Failed(format!(
                "tables.{name}: the group {} has more than {} rows; add a column to `by`, or raise `max_group_rows`",
                describe_values(rows, &table.by, row)?,
                table.max_group_rows
            ))));
        }
        if self.group_size.bytes > self.max_group_bytes {
            return Err(DataFusionError::ResourcesExhausted(format!(
                "tables.{name}: the group {} is larger than {} MiB; add a column to `by`, or select fewer columns in `from`",
                describe_values(rows, &table.by, row)?,
                self.max_group_bytes >> 20
            )));
        }
        Ok(())
    }

    /// Returns the permutation that sorts each group by `order`, or by all columns if there is none. Rejects ties in `order`.
    fn sort(&self, rows: &RecordBatch, offsets: &[usize]) -> Result<UInt64Array> {
        let PythonTableSpec { name, table, .. } = self.spec.as_ref();
        let columns: Vec<ArrayRef> = match table.order.is_empty() {
            true => rows.columns().to_vec(),
            false => table.order.iter().map(|name| find_column(rows, name)).collect::<Result<_>>()?,
        };
        let options = SortOptions { descending: false, nulls_first: false };
        let fields = columns.iter().map(|column| SortField::new_with_options(column.data_type().clone(), options));
        let keys = RowConverter::new(fields.collect())?.convert_columns(&columns)?;
        let mut positions: Vec<usize> = (0..rows.num_rows()).collect();
        for bounds in offsets.windows(2) {
            let group = &mut positions[bounds[0]..bounds[1]];
            group.sort_unstable_by_key(|row| keys.row(*row));
            if !table.order.is_empty()
                && let Some(tie) = group.windows(2).find(|pair| keys.row(pair[0]) == keys.row(pair[1]))
            {
                return Err(to_query_error(UserCodeError::Failed(format!(
                    "tables.{name}.order: the group {} has several rows with {}; add a column that breaks the tie",
                    describe_values(rows, &table.by, tie[0])?,
                    describe_values(rows, &table.order, tie[0])?
                ))));
            }
        }
        Ok(UInt64Array::from_iter_values(positions.into_iter().map(|row| row as u64)))
    }
}

fn find_column(rows: &RecordBatch, name: &str) -> Result<ArrayRef> {
    Ok(Arc::clone(rows.column(rows.schema_ref().index_of(name)?)))
}

/// Formats some values of a row as `a = 1, b = NULL`.
fn describe_values(rows: &RecordBatch, names: &[String], row: usize) -> Result<String> {
    let mut parts = Vec::new();
    for name in names {
        let column = find_column(rows, name)?;
        let value = if column.is_null(row) { "NULL".to_owned() } else { array_value_to_string(&column, row)? };
        parts.push(format!("{name} = {value:.100}"));
    }
    Ok(parts.join(", "))
}
