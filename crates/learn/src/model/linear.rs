//! Fitted linear models, with one score per row or one per class.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::{DesignMatrix, LinearPredictor, margins};
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer};
use sheaf_learn_core::scaling::feature_shifts_and_scales;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

/// A linear model: margin = intercept + Σ coefficient_j · t_j.
///
/// The feature value `t_j` is `(x − shift) · scale` for numeric columns, 0 or 1 for categories, and the stored entry
/// for sparse columns.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LinearModel {
    /// The task.
    pub task: PredictionTask,
    /// The link function. By default, the task selects the identity or the logistic link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<LinkFunction>,
    /// The margin of a row whose features are all 0.
    pub intercept: f64,
    /// One coefficient per feature index, in schema order.
    pub coefficients: Vec<f64>,
}

impl LinearModel {
    /// Returns the link function.
    pub fn link_function(&self) -> LinkFunction {
        self.link.unwrap_or(if self.task == PredictionTask::Binary { LinkFunction::Logistic } else { LinkFunction::Identity })
    }
}

/// A multinomial model with one [`LinearModel`] margin per class. The probabilities are the softmax of the margins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SoftmaxModel {
    /// One per class of the schema.
    pub intercepts: Vec<f64>,
    /// For each class, one coefficient per feature index.
    pub coefficients: Vec<Vec<f64>>,
}

/// Scores rows with linear functions of the stored columns.
struct LinearScorer {
    simd: SimdLevel,
    schema: EncodedSchema,
    shift: Vec<f64>,
    /// The intercept and the weights of each score.
    functions: Vec<(f64, Vec<f64>)>,
    link: LinkFunction,
}

impl LinearScorer {
    fn new<'a>(
        simd: SimdLevel,
        schema: &EncodedSchema,
        link: LinkFunction,
        functions: impl Iterator<Item = (f64, &'a Vec<f64>)>,
    ) -> Box<Self> {
        let (shift, scale) = feature_shifts_and_scales(schema);
        // Fold the feature scales into the coefficients, so that scoring only has to shift the stored values.
        let weights = |coefficients: &Vec<f64>| coefficients.iter().zip(&scale).map(|(c, s)| c * s).collect();
        let functions = functions.map(|(intercept, coefficients)| (intercept, weights(coefficients))).collect();
        Box::new(Self { simd, schema: schema.clone(), shift, functions, link })
    }
}

impl ModelScorer for LinearScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let design = DesignMatrix::new(&self.schema, shard, rows.clone())
            .unwrap_or_else(|e| panic!("the shard was encoded for a different model: {e}"));
        let offset = shard.offset.as_deref().map(|offset| &offset[rows.clone()]);
        let (outputs, mut class_margins) = (self.functions.len(), vec![0.0; rows.len()]);
        // With one output, the margins are returned directly and need no interleaving buffer.
        let mut out = vec![0.0; if outputs == 1 { 0 } else { rows.len() * outputs }];
        for (class, (intercept, weight)) in self.functions.iter().enumerate() {
            margins(
                self.simd,
                &design,
                LinearPredictor { intercept: *intercept, shift: &self.shift, weight },
                offset,
                &mut class_margins,
            );
            if outputs == 1 {
                return class_margins;
            }
            out.iter_mut().skip(class).step_by(outputs).zip(&class_margins).for_each(|(out, margin)| *out = *margin);
        }
        out
    }

    fn link(&self, scores: &mut [f64]) {
        self.link.predict(scores, self.functions.len());
    }
}

/// Converts an intercept and coefficients to the original scale of the columns.
pub(super) fn to_original_scale(schema: &EncodedSchema, intercept: f64, coefficients: &[f64]) -> (f64, Vec<f64>) {
    let (shift, scale) = feature_shifts_and_scales(schema);
    let raw_coefficients: Vec<f64> = coefficients.iter().zip(&scale).map(|(c, s)| c * s).collect();
    let mut raw_intercept = intercept;
    raw_coefficients.iter().zip(&shift).for_each(|(c, s)| raw_intercept -= c * s);
    (raw_intercept, raw_coefficients)
}

/// The maximum number of coefficients shown for a sparse column, which can have millions. The largest ones are shown.
const MAX_SHOWN_COEFFICIENTS: usize = 4_096;

/// Returns the coefficients to display, by feature name.
fn named_coefficients(schema: &EncodedSchema, coefficients: &[f64]) -> BTreeMap<String, f64> {
    let mut out = BTreeMap::new();
    let mut remaining = coefficients;
    for feature in &schema.features {
        let (feature_coefficients, tail) = remaining.split_at(feature.kind.width().min(remaining.len()));
        remaining = tail;
        let mut indices: Vec<usize> = (0..feature_coefficients.len()).collect();
        if feature.kind.is_sparse() && indices.len() > MAX_SHOWN_COEFFICIENTS {
            indices.sort_by(|a, b| feature_coefficients[*b].abs().total_cmp(&feature_coefficients[*a].abs()).then(a.cmp(b)));
            indices.truncate(MAX_SHOWN_COEFFICIENTS);
        }
        out.extend(indices.into_iter().map(|index| (feature.expanded_name(index), feature_coefficients[index])));
    }
    out
}

fn check_coefficient_count(coefficients: &[f64], schema: &EncodedSchema) -> Result<(), LearnError> {
    let (actual, expected) = (coefficients.len(), schema.width());
    if actual == expected {
        return Ok(());
    }
    Err(LearnError::Data(format!("the model has {actual} coefficients, but its schema needs {expected}")))
}

impl ModelKind for LinearModel {
    fn task(&self) -> PredictionTask {
        self.task
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        if self.task == PredictionTask::Multiclass {
            return Err(LearnError::Data(
                "the model is corrupt: a linear model with one score per row cannot be multiclass".into(),
            ));
        }
        check_coefficient_count(&self.coefficients, schema)
    }

    fn create_scorer(&self, simd: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        LinearScorer::new(simd, schema, self.link_function(), std::iter::once((self.intercept, &self.coefficients)))
    }

    fn raw_coefficients(&self, schema: &EncodedSchema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        let (intercept, raw) = to_original_scale(schema, self.intercept, &self.coefficients);
        Some((Some(intercept), named_coefficients(schema, &raw)))
    }
}

impl ModelKind for SoftmaxModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Multiclass
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let (actual, expected) = ([self.intercepts.len(), self.coefficients.len()], schema.classes.len());
        if actual != [expected; 2] {
            return Err(LearnError::Data(format!(
                "the model has {} scores per row, but its schema has {expected} classes",
                actual[0]
            )));
        }
        self.coefficients.iter().try_for_each(|coefficients| check_coefficient_count(coefficients, schema))
    }

    fn create_scorer(&self, simd: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        LinearScorer::new(simd, schema, LinkFunction::Softmax, self.intercepts.iter().copied().zip(&self.coefficients))
    }

    /// The names have the form `feature (class)` and `intercept (class)`.
    fn raw_coefficients(&self, schema: &EncodedSchema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        let mut coefficients_by_name = BTreeMap::new();
        for (class, (intercept, coefficients)) in schema.classes.iter().zip(self.intercepts.iter().zip(&self.coefficients)) {
            let (intercept, raw) = to_original_scale(schema, *intercept, coefficients);
            coefficients_by_name.insert(format!("intercept ({class})"), intercept);
            coefficients_by_name
                .extend(named_coefficients(schema, &raw).into_iter().map(|(name, c)| (format!("{name} ({class})"), c)));
        }
        Some((None, coefficients_by_name))
    }
}
