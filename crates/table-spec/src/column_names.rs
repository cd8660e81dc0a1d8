//! Case-insensitive matching of column names, the fallback for a name that no column has exactly.

use sheaf_errors::{ErrorKind, JobError};

/// Returns whether two names are equal apart from their case.
pub fn is_same_ignoring_case(left: &str, right: &str) -> bool {
    left.chars().flat_map(char::to_lowercase).eq(right.chars().flat_map(char::to_lowercase))
}

/// Returns the column with this name, or else the only one that differs from it in case.
///
/// # Errors
/// Several columns differ only in case. The error has the given `path`.
pub fn match_column<'c>(name: &str, columns: impl IntoIterator<Item = &'c str>, path: &str) -> Result<Option<&'c str>, JobError> {
    let mut matches: Vec<&str> = columns.into_iter().filter(|column| is_same_ignoring_case(column, name)).collect();
    if let Some(exact) = matches.iter().find(|column| **column == name) {
        return Ok(Some(exact));
    }
    matches.sort_unstable();
    matches.dedup();
    if matches.len() > 1 {
        let message = format!("column `{name}` is ambiguous: apart from its case, it matches `{}`", matches.join("` and `"));
        let error = JobError::at(path, message).with_kind(ErrorKind::UnknownColumn(name.to_owned()));
        return Err(error.hint("write one of these spellings"));
    }
    Ok(matches.pop())
}

/// Gives `name` the spelling of the column that [`match_column`] finds, and returns whether there is one.
///
/// # Errors
/// As for [`match_column`].
pub fn respell<'c>(name: &mut String, columns: impl IntoIterator<Item = &'c str>, path: &str) -> Result<bool, JobError> {
    let Some(column) = match_column(name, columns, path)? else { return Ok(false) };
    column.clone_into(name);
    Ok(true)
}
