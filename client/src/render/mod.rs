//! Terminal output: progress on stderr and results on stdout.
//!
//! Every renderer except [`progress`] is a pure function from values to a string.

mod abbreviation;
pub mod access;
mod checks;
mod classes;
pub mod comparison;
pub mod escape;
pub mod jobs;
pub mod models;
pub mod plot;
mod profile;
pub mod progress;
pub mod queries;
pub mod report;
pub mod rows;
pub mod tables;
pub mod timing;
pub mod titled_table;
pub mod triggers;

use std::io::IsTerminal;

use self::escape::escape_message;
pub use self::models::{model_card, models_table};
pub use self::progress::{PhaseTracker, ProgressReporter};
pub use self::report::job_result;
pub use self::rows::rows_table;
pub use self::tables::{key_value_list, table};
pub use self::timing::{bottleneck_summary, render_timing};

const BOLD: &str = "\u{1b}[1m";
const RED: &str = "\u{1b}[31m";
const GREEN: &str = "\u{1b}[32m";
const YELLOW: &str = "\u{1b}[33m";
const RESET: &str = "\u{1b}[0m";

/// The width and capabilities of the terminal, file or pipe that output is rendered for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct OutputStyle {
    /// Available width in characters, at least 40.
    pub width: usize,
    /// Whether to use ASCII instead of Unicode bars and symbols. Set when the output is not a terminal.
    pub plain: bool,
    /// Whether to use ANSI colors.
    pub color: bool,
}

impl OutputStyle {
    /// Detects the style of stdout from its width, whether it is a terminal, and `NO_COLOR`.
    pub fn stdout() -> Self {
        let terminal = std::io::stdout().is_terminal();
        let width = comfy_table::Table::new().width().map_or(100, usize::from);
        let color = terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Self { width: width.clamp(40, 160), plain: !terminal, color }
    }

    /// Returns the ASCII style for a file or pipe of the given width.
    pub fn plain(width: usize) -> Self {
        Self { width: width.max(40), plain: true, color: false }
    }

    /// Returns the style for a terminal of the given width, without colors.
    pub fn terminal(width: usize) -> Self {
        Self { width: width.max(40), plain: false, color: false }
    }

    /// Escapes `text` and, if colors are enabled, wraps it in the ANSI escape sequence `code`.
    fn paint(&self, text: &str, code: &str) -> String {
        let text = escape_message(text);
        if self.color { format!("{code}{text}{RESET}") } else { text.into_owned() }
    }

    /// Formats `text` as a heading.
    fn bold(&self, text: &str) -> String {
        self.paint(text, BOLD)
    }

    /// Returns the symbol for a pass, a warning or a failure.
    fn mark(&self, mark: StatusMark) -> String {
        let (plain, symbol, code) = match mark {
            StatusMark::Pass => ("ok  ", "✓", GREEN),
            StatusMark::Warn => ("warn", "!", YELLOW),
            StatusMark::Fail => ("FAIL", "✗", RED),
        };
        if self.plain { plain.to_owned() } else { self.paint(symbol, code) }
    }
}

/// The status symbol at the start of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StatusMark {
    Pass,
    Warn,
    Fail,
}

/// Wraps `text` at spaces so that no line is wider than `width`.
///
/// Lines after the first are indented by `indent`. A word that is wider than `width` is not split.
fn wrap(text: &str, width: usize, indent: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for paragraph in text.lines() {
        let mut line = if lines.is_empty() { String::new() } else { " ".repeat(indent) };
        let mut is_line_empty = true;
        for word in paragraph.split_whitespace().map(escape_message) {
            if !is_line_empty && line.chars().count() + 1 + word.chars().count() > width {
                lines.push(std::mem::replace(&mut line, " ".repeat(indent)));
                is_line_empty = true;
            }
            if !is_line_empty {
                line.push(' ');
            }
            line.push_str(&word);
            is_line_empty = false;
        }
        lines.push(line);
    }
    lines.join("\n")
}

/// Parses a job result that a test wrote with `json!`.
#[cfg(test)]
fn parse_result(value: serde_json::Value) -> sheaf_model_registry::job_result::JobResult {
    serde_json::from_value(value).expect("the test's job result is well-formed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wraps_at_spaces_and_keeps_long_words() {
        assert_eq!(wrap("a bb ccc dddd", 8, 2), "a bb ccc\n  dddd");
        assert_eq!(wrap("averyveryverylongword b", 8, 2), "averyveryverylongword\n  b");
        assert_eq!(wrap("one\ntwo", 80, 2), "one\n  two");
        assert_eq!(wrap("", 80, 2), "");
    }

    #[test]
    fn colors_are_used_only_when_enabled() {
        assert_eq!(OutputStyle::terminal(80).bold("x"), "x");
        assert_eq!(OutputStyle { color: true, ..OutputStyle::terminal(80) }.bold("x"), "\u{1b}[1mx\u{1b}[0m");
        assert_eq!(OutputStyle::plain(80).mark(StatusMark::Fail), "FAIL");
        assert_eq!(OutputStyle::terminal(80).mark(StatusMark::Pass), "✓");
    }
}
