//! Encoded shards: the in-memory columnar format that algorithms and kernels read.
//!
//! A shard is a fixed range of a dataset's rows, and the unit of work of a worker. Each column is a plain vector, and
//! the rows are stably grouped by data split. This module has no knowledge of files or Arrow; `sheaf-data-features` encodes
//! the shards.

mod f32_column;
mod narrow_column;
mod row_selection;
mod shared_slice;

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;

pub use self::f32_column::F32Column;
pub use self::narrow_column::{NarrowColumn, NarrowLayout};
pub use self::shared_slice::SharedSlice;
use crate::sparse_entry::{pack_entry, unpack_entry};

/// The data split that a row belongs to. It is assigned before anything is fitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataSplit {
    /// Rows that models and features are fitted on.
    Train = 0,
    /// Rows for model selection and early stopping.
    Validation = 1,
    /// Rows for the final evaluation only.
    Test = 2,
}

impl DataSplit {
    /// All splits, in the order in which a shard stores them.
    pub const ALL: [DataSplit; 3] = [DataSplit::Train, DataSplit::Validation, DataSplit::Test];

    /// Parses the name of a split.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|split| split.name() == name)
    }

    /// Returns the name that job files and results use.
    pub fn name(self) -> &'static str {
        match self {
            DataSplit::Train => "train",
            DataSplit::Validation => "validation",
            DataSplit::Test => "test",
        }
    }
}

/// One column of an encoded shard; every variant holds `rows` values.
#[derive(Debug, Clone, PartialEq)]
pub enum EncodedColumn {
    /// Numbers that all round-trip through f32. A missing value is NaN.
    F32(F32Column),
    /// Numbers. A missing value is NaN.
    F64(SharedSlice<f64>),
    /// Category indices. An index at or above the schema's number of categories means missing or unknown.
    Code(SharedSlice<u32>),
    /// Sparse rows in CSR format: row `i` has the entries `offsets[i]..offsets[i + 1]`.
    Sparse {
        /// Offsets into `entries`; one more than the number of rows.
        offsets: SharedSlice<u32>,
        /// Pairs of feature index and value, in ascending order of index within a row.
        entries: SharedSlice<(u32, f32)>,
    },
    /// Sparse rows whose entries are each packed into 32 bits.
    Packed {
        /// Offsets into `entries`; one more than the number of rows.
        offsets: SharedSlice<u32>,
        /// The packed entries, in ascending order of feature index within a row.
        entries: SharedSlice<u32>,
    },
    /// Dictionary-encoded values of any type, as bytes. Vocabularies and other statistics are computed from them.
    Bytes {
        /// Index of the row's value; [`NULL`] is null.
        codes: SharedSlice<u32>,
        /// The values, in any order and possibly with duplicates.
        values: SharedSlice<Box<[u8]>>,
    },
}

/// The index that marks a null in [`EncodedColumn::Bytes`].
pub const NULL: u32 = u32::MAX;

impl EncodedColumn {
    /// Creates a bytes column from its values; `None` is null.
    pub fn from_byte_values(rows: impl IntoIterator<Item = Option<Box<[u8]>>>) -> Self {
        let mut values = Vec::new();
        let code = |value: Option<Box<[u8]>>| match value {
            None => NULL,
            Some(value) => {
                values.push(value);
                values.len() as u32 - 1
            }
        };
        let codes = rows.into_iter().map(code).collect();
        EncodedColumn::Bytes { codes, values: values.into() }
    }

    /// Creates a sparse column, with packed entries if that is lossless.
    pub fn sparse(offsets: Vec<u32>, entries: Vec<(u32, f32)>) -> Self {
        // Allocate the exact capacity: a vector that grows could hold up to twice the memory that is accounted for.
        let mut packed_entries: Vec<u32> = Vec::with_capacity(entries.len());
        packed_entries.extend(entries.iter().map_while(|(feature, value)| pack_entry(*feature, *value)));
        match packed_entries.len() == entries.len() {
            true => EncodedColumn::Packed { offsets: offsets.into(), entries: packed_entries.into() },
            false => EncodedColumn::Sparse { offsets: offsets.into(), entries: entries.into() },
        }
    }

