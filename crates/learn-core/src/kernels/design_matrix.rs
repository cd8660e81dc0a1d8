//! The design matrix: a zero-copy view of a range of rows in a shard.
//!
//! Each column is a slice of the stored data, paired with the index of its first feature. A numeric column is one
//! feature; a categorical or sparse column spans several.

use std::ops::Range;

use sheaf_errors::LearnError;

use crate::shard::{EncodedColumn, EncodedSchema, EncodedShard, FeatureKind};
use crate::sparse_entry::SparseEntry;

/// One column of a design matrix.
#[derive(Debug, Clone, Copy)]
pub enum DesignColumn<'a> {
    /// Numbers stored as f32.
    F32(&'a [f32]),
    /// Numbers stored as f64.
    F64(&'a [f64]),
    /// Category indices. A value of `width` or above means that the row has no category.
    Code {
        /// One category index per row.
        codes: &'a [u32],
        /// The number of categories.
        width: usize,
    },
    /// Sparse rows in CSR format: row `i` has `entries[offsets[i]..offsets[i + 1]]`.
    Sparse {
        /// Row offsets; one more than the number of rows.
        offsets: &'a [u32],
        /// The (feature index, value) pairs of the whole shard.
        entries: &'a [(u32, f32)],
        /// The number of features.
        width: usize,
    },
    /// Like `Sparse`, but with each entry packed into 32 bits.
    Packed {
        /// Row offsets; one more than the number of rows.
        offsets: &'a [u32],
        /// The packed entries of the whole shard.
        entries: &'a [u32],
        /// The number of features.
        width: usize,
    },
}

impl DesignColumn<'_> {
    /// Returns whether the column is stored in a sparse format.
    pub fn is_sparse(&self) -> bool {
        matches!(self, DesignColumn::Sparse { .. } | DesignColumn::Packed { .. })
    }
}

/// The feature columns for a range of rows.
#[derive(Debug, Clone)]
pub struct DesignMatrix<'a> {
    /// Each column with the index of its first feature, in schema order.
    pub columns: Vec<(usize, DesignColumn<'a>)>,
    /// Number of rows.
    pub rows: usize,
    /// The total number of features in all columns.
    pub width: usize,
}

impl<'a> DesignMatrix<'a> {
    /// Creates a view of `rows` of a shard. Returns an error if the shard does not match the schema.
    pub fn new(schema: &EncodedSchema, shard: &'a EncodedShard, rows: Range<usize>) -> Result<Self, LearnError> {
        if shard.columns.len() != schema.features.len() {
            let (shard_columns, schema_columns) = (shard.columns.len(), schema.features.len());
            return Err(LearnError::Data(format!(
                "shard {} has {shard_columns} feature columns, the schema has {schema_columns}",
                shard.index
            )));
        }
        if rows.end > shard.rows || rows.start > rows.end {
            return Err(LearnError::Data(format!(
                "row range {rows:?} is out of bounds for shard {} with {} rows",
                shard.index, shard.rows
            )));
        }
        let mut columns = Vec::with_capacity(shard.columns.len());
        let mut first_feature = 0;
        for (column, feature) in shard.columns.iter().zip(&schema.features) {
            let design_column = view_column(column, &feature.kind, shard.rows, &rows)
                .map_err(|problem| LearnError::Data(format!("column `{}` of shard {}: {problem}", feature.name, shard.index)))?;
            columns.push((first_feature, design_column));
            first_feature += feature.kind.width();
        }
        Ok(Self { columns, rows: rows.len(), width: first_feature })
    }

    /// Returns whether a shard matches the schema. Unlike a view of its rows, this does not widen narrow columns.
    pub fn accepts(schema: &EncodedSchema, shard: &'a EncodedShard) -> bool {
        Self::new(schema, shard, 0..0).is_ok()
    }

    /// Returns whether there is at least one column and all columns are sparse.
    pub fn is_all_sparse(&self) -> bool {
        !self.columns.is_empty() && self.columns.iter().all(|(_, column)| column.is_sparse())
    }

    /// Calls `visit` with the feature index and value of each stored entry in the sparse columns of a row, in index
    /// order.
    #[inline]
    pub fn for_each_entry(&self, row: usize, mut visit: impl FnMut(usize, f64)) {
        let entry_range = |offsets: &[u32]| offsets[row] as usize..offsets[row + 1] as usize;
        for &(first_feature, column) in &self.columns {
            match column {
                DesignColumn::Sparse { offsets, entries, .. } => {
                    entries[entry_range(offsets)]
                        .iter()
                        .for_each(|entry| visit(first_feature + entry.feature_index(), entry.value()));
                }
                DesignColumn::Packed { offsets, entries, .. } => {
                    entries[entry_range(offsets)]
                        .iter()
                        .for_each(|entry| visit(first_feature + entry.feature_index(), entry.value()));
                }
                DesignColumn::F32(_) | DesignColumn::F64(_) | DesignColumn::Code { .. } => {}
            }
        }
    }

