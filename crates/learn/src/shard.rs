//! Encoded shards: what kernels read. Plain vectors, one per column; rows stably grouped by segment.
//! It never knows files or Arrow; `sheaf-dataflow` fills it.

mod picked;

use std::ops::{Deref, DerefMut, Range};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::algorithm::LearnError;
use crate::entry::{packed, unpacked};

/// Values that several shards may hold at once: a clone shares them, a change copies what is shared. It may be a part of what
/// others hold whole.
#[derive(Debug, Clone)]
pub struct Shared<T> {
    values: Arc<Vec<T>>,
    start: usize,
    end: usize,
}

impl<T> Shared<T> {
    /// Some of the values, which stay where they are.
    ///
    /// # Panics
    /// If they are not all there.
    #[must_use]
    pub fn part(&self, rows: Range<usize>) -> Self {
        assert!(rows.start <= rows.end && rows.end <= self.len(), "a part lies within the whole");
        Self { values: Arc::clone(&self.values), start: self.start + rows.start, end: self.start + rows.end }
    }
}

impl<T: PartialEq> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T> Default for Shared<T> {
    fn default() -> Self {
        Self::from(Vec::new())
    }
}

impl<T> Deref for Shared<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        &self.values[self.start..self.end]
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut Arc::<Vec<T>>::make_mut(&mut self.values)[self.start..self.end]
    }
}

impl<T> From<Vec<T>> for Shared<T> {
    fn from(values: Vec<T>) -> Self {
        let end = values.len();
        Self { values: Arc::new(values), start: 0, end }
    }
}

impl<T> FromIterator<T> for Shared<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        Self::from(values.into_iter().collect::<Vec<T>>())
    }
}

/// Part of the dataset that a row belongs to, drawn before anything is fitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Segment {
    /// Rows that models and features are fitted on.
    Train = 0,
    /// Rows that choose between candidates.
    Validation = 1,
    /// Rows that only measure.
    Test = 2,
}

impl Segment {
    /// All segments in the order in which they stand in a shard.
    pub const ALL: [Segment; 3] = [Segment::Train, Segment::Validation, Segment::Test];

    /// The segment of a name.
    pub fn of_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|segment| segment.name() == name)
    }

    /// Name as written in job files and results.
    pub fn name(self) -> &'static str {
        match self {
            Segment::Train => "train",
            Segment::Validation => "validation",
            Segment::Test => "test",
        }
    }
}

/// One column of an encoded shard; every variant holds `rows` values.
#[derive(Debug, Clone, PartialEq)]
pub enum Column {
    /// Numbers that all round-trip through f32. A missing value is NaN.
    F32(Shared<f32>),
    /// Numbers. A missing value is NaN.
    F64(Shared<f64>),
    /// Category indices below the number of slots of the schema; an index equal to or above it means "no slot".
    Code(Shared<u32>),
    /// `width` slots a row, sparse: row `i` has entries `offsets[i]..offsets[i + 1]`.
    Sparse {
        /// rows + 1 offsets into `entries`.
        offsets: Shared<u32>,
        /// (slot, value), slots ascending in a row.
        entries: Shared<(u32, f32)>,
    },
    /// The same with packed entries ([`crate::entry`]).
    Packed {
        /// rows + 1 offsets into `entries`.
        offsets: Shared<u32>,
        /// Slots ascending in a row.
        entries: Shared<u32>,
    },
    /// Values of any type as bytes, for vocabularies.
    Bytes {
        /// Index of the row's value; [`NULL`] is null.
        codes: Shared<u32>,
        /// The values, in any order; the same bytes may stand twice.
        values: Shared<Box<[u8]>>,
    },
}

/// Index of a null in [`Column::Bytes`].
pub const NULL: u32 = u32::MAX;

impl Column {
    /// A column of bytes from its rows; `None` is null.
    pub fn bytes_of(rows: impl IntoIterator<Item = Option<Box<[u8]>>>) -> Self {
        let mut values = Vec::new();
        let code = |value: Option<Box<[u8]>>| match value {
            None => NULL,
            Some(value) => {
                values.push(value);
                values.len() as u32 - 1
            }
        };
        let codes = rows.into_iter().map(code).collect();
        Column::Bytes { codes, values: values.into() }
    }

    /// Sparse rows, packed where that loses nothing.
    pub fn sparse(offsets: Vec<u32>, entries: Vec<(u32, f32)>) -> Self {
        // A vector that grows would hold up to twice the memory that is counted.
        let mut small: Vec<u32> = Vec::with_capacity(entries.len());
        small.extend(entries.iter().map_while(|(slot, value)| packed(*slot, *value)));
        match small.len() == entries.len() {
            true => Column::Packed { offsets: offsets.into(), entries: small.into() },
            false => Column::Sparse { offsets: offsets.into(), entries: entries.into() },
        }
    }

