//! Data profiling: the `profile` program summarizes each column of the training rows.
//!
//! The profile is stored with the model, so that later rows can be compared with it. Moments and missing counts cover
//! every row. Quantiles and frequent values are exact if a column has few distinct values or few rows, and otherwise
//! come from a reproducible random sample. Columns are processed in groups, one per step, which bounds the size of a
//! partial.

mod column_partial;
mod distinct;
mod reduce_scatter;
mod sampling;
mod summary;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::program::reduce_scatter::ErasedReduceScatter;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::SimdLevel;

use super::moments::{MomentsOutput, MomentsPass, NumericMoments};
use super::vocabulary::VocabularyValue;
use super::{BySplit, PerColumn, SinglePass, SortedRuns, column_names, parse_params};
use crate::histogram::ColumnDistribution;
use column_partial::{ColumnProfilePartial, build_column_profile};
pub use column_partial::{abbreviate, needs_abbreviation};
pub use sampling::{PROFILE_SAMPLE_ROWS, ProfileSampler};
pub use summary::{count_finite_numbers, profile_from_counts};

/// A column with at most this many distinct values is profiled exactly, regardless of its number of rows.
pub const MAX_EXACT_DISTINCT: usize = 256;
/// The probabilities of [`NumberProfile::quantiles`]: steps of 5%, plus the 1% and 99% tails.
pub const PROBABILITIES: [f64; 21] =
    [0.01, 0.05, 0.1, 0.15, 0.2, 0.25, 0.3, 0.35, 0.4, 0.45, 0.5, 0.55, 0.6, 0.65, 0.7, 0.75, 0.8, 0.85, 0.9, 0.95, 0.99];
/// The number of columns processed in one step.
const COLUMNS_PER_STEP: usize = 64;
/// The maximum number of frequent values listed per column.
const MAX_TOP_VALUES: usize = 50;
/// The number of frequent values to list over all columns, which lowers the limit per column for wide tables.
const TOP_VALUES_BUDGET: usize = 100_000;
/// The limit per column never falls below this value.
const MIN_TOP_VALUES: usize = 5;

/// The result of `profile`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ProfileOutput {
    /// The moments of the numeric columns by data split.
    #[serde(flatten)]
    pub moments: MomentsOutput,
    /// The profile of each column over the training rows, in schema order. Columns that are neither numeric nor strings
    /// are absent.
    #[serde(default)]
    pub columns: Vec<ColumnProfile>,
}

/// The profile of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ColumnProfile {
    /// Column name.
    pub name: String,
    /// The data type of the column, if the caller has filled it in.
    #[serde(rename = "type", default, skip_serializing_if = "String::is_empty")]
    pub data_type: String,
    /// The number of rows.
    pub rows: u64,
    /// Rows with null or NaN.
    pub missing: u64,
    /// The number of distinct values. Infinite values are excluded here and in the fields below. If `exact` is false,
    /// this is an estimate with a typical error of 3%.
    pub distinct: u64,
    /// True if `distinct`, `top` and the sample-based fields of [`NumberProfile`] cover all rows. This holds if the
    /// column has at most [`MAX_EXACT_DISTINCT`] distinct values or every row was sampled.
    pub exact: bool,
    /// The number of non-missing rows that `top` and the quantiles are based on: either all of them or the sample.
    pub sampled: u64,
    /// The most frequent values in descending order of frequency, with ties in ascending order of value. The frequency
    /// of a value is its row count divided by `sampled`. If not all values fit in the list, those that occur once are
    /// omitted.
    pub top: Vec<FrequentValue>,
    /// True if the column has strings, but no sampled one has a letter or digit. Only the prefix of a long string counts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_words: bool,
    /// The mean number of words in the distinct sampled strings. Only the prefix of a long string counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mean_words: Option<f64>,
    /// Additional statistics of numeric columns. Booleans count as 0 and 1, dates as days, and timestamps as
    /// nanoseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numbers: Option<NumberProfile>,
    /// The histogram of the `sampled` values, for drift detection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "spread")]
    pub histogram: Option<ColumnDistribution>,
}

