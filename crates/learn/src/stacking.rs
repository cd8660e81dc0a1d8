//! Stacking weights: the convex combination of models with the smallest squared error on held-out rows (Breiman 1996).
//!
//! The error of any such combination follows from the Gram matrix of the models' residuals, so one pass per fold suffices
//! and no out-of-fold prediction is stored. For classifiers, the squared error is the Brier score.
//!
//! The workers read the models from the store, so the coordinator never holds the candidates.

use std::ops::Range;
use std::sync::OnceLock;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::{SharedBlobStore, missing_store_error};
use sheaf_learn_core::kernels::feature_rows::add_scaled;
use sheaf_learn_core::model_kind::{ModelScorer, check_shape};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_learn_statistics::{SinglePass, SinglePassAlgorithm, parse_params};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::SimdLevel;

use crate::model::Model;
use crate::model::ensemble::EnsembleScorer;
use crate::optimizer::dot;
use crate::summation::check_finite;

/// The name of the program that computes [`ResidualProducts`]. Its parameters are a [`StackingSpec`].
pub const NAME: &str = "residual_products";

/// A member with a smaller weight is not worth training and serving.
const MIN_WEIGHT: f64 = 0.01;
const BATCH_ROWS: usize = 1024;

/// The models to combine.
#[derive(Serialize, Deserialize)]
pub struct StackingSpec {
    /// The hash of each model's document, which holds its pipeline and then the model, and the feature columns that it reads.
    pub candidates: Vec<(String, Range<usize>)>,
}

/// The weighted products of the residuals of each pair of models, summed over the validation rows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ResidualProducts(Vec<Vec<f64>>);

impl MergeablePartial for ResidualProducts {
    fn merge(&mut self, right: Self) {
        match self.0.is_empty() {
            true => *self = right,
            false => self.0.iter_mut().zip(right.0).for_each(|(row, other)| add_scaled(row, 1.0, &other)),
        }
    }
}

impl ResidualProducts {
    /// Returns the index and the weight of each model that the ensemble keeps. Stacking only those gives the same bits.
    pub fn choose_weights(&self) -> Vec<(usize, f64)> {
        let mut members = Vec::from_iter(0..self.0.len());
        loop {
            let weights = self.minimize(&members);
            match (0..members.len())
                .rev()
                .filter(|index| weights[*index] < MIN_WEIGHT)
                .min_by(|a, b| weights[*a].total_cmp(&weights[*b]))
            {
                Some(smallest) => _ = members.remove(smallest),
                None => return members.into_iter().zip(weights).collect(),
            }
        }
    }

    /// Minimizes the squared error over the simplex, by moving weight between pairs of members.
    fn minimize(&self, members: &[usize]) -> Vec<f64> {
        let gram: Vec<Vec<f64>> = members.iter().map(|a| members.iter().map(|b| self.0[*a][*b]).collect()).collect();
        let mut weights: Vec<f64> = (0..members.len()).map(|index| f64::from(index == 0)).collect();
        for _ in 0..10_000 {
            let mut largest_move: f64 = 0.0;
            for (a, b) in (0..members.len()).flat_map(|a| (0..a).map(move |b| (a, b))) {
                let curvature = gram[a][a] - 2.0 * gram[a][b] + gram[b][b];
                if curvature > 1e-12 * gram[a][a] {
                    let amount =
                        ((dot(&gram[b], &weights) - dot(&gram[a], &weights)) / curvature).max(-weights[a]).min(weights[b]);
                    (weights[a], weights[b], largest_move) =
                        (weights[a] + amount, weights[b] - amount, largest_move.max(amount.abs()));
                }
            }
            if largest_move < 1e-12 {
                break;
            }
        }
        weights
    }
}

/// The scorer of a model that is read from the store when its blobs are loaded.
struct StoredScorer {
    document: String,
    schema: EncodedSchema,
    simd: SimdLevel,
    loaded: OnceLock<Box<dyn ModelScorer>>,
}

