//! Escapes control characters, so that column names and values cannot change what a terminal shows.

use std::borrow::Cow;

use super::{BOLD, GREEN, RED, RESET, YELLOW};

/// Returns whether a terminal acts on the character instead of printing it. Bidirectional marks reorder the text around them.
pub fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces unprintable characters, except those in `allowed`, with Rust-style escape sequences.
fn escape_except<'t>(text: &'t str, allowed: &[char]) -> Cow<'t, str> {
    let needs_escape = |c: char| is_unprintable(c) && !allowed.contains(&c);
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match needs_escape(c) {
            true => out.extend(c.escape_default()),
            false => out.push(c),
        }
    }
    Cow::Owned(out)
}

/// Escapes a name or value that must stay on one line.
pub fn escape_value(text: &str) -> Cow<'_, str> {
    escape_except(text, &[])
}

/// Escapes a message, but keeps its line breaks and tabs.
pub fn escape_message(text: &str) -> Cow<'_, str> {
    escape_except(text, &['\n', '\t'])
}

/// Escapes rendered output like [`escape_message`], but keeps the color codes that [`super::OutputStyle`] writes.
pub fn escape_styled(text: &str) -> String {
    let styles = [BOLD, GREEN, RED, YELLOW, RESET];
    let (mut out, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(offset) = rest.find('\u{1b}') {
        let style = styles.into_iter().find(|style| rest[offset..].starts_with(style));
        out.push_str(&escape_message(&rest[..offset]));
        out.push_str(style.unwrap_or("\\u{1b}"));
        rest = &rest[offset + style.map_or(1, str::len)..];
    }
    out.push_str(&escape_message(rest));
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_allowed_control_characters_remain() {
        let text = "\u{1b}[1mé\u{1b}[0m\n\t\u{1b}[2J\r\u{9b}\u{202e}";
        assert_eq!(escape_value(text), r"\u{1b}[1mé\u{1b}[0m\n\t\u{1b}[2J\r\u{9b}\u{202e}");
        assert_eq!(escape_message(text), "\\u{1b}[1mé\\u{1b}[0m\n\t\\u{1b}[2J\\r\\u{9b}\\u{202e}");
        assert_eq!(escape_styled(text), "\u{1b}[1mé\u{1b}[0m\n\t\\u{1b}[2J\\r\\u{9b}\\u{202e}");
    }
}
