//! Data preview: `sheaf data head` and `sheaf data schema`.
//!
//! Shows the rows or columns of any table that a job can read, or of a job's prepared data or features.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_dataflow::preview::{self, FeaturePreview, PreviewError, PreviewSample, StageColumn};
use sheaf_dataset::inspect::{self, TableInfo};
use sheaf_errors::{ExecutionError, ExitReason, JobError};
use sheaf_job::Job;
use sheaf_report::format;
use sheaf_report::table::ColumnAlign;
use sheaf_requests::job_request::pin_now;
use sheaf_storage::error::DataError;
use sheaf_storage::stores::is_remote;
use sheaf_table_spec::{CsvOptions, TableFormat as FileFormat, TableSpec};

use super::inspection::{InspectionContext, InspectionError, InspectionReport, InspectionRequest};
use super::python::{CodeSnapshot, pin_job};
use super::result_writer::{ResultSummary, ResultWriter};
use super::scoring_input::implicit_root;
use super::setup::{self, LoadedJobFile};
use crate::cli::{DataSchemaArgs, HeadArgs, JobFileArgs, PreviewArgs, PreviewStage, PreviewStageArgs, TargetArgs};
use crate::error::CommandError;
use crate::render::escape::{escape_message, escape_value};
use crate::render::{OutputStyle, table};

/// Default for `--fit-rows`: feature steps are fitted on the training rows among this many prepared rows.
const DEFAULT_FIT_ROWS: u64 = 100_000;

/// Maximum size of a JSON file that is checked for being a job file.
const MAX_JOB_FILE_BYTES: usize = 1 << 20;

/// Shows the first rows.
pub async fn head(args: HeadArgs) -> Result<ExitReason, CommandError> {
    let start = std::time::Instant::now();
    let mut writer = ResultWriter::new(args.output, None)?.with_csv_safe(args.csv_safe)?;
    let data = PreviewData::open(&args.preview)?;
    let mut report = data.inspect(&args.preview, &args.after, Some(args.rows), &args.command_target).await?;
    let mut rows = report.rows.take().ok_or_else(|| ExecutionError::internal("the preview has no rows"))?;
    writer.start(&rows.schema)?;
    let mut count = 0;
    while let Some(batch) = rows.next().await.map_err(|error| data.report_error(error))? {
        count += batch.num_rows() as u64;
        writer.add(&batch)?;
    }
    report.print_messages();
    writer.finish(&ResultSummary { rows: count, truncated: false, seconds: start.elapsed().as_secs_f64() })?;
    Ok(ExitReason::Success)
}

/// Shows the columns and their types.
pub async fn schema(args: DataSchemaArgs) -> Result<ExitReason, CommandError> {
    let data = PreviewData::open(&args.preview)?;
    data.inspect(&args.preview, &args.after, None, &args.command_target).await?.print(args.output)
}

/// A request for the first rows or for the columns of some data.
#[derive(Serialize, Deserialize)]
pub struct PreviewRequest {
    subject: PreviewSubject,
    /// The number of rows to return, or `None` to describe the columns.
    row_count: Option<u32>,
    /// The value of `now()`, in nanoseconds since the Unix epoch.
    now_ns: i64,
}

/// The data that a preview shows.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PreviewSubject {
    /// A table, and the path under which the user knows it. An upload changes the table's own path.
    Table { table: Box<TableSpec>, display_path: String },
    /// The result of a job's `prepare` query.
    Prepared(Box<Job>),
    /// A job's feature matrix, with the steps fitted on the first `fit_rows` prepared rows, or on all.
    Features { job: Box<Job>, fit_rows: Option<u64> },
}

impl PreviewRequest {
    /// Returns the tables that the preview reads.
    pub fn tables_mut(&mut self) -> &mut [TableSpec] {
        match &mut self.subject {
            PreviewSubject::Table { table, .. } => std::slice::from_mut(table),
            PreviewSubject::Prepared(job) | PreviewSubject::Features { job, .. } => &mut job.tables,
        }
    }

    /// Returns the job whose rows are previewed, if any.
    pub fn job(&self) -> Option<&Job> {
        match &self.subject {
            PreviewSubject::Table { .. } => None,
            PreviewSubject::Prepared(job) | PreviewSubject::Features { job, .. } => Some(job),
        }
    }

    /// Returns the same job for changing it.
    pub fn job_mut(&mut self) -> Option<&mut Job> {
        match &mut self.subject {
            PreviewSubject::Table { .. } => None,
            PreviewSubject::Prepared(job) | PreviewSubject::Features { job, .. } => Some(job),
        }
    }