impl StoredScorer {
    fn scorer(&self) -> &dyn ModelScorer {
        self.loaded.get().expect("blobs are loaded before scoring").as_ref()
    }
}

impl ModelScorer for StoredScorer {
    fn load_blobs(&self, store: Option<&SharedBlobStore>) -> Result<(), LearnError> {
        if self.loaded.get().is_none() {
            let document = store.ok_or_else(missing_store_error)?.read_model_part(&self.document)?;
            let (_, model): (IgnoredAny, Model) = serde_json::from_slice((*document).as_ref())
                .map_err(|error| LearnError::Storage(format!("read document {}: {error}", self.document)))?;
            check_shape(model.task().info().is_stackable && !model.kind().uses_python())?;
            model.check(&self.schema)?;
            self.loaded.get_or_init(|| model.kind().create_scorer(self.simd, &self.schema));
        }
        self.scorer().load_blobs(store)
    }

    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        self.scorer().predict(shard, rows)
    }

    fn link(&self, _: &mut [f64]) {}

    fn error_unit(&self, shard: &EncodedShard, row: usize) -> f64 {
        self.scorer().error_unit(shard, row)
    }
}

struct ResidualPass(EnsembleScorer);

impl SinglePass for ResidualPass {
    type Partial = ResidualProducts;
    type Output = ResidualProducts;

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        vec![&self.0]
    }

    fn compute_partial(&self, shard: &EncodedShard) -> Option<ResidualProducts> {
        let (range, target, mut total) =
            (shard.range(DataSplit::Validation), shard.target.as_ref()?, ResidualProducts::default());
        for rows in range.clone().step_by(BATCH_ROWS).map(|first| first..range.end.min(first + BATCH_ROWS)) {
            let mut residuals: Vec<Vec<f64>> = self.0.predict_members(shard, rows.clone()).collect();
            for predictions in &mut residuals {
                let outputs = predictions.len() / rows.len();
                for (index, prediction) in predictions.iter_mut().enumerate() {
                    let row = rows.start + index / outputs;
                    let expected = if outputs == 1 { target[row] } else { f64::from(target[row] == (index % outputs) as f64) };
                    // A series of zeros has no unit, and all members forecast 0 for it.
                    let unit = self.0.error_unit(shard, row);
                    let residual = if unit == 0.0 { 0.0 } else { (*prediction - expected) / unit };
                    *prediction = residual * shard.weight.as_ref().map_or(1.0, |weights| weights[row].sqrt());
                }
            }
            total.merge(ResidualProducts(residuals.iter().map(|a| residuals.iter().map(|b| dot(a, b)).collect()).collect()));
        }
        Some(total)
    }

    fn finalize(&self, total: Option<ResidualProducts>) -> Result<ResidualProducts, LearnError> {
        let total = total.unwrap_or_default();
        check_finite(total.0.iter().flatten())?;
        Ok(total)
    }
}

/// Builds the program.
pub fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let StackingSpec { candidates } = parse_params(spec)?;
    let mut scorers = EnsembleScorer(Vec::new());
    for (document, columns) in candidates {
        let features = spec.schema.features.get(columns.clone());
        let features = features.ok_or_else(|| LearnError::param(NAME, "a required column is missing from the rows"))?;
        let schema = EncodedSchema { features: features.to_vec(), classes: spec.schema.classes.clone() };
        scorers.0.push((1.0, columns, Box::new(StoredScorer { document, schema, simd, loaded: OnceLock::new() })));
    }
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(ResidualPass(scorers)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn independent_errors_are_weighted_by_precision_and_a_copy_is_dropped() {
        let products = ResidualProducts(vec![vec![1.0, 0.0, 1.0], vec![0.0, 3.0, 0.0], vec![1.0, 0.0, 1.0]]);
        assert_eq!(products.choose_weights(), [(0, 0.75), (1, 0.25)]);
    }
}
