//! Assessment cases: builds the rows of each case from a shard by scoring, slicing, resampling or shuffling.
//!
//! The metrics of these rows are computed in `waves`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{AssessmentSpec, NAME, SliceValues};
use crate::algorithm::LearnError;
use crate::explain::sample::RowSample;
use crate::kernels::{DesignMatrix, SimdLevel};
use crate::metrics::formula::TermTotal;
use crate::model::{Model, ModelScorer, PredictionTask};
use crate::philox::RandomStream;
use crate::query_group::query_ranges;
use crate::shard::{EncodedColumn, EncodedSchema, EncodedShard};

/// The maximum number of slices of one column or combination of columns.
pub const MAX_SLICES: usize = 2_000;

/// The cumulative distribution function of Poisson(1) at 0, 1, 2 and so on, scaled by 2³².
const POISSON_CDF: [u32; 12] = {
    let (mut out, mut term, mut sum, mut k) = ([0; 12], 1.0 / std::f64::consts::E, 0.0, 0);
    while k < out.len() {
        sum += term;
        out[k] = (sum * 4_294_967_296.0) as u32;
        k += 1;
        term /= k as f64;
    }
    out
};

/// One evaluation within an assessment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum AssessmentCase {
    Model(usize),
    Slice(usize, SliceValues),
    Replicate(u32),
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
    pub names: Vec<String>,
    /// The decision threshold of each model.
    pub thresholds: Vec<f64>,
    /// The number of score columns.
    pub outputs: usize,
    /// Empty if the metrics are computed directly from the feature columns (clustering or precomputed scores).
    models: Vec<Box<dyn ModelScorer>>,
    features: EncodedSchema,
    donors: EncodedShard,
}

/// Data that the cases of one shard share, computed on first use.
#[derive(Default)]
pub(super) struct SharedCaseCache {
    scored: Option<EncodedShard>,
    /// The row indices in ascending order of score, so that replicates need not sort them again.
    order: Option<Vec<usize>>,
    slices: BTreeMap<usize, BTreeMap<SliceValues, Vec<usize>>>,
}

impl SharedCaseCache {
    pub fn bytes(&self) -> usize {
        let lists = self.slices.len() + usize::from(self.order.is_some());
        self.scored.as_ref().map_or(0, |scored| scored.bytes() + lists * scored.rows * size_of::<usize>())
    }
}

impl CaseBuilder {
    pub fn new(
        spec: &AssessmentSpec,
        all: &EncodedSchema,
        features: &EncodedSchema,
        level: SimdLevel,
    ) -> Result<Self, LearnError> {
        let mut columns = spec.slices.iter().flatten().chain(spec.measures.terms.iter().flatten()).chain(&spec.lots);
        let needs_sampling = spec.replicates > 0 || spec.repeats > 0;
        if columns.any(|at| *at >= all.features.len())
            || spec.features > all.features.len()
            || (needs_sampling && spec.lots.is_none())
        {
            return Err(LearnError::param(NAME, "a required column is missing from the rows"));
        }
        let scoring = if spec.task == PredictionTask::Cluster { &[][..] } else { &spec.models };
        Ok(Self {
            names: all.features.iter().map(|feature| feature.name.clone()).collect(),
            thresholds: if spec.models.is_empty() {
                vec![spec.cut]
            } else {
                spec.models.iter().map(Model::decision_threshold).collect()
            },
            outputs: scoring.first().map_or(spec.features, |model| model.output_count(features)),
            models: scoring.iter().map(|model| model.kind().create_scorer(level, features)).collect(),
            features: features.clone(),
            donors: spec.donors.to_shard(features),
            spec: AssessmentSpec { models: Vec::new(), donors: RowSample::default(), ..spec.clone() },
        })
    }

    /// Returns true if the shard has the expected columns.
    pub fn matches_schema(&self, shard: &EncodedShard) -> bool {
        let roles = [&shard.target, &shard.weight, &shard.offset].into_iter().flatten();
        shard.columns.len() == self.names.len()
            && roles.into_iter().all(|values| values.len() == shard.rows)
            && DesignMatrix::new(&self.features, &self.features_of(shard), 0..shard.rows).is_ok()
    }

    /// Returns all cases except the slices, which depend on the data.
    pub fn non_slice_cases(&self) -> impl Iterator<Item = AssessmentCase> {
        let repeats = if self.donors.rows > 0 { self.spec.repeats } else { 0 };
        let shuffled = (0..self.spec.features)
            .flat_map(move |feature| (0..repeats).map(move |repeat| AssessmentCase::Shuffled { feature, repeat }));
        (0..self.thresholds.len())
            .map(AssessmentCase::Model)
            .chain((0..self.spec.replicates).map(AssessmentCase::Replicate))
            .chain(shuffled)
    }

    /// Returns the row indices of each slice of a slicing.
    pub fn slices(&self, slicing: usize, rows: &EncodedShard) -> BTreeMap<SliceValues, Vec<usize>> {
        let text = |column: usize, row: usize| match &rows.columns[column] {
            EncodedColumn::Bytes { codes, values } => values.get(codes[row] as usize).map(|value| &**value),
            _ => None,
        };
        let mut found: BTreeMap<Vec<Option<&[u8]>>, Vec<usize>> = BTreeMap::new();
        for row in 0..rows.rows {
            found.entry(self.spec.slices[slicing].iter().map(|column| text(*column, row)).collect()).or_default().push(row);
        }
        let owned = |value: Option<&[u8]>| value.map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        found.into_iter().map(|(values, rows)| (values.into_iter().map(owned).collect(), rows)).collect()
    }

