//! Parses BigQuery ML's `CREATE MODEL name OPTIONS (…) AS query`.

use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::error::{SqlResult, reject};

use super::catalog::ExistingObjectRule;
use crate::parser::{DialectRule, Grammar, Parser, TokenKind};
use crate::tree::SyntaxNode;

/// A `CREATE MODEL` statement, before its parameters are bound.
#[derive(Debug, Clone)]
pub struct ModelDeclaration {
    /// The name, for [`resolve_model_name`](crate::model_calls::resolve_model_name).
    pub name: SyntaxNode,
    /// The effect if the model exists. To replace it is to add a version.
    pub if_exists: ExistingObjectRule,
    /// The options, as they are listed.
    pub options: Vec<(String, OptionValue)>,
    /// The query of the training rows.
    pub query: SqlQuery,
}

/// The value of an option.
#[derive(Debug, Clone, PartialEq)]
pub enum OptionValue {
    /// `TRUE` or `FALSE`.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// Any other number.
    Float(f64),
    /// A string.
    Text(String),
    /// A parameter, with its name.
    Parameter(String),
    /// Values in brackets, which are no lists themselves.
    List(Vec<OptionValue>),
}

pub(super) fn parse(parser: &mut Parser<'_, impl Grammar>, if_exists: ExistingObjectRule) -> SqlResult<ModelDeclaration> {
    parser.usage = Some("write CREATE MODEL name OPTIONS (model_type = '…', input_label_cols = ['…']) AS SELECT …");
    let name = parser.model_name(&["options (", "transform (", "as select"])?.clone();
    if parser.is_at("transform") {
        return reject("TRANSFORM is not supported", "compute the columns in the SELECT, or use the `features` of a job file");
    }
    parser.expect("options (")?;
    let options = parser.list_until(")", |parser| {
        let key = parser.identifier()?;
        parser.expect("=")?;
        let value =
            if parser.eat("[") { OptionValue::List(parser.list_until("]", parse_scalar)?) } else { parse_scalar(parser)? };
        Ok((key, value))
    })?;
    parser.expect("as")?;

    // The query has always kept its semicolon, and the fingerprint of the training data covers that.
    let start = parser.offset();
    let query = parser.final_query(DialectRule::Query)?.sql;
    let semicolons = parser.tokens[parser.position..].iter().take_while(|token| token.kind == TokenKind::Symbol(";"));
    let end = semicolons.last().map_or(parser.end_offset(), |last| last.span.end);
    Ok(ModelDeclaration { name, if_exists, options, query: query.with_text(parser.sql[start..end].to_owned()) })
}

fn parse_scalar(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<OptionValue> {
    let value = match parser.peek(0).clone() {
        // BigQuery also writes strings in double quotes.
        TokenKind::String(text) | TokenKind::Quoted(text) => OptionValue::Text(text),
        TokenKind::Parameter(name) => OptionValue::Parameter(name),
        _ => {
            return parser.constant("a string, a number, TRUE, FALSE or a parameter", |text| {
                let float = text.parse().ok().filter(|value: &f64| value.is_finite()).map(OptionValue::Float);
                text.parse().ok().map(OptionValue::Bool).or(text.parse().ok().map(OptionValue::Int)).or(float)
            });
        }
    };
    parser.position += 1;
    Ok(value)
}