    /// Returns the value of row `i` as f64, or `None` if the column is not numeric.
    #[inline]
    pub fn number(&self, i: usize) -> Option<f64> {
        match self {
            EncodedColumn::F32(v) => Some(f64::from(v.value(i))),
            EncodedColumn::F64(v) => Some(v[i]),
            _ => None,
        }
    }

    /// Returns the bytes of row `i`, or `None` for a null or a column of another kind.
    #[inline]
    pub fn byte_value(&self, i: usize) -> Option<&[u8]> {
        let EncodedColumn::Bytes { codes, values } = self else { return None };
        values.get(codes[i] as usize).map(|value| &**value)
    }

    /// Returns the feature indices and values of row `i`. The result is empty if the column is not sparse.
    #[inline]
    pub fn entries(&self, i: usize) -> Vec<(u32, f32)> {
        let entry_range = |offsets: &[u32]| offsets[i] as usize..offsets[i + 1] as usize;
        match self {
            EncodedColumn::Sparse { offsets, entries } => entries[entry_range(offsets)].to_vec(),
            EncodedColumn::Packed { offsets, entries } => {
                entries[entry_range(offsets)].iter().copied().map(unpack_entry).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns a range of rows without copying.
    #[must_use]
    pub fn slice(&self, rows: Range<usize>) -> Self {
        match self {
            EncodedColumn::F32(v) => EncodedColumn::F32(v.slice(rows)),
            EncodedColumn::F64(v) => EncodedColumn::F64(v.slice(rows)),
            EncodedColumn::Code(v) => EncodedColumn::Code(v.slice(rows)),
            EncodedColumn::Sparse { offsets, entries } => {
                EncodedColumn::Sparse { offsets: offsets.slice(rows.start..rows.end + 1), entries: entries.clone() }
            }
            EncodedColumn::Packed { offsets, entries } => {
                EncodedColumn::Packed { offsets: offsets.slice(rows.start..rows.end + 1), entries: entries.clone() }
            }
            EncodedColumn::Bytes { codes, values } => EncodedColumn::Bytes { codes: codes.slice(rows), values: values.clone() },
        }
    }

    /// Returns the column's size in memory.
    pub fn bytes(&self) -> usize {
        match self {
            EncodedColumn::F32(v) => v.bytes(),
            EncodedColumn::F64(v) => v.len() * 8,
            EncodedColumn::Code(v) => v.len() * 4,
            EncodedColumn::Sparse { offsets, entries } => offsets.len() * 4 + entries.len() * 8,
            EncodedColumn::Packed { offsets, entries } => (offsets.len() + entries.len()) * 4,
            // Each value also costs a pointer, a length and allocator overhead.
            EncodedColumn::Bytes { codes, values } => codes.len() * 4 + values.iter().map(|b| b.len() + 32).sum::<usize>(),
        }
    }
}

/// The layout of a shard's rows by data split and cross-validation fold.
///
/// With folds, the training rows are stored fold by fold, and then all folds but the last are repeated. For any fold,
/// the rows of the other folds followed by its own rows then form one contiguous window. Each column is thus encoded
/// only once for all folds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardRowLayout {
    /// The number of rows in each data split.
    pub split_rows: [usize; 3],
    /// The number of training rows in each fold; empty without cross-validation.
    pub folds: Vec<usize>,
}

impl ShardRowLayout {
    /// Returns the number of stored rows, including those that are repeated for the folds.
    pub fn stored_rows(&self) -> usize {
        self.repeated_rows() + self.split_rows.iter().sum::<usize>()
    }

    /// Returns the number of rows in all folds but the last, which are stored twice.
    fn repeated_rows(&self) -> usize {
        self.folds.split_last().map_or(0, |(_, others)| others.iter().sum())
    }

    /// Returns the window of stored rows that an algorithm reads, and the split boundaries within it.
    ///
    /// If a fold is held out, it becomes the validation split, the other folds become the training split, and all other
    /// rows are excluded. Returns `None` if the fold does not exist.
    pub fn fold_window(&self, held_out: Option<u32>) -> Option<(Range<usize>, [usize; 4])> {
        let [train, validation, test] = self.split_rows;
        let Some(fold) = held_out else {
            let first_row = self.repeated_rows();
            return Some((first_row..self.stored_rows(), [0, train, train + validation, train + validation + test]));
        };
        let fold_rows = *self.folds.get(fold as usize)?;
        // The window starts at the next fold, wrapping around after the last.
        let first_row = self.folds[..(fold as usize + 1) % self.folds.len()].iter().sum::<usize>();
        Some((first_row..first_row + train, [0, train - fold_rows, train, train]))
    }
}

/// The encoded rows of one shard. They are grouped by data split (train, validation, test), and keep the dataset's row
/// order within each.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EncodedShard {
    /// Index of the shard in the dataset.
    pub index: u32,
    /// Number of rows.
    pub rows: usize,
    /// The first row of each data split, followed by `rows`: split `s` is `bounds[s]..bounds[s + 1]`.
    pub bounds: [usize; 4],
    /// Feature columns in schema order.
    pub columns: Vec<EncodedColumn>,
    /// The target, if one was requested when the shard was encoded.
    pub target: Option<SharedSlice<f64>>,
    /// The row weights; `None` means all 1.
    pub weight: Option<SharedSlice<f64>>,
    /// The offsets of the linear predictor; `None` means all 0.
    pub offset: Option<SharedSlice<f64>>,
    /// The query group of each row, for ranking. The rows of a group are contiguous and in one data split.
    pub query: Option<SharedSlice<u32>>,
    /// The 128-bit row ids (hashes of the rows' keys), if they were requested when the shard was encoded.
    pub row_ids: Option<SharedSlice<u128>>,
}

impl EncodedShard {
    /// Restricts a shard with the given layout to the rows that an algorithm reads; see
    /// [`ShardRowLayout::fold_window`].
    #[must_use]
    pub fn into_fold_window(mut self, layout: &ShardRowLayout, held_out: Option<u32>) -> Option<Self> {
        let (rows, bounds) = layout.fold_window(held_out)?;
        (self.rows, self.bounds) = (rows.len(), bounds);
        if rows.len() < layout.stored_rows() {
            let slice_column = |column: &EncodedColumn| column.slice(rows.clone());
            self.columns = self.columns.iter().map(slice_column).collect();
            for values in [&mut self.target, &mut self.weight, &mut self.offset].into_iter().flatten() {
                *values = values.slice(rows.clone());
            }
            self.query = self.query.map(|query_ids| query_ids.slice(rows.clone()));
            self.row_ids = self.row_ids.map(|ids| ids.slice(rows));
        }
        Some(self)
    }

