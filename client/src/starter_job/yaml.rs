//! YAML output: scalars, lists and comments that keep the user's names as text.

use crate::render::escape::{escape_value, is_unprintable};

/// Returns a YAML scalar, quoted if YAML would otherwise interpret it. `$` is doubled so that it does not start a
/// parameter reference.
pub(super) fn yaml_scalar(text: &str) -> String {
    const RESERVED_WORDS: [&str; 11] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n", "nan", "inf"];
    let is_plain = |c: char| c.is_alphanumeric() || "_-./".contains(c);
    let has_plain_start = text.starts_with(|c: char| c.is_alphabetic() || "_./".contains(c));
    match has_plain_start && text.chars().all(is_plain) && !RESERVED_WORDS.contains(&text.to_lowercase().as_str()) && text != "."
    {
        true => text.to_owned(),
        false => quote_yaml(&text.replace('$', "$$")),
    }
}

/// Returns true for unprintable characters, the Unicode line and paragraph separators, and the byte order mark.
fn needs_yaml_escape(c: char) -> bool {
    is_unprintable(c) || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}')
}

/// Returns a double-quoted YAML scalar without control characters.
fn quote_yaml(text: &str) -> String {
    let mut out = String::new();
    for c in serde_json::Value::from(text).to_string().chars() {
        match needs_yaml_escape(c) {
            true => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            false => out.push(c),
        }
    }
    out
}

/// Returns a list, or its only item.
pub(super) fn yaml_names(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| yaml_scalar(name.as_ref())).collect();
    if let [only] = &names[..] { only.clone() } else { format!("[{}]", names.join(", ")) }
}

/// Returns a query as the value of a key with this indentation.
pub(super) fn yaml_sql(lines: &[String], indent: usize) -> String {
    // A block scalar cannot hold the control characters that a column name may have.
    match lines.iter().any(|line| line.contains(needs_yaml_escape)) {
        true => quote_yaml(&lines.join("\n")),
        false => lines.iter().fold("|".to_owned(), |text, line| format!("{text}\n{:indent$}  {line}", "")),
    }
}

/// Returns a line with a comment.
pub(super) fn commented(line: &str, comment: &str) -> String {
    let gap = if line.trim().is_empty() { "" } else { "  " };
    format!("{line}{gap}# {}\n", escape_value(comment).replace(needs_yaml_escape, " "))
}