    /// Value of row `i` as f64 for numeric columns; `None` for the others.
    pub fn number(&self, i: usize) -> Option<f64> {
        match self {
            Column::F32(v) => Some(f64::from(v[i])),
            Column::F64(v) => Some(v[i]),
            _ => None,
        }
    }

    /// Slots and values of row `i` of a sparse column; none for the others.
    pub fn entries(&self, i: usize) -> Vec<(u32, f32)> {
        let own = |offsets: &[u32]| offsets[i] as usize..offsets[i + 1] as usize;
        match self {
            Column::Sparse { offsets, entries } => entries[own(offsets)].to_vec(),
            Column::Packed { offsets, entries } => entries[own(offsets)].iter().copied().map(unpacked).collect(),
            _ => Vec::new(),
        }
    }

    /// Some of the rows; the values stay where they are.
    #[must_use]
    pub fn part(&self, rows: Range<usize>) -> Self {
        match self {
            Column::F32(v) => Column::F32(v.part(rows)),
            Column::F64(v) => Column::F64(v.part(rows)),
            Column::Code(v) => Column::Code(v.part(rows)),
            Column::Sparse { offsets, entries } => {
                Column::Sparse { offsets: offsets.part(rows.start..rows.end + 1), entries: entries.clone() }
            }
            Column::Packed { offsets, entries } => {
                Column::Packed { offsets: offsets.part(rows.start..rows.end + 1), entries: entries.clone() }
            }
            Column::Bytes { codes, values } => Column::Bytes { codes: codes.part(rows), values: values.clone() },
        }
    }

    /// Bytes that the column holds in memory.
    pub fn bytes(&self) -> usize {
        match self {
            Column::F32(v) => v.len() * 4,
            Column::F64(v) => v.len() * 8,
            Column::Code(v) => v.len() * 4,
            Column::Sparse { offsets, entries } => offsets.len() * 4 + entries.len() * 8,
            Column::Packed { offsets, entries } => (offsets.len() + entries.len()) * 4,
            // A value takes its bytes, its address and length, and what the allocator adds.
            Column::Bytes { codes, values } => codes.len() * 4 + values.iter().map(|b| b.len() + 32).sum::<usize>(),
        }
    }
}

/// Where the rows of a shard stand in its columns. Training rows that are drawn into folds stand fold after fold, and once more
/// all but the last fold: so the rows outside a fold and then its own stand side by side, whichever fold it is, and every
/// column is encoded once for all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Frame {
    /// Rows of each segment.
    pub segments: [usize; 3],
    /// Training rows of each fold; empty where there are none.
    pub folds: Vec<usize>,
}

impl Frame {
    /// Rows that stand in the columns: some twice, if there are folds.
    pub fn stored(&self) -> usize {
        self.repeated() + self.segments.iter().sum::<usize>()
    }

    fn repeated(&self) -> usize {
        self.folds.split_last().map_or(0, |(_, others)| others.iter().sum())
    }

    /// The rows that a program sees, and where their segments begin. With a fold held out the other folds train, its rows
    /// validate, and the other segments are not seen; `None` if there is no such fold.
    pub fn seen(&self, held_out: Option<u32>) -> Option<(Range<usize>, [usize; 4])> {
        let [train, validation, test] = self.segments;
        let Some(fold) = held_out else {
            let first = self.repeated();
            return Some((first..self.stored(), [0, train, train + validation, train + validation + test]));
        };
        let own = *self.folds.get(fold as usize)?;
        // Behind the last fold the first one stands again.
        let first = self.folds[..(fold as usize + 1) % self.folds.len()].iter().sum::<usize>();
        Some((first..first + train, [0, train - own, train, train]))
    }
}

/// Rows of one canonical shard, encoded. Rows are grouped by segment (train, validation, test), in
/// canonical order inside each.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EncodedShard {
    /// Index of the shard in the dataset.
    pub index: u32,
    /// Number of rows.
    pub rows: usize,
    /// First row of each segment and, last, `rows`: segment `s` is `bounds[s]..bounds[s + 1]`.
    pub bounds: [usize; 4],
    /// Feature columns in schema order.
    pub columns: Vec<Column>,
    /// What is learnt, if the view has a target.
    pub target: Option<Shared<f64>>,
    /// Row weights; absent: all 1.
    pub weight: Option<Shared<f64>>,
    /// Offsets of the linear predictor; absent: all 0.
    pub offset: Option<Shared<f64>>,
    /// Number of each row's query, if rows have one: rows of a query stand side by side in one segment.
    pub query: Option<Shared<u32>>,
    /// 128-bit row ids, where the view asks for them.
    pub row_ids: Option<Shared<u128>>,
}

