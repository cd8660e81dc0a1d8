//! Ad-hoc SQL queries and their stages, rendered as text or as JSON for `sheaf jobs`.
//!
//! The gRPC protocol and the JSON output keep some older names for compatibility: a `question` is an ad-hoc query,
//! `asker` is the authenticated identity that submitted it, and a stage's `does` lists its operators.

use serde_json::{Value, json};
use sheaf_model_report::format;
use sheaf_model_report::table::ColumnAlign;
use sheaf_proto::v1;

use super::escape::escape_message;
use super::{OutputStyle, StatusMark, key_value_list, table};
use crate::render::abbreviation::{elide_middle, format_time_ago};

/// Renders a list of queries.
pub fn query_table(queries: &[v1::QuestionSummary], now_ms: u64, style: &OutputStyle) -> String {
    if queries.is_empty() {
        return "no queries; run one with `sheaf sql`".to_owned();
    }
    let headers = [
        ("query", ColumnAlign::NoWrap),
        ("user", ColumnAlign::Left),
        ("state", ColumnAlign::NoWrap),
        ("progress", ColumnAlign::Left),
        ("time", ColumnAlign::NoWrap),
        ("statement", ColumnAlign::Left),
    ];
    let row = |query: &v1::QuestionSummary| {
        vec![
            query.question.clone(),
            submitter_name(query),
            query.state.clone(),
            elide_middle(&status_summary(query)),
            format_elapsed(query, now_ms),
            elide_middle(&collapse_whitespace(&query.sql)),
        ]
    };
    table(style, &headers, &queries.iter().map(row).collect::<Vec<_>>())
}

/// Renders the details of a query. An error, if any, comes first.
pub fn query_card(query: &v1::QuestionSummary, now_ms: u64, style: &OutputStyle) -> String {
    let failed = !query.error.is_empty();
    let error =
        if failed { format!("{} {}\n\n", style.mark(StatusMark::Fail), escape_message(&query.error)) } else { String::new() };
    let properties = [
        ("state", query.state.clone()),
        ("user", format!("{} from {}", submitter_name(query), query.address)),
        ("started", format_time_ago(query.started_ms, now_ms)),
        ("time", format_elapsed(query, now_ms)),
        ("progress", if failed { String::new() } else { status_summary(query) }),
        ("statement", query.sql.clone()),
    ];
    let properties: Vec<_> =
        properties.into_iter().filter(|(_, text)| !text.is_empty()).map(|(name, text)| (name.to_owned(), text)).collect();
    let title = style.bold(&format!("Query {}", query.question));
    format!("{error}{title}\n{}{}", key_value_list(&properties, style), stage_section(&query.stages, style))
}

/// Renders the table of query stages, or an empty string if there are none.
pub fn stage_section(stages: &[v1::QueryStage], style: &OutputStyle) -> String {
    if stages.is_empty() {
        return String::new();
    }
    let headers = [
        ("stage", ColumnAlign::Right),
        ("state", ColumnAlign::NoWrap),
        ("tasks", ColumnAlign::NoWrap),
        ("rows", ColumnAlign::Right),
        ("rows/task", ColumnAlign::Left),
        ("seconds/task", ColumnAlign::Left),
        ("operators", ColumnAlign::Left),
    ];
    let rows: Vec<Vec<String>> = stages.iter().map(|stage| stage_cells(stage, format::count).into()).collect();
    format!("\n{} (per task: min/median/max)\n{}", style.bold("Query stages"), table(style, &headers, &rows))
}

/// Returns the cells of a stage: number, state, tasks, rows, rows per task, seconds per task, and operators.
///
/// Row counts are formatted with `count`.
pub fn stage_cells(stage: &v1::QueryStage, count: fn(u64) -> String) -> [String; 7] {
    let spread = |spread: Option<v1::Spread>, format_value: fn(u64) -> String| {
        spread.map(|s| [s.min, s.median, s.max].map(format_value).join("/")).unwrap_or_default()
    };
    let if_started = |text: String| if stage.tasks > 0 { text } else { String::new() };
    // Task durations are in seconds, with two decimals below 10 seconds and none above.
    [
        stage.stage.to_string(),
        stage.state.clone(),
        if_started(format!("{}/{}", stage.tasks_done, stage.tasks)),
        if_started(count(stage.rows)),
        spread(stage.task_rows, count),
        spread(stage.task_ms, |ms| format!("{:.*}", if ms < 9_995 { 2 } else { 0 }, ms as f64 / 1e3)),
        stage.does.clone(),
    ]
}

