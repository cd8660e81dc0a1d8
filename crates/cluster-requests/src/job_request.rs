//! Job requests, which a client submits as JSON: a job to run, or a batch prediction with an existing model.
//!
//! This module also derives the jobs that a `predict` section implies, so that planning and
//! execution agree on them. Names such as `prepare` (the SQL query that produces a job's rows), `predict` and `monitor`
//! are sections of the job file.

use serde::{Deserialize, Serialize};
use sheaf_data_output::OutputTarget;
use sheaf_errors::JobError;
use sheaf_forecast::ExampleSelection;
use sheaf_job_spec::features::python::max_shard_rows;
use sheaf_job_spec::{EvaluateSpec, Job, PredictSection, WriteSpec};
use sheaf_model_registry::models::ModelId;
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::{ColumnRoles, JobParam, LabelUse, TableSpec, WriteMode};

pub use crate::predict_request::PredictRequest;

/// A request that a client submits to the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "both variants hold a job, and few requests exist at a time")]
pub enum JobRequest {
    /// Runs a job file.
    Run {
        /// The job.
        job: Job,
    },
    /// Scores rows with a model.
    Predict(PredictRequest),
}

impl JobRequest {
    /// Fixes `$now` to the time at which the request is accepted. From then on it is an ordinary parameter.
    #[must_use]
    pub fn with_now(mut self, now_ns: i64) -> Self {
        match &mut self {
            JobRequest::Run { job } => pin_now(job, now_ns),
            JobRequest::Predict(predict) => pin_now(&mut predict.job, now_ns),
        }
        self
    }

    /// Returns whether this request is a resubmission of `earlier`.
    ///
    /// Differences that are due only to a newer release, such as newer rules for reading tables, are ignored.
    pub fn is_resubmission_of(&self, earlier: &JobRequest) -> bool {
        let mut normalized = self.clone();
        for (table, previous) in normalized.tables_mut().zip(earlier.clone().tables_mut()) {
            // Requests that use the first version of the reading rules have an explicit delimiter, a comma by default.
            if previous.rules.is_first() && !table.rules.is_first() {
                table.csv.delimiter.get_or_insert(',');
            }
            table.rules = table.rules.min(previous.rules);
            // Older releases stored the view for point-in-time features (`history`) without its specification.
            if table.sql.as_deref().map(sheaf_sql_spec::stored_form::without_history) == previous.sql.as_deref() {
                table.sql.clone_from(&previous.sql);
            }
        }
        // Earlier releases stored an explicit `overwrite` as the default mode.
        for (mode, previous) in normalized.write_modes_mut().into_iter().zip(earlier.clone().write_modes_mut()) {
            if previous.is_default() && *mode == WriteMode::Overwrite {
                *mode = *previous;
            }
        }
        // Models are pinned only after this comparison.
        normalized.job_mut().sql_models.clone_from(&earlier.job().sql_models);
        normalized == *earlier
    }

    /// Returns the write modes of all outputs.
    fn write_modes_mut(&mut self) -> Vec<&mut WriteMode> {
        match self {
            JobRequest::Run { job } => {
                job.predict.iter_mut().map(|section| &mut section.mode).chain([&mut job.write.mode]).collect()
            }
            JobRequest::Predict(predict) => vec![&mut predict.mode],
        }
    }

    /// Returns every table in the request.
    fn tables_mut(&mut self) -> impl Iterator<Item = &mut TableSpec> {
        let job = self.job_mut();
        let predict_tables = job.predict.iter_mut().flat_map(|predict| &mut predict.tables);
        job.tables.iter_mut().chain(predict_tables)
    }

    /// Returns the job that defines the input, for changing it.
    pub fn job_mut(&mut self) -> &mut Job {
        match self {
            JobRequest::Run { job } => job,
            JobRequest::Predict(predict) => &mut predict.job,
        }
    }

    /// Returns the job that defines the input.
    pub fn job(&self) -> &Job {
        match self {
            JobRequest::Run { job } => job,
            JobRequest::Predict(predict) => &predict.job,
        }
    }

    /// Returns the main purpose of the job, by which a listing tells jobs apart.
    pub fn kind(&self) -> &'static str {
        let JobRequest::Run { job } = self else { return "prediction" };
        match &job.model {
            None if job.train.is_some() || job.script.is_some() => "training",
            Some(_) if job.predict.is_some() => "prediction",
            Some(_) if job.monitor.is_some() => "monitoring",
            Some(_) if job.refresh => "data",
            Some(_) if job.evaluate != EvaluateSpec::default() || job.write == WriteSpec::default() => "evaluation",
            _ => "data",
        }
    }
}

