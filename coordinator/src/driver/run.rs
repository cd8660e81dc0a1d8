//! The training pipeline: runs a job through all of its phases, from planning to publishing, and assembles the job
//! result.
//!
//! The job's driver calls [`run`] for every job that does not refer to an existing model. Each phase is journaled, so
//! after a coordinator restart or a failover the finished phases return their stored results.

use serde_json::json;
use sheaf_dataflow::artifact::ModelArtifact;
use sheaf_dataflow::encoding::EncodingSpec;
use sheaf_dataflow::pipeline::{expand_auto, profile_warnings};
use sheaf_errors::ExecutionError;
use sheaf_job::Job;
use sheaf_model_spec::task::PredictionTask;
use sheaf_model_spec::user_code::list_raw_columns;
use sheaf_registry::job_result::{RecipeStep, ResultState, TrainingRecipe};

use super::evaluation_requests::EvaluationData;
use super::fitting::{final_params, fit_features, load_warm_start_model, train_ensemble, train_model};
use super::folds;
use super::forecast::{CheckedRows, prepare_and_check, resolve_scoring_job};
use super::publish::{publish, trained_model_id};
use super::tune;
use super::{
    DriverOutput, JobDriver, calibration, explain, leakage, model_analysis, phases, predict, prediction_intervals, profile,
    split, thresholds, user_code, write_section,
};
use crate::driver::evaluation::evaluate;
use crate::driver::job_report::{JobReportBuilder, describe_failed_checks};
use crate::validate::output_sections::scoring_job;
use crate::validate::{EARLY_STOPPING, stops_early, task_of};