    /// Like [`Self::for_each_entry`], and then visits the other columns: a number in single precision, and a category as 1.
    pub fn for_each_value(&self, row: usize, mut visit: impl FnMut(usize, f64)) {
        self.for_each_entry(row, &mut visit);
        for &(first_feature, column) in &self.columns {
            match column {
                DesignColumn::F32(values) => visit(first_feature, f64::from(values[row].clamp(f32::MIN, f32::MAX))),
                DesignColumn::F64(values) => visit(first_feature, f64::from((values[row] as f32).clamp(f32::MIN, f32::MAX))),
                DesignColumn::Code { codes, width } if (codes[row] as usize) < width => {
                    visit(first_feature + codes[row] as usize, 1.0)
                }
                _ => {}
            }
        }
    }

    /// Returns a view of a subrange of the rows.
    pub fn slice(&self, rows: Range<usize>) -> DesignMatrix<'a> {
        let columns = self.columns.iter().map(|(first_feature, column)| (*first_feature, slice_column(column, &rows))).collect();
        DesignMatrix { columns, rows: rows.len(), width: self.width }
    }
}

fn slice_column<'a>(column: &DesignColumn<'a>, rows: &Range<usize>) -> DesignColumn<'a> {
    match *column {
        DesignColumn::F32(x) => DesignColumn::F32(&x[rows.clone()]),
        DesignColumn::F64(x) => DesignColumn::F64(&x[rows.clone()]),
        DesignColumn::Code { codes, width } => DesignColumn::Code { codes: &codes[rows.clone()], width },
        DesignColumn::Sparse { offsets, entries, width } => {
            DesignColumn::Sparse { offsets: &offsets[rows.start..=rows.end], entries, width }
        }
        DesignColumn::Packed { offsets, entries, width } => {
            DesignColumn::Packed { offsets: &offsets[rows.start..=rows.end], entries, width }
        }
    }
}

/// Returns a view of `range` of a stored column, after checking that the column matches `kind` and has `shard_rows`
/// rows.
fn view_column<'a>(
    column: &'a EncodedColumn,
    kind: &FeatureKind,
    shard_rows: usize,
    range: &Range<usize>,
) -> Result<DesignColumn<'a>, String> {
    let full_column = match (column, kind) {
        (EncodedColumn::F32(x), FeatureKind::Numeric { .. }) if x.len() == shard_rows => {
            // An empty view must not widen a narrow column.
            return Ok(DesignColumn::F32(if range.is_empty() { &[] } else { &x[range.clone()] }));
        }
        (EncodedColumn::F64(x), FeatureKind::Numeric { .. }) if x.len() == shard_rows => DesignColumn::F64(x),
        (EncodedColumn::Code(codes), FeatureKind::Categorical { names }) if codes.len() == shard_rows => {
            DesignColumn::Code { codes, width: names.len() }
        }
        (EncodedColumn::Sparse { offsets, entries }, kind) if kind.is_sparse() && offsets.len() == shard_rows + 1 => {
            check_sparse(offsets, entries, kind.width())?;
            DesignColumn::Sparse { offsets, entries, width: kind.width() }
        }
        (EncodedColumn::Packed { offsets, entries }, kind) if kind.is_sparse() && offsets.len() == shard_rows + 1 => {
            check_sparse(offsets, entries, kind.width())?;
            DesignColumn::Packed { offsets, entries, width: kind.width() }
        }
        // The keys of a recommender have no feature indices.
        (EncodedColumn::Bytes { codes, .. }, FeatureKind::Categorical { names })
            if names.is_empty() && codes.len() == shard_rows =>
        {
            DesignColumn::Code { codes, width: 0 }
        }
        (EncodedColumn::Bytes { .. }, _) => {
            return Err("a string column cannot be used as a feature; encode it (one_hot, hash) or drop it".into());
        }
        _ => return Err("the encoding does not match the schema".into()),
    };
    Ok(slice_column(&full_column, range))
}

/// Checks that the row offsets are sorted and within `entries`, and that every feature index is below `width`.
fn check_sparse(offsets: &[u32], entries: &[impl SparseEntry], width: usize) -> Result<(), String> {
    let ascending = offsets.is_sorted();
    if !ascending || offsets.last().is_some_and(|&end| end as usize > entries.len()) {
        return Err("the sparse row offsets are unsorted or out of bounds".into());
    }
    // This runs in every step. A fold without early exit lets the compiler vectorize the comparison.
    let limit = u32::try_from(width).unwrap_or(u32::MAX);
    if entries.iter().fold(0_u32, |out_of_bounds, entry| out_of_bounds | u32::from(entry.feature_index() as u32 >= limit)) != 0 {
        return Err(format!("a sparse index is out of bounds for {width} features"));
    }
    Ok(())
}
