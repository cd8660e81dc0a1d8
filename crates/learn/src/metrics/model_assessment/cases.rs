//! Builds the rows of each assessment case from a shard, by scoring, slicing, resampling or shuffling.
//!
//! An [`AssessmentCase`] is one evaluation of the metrics: on a model, a slice, a bootstrap replicate or a shuffled
//! feature. The metrics of its rows are computed in `case_batches`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::query_group::query_ranges;
use sheaf_learn_core::shard::{EncodedColumn, EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::philox::RandomStream;
use sheaf_numeric::simd::SimdLevel;

use super::{AssessmentSpec, NAME, SliceValues};
use crate::explain::sample::RowSample;
use crate::metrics::assessment_spec::sample_poisson;
use crate::metrics::formula::TermTotal;
use crate::model::Model;

/// One evaluation within an assessment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum AssessmentCase {
    /// All rows, scored by the model with this index.
    Model(usize),
    /// The rows of one slice, identified by the index of the slicing (a list of columns) and the values of those
    /// columns.
    Slice(usize, SliceValues),
    /// The bootstrap replicate with this index.
    Replicate(u32),
    /// All rows, with the values of one group of features shuffled for permutation importance.
    Shuffled { feature: usize, repeat: u32 },
}

impl AssessmentCase {
    /// Returns the index of the model that this case evaluates.
    pub fn model(&self) -> usize {
        if let AssessmentCase::Model(model) = self { *model } else { 0 }
    }
}

/// Builds the rows of each case.
pub(super) struct CaseBuilder {
    /// The assessment parameters, without the models and donor rows.
    pub spec: AssessmentSpec,
    /// The names of all columns.
    pub column_names: Vec<String>,
    /// The decision threshold of each model.
    pub thresholds: Vec<f64>,
    /// The number of score columns.
    pub outputs: usize,
    /// Empty if the metrics are computed directly from the feature columns (clustering or precomputed scores).
    pub models: Vec<Box<dyn ModelScorer>>,
    /// The schema of the feature columns alone.
    feature_schema: EncodedSchema,
    /// The sampled rows that supply the values of shuffled features.
    donors: EncodedShard,
}

/// Data that the cases of one shard share, computed on first use.
#[derive(Default)]
pub(super) struct SharedCaseCache {
    /// The rows scored by the first model.
    scored: Option<EncodedShard>,
    /// The row indices in ascending order of score, so that replicates need not sort them again.
    score_order: Option<Vec<usize>>,
    /// The row indices of each slice, by slicing.
    slices: BTreeMap<usize, BTreeMap<SliceValues, Vec<usize>>>,
}

impl SharedCaseCache {
    /// Estimates the size of the cache in bytes.
    pub fn bytes(&self) -> usize {
        let index_lists = self.slices.len() + usize::from(self.score_order.is_some());
        self.scored.as_ref().map_or(0, |scored| scored.bytes() + index_lists * scored.rows * size_of::<usize>())
    }
}

impl CaseBuilder {
    /// Creates a builder. `full_schema` describes all columns, and `features` only the leading feature columns.
    pub fn new(
        spec: &AssessmentSpec,
        full_schema: &EncodedSchema,
        features: &EncodedSchema,
        simd: SimdLevel,
    ) -> Result<Self, LearnError> {
        let mut columns =
            spec.slices.iter().flatten().chain(spec.custom_metrics.terms.iter().flatten()).chain(&spec.sampling_key_column);
        let needs_sampling = spec.replicates > 0 || spec.repeats > 0;
        // Every referenced column must exist, and bootstrapping and shuffling need sampling keys.
        if columns.any(|index| *index >= full_schema.features.len())
            || spec.feature_count > full_schema.features.len()
            || (needs_sampling && spec.sampling_key_column.is_none())
        {
            return Err(LearnError::param(NAME, "a required column is missing from the rows"));
        }
        let scored_models = if spec.task.is_evaluated_without_target() { &[][..] } else { &spec.models };
        Ok(Self {
            column_names: full_schema.features.iter().map(|feature| feature.name.clone()).collect(),
            thresholds: if spec.models.is_empty() {
                vec![spec.threshold]
            } else {
                spec.models.iter().map(Model::decision_threshold).collect()
            },
            outputs: scored_models.first().map_or(spec.feature_count, |model| model.output_count(features)),
            models: scored_models.iter().map(|model| model.kind().create_scorer(simd, features)).collect(),
            feature_schema: features.clone(),
            donors: spec.donors.to_shard(features),
            spec: AssessmentSpec { models: Vec::new(), donors: RowSample::default(), ..spec.clone() },
        })
    }

