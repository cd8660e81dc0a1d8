//! Input data for scoring.
//!
//! Replaces the tables of a model's job with new data, and applies the model's `prepare` SQL in this process. Used by
//! `sheaf predict`, `sheaf monitor` and `sheaf models compare`.

use std::path::{Path, PathBuf};

use sheaf_cluster_requests::job_request::prepare_only;
use sheaf_data_features::plan::forecast_calendar::read_survey;
use sheaf_data_features::plan::local_prepare::prepare_locally;
use sheaf_data_features::script::folder::FolderArtifact;
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_data_storage::stores::is_remote;
use sheaf_errors::{ExecutionError, ExitReason};
use sheaf_forecast::SurveyPurpose;
use sheaf_job_spec::Job;
use sheaf_model_registry::models::ModelRecord;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_table_spec::{CONNECTION_SCHEME, JobParam, TableFormat, TableSpec};

use super::setup;
use crate::error::CommandError;

/// The command-line flags that specify the data to score.
pub struct ScoringDataFlags<'a> {
    /// `--table`: replacements for the model's input tables.
    pub table: &'a [(String, String)],
    /// `--input`: data that is already prepared.
    pub input: Option<&'a str>,
    /// `--set`: overrides for job parameters.
    pub set: &'a [(String, String)],
}

impl ScoringDataFlags<'_> {
    /// Returns the record that reads the model's carried tables if the flags give only its request table. Otherwise the result
    /// carries none, and reads all tables as any model does.
    pub fn choose_tables(&self, record: ModelRecord) -> Result<ModelRecord, CommandError> {
        if !matches!(self.table, [(name, _)] if Some(name.as_str()) == record.job.request_table()) {
            return Ok(ModelRecord { carried: None, ..record });
        }
        record.check_carried_tables().map_err(ExecutionError::from)?;
        let Some(carrier) = record.with_carried_tables().map_err(ExecutionError::from)? else { return Ok(record) };
        let is_evaluated = |view: &&TableSpec| carrier.job.tables.iter().any(|own| own.name == view.name && own.sql.is_some());
        for view in record.job.tables.iter().filter(|view| !is_evaluated(view)) {
            let texts = view.sql.iter().flat_map(|sql| sql.split('$').skip(1));
            let mut params = texts.filter_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '_').next());
            if let Some(name) = params.find(|param| self.set.iter().any(|(name, _)| name == param)) {
                let problem = format!("--set {name}: the model carries the result of `{}`, which uses this parameter", view.name);
                return Err(CommandError::usage(format!("{problem}; give the other tables too, with --table")));
            }
        }
        Ok(carrier)
    }

    /// Returns the model's job with its tables replaced and without checks, splits or training, and the locations that
    /// it may read.
    pub fn scoring_job(&self, record: &ModelRecord) -> Result<(Job, Vec<PathBuf>), CommandError> {
        if record.job.script.is_some() {
            return Err(FolderArtifact::scoring_error().into());
        }
        let mut job = prepare_only(&record.job_with_inferred_tables());
        // `$now` is the time of scoring, not the time of training.
        job.params.remove("now");
        let mut roots = vec![
            std::env::current_dir()
                .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to determine the current directory: {e}")))?,
        ];
        if let Some(input) = self.input {
            let path = setup::absolute_location(input)?;
            roots.extend(implicit_root(&path));
            job.prepare = None;
            let mut table = TableSpec { rules: record.read_rules(), ..TableSpec::from_path("prepared", path) };
            // Without SQL, a prepared workbook has the layout of the one that the model was trained on.
            if let ([trained], None) = (job.tables.as_slice(), &record.job.prepare)
                && TableFormat::from_file_name(&table.path) == Some(TableFormat::Excel)
            {
                table.excel = trained.excel.clone();
            }
            job.tables = vec![table];
        }
        job.check_holidays_kept(self.table.iter().map(|(name, _)| name)).map_err(ExecutionError::from)?;
        job.remove_holiday_tables();
        roots.extend(replace_tables(&mut job, self.table)?);
        if self.input.is_none() && self.table.is_empty() && job.tables.iter().all(|table| table.connection.is_none()) {
            return Err(CommandError::usage(format!(
                "no data to score: specify --table NAME=PATH (the model's tables are {}), or --input PATH for data that \
                 is already prepared",
                job.tables.iter().map(|t| t.name.as_str()).collect::<Vec<_>>().join(", ")
            )));
        }
        let model_calls = job.list_model_calls().map_err(ExecutionError::from)?;
        for (name, value) in self.set {
            let Some(param) = job.params.get_mut(name) else {
                let param_names: Vec<&str> = record.job.params.keys().map(String::as_str).collect();
                return Err(CommandError::usage(format!(
                    "the model has no parameter `{name}`; available parameters: {}",
                    param_names.join(", ")
                )));
            };
            *param = parse_as_same_type(param, value).map_err(|e| CommandError::usage(format!("--set {name}: {e}")))?;
            if job.list_model_calls().map_err(ExecutionError::from)? != model_calls {
                return Err(CommandError::usage(format!(
                    "--set {name}: this parameter names a model that the SQL calls, which was pinned in training\n  \
                     hint: to call another model, train again with this --set"
                )));
            }
        }
        Ok((job, roots))
    }
}

