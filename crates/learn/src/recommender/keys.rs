//! User and item keys: hash partitioning, and the sorted key table of a block.
//!
//! A key is the string form of a column's value. Keys are ordered by their hash and then by their bytes, and a block is
//! a range of hashes. The order therefore does not depend on the number of blocks, and colliding keys stay distinct.

use sheaf_errors::LearnError;
use sheaf_learn_core::blob::{
    Word, as_words, decode_u32, encode_u32, malformed_blob_error, pack_arrays, read_range, unpack_arrays,
};
use sheaf_learn_core::interner::StringInterner;
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard};
use sheaf_model_spec::matrix_side::MatrixSide;
use xxhash_rust::xxh3::xxh3_64;

/// Returns the hash of a key. It is part of the model format.
pub(crate) fn hash_key(key: &[u8]) -> u32 {
    (xxh3_64(key) >> 32) as u32
}

/// Returns the block that a hash belongs to.
pub(crate) fn find_block(hash: u32, blocks: u32) -> u32 {
    ((u64::from(hash) * u64::from(blocks)) >> 32) as u32
}

/// A dictionary-encoded column of keys.
#[derive(Clone, Copy)]
pub struct KeyColumn<'a> {
    /// The position of each row's key in `values`. It is out of bounds for a null.
    pub codes: &'a [u32],
    /// The keys.
    pub values: &'a [Box<[u8]>],
}

impl<'a> KeyColumn<'a> {
    /// Returns the user or item column of a shard.
    pub(crate) fn new(shard: &'a EncodedShard, side: MatrixSide) -> Result<Self, LearnError> {
        match shard.columns.get(side as usize) {
            Some(EncodedColumn::Bytes { codes, values }) if codes.len() == shard.rows => Ok(Self { codes, values }),
            _ => Err(LearnError::Data("the rows have no user and item keys; set `columns.user` and `columns.item`".into())),
        }
    }

    /// Returns the key of a row.
    pub fn get(&self, row: usize) -> Option<&'a [u8]> {
        self.values.get(self.codes[row] as usize).map(|key| &**key)
    }
}

/// Distinct keys in their canonical order.
pub(super) struct SortedKeys<'a> {
    /// The hash and the bytes of each key.
    pub keys: Vec<(u32, &'a [u8])>,
    /// The position in `keys` of each code of the interner.
    pub positions: Vec<u32>,
}

impl<'a> SortedKeys<'a> {
    pub fn new(interner: &'a StringInterner) -> Self {
        let mut order: Vec<(u32, u32)> = (0..interner.count()).map(|code| (hash_key(interner.text(code)), code)).collect();
        order.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| interner.text(a.1).cmp(interner.text(b.1))));
        let mut positions = vec![0; order.len()];
        (0..).zip(&order).for_each(|(position, (_, code))| positions[*code as usize] = position);
        Self { keys: order.into_iter().map(|(hash, code)| (hash, interner.text(code))).collect(), positions }
    }
}

/// A view of sorted keys in a blob.
#[derive(Clone, Copy)]
pub(super) struct KeyTable<'a> {
    hashes: &'a [Word],
    offsets: &'a [Word],
    bytes: &'a [u8],
}

impl<'a> KeyTable<'a> {
    /// Encodes sorted keys with their hashes. Their total length must fit in a `u32`.
    pub fn encode(keys: &[(u32, &[u8])]) -> Vec<u8> {
        let (mut offsets, mut bytes) = (vec![0], Vec::new());
        for (_, key) in keys {
            bytes.extend_from_slice(key);
            offsets.push(bytes.len() as u32);
        }
        // Keep the arrays that follow aligned.
        bytes.resize(bytes.len().next_multiple_of(size_of::<Word>()), 0);
        pack_arrays(&[encode_u32(keys.iter().map(|(hash, _)| *hash)), encode_u32(offsets), bytes])
    }

    pub fn open(blob: &'a [u8]) -> Result<Self, LearnError> {
        let [hashes, offsets, bytes] = unpack_arrays(blob)?;
        Ok(Self { hashes: as_words(hashes), offsets: as_words(offsets), bytes })
    }

    /// Checks a table that may come from an imported file.
    pub fn validate(&self) -> Result<(), LearnError> {
        let is_valid = are_valid_offsets(self.offsets, self.count(), self.bytes.len());
        if is_valid && decode_u32(self.hashes.as_flattened()).is_sorted() { Ok(()) } else { Err(malformed_blob_error()) }
    }

    pub fn count(&self) -> usize {
        self.hashes.len()
    }

    pub fn key(&self, row: usize) -> &'a [u8] {
        &self.bytes[read_range(self.offsets, row)]
    }

    /// Returns the row of a key, in a table that is one of `blocks`.
    pub fn find(&self, hash: u32, key: &[u8], blocks: u32) -> Option<usize> {
        let (last, hash_at) = (self.count().checked_sub(1)?, |row: usize| u32::from_le_bytes(self.hashes[row]));
        // Hashes are uniform, so a few steps of interpolation search end next to the key.
        let (mut row, rows_per_hash) = (0usize, self.count() as f64 * f64::from(blocks) / f64::from(u32::MAX));
        for _ in 0..3 {
            row = row.saturating_add_signed(((f64::from(hash) - f64::from(hash_at(row))) * rows_per_hash) as isize).min(last);
        }
        while row > 0 && hash_at(row - 1) >= hash {
            row -= 1;
        }
        (row..=last).take_while(|row| hash_at(*row) <= hash).find(|row| hash_at(*row) == hash && self.key(*row) == key)
    }
}

/// Returns whether `offsets` delimit `rows` ranges within `0..length`.
pub(super) fn are_valid_offsets(offsets: &[Word], rows: usize, length: usize) -> bool {
    let offsets = decode_u32(offsets.as_flattened());
    offsets.len() == rows + 1 && offsets.map(|offset| offset as usize).chain([length]).is_sorted()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_the_same_hash_stay_distinct() -> Result<(), LearnError> {
        let keys: [(u32, &[u8]); 5] = [(0, b""), (7, b"a"), (7, b"b"), (7, b"c"), (u32::MAX, b"z")];
        let blob = KeyTable::encode(&keys);
        let table = KeyTable::open(&blob)?;
        table.validate()?;
        assert_eq!(keys.map(|(hash, key)| table.find(hash, key, 1)), [0, 1, 2, 3, 4].map(Some));
        assert_eq!([table.find(7, b"d", 1), table.find(8, b"a", 1)], [None; 2]);
        assert_eq!(KeyTable::open(&KeyTable::encode(&[]))?.find(7, b"a", 3), None);
        Ok(())
    }
}
