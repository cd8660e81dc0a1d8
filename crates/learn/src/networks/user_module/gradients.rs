//! Chunked, sparse gradients of synchronous training, which the runner's `network_gradients.py` encodes and decodes.
//!
//! The parameters and buffers form one vector, which is cut into *chunks* that depend only on the module. A chunk has
//! the number of its *runs*, the ascending offset and the length of each as `u32`, and then their values. A run is the
//! chunk's part of a dense tensor, or one row of an embedding table. Two runs are therefore either equal or disjoint.
//!
//! Any bytes after the values are *records*, in which blocks state what else they changed. A sum concatenates them.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::{BlobStore, decode_u32, encode_u32};
use sheaf_numeric::partial::MergeablePartial;

use super::float_bytes::{FloatBytes, add_floats};
use crate::networks::messages::add_loss;

/// The largest part of a summed gradient that travels in messages. The rest passes through the store.
pub const MAX_INLINE_GRADIENT_BYTES: usize = 16 << 20;

/// The division of a module's gradient, which its first block determines.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct GradientLayout {
    /// The end of each chunk in the vector.
    pub chunk_ends: Vec<u64>,
    /// The indices of the parameters whose gradients are sent as rows.
    pub tables: Vec<usize>,
    /// Those of them whose gradients a module's own optimizer receives as sparse tensors.
    pub sparse: Vec<usize>,
    /// The expected size of a block's gradient.
    pub bytes: usize,
}

/// One chunk of a gradient.
#[derive(Debug, Serialize, Deserialize)]
pub enum GradientChunk {
    Inline(FloatBytes),
    /// The size of a complete sum that is in the store.
    Stored(usize),
}

/// The position of a chunk in the training.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ChunkPosition {
    pub step: u64,
    pub index: usize,
    /// The number of chunks in a gradient.
    pub count: usize,
}

/// Returns the name of a stored chunk.
pub fn name_gradient_chunk(step: u64, index: usize) -> String {
    format!("{step}-gradient-{index}")
}

impl GradientChunk {
    /// Checks the layout of a chunk from a subprocess.
    pub fn parse(bytes: Vec<u8>) -> Option<Self> {
        let is_complete = bytes.len() >= measure_header(&bytes) && bytes.len() >= find_records(&bytes);
        is_complete.then_some(Self::Inline(FloatBytes(bytes)))
    }

    /// Returns the content, which is empty if it is in the store.
    pub fn inline_bytes(&self) -> &[u8] {
        match self {
            Self::Inline(bytes) => &bytes.0,
            Self::Stored(_) => &[],
        }
    }

    pub fn size(&self) -> usize {
        match self {
            Self::Inline(bytes) => bytes.0.len(),
            Self::Stored(size) => *size,
        }
    }

    /// Moves a complete sum to the store if it exceeds its share of [`MAX_INLINE_GRADIENT_BYTES`].
    pub fn store_if_large(&mut self, store: &dyn BlobStore, position: ChunkPosition) -> Result<(), LearnError> {
        let size = self.size();
        if size * position.count > MAX_INLINE_GRADIENT_BYTES
            && let Self::Inline(bytes) = std::mem::replace(self, Self::Stored(size))
        {
            store.write_temporary(&name_gradient_chunk(position.step, position.index), bytes.0)?;
        }
        Ok(())
    }
}

/// Returns the number of bytes before the values of a chunk.
fn measure_header(chunk: &[u8]) -> usize {
    4 + 8 * decode_u32(chunk).next().unwrap_or(0) as usize
}

/// Returns the number of bytes before the records of a chunk.
fn find_records(chunk: &[u8]) -> usize {
    let header = measure_header(chunk);
    let lengths = decode_u32(&chunk[4..header]).skip(1).step_by(2);
    header + 4 * lengths.map(|length| length as usize).sum::<usize>()
}