impl EncodedShard {
    /// What a program sees of columns that stand as `frame` says ([`Frame::seen`]).
    #[must_use]
    pub fn seen(mut self, frame: &Frame, held_out: Option<u32>) -> Option<Self> {
        let (rows, bounds) = frame.seen(held_out)?;
        (self.rows, self.bounds) = (rows.len(), bounds);
        if rows.len() < frame.stored() {
            let part = |column: &Column| column.part(rows.clone());
            self.columns = self.columns.iter().map(part).collect();
            for values in [&mut self.target, &mut self.weight, &mut self.offset].into_iter().flatten() {
                *values = values.part(rows.clone());
            }
            self.query = self.query.map(|numbers| numbers.part(rows.clone()));
            self.row_ids = self.row_ids.map(|ids| ids.part(rows));
        }
        Some(self)
    }

    /// Rows of a segment.
    pub fn range(&self, segment: Segment) -> std::ops::Range<usize> {
        self.bounds[segment as usize]..self.bounds[segment as usize + 1]
    }

    /// Bytes that the shard holds in memory.
    pub fn bytes(&self) -> usize {
        let numbers = [&self.target, &self.weight, &self.offset].into_iter().flatten().map(|v| v.len() * 8);
        let columns = self.columns.iter().map(Column::bytes);
        let queries = self.query.as_ref().map_or(0, |v| v.len() * 4);
        columns.chain(numbers).sum::<usize>() + queries + self.row_ids.as_ref().map_or(0, |v| v.len() * 16)
    }
}

/// A feature column as an algorithm sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Feature {
    /// Column name.
    pub name: String,
    /// How it is encoded.
    pub kind: FeatureKind,
}

/// How a feature column is encoded.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeatureKind {
    /// One slot; the value is `(x − shift) · scale`, applied in f64 inside the kernel.
    Numeric {
        /// Subtracted first.
        shift: f64,
        /// Multiplied then.
        scale: f64,
    },
    /// One slot per name; `Column::Code` holds the slot or "no slot".
    Slots {
        /// Slot names, `category=grocery` is shown for slot `grocery` of column `category`.
        names: Vec<String>,
    },
    /// `width` anonymous slots; `Column::Sparse` or `Column::Packed`.
    Sparse {
        /// Number of slots.
        width: u32,
    },
    /// One slot per word, a row has several; stored as the sparse ones.
    Words {
        /// The words.
        names: Vec<String>,
    },
}

impl FeatureKind {
    /// Number of coefficients the column takes.
    pub fn width(&self) -> usize {
        match self {
            FeatureKind::Numeric { .. } => 1,
            FeatureKind::Slots { names } | FeatureKind::Words { names } => names.len(),
            FeatureKind::Sparse { width } => *width as usize,
        }
    }

    /// Whether a row has entries in some of its slots only.
    pub fn is_sparse(&self) -> bool {
        matches!(self, FeatureKind::Sparse { .. } | FeatureKind::Words { .. })
    }
}

impl Feature {
    /// Name of one of its slots, as coefficients report it.
    pub fn slot_name(&self, slot: usize) -> String {
        match &self.kind {
            FeatureKind::Numeric { .. } => self.name.clone(),
            FeatureKind::Slots { names } | FeatureKind::Words { names } => {
                format!("{}={}", self.name, names.get(slot).map_or("", String::as_str))
            }
            FeatureKind::Sparse { .. } => format!("{}[{slot}]", self.name),
        }
    }
}

/// Feature columns in order, and what the target is.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Schema {
    /// Feature columns in the order of `EncodedShard::columns`.
    pub features: Vec<Feature>,
    /// Names of the classes of a target: negative and positive, or all of many; empty for numbers. Shards hold a class
    /// by its number here.
    pub classes: Vec<String>,
}

impl Schema {
    /// Number of coefficients of all columns.
    pub fn width(&self) -> usize {
        self.features.iter().map(|f| f.kind.width()).sum()
    }

    /// Whether a column is hashed, or counts words.
    pub fn is_sparse(&self) -> bool {
        self.features.iter().any(|feature| feature.kind.is_sparse())
    }

    /// Returns the number of inputs that trees split on: one for each slot of a sparse feature, and one for each other feature.
    pub fn count_inputs(&self) -> usize {
        self.features.iter().map(|feature| if feature.kind.is_sparse() { feature.kind.width() } else { 1 }).sum()
    }

