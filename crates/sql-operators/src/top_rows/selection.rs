//! Selects the top rows of each key from rows in memory.

use arrow::array::{BooleanBufferBuilder, RecordBatch, UInt32Array};
use datafusion::common::Result;
use datafusion::common::hash_utils::{RandomState, create_hashes};
use serde::{Deserialize, Serialize};
use sheaf_sql_spill::row_buffer::{RowBuffer, SelectedRows};

use super::candidates::keep_candidates;
use crate::sort::keys::{KeyColumn, RowComparator, SortKey, key_columns};
use crate::sort::permutation::Permutation;

/// An arbitrary seed. It differs from that of shuffles, whose hashes are alike within a partition.
const HASH_SEED: u64 = 0x9e37_79b9_7f4a_7c15;

/// A ranking window function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ranking {
    RowNumber,
    Rank,
    DenseRank,
}

/// The rows that a [`TopRowsExec`](super::TopRowsExec) keeps.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TopRowsSpec {
    pub(super) partition_by: Vec<SortKey>,
    pub(super) order_by: Vec<SortKey>,
    pub(super) ranking: Ranking,
    /// The highest rank that is kept.
    pub(super) limit: u64,
    /// The name of the column of row numbers that a final operator appends, or `None` for a partial operator.
    pub(super) number_column: Option<String>,
}

impl TopRowsSpec {
    /// Returns whether the rows of a key may be in several partitions.
    pub fn is_partial(&self) -> bool {
        self.number_column.is_none()
    }

    /// Returns whether exactly one row per key is kept.
    pub(super) fn keeps_one_row(&self) -> bool {
        self.ranking == Ranking::RowNumber && self.limit == 1
    }

    /// Returns the hash of each row's key. The hashes of different levels are independent.
    pub(super) fn hash_keys(&self, rows: &RecordBatch, level: u64) -> Result<Vec<u64>> {
        let mut hashes = vec![0; rows.num_rows()];
        let keys = self.partition_by.iter().map(|key| rows.column(key.column));
        create_hashes(keys, &RandomState::with_seed(HASH_SEED.wrapping_mul(level + 1)), &mut hashes)?;
        // DataFusion's hash is a single multiplication, which mixes the bits too little for linear probing.
        for hash in &mut hashes {
            *hash = (*hash ^ (*hash >> 32)).wrapping_mul(HASH_SEED);
        }
        Ok(hashes)
    }

    /// Empties the buffer, and returns its top rows in their original order.
    pub(super) fn select(&self, buffer: &mut RowBuffer) -> Result<SelectedRows> {
        // The memory that is reserved for a copy of the rows is still free.
        let group_count = match self.order_by.first().filter(|_| self.limit == 1) {
            Some(order) => keep_candidates(&mut buffer.batches, &self.partition_by, order, buffer.bytes / 2)?,
            None => None,
        };
        let rows = buffer.take()?;
        if group_count == Some(rows.num_rows()) {
            return Ok(SelectedRows { indices: UInt32Array::from_iter_values(0..rows.num_rows() as u32), rows });
        }

        let keys = key_columns(&self.partition_by, &rows)?;
        let order = key_columns(&self.order_by, &rows)?;
        let mut is_kept = BooleanBufferBuilder::new(rows.num_rows());
        is_kept.append_n(rows.num_rows(), true);
        if self.keeps_one_row() {
            keep_best_rows(&self.hash_keys(&rows, 0)?, &keys, &order, &mut is_kept)?;
        } else {
            self.keep_top_ranks(&keys, &order, &mut is_kept)?;
        }
        let indices: Vec<u32> = is_kept.finish().set_indices_u32().collect();
        Ok(SelectedRows { rows, indices: UInt32Array::from(indices) })
    }

    /// Sorts the rows of the keys that have more rows than the limit, and drops those with a higher rank.
    fn keep_top_ranks(&self, keys: &[KeyColumn], order: &[KeyColumn], is_kept: &mut BooleanBufferBuilder) -> Result<()> {
        let mut sorted = Permutation::sort(is_kept.len(), keys)?;
        sorted.ties.retain(|group| group.len() as u64 > self.limit);
        let groups = sorted.ties.clone();
        sorted.break_ties(order)?;

        let mut follows_peer = vec![false; is_kept.len()];
        for peers in &sorted.ties {
            follows_peer[peers.start as usize + 1..peers.end as usize].fill(self.ranking != Ranking::RowNumber);
        }
        for group in groups {
            let mut rank = 0;
            for position in group.clone() {
                if !follows_peer[position as usize] {
                    rank = 1 + if self.ranking == Ranking::DenseRank { rank } else { position - group.start };
                }
                if u64::from(rank) > self.limit {
                    is_kept.set_bit(sorted.row(position as usize), false);
                }
            }
        }
        Ok(())
    }
}

/// Drops all but the first row of each key, with a linear probing hash table.
fn keep_best_rows(hashes: &[u64], keys: &[KeyColumn], order: &[KeyColumn], is_kept: &mut BooleanBufferBuilder) -> Result<()> {
    let mut keys = RowComparator::new(keys.to_vec(), keys.to_vec());
    let mut order = RowComparator::new(order.to_vec(), order.to_vec());
    // A slot has the low half of a hash, and the best row plus one. An empty slot has zeros.
    let mut slots = vec![(0_u32, 0_u32); 2 * hashes.len()];
    for (row, hash) in hashes.iter().enumerate() {
        let entry = (*hash as u32, row as u32 + 1);
        let mut index = (((hash >> 32) * slots.len() as u64) >> 32) as usize;
        loop {
            let Some(best) = (slots[index].1 as usize).checked_sub(1) else {
                slots[index] = entry;
                break;
            };
            if slots[index].0 == entry.0 && keys.compare(row, best)?.is_eq() {
                let is_better = order.compare(row, best)?.is_lt();
                is_kept.set_bit(if is_better { best } else { row }, false);
                if is_better {
                    slots[index] = entry;
                }
                break;
            }
            index = if index + 1 == slots.len() { 0 } else { index + 1 };
        }
    }
    Ok(())
}
