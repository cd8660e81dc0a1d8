//! Number literals in statements that change a table.
//!
//! In the default dialect, a literal that is no 64-bit integer is a double. One that is the whole value of a column takes the
//! column's type instead. Any other is rejected if it has too many digits for a double and may meet a decimal. The rest
//! become decimals if they are combined with one. Queries keep their released types and values, and only get warnings.

use std::ops::Range;

use arrow::datatypes::DataType;
use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_tokens::{SqlTokens, TokenKind};
use sheaf_table_spec::SqlDialect;

/// The most digits with which a literal is compared as a decimal. With more, the common type could leave no room for the
/// other operand.
pub(crate) const MAX_DIGITS: usize = 19;

/// The end of a query in which a literal that is combined with a decimal is a decimal too. It travels with the text, so every
/// process that plans the query sees it.
pub const EXACT_DECIMALS_HINT: &str = "\n/* sheaf: exact decimals */";

/// Returns a query with the decimal arithmetic of statements. Spark's dialect always has it.
pub fn with_exact_decimals(query: &SqlQuery) -> SqlQuery {
    match query.dialect() {
        SqlDialect::Sheaf => query.enclose("", EXACT_DECIMALS_HINT),
        SqlDialect::Spark => query.clone(),
    }
}

/// Returns the digits before and after the point if `text` is a number without an exponent.
fn split_number(text: &str) -> Option<(&str, &str)> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let has_only_digits = whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
    (has_only_digits && whole.len() + fraction.len() > 0).then(|| (whole.trim_start_matches('0'), fraction.trim_end_matches('0')))
}

/// Returns whether `text` is a number whose digits the planner may lose.
fn is_too_long(text: &str) -> bool {
    let Some(digits) = split_number(text) else { return false };
    if text.parse::<i64>().is_ok() || text.parse::<u64>().is_ok() {
        return false;
    }
    digits.0.len().max(1) + digits.1.len() > MAX_DIGITS
        || text.parse::<f64>().is_ok_and(|double| split_number(&double.to_string()) != Some(digits))
}

/// Returns the SQL of a value for a column of the type `to`, if it is a literal that needs a type of its own.
pub fn type_literal(value: &str, to: &DataType) -> Option<String> {
    split_number(value)?;
    match to {
        DataType::Decimal128(precision, scale) => Some(format!("DECIMAL({precision},{scale}) '{value}'")),
        DataType::Utf8 if is_too_long(value) => Some(format!("'{value}'")),
        DataType::Float32 | DataType::Float64 if is_too_long(value) => Some(format!("{value}e0")),
        _ => None,
    }
}

/// Returns whether a type is a decimal or contains one.
pub fn has_decimal(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) | DataType::Map(item, _) => has_decimal(item.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_decimal(field.data_type())),
        _ => data_type.is_decimal(),
    }
}

/// Rejects a literal that may lose digits. A number is accepted if no column, cast or other table can supply a decimal.
pub fn check_literals(sql: &SqlQuery, has_decimal_column: bool, path: &str) -> Result<(), JobError> {
    let tokens = SqlTokens::new(sql);
    let may_add_decimal = |index: usize| ["from", "decimal", "numeric"].iter().any(|word| tokens.matches(index, word));
    check_tokens(&tokens, has_decimal_column || (0..tokens.count()).any(may_add_decimal), path)
}

/// Returns a warning for the first literal of a query that [`check_literals`] would reject in a statement.
pub(crate) fn find_literal_warning(sql: &SqlQuery, has_decimal_column: bool, path: &str) -> Option<String> {
    let error = check_tokens(&SqlTokens::new(sql), has_decimal_column, path).err()?;
    Some(format!("{path}: {}; {}", error.message, error.hint.unwrap_or_default()))
}

/// Returns the tokens of each value in each row, if `VALUES` is at `keyword`.
pub fn split_values(tokens: &SqlTokens<'_>, keyword: usize) -> Vec<Vec<Range<usize>>> {
    let mut rows = Vec::new();
    let mut index = keyword;
    while tokens.matches(index, if index == keyword { "values (" } else { ", (" }) {
        rows.extend(tokens.split_list(index + 1));
        index = tokens.closer(index + 1).unwrap_or(tokens.count()) + 1;
    }
    rows
}

/// Rejects a `VALUES` list in which a string such as '01067' would take the type of a number in its column.
fn check_values(tokens: &SqlTokens<'_>, keyword: usize, path: &str) -> Result<(), JobError> {
    let rows = split_values(tokens, keyword);
    for column in 0..rows.first().map_or(0, Vec::len) {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let Some(number) = cells.clone().map(|cell| tokens.text(cell.clone())).find(|text| split_number(text).is_some()) else {
            continue;
        };
        let strings = cells.filter(|cell| cell.len() == 1 && tokens.kind(cell.start) == Some(TokenKind::Text));
        if let Some(text) = strings.map(|cell| tokens.value(cell.start)).find(|text| split_number(text).is_some()) {
            let error = JobError::at(path, format!("the string '{text}' becomes a number beside {number} in VALUES"));
            return Err(error.hint("quote all values of the column, or none"));
        }
    }
    Ok(())
}

fn check_tokens(tokens: &SqlTokens<'_>, may_meet_decimal: bool, path: &str) -> Result<(), JobError> {
    (0..tokens.count()).try_for_each(|index| check_values(tokens, index, path))?;
    if tokens.dialect == SqlDialect::Spark || !may_meet_decimal {
        return Ok(());
    }

    let mut end = 0;
    for index in 0..tokens.count() {
        // A number with a point has several tokens.
        let start = tokens.bytes(index..index + 1).start;
        if start < end {
            continue;
        }
        let word = tokens.sql[start..].split(|c: char| !(c.is_alphanumeric() || c == '.' || c == '_')).next().unwrap_or_default();
        end = start + word.len();
        let number = word.replace('_', "");
        let sign = if index > 0 && tokens.matches(index - 1, "-") { "-" } else { "" };
        if let Some((whole, fraction)) = split_number(&number)
            && !word.starts_with('_')
            && is_too_long(&format!("{sign}{number}"))
        {
            let decimal = format!("DECIMAL({}, {}) '{number}'", whole.len() + fraction.len(), fraction.len());
            let error = JobError::at(path, format!("the number {number} may lose digits as a double"));
            return Err(error.hint(format!("write {decimal} to keep them, or {number}e0 for a double")));
        }
    }
    Ok(())
}
