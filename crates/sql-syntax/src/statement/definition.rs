//! Parses `CREATE`, `DROP`, `UNDROP` and `USE` of databases, tables and views.

use std::collections::BTreeMap;

use sheaf_sql_spec::error::SqlResult;
use sheaf_table_spec::{SqlDialect, TableFormat};

use super::catalog::{
    CatalogStatement, ColumnDeclaration, CreateTarget, DropStatement, ExistingObjectRule, ObjectKind, TableDeclaration,
};
use super::kind::StatementKind;
use super::session::SessionCommand;
use crate::parser::{DialectRule, Grammar, Parser};

const CREATE_TABLE_USAGE: &str = "write CREATE [OR REPLACE] TABLE [IF NOT EXISTS] name [(column type [NOT NULL], …) | LIKE table] [USING format] \
     [PARTITIONED BY (column, …)] [LOCATION 'path'] [TBLPROPERTIES (key = value, …)] [AS SELECT …], with either columns or \
     a query";

/// Consumes the keyword of a kind of object, if one comes next.
pub(super) fn eat_object_kind(parser: &mut Parser<'_, impl Grammar>) -> Option<ObjectKind> {
    if parser.eat_any("database schema namespace").is_some() {
        return Some(ObjectKind::Database);
    }
    [ObjectKind::Table, ObjectKind::View].into_iter().find(|kind| parser.eat(kind.keyword()))
}

pub(super) fn parse_create(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    let replaces = parser.eat("or replace");
    let prefix = if parser.eat("global") { "global_temp." } else { "" };
    let is_temporary = parser.eat_any("temporary temp").is_some();
    let is_external = parser.eat("external");
    let Some(kind) = eat_object_kind(parser) else { return Ok(StatementKind::Unsupported) };
    parser.usage = Some(match kind {
        ObjectKind::Database => "write CREATE DATABASE [IF NOT EXISTS] name [COMMENT 'text']",
        ObjectKind::Table => CREATE_TABLE_USAGE,
        ObjectKind::View => "write CREATE [OR REPLACE] [TEMPORARY] VIEW name AS SELECT …; to read files, pass --table NAME=PATH",
    });
    if (is_temporary && kind != ObjectKind::View) || (replaces && kind == ObjectKind::Database) {
        parser.position -= 2 + usize::from(is_external);
        return Err(parser.unexpected(&format!("`{}`", kind.keyword())));
    }

    let if_exists = match (parser.eat("if not exists"), replaces) {
        (true, _) => ExistingObjectRule::Keep,
        (false, true) => ExistingObjectRule::Replace,
        (false, false) => ExistingObjectRule::Fail,
    };
    let target = CreateTarget { name: format!("{prefix}{}", parser.dotted_name()?), if_exists, is_temporary };
    match kind {
        ObjectKind::Database => Ok(CatalogStatement::CreateDatabase(target, parser.text_after("comment")?).into()),
        ObjectKind::View => parse_view(parser, target),
        ObjectKind::Table => {
            let usage = parser.usage;
            let table = parse_table(parser)?;
            if is_external && table.location.is_none() {
                parser.usage = usage;
                return Err(parser.unexpected("`LOCATION`"));
            }
            Ok(CatalogStatement::CreateTable(target, Box::new(table)).into())
        }
    }
}

/// Parses `[(columns)] AS query`, or `[(schema)] USING format [OPTIONS (…)]`.
fn parse_view(parser: &mut Parser<'_, impl Grammar>, target: CreateTarget) -> SqlResult<StatementKind> {
    let start = parser.offset();
    parser.position += parser.skip_group(0);
    let columns = parser.text_since(start);

    if target.is_temporary && target.if_exists != ExistingObjectRule::Keep && parser.eat("using") {
        let schema = columns.get(1..columns.len().saturating_sub(1)).unwrap_or_default().trim().to_owned();
        let format = parser.dotted_name()?;
        let options = if parser.eat("options") { parser.properties()? } else { BTreeMap::new() };
        let may_replace = target.if_exists == ExistingObjectRule::Replace;
        return Ok(StatementKind::Session(SessionCommand::CreateSourceView {
            name: target.name,
            schema,
            format,
            options,
            may_replace,
        }));
    }

    parser.expect("as")?;
    let query = parser.final_query(DialectRule::Query)?.sql;
    let query = if columns.is_empty() { query } else { query.enclose("SELECT * FROM (", &format!(") AS renamed {columns}")) };
    Ok(CatalogStatement::CreateView(target, query).into())
}

