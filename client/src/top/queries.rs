//! SQL queries in `sheaf top`.
//!
//! Each ad-hoc query is a row in the jobs table. The stages of all queries are listed in a separate table below it. For
//! compatibility, the gRPC API and the JSON output call an ad-hoc query a `question`.

use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;

use super::snapshot::ClusterSnapshot;
use super::tables::{pad_or_truncate, stage_line};
use crate::render::queries::{collapse_whitespace, format_elapsed};

/// Returns a title line and the stages of each query, with the selected query first.
///
/// If `max_lines` is too small for every stage, only running stages are included.
pub fn query_pane_lines(
    snapshot: &ClusterSnapshot,
    selected: Option<&str>,
    width: usize,
    max_lines: usize,
) -> Vec<Line<'static>> {
    let show_all_stages = snapshot.query_line_count() <= max_lines;
    let mut rows = snapshot.job_table_rows();
    // `false` sorts before `true`, so the selected query comes first.
    rows.sort_by_key(|row| Some(row.job.as_str()) != selected);
    let mut lines = Vec::new();
    for row in rows {
        let title = match snapshot.find_query(&row.job) {
            Some(query) => {
                format!(
                    "{} by {}, {}: {}",
                    row.job,
                    row.name,
                    format_elapsed(query, snapshot.now_ms),
                    collapse_whitespace(&query.sql)
                )
            }
            None if row.stages.is_empty() => continue,
            None => format!("{} prepare query of {}", row.job, row.name),
        };
        lines.push(Line::styled(
            pad_or_truncate(&title, width, /* right_aligned */ false),
            Style::new().add_modifier(Modifier::BOLD),
        ));
        for stage in row.stages.iter().filter(|stage| show_all_stages || stage.state == "running") {
            let color = if stage.state == "running" { Color::Reset } else { Color::Gray };
            lines.push(Line::styled(stage_line(stage, width), Style::new().fg(color)));
        }
    }
    lines
}