    /// Returns the row range of a data split.
    #[inline]
    pub fn range(&self, split: DataSplit) -> std::ops::Range<usize> {
        self.bounds[split as usize]..self.bounds[split as usize + 1]
    }

    /// Returns the shard's size in memory.
    pub fn bytes(&self) -> usize {
        let auxiliary_bytes = [&self.target, &self.weight, &self.offset].into_iter().flatten().map(|v| v.len() * 8);
        let columns = self.columns.iter().map(EncodedColumn::bytes);
        let query_bytes = self.query.as_ref().map_or(0, |v| v.len() * 4);
        columns.chain(auxiliary_bytes).sum::<usize>() + query_bytes + self.row_ids.as_ref().map_or(0, |v| v.len() * 16)
    }
}

/// A feature column as an algorithm sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EncodedFeature {
    /// Column name.
    pub name: String,
    /// The column's encoding.
    pub kind: FeatureKind,
}

/// The encoding of a feature column.
///
/// A column expands to one or more feature indices (called slots in stored models), each of which has one coefficient
/// in a linear model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeatureKind {
    /// A numeric feature with one index. The kernels compute its value as `(x − shift) · scale` in f64.
    Numeric {
        /// The value that is subtracted first.
        shift: f64,
        /// The factor that is applied after the shift.
        scale: f64,
    },
    /// A categorical feature with one index per category, stored as `EncodedColumn::Code`.
    #[serde(rename = "slots")]
    Categorical {
        /// The category names. Category `grocery` of column `category` is displayed as `category=grocery`.
        names: Vec<String>,
    },
    /// A sparse feature with `width` unnamed indices, such as hash buckets. It is stored as `EncodedColumn::Sparse` or
    /// `EncodedColumn::Packed`.
    Sparse {
        /// The number of feature indices.
        width: u32,
    },
    /// A bag of words with one index per term, stored like `Sparse`.
    #[serde(rename = "words")]
    BagOfWords {
        /// The words.
        names: Vec<String>,
    },
}

