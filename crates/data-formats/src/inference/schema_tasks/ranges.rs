//! Splits schema inference over large files into byte ranges that workers read in parallel.
//!
//! A range task guesses where its first record begins. The guesses are right if every range ends where the next one
//! begins. If they are not, or if a range has an error, one task reads the whole file. Only that task reports errors in
//! the data, so they have the line numbers of a sequential read.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, future};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{PinnedFile, PinnedObject, READ_CHUNK_BYTES};
use sheaf_data_storage::stores::StoreRegistry;

use super::{InputError, SchemaTask, TaskRunner};

/// The number of ranges of a file, unless they would be shorter than one chunk or longer than [`MAX_RANGE_CHUNKS`]
/// chunks.
const RANGES_PER_FILE: u64 = 64;
/// The maximum length of a range, in chunks of [`READ_CHUNK_BYTES`] bytes.
const MAX_RANGE_CHUNKS: u64 = 32;
/// The bytes before an offset that are searched first for the start of a record.
const SHORT_WINDOW_BYTES: u64 = 64 << 10;

/// A schema inference pass over all records of a file, for one family of formats.
#[async_trait]
pub trait FilePass: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The kind of the task that reads a whole file.
    const FILE_KIND: &'static str;
    /// The kind of the task that reads a range.
    const RANGE_KIND: &'static str;
    /// The summary of a file or a range.
    type Summary: Serialize + DeserializeOwned + Send + 'static;

    /// Reads a whole file.
    async fn read_file(&self, stores: &StoreRegistry, file: &PinnedFile) -> Result<Self::Summary, DataError>;

    /// Returns whether reading the file in ranges is worth trying.
    fn can_split(&self, file: &PinnedFile) -> bool;

    /// Reads the records that end within a range. Returns `None` if they cannot be read without the rest of the file.
    async fn read_range(
        &self,
        stores: &StoreRegistry,
        file: &PinnedFile,
        range: Range<u64>,
    ) -> Result<Option<RangeSummary<Self::Summary>>, DataError>;

    /// Appends the summary of the next range. Returns `None` if the result could differ from that of a sequential read.
    fn merge(&self, summary: Self::Summary, next: Self::Summary) -> Option<Self::Summary>;

    /// Returns whether the merged summary of all ranges is certain to equal that of a sequential read.
    fn is_exact(&self, _summary: &Self::Summary) -> bool {
        true
    }
}

/// The result of reading a range.
#[derive(Serialize, Deserialize)]
pub struct RangeSummary<S> {
    /// The bytes of the records that were read.
    pub bytes: Range<u64>,
    /// The summary of those records.
    pub summary: S,
}

/// Reads a whole file.
#[derive(Serialize, Deserialize)]
pub(crate) struct FileTask<P> {
    pass: P,
    file: PinnedFile,
}

#[async_trait]
impl<P: FilePass> SchemaTask for FileTask<P> {
    const KIND: &'static str = P::FILE_KIND;
    type Output = P::Summary;

    fn file(&self) -> &PinnedFile {
        &self.file
    }

    async fn run(&self, stores: &StoreRegistry) -> Result<Self::Output, DataError> {
        self.pass.read_file(stores, &self.file).await
    }
}

/// Reads a range of a file.
#[derive(Serialize, Deserialize)]
pub(crate) struct RangeTask<P> {
    pass: P,
    file: PinnedFile,
    range: Range<u64>,
}

#[async_trait]
impl<P: FilePass> SchemaTask for RangeTask<P> {
    const KIND: &'static str = P::RANGE_KIND;
    type Output = Option<RangeSummary<P::Summary>>;

    fn file(&self) -> &PinnedFile {
        &self.file
    }

    fn input_bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// A range is worth a batch of its own, even the short last one of a file.
    fn read_bytes(&self) -> u64 {
        self.input_bytes().max(READ_CHUNK_BYTES)
    }

    async fn run(&self, stores: &StoreRegistry) -> Result<Self::Output, DataError> {
        // An error may come from a wrong guess. If it is real, the task that reads the whole file reports it.
        let result = InputError::capture(self.pass.read_range(stores, &self.file, self.range.clone()).await)?;
        Ok(result.ok().flatten())
    }
}

