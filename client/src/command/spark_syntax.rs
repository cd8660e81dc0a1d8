//! The hidden command `sheaf spark-syntax`, which parses SQL for the Python package. It needs no cluster.

use std::io::Read;

use serde_json::json;
use sheaf_errors::{ExitReason, JobError};
use sheaf_sql_spark::translate::name_expression;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::error::SqlError;
use sheaf_sql_spec::sql_tokens::{SqlTokens, TokenKind};
use sheaf_sql_syntax::spark::tree;
use sheaf_sql_syntax::statement::references::{find_paths, find_references};
use sheaf_sql_syntax::statement::session::{analyze_statement, find_parameters};
use sheaf_table_spec::SqlDialect;

use super::print_raw;
use super::sql_models::statement_error;
use crate::cli::SyntaxRule;
use crate::error::CommandError;

/// Reads text, and prints its analysis as JSON.
pub fn print_syntax(rule: SyntaxRule, input: &mut dyn Read) -> Result<ExitReason, CommandError> {
    let text = std::io::read_to_string(input).map_err(|e| CommandError::usage(format!("failed to read the SQL: {e}")))?;
    let sql = SqlQuery::new(SqlDialect::Spark, &text);
    let locate = |error: SqlError| {
        let place = error.position(&text).map(|(line, column)| {
            let source = text.lines().nth(line - 1).unwrap_or_default();
            let excerpt: String = source.chars().skip(column.saturating_sub(60)).take(120).collect();
            format!("\n  in line {line}: {}", excerpt.trim())
        });
        let message = format!("{}{}", error.message, place.unwrap_or_default());
        statement_error(JobError { path: String::new(), message, hint: error.hint, kind: error.kind })
    };
    let analysis = match rule {
        SyntaxRule::Parameters => json!(find_parameters(&sql)),
        SyntaxRule::Statement => json!(analyze_statement(&sql).map_err(statement_error)?),
        SyntaxRule::Query => json!(tree::parse_query(&text).map_err(locate)?),
        SyntaxRule::Item => json!(tree::parse_item(&text).map_err(locate)?),
        SyntaxRule::Schema => json!(tree::parse_schema(&text).map_err(locate)?),
        SyntaxRule::ColumnName => json!(name_expression(&text).map_err(locate)?),
        SyntaxRule::Tables => {
            let references = find_references(&SqlQuery::new(SqlDialect::Sheaf, &text));
            let names: Vec<String> = references.into_iter().map(|reference| reference.name).collect();
            json!(names)
        }
        SyntaxRule::Paths => json!(find_paths(&SqlQuery::decode(&text))),
        SyntaxRule::Words => json!(split_at_words(&sql)),
    };
    print_raw(&analysis.to_string())
}

fn split_at_words(sql: &SqlQuery) -> Vec<&str> {
    let tokens = SqlTokens::new(sql);
    let mut pieces = Vec::new();
    let mut end = 0;
    for index in (0..tokens.count()).filter(|index| tokens.kind(*index) == Some(TokenKind::Word)) {
        let word = tokens.bytes(index..index + 1);
        pieces.push(&tokens.sql[end..word.start]);
        end = word.end;
        pieces.push(&tokens.sql[word]);
    }
    pieces.push(&tokens.sql[end..]);
    pieces
}
