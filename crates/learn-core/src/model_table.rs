//! Tables that describe a fitted model, such as its topics or association rules. `sheaf models table` prints them.

use serde_json::Value;

/// A named table, whose rows are computed as they are read.
pub struct ModelTable<'a> {
    /// The table's name.
    pub name: &'static str,
    /// The column names.
    pub columns: &'static [&'static str],
    /// The rows, each a JSON array with one value per column.
    pub rows: Box<dyn Iterator<Item = Value> + 'a>,
}

impl<'a> ModelTable<'a> {
    /// Creates a table whose rows are computed when they are read.
    pub fn new(name: &'static str, columns: &'static [&'static str], rows: impl Iterator<Item = Value> + 'a) -> Self {
        Self { name, columns, rows: Box::new(rows) }
    }
}