/// Summarizes the progress of the first running stage.
pub fn running_stage_summary(stages: &[v1::QueryStage]) -> Option<String> {
    // Stage numbers have gaps where a repeated stage was removed.
    let (position, current) = (1..).zip(stages).find(|(_, stage)| stage.state == "running")?;
    Some(format!("stage {position} of {}, {} of {} tasks", stages.len(), current.tasks_done, current.tasks))
}

/// Returns the authenticated identity that submitted the query, followed by the self-reported user name if it differs.
pub fn submitter_name(query: &v1::QuestionSummary) -> String {
    match query.user.is_empty() || query.user == query.asker {
        true => query.asker.clone(),
        false => format!("{} ({})", query.asker, query.user),
    }
}

/// Formats how long the query ran, or has been running.
pub fn format_elapsed(query: &v1::QuestionSummary, now_ms: u64) -> String {
    let end = if query.ended_ms > 0 { query.ended_ms } else { now_ms };
    format::seconds(end.saturating_sub(query.started_ms) as f64 / 1e3)
}

/// Collapses the whitespace in a SQL statement so that it fits on one line.
pub fn collapse_whitespace(sql: &str) -> String {
    sql.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Summarizes the status of a query: its row count, its error, the reason it is waiting, or its progress.
fn status_summary(query: &v1::QuestionSummary) -> String {
    let is_computed = query.stages.last().is_some_and(|stage| stage.state == "done");
    match query.rows {
        Some(rows) => format!("{} {}", format::count(rows), if rows == 1 { "row" } else { "rows" }),
        None if query.ended_ms > 0 => query.error.lines().next().unwrap_or_default().to_owned(),
        None if !query.waiting.is_empty() => query.waiting.clone(),
        None if is_computed => "sending rows".to_owned(),
        None => running_stage_summary(&query.stages).unwrap_or_else(|| "planning".to_owned()),
    }
}

/// Converts a query summary to JSON.
pub fn query_json(query: &v1::QuestionSummary) -> Value {
    let text = |text: &str| if text.is_empty() { Value::Null } else { json!(text) };
    json!({
        "query": query.question,
        "question": query.question,
        "asker": query.asker,
        "user": text(&query.user),
        "namespace": text(&query.namespace),
        "address": query.address,
        "sql": query.sql,
        "state": query.state,
        "waiting": text(&query.waiting),
        "started_ms": query.started_ms,
        "ended_ms": (query.ended_ms > 0).then_some(query.ended_ms),
        "rows": query.rows,
        "error": text(&query.error),
        "stages": stages_json(&query.stages),
    })
}

/// Converts query stages to JSON.
pub fn stages_json(stages: &[v1::QueryStage]) -> Value {
    let spread = |s: v1::Spread| json!({"min": s.min, "median": s.median, "max": s.max});
    let stage = |stage: &v1::QueryStage| {
        json!({
            "stage": stage.stage,
            "does": stage.does,
            "state": stage.state,
            "tasks": stage.tasks,
            "tasks_done": stage.tasks_done,
            "tasks_running": stage.tasks_running,
            "rows": stage.rows,
            "seconds": stage.busy_ms as f64 / 1e3,
            "peak_memory_bytes": stage.peak_memory_bytes,
            "scanned_bytes": stage.scanned_bytes,
            "shuffled_bytes": stage.shuffled_bytes,
            "spilled_bytes": stage.spilled_bytes,
            "replicated_bytes": stage.replicated_bytes,
            "task_rows": stage.task_rows.map(spread),
            "task_ms": stage.task_ms.map(spread),
        })
    };
    stages.iter().map(stage).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_the_query_id_under_both_keys() {
        let json = query_json(&v1::QuestionSummary { question: "q1".into(), ..Default::default() });
        assert_eq!((&json["query"], &json["question"]), (&json!("q1"), &json!("q1")));
    }

    #[test]
    fn query_details_show_user_and_task_skew() {
        let (state, spread) = ("running".to_owned(), Some(v1::Spread { min: 10, median: 20, max: 31_000 }));
        let stage =
            v1::QueryStage { stage: 1, state, tasks: 6, tasks_done: 5, task_rows: spread, task_ms: spread, ..Default::default() };
        let mut query =
            v1::QuestionSummary { asker: "local".into(), user: "ada".into(), stages: vec![stage], ..Default::default() };
        let card = query_card(&query, 4_000, &OutputStyle::plain(120));
        for part in ["local (ada)", "4.0 s", "stage 1 of 1, 5 of 6 tasks", "10/20/31,000", "0.01/0.02/31"] {
            assert!(card.contains(part), "{part} is not in\n{card}");
        }
        query.stages[0].state = "done".into();
        assert_eq!(status_summary(&query), "sending rows");
        query.stages.clear();
        assert_eq!(status_summary(&query), "planning");
    }
}