fn parse_table<G: Grammar>(parser: &mut Parser<'_, G>) -> SqlResult<TableDeclaration> {
    let mut table = TableDeclaration::default();
    table.csv.header = G::DIALECT != SqlDialect::Spark;
    if parser.eat("like") {
        table.like = Some(parser.source_name()?);
    } else if parser.is_at("(") && !parser.is_at_query() {
        table.columns = parser.parenthesized_list(parse_column)?;
    }
    loop {
        if parser.eat("using") || parser.eat("stored as") {
            table.format = Some(parser.constant("a format", |name| TableFormat::from_name(name.trim_matches(['`', '"'])))?);
        } else if parser.eat("partitioned by") {
            parser.parenthesized_list(|parser| parse_partition_column(parser, &mut table))?;
        } else if parser.eat("location") {
            table.location = Some(parser.location()?);
        } else if parser.eat("comment") {
            table.comment = Some(parser.text()?);
        } else if parser.eat("tblproperties") {
            table.properties = parser.properties()?;
        } else if parser.eat("options") {
            parser.parenthesized_list(|parser| parse_option(parser, &mut table))?;
        } else {
            let has_query = table.columns.is_empty() && table.like.is_none() && (parser.eat("as") || parser.is_at_query());
            table.query = has_query.then(|| parser.final_query(DialectRule::Query)).transpose()?;
            return Ok(table);
        }
    }
}

/// Parses `name type [NOT NULL] [COMMENT text]`.
fn parse_column(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<ColumnDeclaration> {
    let name = parser.dotted_name()?;
    parse_column_type(parser, name)
}

/// Parses what follows the name of a column.
pub(super) fn parse_column_type(parser: &mut Parser<'_, impl Grammar>, name: String) -> SqlResult<ColumnDeclaration> {
    let type_sql = parser.fragment(DialectRule::Type)?.text().to_owned();
    let is_required = !parser.eat("null") && parser.eat("not null");
    Ok(ColumnDeclaration { name, type_sql, is_required, comment: parser.text_after("comment")? })
}

/// Parses an item of `PARTITIONED BY`. In Hive's syntax, it also declares the column.
fn parse_partition_column(parser: &mut Parser<'_, impl Grammar>, table: &mut TableDeclaration) -> SqlResult<()> {
    if parser.is_any_at(1, ", )") {
        table.partition_by.push(parser.dotted_name()?);
    } else if parser.is_any_at(1, "(") {
        // A transform of Iceberg, such as `days(time)`.
        let start = parser.offset();
        parser.position += 1;
        parser.position += parser.skip_group(0);
        table.partition_by.push(parser.text_since(start).to_owned());
    } else {
        let column = parse_column(parser)?;
        table.partition_by.push(column.name.clone());
        table.columns.push(column);
    }
    Ok(())
}

fn parse_option(parser: &mut Parser<'_, impl Grammar>, table: &mut TableDeclaration) -> SqlResult<()> {
    let first = parser.position;
    let key = parser.property_key()?.to_lowercase();
    parser.eat("=");
    let is_valid = match key.as_str() {
        "path" => {
            table.location = Some(parser.location()?);
            true
        }
        "partitionoverwritemode" => {
            table.overwrite_mode = Some(parser.text()?);
            true
        }
        "header" => {
            let value = parser.property_key()?.to_lowercase();
            table.csv.header = value == "true";
            table.csv.header || value == "false"
        }
        "delimiter" | "sep" => {
            table.csv.delimiter = parser.text()?.parse().ok().filter(char::is_ascii);
            table.csv.delimiter.is_some()
        }
        _ => false,
    };
    if !is_valid {
        parser.position = first;
        return Err(
            parser.unexpected("`path`, `header` with true or false, `sep` with one character, or `partitionOverwriteMode`")
        );
    }
    Ok(())
}

pub(super) fn parse_drop(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    let Some(kind) = eat_object_kind(parser) else { return Ok(StatementKind::Unsupported) };
    parser.usage = Some("write DROP TABLE|VIEW [IF EXISTS] name [PURGE], or DROP DATABASE [IF EXISTS] name [CASCADE] [PURGE]");
    let may_be_absent = parser.eat("if exists");
    let name = if kind == ObjectKind::Database { parser.dotted_name()? } else { parser.target_name()? };
    let cascades = !parser.eat("restrict") && kind == ObjectKind::Database && parser.eat("cascade");
    let purges = parser.eat("purge");
    Ok(CatalogStatement::Drop(DropStatement { kind, name, may_be_absent, cascades, purges }).into())
}

pub(super) fn parse_undrop(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some("write UNDROP TABLE name [AS new_name]");
    let name = parser.dotted_name()?;
    let new_name = parser.eat("as").then(|| parser.dotted_name()).transpose()?;
    Ok(CatalogStatement::Undrop(name, new_name).into())
}

pub(super) fn parse_alter_catalog(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some("write ALTER CATALOG SET RETAIN DROPPED TO number DAYS");
    for keyword in ["set", "retain", "dropped", "to"] {
        parser.expect(keyword)?;
    }
    let days = parser.constant("an integer up to 365", |days| days.parse().ok().filter(|days| *days <= 365))?;
    if !parser.eat("day") {
        parser.expect("days")?;
    }
    Ok(CatalogStatement::RetainDropped(days).into())
}

pub(super) fn parse_use(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some("write USE name");
    parser.eat_any("database schema");
    parser.dotted_name().map(StatementKind::Use)
}
