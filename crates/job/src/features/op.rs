//! Row operations: the fixed set of primitives that every fitted feature pipeline consists of.
//!
//! The operations are plain data. The `dataflow` crate applies them to rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sheaf_learn::statistics::power::Family;
use sheaf_learn::statistics::word_vectors::Vectors;
use sheaf_learn::text::Analysis;

use super::types::Type;
use crate::Param;

/// An operation on the columns of a row, including its fitted constants.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// A new or replaced column from a row-wise expression.
    Sql(SqlColumn),
    /// Adds a missing-value indicator: 1 where the input is missing, and 0 otherwise.
    Indicate {
        /// Input column.
        column: String,
        /// Output column.
        output: String,
    },
    /// Imputes missing values.
    Fill(Fill),
    /// `(x − shift) · scale` in place.
    Affine(Affine),
    /// One-hot encodes a column in place.
    Slots(Slots),
    /// Hashes several columns into one sparse column.
    Hash(Hashed),
    /// Converts text to a bag of words in place.
    Words(Words),
    /// Extracts a date part into a new column.
    Part {
        /// Input column of dates or timestamps.
        column: String,
        /// The part to extract.
        part: DatePart,
        /// Time zone in which timestamps are interpreted. Defaults to UTC.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        zone: Option<String>,
        /// Output column.
        output: String,
    },
    /// Extracts one element of a vector into a new column.
    Element {
        /// Input column of vectors.
        column: String,
        /// Zero-based index of the element.
        at: u32,
        /// Length of each vector.
        size: u32,
        /// Output column.
        output: String,
    },
    /// Maps categories to numbers with a lookup table.
    Table(Table),
    /// Replaces values with their bin indices, in place.
    Bins(Bins),
    /// A product of powers as a new column.
    Product(Product),
    /// Scales each row's vector to unit norm, in place.
    Unit(Unit),
    /// Applies a power transform in place.
    Power(Power),
    /// Applies a quantile transform in place.
    Quantiles(Quantiles),
    /// Adds linear combinations of columns as new columns.
    Project(Project),
    /// Renames several columns simultaneously.
    Rename(Vec<(String, String)>),
    /// Adds the mean word embedding of a text as new columns.
    Embed(Embed),
    /// Strings of `index:value` pairs as sparse vectors, in place.
    SparseVector {
        /// The string column.
        column: String,
        /// Length of the vectors.
        size: u32,
    },
}

/// A column computed by a SQL expression.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SqlColumn {
    /// The column to create or replace.
    pub column: String,
    /// The expression as written.
    pub expression: String,
    /// Values of the parameters that it uses.
    pub params: BTreeMap<String, Param>,
    /// Columns that it reads.
    pub reads: Vec<String>,
    /// Type of its values.
    pub data_type: Type,
}

/// The replacement value of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Fill {
    /// The column, filled in place.
    pub column: String,
    /// The value as a canonical string, so that no serialization format loses precision.
    pub value: String,
    /// Type of the filled column.
    pub data_type: Type,
}

/// `(x − shift) · scale` of one column, in f64. Missing values stay missing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Affine {
    /// The column, changed in place.
    pub column: String,
    /// Subtracted first.
    pub shift: f64,
    /// Multiplied after the shift.
    pub scale: f64,
}

/// One-hot encoding of a column. The indicator columns are never materialized: each row stores the index of its
/// category, and a null has no index.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Slots {
    /// The column, encoded in place.
    pub column: String,
    /// The category at each index, as canonical strings in byte order.
    pub names: Vec<String>,
    /// The first category, if it was dropped. It is a known category but has no indicator.
    pub dropped: Option<String>,
    /// Handling of categories that were not seen in training.
    pub unknown: Unknown,
}

/// Feature hashing of several columns into one sparse column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Hashed {
    /// Input columns.
    pub columns: Vec<String>,
    /// Number of hash buckets, from 1 to 2²⁴.
    pub size: u32,
    /// Output column.
    pub output: String,
}

/// Bag-of-words encoding of a text column, with optional term weights. A null has no terms.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Words {
    /// The column, encoded in place.
    pub column: String,
    /// Tokenization settings.
    pub analysis: Analysis,
    /// Mapping from terms to feature indices.
    pub terms: Terms,
    /// Transformation of the raw term count, which is applied first.
    pub count: Counted,
    /// Weight of each vocabulary term, such as its IDF, which multiplies the transformed count. If empty, all weights
    /// are 1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub weights: Vec<f64>,
    /// Norm by which each text's vector is divided at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub norm: Option<Norm>,
}

/// Embeds a text as the mean of its word vectors. An unknown word counts as a zero vector. A null, or a text without
/// words, produces zeros.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Embed {
    /// Input column.
    pub column: String,
    /// Tokenization settings.
    pub analysis: Analysis,
    /// The word vectors. They are shared because the operation is cloned for each output column.
    pub vectors: Arc<Vectors>,
    /// Output columns, one per embedding dimension.
    pub outputs: Vec<String>,
}

