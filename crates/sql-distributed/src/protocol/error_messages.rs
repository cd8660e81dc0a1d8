//! Error messages of distributed queries, without the wrappers that Arrow, DataFusion and Ballista add.
//!
//! These functions only shorten text. The cause of a failure is decided from types, in [`super::task_failure`].

use arrow::error::ArrowError;
use datafusion::common::DataFusionError;
use sheaf_errors::format_error_chain;

/// Returns the message of the innermost error.
pub(super) fn describe_root(error: &DataFusionError) -> String {
    use ArrowError as A;
    use DataFusionError as D;
    match error.find_root() {
        D::Execution(text) | D::Plan(text) | D::NotImplemented(text) | D::ResourcesExhausted(text) => text.clone(),
        D::Internal(text) => strip_serialized_plan(text).to_owned(),
        D::External(cause) => format_error_chain(cause.as_ref()),
        D::ArrowError(cause, _) => match cause.as_ref() {
            A::CastError(text) | A::ComputeError(text) | A::ParseError(text) | A::InvalidArgumentError(text) => text.clone(),
            A::ArithmeticOverflow(text) => text.clone(),
            A::ExternalError(cause) => format_error_chain(cause.as_ref()),
            other => other.to_string(),
        },
        other => other.strip_backtrace(),
    }
}

/// Returns the message of a failure that Ballista met outside the execution of a task, such as a plan that it cannot encode
/// or decode.
pub(super) fn describe_ballista_failure(text: &str) -> String {
    let text = strip_error_prefixes(strip_serialized_plan(text.trim()));

    // An executor's error is in `Debug` form, as in `DataFusionError(Internal("…"))`.
    let quoted = text.split_once("DataFusionError(").and_then(|(_, debug)| debug.split_once('"')?.1.rsplit_once('"'));
    quoted.map(|(message, _)| unescape(message)).unwrap_or(text)
}

/// Reverses the escaping of a string in `Debug` form.
pub(super) fn unescape(escaped: &str) -> String {
    let mut message = String::with_capacity(escaped.len());
    let mut is_escaped = false;
    for c in escaped.chars() {
        match (is_escaped, c) {
            (false, '\\') => {
                is_escaped = true;
                continue;
            }
            (true, 'n') => message.push('\n'),
            (true, 't') => message.push('\t'),
            _ => message.push(c),
        }
        is_escaped = false;
    }
    message
}

/// Extracts the cause from a plan serialization error, dropping the printed plan. Other strings are returned unchanged.
fn strip_serialized_plan(text: &str) -> &str {
    let Some((_, cause)) = text.split_once("extension codec failed with [") else { return text };
    cause.split_once("]. Plan: ").map_or(cause, |(cause, _)| cause)
}

/// Removes the prefixes that Ballista, DataFusion and Arrow add to an error message.
pub(super) fn strip_error_prefixes(text: &str) -> String {
    let prefixes = ["Job failed due to stage ", "DataFusion error: ", "Execution error: ", "Arrow error: ", "External error: "];
    let mut rest = text;
    loop {
        let stripped = prefixes.iter().find_map(|prefix| rest.strip_prefix(prefix).map(|rest| (*prefix, rest)));
        rest = match stripped {
            // This prefix continues with the stage number and "failed: ".
            Some(("Job failed due to stage ", suffix)) => suffix.split_once("failed: ").map_or(suffix, |(_, reason)| reason),
            Some((_, suffix)) => suffix,
            None => return rest.trim().trim_end_matches('.').to_owned(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_of_ballista_lose_their_wrappers() {
        let encoding =
            "Internal error: Unsupported plan and extension codec failed with [Execution error: no]. Plan: X { a: [1] }.";
        assert_eq!(describe_ballista_failure(encoding), "no");
        let decoding = r#"Job failed due to stage 2 failed: Task failed: DataFusionError(Execution("bad \"a\""))"#;
        assert_eq!(describe_ballista_failure(decoding), "bad \"a\"");
    }
}
