//! Jobs that use an existing model, completed with the tables, SQL and column roles of the job that trained it.

use serde::{Deserialize, Serialize};
use sheaf_cluster_requests::job_request::PREPARED_VIEW;
use sheaf_data_features::pipeline::FeaturePipeline;
use sheaf_data_features::score::{pipeline_features, set_scoring_input};
use sheaf_errors::JobError;
use sheaf_forecast::ExampleSelection;
use sheaf_job_spec::{EvaluateSpec, Job, WriteSpec};
use sheaf_model_registry::models::{ModelId, ModelRecord};
use sheaf_table_spec::{ColumnRoles, LabelUse, TableSpec, quote_identifier};

/// A job that uses an existing model. The model is resolved when the job is accepted, because aliases may change
/// afterward.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ExistingModelJob {
    /// The job, completed with the settings from the model's record.
    pub job: Job,
    /// The model.
    pub model: ModelId,
    /// Whether the job only monitors its rows, as its `monitor` section specifies.
    #[serde(default)]
    #[serde(rename = "monitors")]
    pub is_monitoring_job: bool,
}

impl ExistingModelJob {
    /// Completes `job` with the model's tables, `prepare` query and column roles wherever it has none of its own.
    pub fn new(job: &Job, reference: &str, record: &ModelRecord, pipeline: &FeaturePipeline) -> Self {
        let model = ModelId::from_record(reference, record);
        // A job with both `monitor` and `predict` is a prediction job whose output is monitored, not a monitoring job.
        let (monitors, mut job) =
            (job.monitor.is_some() && job.predict.is_none(), merge_with_model(job, &record.job_with_inferred_tables()));
        job.shard_rows = job.shard_rows.or(pipeline.max_shard_rows());
        // A monitoring job without an `evaluate` section reports the metrics that the training job requested.
        if monitors && job.evaluate == EvaluateSpec::default() {
            let EvaluateSpec { metrics, custom_metrics, .. } = record.job.evaluate.clone();
            job.evaluate = EvaluateSpec { metrics, custom_metrics, ..EvaluateSpec::default() };
        }
        let mut existing = Self { job, model, is_monitoring_job: monitors };
        if existing.job.forecast.is_some() && existing.evaluates_model() {
            existing.job.evaluate.add_forecast_metrics();
        }
        // Labels are optional if the job only scores its rows, without evaluating the model.
        let scores_only = monitors || (existing.job.predict.is_some() && !existing.evaluates_model());
        let labels = if scores_only { LabelUse::Optional } else { LabelUse::Required };
        // A job with its own SQL determines how its tables are read and which rows it scores.
        let has_own_sql = !has_same_sql(&existing.job, &record.job);
        if monitors || !has_own_sql {
            let recorded_tables = if has_own_sql { &[][..] } else { &record.tables[..] };
            let mut columns = pipeline_features(pipeline);
            columns.extend(pipeline.raw_target_inputs().filter(|_| !scores_only).map(|(name, ty)| (name.clone(), ty.name())));
            set_scoring_input(&mut existing.job, recorded_tables, &columns, labels);
        }
        // Written rows and checks may refer to the target, so it is passed through with the model's inputs.
        let needs_target_column = existing.job.write != WriteSpec::default() || !existing.job.checks.is_empty();
        if let Some(input) = existing.job.scoring.as_mut().filter(|_| needs_target_column) {
            input.passthrough_columns.extend(existing.job.columns.target.iter().chain(&existing.job.columns.event).cloned());
        }
        existing
    }

    /// Returns whether the model is evaluated: the job requests evaluation, or requests nothing else.
    pub fn evaluates_model(&self) -> bool {
        let (requests_evaluation, writes) =
            (self.job.evaluate != EvaluateSpec::default(), self.job.write != WriteSpec::default());
        !self.is_monitoring_job && !self.job.refresh && (requests_evaluation || (self.job.predict.is_none() && !writes))
    }

