//! Request builders for model evaluation and threshold tuning. Nothing in this module runs a stage.

use serde_json::{Value, json};
use sheaf_dataflow::custom_metrics::CustomMetricPlan;
use sheaf_dataflow::dataset::Dataset;
use sheaf_dataflow::pipeline::{FeaturePipeline, FitRequest};
use sheaf_dataflow::plan::DatasetPlan;
use sheaf_dataflow::view::EncodingSpec;
use sheaf_job::Job;
use sheaf_learn::decision::scores;
use sheaf_learn::metrics::assess::{self, AssessmentSpec};
use sheaf_learn::model::{Model, PredictionTask};
use sheaf_learn::program::ProgramSpec;
use sheaf_learn::shard::DataSplit;
use sheaf_records::error::ExecutionError;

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

/// A model to evaluate, with its feature pipeline and encoded view.
#[derive(Clone, Copy)]
pub struct EvaluatedModel<'a> {
    pub view: &'a EncodingSpec,
    pub pipeline: &'a FeaturePipeline,
    pub model: &'a Model,
}

/// An assessment and the encoded view that it reads. Callers may extend both before building the request.
pub struct AssessmentRequest {
    pub view: EncodingSpec,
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
        let mut view = self.view.clone();
        let assessment = AssessmentSpec::new(self.model.task(), vec![self.model.clone()], view.outputs.len(), split, metrics);
        AssessmentRequest {
            assessment: AssessmentSpec {
                custom_metrics: custom_metrics.add_to(&mut view, self.pipeline, self.model),
                ..assessment
            },
            view,
        }
    }

    /// Creates a request for the distribution of predicted probabilities on the validation split.
    ///
    /// If `custom_metrics` is given, their terms are collected too, so that a threshold can optimize them.
    pub fn scores_request(self, custom_metrics: Option<&CustomMetricPlan>) -> FitRequest {
        let mut view = self.view.clone();
        let terms = custom_metrics
            .map(|custom_metrics| custom_metrics.add_to(&mut view, self.pipeline, self.model).terms)
            .unwrap_or_default();
        build_fit_request(
            "decide",
            scores::NAME,
            view,
            json!({"model": self.model, "features": self.view.outputs.len(), "terms": terms}),
        )
    }
}

impl AssessmentRequest {
    pub fn into_fit_request(self) -> FitRequest {
        build_fit_request("evaluate", assess::NAME, self.view, json!(self.assessment))
    }
}

/// Creates a request that runs a distributed algorithm over all columns of a view.
pub fn build_fit_request(label: &str, program: &str, view: EncodingSpec, params: Value) -> FitRequest {
    FitRequest { label: label.to_owned(), program: ProgramSpec { name: program.to_owned(), params, schema: view.schema() }, view }
}
