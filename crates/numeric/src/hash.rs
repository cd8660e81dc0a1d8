//! Stable hashing of typed values: row ids, content hashes, salted random bits and random splits.
//!
//! A *row id* is a 128-bit hash that identifies a row on any cluster. Splits and samples are functions of it, *salted*
//! with a seed and a purpose string so that different uses are independent.
//!
//! Any change to the hashed bytes changes every split, so it requires a new numeric version (the number that marks
//! changes after which the same job may give a different model).
//!
//! A value is encoded as a one-byte logical type tag followed by little-endian bytes. The physical type does not
//! matter: all integer types are one logical type, all string and binary types are another, and all floats are hashed
//! as `f64`.

use xxhash_rust::xxh3::xxh3_128;

use crate::philox::RandomStream;
pub use crate::philox::uniform;

mod tag {
    pub const NULL: u8 = 0;
    pub const BOOL: u8 = 1;
    pub const INTEGER: u8 = 2;
    /// An integer above `i64::MAX`.
    pub const UNSIGNED: u8 = 3;
    pub const FLOAT: u8 = 4;
    pub const BYTES: u8 = 5;
    pub const TIMESTAMP: u8 = 6;
    pub const DATE: u8 = 7;
    pub const DECIMAL: u8 = 8;
    /// Starts the bytes of a row id that is derived from the row's position in a file.
    pub const PHYSICAL_ROW: u8 = 0x80;
    /// Starts the bytes of a row id that is derived from the row's content.
    pub const CONTENT_ROW: u8 = 0x81;
}

/// Normalizes −0.0 to 0.0 and every NaN to the same quiet NaN. Other values are unchanged.
#[inline]
pub fn canonical_f64(value: f64) -> f64 {
    if value == 0.0 {
        0.0
    } else if value.is_nan() {
        f64::from_bits(0x7ff8_0000_0000_0000)
    } else {
        value
    }
}

/// Collects the typed values of one row and hashes them with XXH3-128, seed 0.
///
/// For columnar data, keep one hasher per row and append one column at a time. [`ValueHasher::finish`] resets the
/// hasher and retains its allocation.
#[derive(Debug, Clone, Default)]
pub struct ValueHasher {
    buffer: Vec<u8>,
}

impl ValueHasher {
    /// Creates an empty hasher.
    #[inline]
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends a null of any type.
    #[inline]
    pub fn null(&mut self) {
        self.buffer.push(tag::NULL);
    }

    /// Appends a boolean.
    #[inline]
    pub fn bool(&mut self, value: bool) {
        self.buffer.extend_from_slice(&[tag::BOOL, u8::from(value)]);
    }

    /// Appends a signed integer of any width.
    #[inline]
    pub fn i64(&mut self, value: i64) {
        self.append_tagged(tag::INTEGER, value.to_le_bytes());
    }

    /// Appends an unsigned integer of any width. Values that fit in an `i64` hash like the signed integer.
    #[inline]
    pub fn u64(&mut self, value: u64) {
        match i64::try_from(value) {
            Ok(signed) => self.i64(signed),
            Err(_) => self.append_tagged(tag::UNSIGNED, value.to_le_bytes()),
        }
    }

    /// Appends the bits of a float of any width, after applying [`canonical_f64`].
    #[inline]
    pub fn f64(&mut self, value: f64) {
        self.append_tagged(tag::FLOAT, canonical_f64(value).to_bits().to_le_bytes());
    }

    /// Appends a string or binary value of any type: its length as a `u64`, then its bytes.
    #[inline]
    pub fn bytes(&mut self, value: &[u8]) {
        self.append_tagged(tag::BYTES, (value.len() as u64).to_le_bytes());
        self.buffer.extend_from_slice(value);
    }

    /// Appends a timestamp of any unit and time zone, given as nanoseconds since the Unix epoch.
    #[inline]
    pub fn timestamp_ns(&mut self, value: i64) {
        self.append_tagged(tag::TIMESTAMP, value.to_le_bytes());
    }

    /// Appends a date, given as days since the Unix epoch.
    #[inline]
    pub fn date(&mut self, days: i64) {
        self.append_tagged(tag::DATE, days.to_le_bytes());
    }

    /// Appends the decimal `unscaled * 10^-scale`. The scale is part of the type, so 1.5 and 1.50 hash differently.
    pub fn decimal(&mut self, unscaled: i128, scale: i8) {
        self.buffer.extend_from_slice(&[tag::DECIMAL, scale as u8]);
        self.buffer.extend_from_slice(&unscaled.to_le_bytes());
    }

    /// Returns the bytes appended since the last [`ValueHasher::finish`]. This canonical encoding breaks ties between
    /// equal hashes.
    pub fn content(&self) -> &[u8] {
        &self.buffer
    }

    /// Removes the values and retains the allocation.
    #[inline]
    pub fn clear(&mut self) {
        self.buffer.clear();
    }

