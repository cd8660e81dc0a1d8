//! Prefetches the row groups that hold a range of rows, so that small remote files do not cost a round trip each.
//!
//! Only the stored bytes are fetched ahead. Row groups are decoded in order, and an error is reported when its row group
//! is reached. Local files are not prefetched.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use sheaf_data_formats::source::LoadUnit;
use sheaf_data_shards::loader::{CompiledPrepare, DecodeJob, DecodedBatches, UnitLoader};
use sheaf_data_storage::error::DataError;
use tokio_util::task::AbortOnDropHandle;

/// The maximum number of row groups or footers that one reader fetches ahead.
pub(crate) const PREFETCH_UNITS: usize = 16;

/// The maximum size of the row groups that one reader fetches ahead. For larger ones, latency hardly matters.
pub(crate) const PREFETCH_BYTES: u64 = 16 << 20;

/// A fetch that was started ahead of its use.
struct PendingFetch {
    task: AbortOnDropHandle<Result<DecodeJob, DataError>>,
    /// The estimated size of the fetch.
    bytes: u64,
}

/// The load units (Parquet row groups) of a range of rows, in order. Dropping it cancels the pending fetches.
pub(crate) struct UnitQueue {
    loader: Arc<UnitLoader>,
    prepare: Arc<CompiledPrepare>,
    /// The global numbers of the rows that have not been requested yet.
    rows: Range<u64>,
    /// The index of the next unit.
    next_unit: usize,
    /// The global number of the next unit's first row.
    unit_start: u64,
    pending: VecDeque<PendingFetch>,
}

impl UnitQueue {
    /// Creates the queue. Nothing is fetched yet.
    pub(crate) fn new(loader: Arc<UnitLoader>, query: Arc<CompiledPrepare>, rows: Range<u64>) -> Self {
        Self { loader, prepare: query, rows, next_unit: 0, unit_start: 0, pending: VecDeque::new() }
    }

    /// Leaves out rows at the start of the range. No unit must have been requested yet.
    pub(crate) fn skip_rows(&mut self, rows: u64) {
        self.rows.start += rows;
    }

    /// Starts to decode the next unit. Returns `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<DecodedBatches>, DataError> {
        let job = match self.pending.pop_front() {
            Some(PendingFetch { task, .. }) => {
                self.prefetch();
                task.await.map_err(|e| DataError::internal("prefetch", e))??
            }
            None => {
                let Some((unit, row_range)) = self.peek() else { return Ok(None) };
                self.rows.start += row_range.end - row_range.start;
                self.prefetch();
                self.loader.fetch(&self.prepare, unit, row_range).await?
            }
        };
        Ok(Some(DecodedBatches::start(job)))
    }

    /// Starts fetches until a limit is reached.
    fn prefetch(&mut self) {
        while self.pending.len() < PREFETCH_UNITS {
            let Some((unit, row_range)) = self.peek() else { return };
            let Some(bytes) = self.loader.estimate_remote_bytes(&self.prepare, &unit) else { return };
            if bytes.saturating_add(self.pending.iter().map(|fetch| fetch.bytes).sum()) > PREFETCH_BYTES {
                return;
            }
            self.rows.start += row_range.end - row_range.start;
            let (loader, query) = (Arc::clone(&self.loader), Arc::clone(&self.prepare));
            let task = tokio::spawn(async move { loader.fetch(&query, unit, row_range).await });
            self.pending.push_back(PendingFetch { task: AbortOnDropHandle::new(task), bytes });
        }
    }

    /// Returns the first unit that has not been requested, and the range of rows to read within it.
    fn peek(&mut self) -> Option<(LoadUnit, Range<u64>)> {
        while !self.rows.is_empty() {
            let unit = *self.loader.dataset.units.get(self.next_unit)?;
            let end = self.unit_start + unit.rows;
            if end > self.rows.start {
                return Some((unit, self.rows.start - self.unit_start..self.rows.end.min(end) - self.unit_start));
            }
            (self.next_unit, self.unit_start) = (self.next_unit + 1, end);
        }
        None
    }
}
