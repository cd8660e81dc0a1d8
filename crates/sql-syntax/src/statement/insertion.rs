//! Parses `INSERT` and `TRUNCATE`.

use sheaf_sql_spec::error::SqlResult;
use sheaf_sql_spec::spark_settings::SessionHints;

use super::catalog::{CatalogStatement, InsertStatement};
use super::kind::StatementKind;
use crate::parser::{DialectRule, Grammar, Parser, TokenKind};
use crate::tree::{NodeKind, SqlFragment};

pub(super) fn parse_insert(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some("write INSERT INTO|OVERWRITE name [PARTITION (column = value, …)] [(column, …) | BY NAME] SELECT …");
    let evolves_schema = parser.eat("with schema evolution");
    let overwrites = parser.eat("overwrite");
    if !overwrites {
        parser.expect("into")?;
    }

    let mut insertion = InsertStatement { overwrites, evolves_schema, ..parse_target(parser)? };
    if parser.is_at("(") && !parser.is_at_query() {
        insertion.columns = parser.parenthesized_list(Parser::dotted_name)?;
    } else {
        insertion.by_name = parser.eat("by name");
    }
    if parser.eat("replace where") {
        insertion.overwrites = true;
        insertion.replace_where = Some(parser.fragment(DialectRule::Expression)?);
    }
    if !parser.is_at_query() && !parser.is_at("table") {
        return Err(parser.unexpected("a query"));
    }
    insertion.query = Some(parser.final_query(DialectRule::InsertedRows)?);
    Ok(CatalogStatement::Insert(Box::new(insertion)).into())
}

pub(super) fn parse_truncate(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some("write TRUNCATE TABLE name [PARTITION (column = value, …)]");
    let insertion = InsertStatement { overwrites: true, ..parse_target(parser)? };
    Ok(CatalogStatement::Insert(Box::new(insertion)).into())
}

/// Parses `[TABLE] name [PARTITION (column [= value], …)]`.
fn parse_target(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<InsertStatement> {
    parser.eat("table");
    let mut insertion = InsertStatement { table: parser.target_name()?, ..InsertStatement::default() };
    if parser.eat("partition") {
        insertion.partition = parser.parenthesized_list(|parser| {
            let column = parser.dotted_name()?;
            Ok((column, parser.eat("=").then(|| parse_partition_value(parser)).transpose()?))
        })?;
    }
    Ok(insertion)
}

/// Returns the SQL of a value. One such as `2026-05-01` or `1.2.3` needs no quotes, although it may be no expression.
fn parse_partition_value(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<String> {
    let is_digits = |ahead: &usize| matches!(parser.peek(*ahead), TokenKind::Number(..) | TokenKind::Symbol("-" | "."));
    let length = (0..).take_while(is_digits).count();
    if length > 0 && parser.is_any_at(length, ", )") {
        return Ok(parser.skip_until(&[",", ")"]).to_owned());
    }
    Ok(parser.fragment(DialectRule::Expression)?.text().to_owned())
}

/// Returns the query of an `INSERT` with the CTEs that precede the statement. `session` has the settings of those.
pub(super) fn prepend_ctes(ctes: SqlFragment, rows: SqlFragment, session: &SessionHints) -> SqlFragment {
    // A query can have only one WITH clause.
    let has_own_ctes = rows.tree.child(NodeKind::Cte).is_some();
    let (before, after) = if has_own_ctes { ("SELECT * FROM (", ") AS inserted_rows") } else { ("", "") };
    let sql = rows.sql.enclose(&format!("{} {before}", ctes.text()), after).with_session(session);

    let mut tree = ctes.tree;
    let rows_tree = rows.tree.moved_to(sql.text().len() - after.len() - rows.sql.text().len());
    tree.children.extend(if has_own_ctes { vec![rows_tree] } else { rows_tree.children });
    tree.span = 0..sql.text().len();
    SqlFragment { sql, tree }
}
