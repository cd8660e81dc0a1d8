//! Row formatting for the tables of `sheaf top`. Columns are hidden in a fixed order as the terminal narrows.

use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};
use sheaf_model_report::format;
use sheaf_proto::v1;

use super::screen::ScreenState;
use super::snapshot::{ActivityTimes, JobRow, LogRow, WorkerRow};
use crate::render::queries::stage_cells;
use crate::render::{OutputStyle, plot};

/// The legend of the workers' activity bars.
pub const LEGEND: &str = "▒ read  █ compute  ▓ merge  ░ wait";

/// The symbol and color of each activity, in the order of [`ActivityTimes::to_array`].
const ACTIVITY_STYLES: [(&str, Color); 4] =
    [("▒", Color::Yellow), ("█", Color::Green), ("▓", Color::Cyan), ("░", Color::DarkGray)];

/// The layout of a table column.
struct ColumnLayout {
    heading: &'static str,
    /// The width in characters. A column of width 0 takes the remaining space.
    width: usize,
    right_aligned: bool,
    /// The column is hidden in tables that are narrower than this.
    min_table_width: usize,
}

/// Creates a column layout from its heading, width, right alignment and minimum table width.
const fn column(heading: &'static str, width: usize, right_aligned: bool, min_table_width: usize) -> ColumnLayout {
    ColumnLayout { heading, width, right_aligned, min_table_width }
}

/// The columns of the jobs table. The arguments are the heading, the width, whether the column is right-aligned, and
/// the minimum table width at which it is shown.
const JOB_COLUMNS: [ColumnLayout; 10] = [
    column("job", 10, false, 100),
    column("name", 14, false, 0),
    column("phase", 12, false, 0),
    column("done", 8, false, 0),
    column("rows/s", 7, true, 56),
    column("step", 5, true, 64),
    column("loss", 9, true, 70),
    column("namespace", 10, false, 110),
    column("priority", 8, true, 120),
    column("", 0, false, 0),
];

/// The index of the first progress column in the jobs table.
const PROGRESS_COLUMN: usize = 3;

/// The columns of the workers table, with the same arguments as in [`JOB_COLUMNS`].
const WORKER_COLUMNS: [ColumnLayout; 9] = [
    column("worker", 6, true, 0),
    column("name", 12, false, 76),
    column("state", 9, false, 0),
    column("tasks", 5, true, 48),
    column("threads", 7, true, 100),
    column("alloc", 5, true, 54),
    column("spilled", 7, true, 62),
    column("rows/s", 7, true, 0),
    column("time", 0, false, 0),
];

/// The columns of the stages table, in the order of [`stage_cells`].
const STAGE_COLUMNS: [ColumnLayout; 7] = [
    column("stage", 5, true, 0),
    column("state", 7, false, 100),
    column("tasks", 7, true, 0),
    column("rows", 6, true, 0),
    column("rows/task", 20, true, 110),
    column("seconds/task", 14, true, 60),
    column("operators", 0, false, 0),
];

/// Returns the index, actual width and layout of each column that is visible in a table of the given width.
fn visible_columns(layouts: &[ColumnLayout], width: usize) -> Vec<(usize, usize, &ColumnLayout)> {
    let visible: Vec<(usize, &ColumnLayout)> =
        layouts.iter().enumerate().filter(|(_, column)| column.min_table_width <= width).collect();
    // Adjacent columns are separated by one space.
    let fixed_width: usize = visible.iter().map(|(_, column)| column.width).sum::<usize>() + visible.len().saturating_sub(1);
    let remaining_width = width.saturating_sub(fixed_width);
    visible
        .into_iter()
        .map(|(index, column)| (index, if column.width == 0 { remaining_width } else { column.width }, column))
        .collect()
}

/// Truncates or pads `text` to exactly `width` characters.
pub fn pad_or_truncate(text: &str, width: usize, right_aligned: bool) -> String {
    let length = text.chars().count();
    if length > width {
        let mut truncated: String = text.chars().take(width.saturating_sub(1)).collect();
        truncated.extend((width > 0).then_some('…'));
        return truncated;
    }
    if right_aligned { format!("{text:>width$}") } else { format!("{text:<width$}") }
}