/// A value and its number of occurrences in the `sampled` rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FrequentValue {
    /// The value.
    pub value: ProfileValue,
    /// The number of rows with this value.
    pub rows: u64,
}

/// A column value in a profile.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ProfileValue {
    /// A number.
    Number(f64),
    /// A string. One longer than 64 bytes is stored as its prefix, `…` and a 16-digit hash.
    Text(VocabularyValue),
}

/// Statistics of a numeric column. All except `infinite` cover only the finite values. A statistic that overflows an
/// `f64` is null.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NumberProfile {
    /// Rows with an infinity.
    pub infinite: u64,
    /// Rows with 0.
    pub zeros: u64,
    /// Smallest value.
    pub min: Option<f64>,
    /// Largest value.
    pub max: Option<f64>,
    /// Mean.
    pub mean: Option<f64>,
    /// The population variance.
    pub variance: Option<f64>,
    /// Third standardized moment of the `sampled` rows (`scipy.stats.skew`); null for a constant.
    pub skewness: Option<f64>,
    /// Excess kurtosis of the `sampled` rows (`scipy.stats.kurtosis`); null for a constant.
    pub kurtosis: Option<f64>,
    /// Quantiles of the `sampled` rows at [`PROBABILITIES`], interpolated as `numpy.quantile`; empty without values.
    pub quantiles: Vec<f64>,
}

/// Returns how many frequent values are listed per column in a table with `columns` columns.
fn top_values_per_column(columns: usize) -> usize {
    (TOP_VALUES_BUDGET / columns.max(1)).clamp(MIN_TOP_VALUES, MAX_TOP_VALUES)
}

/// The results so far, and the first column of the next step.
#[derive(Debug, Serialize, Deserialize)]
struct State {
    moments: BySplit<PerColumn<NumericMoments>>,
    /// The finished profiles, in groups from [`DataProfiler::describe_columns`].
    columns: Vec<String>,
    #[serde(rename = "next")]
    next_column: u32,
}

/// The moments of all columns (first step only), and the partials of this step's columns over the training rows.
#[derive(Serialize, Deserialize)]
struct Partial {
    moments: Option<BySplit<PerColumn<NumericMoments>>>,
    columns: PerColumn<ColumnProfilePartial>,
}

