//! Model explanations: permutation feature importance (Breiman 2001) and partial dependence on the most important
//! features.

use serde_json::json;
use sheaf_dataflow::measures::Own;
use sheaf_dataflow::view::Beside;
use sheaf_job::features::frame::meant;
use sheaf_job::{Explanation, Job, JobError};
use sheaf_learn::explain::dependence::{Dependence, dependence};
use sheaf_learn::explain::sample::{self, Sample};
use sheaf_learn::metrics::Metric;
use sheaf_learn::metrics::assess::{Assessed, Assessment, Measured};
use sheaf_learn::metrics::intervals::mean_and_deviation;
use sheaf_learn::model::Task;
use sheaf_learn::shard::{Schema, Segment};
use sheaf_records::fault::Fault;
use sheaf_records::job_result::{ModelExplanation, PermutationImportance};

use super::Driver;
use super::lane::Lane;
use super::measuring::{Rows, Subject, request};

/// The approximate number of values (rows times features) in the sample.
const VALUES: usize = 1 << 18;
/// The minimum and maximum number of sampled rows.
const ROWS: (usize, usize) = (256, 2_000);
/// The number of features that get a partial dependence curve if the job names none.
const SHOWN: usize = 6;

/// Returns the indices of the features listed in `evaluate.explain.dependence`.
pub fn named(job: &Job, schema: &Schema) -> Result<Vec<usize>, JobError> {
    let place = |name: &String| {
        schema.features.iter().position(|feature| feature.name == *name && !feature.kind.is_sparse()).ok_or_else(|| {
            let names = schema.features.iter().filter(|feature| !feature.kind.is_sparse()).map(|feature| feature.name.as_str());
            JobError::at("evaluate.explain.dependence", format!("`{name}` is not a numeric or categorical feature of the model"))
                .hint(meant(name, names, "available features:"))
        })
    };
    job.evaluate.explain.iter().flat_map(|wanted| &wanted.dependence).map(place).collect()
}

/// Computes the explanation on a data split, if the job requests one.
pub async fn run(
    driver: &mut Driver,
    job: &Job,
    rows: &Rows<'_>,
    subject: Subject<'_>,
    segment: Option<Segment>,
) -> Result<Option<ModelExplanation>, Fault> {
    let (Some(wanted), Some(segment)) = (&job.evaluate.explain, segment) else { return Ok(None) };
    if let Some(found) = driver.enter("explain", "").await? {
        return Ok(Some(found));
    }
    let mut lane = Lane::alone(driver, rows.dataset);
    let found = explain(&mut lane, job, wanted, subject, segment).await?;
    driver.book(lane.account);
    driver.finish(&found).await?;
    Ok(Some(found))
}

async fn explain(
    lane: &mut Lane<'_>,
    job: &Job,
    wanted: &Explanation,
    subject: Subject<'_>,
    segment: Segment,
) -> Result<ModelExplanation, Fault> {
    let (task, schema) = (subject.model.task(), &subject.pipeline.schema);
    let metric = Metric::parse(task, wanted.metric.as_ref().unwrap_or(&job.evaluate.metric_names(task)[0]))?;
    let mut question = subject.question(segment, vec![metric.name.to_owned()], &Own::default());
    let lots = Some(question.view.add(Beside::Lot(None)));
    let params =
        json!({"segment": segment, "seed": job.seed, "most": (VALUES / schema.features.len().max(1)).clamp(ROWS.0, ROWS.1)});
    // The sampled rows supply the permuted values, and are also the background rows for partial dependence.
    let donors: Sample = lane.ask(request("sample rows", sample::NAME, question.view.clone(), params)).await?;
    let drawn = donors.shard(schema);
    question.asked = Assessment { lots, seed: job.seed, repeats: wanted.repeats, donors, ..question.asked };
    let assessed: Assessed = lane.ask(question.request()).await?;

    // The importance of a feature is the mean worsening of the metric when that feature is permuted.
    let sign = if metric.higher_is_better { 1.0 } else { -1.0 };
    let loss = |shuffled: &Measured| Some(sign * (assessed.models[0].value(metric.name)? - shuffled.value(metric.name)?) + 0.0);
    let of =
        |(at, repeats): (usize, &Vec<Measured>)| Some((at, mean_and_deviation(&repeats.iter().map(loss).collect::<Vec<_>>())?));
    let mut losses: Vec<(usize, (f64, f64))> = assessed.shuffled.iter().enumerate().filter_map(of).collect();
    losses.sort_by(|a, b| b.1.0.total_cmp(&a.1.0));
    let importance = losses
        .iter()
        .map(|(at, (mean, std))| PermutationImportance {
            feature: schema.features[*at].name.clone(),
            mean: Some(*mean),
            std: Some(*std),
        })
        .collect();

    let mut shown = named(job, schema)?;
    if shown.is_empty() {
        shown = losses.iter().map(|(at, _)| *at).take(SHOWN).collect();
    }
    let classes = (task == Task::Multiclass).then(|| schema.classes.clone());
    let (model, outputs, schema) = (subject.model.open(schema), subject.model.outputs(schema), schema.clone());
    let curves = move || shown.into_iter().filter_map(|at| dependence(&*model, outputs, &schema, &drawn, at)).collect();
    let curves: Vec<Dependence> =
        tokio::task::spawn_blocking(curves).await.map_err(|e| Fault::internal(format!("compute partial dependence: {e}")))?;
    Ok(ModelExplanation { segment, metric: metric.name.to_owned(), importance, classes, dependence: curves })
}
