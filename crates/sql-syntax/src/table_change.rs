//! Data manipulation statements: the structure of `MERGE`, `UPDATE`, `DELETE`, `OPTIMIZE` and `DESCRIBE HISTORY`.
//!
//! The structure is the same in both dialects. Expressions and the source stay text, for the parser of their dialect.
//! Their brackets are balanced, so they cannot change the structure of a query that encloses them.

use std::ops::Range;

use sheaf_errors::JobError;
use sheaf_sql_spec::sql_query::SqlQuery;
use sheaf_sql_spec::sql_tokens::SqlTokens;
use sheaf_sql_spec::table_change::ChangeOperation;
use sheaf_table_spec::sql_dialect::SqlDialect;

/// Spark's random functions. Their values depend on the query, and conditions are evaluated by two queries.
const RANDOM_FUNCTIONS: [&str; 7] = ["rand", "randn", "random", "uniform", "randstr", "uuid", "monotonically_increasing_id"];

/// Join keys are searched within this many pairs of parentheses.
const MAX_KEY_DEPTH: usize = 8;

fn usage(operation: ChangeOperation) -> &'static str {
    match operation {
        ChangeOperation::Merge | ChangeOperation::Replace => {
            "write MERGE INTO table USING source ON condition, and then WHEN MATCHED THEN UPDATE SET … or DELETE, WHEN NOT \
                 MATCHED THEN INSERT …, or WHEN NOT MATCHED BY SOURCE THEN UPDATE SET … or DELETE"
        }
        ChangeOperation::Update => "write UPDATE table SET column = value, … [WHERE condition]; to join another table, use MERGE",
        ChangeOperation::Delete => "write DELETE FROM table [WHERE condition]; to join another table, use MERGE",
        ChangeOperation::Optimize => "write OPTIMIZE table [WHERE condition]; ZORDER BY is not supported",
    }
}

/// A statement that changes a table.
#[derive(Debug, Clone)]
pub struct TableChange {
    /// The kind of the statement.
    pub operation: ChangeOperation,
    /// The name of the target table.
    pub table: String,
    /// The SQL by which expressions refer to the target.
    pub alias: String,
    /// Whether the source or a subquery may read the target too.
    pub rereads_table: bool,
    /// Whether the statement has `WITH SCHEMA EVOLUTION`.
    pub evolves_schema: bool,
    /// The source of a `MERGE`.
    pub source: Option<MergeSource>,
    /// The condition after `ON` or `WHERE`.
    pub condition: Option<String>,
    /// The clauses for target rows that match a source row.
    pub matched: Vec<ChangeClause>,
    /// The clauses for source rows that match no target row.
    pub source_only: Vec<ChangeClause>,
    /// The clauses for the other target rows. `UPDATE` and `DELETE` have one.
    pub target_only: Vec<ChangeClause>,
}

/// The relation after `USING`.
#[derive(Debug, Clone)]
pub struct MergeSource {
    /// The SQL of the relation, with its alias.
    pub relation: String,
    /// The SQL by which expressions refer to it.
    pub alias: String,
}

/// An action, which applies to a row if this is the first clause whose condition the row satisfies.
#[derive(Debug, Clone)]
pub struct ChangeClause {
    /// The SQL of the condition.
    pub condition: Option<String>,
    /// The action.
    pub action: ChangeAction,
}

/// The effect of a clause on a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeAction {
    /// `DELETE`.
    Delete,
    /// `UPDATE SET *` or `INSERT *`.
    CopySource,
    /// The SQL of a value for each path, which is a column followed by struct fields.
    Assign(Vec<(Vec<String>, String)>),
    /// `INSERT VALUES` without a list of columns.
    AssignByPosition(Vec<String>),
}

/// Returns the name of the target if a statement changes a table. The rest of the statement is not checked.
pub fn changed_table(sql: &SqlQuery) -> Option<String> {
    let mut parser = ChangeParser::new(sql);
    parser.take_operation()?;
    Some(parser.take_path()?.join("."))
}

/// Returns the table and the limit if a statement is `DESCRIBE HISTORY table [LIMIT n]`.
pub fn history_request(sql: &SqlQuery) -> Option<(String, Option<usize>)> {
    let mut parser = ChangeParser::new(sql);
    (parser.eat("describe history") || parser.eat("desc history")).then_some(())?;
    let table = parser.take_path()?.join(".");
    let limit = if parser.eat("limit") { Some(parser.take_until(&[])?.parse().ok()?) } else { None };
    parser.is_at_end().then_some((table, limit))
}

