//! "Did you mean" suggestions for unknown names.

use sheaf_errors::suggest::closest_name;
pub use sheaf_errors::suggest::normalize_name;

/// Returns a hint with the closest known name, or with all known names if none is close.
pub fn did_you_mean(name: &str, candidates: &[&str]) -> String {
    match closest_name(name, candidates.iter().copied()) {
        Some(candidate) => format!("did you mean `{candidate}`?"),
        None if candidates.is_empty() => "there are none".into(),
        None => format!("expected one of: {}", candidates.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_a_close_match_or_lists_known_names() {
        assert_eq!(did_you_mean("colums", &["columns", "checks"]), "did you mean `columns`?");
        assert_eq!(did_you_mean("banana", &["columns", "checks"]), "expected one of: columns, checks");
        assert_eq!(did_you_mean("banana", &[]), "there are none");
    }
}
