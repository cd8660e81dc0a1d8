//! Builds the requests with which the driver evaluates a model or collects its predictions for threshold tuning.
//!
//! A [`FitRequest`] names a distributed algorithm and the [`EncodingSpec`] that converts prepared rows into its input
//! columns. Nothing in this module runs a stage.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sheaf_data_features::custom_metrics::CustomMetricPlan;
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::pipeline::{FeaturePipeline, FitRequest};
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::{Job, TrainSpec};
use sheaf_learn::decision::scores;
use sheaf_learn::metrics::model_assessment::{self, AssessmentSpec};
use sheaf_learn::model::Model;
use sheaf_learn::model::packed::PackedModel;
use sheaf_learn::registry;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::DataSplit;
use sheaf_model_spec::task::PredictionTask;

/// The prepared rows of a job, with the job's custom metrics planned against them.
pub struct EvaluationData<'a> {
    pub plan: &'a DatasetPlan,
    pub dataset: &'a Dataset,
    pub custom_metrics: CustomMetricPlan,
}

impl<'a> EvaluationData<'a> {
    pub fn new(job: &Job, task: PredictionTask, planned: &'a DatasetPlan, dataset: &'a Dataset) -> Result<Self, ExecutionError> {
        Ok(Self { plan: planned, dataset, custom_metrics: CustomMetricPlan::plan(job, &planned.schema, task)? })
    }
}

/// A model to evaluate, with its feature pipeline and the encoding of its input columns.
#[derive(Clone, Copy)]
pub struct EvaluatedModel<'a> {
    pub encoding: &'a EncodingSpec,
    pub pipeline: &'a FeaturePipeline,
    pub model: &'a Model,
}

/// The metrics to compute and the encoding of the columns that they read. Callers may extend both before building the
/// request.
pub struct AssessmentRequest {
    pub encoding: EncodingSpec,
    pub assessment: AssessmentSpec,
}

impl EvaluatedModel<'_> {
    /// Creates an assessment of the given built-in and custom metrics on a data split.
    pub fn assessment_request(
        self,
        split: DataSplit,
        metrics: Vec<String>,
        custom_metrics: &CustomMetricPlan,
    ) -> AssessmentRequest {
        let mut encoding = self.encoding.clone();
        let assessment = AssessmentSpec::new(self.model.task(), vec![self.model.clone()], encoding.outputs.len(), split, metrics);
        AssessmentRequest {
            assessment: AssessmentSpec {
                custom_metrics: custom_metrics.add_to(&mut encoding, self.pipeline, self.model),
                ..assessment
            },
            encoding,
        }
    }

    /// Creates a request for the distribution of predicted probabilities on the validation split.
    ///
    /// If `custom_metrics` is given, their terms are collected too, so that a threshold can optimize them.
    pub fn scores_request(self, custom_metrics: Option<&CustomMetricPlan>) -> FitRequest {
        let mut encoding = self.encoding.clone();
        let terms = custom_metrics
            .map(|custom_metrics| custom_metrics.add_to(&mut encoding, self.pipeline, self.model).terms)
            .unwrap_or_default();
        build_fit_request(
            "decide",
            scores::NAME,
            encoding,
            json!({"model": PackedModel(self.model), "features": self.encoding.outputs.len(), "terms": terms}),
        )
    }
}

impl AssessmentRequest {
    pub fn into_fit_request(mut self) -> FitRequest {
        self.assessment.models.iter_mut().for_each(Model::pack);
        build_fit_request("evaluate", model_assessment::NAME, self.encoding, json!(self.assessment))
    }
}

/// Creates a request that runs a distributed algorithm over all columns of an encoding.
pub fn build_fit_request(label: &str, algorithm: &str, encoding: EncodingSpec, params: Value) -> FitRequest {
    FitRequest {
        label: label.to_owned(),
        program: ProgramSpec { name: algorithm.to_owned(), params, schema: encoding.schema() },
        encoding,
    }
}

/// Returns the learner's parameters. A randomized learner without its own seed gets the job's seed.
pub fn params_with_seed(job: &Job, train: &TrainSpec) -> BTreeMap<String, Value> {
    let mut params = train.params.clone();
    let takes_seed = registry::learner(&train.algorithm).is_ok_and(|entry| entry.params.iter().any(|p| p.name == "seed"));
    if takes_seed {
        params.entry("seed".to_owned()).or_insert_with(|| json!(job.seed));
    }
    params
}
