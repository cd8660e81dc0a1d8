//! Draws the `sheaf top` dashboard. Drawing performs no I/O with the cluster and keeps no state.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Clear, Paragraph, Wrap};

use super::queries;
use super::screen::{FocusedPane, ModalDialog, ScreenState};
use super::snapshot::ClusterSnapshot;
use super::tables::{
    LEGEND, compact_bytes, job_heading, job_line, log_line, pad_or_truncate, stage_heading, worker_heading, worker_line,
};
use crate::render::progress::pluralize;

/// Minimum terminal height for full borders. In a shorter terminal, tables have only a top border.
const MIN_HEIGHT_FOR_BORDERS: u16 = 20;

/// The key bindings in the help dialog.
const HELP: [(&str, &str); 8] = [
    ("↑ ↓", "select"),
    ("home end", "first, last"),
    ("tab ← →", "jobs, workers"),
    ("c", "cancel job or query"),
    ("d", "drain the worker"),
    ("y", "confirm; other keys: no"),
    ("?", "show this help"),
    ("q esc", "quit"),
];

/// Draws the whole dashboard.
pub fn draw(frame: &mut Frame, snapshot: &ClusterSnapshot, screen: &ScreenState) {
    let (jobs, queries, workers) = pane_heights(frame.area().height, snapshot);
    let areas = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(jobs),
        Constraint::Length(queries),
        Constraint::Length(workers),
        Constraint::Min(0),
        Constraint::Length(1),
    ])
    .split(frame.area());
    draw_header(frame, areas[0], snapshot, screen);
    draw_jobs(frame, areas[1], snapshot, screen);
    draw_queries(frame, areas[2], snapshot, screen);
    draw_workers(frame, areas[3], snapshot, screen);
    draw_log(frame, areas[4], snapshot, screen);
    draw_footer(frame, areas[5], screen);
    match &screen.dialog {
        ModalDialog::None => {}
        ModalDialog::Help => draw_help(frame),
        ModalDialog::Confirm(_, prompt) => draw_confirmation(frame, prompt),
    }
}

/// Returns the heights of the jobs, queries and workers panes, including borders and headers.
///
/// Each pane is as tall as its rows require, up to a fixed fraction of the screen.
fn pane_heights(height: u16, snapshot: &ClusterSnapshot) -> (u16, u16, u16) {
    // The header and the footer take one line each.
    let available = height.saturating_sub(2);
    // Each pane needs a header line, plus one or two border lines.
    let border_lines = if height < MIN_HEIGHT_FOR_BORDERS { 2 } else { 3 };
    let required_height = |rows: usize| u16::try_from(rows).unwrap_or(u16::MAX).saturating_add(border_lines);
    let minimum = 4.min(available / 2);
    // The jobs pane may take 40% of the available lines, and the workers pane 35%.
    let jobs = required_height(snapshot.job_table_rows().len().max(1)).min(available * 2 / 5).max(minimum);
    let workers = required_height(snapshot.workers.len().max(1)).min(available * 7 / 20).max(minimum);
    match snapshot.query_line_count() {
        0 => (jobs, 0, workers),
        // The queries pane takes its space from the log pane.
        lines => (jobs, required_height(lines).min(available.saturating_sub(jobs + workers)).min(available / 2), workers),
    }
}

fn draw_header(frame: &mut Frame, area: Rect, snapshot: &ClusterSnapshot, screen: &ScreenState) {
    let width = area.width as usize;
    let workers = &snapshot.workers;
    let threads: u64 = workers.iter().map(|w| u64::from(w.threads)).sum();
    let sum = |field: fn(&super::WorkerRow) -> u64| workers.iter().map(field).sum::<u64>();
    let (cache, memory, spilled) = (sum(|w| w.cache_bytes), sum(|w| w.memory_bytes), sum(|w| w.spilled_bytes));
    let connection_state = if screen.disconnected { "reconnecting" } else { "" };
    let fields = [
        snapshot.address.clone(),
        format!("{}, {}", pluralize(workers.len() as u64, "workers"), pluralize(threads, "threads")),
        format!("alloc {} of {}", compact_bytes(cache), compact_bytes(memory)),
        format!("spilled {}", compact_bytes(spilled)),
        format!("term {}", snapshot.term),
        format!("version {}", snapshot.version),
        format!("store {}", snapshot.store),
    ];
    // Omit the fields that do not fit, giving priority to earlier ones. The connection state is always shown.
    let available = width.saturating_sub(if connection_state.is_empty() { 0 } else { connection_state.len() + 2 });
    let mut text = String::new();
    for header_field in fields {
        let gap = if text.is_empty() { "" } else { " · " };
        if text.chars().count() + gap.chars().count() + header_field.chars().count() <= available {
            text.extend([gap, &header_field]);
        }
    }
    let style = Style::new().add_modifier(Modifier::BOLD);
    let mut spans = vec![Span::styled(text, style)];
    if !connection_state.is_empty() {
        spans.push(Span::raw("  "));
        spans.push(Span::styled(connection_state, style.fg(Color::Red)));
    }
    frame.render_widget(Paragraph::new(Line::from(spans)), area);
}

fn draw_jobs(frame: &mut Frame, area: Rect, snapshot: &ClusterSnapshot, screen: &ScreenState) {
    let query_count =
        if snapshot.queries.is_empty() { String::new() } else { format!("· queries: {} ", snapshot.queries.len()) };
    let title = format!(" jobs: {} running, {} queued {query_count}", snapshot.running_jobs, snapshot.queued_jobs);
    let inner = draw_border(frame, area, title, screen.focused_pane == FocusedPane::Jobs);
    let width = inner.width as usize;
    let lines: Vec<Line> = snapshot.job_table_rows().iter().map(|job| job_line(job, screen, width)).collect();
    draw_rows(frame, inner, job_heading(width), lines, screen.selected_job_index(snapshot), "no jobs");
}

