//! Request builders for model evaluation and threshold tuning. Nothing in this module runs a stage.

use serde_json::{Value, json};
use sheaf_dataflow::dataset::Dataset;
use sheaf_dataflow::measures::Own;
use sheaf_dataflow::pipeline::{FitRequest, Pipeline};
use sheaf_dataflow::plan::Planned;
use sheaf_dataflow::view::View;
use sheaf_job::Job;
use sheaf_learn::decision::scores;
use sheaf_learn::metrics::assess::{self, Assessment};
use sheaf_learn::model::{Model, Task};
use sheaf_learn::program::ProgramSpec;
use sheaf_learn::shard::Segment;
use sheaf_records::fault::Fault;

/// The prepared rows of a job, with the job's custom metrics planned against them.
pub struct Rows<'a> {
    pub planned: &'a Planned,
    pub dataset: &'a Dataset,
    pub own: Own,
}

impl<'a> Rows<'a> {
    pub fn new(job: &Job, task: Task, planned: &'a Planned, dataset: &'a Dataset) -> Result<Self, Fault> {
        Ok(Self { planned, dataset, own: Own::plan(job, &planned.schema, task)? })
    }
}

/// A model to evaluate, with its feature pipeline and encoded view.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    pub view: &'a View,
    pub pipeline: &'a Pipeline,
    pub model: &'a Model,
}

/// An assessment and the encoded view that it reads. Callers may extend both before building the request.
pub struct Question {
    pub view: View,
    pub asked: Assessment,
}

impl Subject<'_> {
    /// Creates an assessment of the given built-in and custom metrics on a data split.
    pub fn question(self, segment: Segment, metrics: Vec<String>, own: &Own) -> Question {
        let mut view = self.view.clone();
        let asked = Assessment::of(self.model.task(), vec![self.model.clone()], view.outputs.len(), segment, metrics);
        Question { asked: Assessment { measures: own.add_to(&mut view, self.pipeline, self.model), ..asked }, view }
    }

    /// Creates a request for the distribution of predicted probabilities on the validation split.
    ///
    /// If `custom_metrics` is given, their terms are collected too, so that a threshold can optimize them.
    pub fn scores(self, own: Option<&Own>) -> FitRequest {
        let mut view = self.view.clone();
        let terms = own.map(|own| own.add_to(&mut view, self.pipeline, self.model).terms).unwrap_or_default();
        request("decide", scores::NAME, view, json!({"model": self.model, "features": self.view.outputs.len(), "terms": terms}))
    }
}

impl Question {
    pub fn request(self) -> FitRequest {
        request("evaluate", assess::NAME, self.view, json!(self.asked))
    }
}

/// Creates a request that runs a distributed algorithm over all columns of a view.
pub fn request(label: &str, program: &str, view: View, params: Value) -> FitRequest {
    FitRequest { label: label.to_owned(), program: ProgramSpec { name: program.to_owned(), params, schema: view.schema() }, view }
}
