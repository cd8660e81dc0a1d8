//! A spilling queue of the rows that a window operator still needs, with access by row number.
//!
//! Rows are numbered from the start of the input, and stored in *pages* of one batch. A page consists of column groups,
//! which are read back separately. Readers only move forward and keep their current page, so the I/O is linear.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Weak};

use arrow::array::{ArrayRef, RecordBatch};
use datafusion::common::{Result, internal_err};
use sheaf_sql_spill::measure::measure_batch;
use sheaf_sql_spill::spill_file::{SpillFile, SpillSegment};

use super::resources::WindowResources;

/// The number of pages that never spill: the one being computed, and its neighbors.
const UNRESERVED_PAGES: usize = 3;
/// The number of pages per spill file. A file is removed with its last page.
const FILE_PAGES: usize = 4096;

struct Page {
    rows: Range<usize>,
    groups: Vec<StoredGroup>,
    reserved_bytes: usize,
}

enum StoredGroup {
    Resident(Vec<ArrayRef>),
    Spilled(SpillSegment),
}

pub(super) struct RowBuffer {
    pages: VecDeque<Page>,
    /// The number of rows that were ever added.
    pub(super) end: usize,
    reserved_bytes: usize,
    resources: WindowResources,
    file: Option<Weak<SpillFile>>,
    spilled_pages: usize,
}

impl RowBuffer {
    pub(super) fn new(resources: WindowResources) -> Self {
        Self { pages: VecDeque::new(), end: 0, reserved_bytes: 0, resources, file: None, spilled_pages: 0 }
    }

    /// Appends a page, which stays in memory at least until the next one arrives.
    pub(super) fn push(&mut self, row_count: usize, groups: Vec<Vec<ArrayRef>>) -> Result<()> {
        if self.pages.len() >= UNRESERVED_PAGES
            && let Some(mut page) = self.pages.pop_back()
        {
            self.reserve_or_spill(&mut page)?;
            self.pages.push_back(page);
        }
        let groups = groups.into_iter().map(StoredGroup::Resident).collect();
        self.pages.push_back(Page { rows: self.end..self.end + row_count, groups, reserved_bytes: 0 });
        self.end += row_count;
        Ok(())
    }

    fn reserve_or_spill(&mut self, page: &mut Page) -> Result<()> {
        let mut batches = Vec::new();
        for (index, group) in page.groups.iter().enumerate() {
            if let StoredGroup::Resident(columns) = group
                && !columns.is_empty()
            {
                let columns = columns.iter().map(|column| ("", Arc::clone(column), /* nullable */ true));
                batches.push((index, RecordBatch::try_from_iter_with_nullable(columns)?));
            }
        }
        let bytes: usize = batches.iter().map(|(_, batch)| measure_batch(batch)).sum();
        if self.resources.try_hold(self.reserved_bytes + bytes) {
            page.reserved_bytes = bytes;
            self.reserved_bytes += bytes;
            return Ok(());
        }

        let file = match self.file.as_ref().and_then(Weak::upgrade) {
            Some(file) if !self.spilled_pages.is_multiple_of(FILE_PAGES) => file,
            _ => self.resources.disk.create_file()?,
        };
        for (index, batch) in batches {
            page.groups[index] = StoredGroup::Spilled(file.append_batch(&batch)?);
        }
        self.file = Some(Arc::downgrade(&file));
        self.spilled_pages += 1;
        Ok(())
    }

    /// Drops the pages that lie entirely before `row`.
    pub(super) fn release_before(&mut self, row: usize) {
        let count = self.pages.partition_point(|page| page.rows.end <= row);
        self.reserved_bytes -= self.pages.drain(..count).map(|page| page.reserved_bytes).sum::<usize>();
        self.resources.try_hold(self.reserved_bytes);
    }

    fn find_page(&self, row: usize) -> Result<&Page> {
        match self.pages.get(self.pages.partition_point(|page| page.rows.end <= row)) {
            Some(page) if page.rows.start <= row => Ok(page),
            _ => internal_err!("row {row} of a window is not buffered"),
        }
    }

    /// Returns the rows of the page that contains `row`.
    pub(super) fn page_rows(&self, row: usize) -> Result<Range<usize>> {
        Ok(self.find_page(row)?.rows.clone())
    }

    /// Returns the rows and one column group of the page that contains `row`.
    pub(super) fn read(&self, group: usize, row: usize) -> Result<(Range<usize>, Vec<ArrayRef>)> {
        let page = self.find_page(row)?;
        let columns = match &page.groups[group] {
            StoredGroup::Resident(columns) => columns.clone(),
            StoredGroup::Spilled(segment) => segment.read_batch()?.columns().to_vec(),
        };
        Ok((page.rows.clone(), columns))
    }

    /// Returns the first column of a group for a nonempty range within one page.
    pub(super) fn read_slice(&self, group: usize, rows: Range<usize>) -> Result<ArrayRef> {
        let (page, columns) = self.read(group, rows.start)?;
        Ok(columns[0].slice(rows.start - page.start, rows.len()))
    }
}

/// Reads the first column of a group row by row, and decodes each page to one `T` per row.
pub(super) struct ColumnCursor<T> {
    start: usize,
    values: Vec<T>,
}

impl<T> Default for ColumnCursor<T> {
    fn default() -> Self {
        Self { start: 0, values: Vec::new() }
    }
}

impl<T> ColumnCursor<T> {
    #[inline(always)]
    pub(super) fn get(
        &mut self,
        buffer: &RowBuffer,
        group: usize,
        row: usize,
        decode: impl FnOnce(&ArrayRef) -> Result<Vec<T>>,
    ) -> Result<&T> {
        if row.wrapping_sub(self.start) >= self.values.len() {
            self.load(buffer, group, row, decode)?;
        }
        Ok(&self.values[row - self.start])
    }

    #[cold]
    #[inline(never)]
    fn load(
        &mut self,
        buffer: &RowBuffer,
        group: usize,
        row: usize,
        decode: impl FnOnce(&ArrayRef) -> Result<Vec<T>>,
    ) -> Result<()> {
        let (rows, columns) = buffer.read(group, row)?;
        self.values = decode(&columns[0])?;
        self.start = rows.start;
        Ok(())
    }
}