    /// Computes the preview.
    pub async fn run(self, context: &InspectionContext<'_>) -> Result<InspectionReport, InspectionError> {
        let (execution, runner, mut report) = (&context.execution, context.create_query_runner(), InspectionReport::default());
        match (self.subject, self.row_count) {
            (PreviewSubject::Table { table, .. }, Some(count)) => {
                let head = inspect::preview_table(&execution.stores, &table, count as usize).await?;
                if !head.unreadable.is_empty() {
                    let names: Vec<_> = head.unreadable.iter().map(|c| format!("{} ({})", c.name, c.data_type)).collect();
                    report.notes.push(format!("omitted columns with unsupported types: {}", escape_value(&names.join(", "))));
                }
                report.rows = Some(head.rows);
            }
            (PreviewSubject::Table { table, display_path }, None) => {
                let info = inspect::inspect_table(&execution.stores, &table).await?;
                report.text = escape_message(&render_table_info(&display_path, &info, &context.style)).into_owned();
                report.json = json!(info);
                report.json["path"] = display_path.into();
                report.warnings = info.warnings;
            }
            (PreviewSubject::Prepared(job), Some(count)) => {
                let job = job.expand_model_calls().map_err(DataError::from)?;
                report.rows = Some(runner.prepared_rows(job.sql(), self.now_ns, Some(u64::from(count))).await?);
            }
            (PreviewSubject::Prepared(job), None) => {
                let columns = preview::prepared_columns(execution, &job, self.now_ns).await?;
                (report.json, report.text) = (json!({"columns": columns}), render_stage_columns(&columns, &context.style));
            }
            (PreviewSubject::Features { job, fit_rows }, count) => {
                let preview = FeaturePreview::fit(&runner, execution, &job, self.now_ns, fit_rows).await?;
                match count {
                    Some(count) => report.rows = Some(preview.head(count as usize)?),
                    None => {
                        report.json =
                            json!({"columns": preview.columns, "fitted_over": preview.sample, "warnings": preview.warnings});
                        report.text = render_stage_columns(&preview.columns, &context.style);
                    }
                }
                (report.notes, report.warnings) = (vec![fit_summary(&preview.sample)], preview.warnings);
            }
        }
        report.warnings.extend(report.rows.iter_mut().flat_map(|rows| rows.warnings.drain(..)));
        Ok(report)
    }
}

impl From<PreviewError> for InspectionError {
    fn from(error: PreviewError) -> Self {
        match error {
            PreviewError::Job(errors) => ExecutionError::job(errors).into(),
            PreviewError::Data(error) => error.into(),
        }
    }
}

fn render_stage_columns(columns: &[StageColumn], style: &OutputStyle) -> String {
    let has_encodings = columns.iter().any(|column| !column.encoding.is_empty());
    let mut headers = vec![("column", ColumnAlign::NoWrap), ("type", ColumnAlign::Left), ("role", ColumnAlign::Left)];
    headers.extend(has_encodings.then_some(("encoding", ColumnAlign::Left)));
    let line = |column: &StageColumn| {
        let mut line = vec![column.name.clone(), column.type_name.clone(), column.role.clone()];
        line.extend(has_encodings.then(|| column.encoding.clone()));
        line
    };
    table(style, &headers, &columns.iter().map(line).collect::<Vec<_>>())
}

/// Returns the requested stage, after checking that `--fit-rows` applies to it.
fn requested_stage(stage_args: &PreviewStageArgs) -> Result<Option<PreviewStage>, CommandError> {
    match (stage_args.stage, stage_args.fit_rows) {
        (Some(PreviewStage::Features), _) | (_, None) => Ok(stage_args.stage),
        (_, Some(_)) => Err(CommandError::usage("--fit-rows can only be used with --after features")),
    }
}

/// Describes the rows on which the feature steps were fitted.
fn fit_summary(sample: &PreviewSample) -> String {
    let rows = format::count(sample.rows);
    match (sample.training_rows, sample.has_more_rows) {
        (None, _) => "no feature step needed fitting".to_owned(),
        (Some(training), false) => format!("steps fitted on all {} training rows", format::count(training)),
        (Some(training), true) => format!(
            "steps fitted on the {} training rows among the first {rows} prepared rows (--fit-rows); the job uses all rows",
            format::count(training)
        ),
    }
}