impl MergeablePartial for Partial {
    fn merge(&mut self, right: Self) {
        self.moments.merge(right.moments);
        // A shard without training rows has no column partials.
        match self.columns.is_empty() {
            true => self.columns = right.columns,
            false => self.columns.merge(right.columns),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    /// The sampling settings. The JSON key is `draw`.
    #[serde(rename = "draw")]
    sampler: ProfileSampler,
}

struct DataProfiler {
    names: Vec<String>,
    moments: MomentsPass,
    sampler: ProfileSampler,
}

impl DataProfiler {
    /// Returns the columns of the step that starts at `first_column`.
    fn column_group(&self, first_column: u32) -> std::ops::Range<usize> {
        first_column as usize..self.names.len().min(first_column as usize + COLUMNS_PER_STEP)
    }

    /// Builds the profiles of a range of columns from their merged partials and their moments over the training rows.
    /// Returns a list of [`ColumnProfile`] as JSON, since its optional fields need a self-describing format.
    fn describe_columns(
        &self,
        columns: std::ops::Range<usize>,
        partials: PerColumn<ColumnProfilePartial>,
        moments: &[Option<NumericMoments>],
    ) -> Result<String, LearnError> {
        let (max_top, edges) = (top_values_per_column(self.names.len()), self.sampler.edges_per_column(self.names.len()));
        let describe = |(index, (name, partial)): (usize, (&String, Option<ColumnProfilePartial>))| {
            Some(build_column_profile(name, partial?, moments.get(index).and_then(Option::as_ref), max_top, edges))
        };
        let profiles: Vec<ColumnProfile> = self.names[columns].iter().zip(partials).enumerate().filter_map(describe).collect();
        serde_json::to_string(&profiles).map_err(|error| LearnError::Data(format!("cannot encode a column profile: {error}")))
    }

    /// Moves on to the next group of columns.
    fn finish_group(&self, state: &mut State) -> AlgorithmProgress {
        let end = self.column_group(state.next_column).end;
        state.next_column = end as u32;
        if end < self.names.len() { AlgorithmProgress::Continue } else { AlgorithmProgress::Done }
    }
}

impl DistributedAlgorithm for DataProfiler {
    type State = State;
    type StepInput = u32;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = Partial;
    type Output = ProfileOutput;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State { moments: BySplit::default(), columns: Vec::new(), next_column: 0 })
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn step_input(&self, state: &State) -> u32 {
        state.next_column
    }

    fn partial(&self, first_column: &u32, _: &[()], shard: &EncodedShard, (): &()) -> Option<Partial> {
        let moments = if *first_column == 0 { self.moments.compute_partial(shard) } else { None };
        let (rows, sampled_rows) = (shard.range(DataSplit::Train), self.sampler.sample_rows(shard));
        let columns = match rows.is_empty() {
            true => Vec::new(),
            false => shard.columns[self.column_group(*first_column)]
                .iter()
                .map(|c| ColumnProfilePartial::from_column(c, rows.clone(), &sampled_rows))
                .collect(),
        };
        (moments.is_some() || !columns.is_empty()).then_some(Partial { moments, columns })
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<AlgorithmProgress, LearnError> {
        let group = self.column_group(state.next_column);
        if let Some(Partial { moments, columns }) = total {
            state.moments.merge(moments.unwrap_or_default());
            let training_moments = reduce_scatter::select_training_moments(&state.moments, &group).unwrap_or_default();
            state.columns.push(self.describe_columns(group, columns, &training_moments)?);
        }
        Ok(self.finish_group(state))
    }

    fn finish(&self, state: State) -> Result<ProfileOutput, LearnError> {
        let mut columns = Vec::new();
        for group in &state.columns {
            let profiles = serde_json::from_str::<Vec<ColumnProfile>>(group);
            columns.extend(profiles.map_err(|error| LearnError::Data(format!("cannot decode a column profile: {error}")))?);
        }
        Ok(ProfileOutput { moments: self.moments.finalize(Some(state.moments))?, columns })
    }
}

/// Validates the parameters and builds the `profile` program. `draw` holds the `seed` and the number of `rows` in the
/// dataset.
pub fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let Params { sampler } = parse_params(spec)?;
    Ok(Box::new(ErasedAlgorithm(DataProfiler { names: column_names(spec), moments: MomentsPass::new(spec, simd), sampler })))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use sheaf_learn_core::program::{decode, encode};
    use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, FeatureKind};

    use super::*;

    #[test]
    fn the_state_can_be_restored_after_every_step() {
        let feature = EncodedFeature { name: "x".into(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
        let schema = EncodedSchema { features: vec![feature; COLUMNS_PER_STEP + 1], classes: Vec::new() };
        let spec = ProgramSpec { name: "profile".into(), params: serde_json::Value::Null, schema };
        let sampler = ProfileSampler { seed: 0, rows: 3, edges: 10 };
        let profiler =
            DataProfiler { names: column_names(&spec), moments: MomentsPass::new(&spec, SimdLevel::detect()), sampler };
        let columns = vec![EncodedColumn::F64(vec![0.1, f64::MAX, f64::MIN].into()); COLUMNS_PER_STEP + 1];
        let shard = EncodedShard { rows: 3, bounds: [0, 3, 3, 3], columns, ..EncodedShard::default() };
        let mut state = profiler.start().unwrap();
        for progress in [AlgorithmProgress::Continue, AlgorithmProgress::Done] {
            let partial = profiler.partial(&profiler.step_input(&state), &[], &shard, &());
            assert_eq!(profiler.update(&mut state, partial).unwrap(), progress);
            state = decode("state", &encode(&state)).unwrap();
        }
        let distinct: Vec<u64> = profiler.finish(state).unwrap().columns.iter().map(|column| column.distinct).collect();
        assert_eq!(distinct, [3; COLUMNS_PER_STEP + 1]);
    }
}
