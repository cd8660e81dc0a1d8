//! Validation of prediction intervals, and of the uses of their metrics, in a job that trains a model.

use sheaf_errors::JobError;
use sheaf_job_spec::{FOLDS, Job};
use sheaf_learn::metrics::INTERVAL_METRICS;
use sheaf_model_spec::task::PredictionTask;

use super::threshold_path;

/// Returns the first error, if there is one.
pub(super) fn check(job: &Job, task: PredictionTask) -> Option<JobError> {
    let train = job.train.as_ref()?;
    let evaluate = &job.evaluate;
    if evaluate.prediction_intervals.is_some() && task != PredictionTask::Regression {
        let message =
            format!("prediction intervals require regression, but the task of `{}` is {}", train.algorithm, task.name());
        return Some(JobError::at("evaluate.prediction_intervals", message).hint("remove `prediction_intervals`"));
    }
    let is_interval_metric = |(_, name): &(String, &String)| {
        evaluate.is_built_in(name) && INTERVAL_METRICS.iter().any(|metric| metric.name == name.as_str())
    };
    if let Some((path, name)) = list_holdout_metrics(job).into_iter().find(is_interval_metric) {
        let message = format!("`{name}` is not available for trials and folds, because only the final model has intervals");
        return Some(JobError::at(path, message).hint(format!("use another metric here, and put a limit on `test.{name}`")));
    }
    let (path, name) = list_final_metrics(job).into_iter().find(is_interval_metric)?;
    let error = JobError::at(path, format!("`{name}` requires prediction intervals"));
    evaluate.prediction_intervals.is_none().then(|| error.hint("add `prediction_intervals: 0.9` to `evaluate`"))
}

/// Returns the key path and the name of each metric that must be defined before the final model is trained.
fn list_holdout_metrics(job: &Job) -> Vec<(String, &String)> {
    let thresholds = job.evaluate.metric_thresholds.iter();
    let thresholds = thresholds.filter(|limit| limit.split == FOLDS || (job.refits() && limit.split == "validation"));
    let objective = job.tune.iter().map(|tune| ("tune.metric".to_owned(), &tune.metric));
    objective.chain(thresholds.map(|limit| (threshold_path(limit), &limit.metric))).collect()
}

/// Returns the key path and the name of each metric that the job asks of the final model.
fn list_final_metrics(job: &Job) -> Vec<(String, &String)> {
    let evaluate = &job.evaluate;
    let mut metrics: Vec<(String, &String)> = evaluate.metrics.iter().map(|name| ("evaluate.metrics".to_owned(), name)).collect();
    metrics.extend(evaluate.metric_thresholds.iter().map(|limit| (threshold_path(limit), &limit.metric)));
    metrics.extend(evaluate.promotion.iter().map(|rule| ("publish.promote".to_owned(), &rule.metric)));
    let quality = job.monitor.iter().flat_map(|monitor| &monitor.quality);
    metrics.extend(quality.map(|limit| ("monitor.quality".to_owned(), &limit.metric)));
    metrics
}