    /// Returns true if the shard has the expected columns.
    pub fn matches_schema(&self, shard: &EncodedShard) -> bool {
        let role_columns = [&shard.target, &shard.weight, &shard.offset].into_iter().flatten();
        shard.columns.len() == self.column_names.len()
            && role_columns.into_iter().all(|values| values.len() == shard.rows)
            && DesignMatrix::accepts(&self.feature_schema, &self.select_features(shard))
    }

    /// Returns all cases except the slices, which depend on the data.
    pub fn non_slice_cases(&self) -> impl Iterator<Item = AssessmentCase> {
        let repeats = if self.donors.rows > 0 { self.spec.repeats } else { 0 };
        let shuffled = (0..self.spec.shuffled_groups.len())
            .flat_map(move |feature| (0..repeats).map(move |repeat| AssessmentCase::Shuffled { feature, repeat }));
        (0..self.thresholds.len())
            .map(AssessmentCase::Model)
            .chain((0..self.spec.replicates).map(AssessmentCase::Replicate))
            .chain(shuffled)
    }

    /// Returns the row indices of each slice of a slicing.
    pub fn slices(&self, slicing: usize, rows: &EncodedShard) -> BTreeMap<SliceValues, Vec<usize>> {
        let string_value = |column: usize, row: usize| match &rows.columns[column] {
            EncodedColumn::Bytes { codes, values } => values.get(codes[row] as usize).map(|value| &**value),
            _ => None,
        };
        let mut rows_by_slice: BTreeMap<Vec<Option<&[u8]>>, Vec<usize>> = BTreeMap::new();
        for row in 0..rows.rows {
            rows_by_slice
                .entry(self.spec.slices[slicing].iter().map(|column| string_value(*column, row)).collect())
                .or_default()
                .push(row);
        }
        let to_owned_string = |value: Option<&[u8]>| value.map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        rows_by_slice.into_iter().map(|(values, rows)| (values.into_iter().map(to_owned_string).collect(), rows)).collect()
    }

    /// Returns the scored rows of a case and the totals of the custom metric terms. `rows` holds the shard's rows of
    /// the evaluated split.
    pub fn build_case(
        &self,
        case: &AssessmentCase,
        rows: &EncodedShard,
        cache: &mut SharedCaseCache,
    ) -> (EncodedShard, Vec<Option<TermTotal>>) {
        // Score the rows. The scores of the first model are cached, because slices and replicates reuse them.
        let scored = match case {
            AssessmentCase::Model(model @ 1..) => self.score_rows(*model, self.select_features(rows)),
            AssessmentCase::Shuffled { feature, repeat } => {
                return (self.score_rows(0, self.shuffle_feature(rows, *feature, *repeat)), Vec::new());
            }
            _ => cache.scored.get_or_insert_with(|| self.score_rows(0, self.select_features(rows))).clone(),
        };
        // Select the rows of the case.
        let (row_indices, query_ids) = match case {
            AssessmentCase::Slice(slicing, values) => {
                let slices = cache.slices.entry(*slicing).or_insert_with(|| self.slices(*slicing, rows));
                (slices.get(values).cloned().unwrap_or_default(), None)
            }
            AssessmentCase::Replicate(replicate) => {
                self.resample_rows(rows, *replicate, cache.score_order.get_or_insert_with(|| argsort_by_score(&scored)))
            }
            _ => {
                let totals = self.sum_terms(case, rows, &scored, 0..rows.rows);
                return (scored, totals);
            }
        };
        let mut case_rows = scored.take_rows(&row_indices, self.spec.split);
        case_rows.query = query_ids.map(Into::into).or(case_rows.query);
        (case_rows, self.sum_terms(case, rows, &scored, row_indices.iter().copied()))
    }

    /// Returns the rows with only their feature columns.
    fn select_features(&self, rows: &EncodedShard) -> EncodedShard {
        rows.with_columns(rows.columns[..self.spec.feature_count].to_vec())
    }