/// The name of the category that trees give to missing values, if the training rows have any. It is the last one.
pub const NULL_CATEGORY: &str = "‹missing›";

impl FeatureKind {
    /// Returns the code of missing values, if they have a category of their own.
    pub fn null_code(&self) -> Option<usize> {
        let FeatureKind::Categorical { names } = self else { return None };
        (names.last()? == NULL_CATEGORY).then(|| names.len() - 1)
    }

    /// Returns the number of feature indices that the column expands to.
    #[inline]
    pub fn width(&self) -> usize {
        match self {
            FeatureKind::Numeric { .. } => 1,
            FeatureKind::Categorical { names } | FeatureKind::BagOfWords { names } => names.len(),
            FeatureKind::Sparse { width } => *width as usize,
        }
    }

    /// Returns whether the feature is stored as sparse rows.
    #[inline]
    pub fn is_sparse(&self) -> bool {
        matches!(self, FeatureKind::Sparse { .. } | FeatureKind::BagOfWords { .. })
    }
}

impl EncodedFeature {
    /// Returns the display name of one of the column's feature indices.
    pub fn expanded_name(&self, index: usize) -> String {
        match &self.kind {
            FeatureKind::Numeric { .. } => self.name.clone(),
            FeatureKind::Categorical { names } | FeatureKind::BagOfWords { names } => {
                format!("{}={}", self.name, names.get(index).map_or("", String::as_str))
            }
            FeatureKind::Sparse { .. } => format!("{}[{index}]", self.name),
        }
    }
}

/// The feature columns and the target classes of encoded shards.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct EncodedSchema {
    /// Feature columns in the order of `EncodedShard::columns`.
    pub features: Vec<EncodedFeature>,
    /// The class names: negative then positive for a binary target, all classes for a multiclass target, and empty for
    /// regression. Shards store a class as its index in this list.
    pub classes: Vec<String>,
}

impl EncodedSchema {
    /// Returns the total number of feature indices of all columns.
    #[inline]
    pub fn width(&self) -> usize {
        self.features.iter().map(|f| f.kind.width()).sum()
    }

    /// Returns whether any feature is sparse (hashed or a bag of words).
    #[inline]
    pub fn is_sparse(&self) -> bool {
        self.features.iter().any(|feature| feature.kind.is_sparse())
    }

    /// Returns the number of inputs that trees split on. Beside a sparse feature, each category is an input of its own.
    pub fn count_tree_inputs(&self) -> usize {
        if self.is_sparse() { self.width() } else { self.features.len() }
    }

    /// Returns the number of indices of the sparse features, plus the number of the other features.
    pub fn count_inputs(&self) -> usize {
        self.features.iter().map(|feature| if feature.kind.is_sparse() { feature.kind.width() } else { 1 }).sum()
    }

    /// Checks that the features are all sparse or all dense, as the named `learners` require.
    ///
    /// # Errors
    /// There are features of both kinds.
    pub fn check_all_sparse_or_all_dense(&self, learners: &str) -> Result<(), LearnError> {
        let find_feature = |is_sparse: bool| self.features.iter().find(|feature| feature.kind.is_sparse() == is_sparse);
        let (Some(sparse), Some(dense)) = (find_feature(true), find_feature(false)) else { return Ok(()) };
        Err(LearnError::Data(format!(
            "feature `{}` is sparse and feature `{}` is not, but {learners} cannot combine the two kinds; \
             drop one kind, pass categories without hashing them, or use a linear model",
            sparse.name, dense.name
        )))
    }

    /// Returns the display name of every feature index, in order.
    pub fn expanded_names(&self) -> Vec<String> {
        let names =
            |feature: &EncodedFeature| (0..feature.kind.width()).map(|index| feature.expanded_name(index)).collect::<Vec<_>>();
        self.features.iter().flat_map(names).collect()
    }