impl TableChange {
    /// Parses a statement. Returns `None` if it is of another kind.
    pub fn parse(sql: &SqlQuery, path: &str) -> Result<Option<Self>, JobError> {
        let mut parser = ChangeParser::new(sql);
        let Some(operation) = parser.take_operation() else { return Ok(None) };
        let Some(change) = parser.take_change(operation).filter(|_| parser.is_at_end()) else {
            let rest = parser.tokens.text(parser.rest.clone());
            let place = if rest.is_empty() { "its end".to_owned() } else { format!("`{rest:.40}`") };
            return Err(JobError::at(path, format!("{} has a syntax error at {place}", operation.name())).hint(usage(operation)));
        };

        let groups = [&change.matched, &change.source_only, &change.target_only];
        if groups.iter().any(|clauses| clauses.iter().rev().skip(1).any(|clause| clause.condition.is_none())) {
            let error = JobError::at(path, "only the last WHEN clause of each kind may omit its condition");
            return Err(error.hint("add AND and a condition to the earlier ones"));
        }
        let conditions = groups.into_iter().flatten().map(|clause| &clause.condition).chain([&change.condition]);
        if conditions.flatten().any(|condition| calls_random_function(&sql.with_text(condition.clone()))) {
            let error = JobError::at(path, format!("a condition of {} cannot call a random function", operation.name()));
            return Err(error.hint("use a hash of the key columns instead"));
        }
        Ok(Some(change))
    }
}

/// Returns the names in the terms `left.a = right.b` that a join's condition requires. It may miss some.
pub fn list_join_keys(condition: &SqlQuery, left: &str, right: &str) -> Vec<[String; 2]> {
    find_join_keys(condition, left, right, MAX_KEY_DEPTH)
}

/// Like [`list_join_keys`], within at most `depth` pairs of parentheses.
fn find_join_keys(condition: &SqlQuery, left: &str, right: &str, depth: usize) -> Vec<[String; 2]> {
    // These may bind less tightly than AND, or belong to a subquery.
    let mut parser = ChangeParser::new(condition);
    parser.take_until(&["or", "xor", "select", "from", "where"]);
    if !parser.is_at_end() {
        return Vec::new();
    }

    let mut parser = ChangeParser::new(condition);
    let mut keys = Vec::new();
    let mut pending_bounds = 0_usize;
    while let Some(text) = parser.take_until(&["and", "between"]) {
        if parser.eat("between") {
            // Its two bounds follow.
            pending_bounds = pending_bounds.max(1) + 1;
            continue;
        }
        parser.eat("and");
        if pending_bounds > 0 {
            pending_bounds -= 1;
            continue;
        }

        let term = condition.with_text(text);
        let tokens = SqlTokens::new(&term);
        // Backticks do not change a name in Spark's dialect.
        let is_quote = |c: char| c == '`' && condition.dialect() == SqlDialect::Spark;
        let column = |index: usize, alias: &str| {
            let is_alias = tokens.text(index..index + 1).trim_matches(is_quote) == alias.trim_matches(is_quote);
            tokens.name(index + 2).filter(|_| is_alias && tokens.matches(index + 1, "."))
        };
        let count = tokens.count();
        if depth > 0 && count > 2 && tokens.matches(0, "(") && tokens.closer(0) == Some(count - 1) {
            keys.extend(find_join_keys(&condition.with_text(tokens.text(1..count - 1).to_owned()), left, right, depth - 1));
        } else if count == 7 && tokens.matches(3, "=") {
            keys.extend([(0, 4), (4, 0)].into_iter().find_map(|(a, b)| Some([column(a, left)?, column(b, right)?])));
        }
    }
    keys
}

/// Returns whether SQL has a table's name anywhere but in front of a column.
pub fn may_read_table(sql: &SqlQuery, table: &str) -> bool {
    let tokens = SqlTokens::new(sql);
    let last_part = |name: &str| name.rsplit('.').next().map(str::to_lowercase);
    let mut names = (0..tokens.count()).filter(|index| !tokens.matches(index + 1, ".")).filter_map(|index| tokens.name(index));
    names.any(|name| last_part(&name) == last_part(table))
}