/// Formats a number compactly: `999`, `12.3k`, `4.8M`, `1.2G`.
pub fn compact_number(n: f64) -> String {
    // Each bound is the smallest value that would be rounded up to 1000 of its unit.
    match n {
        n if !n.is_finite() || n < 0.0 => "-".to_owned(),
        n if n < 999.5 => format!("{n:.0}"),
        n if n < 999_950.0 => format!("{:.1}k", n / 1e3),
        n if n < 999_950_000.0 => format!("{:.1}M", n / 1e6),
        n => format!("{:.1}G", n / 1e9),
    }
}

/// Formats a size compactly: `999`, `600M`, `2.0G`.
pub fn compact_bytes(n: u64) -> String {
    const UNITS: [&str; 6] = ["", "K", "M", "G", "T", "P"];
    let (mut value, mut unit) = (n as f64, 0);
    while value >= 999.5 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    // Show one decimal only for scaled values that are below 10 after rounding.
    if unit == 0 || value >= 9.95 { format!("{value:.0}{}", UNITS[unit]) } else { format!("{value:.1}{}", UNITS[unit]) }
}

/// Returns the header of the jobs table.
pub fn job_heading(width: usize) -> String {
    heading(&JOB_COLUMNS, width)
}

/// Returns the header of the workers table.
pub fn worker_heading(width: usize) -> String {
    heading(&WORKER_COLUMNS, width)
}

/// Returns the header of the stages table.
pub fn stage_heading(width: usize) -> String {
    heading(&STAGE_COLUMNS, width)
}

/// Formats a row of the stages table.
pub fn stage_line(stage: &v1::QueryStage, width: usize) -> String {
    let cell_texts = stage_cells(stage, |rows| compact_number(rows as f64));
    let cell =
        |(index, width, column): (usize, usize, &ColumnLayout)| match cell_texts[index].chars().count().saturating_sub(width) {
            // Truncate the list of operators at its start, because joins and aggregations come last.
            overflow @ 1.. if column.width == 0 => {
                format!("…{}", cell_texts[index].chars().skip(overflow + 1).collect::<String>())
            }
            _ => pad_or_truncate(&cell_texts[index], width, column.right_aligned),
        };
    visible_columns(&STAGE_COLUMNS, width).into_iter().map(cell).collect::<Vec<_>>().join(" ")
}

fn heading(layouts: &[ColumnLayout], width: usize) -> String {
    let cells: Vec<String> = visible_columns(layouts, width)
        .iter()
        .map(|(_, width, column)| pad_or_truncate(column.heading, *width, column.right_aligned))
        .collect();
    cells.join(" ")
}

/// Formats a row of the jobs table.
pub fn job_line(job: &JobRow, screen: &ScreenState, width: usize) -> Line<'static> {
    let mut spans = Vec::new();
    let (mut remaining, show_status_message) = (width, job.state != "running" && !job.status_message.is_empty());
    for (index, width, column) in visible_columns(&JOB_COLUMNS, width) {
        if index == PROGRESS_COLUMN && show_status_message {
            // A job that is not running has no progress, so its wait reason or error fills the rest of the row.
            spans.push(Span::raw(pad_or_truncate(&job.status_message, remaining, /* right_aligned */ false)));
            return Line::from(spans).style(Style::new().fg(job_color(job)));
        }
        remaining = remaining.saturating_sub(width + 1);
        // The indices are positions in `JOB_COLUMNS`.
        let text = match index {
            0 => job.job.clone(),
            1 => job.name.clone(),
            2 => if job.state == "running" && !job.phase.is_empty() { &job.phase } else { &job.state }.clone(),
            3 => progress_bar(job, width),
            4 => format_rate(job.rows_per_second),
            5 => job.step.map_or_else(String::new, |step| step.to_string()),
            6 => job.loss.map_or_else(String::new, format::number),
            7 => job.namespace.clone(),
            8 => job.priority.to_string(),
            _ => status_message_or_loss_curve(job, screen, width),
        };
        spans.push(Span::raw(pad_or_truncate(&text, width, column.right_aligned)));
        spans.push(Span::raw(" "));
    }
    spans.pop();
    Line::from(spans).style(Style::new().fg(job_color(job)))
}