/// Runs all phases of a job.
pub async fn run(driver: &mut JobDriver, job: &Job) -> Result<DriverOutput, ExecutionError> {
    let submitted_job = job;
    // Plan and prepare the rows, and stop if they fail a data quality check.
    let dataset_plan = phases::plan_and_verify(driver, job).await?;
    let python = Box::pin(user_code::describe_environment(driver, job)).await?;
    let CheckedRows { forecast_job, plan: dataset_plan, dataset, checks } =
        Box::pin(prepare_and_check(driver, job, dataset_plan)).await?;
    let mut report = JobReportBuilder::new(&dataset);
    report.checks = checks;
    if let Some(violation) = describe_failed_checks(&report.checks) {
        return Ok(DriverOutput { result: report.build_result(driver, job, ResultState::Failed), violation: Some(violation) });
    }
    write_section::write_prepared(driver, job, &dataset, &mut report).await?;
    // From here on, `job` has the parts of its split that depend on the data, such as time boundaries, resolved.
    let job = &match forecast_job {
        Some(job) => *job,
        None => split::resolve_split(driver, job, &dataset_plan, &dataset).await?,
    };
    report.profile = profile::profile_columns(driver, job, &dataset_plan, &dataset).await?;
    profile::report_missing_history(driver, job, &report.profile);
    if let Some(warning) = leakage::check_group_leakage(job, &report.profile.columns) {
        driver.warn(warning);
    }
    let expanded = expand_auto(job, &dataset_plan.schema, &report.profile.columns).map_err(ExecutionError::job)?.map(Box::new);
    if let Some(expanded) = &expanded {
        crate::validate::search::check(&expanded.job, &dataset_plan)?;
        expanded.warnings.iter().for_each(|warning| driver.warn(warning));
    }
    let written_job = expanded.as_ref().map_or(job, |expanded| &expanded.job);
    let job: &Job = &Box::new(written_job.with_adaptive_defaults(dataset.rows()));
    // Columns that are only written need not be valid features.
    if job.train.is_none() && job.write.features.is_none() && job.all_steps().next().is_none() {
        report.recipe = Some(describe_recipe(job));
        return Ok(DriverOutput { result: report.build_result(driver, job, ResultState::Succeeded), violation: None });
    }
    let warm_start_model = load_warm_start_model(driver).await?;
    let mut pipeline = fit_features(driver, "fit features", job, (&dataset_plan, &dataset), warm_start_model.as_ref()).await?;
    let evaluation_data =
        &EvaluationData::new(job, job.train.as_ref().map_or(PredictionTask::Regression, task_of), &dataset_plan, &dataset)?;
    // Check the favorable class now, so that a wrong name fails before training.
    model_analysis::is_favorable_class_positive(job, &pipeline.schema.classes)?;
    let (search_job, mut job, mut members) = (job, job.clone(), Vec::new());
    let mut learner = 0;
    // After a hyperparameter search, continue with the best candidate, and refit the features if they differ.
    if let Some(tuning) = Box::pin(tune::run(driver, search_job, evaluation_data, pipeline.target.as_ref())).await? {
        job = search_job.with_candidate(&tuning.winner)?;
        learner = tuning.winner.learner;
        job.split = job.split.map(|split| if search_job.refits() { split.merge_validation_into_train() } else { split });
        let raw_columns = |job: &Job| job.train.as_ref().map(|train| list_raw_columns(&train.params));
        let has_other_features = job.features != search_job.features || raw_columns(&job) != raw_columns(search_job);
        if search_job.refits() || has_other_features || search_job.learners().len() > 1 {
            pipeline = fit_features(driver, "fit features again", &job, (&dataset_plan, &dataset), None).await?;
        }
        report.folds = (search_job.refits() || job.folds().is_some()).then_some(tuning.folds);
        (report.tune, members) = (Some(tuning.summary), tuning.members);
    }
    let job = &job;
    report.recipe = Some(describe_recipe(job));
    // Validate the features to explain now, so that a wrong name fails before training.
    // Those of an ensemble are known only once all its members are fitted.
    if members.is_empty() {
        explain::resolve_dependence_features(job, &pipeline, /* is_ensemble */ false)?;
    }
    for warning in profile_warnings(&pipeline, &json!(report.profile.moments))? {
        driver.warn(warning);
    }
    write_section::write_features(driver, job, &pipeline, &dataset_plan, &dataset, &mut report).await?;
    // A job without a `train` section ends after fitting the features.
    let Some(train) = &job.train else {
        return Ok(DriverOutput { result: report.build_result(driver, job, ResultState::Succeeded), violation: None });
    };
    // A hyperparameter search has already cross-validated its winner.
    if job.tune.is_none() {
        report.folds = folds::cross_validate(driver, job, train, evaluation_data, &pipeline).await?;
    }
    // Train the final model, and then calibrate and evaluate it.
    let mut artifact = if members.is_empty() {
        let params = final_params(job, train, report.folds.as_ref());
        let early_stopping = stops_early(train) && params.contains_key(EARLY_STOPPING);
        let trained = train_model(driver, job, (train, params), &pipeline, &dataset, warm_start_model.as_ref()).await?;
        let adaptive_defaults = written_job.choose_adaptive_defaults(learner, dataset.rows());
        report.training = Some(trained.summary(train, early_stopping, adaptive_defaults));
        report.regression_summary = trained.regression_summary;
        let model = job.restore_target_unit(trained.fitted.model);
        let mut artifact = ModelArtifact::new(pipeline.for_scoring(), model);
        artifact.mean_contributions = trained.fitted.mean_contributions;
        artifact
    } else {
        Box::pin(train_ensemble(driver, job, &members, evaluation_data)).await?
    };
    artifact.python = python.or_else(|| warm_start_model.as_ref()?.python.clone());
    report.decision =
        Box::pin(calibration::run(driver, search_job, evaluation_data, report.folds.as_ref(), &mut artifact)).await?;
    report.prediction_intervals =
        Box::pin(prediction_intervals::run(driver, search_job, evaluation_data, report.folds.as_ref(), &mut artifact)).await?;
    report.sha256 = artifact.sha256()?;
    // An anomaly detector is evaluated only if the job has a target column.
    if artifact.pipeline.target.is_some() || artifact.model.task().is_evaluated_without_target() {
        evaluate(driver, job, evaluation_data, &EncodingSpec::features(job, &artifact.pipeline), &artifact, &mut report).await?;
    }
    if let Some(warning) = leakage::check_target_leakage(job, &artifact, report.metrics.as_ref(), report.folds.as_ref()) {
        driver.warn(warning);
    }
    for warning in super::fit_quality::check_fit(train, artifact.model.without_intervals(), &mut report) {
        driver.warn(warning);
    }
    let violation = thresholds::check_thresholds(job, &mut report);
    // The model record stores the split as it was written, without the boundaries that were resolved from the data.
    let unresolved_job = &Job { split: submitted_job.split.clone(), ..job.clone() };
    let mut output = publish(driver, unresolved_job, (&dataset_plan, &dataset), &artifact, report, violation).await?;
    // Run the `predict` section only if the model met its thresholds.
    if let (Some(section), None) = (&job.predict, &output.violation) {
        let model = trained_model_id(driver, &artifact, &output.result).await?;
        let job = Box::pin(resolve_scoring_job(driver, scoring_job(submitted_job, &dataset_plan), job, section)).await?;
        output.violation = predict::run_section(driver, &job, section, model, &mut output.result).await?;
    }
    Ok(output)
}

/// Describes the tables, the split and the feature steps for the job result. It omits paths, because reports are often
/// shared.
fn describe_recipe(job: &Job) -> TrainingRecipe {
    TrainingRecipe {
        tables: job.tables.iter().filter(|table| table.sql.is_none()).map(|table| table.name.clone()).collect(),
        target: job.columns.target.clone(),
        target_transform: job.columns.target_transform,
        split: split::describe_split(job),
        steps: job.all_steps().map(|step| RecipeStep { name: step.name.clone(), arguments: step.args.clone() }).collect(),
    }
}