    /// Returns the scored rows of a case and the totals of the custom metric terms. `rows` holds the shard's rows of
    /// the evaluated split.
    pub fn build_case(
        &self,
        case: &AssessmentCase,
        rows: &EncodedShard,
        cache: &mut SharedCaseCache,
    ) -> (EncodedShard, Vec<Option<TermTotal>>) {
        let scored = match case {
            AssessmentCase::Model(model @ 1..) => self.score_rows(*model, self.features_of(rows)),
            AssessmentCase::Shuffled { feature, repeat } => {
                return (self.score_rows(0, self.shuffle_feature(rows, *feature, *repeat)), Vec::new());
            }
            _ => cache.scored.get_or_insert_with(|| self.score_rows(0, self.features_of(rows))).clone(),
        };
        let (chosen, queries) = match case {
            AssessmentCase::Slice(slicing, values) => {
                let slices = cache.slices.entry(*slicing).or_insert_with(|| self.slices(*slicing, rows));
                (slices.get(values).cloned().unwrap_or_default(), None)
            }
            AssessmentCase::Replicate(replicate) => {
                self.resample_rows(rows, *replicate, cache.order.get_or_insert_with(|| argsort_by_score(&scored)))
            }
            _ => {
                let totals = self.sum_terms(case, rows, &scored, 0..rows.rows);
                return (scored, totals);
            }
        };
        let mut picked = scored.take_rows(&chosen, self.spec.segment);
        picked.query = queries.map(Into::into).or(picked.query);
        (picked, self.sum_terms(case, rows, &scored, chosen.iter().copied()))
    }

    fn features_of(&self, rows: &EncodedShard) -> EncodedShard {
        rows.with_columns(rows.columns[..self.spec.features].to_vec())
    }

    /// Replaces the feature columns with the scores of a model.
    fn score_rows(&self, model: usize, features: EncodedShard) -> EncodedShard {
        let Some(model) = self.models.get(model) else { return features };
        let scores = model.predict(&features, 0..features.rows);
        let output_column =
            |output: usize| EncodedColumn::F64(scores.iter().skip(output).step_by(self.outputs).copied().collect());
        let columns = if self.outputs == 1 {
            vec![EncodedColumn::F64(scores.into())]
        } else {
            (0..self.outputs).map(output_column).collect()
        };
        EncodedShard { columns, offset: None, ..features }
    }

    fn sampling_key(&self, rows: &EncodedShard, row: usize) -> u128 {
        u128::from(self.spec.lots.and_then(|lots| rows.columns[lots].number(row)).unwrap_or_default() as u64)
    }

    /// Returns the feature columns, with the values of `feature` replaced by those of random donor rows.
    fn shuffle_feature(&self, rows: &EncodedShard, feature: usize, repeat: u32) -> EncodedShard {
        let stream = RandomStream::new(self.spec.seed, "shuffle", feature as u64, u64::from(repeat));
        let donor = |row: usize| (stream.bits(self.sampling_key(rows, row)) % self.donors.rows as u64) as usize;
        let mut features = self.features_of(rows);
        features.columns[feature] = self.donors.columns[feature].take_rows(&(0..rows.rows).map(donor).collect::<Vec<_>>());
        features
    }

    /// Returns the row indices of a bootstrap replicate. For ranking, entire query groups are sampled, and the second
    /// result gives each copy its own query id.
    fn resample_rows(&self, rows: &EncodedShard, replicate: u32, order: &[usize]) -> (Vec<usize>, Option<Vec<u32>>) {
        let stream = RandomStream::new(self.spec.seed, "bootstrap", u64::from(replicate), 0);
        let times = |row: usize| {
            let bits = stream.block(self.sampling_key(rows, row))[0];
            POISSON_CDF.iter().filter(|below| bits >= **below).count()
        };
        let Some(query) = rows.query.as_ref().filter(|_| self.spec.task == PredictionTask::Ranking) else {
            return (order.iter().flat_map(|row| std::iter::repeat_n(*row, times(*row))).collect(), None);
        };
        let copies = query_ranges(query, 0..rows.rows).flat_map(|run| std::iter::repeat_n(run.clone(), times(run.start)));
        let (chosen, numbers) = (0_u32..).zip(copies).flat_map(|(number, run)| run.map(move |row| (row, number))).unzip();
        (chosen, Some(numbers))
    }

    /// Sums each custom metric term over the `chosen` rows, using the column that matches each row's predicted class.
    fn sum_terms(
        &self,
        case: &AssessmentCase,
        rows: &EncodedShard,
        scored: &EncodedShard,
        chosen: impl Iterator<Item = usize> + Clone,
    ) -> Vec<Option<TermTotal>> {
        let threshold = self.thresholds[case.model()];
        let sum_term = |columns: &[usize; 2]| {
            let mut total = TermTotal::default();
            for row in chosen.clone() {
                let column = &rows.columns[columns[usize::from(first_score(scored, row) >= threshold)]];
                total.add(column.number(row).unwrap_or(f64::NAN));
            }
            Some(total)
        };
        self.spec.measures.terms.iter().map(sum_term).collect()
    }
}

fn first_score(scored: &EncodedShard, row: usize) -> f64 {
    scored.columns.first().and_then(|scores| scores.number(row)).unwrap_or_default()
}

fn argsort_by_score(scored: &EncodedShard) -> Vec<usize> {
    let mut order: Vec<usize> = (0..scored.rows).collect();
    order.sort_by(|a, b| first_score(scored, *a).total_cmp(&first_score(scored, *b)));
    order
}