type RangeOutputs<S> = BoxStream<'static, Result<Option<RangeSummary<S>>, DataError>>;

impl TaskRunner {
    /// Returns whether a file is large enough to be read in ranges, and there are workers to read them.
    pub(crate) fn would_split(&self, file: &PinnedFile) -> bool {
        self.is_distributed() && file.size > READ_CHUNK_BYTES && file.decoding.is_none()
    }

    /// Makes a pass over files and returns their summaries in order.
    pub fn read_files<P: FilePass>(&self, pass: P, files: &[PinnedFile]) -> BoxStream<'static, Result<P::Summary, DataError>> {
        let (mut range_tasks, mut file_tasks, mut split_files) = (Vec::new(), Vec::new(), Vec::new());
        for file in files {
            let file_task = FileTask { pass: pass.clone(), file: file.clone() };
            if self.would_split(file) && pass.can_split(file) {
                let ranges = split_into_ranges(file.size);
                split_files.push(Some((file_task, ranges.len())));
                range_tasks.extend(ranges.into_iter().map(|range| RangeTask { pass: pass.clone(), file: file.clone(), range }));
            } else {
                split_files.push(None);
                file_tasks.push(file_task);
            }
        }
        // Merge the range outputs of each split file. If they cannot be merged, it falls back to its whole-file task.
        let state = (self.clone(), self.run_all(range_tasks), self.run_all(file_tasks), split_files.into_iter());
        let summaries = stream::unfold(state, |(runner, mut range_outputs, mut file_outputs, mut split_files)| async move {
            let summary = match split_files.next()? {
                None => future::ready(file_outputs.next().await?).boxed(),
                Some((task, range_count)) => match merge_ranges(&task.pass, &mut range_outputs, range_count).await.transpose() {
                    Some(result) => future::ready(result).boxed(),
                    None => runner.run(task),
                },
            };
            Some((summary, (runner, range_outputs, file_outputs, split_files)))
        });
        summaries.buffered(self.max_in_flight).boxed()
    }
}

/// Consumes the outputs of one file's ranges. Returns `None` if the file must be read as a whole.
async fn merge_ranges<P: FilePass>(
    pass: &P,
    outputs: &mut RangeOutputs<P::Summary>,
    range_count: usize,
) -> Result<Option<P::Summary>, DataError> {
    let mut merged: Option<RangeSummary<P::Summary>> = None;
    // Consume all of the file's outputs even after a failure, so that the stream stays aligned with the files.
    for index in 0..range_count {
        let next = outputs.next().await.transpose()?.flatten();
        merged = match (merged, next) {
            (None, first) if index == 0 => first,
            (Some(previous), Some(next)) if previous.bytes.end == next.bytes.start => {
                let bytes = previous.bytes.start..next.bytes.end;
                pass.merge(previous.summary, next.summary).map(|summary| RangeSummary { bytes, summary })
            }
            _ => None,
        };
    }
    Ok(merged.map(|merged| merged.summary).filter(|summary| pass.is_exact(summary)))
}

/// Splits a file at multiples of [`READ_CHUNK_BYTES`], which is where the reads of a sequential pass end too.
fn split_into_ranges(size: u64) -> Vec<Range<u64>> {
    let length = (size / RANGES_PER_FILE / READ_CHUNK_BYTES).clamp(1, MAX_RANGE_CHUNKS) * READ_CHUNK_BYTES;
    (0..size.div_ceil(length)).map(|index| index * length..size.min((index + 1) * length)).collect()
}

/// Returns the bytes from the start of the record that contains `offset` up to that offset, or `None` if the record begins
/// too far before it. `find_start` returns the position after the last complete record in a window of the file.
pub async fn read_partial_record(
    object: &PinnedObject,
    offset: u64,
    find_start: &(dyn Fn(&[u8]) -> Option<usize> + Sync),
) -> Result<Option<Bytes>, DataError> {
    if offset == 0 {
        return Ok(Some(Bytes::new()));
    }
    for length in [SHORT_WINDOW_BYTES, READ_CHUNK_BYTES] {
        let window = object.read(offset.saturating_sub(length)..offset).await?;
        if let Some(start) = find_start(&window) {
            return Ok(Some(window.slice(start..)));
        }
    }
    Ok(None)
}
