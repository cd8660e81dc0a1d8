//! The fitted factorization machine: b + Σ w_j·x_j + Σ_{i<j} ⟨v_i, v_j⟩·x_i·x_j.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::feature_rows::{FeatureTransform, add_scaled};
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::model_table::ModelTable;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::row_reader::FeatureRowReader;
use crate::optimizer::dot;

/// A factorization machine for regression or binary classification.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FactorizationModel {
    pub(crate) task: PredictionTask,
    pub(crate) rank: usize,
    /// The margin is `origin + unit · score`.
    pub(crate) origin: f64,
    pub(crate) unit: f64,
    /// The index, mean and inverse standard deviation of each stored numeric feature.
    pub(crate) standardization: Vec<(usize, f64, f64)>,
    /// The intercept, and then the coefficient and the factors of each feature.
    pub(crate) weights: Vec<f64>,
}

impl FactorizationModel {
    pub(crate) fn create_transform(&self) -> FeatureTransform {
        let width = self.weights.len() / (self.rank + 1);
        let (mut shift, mut scale) = (vec![0.0; width], vec![1.0; width]);
        self.standardization.iter().for_each(|&(j, mean, factor)| (shift[j], scale[j]) = (mean, factor));
        FeatureTransform { shift, scale }
    }

    pub(crate) fn compute_squared_norms(&self) -> Vec<f64> {
        self.weights[1..].chunks_exact(self.rank + 1).map(|weights| dot(&weights[1..], &weights[1..])).collect()
    }

    fn create_reader(&self, schema: &EncodedSchema) -> FeatureRowReader {
        let mut reader = FeatureRowReader::new(schema);
        reader.transform = self.create_transform();
        reader
    }

    /// Returns each row's Shapley values, followed by the base value. The baseline is the row whose standardized values
    /// are all 0, so a feature gets its linear term and half of each of its interactions.
    pub(crate) fn compute_contributions(&self, schema: &EncodedSchema, shard: &EncodedShard) -> Vec<f64> {
        let features = schema.features.len();
        let owners: Vec<usize> =
            (0..features).flat_map(|index| std::iter::repeat_n(index, schema.features[index].kind.width())).collect();
        let squared_norms = self.compute_squared_norms();
        let mut totals = vec![0.0; self.rank];
        self.create_reader(schema).map_rows(shard, 0..shard.rows, features + 1, |entries, out| {
            score_interactions(&self.weights, &squared_norms, entries, &mut totals);
            out.fill(0.0);
            out[features] = self.origin + self.unit * self.weights[0];
            for &(j, x) in entries {
                let weights = &self.weights[1 + j * (self.rank + 1)..][..=self.rank];
                let interactions = dot(&weights[1..], &totals) - x * squared_norms[j];
                out[owners[j]] += self.unit * x * (weights[0] + 0.5 * interactions);
            }
        })
    }
}

/// Returns the score of a row, and leaves Σ v_j·x_j in `totals`.
#[inline(always)]
pub(crate) fn score_interactions(weights: &[f64], squared_norms: &[f64], features: &[(usize, f64)], totals: &mut [f64]) -> f64 {
    let (mut score, stride) = (weights[0], totals.len() + 1);
    totals.fill(0.0);
    for (j, x) in features {
        let weights = &weights[1 + j * stride..][..stride];
        score += x * (weights[0] - 0.5 * x * squared_norms[*j]);
        add_scaled(totals, *x, &weights[1..]);
    }
    score + 0.5 * dot(totals, totals)
}

struct FactorizationScorer {
    model: FactorizationModel,
    squared_norms: Vec<f64>,
    reader: FeatureRowReader,
}

impl ModelScorer for FactorizationScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let (model, mut totals) = (&self.model, vec![0.0; self.model.rank]);
        self.reader.map_rows(shard, rows, 1, |features, out| {
            out[0] = model.origin + model.unit * score_interactions(&model.weights, &self.squared_norms, features, &mut totals);
        })
    }

    fn link(&self, scores: &mut [f64]) {
        if self.model.task == PredictionTask::Binary {
            LinkFunction::Logistic.predict(scores, 1);
        }
    }
}

impl ModelKind for FactorizationModel {
    fn task(&self) -> PredictionTask {
        self.task
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let width = schema.width();
        check_shape(
            matches!(self.task, PredictionTask::Regression | PredictionTask::Binary)
                && (1..=256).contains(&self.rank)
                && self.weights.len() == 1 + width * (self.rank + 1)
                && self.standardization.iter().all(|(j, ..)| *j < width),
        )
    }

    fn create_scorer(&self, _: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        let reader = self.create_reader(schema);
        Box::new(FactorizationScorer { model: self.clone(), squared_norms: self.compute_squared_norms(), reader })
    }

    /// The weights apply to `(x − center) · scale`.
    fn tables<'a>(&'a self, schema: &'a EncodedSchema) -> Vec<ModelTable<'a>> {
        let FeatureTransform { shift, scale } = self.create_transform();
        let features = schema.expanded_names().into_iter().zip(self.weights[1..].chunks_exact(self.rank + 1)).enumerate();
        let rows = features.map(move |(j, (name, weights))| {
            let factors: Vec<f64> = weights[1..].iter().map(|factor| factor * self.unit.sqrt()).collect();
            json!([name, shift[j], scale[j], weights[0] * self.unit, factors])
        });
        let intercept = json!(["(intercept)", 0.0, 1.0, self.origin + self.unit * self.weights[0], vec![0.0; self.rank]]);
        vec![ModelTable::new(
            "factors",
            &["feature", "center", "scale", "coefficient", "factors"],
            [intercept].into_iter().chain(rows),
        )]
    }
}
