//! Row operations: the fixed set of primitives that every fitted feature pipeline consists of.
//!
//! The operations are plain data. The `data-features` crate applies them to rows. They are stored in models, so their
//! serialized names are frozen even where they differ from the Rust names.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sheaf_learn_statistics::power_transform::PowerTransformFamily;
use sheaf_learn_statistics::word_vectors::WordEmbeddings;
use sheaf_table_spec::JobParam;
use sheaf_table_spec::feature_type::FeatureType;
use sheaf_text::analyzer::AnalyzerConfig;

use super::python_op::PythonOp;

/// An operation on the columns of a row, including its fitted constants.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeatureOp {
    /// A new or replaced column from a row-wise expression.
    Sql(SqlColumn),
    /// Adds a missing-value indicator: 1 where the input is missing, and 0 otherwise.
    #[serde(rename = "indicate")]
    MissingIndicator {
        /// Input column.
        column: String,
        /// Output column.
        output: String,
    },
    /// Imputes missing values.
    Fill(FillOp),
    /// `(x − shift) · scale` in place.
    Affine(AffineOp),
    /// One-hot encodes a column in place.
    #[serde(rename = "slots")]
    OneHot(OneHotOp),
    /// Hashes several columns into one sparse column.
    Hash(HashOp),
    /// Converts text to a bag of words in place.
    #[serde(rename = "words")]
    BagOfWords(BagOfWordsOp),
    /// Extracts a date part into a new column.
    #[serde(rename = "part")]
    ExtractDatePart {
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
        #[serde(rename = "at")]
        index: u32,
        /// Length of each vector.
        size: u32,
        /// Output column.
        output: String,
    },
    /// Maps categories to numbers with a lookup table.
    #[serde(rename = "table")]
    CategoryLookup(CategoryLookupOp),
    /// Replaces values with their bin indices, in place.
    Bins(BinningOp),
    /// A product of powers as a new column.
    Product(ProductOp),
    /// Scales each row's vector to unit norm, in place.
    #[serde(rename = "unit")]
    Normalize(NormalizeOp),
    /// Applies a power transform in place.
    Power(PowerTransformOp),
    /// Applies a quantile transform in place.
    Quantiles(QuantileTransformOp),
    /// Adds linear combinations of columns as new columns.
    Project(ProjectionOp),
    /// Copies a column, so that each member of an ensemble can transform it.
    Copy {
        /// Input column.
        column: String,
        /// Output column.
        output: String,
        /// The type of both.
        data_type: FeatureType,
    },
    /// Renames several columns simultaneously.
    Rename(Vec<(String, String)>),
    /// Adds the mean word embedding of a text as new columns.
    Embed(EmbeddingOp),
    /// Strings of `index:value` pairs as sparse vectors, in place.
    SparseVector {
        /// The string column.
        column: String,
        /// Length of the vectors.
        size: u32,
    },
    /// New or replaced columns from a Python function or a pretrained model.
    Python(Box<PythonOp>),
}

/// A column computed by a SQL expression.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SqlColumn {
    /// The column to create or replace.
    pub column: String,
    /// The expression as written.
    pub expression: String,
    /// Values of the parameters that it uses.
    pub params: BTreeMap<String, JobParam>,
    /// Columns that it reads.
    pub reads: Vec<String>,
    /// Type of its values.
    pub data_type: FeatureType,
}

/// The replacement value of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FillOp {
    /// The column, filled in place.
    pub column: String,
    /// The value as a canonical string, so that no serialization format loses precision.
    pub value: String,
    /// Type of the filled column.
    pub data_type: FeatureType,
}

/// `(x − shift) · scale` of one column, in f64. Missing values stay missing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AffineOp {
    /// The column, changed in place.
    pub column: String,
    /// Subtracted first.
    pub shift: f64,
    /// Multiplied after the shift.
    pub scale: f64,
}

/// One-hot encoding of a column. The indicator columns are never materialized: each row stores the index of its
/// category, and a null has no index unless `encodes_nulls` is set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OneHotOp {
    /// The column, encoded in place.
    pub column: String,
    /// The category at each index, as canonical strings in byte order.
    pub names: Vec<String>,
    /// The first category, if it was dropped. It is a known category but has no indicator.
    pub dropped: Option<String>,
    /// Handling of categories that were not seen in training.
    pub unknown: UnknownCategoryPolicy,
    /// Whether the last name is an additional category, which stands for nulls.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encodes_nulls: bool,
}

/// Feature hashing of several columns into one sparse column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HashOp {
    /// Input columns.
    pub columns: Vec<String>,
    /// Number of hash buckets, from 1 to 2²⁴.
    pub size: u32,
    /// Output column.
    pub output: String,
}

