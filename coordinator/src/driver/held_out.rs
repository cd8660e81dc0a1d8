//! Holdout evaluation: evaluates models on a fold or on the validation split, which neither the model nor its features
//! were fitted on.

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_dataflow::pipeline::{Fitting, Pipeline};
use sheaf_dataflow::target::TargetSpec;
use sheaf_dataflow::view::View;
use sheaf_job::{Job, Split, Train};
use sheaf_learn::algorithms::glm::path;
use sheaf_learn::decision::decided;
use sheaf_learn::metrics::Metric;
use sheaf_learn::metrics::assess::{Assessed, Measured};
use sheaf_learn::model::{Fitted, Model, Task};
use sheaf_learn::shard::Segment;
use sheaf_learn::trees::outlook;
use sheaf_records::fault::Fault;

use super::lane::Lane;
use super::measuring::{Rows, Subject, request};
use super::{decide, run};

/// The result of training one model and evaluating it on held-out rows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Tested {
    pub iterations: u32,
    /// Whether training was pruned because the trial could not beat the best one so far.
    #[serde(default)]
    pub gave_up: bool,
    pub measured: Measured,
    pub warnings: Vec<String>,
    /// The hash of the stored pipeline and model, if a threshold or calibration will be fitted from them.
    pub model: Option<String>,
}

/// A job with one fold held out. Without folds, the validation split is held out.
pub struct HeldOut {
    job: Job,
    fold: Option<u32>,
}

impl HeldOut {
    pub fn new(job: &Job, fold: u32) -> Self {
        match (&job.split, job.folds()) {
            // In a time-based split, a fold is the same job with its split moved to an earlier date.
            (Some(Split::Time(split)), Some(_)) => {
                Self { job: Job { split: split.past(fold).map(Split::Time), ..job.clone() }, fold: None }
            }
            (_, folds) => Self { job: job.clone(), fold: folds.map(|_| fold) },
        }
    }

    pub fn view(&self, pipeline: &Pipeline) -> View {
        View { held_out: self.fold, ..View::features(&self.job, pipeline) }
    }

    /// Fits the features without the held-out rows. `target` is the target specification that was fitted on all rows.
    pub async fn features(&self, lane: &mut Lane<'_>, rows: &Rows<'_>, target: Option<&TargetSpec>) -> Result<Pipeline, Fault> {
        let mut fitting =
            Fitting::new(&self.job, &rows.planned.schema).map_err(Fault::job)?.without_fold(self.fold, target.cloned());
        while let Some(request) = fitting.request()? {
            fitting.supply(lane.ask(request).await?)?;
        }
        Ok(fitting.pipeline())
    }

    /// Trains and evaluates one learner, or several learners of one regularization path in shared passes.
    pub async fn test(
        &self,
        lane: &mut Lane<'_>,
        rows: &Rows<'_>,
        pipeline: &Pipeline,
        learners: &[Train],
        metrics: &[String],
    ) -> Result<Vec<Tested>, Fault> {
        let scoring = pipeline.clone().for_scoring();
        let mut out = Vec::new();
        for learners in learners.chunks(path::most_together(&pipeline.schema)) {
            let fitted = self.train(lane, pipeline, learners).await?;
            for fitted in fitted.chunks(if rows.own.reads_scores() { 1 } else { learners.len() }) {
                let models = fitted.iter().map(|fitted| fitted.model.clone()).collect();
                for (fitted, measured) in fitted.iter().zip(self.measure(lane, rows, &scoring, models, metrics).await?) {
                    let documents = &lane.driver.context.documents;
                    let model =
                        if self.job.evaluate.chooses() { Some(documents.put(&(&scoring, &fitted.model)).await?) } else { None };
                    let may_prune =
                        [outlook::NAME, outlook::OLDER_NAME].iter().any(|name| learners[0].params.contains_key(*name));
                    let gave_up = !fitted.converged && may_prune;
                    let mut warnings = fitted.warnings.clone();
                    if measured.rows == 0 {
                        warnings
                            .push("no rows are held out, so the metrics are undefined; use fewer folds or more rows".to_owned());
                    }
                    out.push(Tested { iterations: fitted.iterations, gave_up, measured, warnings, model });
                }
            }
        }
        Ok(out)
    }

    async fn train(&self, lane: &mut Lane<'_>, pipeline: &Pipeline, learners: &[Train]) -> Result<Vec<Fitted>, Fault> {
        let each: Vec<_> = learners.iter().map(|train| run::seeded(&self.job, train)).collect();
        let (algorithm, view) = (&learners[0].algorithm, self.view(pipeline).for_training(&self.job));
        let fitted: Vec<Fitted> = match &each[..] {
            [params] => vec![lane.train(request("train", algorithm, view, json!(params))).await?],
            _ => lane.train(request("train", path::NAME, view, json!({"algorithm": algorithm, "each": each}))).await?,
        };
        let transform = self.job.columns.target_transform;
        Ok(fitted.into_iter().map(|fitted| Fitted { model: fitted.model.with_target_transform(transform), ..fitted }).collect())
    }

    /// Evaluates each model at the decision threshold that the job would choose for it on these rows.
    ///
    /// A fixed threshold of 0.5 would make a good model of a rare class predict no positives.
    async fn measure(
        &self,
        lane: &mut Lane<'_>,
        rows: &Rows<'_>,
        pipeline: &Pipeline,
        mut models: Vec<Model>,
        metrics: &[String],
    ) -> Result<Vec<Measured>, Fault> {
        let (view, evaluate) = (&self.view(pipeline), &self.job.evaluate);
        let decides = |name: &&String| Metric::parse(Task::Binary, name).is_ok_and(|metric| metric.of_decisions().is_some());
        let by_threshold: Vec<&String> = metrics.iter().filter(decides).chain(evaluate.own.keys()).collect();
        let mut refusals = Vec::new();
        if let Some(rule) = evaluate.threshold.as_ref().filter(|_| !by_threshold.is_empty()) {
            for (at, model) in models.iter_mut().enumerate() {
                match decide::threshold(lane, rule, &rows.own, &[Subject { view, pipeline, model }]).await? {
                    Ok(chosen) => *model = decided(model, None, chosen.threshold),
                    Err(why) => refusals.push((at, why.to_string())),
                }
            }
        }
        let mut question =
            Subject { view, pipeline, model: &models[0] }.question(Segment::Validation, metrics.to_vec(), &rows.own);
        question.asked.models = models;
        let Assessed { models: mut measured, .. } = lane.ask(question.request()).await?;
        // If no threshold could be chosen for a model, its threshold-dependent metrics are undefined.
        for (at, why) in refusals {
            measured[at].metrics.extend(by_threshold.iter().map(|name| ((*name).clone(), None)));
            measured[at].undefined.extend(by_threshold.iter().map(|name| ((*name).clone(), why.clone())));
        }
        Ok(measured)
    }
}
