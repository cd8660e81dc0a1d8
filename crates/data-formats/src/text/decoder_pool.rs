//! Range reads in the text of files that can only be decoded from their start, such as compressed ones.
//!
//! A decoder is paused after each range and resumed for a later one, so a reader that moves forward decodes a file once.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{PinnedFile, PinnedObject};
use sheaf_data_storage::read_transform::FileDecoding;

use super::decode::decoded_text;

/// The number of paused decoders for each core. The oldest one is dropped first.
const DECODERS_PER_CORE: usize = 2;

/// The paused decoders of a table's readers.
#[derive(Default)]
pub struct DecoderPool(Mutex<Vec<PausedDecoder>>);

struct PausedDecoder {
    file: PinnedFile,
    text: BoxStream<'static, Result<Bytes, DataError>>,
    /// The latest chunks. They include the last range, because the tasks of adjacent shards both read it.
    chunks: VecDeque<Bytes>,
    /// The position of `chunks` in the text.
    buffered: Range<u64>,
}

impl DecoderPool {
    /// Returns a range of a file's decoded text.
    pub async fn read(&self, object: &PinnedObject, decoding: &FileDecoding, range: Range<u64>) -> Result<Vec<Bytes>, DataError> {
        let mut decoder = self.take_nearest(object.file(), range.start).unwrap_or_else(|| PausedDecoder {
            file: object.file().clone(),
            text: decoded_text(object, decoding),
            chunks: VecDeque::new(),
            buffered: 0..0,
        });
        // Read beyond the range, to find out whether the file ends with it.
        while decoder.buffered.end <= range.end {
            let Some(chunk) = decoder.text.try_next().await? else { return Ok(decoder.slice(&range)) };
            decoder.buffered.end += chunk.len() as u64;
            decoder.chunks.push_back(chunk);
            while let Some(passed) =
                decoder.chunks.pop_front_if(|chunk| decoder.buffered.start + chunk.len() as u64 <= range.start)
            {
                decoder.buffered.start += passed.len() as u64;
            }
        }
        let chunks = decoder.slice(&range);
        let limit = DECODERS_PER_CORE * std::thread::available_parallelism().map_or(1, usize::from);
        let mut decoders = self.lock();
        decoders.insert(0, decoder);
        decoders.truncate(limit);
        Ok(chunks)
    }

    /// Removes the decoder that has the least text to skip before a position.
    fn take_nearest(&self, file: &PinnedFile, position: u64) -> Option<PausedDecoder> {
        let mut decoders = self.lock();
        let usable =
            decoders.iter().enumerate().filter(|(_, decoder)| decoder.file == *file && decoder.buffered.start <= position);
        let (index, _) = usable.max_by_key(|(_, decoder)| decoder.buffered.start)?;
        Some(decoders.remove(index))
    }

    fn lock(&self) -> MutexGuard<'_, Vec<PausedDecoder>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for DecoderPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DecoderPool").finish_non_exhaustive()
    }
}

impl PausedDecoder {
    /// Returns the part of each buffered chunk that is within a range.
    fn slice(&self, range: &Range<u64>) -> Vec<Bytes> {
        let mut chunk_start = self.buffered.start;
        let clip = |chunk: &Bytes| {
            let [start, end] =
                [range.start, range.end].map(|bound| (bound.saturating_sub(chunk_start) as usize).min(chunk.len()));
            chunk_start += chunk.len() as u64;
            chunk.slice(start..end)
        };
        self.chunks.iter().map(clip).collect()
    }
}
