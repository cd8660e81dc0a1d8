//! Detection of merged rows in valid CSV: a value that begins with a literal quote, and a later one that ends with an inch
//! mark, enclose the rows between them as if they were one quoted field.

use arrow::array::StringArray;
use serde::{Deserialize, Serialize};

use super::quote_style::LITERAL_QUOTES_HINT;

/// The evidence from the values of a file that span lines.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct MultilineValues {
    /// The start of a value each of whose lines completes a row.
    suspect: Option<String>,
    /// Whether any other value spans lines, which shows that the file's writer quotes line breaks.
    has_others: bool,
}

impl MultilineValues {
    /// Examines the values of the column at `index` in a file of `width` columns.
    pub(super) fn observe(&mut self, values: &StringArray, index: usize, width: usize, delimiter: char) {
        for (first, rest) in values.iter().flatten().filter_map(|value| value.split_once('\n')) {
            let mut counts = rest.rsplit('\n').map(|line| line.matches(delimiter).count());
            let are_rows = width > 1
                && first.matches(delimiter).count() == width - 1 - index
                && counts.next() == Some(index)
                && counts.all(|count| count == width - 1);
            self.has_others |= !are_rows;
            if self.has_others {
                return;
            }
            self.suspect.get_or_insert_with(|| first.chars().take_while(|c| *c != delimiter && *c != '\r').take(40).collect());
        }
    }

    pub(super) fn merge(&mut self, next: Self) {
        self.suspect = self.suspect.take().or(next.suspect);
        self.has_others |= next.has_others;
    }

    pub(super) fn warning(&self, path: &str) -> Option<String> {
        let start = self.suspect.as_ref().filter(|_| !self.has_others)?;
        Some(format!("the quoted field starting with `{start}` in {path} spans lines that look like rows; {LITERAL_QUOTES_HINT}"))
    }
}