fn draw_queries(frame: &mut Frame, area: Rect, snapshot: &ClusterSnapshot, screen: &ScreenState) {
    let inner = draw_border(frame, area, " queries (per task: min/median/max) ".to_owned(), /* focused */ false);
    let (width, max_lines) = (inner.width as usize, (inner.height as usize).saturating_sub(1));
    let mut lines = vec![Line::styled(stage_heading(width), Style::new().fg(Color::DarkGray))];
    lines.extend(queries::query_pane_lines(snapshot, screen.job.as_deref(), width, max_lines));
    frame.render_widget(Paragraph::new(lines), inner);
}

fn draw_workers(frame: &mut Frame, area: Rect, snapshot: &ClusterSnapshot, screen: &ScreenState) {
    let legend = if area.width >= 60 { format!("  {LEGEND} ") } else { String::new() };
    let title = format!(" workers: {} {legend}", snapshot.workers.len());
    let inner = draw_border(frame, area, title, screen.focused_pane == FocusedPane::Workers);
    let width = inner.width as usize;
    let lines: Vec<Line> = snapshot.workers.iter().map(|worker| worker_line(worker, screen, width)).collect();
    let empty_message = "no workers; start one with `sheaf worker --join`";
    draw_rows(frame, inner, worker_heading(width), lines, screen.selected_worker_index(snapshot), empty_message);
}

fn draw_log(frame: &mut Frame, area: Rect, snapshot: &ClusterSnapshot, screen: &ScreenState) {
    // Ad-hoc queries have no log, so the first job's log is shown when one is selected.
    let job = snapshot.jobs.iter().find(|job| Some(&job.job) == screen.job.as_ref()).or(snapshot.jobs.first());
    let name = job.map_or_else(String::new, |job| format!(" of {}", job.name));
    let inner = draw_border(frame, area, format!(" log{name} "), /* focused */ false);
    let max_lines = inner.height as usize;
    let newest = snapshot.log.iter().skip(snapshot.log.len().saturating_sub(max_lines));
    let lines: Vec<Line> = newest.map(|line| log_line(line, inner.width as usize)).collect();
    frame.render_widget(Paragraph::new(lines), inner);
}

fn draw_footer(frame: &mut Frame, area: Rect, screen: &ScreenState) {
    let keys = "q quit  ? help  c cancel  d drain";
    let text = if screen.message.is_empty() { keys } else { &screen.message };
    let line =
        Line::styled(pad_or_truncate(text, area.width as usize, /* right_aligned */ false), Style::new().fg(Color::DarkGray));
    frame.render_widget(Paragraph::new(line), area);
}

/// Draws a titled border, or only its top line in a short terminal, and returns the inner area.
fn draw_border(frame: &mut Frame, area: Rect, title: String, focused: bool) -> Rect {
    let borders = if frame.area().height < MIN_HEIGHT_FOR_BORDERS { Borders::TOP } else { Borders::ALL };
    let style = if focused { Style::new().fg(Color::Cyan) } else { Style::new().fg(Color::DarkGray) };
    let title = Span::styled(title, Style::new().fg(Color::Reset));
    let block = Block::new().borders(borders).border_style(style).title(title);
    let inner = block.inner(area);
    frame.render_widget(block, area);
    inner
}

/// Draws a header and as many rows as fit, scrolled so that the selected row is visible.
fn draw_rows(
    frame: &mut Frame,
    area: Rect,
    heading: String,
    lines: Vec<Line<'static>>,
    selected: usize,
    empty_message: &'static str,
) {
    let mut visible_lines = vec![Line::styled(heading, Style::new().fg(Color::DarkGray))];
    if lines.is_empty() {
        visible_lines.push(Line::raw(pad_or_truncate(empty_message, area.width as usize, /* right_aligned */ false)));
    }
    let max_rows = (area.height as usize).saturating_sub(1).max(1);
    let first = (selected + 1).saturating_sub(max_rows);
    for (index, line) in lines.into_iter().enumerate().skip(first).take(max_rows) {
        let style = if index == selected { line.style.add_modifier(Modifier::REVERSED) } else { line.style };
        visible_lines.push(line.style(style));
    }
    frame.render_widget(Paragraph::new(visible_lines), area);
}

fn draw_help(frame: &mut Frame) {
    let lines: Vec<Line> = HELP.iter().map(|(keys, description)| Line::raw(format!(" {keys:<9} {description}"))).collect();
    draw_dialog(frame, " help ", 36, HELP.len() as u16 + 2, Paragraph::new(lines));
}

fn draw_confirmation(frame: &mut Frame, prompt: &str) {
    let lines = vec![Line::raw(prompt.to_owned()), Line::raw(""), Line::raw("y yes   any other key: no")];
    draw_dialog(frame, " confirm ", 60, 7, Paragraph::new(lines).wrap(Wrap { trim: true }));
}

/// Draws a centered dialog that is no larger than the screen.
fn draw_dialog(frame: &mut Frame, title: &'static str, width: u16, height: u16, content: Paragraph) {
    let screen = frame.area();
    let (width, height) = (width.min(screen.width), height.min(screen.height));
    let area = Rect::new((screen.width - width) / 2, (screen.height - height) / 2, width, height);
    frame.render_widget(Clear, area);
    frame.render_widget(content.block(Block::bordered().title(title)), area);
}