    /// Returns the 128-bit hash of the values and resets the hasher. The hash of a row's key columns is its row id, and
    /// the hash of all its columns is its content hash.
    #[inline]
    pub fn finish(&mut self) -> u128 {
        let hash = xxh3_128(&self.buffer);
        self.buffer.clear();
        hash
    }

    #[inline]
    fn append_tagged(&mut self, tag: u8, bytes: [u8; 8]) {
        let mut tagged_bytes = [tag; 9];
        tagged_bytes[1..].copy_from_slice(&bytes);
        self.buffer.extend_from_slice(&tagged_bytes);
    }
}

/// Computes the ids of one file's rows from their positions (see [`physical_row_id`]), without allocating per row.
#[derive(Debug, Clone)]
pub struct FileRowIds {
    hasher: ValueHasher,
    /// The length of the bytes that all rows of the file share.
    prefix_len: usize,
}

impl FileRowIds {
    /// Creates the id generator for the file at `relative_path` under the table's root.
    #[inline]
    pub fn new(table: &str, relative_path: &str) -> Self {
        let mut hasher = ValueHasher { buffer: vec![tag::PHYSICAL_ROW] };
        hasher.bytes(table.as_bytes());
        hasher.bytes(relative_path.as_bytes());
        let prefix_len = hasher.buffer.len();
        Self { hasher, prefix_len }
    }

    /// Returns the id of the row with the given 0-based position in the file.
    #[inline]
    pub fn row_id(&mut self, row_number: u64) -> u128 {
        self.hasher.buffer.truncate(self.prefix_len);
        self.hasher.buffer.extend_from_slice(&row_number.to_le_bytes());
        xxh3_128(&self.hasher.buffer)
    }
}

/// Returns the id of a pass-through row (one that is read directly from its source file) when no key is declared. It
/// hashes the table name, the path under the table's root and the row's position in the file.
pub fn physical_row_id(table: &str, relative_path: &str, row_number: u64) -> u128 {
    FileRowIds::new(table, relative_path).row_id(row_number)
}

/// Returns the id of a materialized row (one that a query wrote to the store) when no key is declared. It hashes the
/// content hash and `occurrence`, the number of identical rows that precede this one.
pub fn content_row_id(content_hash: u128, occurrence: u64) -> u128 {
    // The layout is one tag byte, the 16-byte hash and the 8-byte occurrence.
    let mut bytes = [tag::CONTENT_ROW; 25];
    bytes[1..17].copy_from_slice(&content_hash.to_le_bytes());
    bytes[17..].copy_from_slice(&occurrence.to_le_bytes());
    xxh3_128(&bytes)
}

/// Returns 64 random bits for a row and a purpose, from Philox with the row id as counter and (seed, purpose, 0, 0) as
/// key. For many rows, create the stream once instead.
pub fn salted_bits(row_id: u128, purpose: &str, seed: u64) -> u64 {
    RandomStream::new(seed, purpose, 0, 0).bits(row_id)
}

/// Random assignment of rows to folds of roughly equal size. A row is in fold ⌊u · folds / 2⁶⁴⌋, where u is its salted
/// bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RandomFolds {
    stream: RandomStream,
    folds: u32,
}

impl RandomFolds {
    /// Creates an assignment to `folds` folds from a seed and a purpose.
    #[inline]
    pub fn new(seed: u64, purpose: &str, folds: u32) -> Self {
        Self { stream: RandomStream::new(seed, purpose, 0, 0), folds }
    }

    /// Returns the fold of a row.
    #[inline]
    pub fn fold_of(&self, row_id: u128) -> u32 {
        ((u128::from(self.stream.bits(row_id)) * u128::from(self.folds)) >> 64) as u32
    }
}

/// Converts a timestamp in nanoseconds since the Unix epoch to an id for time-based splits. Later times give larger
/// ids.
pub fn time_id(ns: i64) -> u128 {
    (i128::from(ns) - i128::from(i64::MIN)) as u128
}

/// An assignment of rows to folds, either at random or by time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FoldAssignment {
    /// Folds are assigned at random, based on the row id.
    Random(RandomFolds),
    /// Row ids are timestamps ([`time_id`]), and each of these boundaries starts a new fold.
    ByTime(Vec<u128>),
}

impl FoldAssignment {
    /// Creates one fold for each of the ascending timestamps `cuts`, plus one for the rows before the first. If `cuts`
    /// is empty, creates `folds` random folds.
    #[inline]
    pub fn new(seed: u64, purpose: &str, folds: u32, cuts: &[i64]) -> Self {
        match cuts {
            [] => FoldAssignment::Random(RandomFolds::new(seed, purpose, folds)),
            cuts => FoldAssignment::ByTime(cuts.iter().map(|ns| time_id(*ns)).collect()),
        }
    }

    /// Returns the fold of a row.
    #[inline]
    pub fn fold_of(&self, row_id: u128) -> u32 {
        match self {
            FoldAssignment::Random(folds) => folds.fold_of(row_id),
            FoldAssignment::ByTime(cuts) => cuts.partition_point(|cut| *cut <= row_id) as u32,
        }
    }
}
