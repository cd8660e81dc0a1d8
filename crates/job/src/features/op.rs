//! Row operations: the closed set that every fitted pipeline is made of, whatever steps it came from. They are data; who has
//! rows applies them.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sheaf_learn::statistics::power::Family;
use sheaf_learn::statistics::word_vectors::Vectors;
use sheaf_learn::text::Analysis;

use super::types::Type;
use crate::Param;

/// One operation on the columns of a row. What learns something has learnt it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// A new or replaced column from a row-wise expression.
    Sql(SqlColumn),
    /// A new column that is 1 where another has no value, else 0.
    Indicate {
        /// The column looked at.
        column: String,
        /// The column made.
        output: String,
    },
    /// Missing values replaced.
    Fill(Fill),
    /// `(x − shift) · scale` in place.
    Affine(Affine),
    /// Categories as slots, in place.
    Slots(Slots),
    /// Columns hashed into one.
    Hash(Hashed),
    /// The terms of texts as slots, in place.
    Words(Words),
    /// A calendar part as a new column.
    Part {
        /// Dates or timestamps.
        column: String,
        /// Which part.
        part: DatePart,
        /// Where the clock hangs that timestamps are read by; unsaid: UTC.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        zone: Option<String>,
        /// The column made.
        output: String,
    },
    /// A number of a vector as a new column.
    Element {
        /// Vectors.
        column: String,
        /// Its place, from 0.
        at: u32,
        /// How many numbers each vector has.
        size: u32,
        /// The column made.
        output: String,
    },
    /// Categories as numbers, in place.
    Table(Table),
    /// Numbers as the number of the bin that they lie in, in place.
    Bins(Bins),
    /// A product of powers as a new column.
    Product(Product),
    /// Columns divided by the length of the vector that they are in each row, in place.
    Unit(Unit),
    /// Numbers bent by a power, in place.
    Power(Power),
    /// Numbers as the share of the training rows below them, in place.
    Quantiles(Quantiles),
    /// New columns from sums of old ones.
    Project(Project),
    /// New names, all at once.
    Rename(Vec<(String, String)>),
    /// The mean of the vectors of a text's words as new columns.
    Embed(Embed),
    /// Strings of `index:value` pairs as sparse vectors, in place.
    SparseVector {
        /// The string column.
        column: String,
        /// Length of the vectors.
        size: u32,
    },
}

/// A column made by an expression.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SqlColumn {
    /// The column made or replaced.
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
    /// Canonical text of the value, which loses no digit in any format.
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
    /// Multiplied then.
    pub scale: f64,
}

/// Slots of one column. Never materialised: a row holds the index of its slot; a null has none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Slots {
    /// The column, encoded in place.
    pub column: String,
    /// Category of each slot: canonical texts in bytewise order.
    pub names: Vec<String>,
    /// The first category, where it was taken out: known, but without a slot.
    pub dropped: Option<String>,
    /// What a category does that was not seen in training.
    pub unknown: Unknown,
}

/// Columns hashed into one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Hashed {
    /// Columns read.
    pub columns: Vec<String>,
    /// Number of slots, 1 to 2²⁴.
    pub size: u32,
    /// The column made.
    pub output: String,
}

/// Terms of the texts of one column, counted and weighted. A missing text has none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Words {
    /// The column, encoded in place.
    pub column: String,
    /// How terms are taken from a text.
    pub analysis: Analysis,
    /// Which slot a term has.
    pub terms: Terms,
    /// What the count of a term in a text becomes first.
    pub count: Counted,
    /// A number for each known term that multiplies it then; none: 1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub weights: Vec<f64>,
    /// Length that a text's vector is divided by last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub norm: Option<Norm>,
}

/// Texts as the mean of their words' vectors. An unknown word counts as zeros; a missing text, or one without words, gives zeros.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Embed {
    /// The column read.
    pub column: String,
    /// How words are taken from a text.
    pub analysis: Analysis,
    /// Shared, since operations are copied for each column that they make.
    pub vectors: Arc<Vectors>,
    /// The columns made, one for each number of a vector.
    pub outputs: Vec<String>,
}

/// Slots of terms.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Terms {
    /// Those of a vocabulary, in bytewise order; others have none.
    Known(Vec<String>),
    /// By a hash, as [`Hashed`] has it.
    Hashed {
        /// Number of slots, 1 to 2²⁴.
        size: u32,
        /// Whether the hash says the sign as well, so that terms of one slot cancel out on average.
        signed: bool,
    },
}