/// Sets the parameter `now`, unless the job declares one of its own.
pub fn pin_now(job: &mut Job, now_ns: i64) {
    let timestamp = chrono::DateTime::from_timestamp_nanos(now_ns).to_rfc3339_opts(chrono::SecondsFormat::Nanos, true);
    job.params.entry("now".to_owned()).or_insert(JobParam::Timestamp(timestamp));
}

/// The name of the view of the prepared rows, which `predict.where` filters. No user table can have this name.
pub const PREPARED_VIEW: &str = "prepared";

/// Builds the prediction request for a job's `predict` section.
///
/// The caller must have validated that `where` is a single predicate, because it is inserted into SQL.
pub fn predict_request_for_section(job: &Job, section: &PredictSection, model: ModelId) -> Result<PredictRequest, JobError> {
    let mut input_job = prediction_input_job(job, section)?;
    section.details.query.iter().for_each(|query| query.adapt_scoring_job(&mut input_job));
    Ok(PredictRequest {
        job: input_job,
        monitored_model: job.monitor.as_ref().filter(|_| section.details.query.is_none()).map(|_| model.pinned_reference()),
        model: model.sha256,
        artifact: model.artifact,
        reference: model.reference,
        destination: section.to.clone(),
        mode: section.mode,
        format: section.format,
        partition_by: section.partition_by.clone(),
        options: section.options.clone(),
        passthrough_columns: section.keep.clone(),
        writer: Some(output_owner(job, "predict")),
        details: section.details.clone(),
    })
}

/// Returns the owner of the output of a job's section. Only the same section of a job with the same name may replace
/// it.
pub fn output_owner(job: &Job, section: &str) -> String {
    format!("{section} of job {}", job.name)
}

/// Returns the output `prepared`, `features` or `predict` of a job, if it has that. The target names no run yet.
pub fn section_target(job: &Job, section: &str) -> Option<OutputTarget> {
    let write = &job.write;
    let (location, mode, format, partition_by, mut options) = match section {
        "prepared" => (write.prepared.clone()?, write.mode, write.format, write.partition_by.clone(), write.options.clone()),
        "features" => (write.features.clone()?, write.mode, write.format, Vec::new(), write.options.clone()),
        _ => {
            let PredictSection { to, mode, format, partition_by, options, .. } = job.predict.clone()?;
            (to, mode, format, partition_by, options)
        }
    };
    options.is_statement = job.changes_table();
    let writer = output_owner(job, section);
    let infers_format = section == "predict";
    Some(OutputTarget { location, mode, format, infers_format, partition_by, options, writer, ..Default::default() })
}

/// Returns the job that prepares the rows for a `predict` section.
///
/// It applies the job's views and `prepare` query to the section's tables, and then the section's filter. It has no
/// checks, split or training.
fn prediction_input_job(job: &Job, section: &PredictSection) -> Result<Job, JobError> {
    job.check_holidays_kept(section.tables.iter().map(|table| &table.name))?;
    let mut input_job = prepare_only(job);
    for table in &section.tables {
        let existing = input_job.tables.iter_mut().find(|t| t.name == table.name);
        let existing =
            existing.ok_or_else(|| unknown_table_error(&format!("predict.tables.{}", table.name), &table.name, job))?;
        *existing = existing.replaced_by(table);
    }
    if let Some(from) = &section.from
        && input_job.tables.iter().all(|t| t.name != *from)
    {
        return Err(unknown_table_error("predict.from", from, job));
    }
    if let (Some(input), None) = (&mut input_job.scoring, &section.from) {
        // A training job that names no other tables scores the rows that it has prepared.
        let has_new_rows = job.model.is_some() || !section.tables.is_empty();
        input.labels = if has_new_rows { LabelUse::Optional } else { LabelUse::Required };
        input.passthrough_columns.clone_from(&section.keep);
        if section.filter.is_some() && has_new_rows {
            // The predicate is applied on top of the model's query, so it is never mistaken for a filter on the label.
            input_job.prepare = Some(input.query.clone());
            input.passthrough_columns.extend(job.columns.target.iter().chain(&job.columns.event).cloned());
        }
    }
    // Select from `predict.from` if it is given, otherwise from the job's query, otherwise from its last table.
    let source_table = match (&section.from, &section.filter, input_job.prepare.take()) {
        (Some(from), _, _) => from.clone(),
        (None, Some(_), Some(prepare)) => {
            input_job.tables.push(TableSpec::view(PREPARED_VIEW, prepare));
            PREPARED_VIEW.to_owned()
        }
        (None, None, prepare) => {
            input_job.prepare = prepare;
            return Ok(input_job);
        }
        (None, Some(_), None) => input_job.tables.last().map(|t| t.name.clone()).unwrap_or_default(),
    };
    let filter = section.filter.as_deref().map(SqlQuery::decode);
    let dialect = filter.as_ref().map(SqlQuery::dialect).unwrap_or_default();
    let select_all = format!("SELECT * FROM {}", dialect.quote(&source_table));
    // The predicate gets its own lines, so that a trailing SQL comment cannot hide the closing parenthesis.
    input_job.prepare = Some(match filter {
        Some(predicate) => predicate.enclose(&format!("{select_all} WHERE (\n"), "\n)").encode(),
        None => select_all,
    });
    if let (Some(input), Some(_), Some(query)) = (&mut input_job.scoring, &section.from, &input_job.prepare) {
        // The job chose these rows explicitly with `predict.from`, so none of the query's filters may be dropped.
        (input.query, input.labels) = (query.clone(), LabelUse::Required);
    }
    Ok(input_job)
}

