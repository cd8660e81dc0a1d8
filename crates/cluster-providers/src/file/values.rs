//! Checks of single values, which several sections share.

use crate::error::{ProviderError, ensure};

/// Returns whether the text is safe as a file name, a tag and a part of a DNS label.
pub(crate) fn is_identifier(text: &str, max_length: usize) -> bool {
    let has_valid_characters = text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    has_valid_characters && (1..=max_length).contains(&text.len()) && !text.starts_with('-') && !text.ends_with('-')
}

pub(super) fn check_identifier(key: &str, text: &str, max_length: usize) -> Result<(), ProviderError> {
    let problem = if text.is_empty() { "missing".to_owned() } else { format!("`{text}`") };
    ensure(
        is_identifier(text, max_length),
        format!("`{key}` is {problem}; set it to a name of at most {max_length} lowercase letters, digits and inner hyphens"),
    )
}

/// Requests carry credentials, so only an endpoint on loopback may do without TLS.
pub(super) fn check_endpoint(key: &str, endpoint: Option<&str>) -> Result<(), ProviderError> {
    let Some(endpoint) = endpoint else { return Ok(()) };
    let is_safe = url::Url::parse(endpoint).is_ok_and(|url| {
        url.scheme() == "https" || (url.scheme() == "http" && matches!(url.host_str(), Some("127.0.0.1" | "localhost" | "[::1]")))
    });
    ensure(is_safe, format!("`{key}` is `{endpoint}`; use an https URL, or an http URL on loopback"))
}