/// Renders a table's format and size, followed by one line per column.
fn render_table_info(path: &str, info: &TableInfo, style: &OutputStyle) -> String {
    let type_label = info.format.title();
    let pluralize = |n: u64, noun: &str| format!("{} {noun}{}", format::count(n), if n == 1 { "" } else { "s" });
    let mut summary_parts =
        vec![type_label.to_owned(), pluralize(info.files as u64, "file"), pluralize(info.rows, "row"), format::bytes(info.bytes)];
    summary_parts.extend(info.row_groups.map(|groups| pluralize(groups as u64, "row group")));
    let headers = [("column", ColumnAlign::NoWrap), ("type", ColumnAlign::Left), ("nulls", ColumnAlign::Right)];
    let line = |column: &inspect::ColumnInfo| {
        let type_label =
            if column.readable { column.data_type.clone() } else { format!("{} (unsupported SQL type)", column.data_type) };
        vec![column.name.clone(), type_label, column.nulls.map_or_else(|| "?".to_owned(), format::count)]
    };
    let lines: Vec<_> = info.columns.iter().map(line).collect();
    format!("{path}\n{}\n\n{}", summary_parts.join(", "), table(style, &headers, &lines))
}

/// The data to preview, with the locations that may be read for it.
struct PreviewData {
    roots: Vec<PathBuf>,
    source: PreviewSource,
}

/// The origin of the previewed data.
enum PreviewSource {
    /// A table given by its path.
    Path(Box<TableSpec>),
    /// A job file.
    Job(Box<LoadedJobFile>),
}

impl PreviewData {
    /// Resolves the path or job file in `args`.
    fn open(args: &PreviewArgs) -> Result<Self, CommandError> {
        let (source, mut roots) = if is_job_file(&args.path) { job_source(args)? } else { path_source(args)? };
        roots.extend(args.roots.allow_root.iter().cloned());
        Ok(Self { roots, source })
    }

    /// Returns the selected table.
    fn table(&self, name: Option<&str>) -> Result<TableSpec, CommandError> {
        let loaded = match &self.source {
            PreviewSource::Path(table) => return Ok(table.as_ref().clone()),
            PreviewSource::Job(loaded) => loaded,
        };
        let tables = &loaded.file.job.tables;
        let names = || tables.iter().map(|table| table.name.as_str()).collect::<Vec<_>>().join(", ");
        let table = match (name, tables.as_slice()) {
            (None, [only_table]) => only_table,
            (None, _) => {
                return Err(CommandError::usage(format!(
                    "the job has several tables; specify --table NAME or --after prepare ({})",
                    names()
                )));
            }
            (Some(name), _) => tables
                .iter()
                .find(|table| table.name == name)
                .ok_or_else(|| CommandError::usage(format!("the job has no table `{name}`; available tables: {}", names())))?,
        };
        if table.sql.is_some() {
            let hint = match table.python {
                Some(_) => "select from it in `prepare`, and preview that with --after prepare".to_owned(),
                None => format!(
                    "query it with sheaf sql \"SELECT * FROM {} LIMIT …\", or preview the tables that it reads",
                    table.name
                ),
            };
            let error =
                JobError::at(format!("tables.{}", table.name), "cannot preview a view because it has no files").hint(hint);
            return Err(self.report_error(ExecutionError::from(error)));
        }
        Ok(table.clone())
    }

    /// Returns the job with `$now` fixed to the given time.
    fn job(&self, now_ns: i64) -> Result<Box<Job>, CommandError> {
        let PreviewSource::Job(loaded) = &self.source else {
            return Err(CommandError::usage("--after can only be used with a job file"));
        };
        let mut job = Box::new(loaded.file.job.clone());
        pin_now(&mut job, now_ns);
        Ok(job)
    }

    /// Previews `row_count` rows of the selected table or stage, or its columns if that is `None`.
    async fn inspect(
        &self,
        args: &PreviewArgs,
        stage_args: &PreviewStageArgs,
        row_count: Option<u32>,
        target: &TargetArgs,
    ) -> Result<InspectionReport, CommandError> {
        let now_ns = setup::now_ns();
        let mut subject = match requested_stage(stage_args)? {
            Some(PreviewStage::Prepare) => PreviewSubject::Prepared(self.job(now_ns)?),
            Some(PreviewStage::Features) => {
                let fit_rows = Some(stage_args.fit_rows.unwrap_or(DEFAULT_FIT_ROWS)).filter(|rows| *rows > 0);
                PreviewSubject::Features { job: self.job(now_ns)?, fit_rows }
            }
            None => {
                let table = self.table(args.table.as_deref())?;
                PreviewSubject::Table { display_path: table.path.clone(), table: Box::new(table) }
            }
        };
        let code = match (&self.source, &mut subject) {
            (PreviewSource::Job(loaded), PreviewSubject::Prepared(job) | PreviewSubject::Features { job, .. }) => {
                pin_job(loaded, job).await?
            }
            _ => CodeSnapshot::default(),
        };
        let request = InspectionRequest::Preview(PreviewRequest { subject, row_count, now_ns });
        request.run_on_target(target, &self.roots, code, &args.python).await.map_err(|error| self.report_error(error))
    }

