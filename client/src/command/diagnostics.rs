//! Structured diagnostics: with `SHEAF_DIAGNOSTICS=json`, a line of JSON follows a command's error and each warning, and
//! replaces each status line.

use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;
use sheaf_data_shards::query::JOB_PATH;
use sheaf_errors::{ErrorCode, JobError};

use crate::error::CommandError;
use crate::render::escape::escape_message;
use crate::source_map::SourceMap;

/// The source map of the running command. Like standard error, to which it applies, it belongs to the process.
static SOURCE_MAP: Mutex<Option<Arc<SourceMap>>> = Mutex::new(None);

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum DiagnosticEvent {
    Error { code: Option<ErrorCode>, condition: Option<String>, reason: String },
    Warning { topic: WarningTopic, message: String },
    Status { message: String, path: Option<String> },
}

/// What a warning is about.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum WarningTopic {
    /// The statement of `sheaf sql`.
    Statement,
    /// A job's `prepare` query, or a view.
    JobSql,
    /// The files of a table.
    Table,
    Other,
}

/// Sets the source map for the command that starts.
pub fn set_source_map(map: Option<SourceMap>) {
    *SOURCE_MAP.lock().unwrap_or_else(PoisonError::into_inner) = map.map(Arc::new);
}

/// Returns the source map of the running command, which may be empty.
pub fn source_map() -> Arc<SourceMap> {
    SOURCE_MAP.lock().unwrap_or_else(PoisonError::into_inner).clone().unwrap_or_default()
}

/// Returns a message with the user's names, and with control characters escaped.
pub fn format_message(message: &str) -> String {
    escape_message(&source_map().restore_names(message)).into_owned()
}

/// Reports the code of an error, and its message without positions in the job file or the SQL.
pub fn report_error(error: &CommandError) {
    let describe = |problem: &JobError| JobError { path: String::new(), ..problem.clone() }.to_string();
    let problems: Vec<String> = error.problems.iter().map(describe).collect();
    let text = if problems.is_empty() { error.message.clone() } else { problems.join("\n") };
    let text = text.strip_prefix("query: ").filter(|_| source_map().is_frame).unwrap_or(text.as_str());
    // The message of an error with a code can start with the user's text.
    let (condition, reason) = split_condition(text).filter(|_| error.code.is_none()).unzip();
    let reason = format_message(reason.unwrap_or(text));
    emit(&DiagnosticEvent::Error { code: error.code, condition: condition.map(str::to_owned), reason });
}

/// Splits a message that has Spark's form `[CONDITION] text`.
fn split_condition(message: &str) -> Option<(&str, &str)> {
    let parts = message.strip_prefix('[')?.split_once("] ");
    parts.filter(|(name, _)| name.chars().all(|character| matches!(character, 'A'..='Z' | '_' | '.')))
}

/// Reports a warning, which starts with its key in the job if it has one.
pub fn report_warning(warning: &str) {
    let (key, text) = warning.split_once(": ").unwrap_or_default();
    let segments: Vec<&str> = key.split('.').collect();
    let (topic, message) = match segments.as_slice() {
        [JOB_PATH] => (WarningTopic::Statement, text),
        ["prepare"] | ["tables", _, .., "sql"] => (WarningTopic::JobSql, warning),
        ["tables", ..] => (WarningTopic::Table, warning),
        _ => (WarningTopic::Other, warning),
    };
    emit(&DiagnosticEvent::Warning { topic, message: format_message(message) });
}

/// Prints a line that confirms a submission, or the upload of `path`.
pub fn print_status(message: String, path: Option<&str>) {
    match is_enabled() {
        true => emit(&DiagnosticEvent::Status { message, path: path.map(str::to_owned) }),
        false => eprintln!("{message}"),
    }
}

fn is_enabled() -> bool {
    std::env::var("SHEAF_DIAGNOSTICS").is_ok_and(|format| format == "json")
}

fn emit(event: &DiagnosticEvent) {
    if is_enabled() {
        eprintln!("{}", serde_json::json!(event));
    }
}
