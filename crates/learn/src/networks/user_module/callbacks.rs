//! Callbacks through which a subprocess reads and writes the tensors of a module, one chunk at a time, and asks for the key
//! of a row that fails.

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use sheaf_errors::{LearnError, UserCodeError};
use sheaf_learn_core::blob::BlobStore;
use sheaf_learn_core::shard::EncodedShard;
use sheaf_model_spec::user_code::{ShardRow, UserCodeCallback, UserCodeRunner};

use super::gradients::name_gradient_chunk;
use super::update_log::{UpdateLog, name_snapshot_chunk};

/// The size of a chunk of [`TensorAccess::Weights`].
const WEIGHT_CHUNK_BYTES: usize = 16 << 20;

/// The tensors that a call computes with.
#[derive(Clone, Copy)]
pub enum TensorAccess<'a> {
    /// Those at the end of an update log.
    Log(&'a UpdateLog, &'a dyn BlobStore),
    /// The parameters and buffers of local SGD, or the file of a trained model.
    Weights(&'a [u8]),
}

/// Returns the origin of a call's row, given its position in the call.
pub type RowLocator<'a> = &'a (dyn Fn(usize) -> Option<ShardRow> + Sync);

/// Returns the address of a shard's row.
pub fn address_row(shard: &EncodedShard, row: usize) -> ShardRow {
    ShardRow { shard: shard.index, shard_rows: shard.rows, row }
}

/// Answers the messages of one call.
pub struct ModuleCallbacks<'a> {
    pub runner: &'a UserCodeRunner,
    pub tensors: TensorAccess<'a>,
    pub locate_row: RowLocator<'a>,
}

/// A message of a subprocess. The last number of a message about a chunk is its index.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ModuleMessage {
    ReadWeights(usize),
    ReadSnapshot(usize),
    WriteSnapshot(usize),
    /// Asks for one or more updates from a step on. Each has its settings, and then its chunks, which are empty if stored.
    ReadUpdates(u64),
    /// Asks for a stored chunk of a step.
    ReadGradient(u64, usize),
    /// Asks for the key of a row of the call. The answer is empty if it is unknown.
    DescribeRow(usize),
}

impl TensorAccess<'_> {
    fn respond(self, message: ModuleMessage, payload: Option<Vec<u8>>) -> Result<Vec<Vec<u8>>, LearnError> {
        match (self, message, payload) {
            (Self::Weights(bytes), ModuleMessage::ReadWeights(index), None) => {
                Ok(bytes.chunks(WEIGHT_CHUNK_BYTES).nth(index).map(<[u8]>::to_vec).into_iter().collect())
            }
            (Self::Log(log, store), ModuleMessage::ReadSnapshot(index), None) => {
                read_chunk(store, &name_snapshot_chunk(log.snapshot_step, index))
            }
            (Self::Log(log, store), ModuleMessage::WriteSnapshot(index), Some(chunk)) => {
                store.write_temporary(&name_snapshot_chunk(log.end_step(), index), chunk).map(|()| Vec::new())
            }
            (Self::Log(log, store), ModuleMessage::ReadUpdates(step), None) => {
                let mut payloads = Vec::new();
                for update in log.read_updates(store, step)? {
                    payloads.push(json!(update.settings).to_string().into_bytes());
                    payloads.extend(update.chunks.iter().map(|chunk| chunk.inline_bytes().to_vec()));
                }
                Ok(payloads)
            }
            (Self::Log(_, store), ModuleMessage::ReadGradient(step, index), None) => {
                read_chunk(store, &name_gradient_chunk(step, index))
            }
            _ => Err(LearnError::Data(format!("the Python subprocess sent the unexpected message {message:?}"))),
        }
    }
}

fn read_chunk(store: &dyn BlobStore, name: &str) -> Result<Vec<Vec<u8>>, LearnError> {
    let blob = store.read_temporary(name)?;
    let bytes: &[u8] = (*blob).as_ref();
    Ok(vec![bytes.to_vec()])
}

impl UserCodeCallback for ModuleCallbacks<'_> {
    fn answer(&self, message: &RawValue, mut payloads: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, UserCodeError> {
        let message = serde_json::from_str(message.get())
            .map_err(|error| UserCodeError::Failed(format!("invalid message from the Python subprocess: {error}")))?;
        if let ModuleMessage::DescribeRow(position) = message {
            let label = (self.locate_row)(position).and_then(|row| self.runner.host.as_ref()?.describe_row(row));
            return Ok(label.map(String::into_bytes).into_iter().collect());
        }
        self.tensors.respond(message, payloads.pop()).map_err(|error| match error {
            LearnError::Storage(message) => UserCodeError::Unavailable(message),
            LearnError::UserCode(error) => error,
            other => UserCodeError::Failed(other.to_string()),
        })
    }
}

impl std::fmt::Debug for ModuleCallbacks<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ModuleCallbacks").finish_non_exhaustive()
    }
}