fn job_color(job: &JobRow) -> Color {
    match job.state.as_str() {
        "failed" => Color::Red,
        "succeeded" => Color::Green,
        "running" if !job.status_message.is_empty() => Color::Yellow,
        "running" => Color::Reset,
        _ => Color::Gray,
    }
}

/// Returns the progress bar of the current step.
fn progress_bar(job: &JobRow, width: usize) -> String {
    match job.total {
        0 => String::new(),
        total => plot::bar(job.done.min(total) as f64 / total as f64, width, &OutputStyle::terminal(80)),
    }
}

fn format_rate(rows_per_second: f64) -> String {
    if rows_per_second > 0.0 { compact_number(rows_per_second) } else { String::new() }
}

/// Returns the job's wait reason or error, or else a sparkline of its loss.
fn status_message_or_loss_curve(job: &JobRow, screen: &ScreenState, width: usize) -> String {
    match job.status_message.is_empty() {
        true => plot::sparkline(&screen.history.losses(&job.job), width, &OutputStyle::terminal(80)),
        false => job.status_message.clone(),
    }
}

/// Formats a row of the workers table.
pub fn worker_line(worker: &WorkerRow, screen: &ScreenState, width: usize) -> Line<'static> {
    let mut spans = Vec::new();
    let columns = visible_columns(&WORKER_COLUMNS, width);
    for (index, width, column) in columns {
        // The indices are positions in `WORKER_COLUMNS`.
        let text = match index {
            0 => worker.worker.to_string(),
            1 => worker.name.clone(),
            2 => display_state(worker).to_owned(),
            3 => (worker.assigned_shards + u64::from(worker.query_tasks)).to_string(),
            4 => worker.threads.to_string(),
            5 => compact_bytes(worker.cache_bytes),
            6 => compact_bytes(worker.spilled_bytes),
            7 => format_rate(worker.rows_per_second),
            _ => {
                spans.extend(activity_bar(&screen.history.recent_times(worker.worker), width));
                continue;
            }
        };
        spans.push(Span::raw(pad_or_truncate(&text, width, column.right_aligned)));
        spans.push(Span::raw(" "));
    }
    Line::from(spans)
}

fn display_state(worker: &WorkerRow) -> &str {
    match worker.state.as_str() {
        "ready" if worker.assigned_shards > 0 || worker.query_tasks > 0 => "busy",
        "ready" if !worker.exclusion_reason.is_empty() => "excluded",
        "ready" | "" => "idle",
        other => other,
    }
}

/// Returns a stacked bar of a worker's activities, which is empty if no time was recorded.
pub fn activity_bar(times: &ActivityTimes, width: usize) -> Vec<Span<'static>> {
    let durations = times.to_array();
    let (total, mut sum, mut filled_columns) = (durations.iter().sum::<u64>(), 0, 0);
    let mut spans = Vec::new();
    for (duration_ns, (symbol, color)) in durations.into_iter().zip(ACTIVITY_STYLES).filter(|_| total > 0) {
        sum += duration_ns;
        // Round the cumulative end positions instead of the lengths, so that rounding errors do not add up.
        let end = ((sum as f64 / total as f64) * width as f64).round() as usize;
        spans.push(Span::styled(symbol.repeat(end.saturating_sub(filled_columns)), Style::new().fg(color)));
        filled_columns = filled_columns.max(end);
    }
    spans
}

/// Formats a log line.
pub fn log_line(line: &LogRow, width: usize) -> Line<'static> {
    let time = chrono::DateTime::from_timestamp_millis(line.time_ms as i64).map(|t| t.format("%H:%M:%S").to_string());
    let time = time.unwrap_or_else(|| "--:--:--".to_owned());
    // Replace control characters, so that every message takes exactly one line.
    let message: String = line.text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    // A narrow pane omits the level and the phase.
    let text = match width {
        0..56 => format!("{time} {message}"),
        _ => format!("{time} {:<5} {:<10} {message}", line.level, line.phase),
    };
    let color = match line.level.as_str() {
        "error" => Color::Red,
        "warn" => Color::Yellow,
        "debug" => Color::DarkGray,
        _ => Color::Reset,
    };
    Line::styled(pad_or_truncate(&text, width, /* right_aligned */ false), Style::new().fg(color))
}
