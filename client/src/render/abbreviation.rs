//! Short forms of IDs and times, for listings.

use sheaf_model_report::format;

/// Number of characters that a listing keeps from the start and from the end of a long string.
///
/// The end gets more because it holds the root cause of an error. `sheaf jobs show` prints the full string.
const PREFIX_AND_SUFFIX_CHARS: [usize; 2] = [40, 80];

/// Shortens a long string for a listing by replacing its middle with an ellipsis.
pub(super) fn elide_middle(text: &str) -> String {
    let [prefix_len, suffix_len] = PREFIX_AND_SUFFIX_CHARS;
    let chars: Vec<char> = text.chars().collect();
    if chars.len() <= prefix_len + suffix_len {
        return text.to_owned();
    }
    let part = |chars: &[char]| chars.iter().collect::<String>().trim().to_owned();
    format!("{} … {}", part(&chars[..prefix_len]), part(&chars[chars.len() - suffix_len..]))
}

/// Formats a Unix time in milliseconds together with how long ago it was.
pub(super) fn format_time_ago(ms: u64, now_ms: u64) -> String {
    let ago = format::seconds(now_ms.saturating_sub(ms) as f64 / 1e3);
    format!("{} ({ago} ago)", format_timestamp(ms))
}

/// Formats a Unix time in milliseconds as an RFC 3339 timestamp in UTC.
pub(super) fn format_timestamp(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(chrono::DateTime::from_timestamp_millis);
    time.map_or_else(|| format!("{ms} ms"), |time| time.to_rfc3339_opts(chrono::SecondsFormat::Millis, /* use_z */ true))
}