/// What is made of how often a term stands in a text.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Counted {
    /// The count n.
    #[default]
    Times,
    /// 1.
    Once,
    /// 1 + ln n.
    Sublinear,
}

/// A number for each category of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// The column, encoded in place.
    pub column: String,
    /// Canonical texts of the categories.
    pub names: Vec<String>,
    /// The number of each, in the order of `names`.
    pub numbers: Vec<f64>,
    /// The number of a category that is not among them; without one it has no value, or is refused.
    pub unseen: Option<f64>,
    /// Whether a category that is not among them is an error.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
    /// The number of a missing value; without one it stays missing.
    pub missing: Option<f64>,
    /// The column made; absent: the column is changed in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// What rows get that train on it, where the numbers were learnt from the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crossed: Option<Crossed>,
}

impl Table {
    /// One without categories, which stand there once they are learnt.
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

/// For what the folds of [`Crossed`] are drawn ([`sheaf_learn::hash::Folds`]).
pub const CROSSED: &str = "cross fitting";

/// Numbers of categories as others saw them: a training row gets what was learnt from the other folds, and so never its own
/// target.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Crossed {
    /// Seed of the folds that rows are drawn into by their ids.
    pub seed: u64,
    /// What the rows of each fold get.
    pub folds: Vec<Numbers>,
    /// Times at which folds begin after the first, nanoseconds since 1970, where rows are split by time; each was learnt from those before it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cuts: Vec<i64>,
    /// The prepared column by which rows are drawn instead of by their ids, so that a group lies in one fold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// Numbers of the categories of a table.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Numbers {
    /// Of each, in the order of its names.
    pub of: Vec<f64>,
    /// Of a category that is not among them.
    pub unseen: Option<f64>,
    /// Of a missing value.
    pub missing: Option<f64>,
}

/// Edges between the bins of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Bins {
    /// The column, changed in place: how many edges lie at or below the value. Missing values stay missing.
    pub column: String,
    /// Ascending.
    pub edges: Vec<f64>,
}

/// A power transformation of one column. Values that it does not take become missing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Power {
    /// The column, changed in place.
    pub column: String,
    /// Which transformation.
    pub family: Family,
    /// Its exponent.
    pub lambda: f64,
    /// The value relative to which the result is measured, so that it keeps its precision; see [`Family::apply_relative`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<f64>,
}

/// Where a number stands among those of the training rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Quantiles {
    /// The column, changed in place: 0 at and below the first edge, 1 from the last one on, between two edges a line.
    pub column: String,
    /// Quantiles at equal steps of probability, ascending, two at least.
    pub edges: Vec<f64>,
    /// Whether the share becomes the normal value that has so much below it.
    pub normal: bool,
}

/// Columns less their means, times a matrix.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Project {
    /// Columns read.
    pub columns: Vec<String>,
    /// Their means.
    pub means: Vec<f64>,
    /// The columns made, each with a factor for every column read.
    pub outputs: Vec<(String, Vec<f64>)>,
}

/// A product of powers of numbers, multiplied in this order in f64.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Product {
    /// The column made.
    pub output: String,
    /// Column and exponent, at least 1.
    pub factors: Vec<(String, u32)>,
}

/// Columns that are one vector in each row. Missing values stay missing and are no part of its length; a vector of length 0
/// stays as it is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Unit {
    /// The columns, changed in place.
    pub columns: Vec<String>,
    /// What its length is.
    pub norm: Norm,
}

/// Length of a vector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Norm {
    /// Sum of absolute values.
    L1,
    /// Root of the sum of squares.
    L2,
    /// Largest absolute value.
    Max,
}

/// What an unseen category does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unknown {
    /// All slots zero; counted.
    #[default]
    Zero,
    /// The job fails.
    Error,
}

/// Parts of a date or timestamp (UTC, proleptic Gregorian), as whole numbers.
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
    /// ISO 8601's week of the year, 1 to 53.
    Week,
    /// 1 to 4.
    Quarter,
}

impl DatePart {
    /// Name as columns carry it.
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

    /// Whether it needs a time of day, which a date has not.
    pub fn needs_time(self) -> bool {
        matches!(self, DatePart::Hour | DatePart::Minute)
    }
}

impl Op {
    /// Columns that it reads; of a renaming the old names.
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

    /// Columns that it makes or changes; of a renaming the new names.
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

    /// Type of what it writes; `None` where that is encoded, and for new names.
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