/// The mapping from terms to feature indices.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Terms {
    /// A vocabulary in byte order. Other terms are ignored.
    Known(Vec<String>),
    /// Feature hashing, as in [`HashOp`].
    Hashed {
        /// Number of hash buckets, from 1 to 2²⁴.
        size: u32,
        /// Whether the hash also determines the sign, so that colliding terms cancel out on average.
        signed: bool,
    },
}

/// The transformation applied to a term's count in a text.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Counted {
    /// The count n.
    #[default]
    Times,
    /// Binary: 1 if the term occurs.
    Once,
    /// 1 + ln n.
    Sublinear,
}

/// A lookup table that maps each category of a column to a number.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// The column, encoded in place.
    pub column: String,
    /// The categories, as canonical strings.
    pub names: Vec<String>,
    /// The encoded value of each category, in the order of `names`.
    pub numbers: Vec<f64>,
    /// The encoded value of an unseen category. If `None`, the category becomes missing, or is an error if `strict` is
    /// set.
    pub unseen: Option<f64>,
    /// Whether an unseen category is an error.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
    /// The encoded value of a missing value. If `None`, it stays missing.
    pub missing: Option<f64>,
    /// Output column. If `None`, the column is changed in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// Out-of-fold encodings for the training rows, if the encoding was fitted on the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crossed: Option<Crossed>,
}

impl Table {
    /// Creates an empty lookup table, to be filled in by fitting.
    pub fn of(column: &str) -> Self {
        Self {
            column: column.to_owned(),
            names: Vec::new(),
            numbers: Vec::new(),
            unseen: None,
            strict: false,
            missing: None,
            output: None,
            crossed: None,
        }
    }
}

/// The random-stream purpose for assigning rows to the folds of [`CrossFitting`].
pub const CROSSED: &str = "cross fitting";

/// Cross-fitted encodings, which prevent target leakage. A training row gets the encoding fitted on the other folds, so
/// its own target never contributes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Crossed {
    /// Seed for assigning rows to folds by row ID.
    pub seed: u64,
    /// The encoding for the rows of each fold.
    pub folds: Vec<Numbers>,
    /// For a time-based split, the start times of all folds after the first, in nanoseconds since the Unix epoch. Each
    /// fold's encoding is fitted on the earlier folds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cuts: Vec<i64>,
    /// The prepared column to assign folds by instead of the row ID, so that each group is in a single fold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// The encoded values of a lookup table for one fold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Numbers {
    /// The value of each category, in the order of the table's `names`.
    pub of: Vec<f64>,
    /// The value of an unseen category.
    pub unseen: Option<f64>,
    /// The value of a missing category.
    pub missing: Option<f64>,
}

/// Discretization of a column into bins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Bins {
    /// The column, changed in place to the number of edges at or below the value. Missing values stay missing.
    pub column: String,
    /// Bin edges in ascending order.
    pub edges: Vec<f64>,
}

/// A power transform of one column. Values outside its domain become missing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Power {
    /// The column, changed in place.
    pub column: String,
    /// Box-Cox or Yeo-Johnson.
    pub family: Family,
    /// Its exponent.
    pub lambda: f64,
    /// The value relative to which the result is computed, in order to preserve precision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<f64>,
}

/// A quantile transform, which maps values through the empirical distribution of the training rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Quantiles {
    /// The column, changed in place: 0 at or below the first edge, 1 at or above the last edge, and linearly
    /// interpolated between edges.
    pub column: String,
    /// At least two quantiles at evenly spaced probabilities, in ascending order.
    pub edges: Vec<f64>,
    /// Whether to map the result to a standard normal distribution with the inverse CDF.
    pub normal: bool,
}

/// A linear projection: centers the columns and multiplies them by a matrix.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Project {
    /// Input columns.
    pub columns: Vec<String>,
    /// Their means.
    pub means: Vec<f64>,
    /// Output columns, each with one coefficient per input column.
    pub outputs: Vec<(String, Vec<f64>)>,
}

/// A product of powers of numbers, multiplied in this order in f64.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Product {
    /// Output column.
    pub output: String,
    /// Column and exponent, at least 1.
    pub factors: Vec<(String, u32)>,
}

/// Scales the vector formed by these columns to unit norm in each row. Missing values stay missing and do not
/// contribute to the norm. A zero vector is unchanged.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Unit {
    /// The columns, changed in place.
    pub columns: Vec<String>,
    /// The norm to use.
    pub norm: Norm,
}

/// A vector norm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Norm {
    /// Sum of absolute values.
    L1,
    /// Square root of the sum of squares.
    L2,
    /// Largest absolute value.
    Max,
}

