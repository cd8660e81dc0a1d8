//! Time travel in SQL: `t VERSION AS OF 3` and `t TIMESTAMP AS OF '2026-05-01'`, in both dialects. The function
//! `table_changes('t', 3)` is another form of it.
//!
//! Tables are opened before a query is planned. Each clause is therefore replaced by the name of a copy of its table, such as
//! `t@3`, that has `version` or `as_of` set. Like a model call, it is expanded whenever a job is planned, so the stored
//! job keeps the user's text and parameters.

use std::collections::BTreeMap;

use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::table_copies::{name_copy, qualify_time};
use sheaf_table_spec::table_version::parse_as_of;
use sheaf_table_spec::{JobParam, TableSpec};

use crate::parser::macros::CHANGES;
use crate::references::is_same_name;
use crate::statement::parse_tree;
use crate::tree::{NodeKind, SyntaxNode, replace_spans};

/// Returns whether a stored query has a time travel clause.
pub fn is_used(sql: &str) -> bool {
    parse_tree(&SqlQuery::decode(sql)).is_some_and(|tree| tree.find(NodeKind::Version).next().is_some())
}

/// Expands the clauses in the views among `tables` and in stored `queries`, whose errors are reported at `path`. A table
/// that is only read with clauses is replaced by its copies.
pub fn expand(
    tables: &mut Vec<TableSpec>,
    mut queries: Vec<&mut String>,
    params: &BTreeMap<String, JobParam>,
    path: &str,
) -> Result<(), JobError> {
    let mut expander = ClauseExpander { tables: tables.clone(), params, copies: BTreeMap::new(), other_names: Vec::new() };
    for table in tables.iter_mut() {
        if let Some(sql) = &mut table.sql {
            *sql = expander.expand(sql, &format!("tables.{}.sql", table.name))?;
        }
    }
    for sql in &mut queries {
        **sql = expander.expand(sql, path)?;
    }

    // A job without a query reads its last table.
    let implicit_source = tables.len().checked_sub(1).filter(|_| queries.is_empty());
    for (index, copies) in expander.copies.into_iter().rev() {
        let name = tables[index].name.to_lowercase();
        let is_named = |other: &String| other.rsplit('.').next() == name.rsplit('.').next();
        if implicit_source != Some(index) && !expander.other_names.iter().any(is_named) {
            tables.remove(index);
        }
        tables.splice(index..index, copies.into_values());
    }
    Ok(())
}

struct ClauseExpander<'a> {
    tables: Vec<TableSpec>,
    params: &'a BTreeMap<String, JobParam>,
    /// The copies by their names, for the index of each table that has any.
    copies: BTreeMap<usize, BTreeMap<String, TableSpec>>,
    /// The last part of the name of each table that is read without a clause, in lower case.
    other_names: Vec<String>,
}

impl ClauseExpander<'_> {
    fn expand(&mut self, stored: &str, path: &str) -> Result<String, JobError> {
        let sql = SqlQuery::decode(stored);
        let Some(tree) = parse_tree(&sql) else { return Ok(stored.to_owned()) };
        let mut edits = Vec::new();
        for table in tree.descendants() {
            let Some(name) = table.child(NodeKind::TableName) else { continue };
            let Some(clause) = table.child(NodeKind::Version) else {
                self.other_names.push(name.name().to_lowercase());
                continue;
            };

            let mut replacement = sql.dialect().quote(&self.add_copy(&sql, name, clause, path)?);
            let is_call = clause.names[0] == CHANGES;
            if let (None, Some(last_part)) = (table.child(NodeKind::Alias), name.children.last()) {
                let alias = if is_call { "table_changes" } else { last_part.text(sql.text()) };
                replacement += &format!(" AS {alias} ");
            }
            // The text after the clause keeps its line number.
            let start = table.child(NodeKind::NamePart).filter(|_| is_call).unwrap_or(name).span.start;
            let span = start..clause.span.end.max(start);
            replacement.extend(sql.text()[span.clone()].matches('\n'));
            edits.push((span, replacement));
        }
        Ok(replace_spans(&sql, edits).encode())
    }

    /// Adds the copy of a table that a clause reads, and returns its name.
    fn add_copy(&mut self, sql: &SqlQuery, name: &SyntaxNode, clause: &SyntaxNode, path: &str) -> Result<String, JobError> {
        let index = self.find_table(sql, name, path)?;
        let table = &self.tables[index];
        let mut copy = table.clone().with_version_of(&TableSpec::default());
        let mut labels = Vec::new();
        for (position, node) in clause.children.iter().enumerate() {
            let mut value = self.read_value(node.content(), path)?;
            let is_version = match clause.names[0].as_str() {
                CHANGES => value.parse::<i64>().is_ok(),
                unit => unit == "version",
            };
            if !is_version {
                value = qualify_time(&value, clause.names.get(1).map(String::as_str));
                parse_as_of(&value, path)?;
            }
            if clause.names[0] == CHANGES && position == 0 {
                copy.changes_from = Some(value.clone());
                labels.push(CHANGES.to_owned());
            } else if is_version {
                let invalid = |_| JobError::at(path, format!("`{value}` is not a version")).hint("write VERSION AS OF 3");
                copy.version = Some(value.parse().map_err(invalid)?);
            } else {
                copy.as_of = Some(value.clone());
            }
            labels.push(value);
        }
        let name = name_copy(&table.name, &labels.join(" "));
        copy.pinned = table.pinned_copies.get(&name).cloned();
        copy.name.clone_from(&name);
        self.copies.entry(index).or_default().insert(name.clone(), copy);
        Ok(name)
    }

    fn find_table(&self, sql: &SqlQuery, name: &SyntaxNode, path: &str) -> Result<usize, JobError> {
        let read_part = |part: &SyntaxNode| {
            let is_quoted = part.text(sql.text()) != part.name();
            if is_quoted { part.name().to_owned() } else { part.name().to_lowercase() }
        };
        let name = name.children.iter().map(read_part).collect::<Vec<_>>().join(".");
        let is_named = |table: &TableSpec| is_same_name(sql.dialect(), &table.name, &name);
        self.tables.iter().rposition(is_named).filter(|index| self.tables[*index].sql.is_none()).ok_or_else(|| {
            JobError::at(path, format!("`{name}` is not a table, so it has no versions"))
                .hint("write AS OF directly after the name of a Delta or Iceberg table")
        })
    }

    fn read_value(&self, value: &SyntaxNode, path: &str) -> Result<String, JobError> {
        match value.kind {
            NodeKind::Parameter => match self.params.get(value.name()) {
                Some(JobParam::Int(version)) => Ok(version.to_string()),
                Some(JobParam::Date(text) | JobParam::Timestamp(text) | JobParam::Text(text)) => Ok(text.clone()),
                _ => Err(JobError::at(path, format!("the parameter `{}` must be set to a version or a time", value.name()))),
            },
            NodeKind::Number | NodeKind::String | NodeKind::TypedString => Ok(value.name().to_owned()),
            _ => Err(JobError::at(path, "AS OF and table_changes take a literal or a parameter, and no other expression")
                .hint("write VERSION AS OF 3 or TIMESTAMP AS OF '2026-05-01 12:00:00'")),
        }
    }
}
