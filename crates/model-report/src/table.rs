//! Tables of text, independent of their layout in a terminal or in HTML.

/// The alignment and wrapping of a table column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnAlign {
    /// Left-aligned, for text.
    Left,
    /// Right-aligned, for numbers.
    Right,
    /// Left-aligned and never wrapped. Other columns shrink instead.
    NoWrap,
}

/// A table with a title, which can be rendered as text or as HTML.
pub struct TitledTable {
    /// The heading above the table.
    pub title: String,
    /// The header and alignment of each column. The first column holds the row labels.
    pub columns: Vec<(String, ColumnAlign)>,
    /// The cells of each row, as unescaped plain text.
    pub rows: Vec<Vec<String>>,
}

impl TitledTable {
    /// Creates a table with a left-aligned label column, followed by right-aligned numeric columns.
    pub fn new<'a>(
        title: String,
        label_header: &str,
        numeric_headers: impl IntoIterator<Item = &'a str>,
        rows: Vec<Vec<String>>,
    ) -> Self {
        let numeric_headers = numeric_headers.into_iter().map(|name| (name.to_owned(), ColumnAlign::Right));
        Self {
            title,
            columns: std::iter::once((label_header.to_owned(), ColumnAlign::Left)).chain(numeric_headers).collect(),
            rows,
        }
    }

    /// Creates a table with the given column headers and alignments.
    pub fn with_columns(title: &str, headers: &[(&str, ColumnAlign)], rows: Vec<Vec<String>>) -> Self {
        Self {
            title: title.to_owned(),
            columns: headers.iter().map(|(name, align)| ((*name).to_owned(), *align)).collect(),
            rows,
        }
    }
}
