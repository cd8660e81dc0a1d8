//! Row formatting for the tables of `sheaf top`. Columns are hidden in a fixed order as the terminal narrows.

use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};
use sheaf_proto::v1;

use super::screen::Screen;
use super::snapshot::{JobRow, LogRow, Shares, WorkerRow};
use crate::render::queries::stage_cells;
use crate::render::{Look, format, plot};

/// The legend of the workers' activity bars.
pub const LEGEND: &str = "▒ read  █ compute  ▓ merge  ░ wait";

/// The symbol and color of each activity, in the order of [`ActivityTimes::to_array`].
const PARTS: [(&str, Color); 4] = [("▒", Color::Yellow), ("█", Color::Green), ("▓", Color::Cyan), ("░", Color::DarkGray)];

/// The layout of a table column.
struct Column {
    heading: &'static str,
    /// The width in characters. A column of width 0 takes the remaining space.
    width: usize,
    right: bool,
    /// The column is hidden in tables that are narrower than this.
    from: usize,
}

const fn column(heading: &'static str, width: usize, right: bool, from: usize) -> Column {
    Column { heading, width, right, from }
}

const JOBS: [Column; 10] = [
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
const DONE: usize = 3;

const WORKERS: [Column; 9] = [
    column("worker", 6, true, 0),
    column("name", 12, false, 76),
    column("state", 9, false, 0),
    column("tasks", 5, true, 48),
    column("threads", 7, true, 100),
    column("cache", 5, true, 54),
    column("spilled", 7, true, 62),
    column("rows/s", 7, true, 0),
    column("time", 0, false, 0),
];

/// The columns of the stages table, in the order of [`stage_cells`].
const STAGES: [Column; 7] = [
    column("stage", 5, true, 0),
    column("state", 7, false, 100),
    column("tasks", 7, true, 0),
    column("rows", 6, true, 0),
    column("rows/task", 20, true, 110),
    column("seconds/task", 14, true, 60),
    column("operators", 0, false, 0),
];

/// Returns the index, actual width and layout of each column that is visible in a table of the given width.
fn columns(all: &[Column], width: usize) -> Vec<(usize, usize, &Column)> {
    let shown: Vec<(usize, &Column)> = all.iter().enumerate().filter(|(_, column)| column.from <= width).collect();
    let fixed: usize = shown.iter().map(|(_, column)| column.width).sum::<usize>() + shown.len().saturating_sub(1);
    let rest = width.saturating_sub(fixed);
    shown.into_iter().map(|(at, column)| (at, if column.width == 0 { rest } else { column.width }, column)).collect()
}

/// Truncates or pads `text` to exactly `width` characters.
pub fn fit(text: &str, width: usize, right: bool) -> String {
    let length = text.chars().count();
    if length > width {
        let mut cut: String = text.chars().take(width.saturating_sub(1)).collect();
        cut.extend((width > 0).then_some('…'));
        return cut;
    }
    if right { format!("{text:>width$}") } else { format!("{text:<width$}") }
}

/// Formats a number compactly: `999`, `12.3k`, `4.8M`, `1.2G`.
pub fn short(n: f64) -> String {
    match n {
        n if !n.is_finite() || n < 0.0 => "-".to_owned(),
        n if n < 999.5 => format!("{n:.0}"),
        n if n < 999_950.0 => format!("{:.1}k", n / 1e3),
        n if n < 999_950_000.0 => format!("{:.1}M", n / 1e6),
        n => format!("{:.1}G", n / 1e9),
    }
}

/// Formats a size compactly: `999`, `600M`, `2.0G`.
pub fn short_bytes(n: u64) -> String {
    const UNITS: [&str; 6] = ["", "K", "M", "G", "T", "P"];
    let (mut value, mut unit) = (n as f64, 0);
    while value >= 999.5 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 || value >= 9.95 { format!("{value:.0}{}", UNITS[unit]) } else { format!("{value:.1}{}", UNITS[unit]) }
}

/// Returns the header of the jobs table.
pub fn job_heading(width: usize) -> String {
    heading(&JOBS, width)
}

/// Returns the header of the workers table.
pub fn worker_heading(width: usize) -> String {
    heading(&WORKERS, width)
}

/// Returns the header of the stages table.
pub fn stage_heading(width: usize) -> String {
    heading(&STAGES, width)
}

/// Formats a row of the stages table.
pub fn stage_line(stage: &v1::QueryStage, width: usize) -> String {
    let cells = stage_cells(stage, |rows| short(rows as f64));
    let cell = |(at, width, column): (usize, usize, &Column)| match cells[at].chars().count().saturating_sub(width) {
        // Truncate the list of operators at its start, because joins and aggregations come last.
        over @ 1.. if column.width == 0 => format!("…{}", cells[at].chars().skip(over + 1).collect::<String>()),
        _ => fit(&cells[at], width, column.right),
    };
    columns(&STAGES, width).into_iter().map(cell).collect::<Vec<_>>().join(" ")
}

fn heading(all: &[Column], width: usize) -> String {
    let cells: Vec<String> =
        columns(all, width).iter().map(|(_, width, column)| fit(column.heading, *width, column.right)).collect();
    cells.join(" ")
}

/// Formats a row of the jobs table.
pub fn job_line(job: &JobRow, screen: &Screen, width: usize) -> Line<'static> {
    let mut spans = Vec::new();
    let (mut left, speaks) = (width, job.state != "running" && !job.note.is_empty());
    for (at, width, column) in columns(&JOBS, width) {
        if at == DONE && speaks {
            // A job that is not running has no progress, so its wait reason or error fills the rest of the row.
            spans.push(Span::raw(fit(&job.note, left, false)));
            return Line::from(spans).style(Style::new().fg(job_color(job)));
        }
        left = left.saturating_sub(width + 1);
        let text = match at {
            0 => job.job.clone(),
            1 => job.name.clone(),
            2 => if job.state == "running" && !job.phase.is_empty() { &job.phase } else { &job.state }.clone(),
            3 => done(job, width),
            4 => rate(job.rows_per_second),
            5 => job.step.map_or_else(String::new, |step| step.to_string()),
            6 => job.loss.map_or_else(String::new, format::number),
            7 => job.namespace.clone(),
            8 => job.priority.to_string(),
            _ => note(job, screen, width),
        };
        spans.push(Span::raw(fit(&text, width, column.right)));
        spans.push(Span::raw(" "));
    }
    spans.pop();
    Line::from(spans).style(Style::new().fg(job_color(job)))
}

