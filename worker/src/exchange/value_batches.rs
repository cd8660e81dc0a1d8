//! Batching of encoded partials into messages of bounded size, and their reassembly.

use bytes::BytesMut;
use sheaf_proto::v1::BlockValue;

/// Groups values into messages of about `max_bytes` bytes. A larger value is split across several messages of its own,
/// in each of which `more` is the number of bytes still to come.
pub(crate) fn batch_values(values: Vec<BlockValue>, max_bytes: usize) -> Vec<Vec<BlockValue>> {
    let mut messages: Vec<Vec<BlockValue>> = Vec::new();
    let mut free_bytes = 0;
    for mut block in values {
        if block.value.len() > max_bytes {
            let mut remaining_bytes = std::mem::take(&mut block.value);
            while !remaining_bytes.is_empty() {
                let value = remaining_bytes.split_to(remaining_bytes.len().min(max_bytes));
                messages.push(vec![BlockValue { value, more: remaining_bytes.len() as u64, ..block.clone() }]);
            }
            free_bytes = 0;
            continue;
        }
        // Start a new message if the value does not fit. `max(1)` ensures that an empty value also has a message to go
        // into.
        if free_bytes < block.value.len().max(1) {
            messages.push(Vec::new());
            free_bytes = max_bytes;
        }
        free_bytes -= block.value.len();
        if let Some(last) = messages.last_mut() {
            last.push(block);
        }
    }
    messages
}

/// Reverses [`batch_values`].
#[derive(Default)]
pub(crate) struct ValueAssembler {
    values: Vec<BlockValue>,
    /// The chunks that have arrived of a large value.
    chunks: BytesMut,
}

impl ValueAssembler {
    /// Adds the values of the next message.
    pub(crate) fn extend(&mut self, batch: Vec<BlockValue>) {
        for block in batch {
            if block.more == 0 && self.chunks.is_empty() {
                self.values.push(block);
                continue;
            }
            self.chunks.reserve(block.value.len() + block.more as usize);
            self.chunks.extend_from_slice(&block.value);
            if block.more == 0 {
                self.values.push(BlockValue { value: self.chunks.split().freeze(), ..block });
            }
        }
    }

    pub(crate) fn finish(self) -> Vec<BlockValue> {
        self.values
    }
}
