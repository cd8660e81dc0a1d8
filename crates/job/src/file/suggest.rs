//! What is said of an unknown name: the one that was meant, or those there are.

use sheaf_learn::suggest::nearest;

pub use sheaf_learn::suggest::folded;

/// `did you mean X?`, or else the known names.
pub fn did_you_mean(name: &str, known: &[&str]) -> String {
    match nearest(name, known.iter().copied()) {
        Some(candidate) => format!("did you mean `{candidate}`?"),
        None if known.is_empty() => "there are none".into(),
        None => format!("known: {}", known.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slip_is_answered_and_a_stranger_gets_the_list() {
        assert_eq!(did_you_mean("colums", &["columns", "checks"]), "did you mean `columns`?");
        assert_eq!(did_you_mean("banana", &["columns", "checks"]), "known: columns, checks");
        assert_eq!(did_you_mean("banana", &[]), "there are none");
    }
}
