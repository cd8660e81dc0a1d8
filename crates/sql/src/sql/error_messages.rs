//! Translates DataFusion errors into Sheaf's error style: lower case, without prefixes, and with hints such as similar
//! names.

use std::collections::BTreeSet;

use datafusion::common::{DataFusionError, SchemaError, TableReference};
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use sheaf_errors::suggest::closest_name;
use sheaf_errors::{ErrorKind, JobError};
use sheaf_formats::types::OPAQUE_KEY;

use super::catalog::QueryScope;
use crate::functions::catalog::describe_functions;
use crate::nesting_limit::MAX_SQL_DEPTH;
use crate::rejection::RejectedSqlError;
use crate::workarounds::aggregate_name_collisions;

/// The path that errors use in place of a job file key to refer to an ad-hoc statement.
pub const JOB_PATH: &str = "sql";

/// Converts an error from planning `sql` into a [`JobError`] with a location and a hint.
pub(super) fn planning_error(error: &DataFusionError, scope: &QueryScope, sql: &str, path: &str) -> JobError {
    if let DataFusionError::External(inner) = error.find_root()
        && let Some(rejection) = inner.downcast_ref::<RejectedSqlError>()
    {
        return JobError::at(path, &rejection.problem).hint(&rejection.remedy);
    }
    let text = message(error);
    if let DataFusionError::SchemaError(inner, _) = error.find_root()
        && let SchemaError::FieldNotFound { field, .. } = inner.as_ref()
    {
        let columns: Vec<_> =
            scope.table_schemas.iter().flat_map(|(_, s)| s.fields().iter().map(|f| f.name().as_str())).collect();
        let location = path_with_position(path, sql, field.relation.as_ref().map(TableReference::table), field.name());
        return JobError::at(location, format!("column `{}` not found", field.flat_name()))
            .with_kind(ErrorKind::UnknownColumn(field.name.clone()))
            .hint(column_hint(field.name(), &columns));
    }
    if let Some(rest) = text.strip_prefix("table '") {
        let name = rest.split('\'').next().unwrap_or(rest).trim_start_matches("datafusion.public.");
        let names: Vec<_> = scope.table_schemas.iter().map(|(name, _)| name.as_str()).collect();
        return JobError::at(path_with_position(path, sql, None, name), format!("table `{name}` not found"))
            .hint(format!("known tables: {}", names.join(", ")));
    }
    if aggregate_name_collisions::is_name_collision(&message(error)) {
        let name = text.split('"').nth(1).or_else(|| text.rsplit(' ').next()).unwrap_or_default();
        return JobError::at(path, format!("two columns or expressions have the same name `{name}`"))
            .hint("generated names ignore casts and parentheses; compute one of them in a subquery and rename it there with AS");
    }
    if let Some(column_error) = unsupported_column_error(scope, sql, path) {
        return column_error;
    }
    let original = error.find_root().to_string();
    if let Some(function) = original.split_once("error: Function '").and_then(|(_, rest)| rest.split('\'').next())
        && original.contains("received String")
    {
        return string_argument_error(function, scope, path);
    }
    // The first letter is omitted so that the pattern matches in either case.
    if let Some(name) = text.split_once("nvalid function '").and_then(|(_, rest)| rest.split('\'').next()) {
        return unknown_function(name, scope, path_with_position(path, sql, None, name));
    }
    if let Some((_, name)) = text.split_once("nvalid qualifier ") {
        return JobError::at(path, format!("`{name}` in `{name}.*` is not a table"))
            .hint(format!("use a table or alias of the FROM clause, or write unnest({name}) for the fields of a struct"));
    }
    JobError::at(path, text)
}

/// Returns `path` with the line and column where `name` occurs in `sql`, as in `prepare[3:14]`.
fn path_with_position(path: &str, sql: &str, table: Option<&str>, name: &str) -> String {
    // A one-line ad-hoc query needs no position.
    if path == JOB_PATH && !sql.trim().contains('\n') {
        return path.to_owned();
    }
    let tokens = Tokenizer::new(&GenericDialect {}, sql).tokenize_with_location().unwrap_or_default();
    let word_at = |index: usize| match &tokens.get(index)?.token {
        Token::Word(word) => Some(word.value.as_str()),
        _ => None,
    };
    let has_table_qualifier = |index: usize| {
        table.is_none_or(|table| index >= 2 && word_at(index - 2) == Some(table) && tokens[index - 1].token == Token::Period)
    };
    let find_name = |require_qualifier: bool| {
        (0..tokens.len()).find(|index| word_at(*index) == Some(name) && (!require_qualifier || has_table_qualifier(*index)))
    };
    // Prefer an occurrence that has the table qualifier.
    match find_name(/* require_qualifier */ true).or_else(|| find_name(/* require_qualifier */ false)) {
        Some(index) => format!("{path}[{}:{}]", tokens[index].span.start.line, tokens[index].span.start.column),
        None => path.to_owned(),
    }
}