/// The handling of a category that was not seen in training.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unknown {
    /// All indicators are zero, and the occurrence is counted.
    #[default]
    Zero,
    /// The job fails.
    Error,
}

/// An integer part of a date or timestamp (UTC, proleptic Gregorian calendar).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatePart {
    /// Calendar year.
    Year,
    /// 1 to 12.
    Month,
    /// Day of month, 1 to 31.
    Day,
    /// 0 to 23.
    Hour,
    /// 0 to 59.
    Minute,
    /// Monday 0 to Sunday 6.
    DayOfWeek,
    /// 1 to 366.
    DayOfYear,
    /// 1 on Saturday and Sunday, else 0.
    IsWeekend,
    /// ISO 8601 week of the year, 1 to 53.
    Week,
    /// 1 to 4.
    Quarter,
}

impl DatePart {
    /// Returns the suffix used in output column names.
    pub fn name(self) -> &'static str {
        match self {
            DatePart::Year => "year",
            DatePart::Month => "month",
            DatePart::Day => "day",
            DatePart::Hour => "hour",
            DatePart::Minute => "minute",
            DatePart::DayOfWeek => "day_of_week",
            DatePart::DayOfYear => "day_of_year",
            DatePart::IsWeekend => "is_weekend",
            DatePart::Week => "week",
            DatePart::Quarter => "quarter",
        }
    }

    /// Returns whether the part requires a time of day, which a date column lacks.
    pub fn needs_time(self) -> bool {
        matches!(self, DatePart::Hour | DatePart::Minute)
    }
}

impl Op {
    /// Returns the input columns. For a rename, these are the old names.
    pub fn reads(&self) -> Vec<&str> {
        match self {
            Op::Sql(sql) => names(&sql.reads),
            Op::Hash(hashed) => names(&hashed.columns),
            Op::Unit(unit) => names(&unit.columns),
            Op::Product(product) => product.factors.iter().map(|(column, _)| column.as_str()).collect(),
            Op::Indicate { column, .. } | Op::Part { column, .. } | Op::Element { column, .. } => vec![column],
            Op::SparseVector { column, .. } => vec![column],
            Op::Fill(fill) => vec![&fill.column],
            Op::Affine(affine) => vec![&affine.column],
            Op::Slots(slots) => vec![&slots.column],
            Op::Words(words) => vec![&words.column],
            Op::Embed(embed) => vec![&embed.column],
            Op::Table(table) => vec![&table.column],
            Op::Bins(bins) => vec![&bins.column],
            Op::Power(power) => vec![&power.column],
            Op::Quantiles(quantiles) => vec![&quantiles.column],
            Op::Project(project) => names(&project.columns),
            Op::Rename(renamed) => renamed.iter().map(|(old, _)| old.as_str()).collect(),
        }
    }

    /// Returns the columns that the operation creates or changes. For a rename, these are the new names.
    pub fn writes(&self) -> Vec<&str> {
        match self {
            Op::Sql(sql) => vec![&sql.column],
            Op::Indicate { output, .. } | Op::Part { output, .. } | Op::Element { output, .. } => vec![output],
            Op::Hash(hashed) => vec![&hashed.output],
            Op::Embed(embed) => names(&embed.outputs),
            Op::Product(product) => vec![&product.output],
            Op::Project(project) => project.outputs.iter().map(|(output, _)| output.as_str()).collect(),
            Op::Rename(renamed) => renamed.iter().map(|(_, new)| new.as_str()).collect(),
            Op::Table(table) => vec![table.output.as_ref().unwrap_or(&table.column)],
            Op::Fill(_)
            | Op::Affine(_)
            | Op::Slots(_)
            | Op::Words(_)
            | Op::SparseVector { .. }
            | Op::Bins(_)
            | Op::Power(_)
            | Op::Quantiles(_)
            | Op::Unit(_) => self.reads(),
        }
    }

    /// Returns the type of the output columns, or `None` for a sparse encoding or a rename.
    pub fn gives(&self) -> Option<Type> {
        match self {
            Op::Sql(sql) => Some(sql.data_type),
            Op::Fill(fill) => Some(fill.data_type),
            Op::Indicate { .. } => Some(Type::Int(64)),
            Op::Part { .. } | Op::Bins(_) => Some(Type::Int(32)),
            Op::Affine(_)
            | Op::Table(_)
            | Op::Product(_)
            | Op::Power(_)
            | Op::Quantiles(_)
            | Op::Project(_)
            | Op::Embed(_)
            | Op::Unit(_)
            | Op::Element { .. } => Some(Type::Float64),
            Op::Slots(_) | Op::Hash(_) | Op::Words(_) | Op::SparseVector { .. } | Op::Rename(_) => None,
        }
    }
}

fn names(columns: &[String]) -> Vec<&str> {
    columns.iter().map(String::as_str).collect()
}