/// Replaces the paths of a job's tables, and returns the locations that must be allowed to read them.
pub fn replace_tables(job: &mut Job, tables: &[(String, String)]) -> Result<Vec<PathBuf>, CommandError> {
    let mut roots = Vec::new();
    for (name, path) in setup::absolute_tables(tables)? {
        roots.extend(implicit_root(&path));
        let table_names: Vec<String> = job.tables.iter().map(|t| t.name.clone()).collect();
        let replacement = TableSpec::from_flag(&name, path);
        let name = &replacement.name;
        let table = job.tables.iter_mut().find(|t| t.name == *name);
        let table = table.ok_or_else(|| {
            CommandError::usage(format!("the model has no table `{name}`; its tables are {}", table_names.join(", ")))
        })?;
        *table = table.replaced_by(&replacement);
    }
    Ok(roots)
}

/// If the job is a forecast, returns warnings about the series that are skipped or do not fit its calendar.
pub async fn check_series(
    job: &Job,
    execution: &ExecutionContext,
    scratch: &Path,
    now_ns: i64,
) -> Result<Vec<String>, CommandError> {
    let Some((settings, survey_job)) = job.survey_settings().zip(job.survey_job(&SurveyPurpose::Check)) else {
        return Ok(Vec::new());
    };
    let planned = sheaf_data_features::plan::plan(&survey_job, execution, now_ns).await?;
    let dataset = prepare_locally(&planned, execution, &scratch.join("survey").to_string_lossy()).await?;
    Ok(read_survey(dataset, &execution.stores).await?.list_warnings(settings).map_err(ExecutionError::from)?)
}

/// Parses `text` as a value of the same type as `current`.
fn parse_as_same_type(current: &JobParam, text: &str) -> Result<JobParam, String> {
    let mismatch = |expected: &str| format!("expected {expected}, got `{text}`");
    Ok(match current {
        JobParam::Bool(_) => JobParam::Bool(text.parse().map_err(|_| mismatch("true or false"))?),
        JobParam::Int(_) => JobParam::Int(text.parse().map_err(|_| mismatch("an integer"))?),
        JobParam::Float(_) => JobParam::Float(text.parse().map_err(|_| mismatch("a number"))?),
        JobParam::Date(_) => JobParam::Date(text.to_owned()),
        JobParam::Timestamp(_) => JobParam::Timestamp(text.to_owned()),
        JobParam::Text(_) => JobParam::Text(text.to_owned()),
    })
}

/// Returns the locations to allow for the paths of `--table`. A missing one is reported when its table is opened.
pub fn table_roots(tables: &[(String, String)]) -> Result<Vec<PathBuf>, CommandError> {
    let existing_root = |(_, path): &(String, String)| implicit_root(path).filter(|root| is_remote(path) || root.is_dir());
    Ok(setup::absolute_tables(tables)?.iter().filter_map(existing_root).collect())
}

/// Returns the directory or object store prefix to allow for a path. A path that the user gave on the command line is
/// allowed implicitly.
pub fn implicit_root(path: &str) -> Option<PathBuf> {
    if path.starts_with(CONNECTION_SCHEME) || path.starts_with(sheaf_job_spec::catalog::TABLE_SCHEME) {
        return None;
    }
    let path = sheaf_data_formats::lake::iceberg::find_table_directory(path).unwrap_or(path);
    // For a glob, only the part before the first wildcard determines the root.
    let literal_prefix = path.split(['*', '?', '[']).next().unwrap_or(path);
    if is_remote(path) {
        let prefix = if literal_prefix.len() == path.len() {
            literal_prefix
        } else {
            literal_prefix.rsplit_once('/').map_or(literal_prefix, |(directory, _)| directory)
        };
        return Some(PathBuf::from(prefix));
    }
    let path = Path::new(literal_prefix.strip_prefix("file://").unwrap_or(literal_prefix));
    if path.is_dir() { Some(path.to_owned()) } else { path.parent().map(Path::to_owned) }
}

/// Builds the prepared dataset of a plan in this process, and fails if it has no rows. Rows are materialized in `scratch` if
/// necessary.
pub async fn prepare_dataset(plan: &DatasetPlan, execution: &ExecutionContext, scratch: &Path) -> Result<Dataset, CommandError> {
    let dataset = prepare_locally(plan, execution, &scratch.to_string_lossy()).await?;
    dataset.check_rows()?;
    Ok(dataset)
}