fn job_color(job: &JobRow) -> Color {
    match job.state.as_str() {
        "failed" => Color::Red,
        "succeeded" => Color::Green,
        "running" if !job.note.is_empty() => Color::Yellow,
        "running" => Color::Reset,
        _ => Color::Gray,
    }
}

/// Returns the progress bar of the current step.
fn done(job: &JobRow, width: usize) -> String {
    match job.total {
        0 => String::new(),
        total => plot::bar(job.done.min(total) as f64 / total as f64, width, &Look::terminal(80)),
    }
}

fn rate(rows_per_second: f64) -> String {
    if rows_per_second > 0.0 { short(rows_per_second) } else { String::new() }
}

/// Returns the job's wait reason or error, or else a sparkline of its loss.
fn note(job: &JobRow, screen: &Screen, width: usize) -> String {
    match job.note.is_empty() {
        true => plot::curve(&screen.history.losses(&job.job), width, &Look::terminal(80)),
        false => job.note.clone(),
    }
}

/// Formats a row of the workers table.
pub fn worker_line(worker: &WorkerRow, screen: &Screen, width: usize) -> Line<'static> {
    let mut spans = Vec::new();
    let columns = columns(&WORKERS, width);
    for (at, width, column) in columns {
        let text = match at {
            0 => worker.worker.to_string(),
            1 => worker.name.clone(),
            2 => state(worker).to_owned(),
            3 => (worker.owed_shards + u64::from(worker.query_tasks)).to_string(),
            4 => worker.threads.to_string(),
            5 => short_bytes(worker.cache_bytes),
            6 => short_bytes(worker.spilled_bytes),
            7 => rate(worker.rows_per_second),
            _ => {
                spans.extend(shares(&screen.history.recent(worker.worker), width));
                continue;
            }
        };
        spans.push(Span::raw(fit(&text, width, column.right)));
        spans.push(Span::raw(" "));
    }
    Line::from(spans)
}

fn state(worker: &WorkerRow) -> &str {
    match worker.state.as_str() {
        "ready" if worker.owed_shards > 0 || worker.query_tasks > 0 => "busy",
        "ready" if !worker.trouble.is_empty() => "excluded",
        "ready" | "" => "idle",
        other => other,
    }
}

/// Returns a stacked bar of a worker's activities, which is empty if no time was recorded.
pub fn shares(shares: &Shares, width: usize) -> Vec<Span<'static>> {
    let parts = shares.parts();
    let (all, mut sum, mut drawn) = (parts.iter().sum::<u64>(), 0, 0);
    let mut spans = Vec::new();
    for (part, (sign, color)) in parts.into_iter().zip(PARTS).filter(|_| all > 0) {
        sum += part;
        let end = ((sum as f64 / all as f64) * width as f64).round() as usize;
        spans.push(Span::styled(sign.repeat(end.saturating_sub(drawn)), Style::new().fg(color)));
        drawn = drawn.max(end);
    }
    spans
}

/// Formats a log line.
pub fn log_line(line: &LogRow, width: usize) -> Line<'static> {
    let time = chrono::DateTime::from_timestamp_millis(line.time_ms as i64).map(|t| t.format("%H:%M:%S").to_string());
    let time = time.unwrap_or_else(|| "--:--:--".to_owned());
    // Replace control characters, so that every message takes exactly one line.
    let words: String = line.text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let text = match width {
        0..56 => format!("{time} {words}"),
        _ => format!("{time} {:<5} {:<10} {words}", line.level, line.phase),
    };
    let color = match line.level.as_str() {
        "error" => Color::Red,
        "warn" => Color::Yellow,
        "debug" => Color::DarkGray,
        _ => Color::Reset,
    };
    Line::styled(fit(&text, width, false), Style::new().fg(color))
}
