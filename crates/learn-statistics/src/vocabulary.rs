//! Category vocabularies: the `vocabulary` pass returns the distinct values of every string column in byte order, with
//! their counts and the null count.
//!
//! A column with more distinct values than the limit gives an error that suggests fixes.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;

use super::{
    PerColumn, SinglePass, SinglePassAlgorithm, SortedRuns, SplitChoice, column_names, merge_runs, parse_params, runs_from_sorted,
};

/// The default of `limit`, the maximum number of distinct values.
pub const DEFAULT_LIMIT: u64 = 100_000;

/// The result of `vocabulary`, with every string column in schema order. Empty if there were no rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VocabularyOutput {
    /// A vocabulary per column.
    pub columns: Vec<ColumnVocabulary>,
}

/// Distinct values of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ColumnVocabulary {
    /// Column name.
    pub name: String,
    /// The number of rows scanned.
    pub rows: u64,
    /// Rows with null.
    pub nulls: u64,
    /// Values in bytewise order.
    pub values: Vec<VocabularyEntry>,
}

/// A value and how often it occurs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VocabularyEntry {
    /// The value.
    pub value: VocabularyValue,
    /// The number of rows with this value.
    pub count: u64,
}

/// The bytes of a value. In JSON it is a string if it is valid UTF-8, and `{"hex": "…"}` otherwise, so that no
/// information is lost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "SerializedValue", try_from = "SerializedValue")]
pub struct VocabularyValue(pub Vec<u8>);

/// The JSON form of a [`VocabularyValue`].
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum SerializedValue {
    Text(String),
    Hex { hex: String },
}

impl From<VocabularyValue> for SerializedValue {
    fn from(value: VocabularyValue) -> Self {
        match String::from_utf8(value.0) {
            Ok(text) => SerializedValue::Text(text),
            Err(e) => SerializedValue::Hex { hex: e.as_bytes().iter().map(|b| format!("{b:02x}")).collect() },
        }
    }
}

impl TryFrom<SerializedValue> for VocabularyValue {
    type Error = String;

    fn try_from(serialized: SerializedValue) -> Result<Self, String> {
        match serialized {
            SerializedValue::Text(text) => Ok(Self(text.into_bytes())),
            SerializedValue::Hex { hex } => {
                let digit = |c: u8| char::from(c).to_digit(16).map(|d| d as u8);
                let pairs = hex.as_bytes().chunks(2);
                // Each pair of digits is one byte, high nibble first. An odd length or a non-hex digit gives `None`.
                let bytes = pairs.map(|p| Some(digit(p[0])? << 4 | digit(*p.get(1)?)?)).collect::<Option<_>>();
                bytes.map(Self).ok_or_else(|| format!("`{hex}` is not valid hexadecimal"))
            }
        }
    }
}

/// The partial result of one column. Once the limit is exceeded, the values are dropped to keep its size bounded.
#[derive(Serialize, Deserialize)]
struct VocabularyPartial {
    rows: u64,
    nulls: u64,
    limit: u64,
    /// True if the column has more than `limit` distinct values.
    #[serde(rename = "over")]
    exceeds_limit: bool,
    values: SortedRuns<Vec<u8>, u64>,
}

impl VocabularyPartial {
    fn from_column(codes: &[u32], values: &[Box<[u8]>], limit: u64) -> Self {
        let mut counts = vec![0_u64; values.len()];
        let mut nulls = 0;
        // The code for null lies outside the dictionary.
        for code in codes {
            match counts.get_mut(*code as usize) {
                Some(count) => *count += 1,
                None => nulls += 1,
            }
        }
        let value_counts = values.iter().zip(counts).filter(|(_, count)| *count > 0);
        let mut value_counts: Vec<(&[u8], u64)> = value_counts.map(|(value, count)| (value.as_ref(), count)).collect();
        value_counts.sort_unstable_by_key(|(value, _)| *value);
        let runs = runs_from_sorted(value_counts);
        let mut partial =
            Self { rows: codes.len() as u64, nulls, limit, exceeds_limit: runs.len() as u64 > limit, values: Vec::new() };
        if !partial.exceeds_limit {
            partial.values = runs.into_iter().map(|(v, n)| (v.to_vec(), n)).collect();
        }
        partial
    }
}

impl MergeablePartial for VocabularyPartial {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.nulls += right.nulls;
        merge_runs(&mut self.values, right.values);
        self.exceeds_limit |= right.exceeds_limit || self.values.len() as u64 > self.limit;
        if self.exceeds_limit {
            self.values = Vec::new();
        }
    }
}

/// The parameters of the pass. See [`build`] for their meaning.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Params {
    #[serde(rename = "segment")]
    split: SplitChoice,
    limit: u64,
    advice: String,
    /// If true, a column that exceeds `limit` gets an empty vocabulary instead of an error.
    #[serde(rename = "only_few")]
    skip_over_limit: bool,
}

impl Default for Params {
    fn default() -> Self {
        let advice = "hash it, drop it, or group rare values in SQL".into();
        Self { split: SplitChoice::All, limit: DEFAULT_LIMIT, advice, skip_over_limit: false }
    }
}

struct Vocabulary {
    params: Params,
    names: Vec<String>,
}

impl Vocabulary {
    fn finish_column(&self, name: &str, partial: VocabularyPartial) -> Result<ColumnVocabulary, LearnError> {
        if partial.exceeds_limit && !self.params.skip_over_limit {
            let Params { limit, advice, .. } = &self.params;
            return Err(LearnError::Data(format!("column `{name}` has more than {limit} distinct values: {advice}")));
        }
        let values = partial.values.into_iter().map(|(v, count)| VocabularyEntry { value: VocabularyValue(v), count });
        Ok(ColumnVocabulary { name: name.to_owned(), rows: partial.rows, nulls: partial.nulls, values: values.collect() })
    }
}

impl SinglePass for Vocabulary {
    type Partial = PerColumn<VocabularyPartial>;
    type Output = VocabularyOutput;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<PerColumn<VocabularyPartial>> {
        let rows = self.params.split.range(shard);
        let column_partial = |column: &EncodedColumn| match column {
            EncodedColumn::Bytes { codes, values } => {
                Some(VocabularyPartial::from_column(&codes[rows.clone()], values, self.params.limit))
            }
            _ => None,
        };
        (!rows.is_empty()).then(|| shard.columns.iter().map(column_partial).collect())
    }

    fn finalize(&self, total: Option<PerColumn<VocabularyPartial>>) -> Result<VocabularyOutput, LearnError> {
        let named_partials = self.names.iter().zip(total.into_iter().flatten());
        let columns = named_partials
            .filter_map(|(name, partial)| partial.map(|p| self.finish_column(name, p)))
            .collect::<Result<_, _>>()?;
        Ok(VocabularyOutput { columns })
    }
}

/// Validates the parameters and builds the `vocabulary` pass. The JSON keys, which are kept for compatibility, are:
///
/// * `segment`: the data split to scan. Defaults to all rows.
/// * `limit`: the maximum number of distinct values. Defaults to 100,000.
/// * `advice`: the fix to suggest if a column exceeds the limit.
/// * `only_few`: if true, a column that exceeds the limit gets an empty vocabulary instead of an error.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(Vocabulary { params: parse_params(spec)?, names: column_names(spec) }))))
}
