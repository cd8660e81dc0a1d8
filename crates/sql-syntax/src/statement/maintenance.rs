//! Parses `ALTER TABLE`, `VACUUM` and `RESTORE`.

use std::time::Duration;

use sheaf_sql_spec::error::{SqlResult, reject};
use sheaf_sql_spec::scanner::{LexemeKind, scan};
use sheaf_sql_spec::table_change::ChangeOperation;
use sheaf_sql_spec::table_copies::qualify_time;
use sheaf_table_spec::SqlDialect;

use super::catalog::{CatalogStatement, ColumnChange, ShowStatement, TableMaintenance};
use super::definition::parse_column_type;
use super::kind::StatementKind;
use super::session::SessionCommand;
use super::table_change::TableChange;
use crate::parser::{DialectRule, Grammar, Parser, is_listed};
use crate::tree::{NodeKind, SyntaxNode};

/// The functions that return the current time.
const TIME_FUNCTIONS: &str = "now current_timestamp current_date curdate localtimestamp";

pub(super) fn parse_alter_table(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some(
        "write ALTER TABLE name, and then ADD COLUMNS (name type, …), RENAME COLUMN name TO name, DROP COLUMNS (name, …), ADD \
         CONSTRAINT name CHECK (condition), DROP CONSTRAINT name, RENAME TO name, SET TBLPROPERTIES (key = value, …) or UNSET \
         TBLPROPERTIES (key, …)",
    );
    let name = parser.target_name()?;

    // A table has all partitions in its directory, so these only refresh it.
    if parser.eat("recover partitions") || parser.eat("add partition") || parser.eat("add if not exists partition") {
        parser.skip_until(&["location"]);
        return Ok(StatementKind::Session(SessionCommand::Refresh { name }));
    }

    let change = if parser.eat("rename to") {
        return Ok(CatalogStatement::RenameTable(name, parser.dotted_name()?).into());
    } else if parser.eat("add constraint") {
        return parse_constraint(parser, name);
    } else if parser.eat("drop constraint") {
        let may_be_absent = parser.eat("if exists");
        TableMaintenance::DropConstraint(parser.identifier()?, may_be_absent)
    } else if parser.eat("unset tblproperties") {
        parser.eat("if exists");
        TableMaintenance::Properties(
            parser.parenthesized_list(Parser::property_key)?.into_iter().map(|key| (key, None)).collect(),
        )
    } else if parser.is_any_at(0, "add rename drop") && parser.is_any_at(1, "column columns") {
        TableMaintenance::Columns(parse_column_change(parser)?)
    } else if parser.eat("set tblproperties") {
        TableMaintenance::Properties(parser.properties()?)
    } else {
        return Err(parser.unexpected("ADD, RENAME, DROP, SET or UNSET"));
    };
    Ok(CatalogStatement::Maintain(name, change).into())
}

fn parse_column_change<G: Grammar>(parser: &mut Parser<'_, G>) -> SqlResult<ColumnChange> {
    let verb = parser.eat_any("add rename drop");
    parser.position += 1;
    if verb == Some("rename") {
        let path = parser.name_parts()?;
        parser.expect("to")?;
        return Ok(ColumnChange::Rename(path, parser.identifier()?));
    } else if verb == Some("drop") {
        let may_be_absent = parser.eat("if exists");
        let path = Parser::name_parts;
        return Ok(ColumnChange::Drop(
            if parser.is_at("(") { parser.parenthesized_list(path)? } else { parser.list(path)? },
            may_be_absent,
        ));
    }
    let column = |parser: &mut Parser<'_, G>| {
        let mut path = parser.name_parts()?;
        let name = path.pop().unwrap_or_default();
        Ok((path, parse_column_type(parser, name)?))
    };
    Ok(ColumnChange::Add(if parser.is_at("(") { parser.parenthesized_list(column)? } else { parser.list(column)? }))
}

/// Parses `name CHECK (condition)`.
fn parse_constraint<G: Grammar>(parser: &mut Parser<'_, G>, table: String) -> SqlResult<StatementKind> {
    let name = parser.identifier()?.to_lowercase();
    parser.expect("check (")?;
    let condition = parser.fragment(DialectRule::Expression)?;
    parser.expect(")")?;

    // Every writer must reach the same verdict, at any time.
    let is_variable = |node: &&SyntaxNode| match node.kind {
        NodeKind::Call | NodeKind::Name => is_listed(TIME_FUNCTIONS, node.name()),
        other => matches!(other, NodeKind::Parameter | NodeKind::Query),
    };
    if condition.tree.descendants().any(|node| is_variable(&node)) {
        return reject("a constraint cannot use a parameter, a subquery or the current time", "use only the row's columns");
    }
    let stored = if G::DIALECT == SqlDialect::Spark { condition.text().to_owned() } else { requote_for_spark(condition.text()) };
    let change = TableChange {
        constraint: Some((name, stored)),
        condition: Some(condition),
        ..TableChange::new(ChangeOperation::AddConstraint, table, "constrained".to_owned())
    };
    Ok(CatalogStatement::Change(Box::new(change)).into())
}

/// Gives the strings and the quoted names of the default dialect the spelling of Spark's.
fn requote_for_spark(sql: &str) -> String {
    let mut converted = sql.to_owned();
    let quoted: Vec<_> = scan(sql, SqlDialect::Sheaf).filter(|lexeme| lexeme.kind == LexemeKind::Quoted).collect();
    for lexeme in quoted.into_iter().rev() {
        let content = &lexeme.text[1..lexeme.text.len() - 1];
        if lexeme.text.starts_with('"') {
            converted.replace_range(lexeme.span, &SqlDialect::Spark.quote(&content.replace("\"\"", "\"")));
        } else if lexeme.text.starts_with('\'') {
            converted.replace_range(lexeme.span, &format!("'{}'", content.replace('\\', "\\\\").replace("''", "\\'")));
        }
    }
    converted
}

pub(super) fn parse_vacuum(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some("write VACUUM name [RETAIN number HOURS] [DRY RUN]");
    let name = parser.delta_table()?;
    let mut retention = None;
    if parser.eat("retain") {
        let to_duration = |hours: &str| Duration::try_from_secs_f64(hours.parse::<f64>().ok()? * 3600.0).ok();
        retention = Some(parser.constant("a number", to_duration)?);
        parser.expect("hours")?;
    }
    Ok(match parser.eat("dry run") {
        true => CatalogStatement::Show(ShowStatement::ExpiredFiles(name, retention)).into(),
        false => CatalogStatement::Maintain(name, TableMaintenance::Vacuum(retention)).into(),
    })
}

pub(super) fn parse_restore(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some("write RESTORE TABLE name TO VERSION AS OF number, or TO TIMESTAMP AS OF 'time'");
    parser.eat("table");
    let name = parser.target_name()?;
    parser.eat("to");
    let change = if parser.eat("timestamp as of") {
        let settings = parser.token(0).settings.clone();
        TableMaintenance::RestoreTime(qualify_time(&parser.text()?, settings.local_zone()))
    } else {
        parser.expect("version as of")?;
        TableMaintenance::RestoreVersion(parser.constant("a version", |number| number.parse().ok())?)
    };
    Ok(CatalogStatement::Maintain(name, change).into())
}
