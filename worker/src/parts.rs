//! Splitting of encoded shards into cacheable parts, and their reassembly.
//!
//! A part is one component of an encoded view: a column, the target, the weights, the offsets, the query IDs, the row
//! IDs or the row layout.

use sheaf_dataflow::view::Part;
use sheaf_learn::shard::{Column, EncodedShard, Frame, Shared};
use sheaf_records::fault::Fault;

/// The values of one part of one shard. Clones share the data.
#[derive(Debug, Clone, PartialEq)]
pub enum Values {
    /// The row layout: the sizes of the data splits and folds.
    Frame(Frame),
    /// A column.
    Column(Column),
    /// Target, weights or offsets.
    Numbers(Shared<f64>),
    /// Row ids.
    Ids(Shared<u128>),
}

impl Values {
    /// Returns the size in memory, in bytes.
    pub fn bytes(&self) -> u64 {
        let bytes = match self {
            Values::Frame(frame) => size_of::<Values>() + frame.folds.len() * size_of::<usize>(),
            Values::Column(column) => column.bytes(),
            Values::Numbers(values) => values.len() * 8,
            Values::Ids(ids) => ids.len() * 16,
        };
        bytes as u64
    }
}

/// Splits a shard into the values of `parts`, in that order. The shard must have been encoded by a view with exactly
/// these parts.
pub fn take_apart((shard, frame): (EncodedShard, Frame), parts: &[Part]) -> Result<Vec<Values>, Fault> {
    let EncodedShard { columns, target, weight, offset, query, row_ids, .. } = shard;
    let mut columns = columns.into_iter();
    let mut take = |part: &Part| {
        let numbers = |values: &Option<Shared<f64>>| values.clone().map(Values::Numbers);
        match part {
            Part::Frame => Some(Values::Frame(frame.clone())),
            Part::Column(_) => columns.next().map(Values::Column),
            Part::Target => numbers(&target),
            Part::Weight => numbers(&weight),
            Part::Offset => numbers(&offset),
            Part::Query => query.clone().map(|numbers| Values::Column(Column::Code(numbers))),
            Part::RowIds => row_ids.clone().map(Values::Ids),
        }
    };
    let missing = |part| move || Fault::internal(format!("the encoded shard has no {part:?}"));
    parts.iter().map(|part| take(part).ok_or_else(missing(*part))).collect()
}

/// Assembles a shard from the values of its parts, with the fold `held_out` held out if one is given.
pub fn put_together(
    index: u32,
    parts: impl Iterator<Item = (Part, Values)>,
    held_out: Option<u32>,
) -> Result<EncodedShard, Fault> {
    let mut shard = EncodedShard { index, ..EncodedShard::default() };
    let mut rows = Frame::default();
    for (part, values) in parts {
        match (part, values) {
            (Part::Frame, Values::Frame(frame)) => rows = frame,
            (Part::Column(_), Values::Column(column)) => shard.columns.push(column),
            (Part::Target, Values::Numbers(values)) => shard.target = Some(values),
            (Part::Weight, Values::Numbers(values)) => shard.weight = Some(values),
            (Part::Offset, Values::Numbers(values)) => shard.offset = Some(values),
            (Part::Query, Values::Column(Column::Code(numbers))) => shard.query = Some(numbers),
            (Part::RowIds, Values::Ids(ids)) => shard.row_ids = Some(ids),
            (part, _) => return Err(Fault::internal(format!("{part:?} of shard {index} has values of the wrong type"))),
        }
    }
    shard.seen(&rows, held_out).ok_or_else(|| Fault::internal(format!("shard {index} has no fold {held_out:?}")))
}
