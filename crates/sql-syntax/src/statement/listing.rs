//! Parses `SHOW`, `DESCRIBE` and `EXPLAIN`.

use sheaf_sql_spec::error::SqlResult;

use super::catalog::{CatalogStatement, ObjectKind, ShowStatement};
use super::definition::eat_object_kind;
use super::kind::StatementKind;
use crate::parser::{DialectRule, Grammar, Parser};

const SHOW_USAGE: &str = "write SHOW DATABASES, SHOW TABLES|VIEWS [IN database], SHOW ALL TABLES, SHOW COLUMNS IN name or SHOW \
     PARTITIONS|TBLPROPERTIES name";

pub(super) fn parse_describe(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some("write DESCRIBE [TABLE] [EXTENDED] name, DESCRIBE HISTORY|DETAIL name, or DESCRIBE SELECT …");
    // A word is a name if it is alone or has a dot, even if it is a keyword.
    let listing = if parser.is_end_at(1) || (parser.is_any_at(1, ".") && !parser.is_at_model_table()) {
        ShowStatement::Table(parser.target_name()?, false)
    } else if parser.eat("history") {
        let table = parser.target_name()?;
        let limit = parser.eat("limit").then(|| parser.constant("a number", |number| number.parse().ok())).transpose()?;
        return Ok(StatementKind::History { table, limit });
    } else if parser.eat("detail") {
        ShowStatement::Detail(parser.delta_table()?)
    } else if parser.eat("query") || parser.is_at_query() {
        ShowStatement::Query(parser.final_query(DialectRule::Query)?.sql)
    } else {
        let is_database = eat_object_kind(parser) == Some(ObjectKind::Database);
        let is_extended = parser.eat_any("extended formatted").is_some();
        match is_database {
            true => ShowStatement::Database(parser.dotted_name()?),
            false => ShowStatement::Table(parser.target_name()?, is_extended),
        }
    };
    Ok(CatalogStatement::Show(listing).into())
}

pub(super) fn parse_show(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some(SHOW_USAGE);
    let listing = if parser.eat("all tables") {
        ShowStatement::AllTables
    } else if parser.eat("tables dropped") {
        ShowStatement::DroppedTables
    } else if parser.eat("columns in") || parser.eat("columns from") {
        ShowStatement::Columns(parser.target_name()?)
    } else if parser.eat("partitions") {
        ShowStatement::Partitions(parser.target_name()?)
    } else if parser.eat("tblproperties") {
        let name = parser.target_name()?;
        let key = parser.eat("(").then(|| parser.property_key()).transpose()?;
        if key.is_some() {
            parser.expect(")")?;
        }
        ShowStatement::Properties(name, key)
    } else {
        let kind = match parser.eat_any("tables views databases schemas namespaces") {
            Some("tables") => ObjectKind::Table,
            Some("views") => ObjectKind::View,
            Some(_) => ObjectKind::Database,
            None => return Err(parser.unexpected("the objects to list")),
        };
        let has_database = kind != ObjectKind::Database && parser.eat_any("in from").is_some();
        let database = has_database.then(|| parser.dotted_name()).transpose()?;
        let pattern = (parser.eat("like") || !parser.is_end_at(0)).then(|| parser.text()).transpose()?;
        ShowStatement::Objects { kind, database, pattern }
    };
    Ok(CatalogStatement::Show(listing).into())
}

pub(super) fn parse_explain(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    let first = parser.position - 1;
    // Spark's other modes differ only in the details that they show.
    let analyzes = parser.eat_any("analyze extended formatted cost") == Some("analyze");
    let mut query = parser.sql.to_owned();
    for keyword in &parser.tokens[first..parser.position] {
        query.replace_range(keyword.span.clone(), &" ".repeat(keyword.span.len()));
    }

    if parser.is_at_query() || parser.is_at("table") {
        parser.apply_query(DialectRule::Query)?;
    } else if parser.eat_any("describe desc").is_none() || !matches!(parse_describe(parser)?, StatementKind::History { .. }) {
        // The planner rejects the statement by name.
        parser.skip_until(&[]);
    }
    Ok(StatementKind::Explain { analyzes, query })
}