    /// Returns a job over the monitored rows that have a label, or `None` if no row can have one.
    ///
    /// A label comes from the row itself, or from a table of delayed labels that is joined by key. Keys with
    /// conflicting labels are dropped. `prepared_columns` lists the columns of the monitored rows.
    pub fn labeled_rows_job(&self, prepared_columns: &[&str]) -> Result<Option<Job>, JobError> {
        let (Some(monitor), Some(target)) = (&self.job.monitor, &self.job.columns.target) else { return Ok(None) };
        let mut job =
            Job { checks: Vec::new(), evaluate: monitor.extend_evaluation(self.job.evaluate.clone()), ..self.job.clone() };
        if let (Some(input), None) = (&mut job.scoring, &monitor.labels) {
            // Use a row's own label only if training would have used that row's label too.
            input.labels = LabelUse::Required;
        }
        // Move the job's query into a view, so that the new `prepare` query can select the labeled rows from it.
        let select_all = job.tables.last().map(|table| format!("SELECT * FROM {}", quote_identifier(&table.name)));
        job.tables.push(TableSpec::view(PREPARED_VIEW, job.prepare.take().or(select_all).unwrap_or_default()));
        let (label, key) =
            (quote_identifier(target), job.columns.key.iter().map(|name| quote_identifier(name)).collect::<Vec<_>>());
        job.prepare = Some(match &monitor.labels {
            None if prepared_columns.contains(&target.as_str()) => {
                format!("SELECT * FROM {PREPARED_VIEW} WHERE {label} IS NOT NULL")
            }
            None => return Ok(None),
            Some(_) if job.forecast.is_some() => {
                return Err(JobError::at("monitor.labels", "a forecast is compared with the latest values of its own series")
                    .hint("remove `labels`"));
            }
            Some(_) if key.is_empty() => {
                return Err(JobError::at("monitor.labels", "labels are joined by key, but the model has no key column")
                    .hint("specify one with `columns: {key: …}`"));
            }
            Some(labels) => {
                let select_list: Vec<String> = prepared_columns
                    .iter()
                    .filter(|name| *name != target)
                    .map(|name| format!("p.{}", quote_identifier(name)))
                    .collect();
                let join_condition: Vec<String> = key.iter().map(|name| format!("p.{name} = l.{name}")).collect();
                let (select_list, join_condition, key, labels) =
                    (select_list.join(", "), join_condition.join(" AND "), key.join(", "), quote_identifier(labels));
                // A key's labels agree exactly if their minimum equals their maximum.
                let label_ranges =
                    format!("SELECT {key}, min({label}) AS _least, max({label}) AS _most FROM {labels} GROUP BY {key}");
                format!(
                    "SELECT {select_list}, l._most AS {label} FROM {PREPARED_VIEW} p JOIN ({label_ranges}) l ON \
                     {join_condition} WHERE l._least = l._most"
                )
            }
        });
        Ok(Some(job))
    }
}

/// Merges `job` with the job that trained its model. Entries of `job` override the model's by name.
///
/// New tables are placed before the model's tables and new views after them, because a view can refer only to earlier
/// entries.
pub fn merge_with_model(job: &Job, training_job: &Job) -> Job {
    let mut job = job.clone();
    job.inherit_python(training_job);
    job.sql_models.extend(training_job.sql_models.clone());
    let (mut new_tables, mut views) = (Vec::new(), Vec::new());
    let mut tables = training_job.tables.clone();
    for table in &job.tables {
        match tables.iter_mut().find(|t| t.name == table.name) {
            Some(existing) => *existing = existing.replaced_by(table),
            None if table.sql.is_some() => views.push(table.clone()),
            None => new_tables.push(table.clone()),
        }
    }
    let mut params = training_job.params.clone();
    // Do not inherit `$now` from training.
    params.remove("now");
    params.extend(job.params.clone());
    Job {
        params,
        tables: [new_tables, tables, views].concat(),
        prepare: job.prepare.clone().or_else(|| training_job.prepare.clone()),
        columns: merge_roles(&job.columns, &training_job.columns),
        monitor: match (job.monitor.clone(), training_job.monitor.clone()) {
            (Some(job_monitor), Some(training_monitor)) => Some(Box::new(job_monitor.with_fallback(*training_monitor))),
            (job_monitor, training_monitor) => job_monitor.or(training_monitor),
        },
        shard_rows: job.shard_rows.or(training_job.shard_rows),
        forecast: training_job.forecast.as_ref().map(|forecast| forecast.selecting(ExampleSelection::Latest)),
        split: None,
        features: Vec::new(),
        train: None,
        publish: None,
        ..job
    }
}