    /// Converts an error to a command error. For a job file, it prints the location in the file.
    fn report_error(&self, error: impl Into<InspectionError>) -> CommandError {
        match &self.source {
            PreviewSource::Job(loaded) => error.into().report(Some(loaded)),
            PreviewSource::Path(_) => error.into().report(None),
        }
    }
}

/// Returns true if `path` is a job file. A JSON file may also hold data, so it must have a `version` key.
pub(super) fn is_job_file(path: &str) -> bool {
    let read_version = || {
        let text = std::fs::read(path).ok().filter(|text| text.len() <= MAX_JOB_FILE_BYTES)?;
        serde_json::from_slice::<serde_json::Value>(&text).ok()?.get("version").cloned()
    };
    match Path::new(path).extension().and_then(|extension| extension.to_str()) {
        Some("yaml" | "yml") => true,
        // Treat a missing local file as a job file, so that the error calls it one. URLs and globs are data.
        Some("json") => read_version().is_some() || !(path.contains("://") || path.contains('*') || Path::new(path).exists()),
        _ => false,
    }
}

/// Loads the job file at `args.path`. Also returns the locations that may be read, which is the file's directory.
fn job_source(args: &PreviewArgs) -> Result<(PreviewSource, Vec<PathBuf>), CommandError> {
    let has_default_csv_options = args.csv.options() == CsvOptions::default();
    if args.csv.sheet.is_some() {
        return Err(CommandError::usage("--sheet cannot be used with a job file; set `tables.NAME.excel.sheet` instead"));
    }
    if !has_default_csv_options {
        return Err(CommandError::usage(
            "CSV options such as --delimiter cannot be used with a job file; set them under `tables.NAME.csv` instead",
        ));
    }
    let loaded =
        setup::load_job_file(&JobFileArgs { file: PathBuf::from(&args.path), set: args.set.clone(), table: Vec::new() })?;
    let roots = vec![loaded.directory.clone()];
    Ok((PreviewSource::Job(Box::new(loaded)), roots))
}

/// Describes the table at `args.path`. Also returns the locations that must be allowed to read it.
fn path_source(args: &PreviewArgs) -> Result<(PreviewSource, Vec<PathBuf>), CommandError> {
    if args.table.is_some() || !args.set.is_empty() {
        return Err(CommandError::usage("--table and --set can only be used with a job file (.yaml, .yml, .json)"));
    }
    let path = setup::absolute_location(&args.path)?;
    let roots = implicit_root(&path).into_iter().filter(|root| is_remote(&path) || root.is_dir()).collect();
    let mut table = super::sql::table_from_flag(("data".to_owned(), path), &args.csv);
    table.format = args.csv.implies_csv(&table.path).then_some(FileFormat::Csv);
    Ok((PreviewSource::Path(Box::new(table)), roots))
}

#[cfg(test)]
mod tests {
    use sheaf_dataset::inspect::ColumnInfo;

    use super::*;

    #[test]
    fn fit_summary_reports_the_training_rows() {
        let summarize =
            |training_rows, has_more_rows| fit_summary(&PreviewSample { rows: 100_000, training_rows, has_more_rows });
        assert_eq!(summarize(None, true), "no feature step needed fitting");
        assert_eq!(summarize(Some(80_123), false), "steps fitted on all 80,123 training rows");
        let expected_for_sample =
            "steps fitted on the 80,123 training rows among the first 100,000 prepared rows (--fit-rows); the job uses all rows";
        assert_eq!(summarize(Some(80_123), true), expected_for_sample);
    }

    #[test]
    fn renders_table_info() {
        let column = |name: &str, data_type: &str, nulls, readable| ColumnInfo {
            name: name.into(),
            data_type: data_type.into(),
            nulls,
            readable,
        };
        let columns = vec![
            column("id", "int64", Some(0), true),
            column("amount", "float64", Some(12_345), true),
            column("raw", "binary", None, false),
        ];
        let info = TableInfo {
            format: FileFormat::Parquet,
            files: 1,
            rows: 1_000_000,
            bytes: 14_155_776,
            row_groups: Some(8),
            columns,
            warnings: Vec::new(),
        };
        let expected = concat!(
            "/data/t.parquet\n",
            "Parquet, 1 file, 1,000,000 rows, 13.5 MiB, 8 row groups\n",
            "\n",
            " column   type                             nulls\n",
            "-------------------------------------------------\n",
            " id       int64                                0\n",
            " amount   float64                         12,345\n",
            " raw      binary (unsupported SQL type)        ?\n",
        );
        let text = render_table_info("/data/t.parquet", &info, &OutputStyle::plain(80));
        assert_eq!(text, expected, "\n{text}");
    }
}