/// Returns a copy of the job that only prepares rows.
pub fn prepare_only(job: &Job) -> Job {
    // The steps are removed, but pretrained models still need small shards when the rows are scored.
    let embedding_shard_rows = max_shard_rows(job).filter(|_| job.all_steps().any(|step| step.has_pretrained_model()));
    Job {
        shard_rows: job.shard_rows.or(embedding_shard_rows),
        forecast: job.forecast.as_ref().map(|forecast| forecast.selecting(ExampleSelection::Future)),
        model: None,
        checks: Vec::new(),
        split: None,
        features: Vec::new(),
        train: None,
        tune: None,
        evaluate: EvaluateSpec::default(),
        publish: None,
        predict: None,
        write: WriteSpec::default(),
        // Each row is scored independently, so rows need not be grouped by ranking query.
        columns: ColumnRoles { query: None, ..job.columns.clone() },
        ..job.clone()
    }
}

fn unknown_table_error(path: &str, name: &str, job: &Job) -> JobError {
    let table_names: Vec<&str> = job.tables.iter().map(|t| t.name.as_str()).collect();
    JobError::at(path, format!("unknown table `{name}`")).hint(format!("known tables: {}", table_names.join(", ")))
}

/// Maps an error from planning the input of a `predict` section to its position in the job file.
pub fn locate_predict_error(section: &PredictSection, error: JobError) -> JobError {
    // A path such as `prepare[3:14]` includes a line and column within the value at that path.
    let (base_path, position) = match error.path.rsplit_once('[') {
        Some((base_path, position)) if position.contains(':') => {
            (base_path, position.strip_suffix(']').and_then(|line_and_column| line_and_column.split_once(':')))
        }
        _ => (error.path.as_str(), None),
    };
    let is_in_table = |name: &str| base_path == format!("tables.{name}") || base_path.starts_with(&format!("tables.{name}."));
    // Appends the error's line and column to `path`, less the generated lines that precede the user's SQL.
    let path_with_position = |path: &str, lines_before: usize| {
        let line = |line: &str| line.parse::<usize>().ok()?.checked_sub(lines_before).filter(|line| *line > 0);
        position
            .and_then(|(line_text, column)| Some(format!("{path}[{}:{column}]", line(line_text)?)))
            .unwrap_or_else(|| path.to_owned())
    };
    // The job itself planned successfully, so the error is specific to the tables of `predict`.
    let message = format!("with the tables of `predict`: {}", error.message);
    let (path, message) = match base_path {
        _ if section.tables.iter().any(|t| is_in_table(&t.name)) => (format!("predict.{}", error.path), error.message),
        _ if is_in_table(PREPARED_VIEW) => (path_with_position("prepare", 0), message),
        // `prediction_input_job` puts the predicate on the second line of the query.
        "prepare" if section.filter.is_some() => (path_with_position("predict.where", 1), error.message),
        "prepare" if section.from.is_some() => ("predict.from".to_owned(), error.message),
        _ => (error.path, message),
    };
    JobError { path, message, hint: error.hint, kind: error.kind }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    #[test]
    fn resubmission_is_recognized_across_releases() {
        let parse_request = |text: &str| serde_json::from_str::<JobRequest>(text).unwrap();
        let old = parse_request(
            r#"{"run": {"job": {"version": 1, "name": "j", "tables": [{"name": "rows", "path": "/t.csv",
            "csv": {"delimiter": ",", "header": true, "null": null}}]}}}"#,
        );
        let mut new = old.clone();
        new.tables_mut().for_each(|table| *table = TableSpec::from_path("rows", "/t.csv"));
        assert!(new != old && new.is_resubmission_of(&old) && old.is_resubmission_of(&old));
        new.tables_mut().for_each(|table| table.csv.delimiter = Some(';'));
        assert!(!new.is_resubmission_of(&old));
    }

    /// Returns a job with one table and one view, whose top-level keys are replaced by `overrides`.
    fn job(overrides: serde_json::Value) -> Job {
        let mut text = json!({"version": 1, "name": "j", "tables": [{"name": "rows", "path": "/old", "csv": {"delimiter": ";",
            "header": true, "null": null}}, {"name": "both", "sql": "SELECT * FROM rows"}], "prepare": "SELECT * FROM both;"});
        text.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
        serde_json::from_value(text).unwrap()
    }

    fn section(text: serde_json::Value) -> PredictSection {
        serde_json::from_value(text).unwrap()
    }

    #[test]
    fn predict_section_replaces_tables_and_filters_rows() {
        let plain =
            prediction_input_job(&job(json!({})), &section(json!({"to": "/out", "tables": [{"name": "rows", "path": "/new"}]})))
                .unwrap();
        assert_eq!((plain.tables[0].path.as_str(), plain.tables[0].csv.delimiter), ("/new", Some(';')));
        assert_eq!(plain.prepare.as_deref(), Some("SELECT * FROM both;"));
        let filtered = prediction_input_job(&job(json!({})), &section(json!({"to": "/out", "where": "a > 1 -- why"}))).unwrap();
        assert_eq!(filtered.tables[2], TableSpec::view("prepared", "SELECT * FROM both;"));
        assert_eq!(filtered.prepare.as_deref(), Some("SELECT * FROM \"prepared\" WHERE (\na > 1 -- why\n)"));
        let from =
            prediction_input_job(&job(json!({})), &section(json!({"to": "/out", "from": "both", "where": "a > 1"}))).unwrap();
        assert_eq!(from.prepare.as_deref(), Some("SELECT * FROM \"both\" WHERE (\na > 1\n)"));
        let last =
            prediction_input_job(&job(json!({"prepare": null})), &section(json!({"to": "/out", "where": "a > 1"}))).unwrap();
        assert_eq!(last.prepare, from.prepare);
        for invalid_section in
            [json!({"to": "/out", "from": "nothing"}), json!({"to": "/out", "tables": [{"name": "row", "path": "/x"}]})]
        {
            assert!(
                prediction_input_job(&job(json!({})), &section(invalid_section))
                    .unwrap_err()
                    .message
                    .starts_with("unknown table")
            );
        }
    }

    #[test]
    fn errors_point_into_the_section() {
        let filtered = section(json!({"to": "/out", "where": "a", "tables": [{"name": "rows", "path": "/new"}]}));
        let error = |path: &str| locate_predict_error(&filtered, JobError::at(path, "wrong"));
        let error_path = |path: &str| error(path).path;
        assert_eq!(error("tables.both.sql").message, "with the tables of `predict`: wrong");
        assert_eq!(error_path("tables.rows"), "predict.tables.rows");
        assert_eq!(error_path("tables.rows.csv"), "predict.tables.rows.csv");
        assert_eq!(error_path("tables.both.sql"), "tables.both.sql");
        assert_eq!((error_path("tables.prepared.sql").as_str(), error_path("prepare").as_str()), ("prepare", "predict.where"));
        // Positions in the generated query are one line later than in the predicate.
        assert_eq!(
            (error_path("tables.prepared.sql[2:5]").as_str(), error_path("prepare[3:14]").as_str()),
            ("prepare[2:5]", "predict.where[2:14]")
        );
        assert_eq!(
            (error_path("prepare[1:15]").as_str(), error_path("tables.both.sql[1:2]").as_str()),
            ("predict.where", "tables.both.sql[1:2]")
        );
    }
}
