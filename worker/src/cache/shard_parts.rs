//! Splits encoded shards into the parts that the shard cache stores, and reassembles them.
//!
//! An encoded shard is a range of rows converted into the input of an algorithm. A *part* is one of its components: a
//! column, the target, the weights, the offsets, the query IDs, the row IDs or the row layout. Caching parts separately
//! lets stages share the ones that they have in common.

use sheaf_data_features::encoding::ShardPart;
use sheaf_errors::ExecutionError;
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard, ShardRowLayout, SharedSlice};

/// The values of one part of one shard. Clones share the data.
#[derive(Debug, Clone, PartialEq)]
pub enum PartValues {
    /// The row layout: the sizes of the data splits and folds.
    RowLayout(ShardRowLayout),
    /// A column.
    Column(EncodedColumn),
    /// Target, weights or offsets.
    Numbers(SharedSlice<f64>),
    /// Row ids.
    Ids(SharedSlice<u128>),
}

impl PartValues {
    /// Returns the size in memory, in bytes.
    pub fn bytes(&self) -> u64 {
        let bytes = match self {
            PartValues::RowLayout(row_layout) => size_of::<PartValues>() + row_layout.folds.len() * size_of::<usize>(),
            PartValues::Column(column) => column.bytes(),
            PartValues::Numbers(values) => values.len() * 8,
            PartValues::Ids(ids) => ids.len() * 16,
        };
        bytes as u64
    }
}

/// Splits a shard into the values of `parts`, in that order. The shard must have been encoded with exactly these parts.
pub fn split_into_parts(
    (shard, row_layout): (EncodedShard, ShardRowLayout),
    parts: &[ShardPart],
) -> Result<Vec<PartValues>, ExecutionError> {
    let EncodedShard { columns, target, weight, offset, query, row_ids, .. } = shard;
    let mut columns = columns.into_iter();
    let mut take_part = |part: &ShardPart| {
        let numbers = |values: &Option<SharedSlice<f64>>| values.clone().map(PartValues::Numbers);
        match part {
            ShardPart::RowLayout => Some(PartValues::RowLayout(row_layout.clone())),
            ShardPart::Column(_) => columns.next().map(PartValues::Column),
            ShardPart::Target => numbers(&target),
            ShardPart::Weight => numbers(&weight),
            ShardPart::Offset => numbers(&offset),
            ShardPart::Query => query.clone().map(|numbers| PartValues::Column(EncodedColumn::Code(numbers))),
            ShardPart::RowIds => row_ids.clone().map(PartValues::Ids),
        }
    };
    let missing_part_error = |part| move || ExecutionError::internal(format!("the encoded shard has no {part:?}"));
    parts.iter().map(|part| take_part(part).ok_or_else(missing_part_error(*part))).collect()
}

/// Assembles a shard from the values of its parts. `held_out` is the cross-validation fold to hold out, if any.
pub fn assemble_shard(
    index: u32,
    parts: impl Iterator<Item = (ShardPart, PartValues)>,
    held_out: Option<u32>,
) -> Result<EncodedShard, ExecutionError> {
    let mut shard = EncodedShard { index, columns: Vec::with_capacity(parts.size_hint().0), ..EncodedShard::default() };
    let mut row_layout = ShardRowLayout::default();
    for (part, values) in parts {
        match (part, values) {
            (ShardPart::RowLayout, PartValues::RowLayout(layout)) => row_layout = layout,
            (ShardPart::Column(_), PartValues::Column(column)) => shard.columns.push(column),
            (ShardPart::Target, PartValues::Numbers(values)) => shard.target = Some(values),
            (ShardPart::Weight, PartValues::Numbers(values)) => shard.weight = Some(values),
            (ShardPart::Offset, PartValues::Numbers(values)) => shard.offset = Some(values),
            (ShardPart::Query, PartValues::Column(EncodedColumn::Code(numbers))) => shard.query = Some(numbers),
            (ShardPart::RowIds, PartValues::Ids(ids)) => shard.row_ids = Some(ids),
            (part, _) => return Err(ExecutionError::internal(format!("{part:?} of shard {index} has values of the wrong type"))),
        }
    }
    shard
        .into_fold_window(&row_layout, held_out)
        .ok_or_else(|| ExecutionError::internal(format!("shard {index} has no fold {held_out:?}")))
}