/// Returns whether SQL calls one of Spark's random functions.
fn calls_random_function(sql: &SqlQuery) -> bool {
    let tokens = SqlTokens::new(sql);
    let mut calls = (0..tokens.count()).filter(|index| tokens.matches(index + 1, "("));
    calls.any(|index| RANDOM_FUNCTIONS.iter().any(|name| tokens.matches(index, name)))
}

/// A parser whose methods return `None` at a syntax error.
struct ChangeParser<'a> {
    tokens: SqlTokens<'a>,
    /// The tokens that have not been read.
    rest: Range<usize>,
}

impl<'a> ChangeParser<'a> {
    fn new(sql: &'a SqlQuery) -> Self {
        let tokens = SqlTokens::new(sql);
        let end = (0..tokens.count()).rfind(|index| !tokens.matches(*index, ";")).map_or(0, |last| last + 1);
        Self { tokens, rest: 0..end }
    }

    fn is_at_end(&self) -> bool {
        self.rest.start == self.rest.end
    }

    fn is_at(&self, keywords: &[&str]) -> bool {
        keywords.iter().any(|words| self.tokens.matches(self.rest.start, words))
    }

    fn eat(&mut self, words: &str) -> bool {
        let is_present = self.is_at(&[words]);
        self.rest.start += if is_present { words.split(' ').count() } else { 0 };
        is_present
    }

    fn require(&mut self, words: &str) -> Option<()> {
        self.eat(words).then_some(())
    }

    fn last_token(&self) -> String {
        self.tokens.text(self.rest.start - 1..self.rest.start).to_owned()
    }

    /// Reads at least one item.
    fn take_list<T>(&mut self, separator: &str, take_item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = vec![take_item(self)?];
        while self.eat(separator) {
            items.push(take_item(self)?);
        }
        Some(items)
    }

    fn take_name(&mut self) -> Option<String> {
        let name = self.tokens.name(self.rest.start)?;
        self.rest.start += 1;
        Some(name)
    }

    fn take_path(&mut self) -> Option<Vec<String>> {
        self.take_list(".", Self::take_name)
    }

    /// Reads the text before the first of the `keywords` that is outside all brackets and CASE expressions.
    fn take_until(&mut self, keywords: &[&str]) -> Option<String> {
        let start = self.rest.start;
        let mut open_cases = 0_usize;
        while !self.is_at_end() && !self.is_at(&[")", "]", "}", ";"]) && (open_cases > 0 || !self.is_at(keywords)) {
            let index = self.rest.start;
            if self.is_at(&["(", "[", "{"]) {
                self.rest.start = self.tokens.closer(index)?;
            } else if self.is_at(&["."]) && self.tokens.name(index - 1).is_some() && self.tokens.name(index + 1).is_some() {
                // A qualified name is never a keyword.
                self.rest.start += 1;
            } else if self.is_at(&["case"]) {
                open_cases += 1;
            } else if self.is_at(&["end"]) {
                open_cases = open_cases.saturating_sub(1);
            }
            self.rest.start += 1;
        }
        (start < self.rest.start).then(|| self.tokens.text(start..self.rest.start).to_owned())
    }

    fn take_operation(&mut self) -> Option<ChangeOperation> {
        let forms = [
            ("merge into", ChangeOperation::Merge),
            ("merge with schema evolution into", ChangeOperation::Merge),
            ("update", ChangeOperation::Update),
            ("delete from", ChangeOperation::Delete),
            ("optimize", ChangeOperation::Optimize),
        ];
        forms.into_iter().find(|(words, _)| self.eat(words)).map(|(_, operation)| operation)
    }

    fn take_change(&mut self, operation: ChangeOperation) -> Option<TableChange> {
        let table = self.take_path()?.join(".");
        if self.eat("as") || !(self.is_at_end() || self.is_at(&["using", "set", "where", "zorder", "full"])) {
            self.take_name()?;
        }
        let alias = self.tokens.value(self.rest.start - 1);
        let mut change = TableChange {
            operation,
            rereads_table: may_read_table(&SqlQuery::new(self.tokens.dialect, self.tokens.text(self.rest.clone())), &table),
            table,
            alias: self.last_token(),
            evolves_schema: self.tokens.matches(0, "merge with"),
            source: None,
            condition: None,
            matched: Vec::new(),
            source_only: Vec::new(),
            target_only: Vec::new(),
        };

        let action = match operation {
            ChangeOperation::Merge | ChangeOperation::Replace => return self.take_merge(change, &alias),
            ChangeOperation::Update => Some(self.take_assignments(&alias)?),
            ChangeOperation::Delete => Some(ChangeAction::Delete),
            ChangeOperation::Optimize => None,
        };
        if self.eat("where") {
            change.condition = Some(self.take_until(&["zorder by"])?);
        }
        change.target_only.extend(action.map(|action| ChangeClause { condition: change.condition.clone(), action }));
        Some(change)
    }

