//! The fitted one-vs-rest classifier. Its probabilities are those of the binary classifiers, normalized to sum to 1.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use crate::model::{LinearModel, Model};

/// The margin of a class that had no training rows.
const ABSENT_MARGIN: f64 = -1e6;

/// One binary classifier per class.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OneVsRestModel {
    /// The classifiers, in the order of the schema's classes.
    pub members: Vec<Model>,
    /// The factor that converts margins to log-odds. All classes share it, so that the largest margin wins.
    pub slope: f64,
}

impl OneVsRestModel {
    /// Creates the model from the classes that had training rows and their classifiers.
    pub(crate) fn new(trained: Vec<(usize, Model)>, schema: &EncodedSchema) -> Self {
        let read_slope = |(_, model): &(usize, Model)| match model {
            Model::Linear(LinearModel { link: Some(LinkFunction::ScaledLogistic(slope)), .. }) => *slope,
            _ => 1.0,
        };
        let slope = trained.iter().map(read_slope).sum::<f64>() / trained.len() as f64;
        let absent = LinearModel {
            task: PredictionTask::Binary,
            link: None,
            intercept: ABSENT_MARGIN,
            coefficients: vec![0.0; schema.width()],
        };
        let mut members = vec![Model::Linear(absent); schema.classes.len()];
        trained.into_iter().for_each(|(class, model)| members[class] = model);
        Self { members, slope }
    }

    /// Returns the classifiers if all of them are linear.
    pub fn linear_members(&self) -> Option<Vec<&LinearModel>> {
        self.members.iter().map(|member| if let Model::Linear(linear) = member { Some(linear) } else { None }).collect()
    }

    /// Returns a multinomial model with the same margins, if the classifiers are linear.
    pub fn to_linear_margins(&self) -> Option<super::SoftmaxModel> {
        let (intercepts, coefficients) =
            self.linear_members()?.into_iter().map(|linear| (linear.intercept, linear.coefficients.clone())).unzip();
        Some(super::SoftmaxModel { intercepts, coefficients })
    }
}

struct OneVsRestScorer(Vec<Box<dyn ModelScorer>>, f64);

impl ModelScorer for OneVsRestScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let classes: Vec<Vec<f64>> = self.0.iter().map(|member| member.margins(shard, rows.clone())).collect();
        (0..rows.len()).flat_map(|row| classes.iter().map(move |margins| margins[row])).collect()
    }

    fn link(&self, scores: &mut [f64]) {
        LinkFunction::NormalizedLogistic(self.1).predict(scores, self.0.len());
    }
}

impl ModelKind for OneVsRestModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Multiclass
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        check_shape(!self.members.iter().any(|member| member.kind().uses_python()))?;
        check_shape(
            self.members.len() == schema.classes.len().max(2)
                && self.members.iter().all(|member| member.task() == PredictionTask::Binary),
        )?;
        self.members.iter().try_for_each(|member| member.check(schema))
    }

    fn create_scorer(&self, simd: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        Box::new(OneVsRestScorer(
            self.members.iter().map(|member| member.kind().create_scorer(simd, schema)).collect(),
            self.slope,
        ))
    }

    fn raw_coefficients(&self, schema: &EncodedSchema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        self.to_linear_margins()?.raw_coefficients(schema)
    }
}
