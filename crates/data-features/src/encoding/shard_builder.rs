//! Encodes a shard that arrives in parts, so that its long strings are never in memory together.
//!
//! Each part is encoded in its own row order. The rows are grouped by split after the last one, which gives the same values
//! as encoding the whole shard.

use std::collections::HashMap;

use sheaf_learn_core::shard::{EncodedColumn, EncodedShard, NULL, ShardRowLayout, SharedSlice};
use sheaf_learn_core::sparse_entry::unpack_entry;

use super::OutputSource;
use super::compiled::CompiledEncoding;
use super::numeric_column::encode_f64;
use crate::encoding::prepared::PreparedShard;
use crate::features::FitError;
use crate::split::{SplitAssignment, SplitPermutation, group_by_split};

/// The encoded parts of the current shard. See [`super::EncodingSpec::is_row_wise`] for the shards that can have several.
#[derive(Default)]
pub struct ShardBuilder {
    /// The parts without their columns.
    parts: Vec<EncodedShard>,
    columns: Vec<ColumnBuilder>,
    assignment: SplitAssignment,
}

impl ShardBuilder {
    /// Encodes a part. After the last one, returns the shard as [`CompiledEncoding::encode_all_folds`] does.
    pub fn push(
        &mut self,
        encoding: &CompiledEncoding,
        part: &PreparedShard,
        is_last: bool,
    ) -> Result<Option<(EncodedShard, ShardRowLayout)>, FitError> {
        if is_last && self.parts.is_empty() {
            return encoding.encode_all_folds(part).map(Some);
        }
        let (mut encoded, _) = encoding.encode_permuted(part, |assignment| {
            self.assignment.append(assignment);
            SplitPermutation::identity(assignment)
        })?;
        let columns = std::mem::take(&mut encoded.columns);
        self.columns.resize_with(columns.len(), ColumnBuilder::default);
        for (builder, column) in self.columns.iter_mut().zip(&columns) {
            builder.append(column, encoded.rows);
        }
        self.parts.push(encoded);
        Ok(is_last.then(|| std::mem::take(self).finish(encoding, &columns)))
    }

    fn finish(self, encoding: &CompiledEncoding, last_columns: &[EncodedColumn]) -> (EncodedShard, ShardRowLayout) {
        let Self { parts, columns, assignment } = self;
        let permutation = group_by_split(&assignment);
        let columns = columns.into_iter().zip(last_columns).zip(&encoding.spec.outputs);
        let shard = EncodedShard {
            index: parts[0].index,
            rows: permutation.layout.stored_rows(),
            columns: columns.map(|((builder, last), output)| builder.finish(last, &output.source, &permutation)).collect(),
            target: concat_role(parts.iter().map(|part| part.target.as_deref()).collect(), &permutation),
            weight: concat_role(parts.iter().map(|part| part.weight.as_deref()).collect(), &permutation),
            offset: concat_role(parts.iter().map(|part| part.offset.as_deref()).collect(), &permutation),
            row_ids: concat_role(parts.iter().map(|part| part.row_ids.as_deref()).collect(), &permutation),
            ..EncodedShard::default()
        };
        (shard, permutation.layout)
    }
}

fn concat_role<T: Clone>(parts: Option<Vec<&[T]>>, permutation: &SplitPermutation) -> Option<SharedSlice<T>> {
    let values: Vec<T> = parts?.concat();
    Some(permutation.apply(values).into())
}

/// The values of a column so far. Its kind determines the fields that are used.
#[derive(Default)]
struct ColumnBuilder {
    numbers: Vec<f64>,
    codes: Vec<u32>,
    dictionary: HashMap<Box<[u8]>, u32>,
    /// The end of each sparse row in `entries`.
    row_ends: Vec<u32>,
    entries: Vec<(u32, f32)>,
}

impl ColumnBuilder {
    fn append(&mut self, column: &EncodedColumn, rows: usize) {
        let first_entry = self.entries.len() as u32;
        match column {
            EncodedColumn::F32(_) | EncodedColumn::F64(_) => self.numbers.extend((0..rows).filter_map(|row| column.number(row))),
            EncodedColumn::Code(codes) => self.codes.extend_from_slice(codes),
            EncodedColumn::Sparse { offsets, entries } => {
                self.row_ends.extend(offsets[1..].iter().map(|end| first_entry + end));
                self.entries.extend_from_slice(entries);
            }
            EncodedColumn::Packed { offsets, entries } => {
                self.row_ends.extend(offsets[1..].iter().map(|end| first_entry + end));
                self.entries.extend(entries.iter().copied().map(unpack_entry));
            }
            EncodedColumn::Bytes { codes, values } => {
                let mut new_codes = Vec::with_capacity(values.len());
                for value in values.iter() {
                    let next_code = self.dictionary.len() as u32;
                    new_codes.push(*self.dictionary.entry(value.clone()).or_insert(next_code));
                }
                self.codes.extend(codes.iter().map(|code| new_codes.get(*code as usize).copied().unwrap_or(NULL)));
            }
        }
    }

    fn finish(mut self, last_part: &EncodedColumn, source: &OutputSource, permutation: &SplitPermutation) -> EncodedColumn {
        match last_part {
            EncodedColumn::F32(_) | EncodedColumn::F64(_) => {
                let numbers = permutation.apply(self.numbers);
                match source {
                    OutputSource::Auxiliary(_) => EncodedColumn::F64(numbers.into()),
                    _ => encode_f64(numbers),
                }
            }
            EncodedColumn::Code(_) => EncodedColumn::Code(permutation.gather_slice(&self.codes).into()),
            EncodedColumn::Sparse { .. } | EncodedColumn::Packed { .. } => {
                self.row_ends.insert(0, 0);
                let (offsets, entries) = permutation.apply_sparse(&self.row_ends, &self.entries);
                drop(self.entries);
                EncodedColumn::sparse(offsets, entries)
            }
            EncodedColumn::Bytes { .. } => {
                let mut values: Vec<Box<[u8]>> = vec![Box::default(); self.dictionary.len()];
                for (value, code) in self.dictionary {
                    values[code as usize] = value;
                }
                EncodedColumn::Bytes { codes: permutation.gather_slice(&self.codes).into(), values: values.into() }
            }
        }
    }
}
