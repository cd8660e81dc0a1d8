//! The stored factors of all users or all items: the layout of their blobs, and lookups in them.
//!
//! The rows of all blocks are numbered consecutively, and that number is the *id* of a user or item. Each block has two
//! blobs. One holds its keys, the running count of their ratings, and their factors. The other holds the ids that each
//! row was rated with in training, and is needed only to exclude them from recommendations.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::{
    BlobData, BlobStore, Word, as_words, decode_f32, decode_u32, encode_u32, malformed_blob_error, pack_arrays, read_range,
    unpack_arrays,
};

use super::keys::{KeyTable, are_valid_offsets, find_block, hash_key};
use super::rating_blocks::RatingMatrix;

const VALIDATED: &str = "the blob was validated when it was loaded";

/// The entry of a block in a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FactorBlockRef {
    /// The number of users or items.
    pub rows: u32,
    /// The hash of the blob with the keys and factors.
    pub factors: String,
    /// The hash of the blob with the ids that were seen in training.
    pub seen: String,
}

pub(super) fn encode_factor_block(keys: &[u8], ratings: RatingMatrix<'_>, factors: &[u8]) -> Vec<u8> {
    pack_arrays(&[keys, ratings.offsets.as_flattened(), factors])
}

/// Encodes the ids of the ratings' columns, which ascend within each row.
pub(super) fn encode_seen_block(ratings: RatingMatrix<'_>, column_ids: &[u32]) -> Vec<u8> {
    encode_u32(decode_u32(ratings.columns.as_flattened()).map(|column| column_ids[column as usize]))
}

/// A view of the blob with a block's keys and factors.
#[derive(Clone, Copy)]
pub(super) struct FactorBlock<'a> {
    pub first_id: u32,
    pub keys: KeyTable<'a>,
    pub rating_offsets: &'a [Word],
    pub factors: &'a [u8],
}

impl<'a> FactorBlock<'a> {
    fn open(first_id: u32, blob: &'a BlobData) -> Result<Self, LearnError> {
        let [keys, offsets, factors] = unpack_arrays((**blob).as_ref())?;
        Ok(Self { first_id, keys: KeyTable::open(keys)?, rating_offsets: as_words(offsets), factors })
    }
}

/// A user or item that the model knows.
#[derive(Clone, Copy)]
pub struct FactorRow<'a> {
    /// The id.
    pub id: u32,
    factors: &'a [u8],
}

impl FactorRow<'_> {
    /// Returns the factors.
    pub fn factors(&self) -> impl ExactSizeIterator<Item = f32> {
        decode_f32(self.factors)
    }

    /// Returns the dot product of two factor vectors.
    pub(super) fn dot(&self, other: &Self) -> f64 {
        self.factors().zip(other.factors()).fold(0.0, |sum, (a, b)| sum + f64::from(a) * f64::from(b))
    }
}

/// The loaded factors of one side.
pub struct FactorTable {
    pub(super) rank: usize,
    /// The first id and the blob of each block.
    blocks: Vec<(u32, BlobData)>,
}

impl FactorTable {
    /// Loads and validates the blocks. Their total number of rows must fit in a `u32`.
    pub(super) fn load(store: &dyn BlobStore, rank: usize, references: &[FactorBlockRef]) -> Result<Self, LearnError> {
        let (mut blocks, mut first_id) = (Vec::new(), 0);
        for reference in references {
            let (blob, rows) = (store.read_model_part(&reference.factors)?, reference.rows as usize);
            let block = FactorBlock::open(first_id, &blob)?;
            block.keys.validate()?;
            let has_all_rows = block.keys.count() == rows && block.factors.len() == rows * rank * size_of::<f32>();
            if !has_all_rows || !are_valid_offsets(block.rating_offsets, rows, usize::MAX) {
                return Err(malformed_blob_error());
            }
            blocks.push((first_id, blob));
            first_id += reference.rows;
        }
        Ok(Self { rank, blocks })
    }

    /// Loads and validates the blobs with the seen ids.
    pub(super) fn load_seen(&self, store: &dyn BlobStore, references: &[FactorBlockRef]) -> Result<Vec<BlobData>, LearnError> {
        let load = |(block, reference): (FactorBlock<'_>, &FactorBlockRef)| {
            let blob = store.read_model_part(&reference.seen)?;
            let is_valid = are_valid_offsets(block.rating_offsets, block.keys.count(), as_words((*blob).as_ref()).len());
            if is_valid { Ok(blob) } else { Err(malformed_blob_error()) }
        };
        self.blocks().zip(references).map(load).collect()
    }

    fn block(&self, index: usize) -> FactorBlock<'_> {
        FactorBlock::open(self.blocks[index].0, &self.blocks[index].1).expect(VALIDATED)
    }

    pub(super) fn blocks(&self) -> impl Iterator<Item = FactorBlock<'_>> {
        (0..self.blocks.len()).map(|index| self.block(index))
    }

    /// Returns the block and the row of an id.
    fn locate(&self, id: u32) -> (usize, usize) {
        let index = self.blocks.partition_point(|(first_id, _)| *first_id <= id) - 1;
        (index, (id - self.blocks[index].0) as usize)
    }

    fn read_row<'a>(&self, block: FactorBlock<'a>, row: usize) -> FactorRow<'a> {
        let bytes = self.rank * size_of::<f32>();
        FactorRow { id: block.first_id + row as u32, factors: &block.factors[row * bytes..][..bytes] }
    }

    /// Looks up a key.
    pub fn find(&self, key: &[u8]) -> Option<FactorRow<'_>> {
        let (hash, blocks) = (hash_key(key), self.blocks.len() as u32);
        let block = self.block(find_block(hash, blocks) as usize);
        Some(self.read_row(block, block.keys.find(hash, key, blocks)?))
    }

    pub(super) fn row(&self, id: u32) -> FactorRow<'_> {
        let (index, row) = self.locate(id);
        self.read_row(self.block(index), row)
    }

    /// Returns the key of an id.
    pub fn key(&self, id: u32) -> &[u8] {
        let (index, row) = self.locate(id);
        self.block(index).keys.key(row)
    }

    /// Returns the ascending ids that `id` was rated with, from the result of [`Self::load_seen`].
    pub(super) fn seen_ids<'a>(&self, seen: &'a [BlobData], id: u32) -> &'a [Word] {
        let (index, row) = self.locate(id);
        &as_words((*seen[index]).as_ref())[read_range(self.block(index).rating_offsets, row)]
    }
}