    /// Replaces the feature columns with the scores of a model, followed by the bounds of any prediction intervals.
    fn score_rows(&self, model: usize, features: EncodedShard) -> EncodedShard {
        let Some(model) = self.models.get(model) else { return features };
        let scores = model.predict(&features, 0..features.rows);
        let output_column =
            |output: usize| EncodedColumn::F64(scores.iter().skip(output).step_by(self.outputs).copied().collect());
        let bounds = model.predict_bounds(&features, 0..features.rows, &scores);
        let mut columns: Vec<EncodedColumn> = if self.outputs == 1 {
            vec![EncodedColumn::F64(scores.into())]
        } else {
            (0..self.outputs).map(output_column).collect()
        };
        columns.extend(bounds.into_iter().flatten().map(|bound| EncodedColumn::F64(bound.into())));
        EncodedShard { columns, offset: None, ..features }
    }

    /// Returns the key from which a row's random numbers are derived.
    fn sampling_key(&self, rows: &EncodedShard, row: usize) -> u128 {
        u128::from(
            self.spec.sampling_key_column.and_then(|key_column| rows.columns[key_column].number(row)).unwrap_or_default() as u64
        )
    }

    /// Returns the feature columns, with the values of the group `feature` replaced by those of random donor rows.
    fn shuffle_feature(&self, rows: &EncodedShard, feature: usize, repeat: u32) -> EncodedShard {
        let stream = RandomStream::new(self.spec.seed, "shuffle", feature as u64, u64::from(repeat));
        let donor = |row: usize| (stream.bits(self.sampling_key(rows, row)) % self.donors.rows as u64) as usize;
        let mut features = self.select_features(rows);
        let donors: Vec<usize> = (0..rows.rows).map(donor).collect();
        for &column in &self.spec.shuffled_groups[feature] {
            features.columns[column] = self.donors.columns[column].take_rows(&donors);
        }
        features
    }

    /// Returns the row indices of a bootstrap replicate. For ranking, entire query groups are sampled, and the second
    /// result gives each copy its own query id.
    fn resample_rows(&self, rows: &EncodedShard, replicate: u32, score_order: &[usize]) -> (Vec<usize>, Option<Vec<u32>>) {
        let stream = RandomStream::new(self.spec.seed, "bootstrap", u64::from(replicate), 0);
        let multiplicity = |row: usize| sample_poisson(stream, self.sampling_key(rows, row));
        let Some(query) = rows.query.as_ref().filter(|_| self.spec.task == PredictionTask::Ranking) else {
            return (score_order.iter().flat_map(|row| std::iter::repeat_n(*row, multiplicity(*row))).collect(), None);
        };
        let copies = query_ranges(query, 0..rows.rows)
            .flat_map(|query_rows| std::iter::repeat_n(query_rows.clone(), multiplicity(query_rows.start)));
        let (row_indices, query_ids) =
            (0_u32..).zip(copies).flat_map(|(query_id, query_rows)| query_rows.map(move |row| (row, query_id))).unzip();
        (row_indices, Some(query_ids))
    }

    /// Sums each custom metric term over `row_indices`, using the column that matches each row's predicted class.
    fn sum_terms(
        &self,
        case: &AssessmentCase,
        rows: &EncodedShard,
        scored: &EncodedShard,
        row_indices: impl Iterator<Item = usize> + Clone,
    ) -> Vec<Option<TermTotal>> {
        let threshold = self.thresholds[case.model()];
        let sum_term = |columns: &[usize; 2]| {
            let mut total = TermTotal::default();
            for row in row_indices.clone() {
                let column = &rows.columns[columns[usize::from(first_score(scored, row) >= threshold)]];
                total.add(column.number(row).unwrap_or(f64::NAN));
            }
            Some(total)
        };
        self.spec.custom_metrics.terms.iter().map(sum_term).collect()
    }
}

/// Returns a row's value in the first score column.
fn first_score(scored: &EncodedShard, row: usize) -> f64 {
    scored.columns.first().and_then(|scores| scores.number(row)).unwrap_or_default()
}

/// Returns the row indices in ascending order of score.
fn argsort_by_score(scored: &EncodedShard) -> Vec<usize> {
    let mut order: Vec<usize> = (0..scored.rows).collect();
    order.sort_by(|a, b| first_score(scored, *a).total_cmp(&first_score(scored, *b)));
    order
}