    /// Checks that the features are all sparse or all dense, as the named `learners` require.
    ///
    /// # Errors
    /// There are features of both kinds.
    pub fn check_unmixed(&self, learners: &str) -> Result<(), LearnError> {
        let first = |is_sparse: bool| self.features.iter().find(|feature| feature.kind.is_sparse() == is_sparse);
        let (Some(sparse), Some(dense)) = (first(true), first(false)) else { return Ok(()) };
        Err(LearnError::Data(format!(
            "feature `{}` is sparse and feature `{}` is not, but {learners} cannot combine the two kinds; \
             drop one kind, pass categories without hashing them, or use a linear model",
            sparse.name, dense.name
        )))
    }

    /// Name of every slot in order, as coefficients report them.
    pub fn slot_names(&self) -> Vec<String> {
        let names = |feature: &Feature| (0..feature.kind.width()).map(|slot| feature.slot_name(slot)).collect::<Vec<_>>();
        self.features.iter().flat_map(names).collect()
    }

    /// Position and name of the slots whose columns are not sparse. A hashed slot that no row has is nothing to tell of.
    pub fn dense_slots(&self) -> Vec<(usize, String)> {
        let (mut out, mut first) = (Vec::new(), 0);
        for feature in &self.features {
            let width = feature.kind.width();
            if !feature.kind.is_sparse() {
                out.extend((0..width).map(|slot| (first + slot, feature.slot_name(slot))));
            }
            first += width;
        }
        out
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    /// Rows by number, fold after fold and once more, as whoever encodes a shard puts them.
    fn laid_out(folds: &[&[u32]], rest: &[u32]) -> (Frame, EncodedShard) {
        let once = folds.concat();
        let again = folds[..folds.len() - 1].concat();
        let codes: Vec<u32> = [once.as_slice(), &again, rest].concat();
        let ends: Vec<u32> = (0..=codes.len() as u32).collect();
        let entries: Vec<(u32, f32)> = codes.iter().map(|code| (*code, 1.0)).collect();
        let columns = vec![Column::Code(codes.clone().into()), Column::Sparse { offsets: ends.into(), entries: entries.into() }];
        let frame = Frame { segments: [once.len(), 0, rest.len()], folds: folds.iter().map(|fold| fold.len()).collect() };
        let shard = EncodedShard {
            rows: codes.len(),
            columns,
            row_ids: Some(codes.into_iter().map(u128::from).collect()),
            ..Default::default()
        };
        (frame, shard)
    }

    fn seen(of: &(Frame, EncodedShard), held_out: Option<u32>) -> (Vec<u32>, [usize; 4]) {
        let shard = of.1.clone().seen(&of.0, held_out).unwrap();
        let Column::Code(codes) = &shard.columns[0] else { panic!("codes") };
        let Column::Sparse { offsets, entries } = &shard.columns[1] else { panic!("entries") };
        let slots: Vec<u32> = offsets.windows(2).map(|ends| entries[ends[0] as usize].0).collect();
        assert_eq!((slots.as_slice(), shard.rows), (&codes[..], codes.len()));
        assert!(shard.row_ids.unwrap().iter().map(|id| *id as u32).eq(codes.iter().copied()));
        (codes.to_vec(), shard.bounds)
    }

    #[test]
    fn every_fold_stands_behind_the_others() {
        let shard = laid_out(&[&[1, 2], &[3], &[], &[4, 5, 6]], &[7, 8]);
        assert_eq!(shard.0.stored(), 11);
        assert_eq!(seen(&shard, None), (vec![4, 5, 6, 1, 2, 3, 7, 8], [0, 6, 6, 8]));
        assert_eq!(seen(&shard, Some(0)), (vec![3, 4, 5, 6, 1, 2], [0, 4, 6, 6]));
        assert_eq!(seen(&shard, Some(1)), (vec![4, 5, 6, 1, 2, 3], [0, 5, 6, 6]));
        assert_eq!(seen(&shard, Some(2)), (vec![4, 5, 6, 1, 2, 3], [0, 6, 6, 6]));
        assert_eq!(seen(&shard, Some(3)), (vec![1, 2, 3, 4, 5, 6], [0, 3, 6, 6]));
        assert!(shard.1.clone().seen(&shard.0, Some(4)).is_none());
        let whole = Frame { segments: [1, 2, 3], folds: Vec::new() };
        assert_eq!((whole.stored(), whole.seen(None), whole.seen(Some(0))), (6, Some((0..6, [0, 1, 3, 6])), None));
    }

    #[test]
    fn a_part_shares_until_it_is_changed() {
        let whole: Shared<u32> = (0..5).collect();
        let mut part = whole.part(1..4);
        assert_eq!((&part[..], &part.part(1..2)[..]), (&[1, 2, 3][..], &[2][..]));
        part[0] = 9;
        assert_eq!((&part[..], &whole[..]), (&[9, 2, 3][..], &[0, 1, 2, 3, 4][..]));
        assert_eq!(part, Shared::from(vec![9, 2, 3]));
    }
}