/// Bag-of-words encoding of a text column, with optional term weights. A null has no terms.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BagOfWordsOp {
    /// The column, encoded in place.
    pub column: String,
    /// Tokenization settings.
    pub analysis: AnalyzerConfig,
    /// Mapping from terms to feature indices.
    pub terms: TermIndex,
    /// Transformation of the raw term count, which is applied first.
    pub count: TermFrequencyMode,
    /// Weight of each vocabulary term, such as its IDF, which multiplies the transformed count. If empty, all weights
    /// are 1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub weights: Vec<f64>,
    /// Norm by which each text's vector is divided at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub norm: Option<VectorNorm>,
}

/// Embeds a text as the mean of its word vectors. An unknown word counts as a zero vector. A null, or a text without
/// words, produces zeros.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EmbeddingOp {
    /// Input column.
    pub column: String,
    /// Tokenization settings.
    pub analysis: AnalyzerConfig,
    /// The word vectors. They are shared because the operation is cloned for each output column.
    pub vectors: Arc<WordEmbeddings>,
    /// Output columns, one per embedding dimension.
    pub outputs: Vec<String>,
}

/// The mapping from terms to feature indices.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TermIndex {
    /// A vocabulary in byte order. Other terms are ignored.
    #[serde(rename = "known")]
    Vocabulary(Vec<String>),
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
pub enum TermFrequencyMode {
    /// The count n.
    #[default]
    #[serde(rename = "times")]
    Raw,
    /// Binary: 1 if the term occurs.
    #[serde(rename = "once")]
    Binary,
    /// 1 + ln n.
    Sublinear,
}

/// A lookup table that maps each category of a column to a number.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CategoryLookupOp {
    /// The column, encoded in place.
    pub column: String,
    /// The categories, as canonical strings.
    pub names: Vec<String>,
    /// The encoded value of each category, in the order of `names`.
    #[serde(rename = "numbers")]
    pub encoded_values: Vec<f64>,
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
    #[serde(rename = "crossed")]
    pub cross_fitting: Option<CrossFitting>,
}

impl CategoryLookupOp {
    /// Creates an empty lookup table, to be filled in by fitting.
    pub fn unfitted(column: &str) -> Self {
        Self {
            column: column.to_owned(),
            names: Vec::new(),
            encoded_values: Vec::new(),
            unseen: None,
            strict: false,
            missing: None,
            output: None,
            cross_fitting: None,
        }
    }
}

/// The label that separates the random numbers for the folds of [`CrossFitting`] from those for other purposes.
/// Changing it changes the folds.
pub const CROSS_FITTING_PURPOSE: &str = "cross fitting";

/// Cross-fitted encodings, which prevent target leakage. A training row gets the encoding fitted on the other folds, so
/// its own target never contributes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CrossFitting {
    /// Seed for assigning rows to folds by row ID.
    pub seed: u64,
    /// The encoding for the rows of each fold.
    pub folds: Vec<FoldEncoding>,
    /// For a time-based split, the start times of all folds after the first, in nanoseconds since the Unix epoch. Each
    /// fold's encoding is fitted on the earlier folds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "cuts")]
    pub fold_start_times: Vec<i64>,
    /// The prepared column to assign folds by instead of the row ID, so that each group is in a single fold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// The encoded values of a lookup table for one fold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FoldEncoding {
    /// The value of each category, in the order of the table's `names`.
    #[serde(rename = "of")]
    pub values: Vec<f64>,
    /// The value of an unseen category.
    pub unseen: Option<f64>,
    /// The value of a missing category.
    pub missing: Option<f64>,
}

/// Discretization of a column into bins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BinningOp {
    /// The column, changed in place to the number of edges at or below the value. Missing values stay missing.
    pub column: String,
    /// Bin edges in ascending order.
    pub edges: Vec<f64>,
}

/// A power transform of one column. Values outside its domain become missing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PowerTransformOp {
    /// The column, changed in place.
    pub column: String,
    /// Box-Cox or Yeo-Johnson.
    pub family: PowerTransformFamily,
    /// Its exponent.
    pub lambda: f64,
    /// The value relative to which the result is computed, in order to preserve precision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<f64>,
}

/// A quantile transform, which maps values through the empirical distribution of the training rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct QuantileTransformOp {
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
pub struct ProjectionOp {
    /// Input columns.
    pub columns: Vec<String>,
    /// Their means.
    pub means: Vec<f64>,
    /// Output columns, each with one coefficient per input column.
    pub outputs: Vec<(String, Vec<f64>)>,
}

/// A product of powers of numbers, multiplied in this order in f64.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ProductOp {
    /// Output column.
    pub output: String,
    /// Column and exponent, at least 1.
    pub factors: Vec<(String, u32)>,
}

/// Scales the vector formed by these columns to unit norm in each row. Missing values stay missing and do not
/// contribute to the norm. A zero vector is unchanged.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NormalizeOp {
    /// The columns, changed in place.
    pub columns: Vec<String>,
    /// The norm to use.
    pub norm: VectorNorm,
}

