//! Probability calibration and decision threshold tuning for binary classifiers.
//!
//! Both are fitted on held-out predictions: the model's own predictions for the validation split or, with
//! cross-validation, the pooled out-of-fold predictions.

use serde::{Deserialize, Serialize};
use sheaf_dataflow::measures::Own;
use sheaf_dataflow::pipeline::Pipeline;
use sheaf_dataflow::view::View;
use sheaf_job::Job;
use sheaf_learn::algorithm::{LearnError, Merge as _};
use sheaf_learn::decision::calibration::Calibration;
use sheaf_learn::decision::scores::Scores;
use sheaf_learn::decision::threshold::{Chosen, Threshold};
use sheaf_learn::decision::{EVEN, decided};
use sheaf_learn::model::Model;
use sheaf_learn::shard::Segment;
use sheaf_records::artifact::Artifact;
use sheaf_records::fault::Fault;
use sheaf_records::job_result::DecisionRule;

use super::Driver;
use super::folds::Folds;
use super::held_out::HeldOut;
use super::lane::Lane;
use super::measuring::{Rows, Subject};

#[derive(Default, Serialize, Deserialize)]
struct Decision {
    calibration: Option<Calibration>,
    chosen: Option<Chosen>,
}

/// Fits the calibration and threshold that the job requests and adds them to the model.
///
/// Returns their summary for the job result, if the job requests either.
pub async fn run(
    driver: &mut Driver,
    job: &Job,
    rows: &Rows<'_>,
    folds: Option<&Folds>,
    artifact: &mut Artifact,
) -> Result<Option<DecisionRule>, Fault> {
    let evaluate = &job.evaluate;
    if evaluate.calibrate.is_none() && evaluate.threshold.is_none() {
        return Ok(None);
    }
    let Decision { calibration, chosen } = match driver.enter("decide", "").await? {
        Some(decision) => decision,
        None => {
            let mut lane = Lane::alone(driver, rows.dataset);
            let decision = choose(&mut lane, job, rows, folds, artifact).await?;
            driver.book(lane.account);
            driver.finish(&decision).await?;
            decision
        }
    };
    let Chosen { threshold, precision, recall } = chosen.unwrap_or(Chosen { threshold: EVEN, precision: None, recall: None });
    let on = evaluate.chooses().then(|| folds.map_or(Segment::Validation.name(), Folds::segment));
    let by = evaluate.threshold.as_ref().map(Threshold::words);
    let told = DecisionRule {
        threshold: Some(threshold),
        by,
        on: on.map(str::to_owned),
        precision,
        recall,
        calibration: calibration.clone(),
    };
    artifact.model = decided(&artifact.model, calibration, threshold);
    Ok(Some(told))
}

async fn choose(
    lane: &mut Lane<'_>,
    job: &Job,
    rows: &Rows<'_>,
    folds: Option<&Folds>,
    artifact: &Artifact,
) -> Result<Decision, Fault> {
    let mut models: Vec<(Pipeline, Model)> = Vec::new();
    match folds {
        None => models.push((artifact.pipeline.clone(), artifact.model.clone())),
        Some(folds) => {
            for document in &folds.models {
                models.push(lane.driver.context.documents.get(document).await?);
            }
        }
    }
    let views: Vec<View> = (0..).zip(&models).map(|(fold, (pipeline, _))| HeldOut::new(job, fold).view(pipeline)).collect();
    let mut decision = Decision::default();
    if let Some(method) = job.evaluate.calibrate {
        let fitted = Calibration::fit(method, &pooled(lane, None, &subjects(&views, &models)).await?);
        decision.calibration = Some(fitted.map_err(|error| Fault::from(error).context("evaluate.calibrate"))?);
        models.iter_mut().for_each(|(_, model)| *model = decided(model, decision.calibration.clone(), EVEN));
    }
    if let Some(rule) = &job.evaluate.threshold {
        let chosen = threshold(lane, rule, &rows.own, &subjects(&views, &models)).await?;
        decision.chosen = Some(chosen.map_err(|error| Fault::from(error).context("evaluate.threshold"))?);
    }
    Ok(decision)
}

fn subjects<'a>(views: &'a [View], models: &'a [(Pipeline, Model)]) -> Vec<Subject<'a>> {
    views.iter().zip(models).map(|(view, (pipeline, model))| Subject { view, pipeline, model }).collect()
}

/// Chooses a threshold from the pooled validation predictions of these models. The inner error explains why none could
/// be chosen.
pub async fn threshold(
    lane: &mut Lane<'_>,
    rule: &Threshold,
    own: &Own,
    subjects: &[Subject<'_>],
) -> Result<Result<Chosen, LearnError>, Fault> {
    let formula = rule.metric().and_then(|name| own.formula(name));
    let asked = if matches!(rule, Threshold::At(_)) { &[] } else { subjects };
    Ok(rule.choose(&pooled(lane, formula.map(|_| own), asked).await?, formula))
}

async fn pooled(lane: &mut Lane<'_>, own: Option<&Own>, subjects: &[Subject<'_>]) -> Result<Scores, Fault> {
    let mut all = Scores::default();
    for subject in subjects {
        all.merge(lane.ask(subject.scores(own)).await?);
    }
    Ok(all)
}
