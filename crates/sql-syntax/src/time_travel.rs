//! Time travel in SQL: `t VERSION AS OF 3` and `t TIMESTAMP AS OF '2026-05-01'`, in both dialects.
//!
//! Tables are opened before a query is parsed. Each clause is therefore replaced by the name of a copy of its table, such as
//! `t@3`, that has `version` or `as_of` set. Like a model call, it is expanded whenever a job is planned, so the stored
//! job keeps the user's text and parameters.

use std::collections::BTreeMap;
use std::ops::Range;

use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_tokens::{SqlTokens, TokenKind};
use sheaf_sql_spec::table_copies::name_copy;
use sheaf_table_spec::table_version::parse_as_of;
use sheaf_table_spec::{JobParam, SqlDialect, TableSpec};

/// The keywords that can follow a table without being its alias.
const CLAUSE_KEYWORDS: &str = "anti asof cluster cross distribute except fetch full group having inner intersect join lateral \
    left limit match_condition minus natural offset on order pivot qualify right select semi sort tablesample union unpivot using \
    when where window";

/// A table name and its clause.
struct TravelClause {
    /// The tokens of the name.
    name: Range<usize>,
    is_version: bool,
    /// The index of the last token, which is the version or the time.
    value: usize,
}

/// Returns whether a stored query has a time travel clause.
pub fn is_used(sql: &str) -> bool {
    !find_clauses(&SqlTokens::new(&SqlQuery::decode(sql))).is_empty()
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

fn find_clauses(tokens: &SqlTokens<'_>) -> Vec<TravelClause> {
    let find_clause = |keyword: usize| {
        let is_one_of = |words: [&str; 2]| words.iter().any(|word| tokens.matches(keyword, word));
        let is_version = is_one_of(["version as of", "system_version as of"]);
        if !is_version && !is_one_of(["timestamp as of", "system_time as of"]) {
            return None;
        }
        let end = keyword - usize::from(tokens.matches(keyword - 1, "for"));
        let mut start = end - 1;
        while start >= 3 && tokens.matches(start - 1, ".") {
            start -= 2;
        }
        // In `(SELECT version AS of`, the words are a column and its alias.
        let is_table = ["from", "join", "using", "table", ",", "("].iter().any(|word| tokens.matches(start - 1, word))
            && tokens.name(start).is_some()
            && !tokens.matches(start, "select");
        let has_prefix = ["timestamp", "date", ":"].iter().any(|word| tokens.matches(keyword + 3, word));
        is_table.then_some(TravelClause { name: start..end, is_version, value: keyword + 3 + usize::from(has_prefix) })
    };
    let has_room_for_name = |keyword: &usize| *keyword > 2 || !tokens.matches(1, "for");
    (2..tokens.count()).filter(has_room_for_name).filter_map(find_clause).collect()
}

struct ClauseExpander<'a> {
    tables: Vec<TableSpec>,
    params: &'a BTreeMap<String, JobParam>,
    /// The copies by their names, for the index of each table that has any.
    copies: BTreeMap<usize, BTreeMap<String, TableSpec>>,
    /// The identifiers outside the clauses that may name a table, in lower case.
    other_names: Vec<String>,
}

