//! Rating blocks: the ratings grouped by user and by item, with the routing tables that connect the two sides.
//!
//! A block receives only the factors that its ratings refer to, concatenated in the order of the sending blocks. The
//! column of a rating is a position in that list, and a block's *routes* name the rows that it sends to each block of
//! the other side. Spark calls these structures in-blocks and out-blocks.

use std::ops::Range;

use sheaf_errors::LearnError;
use sheaf_learn_core::blob::{Word, as_words, decode_u32, encode_f32, encode_u32, pack_arrays, read_range, unpack_arrays};
use sheaf_learn_core::interner::StringInterner;

use super::keys::{KeyTable, SortedKeys, find_block};
use super::rating_rows::decode_rows;

/// One entry of the rating matrix.
#[derive(Clone, Copy, Default)]
pub(super) struct RatingEntry {
    row: u32,
    pub column: u32,
    pub rating: f32,
    pub weight: f32,
}

/// A view of ratings in compressed sparse row (CSR) format.
#[derive(Clone, Copy)]
pub(super) struct RatingMatrix<'a> {
    pub offsets: &'a [Word],
    pub columns: &'a [Word],
    ratings: &'a [Word],
    /// Empty if all weights are 1.
    weights: &'a [Word],
}

impl<'a> RatingMatrix<'a> {
    /// Encodes entries that are sorted by row.
    fn encode(rows: usize, entries: &[RatingEntry]) -> Vec<u8> {
        let weighted = if entries.iter().all(|entry| entry.weight == 1.0) { &[] } else { entries };
        pack_arrays(&[
            encode_u32(count_offsets(rows, entries, |entry| entry.row)),
            encode_u32(entries.iter().map(|entry| entry.column)),
            encode_f32(entries.iter().map(|entry| entry.rating)),
            encode_f32(weighted.iter().map(|entry| entry.weight)),
        ])
    }

    pub fn open(blob: &'a [u8]) -> Result<Self, LearnError> {
        let [offsets, columns, ratings, weights] = unpack_arrays(blob)?.map(as_words);
        Ok(Self { offsets, columns, ratings, weights })
    }

