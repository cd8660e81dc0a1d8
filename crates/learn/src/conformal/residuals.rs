//! Held-out residuals: the absolute errors of a regression model on a part of its validation rows.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_numeric::hash::salted_bits;
use sheaf_numeric::philox::{RandomStream, uniform};
use sheaf_numeric::simd::SimdLevel;
use sheaf_numeric::target_transform::TargetTransform;

use crate::model::Model;
use crate::model::scale_inputs::ScaleInputs;

/// A part of the validation rows. Rows with the same sampling key are in the same random half.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldoutPart {
    /// All rows.
    All,
    /// The half that trains the scale model.
    FirstHalf,
    /// The other half.
    SecondHalf,
}

/// The residuals that a program reads. Its shards have the model's features, followed by a column of sampling keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ResidualSpec {
    /// A model that was not trained on the validation rows.
    pub model: Model,
    /// The features of the model that will have the intervals.
    pub final_schema: EncodedSchema,
    /// The rows to read.
    pub part: HoldoutPart,
    /// The seed for halving and sampling the rows.
    pub seed: u64,
    /// The transform after which targets and predictions are compared.
    pub transform: Option<TargetTransform>,
}

/// Rows with their predictions and absolute residuals, which are not finite if the model cannot score a row.
pub(super) struct ResidualRows {
    pub features: EncodedShard,
    pub predictions: Vec<f64>,
    pub residuals: Vec<f64>,
}

/// Computes the residuals of shards.
pub(super) struct ResidualReader {
    pub scorer: Box<dyn ModelScorer>,
    pub inputs: ScaleInputs,
    part: HoldoutPart,
    seed: u64,
    transform: Option<TargetTransform>,
}

impl ResidualReader {
    pub fn new(spec: &ResidualSpec, shard_schema: &EncodedSchema, simd: SimdLevel) -> Result<Self, LearnError> {
        let mut schema = shard_schema.clone();
        schema.features.pop();
        spec.model.check(&schema)?;
        let inputs = ScaleInputs::new(&spec.final_schema, &schema);
        Ok(Self {
            scorer: spec.model.kind().create_scorer(simd, &schema),
            inputs,
            part: spec.part,
            seed: spec.seed,
            transform: spec.transform,
        })
    }

    /// Scores a random `fraction` of the part's rows that have a positive weight. Returns `None` if there are none.
    pub fn read(&self, shard: &EncodedShard, fraction: f64) -> Option<ResidualRows> {
        let (keys, columns) = shard.columns.split_last()?;
        let sample = RandomStream::new(self.seed, "conformal sample", u64::from(shard.index), 0);
        let is_selected = |row: &usize| {
            keys.number(*row).is_some_and(|key| self.contains(key))
                && shard.weight.as_ref().is_none_or(|weights| weights[*row] > 0.0)
                && sample.uniform(*row as u128) < fraction
        };
        let rows: Vec<usize> = shard.range(DataSplit::Validation).filter(is_selected).collect();
        if rows.is_empty() {
            return None;
        }
        let features = shard.with_columns(columns.to_vec()).take_rows(&rows, DataSplit::Validation);
        let predictions = self.scorer.predict(&features, 0..rows.len());
        let transform = |value: &f64| self.transform.map_or(*value, |transform| transform.apply(*value));
        let errors = features.target.as_ref()?.iter().zip(&predictions).map(|(y, f)| (transform(y) - transform(f)).abs());
        let residuals = errors.enumerate().map(|(row, error)| error / self.scorer.error_unit(&features, row)).collect();
        Some(ResidualRows { features, predictions, residuals })
    }

    fn contains(&self, key: f64) -> bool {
        let is_first_half = || uniform(salted_bits(key as u128, "conformal half", self.seed)) < 0.5;
        self.part == HoldoutPart::All || is_first_half() == (self.part == HoldoutPart::FirstHalf)
    }
}