/// Returns the offset and the values of each run.
fn list_runs(chunk: &[u8]) -> Vec<(u32, &[u8])> {
    let (header, mut values) = chunk.split_at(measure_header(chunk));
    let numbers: Vec<u32> = decode_u32(header).skip(1).collect();
    let mut runs = Vec::with_capacity(numbers.len() / 2);
    for [offset, length] in numbers.as_chunks::<2>().0 {
        let (run, rest) = values.split_at(4 * *length as usize);
        runs.push((*offset, run));
        values = rest;
    }
    runs
}

fn add_chunk(sum: &mut Vec<u8>, term: &[u8]) {
    let end = find_records(sum);
    let earlier_records = sum.split_off(end);
    let (runs, records) = term.split_at(find_records(term));
    add_runs(sum, runs);
    sum.reserve_exact(earlier_records.len() + records.len());
    sum.extend_from_slice(&earlier_records);
    sum.extend_from_slice(records);
}

fn add_runs(sum: &mut Vec<u8>, term: &[u8]) {
    let header = measure_header(term);
    if sum.starts_with(&term[..header]) {
        return add_floats(&mut sum[header..], &term[header..]);
    }
    let mut runs = list_runs(sum);
    runs.extend(list_runs(term));
    runs.sort_by_key(|(offset, _)| *offset);
    let groups: Vec<_> = runs.chunk_by(|left, right| left.0 == right.0).collect();
    let numbers = groups.iter().flat_map(|group| [group[0].0, (group[0].1.len() / 4) as u32]);
    let mut merged = encode_u32(std::iter::once(groups.len() as u32).chain(numbers));
    for group in groups {
        let start = merged.len();
        merged.extend_from_slice(group[0].1);
        if let Some((_, values)) = group.get(1) {
            add_floats(&mut merged[start..], values);
        }
    }
    *sum = merged;
}

/// Sums over blocks. They are divided only once, because a mean of means would be wrong for unequal weights.
#[derive(Debug, Serialize, Deserialize)]
pub struct GradientSums {
    /// The sums of the weighted loss and of the weight.
    pub loss: [f64; 2],
    pub rows: usize,
    pub chunks: Vec<GradientChunk>,
}

impl MergeablePartial for GradientSums {
    fn merge(&mut self, right: Self) {
        add_loss(&mut self.loss, right.loss);
        self.rows += right.rows;
        for pair in self.chunks.iter_mut().zip(right.chunks) {
            let (GradientChunk::Inline(sum), GradientChunk::Inline(term)) = pair else {
                unreachable!("a chunk is stored only after its last merge")
            };
            add_chunk(&mut sum.0, &term.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use sheaf_learn_core::blob::encode_f32;

    use super::*;

    #[test]
    fn sparse_chunks_add_equal_rows_and_keep_the_others() {
        let mut sum = [encode_u32([2, 0, 1, 6, 2]), encode_f32([1.0, 2.0, 3.0])].concat();
        add_chunk(&mut sum, &[encode_u32([2, 4, 2, 6, 2]), encode_f32([10.0, 20.0, 30.0, 40.0])].concat());
        add_chunk(&mut sum, &encode_u32([0]));
        let copy = sum.clone();
        add_chunk(&mut sum, &copy);
        assert_eq!(sum, [encode_u32([3, 0, 1, 4, 2, 6, 2]), encode_f32([2.0, 20.0, 40.0, 64.0, 86.0])].concat());
        assert!((0..sum.len()).all(|length| GradientChunk::parse(sum[..length].to_vec()).is_none()));
    }

    #[test]
    fn records_are_concatenated() {
        let create =
            |value: f32, records: &str| [encode_u32([1, 0, 1]), encode_f32([value]), records.as_bytes().to_vec()].concat();
        let mut sum = create(1.0, "left");
        add_chunk(&mut sum, &create(2.0, "right"));
        assert_eq!(sum, create(3.0, "leftright"));
    }
}
