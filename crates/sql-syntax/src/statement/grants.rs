//! Parses `GRANT`, `REVOKE` and `SHOW GRANTS`.

use sheaf_sql_spec::error::SqlResult;

use super::catalog::{CatalogStatement, GrantStatement, ObjectKind, ShowStatement};
use super::definition::eat_object_kind;
use super::kind::StatementKind;
use crate::parser::{Grammar, Parser};

pub(super) fn parse_change(parser: &mut Parser<'_, impl Grammar>, is_granted: bool) -> SqlResult<StatementKind> {
    parser.usage = Some(
        "write GRANT SELECT ON [TABLE|VIEW|DATABASE] name TO namespace, or REVOKE SELECT ON … FROM namespace, and quote a \
         namespace that has a `-`",
    );
    parser.expect("select")?;
    parser.expect("on")?;
    let (kind, name) = parse_object(parser)?;
    parser.expect(if is_granted { "to" } else { "from" })?;
    if !parser.is_end_at(1) {
        parser.eat("namespace");
    }
    let grantee = parser.dotted_name()?;
    Ok(CatalogStatement::Grant(GrantStatement { is_granted, kind, name, grantee }).into())
}

pub(super) fn parse_show(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<StatementKind> {
    parser.usage = Some("write SHOW GRANTS [ON [TABLE|VIEW|DATABASE] name]");
    let object = parser.eat("on").then(|| parse_object(parser)).transpose()?;
    Ok(CatalogStatement::Show(ShowStatement::Grants(object)).into())
}

fn parse_object(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<(ObjectKind, String)> {
    let kind = eat_object_kind(parser).unwrap_or(ObjectKind::Table);
    Ok((kind, parser.dotted_name()?))
}