    /// Returns the index and name of every dense feature, for warnings. Sparse features are left out, because an empty
    /// hash bucket is not worth reporting.
    pub fn dense_feature_names(&self) -> Vec<(usize, String)> {
        let (mut out, mut first_index) = (Vec::new(), 0);
        for feature in &self.features {
            let width = feature.kind.width();
            if !feature.kind.is_sparse() {
                out.extend((0..width).map(|index| (first_index + index, feature.expanded_name(index))));
            }
            first_index += width;
        }
        out
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    /// Builds a shard of row numbers in the encoder's layout: fold by fold, then all but the last fold again, then the
    /// other rows.
    fn shard_with_folds(folds: &[&[u32]], test_rows: &[u32]) -> (ShardRowLayout, EncodedShard) {
        let training_rows = folds.concat();
        let repeated_rows = folds[..folds.len() - 1].concat();
        let codes: Vec<u32> = [training_rows.as_slice(), &repeated_rows, test_rows].concat();
        let offsets: Vec<u32> = (0..=codes.len() as u32).collect();
        let entries: Vec<(u32, f32)> = codes.iter().map(|code| (*code, 1.0)).collect();
        let columns = vec![
            EncodedColumn::Code(codes.clone().into()),
            EncodedColumn::Sparse { offsets: offsets.into(), entries: entries.into() },
        ];
        let layout = ShardRowLayout {
            split_rows: [training_rows.len(), 0, test_rows.len()],
            folds: folds.iter().map(|fold| fold.len()).collect(),
        };
        let shard = EncodedShard {
            rows: codes.len(),
            columns,
            row_ids: Some(codes.into_iter().map(u128::from).collect()),
            ..Default::default()
        };
        (layout, shard)
    }

    fn window_rows(fixture: &(ShardRowLayout, EncodedShard), held_out: Option<u32>) -> (Vec<u32>, [usize; 4]) {
        let shard = fixture.1.clone().into_fold_window(&fixture.0, held_out).unwrap();
        let EncodedColumn::Code(codes) = &shard.columns[0] else { panic!("codes") };
        let EncodedColumn::Sparse { offsets, entries } = &shard.columns[1] else { panic!("entries") };
        let feature_indices: Vec<u32> = offsets.windows(2).map(|row_bounds| entries[row_bounds[0] as usize].0).collect();
        assert_eq!((feature_indices.as_slice(), shard.rows), (&codes[..], codes.len()));
        assert!(shard.row_ids.unwrap().iter().map(|id| *id as u32).eq(codes.iter().copied()));
        (codes.to_vec(), shard.bounds)
    }

    #[test]
    fn held_out_fold_follows_the_training_folds() {
        let fixture = shard_with_folds(&[&[1, 2], &[3], &[], &[4, 5, 6]], &[7, 8]);
        assert_eq!(fixture.0.stored_rows(), 11);
        assert_eq!(window_rows(&fixture, None), (vec![4, 5, 6, 1, 2, 3, 7, 8], [0, 6, 6, 8]));
        assert_eq!(window_rows(&fixture, Some(0)), (vec![3, 4, 5, 6, 1, 2], [0, 4, 6, 6]));
        assert_eq!(window_rows(&fixture, Some(1)), (vec![4, 5, 6, 1, 2, 3], [0, 5, 6, 6]));
        assert_eq!(window_rows(&fixture, Some(2)), (vec![4, 5, 6, 1, 2, 3], [0, 6, 6, 6]));
        assert_eq!(window_rows(&fixture, Some(3)), (vec![1, 2, 3, 4, 5, 6], [0, 3, 6, 6]));
        assert!(fixture.1.clone().into_fold_window(&fixture.0, Some(4)).is_none());
        let layout = ShardRowLayout { split_rows: [1, 2, 3], folds: Vec::new() };
        assert_eq!(
            (layout.stored_rows(), layout.fold_window(None), layout.fold_window(Some(0))),
            (6, Some((0..6, [0, 1, 3, 6])), None)
        );
    }
}
