//! Compatibility with SQL that parses dates itself. Up to Sheaf 0.4, `30.01.2024` was a string in JSON files and workbooks,
//! so queries take such columns apart with string functions. Those would fail on a date, or see it in ISO format.

use arrow::datatypes::DataType;
use sheaf_formats::table::OpenTable;
use sheaf_formats::types;
use sheaf_table_spec::sql_tokens::SqlTokens;
use sheaf_table_spec::{SqlQuery, TableSpec};

/// The prefixes of the functions whose first argument is a string if they have more than one.
const STRING_FUNCTIONS: [&str; 13] = [
    "to_date",
    "to_timestamp",
    "try_to_",
    "to_unixtime",
    "strptime",
    "substr",
    "left",
    "right",
    "split",
    "replace",
    "regexp_",
    "starts_with",
    "ends_with",
];

/// In a table that has dates with the year last, reads the inferred date columns that a query parses as strings.
pub(super) fn keep_parsed_dates_as_text(opened: &mut OpenTable, table: &TableSpec, queries: &[&SqlQuery]) {
    if opened.files.first().and_then(|file| file.decoding.as_ref()?.dates).is_none() {
        return;
    }
    for column in opened.columns.iter_mut().filter(|column| !opened.partitions.columns.contains(column)) {
        let name = &column.name;
        let is_inferred = !table.schema.contains_key(name) && !table.types.contains_key(name);
        let is_date = types::parse(&column.kind).is_some_and(|data_type| data_type.is_temporal());
        if is_inferred && is_date && queries.iter().any(|query| is_used_as_string(query, name)) {
            column.kind = types::name(&DataType::Utf8);
            opened.warnings.push(format!(
                "tables.{}: column `{name}` holds dates, but is read as text because the query parses it or matches a pattern; \
                 use the column as it is to get dates",
                table.name
            ));
        }
    }
}

/// Returns whether a column of this name precedes LIKE, or is the first of several arguments of a string function. Tokens
/// are examined because the query cannot be planned before the type is known.
fn is_used_as_string(query: &SqlQuery, column: &str) -> bool {
    let tokens = SqlTokens::new(query);
    let is_column = |index: usize| tokens.name(index).is_some_and(|name| name.eq_ignore_ascii_case(column));
    (0..tokens.count()).any(|index| {
        let function = tokens.value(index).to_ascii_lowercase();
        let is_call = tokens.matches(index + 1, "(") && STRING_FUNCTIONS.iter().any(|prefix| function.starts_with(prefix));
        // Skip the name of a table.
        let argument = if tokens.matches(index + 3, ".") { index + 4 } else { index + 2 };
        let precedes =
            |index: usize, words: &[&str]| is_column(index) && words.iter().any(|word| tokens.matches(index + 1, word));
        (is_call && precedes(argument, &[",", "from"])) || precedes(index, &["like", "not like"])
    })
}
