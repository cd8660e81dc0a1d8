//! Parses `ALTER TABLE`, `VACUUM` and `RESTORE`.

use std::time::Duration;

use sheaf_sql_spec::error::SqlResult;
use sheaf_sql_spec::table_copies::qualify_time;

use super::catalog::{CatalogStatement, ShowStatement, TableMaintenance};
use super::kind::StatementKind;
use super::session::SessionCommand;
use crate::parser::{Grammar, Parser};

pub(super) fn parse_alter_table(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some("write ALTER TABLE name SET TBLPROPERTIES (key = value, …), or UNSET TBLPROPERTIES (key, …)");
    let name = parser.target_name()?;

    // A table has all partitions in its directory, so these only refresh it.
    if parser.eat("recover partitions") || parser.eat("add partition") || parser.eat("add if not exists partition") {
        parser.skip_until(&["location"]);
        return Ok(StatementKind::Session(SessionCommand::Refresh { name }));
    }

    let changes = if parser.eat("unset tblproperties") {
        parser.eat("if exists");
        parser.parenthesized_list(Parser::property_key)?.into_iter().map(|key| (key, None)).collect()
    } else {
        parser.expect("set tblproperties")?;
        parser.properties()?
    };
    Ok(CatalogStatement::Maintain(name, TableMaintenance::Properties(changes)).into())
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
