//! Data preview: `sheaf data head` and `sheaf data schema`.
//!
//! Shows the rows or columns of any table that a job can read, or of a job's prepared data or features.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_data_features::preview::{self, FeaturePreview, PreviewError, PreviewSample, StageColumn};
use sheaf_data_formats::database::scope::resolve_extract;
use sheaf_data_shards::inspect::{self, TableInfo};
use sheaf_data_storage::error::DataError;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_model_report::format;
use sheaf_model_report::table::ColumnAlign;
use sheaf_table_spec::{JobParam, TableSpec};

use crate::cli::{PreviewStage, PreviewStageArgs};
use crate::command::inspection_context::{InspectionContext, InspectionError, InspectionReport};
use crate::error::CommandError;
use crate::render::escape::{escape_message, escape_value};
use crate::render::{OutputStyle, table};

/// Default for `--fit-rows`: feature steps are fitted on the training rows among this many prepared rows.
pub(super) const DEFAULT_FIT_ROWS: u64 = 100_000;

/// Maximum size of a JSON file that is checked for being a job file.
const MAX_JOB_FILE_BYTES: usize = 1 << 20;

/// A request for the first rows or for the columns of some data.
#[derive(Serialize, Deserialize)]
pub struct PreviewRequest {
    pub(super) subject: PreviewSubject,
    /// The number of rows to return, or `None` to describe the columns.
    pub(super) row_count: Option<u32>,
    /// The value of `now()`, in nanoseconds since the Unix epoch.
    pub(super) now_ns: i64,
}

/// The data that a preview shows.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PreviewSubject {
    /// A table, and the path under which the user knows it. An upload changes the table's own path.
    Table {
        table: Box<TableSpec>,
        display_path: String,
        /// The values of the parameters in the query of a database table.
        #[serde(default)]
        params: BTreeMap<String, JobParam>,
    },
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

    /// Returns the number of rows that the preview needs of a database table, unless it needs all.
    pub fn database_row_limit(&self) -> Option<u64> {
        match (&self.subject, self.row_count) {
            (PreviewSubject::Table { .. }, Some(count)) => Some(u64::from(count)),
            (PreviewSubject::Table { .. } | PreviewSubject::Prepared(_), None) => Some(0),
            _ => None,
        }
    }

    /// Computes the preview.
    pub async fn run(mut self, context: &InspectionContext<'_>) -> Result<InspectionReport, InspectionError> {
        let (execution, runner, mut report) = (&context.execution, context.create_query_runner(), InspectionReport::default());
        if let PreviewSubject::Table { table, params, .. } = &mut self.subject {
            let extract = resolve_extract(
                execution.extracts.as_deref(),
                execution.inference(),
                table,
                /* scan */ None,
                params,
                self.now_ns,
            )
            .await?;
            if let Some(extract) = extract {
                **table = extract;
                report.notes.extend(self.row_count.is_none().then(|| "the rows of a database table are not counted".to_owned()));
            }
        }
        match (self.subject, self.row_count) {
            (PreviewSubject::Table { table, .. }, Some(count)) => {
                let head = inspect::preview_table(&execution.stores, &table, count as usize).await?;
                if !head.unreadable.is_empty() {
                    let names: Vec<_> = head.unreadable.iter().map(|c| format!("{} ({})", c.name, c.data_type)).collect();
                    report.notes.push(format!("omitted columns with unsupported types: {}", escape_value(&names.join(", "))));
                }
                report.rows = Some(head.rows);
            }
            (PreviewSubject::Table { table, display_path, .. }, None) => {
                let info = inspect::inspect_table(&execution.stores, &table).await?;
                report.text = escape_message(&render_table_info(&display_path, &info, &context.style)).into_owned();
                report.json = json!(info);
                report.json["path"] = display_path.into();
                report.warnings = info.warnings;
            }
            (PreviewSubject::Prepared(job), Some(count)) => {
                let job = job.expand_sql().map_err(DataError::from)?;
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
pub(super) fn requested_stage(stage_args: &PreviewStageArgs) -> Result<Option<PreviewStage>, CommandError> {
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

#[cfg(test)]
mod tests {
    use sheaf_data_shards::inspect::ColumnInfo;
    use sheaf_table_spec::TableFormat as FileFormat;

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
