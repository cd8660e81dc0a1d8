//! Frame columns: the description of each column of a Spark query that ends with FOR FRAME.

use serde::Serialize;

/// The properties of a column that a result's schema cannot express.
#[derive(Debug, Serialize)]
pub struct FrameColumn<'a> {
    /// The position, which makes the label unique.
    pub position: usize,
    /// The name in Spark, which may be repeated.
    pub name: &'a str,
    /// The name of the input column that it copies.
    pub origin: Option<&'a str>,
    /// The direction and the null ordering, if the column is a sort key and not part of the result.
    pub order: Option<&'a str>,
}

impl FrameColumn<'_> {
    /// Returns the column's name in the result, which is this description in JSON.
    pub fn to_label(&self) -> String {
        serde_json::json!(self).to_string()
    }
}
