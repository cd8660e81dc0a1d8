//! Number literals in statements that change a table.
//!
//! In the default dialect, a literal that is no 64-bit integer is a double. One that is the whole value of a column takes the
//! column's type instead. Any other is rejected if it has too many digits for a double and may meet a decimal. The rest
//! become decimals if they are combined with one. Queries keep their released types and values, and only get warnings.

use arrow::datatypes::DataType;
use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::SqlStatement;
use sheaf_sql_syntax::tree::{NodeKind, SyntaxNode};
use sheaf_table_spec::SqlDialect;

/// The most digits with which a literal is compared as a decimal. With more, the common type could leave no room for the
/// other operand.
pub(crate) const MAX_DIGITS: usize = 19;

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
pub fn check_literals(tree: &SyntaxNode, dialect: SqlDialect, has_decimal_column: bool, path: &str) -> Result<(), JobError> {
    let may_add_decimal = |node: &SyntaxNode| match node.kind {
        NodeKind::Select => node.child(NodeKind::Table).is_some(),
        other => other == NodeKind::Type,
    };
    tree.find(NodeKind::Values).try_for_each(|values| check_values(values, path))?;
    if dialect == SqlDialect::Sheaf && (has_decimal_column || tree.descendants().any(may_add_decimal)) {
        check_digits(tree, path)?;
    }
    Ok(())
}

/// Returns a warning for the first literal of a valid query that [`check_literals`] would reject in a statement.
pub(crate) fn find_literal_warning(sql: &SqlQuery, has_decimal_column: bool, path: &str) -> Option<String> {
    let tree = SqlStatement::parse(sql).ok()?.tree;
    let may_meet_decimal = has_decimal_column && sql.dialect() == SqlDialect::Sheaf;
    let error = tree.find(NodeKind::Values).find_map(|values| check_values(values, path).err());
    let error = error.or_else(|| may_meet_decimal.then(|| check_digits(&tree, path))?.err())?;
    Some(format!("{path}: {}; {}", error.message, error.hint.unwrap_or_default()))
}

/// Rejects a `VALUES` list in which a string such as '01067' would take the type of a number in its column.
fn check_values(values: &SyntaxNode, path: &str) -> Result<(), JobError> {
    let rows = values.list_rows();
    for column in 0..rows.first().map_or(0, |row| row.len()) {
        let find_digits = |kind: NodeKind| {
            let cells = rows.iter().filter_map(|row| row.get(column)).map(SyntaxNode::content);
            cells.filter(|cell| cell.kind == kind).map(SyntaxNode::name).find(|text| split_number(text).is_some())
        };
        if let (Some(number), Some(text)) = (find_digits(NodeKind::Number), find_digits(NodeKind::String)) {
            let error = JobError::at(path, format!("the string '{text}' becomes a number beside {number} in VALUES"));
            return Err(error.hint("quote all values of the column, or none"));
        }
    }
    Ok(())
}

/// Rejects the first number that a double may not hold.
fn check_digits(tree: &SyntaxNode, path: &str) -> Result<(), JobError> {
    for literal in tree.find(NodeKind::Number).map(SyntaxNode::name).filter(|literal| is_too_long(literal)) {
        if let Some((whole, fraction)) = split_number(literal) {
            let number = literal.trim_start_matches(['-', '+']);
            let decimal = format!("DECIMAL({}, {}) '{number}'", whole.len() + fraction.len(), fraction.len());
            let error = JobError::at(path, format!("the number {number} may lose digits as a double"));
            return Err(error.hint(format!("write {decimal} to keep them, or {number}e0 for a double")));
        }
    }
    Ok(())
}
