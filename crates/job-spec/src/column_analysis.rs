//! Column analysis: what a column's profile says about its use. `sheaf init`, `sheaf data profile` and `auto` share these rules.

use sheaf_learn_statistics::profile::ColumnProfile;

/// A column with fewer values could be empty in a fold.
pub const MIN_VALUES: u64 = 5;
/// A string column with more distinct values has no categories.
pub const MAX_CATEGORIES: u64 = 50_000;
/// A column that explains at least this fraction of the target is probably computed from it.
pub const LEAKAGE_THRESHOLD: f64 = 0.98;
/// An integer target with more distinct values than this is a quantity.
pub const MAX_INTEGER_CLASSES: u64 = 10;
/// The fraction of distinct values from which a column identifies its rows. The number of them is an estimate.
const UNIQUE_FRACTION: f64 = 0.9;
/// A column with fewer values is neither unique nor text by any evidence.
const MIN_UNIQUE_VALUES: u64 = 20;
/// A column with fewer distinct values has categories rather than entities.
const MIN_ENTITIES: u64 = 50;
/// The mean number of words from which strings are text even if many of them repeat.
const SENTENCE_WORDS: f64 = 5.0;
const MIN_SENTENCES: u64 = 100;

/// The kind of values in a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnKind {
    /// There are too few values to learn from.
    Empty,
    /// All rows have the same value.
    Constant,
    /// Single words or codes that hardly repeat, or integers that number the rows.
    Identifier,
    /// Strings of several words.
    FreeText,
    /// Strings that repeat.
    Category,
    /// Dates or timestamps.
    Time,
    /// Numbers or Booleans.
    Number,
}

/// Returns whether a column holds integers.
pub fn is_integer(column: &ColumnProfile) -> bool {
    column.data_type.starts_with("int") || column.data_type.starts_with("uint")
}

/// Returns whether a column holds strings.
pub fn is_string(column: &ColumnProfile) -> bool {
    column.numbers.is_none()
}

/// Returns whether each row may have its own value.
pub fn is_nearly_unique(column: &ColumnProfile) -> bool {
    column.missing == 0 && column.distinct as f64 > UNIQUE_FRACTION * column.rows as f64
}

/// Returns whether a name is that of an identifier, such as `customer_id` or `raceId`.
pub fn is_named_like_id(name: &str) -> bool {
    let lower = name.to_lowercase();
    let last_word = lower.rsplit(['_', ' ', '.', '-']).next().unwrap_or_default();
    ["id", "key", "no", "nbr", "uuid", "index"].contains(&last_word)
        || lower.starts_with("id_")
        || name.ends_with("Id")
        || name.ends_with("ID")
}

/// Returns whether the values of a column may each stand for an entity with several rows.
pub fn may_identify_entities(column: &ColumnProfile) -> bool {
    let values = column.rows - column.missing;
    (is_string(column) || is_integer(column)) && column.distinct >= MIN_ENTITIES && 3 * column.distinct <= 2 * values
}

/// Classifies a column.
pub fn classify(column: &ColumnProfile) -> ColumnKind {
    let values = column.rows - column.missing;
    if values < MIN_VALUES {
        ColumnKind::Empty
    } else if column.distinct <= 1 && column.missing == 0 {
        ColumnKind::Constant
    } else if column.data_type == "date" || column.data_type.starts_with("timestamp") {
        ColumnKind::Time
    } else if is_string(column) {
        let rarely_repeats = column.distinct > (values / 2).clamp(MIN_UNIQUE_VALUES, MAX_CATEGORIES);
        match column.mean_words.unwrap_or(0.0) {
            words if words >= SENTENCE_WORDS && column.distinct >= MIN_SENTENCES => ColumnKind::FreeText,
            words if rarely_repeats && (words >= 1.5 || column.lacks_words) => ColumnKind::FreeText,
            _ if rarely_repeats => ColumnKind::Identifier,
            _ => ColumnKind::Category,
        }
    } else {
        let span = column.numbers.as_ref().and_then(|numbers| Some(numbers.max? - numbers.min? + 1.0));
        let numbers_rows = span == Some(column.rows as f64) || is_named_like_id(&column.name);
        let is_identifier = is_integer(column) && values > MIN_UNIQUE_VALUES && is_nearly_unique(column) && numbers_rows;
        if is_identifier { ColumnKind::Identifier } else { ColumnKind::Number }
    }
}
