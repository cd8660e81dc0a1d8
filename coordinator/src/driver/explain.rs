//! Model explanations: permutation feature importance (Breiman 2001) and partial dependence on the most important
//! features.

use serde_json::json;
use sheaf_data_features::custom_metrics::CustomMetricPlan;
use sheaf_data_features::encoding::AuxiliaryColumn;
use sheaf_data_features::pipeline::FeaturePipeline;
use sheaf_errors::suggest::suggest_name;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::{ExplanationSpec, Job};
use sheaf_learn::explain::dependence::{self, PartialDependence, partial_dependence};
use sheaf_learn::explain::feature_group::FeatureGroup;
use sheaf_learn::explain::sample::{self, RowSample};
use sheaf_learn::metrics::MetricDefinition;
use sheaf_learn::metrics::intervals::mean_and_std_dev;
use sheaf_learn::metrics::model_assessment::{AssessmentResult, AssessmentSpec, CaseMetrics};
use sheaf_learn::model::Model;
use sheaf_learn::model::packed::PackedModel;
use sheaf_learn_core::shard::DataSplit;
use sheaf_model_registry::job_result::{ModelExplanation, PermutationImportance};
use sheaf_model_spec::task::PredictionTask;

use super::JobDriver;
use super::evaluation_requests::{EvaluatedModel, EvaluationData, build_fit_request};
use super::stage_runner::StageRunner;

/// The approximate number of values (rows times features) in the sample.
const SAMPLE_VALUES: usize = 1 << 18;
/// The minimum and maximum number of sampled rows.
const SAMPLE_ROW_RANGE: (usize, usize) = (256, 2_000);
/// The number of features that get a partial dependence curve if the job names none.
const DEFAULT_DEPENDENCE_FEATURES: usize = 6;

/// Returns what an explanation varies. The members of an ensemble have their own features, so it varies their inputs.
fn list_groups(pipeline: &FeaturePipeline, is_ensemble: bool) -> Vec<FeatureGroup> {
    if is_ensemble { pipeline.group_features_by_input() } else { FeatureGroup::for_each_feature(&pipeline.schema) }
}

/// Returns the features listed in `evaluate.explain.dependence`.
pub fn resolve_dependence_features(
    job: &Job,
    pipeline: &FeaturePipeline,
    is_ensemble: bool,
) -> Result<Vec<FeatureGroup>, JobError> {
    let Some(options) = &job.evaluate.explain else { return Ok(Vec::new()) };
    let mut groups = list_groups(pipeline, is_ensemble);
    groups.retain(|group| !group.list_axes(&pipeline.schema).is_empty());
    let find_group = |name: &String| {
        groups.iter().find(|group| group.name == *name).cloned().ok_or_else(|| {
            JobError::at("evaluate.explain.dependence", format!("`{name}` is not a numeric or categorical feature of the model"))
                .hint(suggest_name(name, groups.iter().map(|group| group.name.as_str()), "available features:"))
        })
    };
    options.dependence.iter().map(find_group).collect()
}

/// Computes the explanation on a data split, if the job requests one.
pub async fn run(
    driver: &mut JobDriver,
    job: &Job,
    data: &EvaluationData<'_>,
    evaluated_model: EvaluatedModel<'_>,
    split: Option<DataSplit>,
) -> Result<Option<ModelExplanation>, ExecutionError> {
    let (Some(options), Some(split)) = (&job.evaluate.explain, split) else { return Ok(None) };
    if let Some(explanation) = driver.enter_phase("explain", "").await? {
        return Ok(Some(explanation));
    }
    let mut runner = StageRunner::single(driver, data.dataset);
    let explanation = explain(&mut runner, job, options, evaluated_model, split).await?;
    driver.record_runner_timings(runner.timings);
    driver.finish_phase(&explanation).await?;
    Ok(Some(explanation))
}

