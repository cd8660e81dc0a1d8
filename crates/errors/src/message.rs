//! Formatting of error messages: chains of causes, and the limit on their length.

/// Maximum length of an error message in bytes. A message may quote user data and must fit in size-limited RPC
/// messages.
pub(crate) const MAX_MESSAGE_BYTES: usize = 8 << 10;

/// Removes the middle of a message that exceeds the maximum length.
pub fn truncate_message(text: String) -> String {
    if text.len() <= MAX_MESSAGE_BYTES {
        return text;
    }
    // Keep 3/4 of the limit from the start and 1/8 from the end, which leaves space for the omission notice.
    let (head, tail) =
        (text.floor_char_boundary(MAX_MESSAGE_BYTES / 4 * 3), text.ceil_char_boundary(text.len() - MAX_MESSAGE_BYTES / 8));
    format!("{} … ({} bytes omitted) … {}", &text[..head], tail - head, &text[tail..])
}

/// Formats an error and its chain of causes on one line, skipping causes that the message already contains.
pub fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}