/// A vector norm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VectorNorm {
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
pub enum UnknownCategoryPolicy {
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

impl FeatureOp {
    /// Returns the input columns. For a rename, these are the old names.
    pub fn reads(&self) -> Vec<&str> {
        match self {
            FeatureOp::Sql(sql) => as_str_refs(&sql.reads),
            FeatureOp::Python(python) => as_str_refs(&python.columns),
            FeatureOp::Hash(hash) => as_str_refs(&hash.columns),
            FeatureOp::Normalize(normalize) => as_str_refs(&normalize.columns),
            FeatureOp::Product(product) => product.factors.iter().map(|(column, _)| column.as_str()).collect(),
            FeatureOp::MissingIndicator { column, .. }
            | FeatureOp::ExtractDatePart { column, .. }
            | FeatureOp::Element { column, .. } => {
                vec![column]
            }
            FeatureOp::SparseVector { column, .. } | FeatureOp::Copy { column, .. } => vec![column],
            FeatureOp::Fill(fill) => vec![&fill.column],
            FeatureOp::Affine(affine) => vec![&affine.column],
            FeatureOp::OneHot(one_hot) => vec![&one_hot.column],
            FeatureOp::BagOfWords(bag_of_words) => vec![&bag_of_words.column],
            FeatureOp::Embed(embed) => vec![&embed.column],
            FeatureOp::CategoryLookup(lookup) => vec![&lookup.column],
            FeatureOp::Bins(bins) => vec![&bins.column],
            FeatureOp::Power(power) => vec![&power.column],
            FeatureOp::Quantiles(quantiles) => vec![&quantiles.column],
            FeatureOp::Project(project) => as_str_refs(&project.columns),
            FeatureOp::Rename(renames) => renames.iter().map(|(old, _)| old.as_str()).collect(),
        }
    }

    /// Returns the columns that the operation creates or changes. For a rename, these are the new names.
    pub fn writes(&self) -> Vec<&str> {
        match self {
            FeatureOp::Sql(sql) => vec![&sql.column],
            FeatureOp::MissingIndicator { output, .. }
            | FeatureOp::ExtractDatePart { output, .. }
            | FeatureOp::Copy { output, .. }
            | FeatureOp::Element { output, .. } => {
                vec![output]
            }
            FeatureOp::Python(python) => python.outputs.iter().map(|(output, _)| output.as_str()).collect(),
            FeatureOp::Hash(hashed) => vec![&hashed.output],
            FeatureOp::Embed(embed) => as_str_refs(&embed.outputs),
            FeatureOp::Product(product) => vec![&product.output],
            FeatureOp::Project(project) => project.outputs.iter().map(|(output, _)| output.as_str()).collect(),
            FeatureOp::Rename(renames) => renames.iter().map(|(_, new)| new.as_str()).collect(),
            FeatureOp::CategoryLookup(lookup) => vec![lookup.output.as_ref().unwrap_or(&lookup.column)],
            FeatureOp::Fill(_)
            | FeatureOp::Affine(_)
            | FeatureOp::OneHot(_)
            | FeatureOp::BagOfWords(_)
            | FeatureOp::SparseVector { .. }
            | FeatureOp::Bins(_)
            | FeatureOp::Power(_)
            | FeatureOp::Quantiles(_)
            | FeatureOp::Normalize(_) => self.reads(),
        }
    }

    /// Returns the type of the output `column`, or `None` for a sparse encoding or a rename.
    pub fn column_type(&self, column: &str) -> Option<FeatureType> {
        match self {
            FeatureOp::Python(python) => python.outputs.iter().find(|(output, _)| output == column).map(|(_, ty)| *ty),
            other => other.output_type(),
        }
    }

    /// Returns the type of all output columns, or `None` for a sparse encoding, a rename or a Python call.
    pub fn output_type(&self) -> Option<FeatureType> {
        match self {
            FeatureOp::Sql(sql) => Some(sql.data_type),
            FeatureOp::Copy { data_type, .. } => Some(*data_type),
            FeatureOp::Fill(fill) => Some(fill.data_type),
            FeatureOp::MissingIndicator { .. } => Some(FeatureType::Int(64)),
            FeatureOp::ExtractDatePart { .. } | FeatureOp::Bins(_) => Some(FeatureType::Int(32)),
            FeatureOp::Affine(_)
            | FeatureOp::CategoryLookup(_)
            | FeatureOp::Product(_)
            | FeatureOp::Power(_)
            | FeatureOp::Quantiles(_)
            | FeatureOp::Project(_)
            | FeatureOp::Embed(_)
            | FeatureOp::Normalize(_)
            | FeatureOp::Element { .. } => Some(FeatureType::Float64),
            FeatureOp::OneHot(_)
            | FeatureOp::Hash(_)
            | FeatureOp::BagOfWords(_)
            | FeatureOp::SparseVector { .. }
            | FeatureOp::Python(_)
            | FeatureOp::Rename(_) => None,
        }
    }
}

fn as_str_refs(columns: &[String]) -> Vec<&str> {
    columns.iter().map(String::as_str).collect()
}
