//! Runs the decoder of a load unit, either on the reader's thread or ahead of it on a blocking thread.

use sheaf_data_storage::error::DataError;
use tokio::sync::mpsc;

use super::{BUFFERED_BATCHES, DecodeJob, PreparedBatch};

/// The batches of a load unit, in the order in which they are decoded. Dropping it stops the decoder.
pub enum DecodedBatches {
    /// Each batch is decoded when it is requested.
    Inline(Box<DecodeJob>),
    /// A blocking thread decodes the batches ahead of the reader.
    Spawned(mpsc::Receiver<Result<PreparedBatch, DataError>>),
}

impl DecodedBatches {
    /// Starts to decode a unit.
    pub fn start(mut job: DecodeJob) -> Self {
        if job.is_small {
            return Self::Inline(Box::new(job));
        }
        let (sender, receiver) = mpsc::channel(BUFFERED_BATCHES);
        tokio::task::spawn_blocking(move || {
            while let Some(batch) = job.next().transpose() {
                // Stop after an error, or if the receiver was dropped. `|` does not short-circuit, so the error is still sent.
                if batch.is_err() | sender.blocking_send(batch).is_err() {
                    break;
                }
            }
        });
        Self::Spawned(receiver)
    }

    /// Returns the next non-empty batch, or `None` at the end of the unit.
    pub async fn next(&mut self) -> Result<Option<PreparedBatch>, DataError> {
        match self {
            Self::Inline(job) => {
                // Cached input never waits, so give other tasks and cancellation a turn now and then.
                tokio::task::coop::consume_budget().await;
                job.next()
            }
            Self::Spawned(receiver) => receiver.recv().await.transpose(),
        }
    }
}