    fn take_merge(&mut self, mut change: TableChange, alias: &str) -> Option<TableChange> {
        self.require("using")?;
        change.source = Some(self.take_source()?);
        self.require("on")?;
        change.condition = Some(self.take_until(&["when"])?);
        loop {
            let is_matched = self.eat("when matched");
            let has_target_row = is_matched || self.eat("when not matched by source");
            if !has_target_row {
                self.require("when not matched")?;
                self.eat("by target");
            }
            let condition = if self.eat("and") { Some(self.take_until(&["then"])?) } else { None };
            self.require("then")?;

            let action = if !has_target_row {
                self.take_insert(alias)?
            } else if self.eat("delete") {
                ChangeAction::Delete
            } else if is_matched && self.eat("update set *") {
                ChangeAction::CopySource
            } else {
                self.require("update")?;
                self.take_assignments(alias)?
            };
            let clauses = match (is_matched, has_target_row) {
                (true, _) => &mut change.matched,
                (false, true) => &mut change.target_only,
                (false, false) => &mut change.source_only,
            };
            clauses.push(ChangeClause { condition, action });
            if self.is_at_end() {
                return Some(change);
            }
        }
    }

    fn take_source(&mut self) -> Option<MergeSource> {
        let start = self.rest.start;
        let mut relation = self.take_until(&["on", "join"])?;

        // The alias is the last name outside brackets and time travel clauses. Without one, that is the table's own name.
        let mut alias = None;
        let mut index = start;
        while index < self.rest.start {
            if self.tokens.matches(index + 1, "as of") {
                index += 2;
            } else if self.tokens.name(index).is_some() && !self.tokens.matches(index, "for") {
                alias = Some(self.tokens.text(index..index + 1));
            }
            index = self.tokens.closer(index).unwrap_or(index) + 1;
        }
        if alias.is_none() {
            relation += " AS merge_source";
        }
        Some(MergeSource { relation, alias: alias.unwrap_or("merge_source").to_owned() })
    }

    /// Reads the path of a column, without the target's alias.
    fn take_column(&mut self, alias: &str) -> Option<Vec<String>> {
        let mut path = self.take_path()?;
        if path.len() > 1 && path[0].eq_ignore_ascii_case(alias) {
            path.remove(0);
        }
        Some(path)
    }

    fn take_assignments(&mut self, alias: &str) -> Option<ChangeAction> {
        self.require("set")?;
        let assignments = self.take_list(",", |parser| {
            let column = parser.take_column(alias)?;
            parser.require("=")?;
            Some((column, parser.take_until(&[",", "where", "when"])?))
        });
        assignments.map(ChangeAction::Assign)
    }

    fn take_insert(&mut self, alias: &str) -> Option<ChangeAction> {
        self.require("insert")?;
        if self.eat("*") {
            return Some(ChangeAction::CopySource);
        }
        let mut columns = Vec::new();
        if self.eat("(") {
            columns = self.take_list(",", |parser| parser.take_column(alias))?;
            self.require(")")?;
        }
        self.require("values (")?;
        let values = self.take_list(",", |parser| parser.take_until(&[","]))?;
        let action = match columns.len() {
            0 => ChangeAction::AssignByPosition(values),
            count if count == values.len() => ChangeAction::Assign(columns.into_iter().zip(values).collect()),
            _ => return None,
        };
        self.eat(")").then_some(action)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_keys_are_found_in_parentheses_but_not_in_alternatives_or_subqueries() {
        let list = |sql: &str| list_join_keys(&SqlQuery::new(SqlDialect::Spark, sql.to_owned()), "`t`", "s").concat();
        assert_eq!(list("((t.a = `s`.b) AND (s.c = t.d AND t.e > 1))"), ["a", "b", "d", "c"]);
        for sql in
            ["(t.a = s.b AND x OR y)", "NOT (t.a = s.b)", "(t.a = s.b) = (x)", "(SELECT count(*) = 0 WHERE x AND t.a = s.b)"]
        {
            assert!(list(sql).is_empty(), "{sql}");
        }
    }
}