impl ClauseExpander<'_> {
    fn expand(&mut self, sql: &str, path: &str) -> Result<String, JobError> {
        let query = SqlQuery::decode(sql);
        let tokens = SqlTokens::new(&query);
        let clauses = find_clauses(&tokens);
        let is_other =
            |index: &usize| !tokens.matches(index + 1, ".") && !clauses.iter().any(|clause| clause.name.contains(index));
        let names = (0..tokens.count()).filter(is_other).filter_map(|index| tokens.name(index));
        self.other_names.extend(names.map(|name| name.to_lowercase()));

        let mut text = String::new();
        let mut position = 0;
        for clause in &clauses {
            let copy = self.add_copy(&tokens, clause, path)?;
            let bytes = tokens.bytes(clause.name.start..clause.value + 1);
            text.push_str(&tokens.sql[position..bytes.start]);
            text.push_str(&tokens.dialect.quote(&copy));
            let next = clause.value + 1;
            if tokens.name(next).is_none() || CLAUSE_KEYWORDS.split(' ').any(|keyword| tokens.matches(next, keyword)) {
                text.push_str(&format!(" AS {} ", tokens.text(clause.name.end - 1..clause.name.end)));
            }
            position = bytes.end;
            // The text after the clause keeps its line number.
            text.extend(tokens.sql[bytes].matches('\n'));
        }
        text.push_str(&tokens.sql[position..]);
        Ok(query.with_text(text).encode())
    }

    /// Adds the copy of a table that a clause reads, and returns its name.
    fn add_copy(&mut self, tokens: &SqlTokens<'_>, clause: &TravelClause, path: &str) -> Result<String, JobError> {
        let index = self.find_table(tokens, clause, path)?;
        let mut value = self.read_value(tokens, clause, path)?;
        let table = &self.tables[index];
        let mut copy = table.clone().with_version_of(&TableSpec::default());
        if clause.is_version {
            let invalid = |_| JobError::at(path, format!("`{value}` is not a version")).hint("write VERSION AS OF 3");
            copy.version = Some(value.parse().map_err(invalid)?);
        } else {
            value = tokens.qualify_time(clause.value, &value);
            parse_as_of(&value, path)?;
            copy.as_of = Some(value.clone());
        }
        let name = name_copy(&table.name, &value);
        copy.pinned = table.pinned_copies.get(&name).cloned();
        copy.name.clone_from(&name);
        self.copies.entry(index).or_default().insert(name.clone(), copy);
        Ok(name)
    }

    fn find_table(&self, tokens: &SqlTokens<'_>, clause: &TravelClause, path: &str) -> Result<usize, JobError> {
        let read_part = |index: usize| match tokens.kind(index) {
            Some(TokenKind::Word) => tokens.value(index).to_lowercase(),
            _ => tokens.value(index),
        };
        let name = clause.name.clone().step_by(2).map(read_part).collect::<Vec<_>>().join(".");
        let is_named = |table: &TableSpec| match tokens.dialect {
            SqlDialect::Sheaf => table.name == name,
            SqlDialect::Spark => table.name.to_lowercase() == name.to_lowercase(),
        };
        self.tables.iter().rposition(is_named).filter(|index| self.tables[*index].sql.is_none()).ok_or_else(|| {
            JobError::at(path, format!("`{name}` is not a table, so it has no versions"))
                .hint("write AS OF directly after the name of a Delta or Iceberg table")
        })
    }

    fn read_value(&self, tokens: &SqlTokens<'_>, clause: &TravelClause, path: &str) -> Result<String, JobError> {
        let value = tokens.value(clause.value);
        let kind = if tokens.matches(clause.value - 1, ":") { Some(TokenKind::Parameter) } else { tokens.kind(clause.value) };
        let is_expression = ["+", "-", "*", "/", ":", ".", "("].iter().any(|symbol| tokens.matches(clause.value + 1, symbol));
        match kind.filter(|_| !is_expression) {
            Some(TokenKind::Parameter) => match self.params.get(&value) {
                Some(JobParam::Int(version)) => Ok(version.to_string()),
                Some(JobParam::Date(text) | JobParam::Timestamp(text) | JobParam::Text(text)) => Ok(text.clone()),
                _ => Err(JobError::at(path, format!("the parameter `{value}` must be set to a version or a time"))),
            },
            Some(TokenKind::Word | TokenKind::Text) => Ok(value),
            _ => Err(JobError::at(path, "AS OF takes a literal or a parameter, and no other expression")
                .hint("write VERSION AS OF 3 or TIMESTAMP AS OF '2026-05-01 12:00:00'")),
        }
    }
}
