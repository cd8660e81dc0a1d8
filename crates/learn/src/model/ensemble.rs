//! The fitted stacked ensemble: a weighted average of the predictions of models that each read their own features.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::SharedBlobStore;
use sheaf_learn_core::kernels::feature_rows::add_scaled;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::model_table::ModelTable;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use crate::model::Model;

/// One model of an ensemble.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EnsembleMember {
    /// The name of the learner that trained it.
    pub algorithm: String,
    /// Its weight. The weights of an ensemble sum to 1.
    pub weight: f64,
    /// The feature columns that it reads.
    pub columns: Range<usize>,
    /// The model.
    pub model: Model,
}

impl EnsembleMember {
    pub(crate) fn select_schema(&self, schema: &EncodedSchema) -> Option<EncodedSchema> {
        Some(EncodedSchema { features: schema.features.get(self.columns.clone())?.to_vec(), classes: schema.classes.clone() })
    }
}

/// An ensemble for regression or classification.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EnsembleModel {
    /// The members, which have the same task.
    pub members: Vec<EnsembleMember>,
}

/// The weight, the columns and the scorer of each member.
pub(crate) struct EnsembleScorer(pub Vec<(f64, Range<usize>, Box<dyn ModelScorer>)>);

impl EnsembleScorer {
    pub fn new(ensemble: &EnsembleModel, simd: SimdLevel, schema: &EncodedSchema) -> Self {
        let prepare = |member: &EnsembleMember| {
            let schema = member.select_schema(schema).expect("the model was checked against the schema");
            (member.weight, member.columns.clone(), member.model.kind().create_scorer(simd, &schema))
        };
        Self(ensemble.members.iter().map(prepare).collect())
    }

    /// Returns the predictions of each member.
    pub fn predict_members(&self, shard: &EncodedShard, rows: Range<usize>) -> impl Iterator<Item = Vec<f64>> {
        self.0.iter().map(move |(_, columns, scorer)| {
            scorer.predict(&shard.with_columns(shard.columns[columns.clone()].to_vec()), rows.clone())
        })
    }
}

impl ModelScorer for EnsembleScorer {
    fn load_blobs(&self, store: Option<&SharedBlobStore>) -> Result<(), LearnError> {
        self.0.iter().try_for_each(|(_, _, scorer)| scorer.load_blobs(store))
    }

    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let (mut sums, mut total) = (Vec::new(), 0.0);
        for (predictions, (weight, ..)) in self.predict_members(shard, rows).zip(&self.0) {
            sums.resize(predictions.len(), 0.0);
            add_scaled(&mut sums, *weight, &predictions);
            total += weight;
        }
        // Dividing by the rounded total keeps probabilities at or below 1.
        sums.into_iter().map(|sum| sum / total).collect()
    }

    fn link(&self, _: &mut [f64]) {}

    fn error_unit(&self, shard: &EncodedShard, row: usize) -> f64 {
        // All members have the same unit, and the first one's columns need no selection.
        self.0.iter().find(|(_, columns, _)| columns.start == 0).map_or(1.0, |(_, _, scorer)| scorer.error_unit(shard, row))
    }
}

impl ModelKind for EnsembleModel {
    fn task(&self) -> PredictionTask {
        self.members.first().map_or(PredictionTask::Regression, |member| member.model.task())
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        check_shape(
            !self.members.is_empty()
                && self.task().info().is_stackable
                && self.members.iter().all(|member| member.model.task() == self.task() && !member.model.kind().uses_python()),
        )?;
        self.members
            .iter()
            .try_for_each(|member| member.select_schema(schema).map_or(check_shape(false), |schema| member.model.check(&schema)))
    }

    fn create_scorer(&self, simd: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        Box::new(EnsembleScorer::new(self, simd, schema))
    }

    fn tables<'a>(&'a self, _: &'a EncodedSchema) -> Vec<ModelTable<'a>> {
        let rows = (1..).zip(&self.members).map(|(number, member)| json!([number, member.algorithm, member.weight]));
        vec![ModelTable::new("members", &["member", "algorithm", "weight"], rows)]
    }
}
