//! Text from providers and machines, made short and printable for the Raft log, terminals and the web UI.

/// The number of characters that are kept of a message or a log line.
const MAX_LINE_CHARS: usize = 400;

/// The limits of the end of a log.
const MAX_LOG_LINES: usize = 20;
const MAX_LOG_BYTES: usize = 2_000;

/// Limits a message to one short line.
pub(super) fn shorten(message: &str) -> String {
    message.chars().take(MAX_LINE_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Returns the last lines of a log that are not blank, without their colors.
pub(super) fn take_log_tail(log: &str) -> String {
    let cleaned = log.rsplit(['\n', '\r']).map(|line| shorten(remove_escape_sequences(line).trim_end()));
    let mut lines = Vec::new();
    let mut bytes = 0;
    for line in cleaned.filter(|line| !line.trim().is_empty()).take(MAX_LOG_LINES) {
        bytes += line.len() + 1;
        if bytes > MAX_LOG_BYTES {
            break;
        }
        lines.push(line);
    }
    lines.reverse();
    lines.join("\n")
}

fn remove_escape_sequences(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let mut text = parts.next().unwrap_or_default().to_owned();
    text.extend(parts.filter_map(|part| Some(part.split_once(|c: char| c.is_ascii_alphabetic())?.1)));
    text
}

/// Hides everything that has the form of a join token, including those of earlier leaders.
pub(super) fn redact_join_tokens(text: &str) -> String {
    /// The length of the signature alone, which tells a token from a host name.
    const MIN_TOKEN_BYTES: usize = 43;
    const PREFIX: &str = "sheaf1.";

    let mut parts = text.split(PREFIX);
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_.".contains(c));
        redacted.extend(if part.len() - rest.len() >= MIN_TOKEN_BYTES { ["[redacted]", rest] } else { [PREFIX, part] });
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_tail_is_bounded_and_printable() {
        assert_eq!(take_log_tail("a\r\n\n\x1b[1;31merror\x1b[0m:\x07b \n"), "a\nerror: b");
        assert_eq!(take_log_tail(&"x\n".repeat(100)).lines().count(), MAX_LOG_LINES);
        let tail = take_log_tail(&format!("{}last", format!("{}\n", "語".repeat(5_000)).repeat(9)));
        assert!(tail.len() <= MAX_LOG_BYTES && tail.ends_with("語\nlast"));
    }

    #[test]
    fn join_tokens_are_redacted_but_host_names_are_not() {
        let text = format!("+ T='sheaf1.{0}.{0}' sheaf1.example.net", "a-_9".repeat(11));
        assert_eq!(redact_join_tokens(&text), "+ T='[redacted]' sheaf1.example.net");
    }
}