fn unknown_function(name: &str, scope: &QueryScope, location: String) -> JobError {
    let function_names: Vec<String> = describe_functions(&scope.state)
        .into_iter()
        .flat_map(|function| std::iter::once(function.name).chain(function.aliases))
        .collect();
    let error = JobError::at(location, format!("unknown function `{name}`"));
    match closest_name(name, function_names.iter().map(String::as_str)) {
        Some(suggestion) => error.hint(format!("did you mean `{suggestion}`? `sheaf sql --functions` lists all functions")),
        None => error.hint("`sheaf sql --functions` lists all functions"),
    }
}

/// Returns an error if `sql` names a column of an unsupported type. The planner sees such a column as `NULL`.
fn unsupported_column_error(scope: &QueryScope, sql: &str, path: &str) -> Option<JobError> {
    let words: BTreeSet<&str> = sql.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
    let mut fields = scope.table_schemas.iter().flat_map(|(_, schema)| schema.fields());
    let (field, type_name) =
        fields.find_map(|f| Some((f, f.metadata().get(OPAQUE_KEY)?)).filter(|(f, _)| words.contains(f.name().as_str())))?;
    let error = JobError::at(path, format!("column `{}` has the type {type_name}, which is not supported", field.name()));
    Some(error.hint("flatten it into separate columns before reading the table"))
}

/// Returns the error for a numeric function that was called with a string.
fn string_argument_error(function: &str, scope: &QueryScope, path: &str) -> JobError {
    let fields = scope.table_schemas.iter().flat_map(|(_, schema)| schema.fields());
    let string_columns: Vec<String> =
        fields.filter(|f| f.data_type().is_string()).map(|f| format!("`{}`", f.name())).take(10).collect();
    let error = JobError::at(
        path,
        format!("{function} expects a number, but got a string; the string columns are {}", string_columns.join(", ")),
    );
    error.hint(
        "cast the column, declare its type in the table's `schema`, or set its null markers with `csv: {null: …}` if the \
         table is a text file",
    )
}

/// Returns the hint for an unknown column: a scope or case problem, a similar name, or the list of columns.
fn column_hint(name: &str, columns: &[&str]) -> String {
    if columns.contains(&name) {
        return format!(
            "a table has a column `{name}`, but it is not in scope here; check that the table is in FROM and that the \
             qualifier is correct"
        );
    }
    if let Some(case_variant) = columns.iter().find(|c| c.eq_ignore_ascii_case(name)) {
        return format!("names are case-sensitive: `{case_variant}`");
    }
    if let Some(suggestion) = closest_name(name, columns.iter().copied()) {
        return format!("did you mean `{suggestion}`?");
    }
    if columns.is_empty() {
        return "check the spelling, and that a table in FROM has this column".to_owned();
    }
    let mut unique_names = BTreeSet::new();
    let columns: Vec<_> = columns.iter().copied().filter(|c| unique_names.insert(*c)).collect();
    let listed_columns: Vec<_> = columns.iter().take(40).copied().collect();
    let ellipsis = if columns.len() > listed_columns.len() { ", …" } else { "" };
    format!("known columns: {}{ellipsis}", listed_columns.join(", "))
}

/// Returns the message of a DataFusion error in Sheaf's style: lower case, without the error kind prefix or a final
/// period.
pub fn message(error: &DataFusionError) -> String {
    let text = match error.find_root() {
        DataFusionError::Plan(m) | DataFusionError::NotImplemented(m) | DataFusionError::Execution(m) => m.clone(),
        DataFusionError::SQL(e, _) => e.to_string(),
        other => other.strip_backtrace(),
    };
    normalize_error_message(&text)
}