    pub fn rows(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Returns the positions of a row's entries, which are sorted by column.
    #[inline(always)]
    pub fn positions(&self, row: usize) -> Range<usize> {
        read_range(self.offsets, row)
    }

    #[inline(always)]
    pub fn entry(&self, position: usize) -> RatingEntry {
        RatingEntry {
            row: 0,
            column: u32::from_le_bytes(self.columns[position]),
            rating: f32::from_le_bytes(self.ratings[position]),
            weight: self.weights.get(position).map_or(1.0, |weight| f32::from_le_bytes(*weight)),
        }
    }
}

/// Returns the position at which each of `count` keys starts once the entries are sorted, followed by their number.
fn count_offsets(count: usize, entries: &[RatingEntry], key: impl Fn(&RatingEntry) -> u32) -> Vec<u32> {
    let mut offsets = vec![0; count + 1];
    entries.iter().for_each(|entry| offsets[key(entry) as usize + 1] += 1);
    (0..count).for_each(|index| offsets[index + 1] += offsets[index]);
    offsets
}

/// Sorts entries stably by a key below `count`, with a counting sort.
fn sort_entries(count: usize, entries: &[RatingEntry], key: impl Fn(&RatingEntry) -> u32) -> Vec<RatingEntry> {
    let (mut positions, mut sorted) = (count_offsets(count, entries, &key), vec![RatingEntry::default(); entries.len()]);
    for entry in entries {
        let position = &mut positions[key(entry) as usize];
        sorted[*position as usize] = *entry;
        *position += 1;
    }
    sorted
}

/// The encoded parts of a block, which do not change during training.
pub(super) struct RatingBlock {
    pub rows: u32,
    /// A [`KeyTable`].
    pub keys: Vec<u8>,
    /// A [`RatingMatrix`].
    pub ratings: Vec<u8>,
    /// The rows that each block of the other side needs, in ascending order.
    pub routes: Vec<Vec<u8>>,
}

/// Rejects a block whose positions would not fit in 32 bits.
fn check_size(messages: &[Vec<u8>]) -> Result<(), LearnError> {
    let error = |_| LearnError::param("blocks", "a block has more than 4 GiB of ratings").hint("use more blocks");
    u32::try_from(messages.iter().map(Vec::len).sum::<usize>()).map(drop).map_err(error)
}

/// Builds a user block from the rows that the shards have sent. Also returns its message to each item block.
///
/// With `sums_duplicates`, all rows of a user and an item become one entry, which is the weighted sum of their ratings.
pub(super) fn build_user_block(
    messages: Vec<Vec<u8>>,
    blocks: u32,
    sums_duplicates: bool,
) -> Result<(RatingBlock, Vec<Vec<u8>>), LearnError> {
    check_size(&messages)?;
    let (mut users, mut items, mut entries) = (StringInterner::default(), StringInterner::default(), Vec::new());
    for message in messages {
        decode_rows(&message, |[user, item], rating, weight| {
            entries.push(RatingEntry { row: users.intern(user), column: items.intern(item), rating, weight });
        })?;
    }
    let (users, items) = (SortedKeys::new(&users), SortedKeys::new(&items));
    for entry in &mut entries {
        (entry.row, entry.column) = (users.positions[entry.row as usize], items.positions[entry.column as usize]);
    }
    entries = sort_entries(users.keys.len(), &entries, |entry| entry.row);
    entries = sort_entries(items.keys.len(), &entries, |entry| entry.column);
    if sums_duplicates {
        let sum = |rows: &[RatingEntry]| rows.iter().map(|entry| f64::from(entry.rating) * f64::from(entry.weight)).sum::<f64>();
        let pairs = entries.chunk_by(|a, b| (a.row, a.column) == (b.row, b.column));
        entries = pairs.map(|rows| RatingEntry { rating: sum(rows) as f32, weight: 1.0, ..rows[0] }).collect();
    }
    let ratings = RatingMatrix::encode(users.keys.len(), &sort_entries(users.keys.len(), &entries, |entry| entry.row));

    // The items of each block are a contiguous range of the columns.
    let first_item = |block: u32| items.keys.partition_point(|(hash, _)| find_block(*hash, blocks) < block);
    let (mut remaining, mut positions) = (&mut entries[..], vec![u32::MAX; users.keys.len()]);
    let (mut routes, mut item_messages) = (Vec::new(), Vec::new());
    for block in 0..blocks {
        let (columns, section);
        columns = first_item(block)..first_item(block + 1);
        (section, remaining) = remaining.split_at_mut(remaining.partition_point(|entry| (entry.column as usize) < columns.end));
        let route = transpose(section, columns.start as u32, &mut positions);
        let matrix = RatingMatrix::encode(columns.len(), section);
        item_messages.push(pack_arrays(&[encode_u32([route.len() as u32]), KeyTable::encode(&items.keys[columns]), matrix]));
        routes.push(encode_u32(route));
    }
    Ok((RatingBlock { rows: users.keys.len() as u32, keys: KeyTable::encode(&users.keys), ratings, routes }, item_messages))
}

/// Transposes entries, and numbers their new columns consecutively. Returns the former row of each new column.
/// `positions` is scratch space that holds `u32::MAX` for every row.
fn transpose(entries: &mut [RatingEntry], first_column: u32, positions: &mut [u32]) -> Vec<u32> {
    let is_first_use = |row: &u32| std::mem::replace(&mut positions[*row as usize], 0) == u32::MAX;
    let mut route: Vec<u32> = entries.iter().map(|entry| entry.row).filter(is_first_use).collect();
    route.sort_unstable();
    (0..).zip(&route).for_each(|(position, row)| positions[*row as usize] = position);
    for entry in entries {
        (entry.row, entry.column) = (entry.column - first_column, positions[entry.row as usize]);
    }
    route.iter().for_each(|row| positions[*row as usize] = u32::MAX);
    route
}

/// Builds an item block from the messages of all user blocks.
pub(super) fn build_item_block(messages: Vec<Vec<u8>>) -> Result<RatingBlock, LearnError> {
    check_size(&messages)?;
    let (mut items, mut entries, mut routes, mut first_column) = (StringInterner::default(), Vec::new(), Vec::new(), 0);
    for message in messages {
        let [user_count, keys, matrix] = unpack_arrays(&message)?;
        let (keys, matrix) = (KeyTable::open(keys)?, RatingMatrix::open(matrix)?);
        let codes: Vec<u32> = (0..keys.count()).map(|row| items.intern(keys.key(row))).collect();
        for (row, &code) in codes.iter().enumerate() {
            let row_entries = matrix.positions(row).map(|position| matrix.entry(position));
            entries.extend(row_entries.map(|entry| RatingEntry { row: code, column: first_column + entry.column, ..entry }));
        }
        first_column += decode_u32(user_count).sum::<u32>();
        routes.push(codes);
    }
    let SortedKeys { keys, positions } = SortedKeys::new(&items);
    entries.iter_mut().for_each(|entry| entry.row = positions[entry.row as usize]);
    Ok(RatingBlock {
        rows: keys.len() as u32,
        ratings: RatingMatrix::encode(keys.len(), &sort_entries(keys.len(), &entries, |entry| entry.row)),
        keys: KeyTable::encode(&keys),
        routes: routes.iter().map(|codes| encode_u32(codes.iter().map(|code| positions[*code as usize]))).collect(),
    })
}
