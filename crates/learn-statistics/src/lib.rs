//! Distributed statistics: profiles, vocabularies, quantiles and data checks over shards.
//!
//! Results are exact and do not depend on how shards are assigned to workers. Each statistic is a program (a
//! distributed algorithm in `sheaf_learn::registry`) with its own file, and this module holds the helpers that they share.
//! A program that needs only one step is called a pass.

pub mod category_targets;
pub mod compensated;
pub mod counts;
pub mod covariance;
pub mod drift;
pub mod duplicates;
pub mod examples;
pub(crate) mod histogram;
pub mod moments;
pub mod power_transform;
pub mod profile;
pub mod quantiles;
pub mod row_sketch;
pub mod sort_key;
mod sorted_runs;
pub mod strata;
pub mod target_association;
pub mod target_summary;
pub mod term_vocabulary;
pub mod value_grid;
pub mod vocabulary;
pub mod word_vectors;

use std::borrow::Cow;
use std::ops::Range;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, WireValue};
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;

pub use sorted_runs::{SortedRuns, merge_runs, runs_from_sorted};

/// The rows that a statistic covers: one data split or all rows. In JSON parameters, the key for it is `segment`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SplitChoice {
    /// Training rows.
    Train,
    /// Validation rows.
    Validation,
    /// Test rows.
    Test,
    /// Every row.
    #[default]
    All,
}

impl SplitChoice {
    /// Returns the range of the selected rows in a shard.
    pub fn range(self, shard: &EncodedShard) -> Range<usize> {
        match self {
            SplitChoice::Train => shard.range(DataSplit::Train),
            SplitChoice::Validation => shard.range(DataSplit::Validation),
            SplitChoice::Test => shard.range(DataSplit::Test),
            SplitChoice::All => 0..shard.rows,
        }
    }
}

/// Deserializes the parameters of a program. An invalid or unknown parameter gives an error that names the program.
pub fn parse_params<T: DeserializeOwned>(spec: &ProgramSpec) -> Result<T, LearnError> {
    let empty = Value::Object(serde_json::Map::new());
    T::deserialize(if spec.params.is_null() { &empty } else { &spec.params })
        .map_err(|e| LearnError::param(&spec.name, e.to_string()))
}

/// Returns the names of the schema's columns, in order.
pub(crate) fn column_names(spec: &ProgramSpec) -> Vec<String> {
    spec.schema.features.iter().map(|f| f.name.clone()).collect()
}

/// Returns the given rows of a numeric column as `f64`, or `None` if the column is not numeric.
pub fn numeric_values(column: &EncodedColumn, rows: Range<usize>) -> Option<Cow<'_, [f64]>> {
    match column {
        EncodedColumn::F64(values) => Some(Cow::Borrowed(&values[rows])),
        EncodedColumn::F32(values) => Some(Cow::Owned(values.read(rows).iter().map(|v| f64::from(*v)).collect())),
        EncodedColumn::Code(_) | EncodedColumn::Sparse { .. } | EncodedColumn::Packed { .. } | EncodedColumn::Bytes { .. } => {
            None
        }
    }
}

/// One value per data split, or `None` for a split without rows.
pub type BySplit<T> = [Option<T>; 3];

/// One value per column, or `None` for a column whose type the statistic does not support.
pub(crate) type PerColumn<T> = Vec<Option<T>>;

/// Calls `compute` for every non-empty data split of a shard. Returns `None` if the shard has no rows.
pub(crate) fn per_split<T>(shard: &EncodedShard, compute: impl Fn(Range<usize>) -> T) -> Option<BySplit<T>> {
    let by_split = DataSplit::ALL.map(|s| Some(shard.range(s)).filter(|rows| !rows.is_empty()).map(&compute));
    by_split.iter().any(Option::is_some).then_some(by_split)
}

/// A statistic that needs a single pass: each shard produces a partial result, and the merged partials give the output.
pub trait SinglePass: Send + Sync + 'static {
    /// The mergeable partial result of one or more shards.
    type Partial: MergeablePartial + WireValue;
    /// The final result.
    type Output: Serialize + DeserializeOwned;
    /// Returns the partial result of one shard (a leaf of the reduction tree), or `None` if it has no relevant rows.
    fn compute_partial(&self, shard: &EncodedShard) -> Option<Self::Partial>;
    /// See [`DistributedAlgorithm::scorers`].
    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        Vec::new()
    }
    /// Computes the final result from the merged partials.
    fn finalize(&self, total: Option<Self::Partial>) -> Result<Self::Output, LearnError>;
}

/// Adapts a [`SinglePass`] to the `DistributedAlgorithm` trait.
pub struct SinglePassAlgorithm<T>(pub T);

impl<T: SinglePass> DistributedAlgorithm for SinglePassAlgorithm<T> {
    type State = Option<T::Partial>;
    type StepInput = ();
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = T::Partial;
    type Output = T::Output;

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        self.0.scorers()
    }

    fn start(&self) -> Result<Self::State, LearnError> {
        Ok(None)
    }

    fn step_input(&self, _: &Self::State) {}

    fn partial(&self, (): &(), _: &[()], shard: &EncodedShard, (): &()) -> Option<T::Partial> {
        self.0.compute_partial(shard)
    }

    fn update(&self, state: &mut Self::State, total: Option<T::Partial>) -> Result<AlgorithmProgress, LearnError> {
        *state = total;
        Ok(AlgorithmProgress::Done)
    }

    fn finish(&self, state: Self::State) -> Result<T::Output, LearnError> {
        self.0.finalize(state)
    }
}

/// Serde helpers for an `f64` that may be infinite or NaN, which JSON numbers cannot represent. The value is written as
/// a number or as `"inf"`, `"-inf"` or `"nan"`.
pub mod non_finite_f64 {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum FloatOrName {
        Number(f64),
        Name(String),
    }

    /// Serializes a finite value as a number, and any other value as a string.
    pub fn serialize<S: Serializer>(value: &f64, serializer: S) -> Result<S::Ok, S::Error> {
        let encoded =
            if value.is_finite() { FloatOrName::Number(*value) } else { FloatOrName::Name(value.to_string().to_lowercase()) };
        encoded.serialize(serializer)
    }

    /// Deserializes a number or one of the three strings.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
        match FloatOrName::deserialize(deserializer)? {
            FloatOrName::Number(value) => Ok(value),
            FloatOrName::Name(name) => match name.as_str() {
                "inf" => Ok(f64::INFINITY),
                "-inf" => Ok(f64::NEG_INFINITY),
                "nan" => Ok(f64::NAN),
                _ => Err(D::Error::custom(format!("`{name}` is not a number: expected inf, -inf or nan"))),
            },
        }
    }
}