/// Normalizes a DataFusion error message that is available only as a string, and replaces known cryptic messages.
pub fn normalize_error_message(text: &str) -> String {
    let error_text = text.split("\nbacktrace:").next().unwrap_or(text).trim();
    let error_text = ["Error during planning: ", "Schema error: ", "Arrow error: ", "sql parser error: "]
        .iter()
        .fold(error_text, |t, prefix| t.strip_prefix(prefix).unwrap_or(t));
    // Some messages end with a dump of the syntax tree, as in `Identifier(Ident { value: "x", span: Span(…) })`.
    if error_text.contains("span: Span(") {
        let is_dump = |word: &&str| {
            word.contains(['(', '{', '['])
                || word.chars().skip(1).any(char::is_uppercase) && !word.chars().all(char::is_uppercase)
        };
        let problem = error_text.split(' ').take_while(|word| !is_dump(word)).collect::<Vec<_>>().join(" ");
        let remedy = match problem.to_lowercase().contains("interval") {
            true => "write a computed interval as n * INTERVAL '1 hour'",
            false => "write a field of a struct as s['name']",
        };
        return format!("this syntax is not supported ({}); {remedy}", problem.trim_end_matches([':', '.']).to_lowercase());
    }
    // Some of the patterns below omit their first letter so that they match in either case.
    if error_text.contains("does not support logical expression")
        && ["Subquery", "Exists", "OuterReference"].iter().any(|name| error_text.contains(name))
    {
        return "a subquery that refers to the outer query in this way is not supported yet: write it as a join, or with a window"
            .to_owned();
    }
    if let Some(function) = error_text.strip_prefix("[return_type] ").and_then(|t| t.strip_suffix(" not supported for Null")) {
        return format!("{}(NULL) has no type: write {0}(CAST(NULL AS DOUBLE))", function.to_lowercase());
    }
    let compares_duration =
        error_text.contains("annot infer common argument type for comparison") && error_text.contains("Duration(");
    if compares_duration || error_text.contains("Only intervals with the same data type are comparable") {
        return "a difference of timestamps is not a number; compare it with an interval, as in `> INTERVAL '3' DAY`".to_owned();
    }
    if error_text.contains("annot automatically convert") && error_text.ends_with(" to Null") {
        return "a NULL that determines the type of a column needs a cast, as in CAST(NULL AS BIGINT)".to_owned();
    }
    if error_text.contains("Accumulator for (Null") {
        return "the average of an untyped NULL has no type; use avg(CAST(… AS DOUBLE))".to_owned();
    }
    if error_text.contains("onflicting ordering requirements in aggregate functions") {
        return "these aggregates cannot have different ORDER BY in one SELECT yet: write \
                array_to_string(array_agg(x ORDER BY …), ',') for string_agg, or compute each in a separate subquery"
            .to_owned();
    }
    if let Some((_, found_token)) = error_text.split_once("xpected: ), found: ")
        && let Some(set_operator) = ["UNION", "INTERSECT", "EXCEPT"]
            .into_iter()
            .find(|set_operator| found_token.to_uppercase().starts_with(*set_operator))
    {
        return format!(
            "expected: ), found: {found_token}; if a subquery begins with a parenthesis, write (SELECT * FROM ((…) {set_operator} …))"
        );
    }
    let type_mismatch = error_text.split_once("Function '").and_then(|(_, rest)| rest.split_once("' returned value of type"));
    if let Some((function, _)) = type_mismatch {
        return format!(
            "`{function}` of decimals with different precision or scale is not supported yet; apply CAST(… AS DECIMAL(p, \
             s)) to each argument"
        );
    }
    if let Some(text) = signature_mismatch_message(error_text) {
        return text;
    }
    if error_text == "recursion limit exceeded" {
        return format!("more than {MAX_SQL_DEPTH} levels of parentheses and subqueries: move the inner ones into a WITH clause");
    }
    let mut chars = error_text.trim_end_matches('.').chars();
    match chars.next() {
        // Lowercase the first letter, unless it begins an acronym or a keyword.
        Some(first_char) if chars.as_str().starts_with(|c: char| c.is_lowercase() || c == ' ') => {
            first_char.to_lowercase().chain(chars).collect()
        }
        Some(first_char) => std::iter::once(first_char).chain(chars).collect(),
        None => String::new(),
    }
}

/// DataFusion's type names, each with the SQL type name to use in a CAST.
const CASTS: [(&str, &str); 5] =
    [("Int64", "BIGINT"), ("Float64", "DOUBLE"), ("String", "VARCHAR"), ("Timestamp", "TIMESTAMP"), ("Date", "DATE")];

/// Rewrites the error for a call that matches no signature, to suggest a cast and list the accepted signatures.
fn signature_mismatch_message(text: &str) -> Option<String> {
    let (cause, rest) = text.split_once(". No function matches the given name and argument types '")?;
    let (call, rest) = rest.split_once("'. You might")?;
    if call.starts_with("map_extract(") && !call.starts_with("map_extract(Map") {
        return Some("`element_at` and `map_extract` take a map: write list[1] for the first element of a list".to_owned());
    }
    if let Some((_, reason)) = cause.split_once("user-defined coercion failed with: ") {
        // DataFusion reports some arguments of the wrong type as its own bug.
        let reason =
            reason.split("\nThis issue was likely caused").next().unwrap_or(reason).trim_start_matches("Internal error: ");
        return Some(format!("invalid arguments in `{call}`: {}", normalize_error_message(reason)));
    }
    let signatures: Vec<&str> = rest.split_once("Candidate functions:")?.1.trim().lines().map(str::trim).collect();
    let cast = CASTS.iter().find_map(|(type_name, sql_type)| {
        let (_, received_type) = cause.split_once(&format!("requires {type_name}, but received "))?;
        Some(format!("apply CAST(… AS {sql_type}) to the {} argument", received_type.split_once(" (DataType")?.0))
    });
    let hint =
        cast.as_deref().unwrap_or("pass arguments that match one of its signatures, using CAST(… AS …) where a type differs");
    Some(format!("invalid arguments in `{call}`: {hint}; accepted signatures: {}", signatures.join(", ")))
}