/// Returns whether a job has the model's `prepare` and no views other than the model's.
fn has_same_sql(job: &Job, training_job: &Job) -> bool {
    let is_model_view = |view: &TableSpec| {
        training_job
            .tables
            .iter()
            .any(|model_table| model_table.name == view.name && model_table.sql == view.sql && model_table.python == view.python)
    };
    job.prepare == training_job.prepare && job.tables.iter().filter(|table| table.sql.is_some()).all(is_model_view)
}

/// Returns the job's column roles, with the model's as a fallback. The target transform is always the model's.
fn merge_roles(overrides: &ColumnRoles, model: &ColumnRoles) -> ColumnRoles {
    let merge_option = |overrides: &Option<String>, model: &Option<String>| overrides.clone().or_else(|| model.clone());
    let merge_list =
        |overrides: &Vec<String>, model: &Vec<String>| if overrides.is_empty() { model.clone() } else { overrides.clone() };
    ColumnRoles {
        target: merge_option(&overrides.target, &model.target),
        target_transform: model.target_transform,
        positive: overrides.positive.clone().or_else(|| model.positive.clone()),
        key: merge_list(&overrides.key, &model.key),
        time: merge_option(&overrides.time, &model.time),
        group: merge_option(&overrides.group, &model.group),
        query: merge_option(&overrides.query, &model.query),
        user: model.user.clone(),
        item: model.item.clone(),
        items: model.items.clone(),
        source: model.source.clone(),
        destination: model.destination.clone(),
        event: model.event.clone(),
        weight: merge_option(&overrides.weight, &model.weight),
        offset: merge_option(&overrides.offset, &model.offset),
        categorical: merge_list(&overrides.categorical, &model.categorical),
        ignore: merge_list(&overrides.ignore, &model.ignore),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;
    use sheaf_table_spec::JobParam;

    use super::*;

    /// Returns a job with one table and one view, whose top-level keys are replaced by `overrides`.
    fn job(overrides: serde_json::Value) -> Job {
        let mut text = json!({"version": 1, "name": "j", "tables": [{"name": "rows", "path": "/old", "csv": {"delimiter": ";",
            "header": true, "null": null}}, {"name": "both", "sql": "SELECT * FROM rows"}], "prepare": "SELECT * FROM both;"});
        text.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
        serde_json::from_value(text).unwrap()
    }

    #[test]
    fn a_job_overrides_its_model_by_name() {
        let model = job(json!({"params": {"now": {"text": "then"}, "a": {"int": 1}}, "columns": {"target": "y", "key": ["id"]},
            "train": {"algorithm": "linear_regression"}}));
        let overriding_job = job(json!({"model": "m@1", "name": "own", "prepare": null, "params": {"a": {"int": 2}},
            "columns": {"key": ["k"]}, "tables": [{"name": "rows", "path": "/new"}, {"name": "more", "path": "/more"},
            {"name": "last", "sql": "SELECT 1"}]}));
        let merged = merge_with_model(&overriding_job, &model);
        let names: Vec<_> = merged.tables.iter().map(|t| (t.name.as_str(), t.path.as_str())).collect();
        assert_eq!(names, [("more", "/more"), ("rows", "/new"), ("both", ""), ("last", "")]);
        assert_eq!((merged.name.as_str(), merged.prepare.as_deref()), ("own", Some("SELECT * FROM both;")));
        assert_eq!(merged.params, [("a".to_owned(), JobParam::Int(2))].into());
        assert_eq!((merged.columns.target.as_deref(), merged.columns.key), (Some("y"), vec!["k".to_owned()]));
        assert_eq!(merged.train, None);
    }
}