/// Samples rows, measures how much permuting each feature worsens the metric, and computes the partial dependence
/// curves.
async fn explain(
    runner: &mut StageRunner<'_>,
    job: &Job,
    options: &ExplanationSpec,
    evaluated_model: EvaluatedModel<'_>,
    split: DataSplit,
) -> Result<ModelExplanation, ExecutionError> {
    let (task, schema) = (evaluated_model.model.task(), &evaluated_model.pipeline.schema);
    let is_ensemble = matches!(evaluated_model.model.base_model(), Model::Ensemble(_));
    let groups = list_groups(evaluated_model.pipeline, is_ensemble);
    let metric = MetricDefinition::parse(task, options.metric.as_ref().unwrap_or(&job.evaluate.metric_names(task)[0]))?;
    let mut request = evaluated_model.assessment_request(split, vec![metric.name.to_owned()], &CustomMetricPlan::default());
    // Add a column with a per-row sampling key, which makes the permutations reproducible.
    let row_key_column = Some(request.encoding.add_auxiliary(AuxiliaryColumn::SamplingKey(None)));
    // The sampler's JSON parameters are the data split (`segment`), the seed and the maximum number of rows (`most`).
    let params = json!({"segment": split, "seed": job.seed, "most": (SAMPLE_VALUES / schema.features.len().max(1)).clamp(SAMPLE_ROW_RANGE.0, SAMPLE_ROW_RANGE.1)});
    // The sampled rows supply the permuted values, and are also the background rows for partial dependence.
    let sampled_rows: RowSample =
        runner.compute(build_fit_request("sample rows", sample::NAME, request.encoding.clone(), params)).await?;
    let (background, encoding) = (sampled_rows.clone(), request.encoding.clone());
    request.assessment = AssessmentSpec {
        sampling_key_column: row_key_column,
        seed: job.seed,
        shuffled_groups: groups.iter().map(|group| group.features.clone()).collect(),
        repeats: options.repeats,
        donors: sampled_rows,
        ..request.assessment
    };
    let result: AssessmentResult = runner.compute(request.into_fit_request()).await?;

    // The importance of a feature is the mean worsening of the metric when that feature is permuted.
    let sign = if metric.higher_is_better { 1.0 } else { -1.0 };
    // Adding 0.0 turns a negative zero into a positive one.
    let worsening =
        |shuffled: &CaseMetrics| Some(sign * (result.models[0].value(metric.name)? - shuffled.value(metric.name)?) + 0.0);
    let summarize = |(feature_index, repeats): (usize, &Vec<CaseMetrics>)| {
        Some((feature_index, mean_and_std_dev(&repeats.iter().map(worsening).collect::<Vec<_>>())?))
    };
    // Each entry is a feature index with the mean and standard deviation of its importance. The most important feature
    // comes first.
    let mut importances: Vec<(usize, (f64, f64))> = result.shuffled.iter().enumerate().filter_map(summarize).collect();
    importances.sort_by(|a, b| b.1.0.total_cmp(&a.1.0));
    let importance = importances
        .iter()
        .map(|(feature_index, (mean, std))| PermutationImportance {
            feature: groups[*feature_index].name.clone(),
            mean: Some(*mean),
            std: Some(*std),
        })
        .collect();

    let mut curve_features = resolve_dependence_features(job, evaluated_model.pipeline, is_ensemble)?;
    if curve_features.is_empty() {
        curve_features = importances
            .iter()
            .map(|(feature_index, _)| groups[*feature_index].clone())
            .take(DEFAULT_DEPENDENCE_FEATURES)
            .collect();
    }
    let classes = (task == PredictionTask::Multiclass).then(|| schema.classes.clone());
    let curves = if evaluated_model.model.kind().uses_python() {
        let params = json!({"model": PackedModel(evaluated_model.model), "sample": background, "features": curve_features});
        runner.compute(build_fit_request("partial dependence", dependence::NAME, encoding, params)).await?
    } else {
        compute_dependence(evaluated_model, &background, curve_features).await?
    };
    Ok(ModelExplanation { segment: split, metric: metric.name.to_owned(), importance, classes, dependence: curves })
}

/// Computes the curves of a model without user code on the coordinator, on a blocking thread.
async fn compute_dependence(
    evaluated_model: EvaluatedModel<'_>,
    background: &RowSample,
    curve_features: Vec<FeatureGroup>,
) -> Result<Vec<PartialDependence>, ExecutionError> {
    let schema = &evaluated_model.pipeline.schema;
    let background = background.to_shard(schema);
    let (model, outputs, schema) =
        (evaluated_model.model.create_scorer(schema), evaluated_model.model.output_count(schema), schema.clone());
    let curves = move || {
        curve_features
            .into_iter()
            .filter_map(|group| partial_dependence(&*model, outputs, &schema, &background, &group))
            .collect()
    };
    tokio::task::spawn_blocking(curves).await.map_err(|e| ExecutionError::internal(format!("compute partial dependence: {e}")))
}
