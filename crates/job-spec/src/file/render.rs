//! Compiler-style rendering of diagnostics: the message, the location, the source line with carets, and a hint.

use std::fmt::Write as _;

use super::{JobDiagnostic, JobSource};

/// Maximum number of characters shown from a source line.
const MAX_EXCERPT_CHARS: usize = 120;

/// ANSI escape sequences for the parts of a diagnostic.
struct Style {
    error: &'static str,
    /// The arrow, line number and bars that surround the source excerpt.
    frame: &'static str,
    bold: &'static str,
    reset: &'static str,
}

const PLAIN: Style = Style { error: "", frame: "", bold: "", reset: "" };
const COLOR: Style = Style { error: "\x1b[1;31m", frame: "\x1b[1;34m", bold: "\x1b[1m", reset: "\x1b[0m" };

impl JobSource {
    /// Returns `FILE:LINE:COLUMN`, or else the `caller` that has generated the file, with the line's top-level key for `{section}`.
    pub fn describe_location(&self, line: usize, column: usize, caller: Option<&str>) -> String {
        let Some(caller) = caller else { return format!("{}:{line}:{column}", self.name) };
        let sections = self.text.lines().take(line.max(1)).filter(|text| text.starts_with(char::is_alphabetic));
        let key = sections.last().and_then(|text| text.split(':').next());
        caller.replace("{section}", key.unwrap_or_default())
    }
}

/// Renders diagnostics, separated by blank lines and ending with a newline. Control characters from the file never
/// reach the terminal.
pub fn render(source: &JobSource, diagnostics: &[JobDiagnostic], color: bool) -> String {
    render_for_caller(source, diagnostics, color, None)
}

/// Like [`render`], but names the `caller` that has generated the file, if there is one, in place of positions.
pub fn render_for_caller(source: &JobSource, diagnostics: &[JobDiagnostic], color: bool, caller: Option<&str>) -> String {
    let style = if color { &COLOR } else { &PLAIN };
    let lines: Vec<&str> = source.text.strip_prefix('\u{feff}').unwrap_or(&source.text).lines().collect();
    let mut out = String::new();
    for (i, diagnostic) in diagnostics.iter().enumerate() {
        if i > 0 {
            out.push('\n');
        }
        render_diagnostic(&mut out, source, caller, &lines, diagnostic, style);
    }
    out
}

fn render_diagnostic(
    out: &mut String,
    source: &JobSource,
    caller: Option<&str>,
    lines: &[&str],
    diagnostic: &JobDiagnostic,
    style: &Style,
) {
    let Style { error, frame, bold, reset } = style;
    // Writing to a string cannot fail.
    let _ = writeln!(out, "{error}error{reset}{bold}: {}{reset}", sanitize(&diagnostic.message, 0));
    let line = diagnostic.line.checked_sub(1).and_then(|l| lines.get(l));
    let margin = " ".repeat(diagnostic.line.to_string().len());
    let location = source.describe_location(diagnostic.line, diagnostic.column, caller);
    if let Some(line) = line {
        let number = if caller.is_some() { margin.clone() } else { diagnostic.line.to_string() };
        let (text, caret_offset, width) = excerpt(line, diagnostic.column, diagnostic.width);
        let _ = writeln!(out, "{margin}{frame}-->{reset} {}", sanitize(&location, 0));
        let _ = writeln!(out, "{margin} {frame}|{reset}");
        let _ = writeln!(out, "{frame}{number} |{reset} {text}");
        let _ = writeln!(out, "{margin} {frame}|{reset} {}{error}{}{reset}", " ".repeat(caret_offset), "^".repeat(width));
    } else {
        let name = if caller.is_some() { &location } else { &source.name };
        let _ = writeln!(out, "{margin}{frame}-->{reset} {}", sanitize(name, 0));
    }
    if let Some(hint) = &diagnostic.hint {
        let _ = writeln!(out, "{margin} {frame}={reset} {bold}help{reset}: {}", sanitize(hint, margin.len() + 3));
    }
}

/// Returns an excerpt of the line around a span, the span's offset within the excerpt, and the width to underline.
fn excerpt(line: &str, column: usize, width: usize) -> (String, usize, usize) {
    let characters: Vec<char> = line.chars().collect();
    let span_start = column.saturating_sub(1).min(characters.len());
    // In a long line, show the span about one third of the way into the excerpt.
    let start = if characters.len() <= MAX_EXCERPT_CHARS {
        0
    } else {
        span_start.saturating_sub(MAX_EXCERPT_CHARS / 3).min(characters.len() - MAX_EXCERPT_CHARS)
    };
    let end = characters.len().min(start + MAX_EXCERPT_CHARS);
    let mut text: String = characters[start..end].iter().copied().map(printable).collect();
    let mut caret_offset = span_start - start;
    if start > 0 {
        text.insert(0, '…');
        caret_offset += 1;
    }
    if end < characters.len() {
        text.push('…');
    }
    (text, caret_offset, width.clamp(1, (end - span_start).max(1)))
}

/// Replaces a tab with a space, and other control characters with the replacement character.
fn printable(c: char) -> char {
    // Unicode bidirectional overrides can disguise the contents of a line.
    let is_bidi_control = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if c == '\t' {
        ' '
    } else if c.is_control() || is_bidi_control {
        '\u{fffd}'
    } else {
        c
    }
}

/// Replaces unprintable characters and indents all lines after the first.
fn sanitize(text: &str, indent: usize) -> String {
    let lines: Vec<String> = text.lines().map(|l| l.chars().map(printable).collect()).collect();
    lines.join(&format!("\n{}", " ".repeat(indent)))
}
