//! "Did you mean" suggestions by edit distance, for parameters, columns and job file keys.

/// Returns the known name closest to `name`, if their edit distance is at most a third of the length of `name`. One
/// edit is always allowed.
pub fn closest_name<'k>(name: &str, candidates: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    let name_chars = lowercase_chars(name);
    let limit = (name_chars.len() / 3).max(1);
    let similar_length = candidates
        .into_iter()
        .map(|candidate| (candidate, lowercase_chars(candidate)))
        .filter(|(_, other)| other.len().abs_diff(name_chars.len()) <= limit);
    let scored = similar_length.map(|(candidate, other)| (edit_distance(&name_chars, &other), candidate));
    scored.filter(|(edits, _)| *edits <= limit).min_by_key(|(edits, _)| *edits).map(|(_, candidate)| candidate)
}

/// Returns the ASCII letters and digits of a name in lower case, so that `maxIter`, `max_iter` and `max-iter` compare
/// equal.
pub fn normalize_name(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect()
}

/// Returns the characters of a name in lower case.
fn lowercase_chars(name: &str) -> Vec<char> {
    name.chars().flat_map(char::to_lowercase).collect()
}

/// Returns the optimal string alignment distance: the number of insertions, deletions, substitutions and adjacent
/// transpositions between two names.
fn edit_distance(a: &[char], b: &[char]) -> usize {
    // `distances[i][j]` is the distance between the first `i` characters of `a` and the first `j` characters of `b`.
    let mut distances: Vec<Vec<usize>> = vec![(0..=b.len()).collect()];
    for i in 1..=a.len() {
        let mut row = vec![i];
        for j in 1..=b.len() {
            let substitution_cost = distances[i - 1][j - 1] + usize::from(a[i - 1] != b[j - 1]);
            let mut best = substitution_cost.min(distances[i - 1][j] + 1).min(row[j - 1] + 1);
            // The last two characters are transposed.
            if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                best = best.min(distances[i - 2][j - 2] + 1);
            }
            row.push(best);
        }
        distances.push(row);
    }
    distances[a.len()][b.len()]
}

/// Formats up to twelve names as a comma-separated list, followed by the number of remaining names.
pub fn format_name_list<'a>(names: impl Iterator<Item = &'a str> + Clone) -> String {
    let total = names.clone().count();
    let listed_names: Vec<String> = names.take(12).map(|n| format!("`{n}`")).collect();
    let remainder = if total > listed_names.len() { format!(" and {} more", total - listed_names.len()) } else { String::new() };
    format!("{}{remainder}", listed_names.join(", "))
}

/// Returns a hint for an unknown name: the closest match if there is one, and otherwise `intro` followed by the
/// available names.
pub fn suggest_name<'a>(name: &str, available: impl Iterator<Item = &'a str> + Clone, intro: &str) -> String {
    match closest_name(name, available.clone()) {
        Some(closest) => format!("did you mean `{closest}`?"),
        None => format!("{intro} {}", format_name_list(available)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_without_their_punctuation() {
        assert_eq!(normalize_name("maxIter"), normalize_name("max_iter"));
        assert_ne!(normalize_name("maxIter"), normalize_name("max_iters"));
    }

    fn check(name: &str, candidates: &[&str], expected: Option<&str>) {
        assert_eq!(closest_name(name, candidates.iter().copied()), expected, "{name}");
    }

    #[test]
    fn a_swap_is_one_edit() {
        let edits = |a: &str, b: &str| edit_distance(&lowercase_chars(a), &lowercase_chars(b));
        assert_eq!((edits("tain", "train"), edits("trian", "train"), edits("", "abc"), edits("ab", "ab")), (1, 1, 3, 0));
    }

    #[test]
    fn only_close_names_are_suggested() {
        check("colums", &["checks", "columns"], Some("columns"));
        check("banana", &["checks", "columns"], None);
        check("Max_Iteration", &["max_iterations", "tolerance"], Some("max_iterations"));
        check("yy", &["y", "x"], Some("y"));
        check("köln", &["KÖLM", "bern"], Some("KÖLM"));
        check("x", &[], None);
    }

    #[test]
    fn the_first_of_equally_close_names_is_suggested() {
        check("cat", &["bat", "hat"], Some("bat"));
    }
}
