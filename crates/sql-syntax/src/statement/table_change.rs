//! Table changes: `MERGE`, `UPDATE`, `DELETE` and `OPTIMIZE`, and the join keys of a `MERGE`.

use std::collections::HashSet;

use sheaf_errors::ErrorCode;
use sheaf_sql_spec::error::{SqlResult, reject};
use sheaf_sql_spec::table_change::ChangeOperation;

use crate::parser::{DialectRule, Grammar, Parser, is_listed};
use crate::tree::{NodeKind, SqlFragment, SyntaxNode};

/// Spark's random functions. Their values depend on the query, and conditions are evaluated by two queries. The planner rejects
/// those of the default dialect.
const RANDOM_FUNCTIONS: &str = "rand randn random uniform randstr uuid monotonically_increasing_id";

/// A statement that changes a table.
#[derive(Debug, Clone)]
pub struct TableChange {
    /// The kind of the statement.
    pub operation: ChangeOperation,
    /// The name of the target table.
    pub table: String,
    /// The SQL by which expressions refer to the target.
    pub alias: String,
    /// The CTEs before the statement, with the keyword `WITH`.
    pub with_clause: Option<SqlFragment>,
    /// Whether the statement has `WITH SCHEMA EVOLUTION`.
    pub evolves_schema: bool,
    /// The source of a `MERGE`.
    pub source: Option<MergeSource>,
    /// The condition after `ON` or `WHERE`.
    pub condition: Option<SqlFragment>,
    /// The clauses for target rows that match a source row.
    pub matched: Vec<ChangeClause>,
    /// The clauses for source rows that match no target row.
    pub source_only: Vec<ChangeClause>,
    /// The clauses for the other target rows. `UPDATE` and `DELETE` have one.
    pub target_only: Vec<ChangeClause>,
    /// The columns after `ZORDER BY`.
    pub z_order: Vec<String>,
    /// The name of the constraint that the statement adds, and its condition in Spark's dialect.
    pub constraint: Option<(String, String)>,
}

/// The relation after `USING`.
#[derive(Debug, Clone)]
pub struct MergeSource {
    /// The SQL of the relation, with its alias.
    pub relation: String,
    /// The SQL by which expressions refer to it.
    pub alias: String,
    /// The tree of the relation as it was written.
    pub tree: SyntaxNode,
}

/// An action, which applies to a row if this is the first clause whose condition the row satisfies.
#[derive(Debug, Clone)]
pub struct ChangeClause {
    /// The condition.
    pub condition: Option<SqlFragment>,
    /// The action.
    pub action: ChangeAction,
}

/// The effect of a clause on a row.
#[derive(Debug, Clone)]
pub enum ChangeAction {
    /// `DELETE`.
    Delete,
    /// `UPDATE SET *` or `INSERT *`.
    CopySource,
    /// A value for each path, which is a column followed by struct fields.
    Assign(Vec<(Vec<String>, SqlFragment)>),
    /// `INSERT VALUES` without a list of columns.
    AssignByPosition(Vec<SqlFragment>),
}

impl TableChange {
    /// Returns a statement without clauses.
    pub(super) fn new(operation: ChangeOperation, table: String, alias: String) -> Self {
        Self {
            operation,
            table,
            alias,
            with_clause: None,
            evolves_schema: false,
            source: None,
            condition: None,
            matched: Vec::new(),
            source_only: Vec::new(),
            target_only: Vec::new(),
            z_order: Vec::new(),
            constraint: None,
        }
    }

    /// Checks the rules that the grammar does not express.
    pub(super) fn check(&self) -> SqlResult<()> {
        // Other systems would change the rows behind the CTE, or fail.
        let ctes = self.with_clause.as_ref().map_or(&[][..], |clause| &clause.tree.children);
        if ctes.iter().any(|cte| cte.name().to_lowercase() == self.table.to_lowercase()) {
            let message = format!("`{}` is a CTE, but {} changes only tables", self.table, self.operation.name());
            return reject(message, "give the CTE another name");
        }

        let groups = [&self.matched, &self.source_only, &self.target_only];
        if groups.iter().any(|clauses| clauses.iter().rev().skip(1).any(|clause| clause.condition.is_none())) {
            return reject(
                "only the last WHEN clause of each kind may omit its condition",
                "add AND and a condition to the earlier ones",
            );
        }

        let conditions = groups.into_iter().flatten().map(|clause| &clause.condition).chain([&self.condition]);
        let mut trees: Vec<&SyntaxNode> = conditions.flatten().map(|condition| &condition.tree).collect();
        // A CTE is evaluated with each condition that reads it, also through later ones.
        let list_tables = |tree: &SyntaxNode| -> Vec<String> {
            tree.find(NodeKind::TableName).map(|table| table.names.join(".").to_lowercase()).collect()
        };
        let mut tables: HashSet<String> = trees.iter().copied().flat_map(list_tables).collect();
        for cte in ctes.iter().rev() {
            if tables.contains(&cte.name().to_lowercase()) {
                tables.extend(list_tables(cte));
                trees.push(cte);
            }
        }
        match trees.iter().flat_map(|tree| tree.find(NodeKind::Call)).find(|call| is_listed(RANDOM_FUNCTIONS, call.name())) {
            Some(call) => reject(
                format!(
                    "a condition of {} cannot call a random function: `{}()` is nondeterministic",
                    self.operation.name(),
                    call.name()
                ),
                "use a hash of the key columns instead",
            ),
            None => Ok(()),
        }
    }

    /// Returns the columns in the terms `target.a = source.b` that the condition of a `MERGE` requires.
    pub fn list_join_keys(&self) -> Vec<[&str; 2]> {
        let (Some(source), Some(condition)) = (&self.source, &self.condition) else { return Vec::new() };
        let mut keys = Vec::new();
        let mut terms = vec![&condition.tree];
        while let Some(term) = terms.pop() {
            match (term.kind, term.children.as_slice()) {
                (NodeKind::And, operands) | (NodeKind::Expression | NodeKind::Row, operands @ [_]) => {
                    terms.extend(operands.iter().rev())
                }
                (NodeKind::Equality, [left, right]) => {
                    let find_key = |target, other| Some([find_column(target, &self.alias)?, find_column(other, &source.alias)?]);
                    keys.extend(find_key(left, right).or_else(|| find_key(right, left)));
                }
                _ => {}
            }
        }
        keys
    }
}

/// Returns the column if an expression is `alias.column`, given the SQL of the alias.
fn find_column<'a>(expression: &'a SyntaxNode, alias: &str) -> Option<&'a str> {
    match (expression.kind, expression.names.as_slice()) {
        (NodeKind::Name, [table, column]) if table == alias.trim_matches(['`', '"']) => Some(column),
        _ => None,
    }
}

fn usage(operation: ChangeOperation) -> &'static str {
    match operation {
        ChangeOperation::Merge | ChangeOperation::Replace => {
            "write MERGE INTO table USING source ON condition, and then WHEN MATCHED THEN UPDATE SET … or DELETE, WHEN NOT \
                 MATCHED THEN INSERT …, or WHEN NOT MATCHED BY SOURCE THEN UPDATE SET … or DELETE"
        }
        ChangeOperation::Update => "write UPDATE table SET column = value, … [WHERE condition]; to join another table, use MERGE",
        ChangeOperation::Delete => "write DELETE FROM table [WHERE condition]; to join another table, use MERGE",
        ChangeOperation::Optimize | ChangeOperation::AddConstraint => {
            "write OPTIMIZE table [WHERE condition] [ZORDER BY (column, …)]"
        }
    }
}

/// Parses what follows the first keyword.
pub(super) fn parse(parser: &mut Parser<'_, impl Grammar>, operation: ChangeOperation) -> SqlResult<TableChange> {
    parser.usage = Some(usage(operation));
    let evolves_schema = operation == ChangeOperation::Merge && parser.eat("with schema evolution");
    match operation {
        ChangeOperation::Merge | ChangeOperation::Replace => parser.expect("into")?,
        ChangeOperation::Delete => parser.expect("from")?,
        ChangeOperation::Update | ChangeOperation::Optimize | ChangeOperation::AddConstraint => {}
    }

    // Without an alias, the last part of the name is one.
    let table = parser.target_name()?;
    if !parser.eat("as") && (parser.is_end_at(0) || parser.is_any_at(0, "using set where zorder full")) {
        parser.position -= 1;
    }
    let mut change = TableChange { evolves_schema, ..TableChange::new(operation, table, parser.peek_text().to_owned()) };
    let alias = parser.identifier()?;

    let action = match operation {
        ChangeOperation::Merge | ChangeOperation::Replace => return parse_merge(parser, change, &alias),
        ChangeOperation::Update => Some(parse_assignments(parser, &alias)?),
        ChangeOperation::Delete => Some(ChangeAction::Delete),
        ChangeOperation::Optimize | ChangeOperation::AddConstraint => None,
    };
    change.condition = parse_condition(parser, "where")?;
    if action.is_none() && parser.eat("zorder by") {
        let column = Parser::identifier;
        change.z_order = if parser.is_at("(") { parser.parenthesized_list(column)? } else { parser.list(column)? };
    }
    if action.is_some() && !parser.is_end_at(0) {
        return Err(parser.unexpected("the end of the statement").with_code(ErrorCode::SyntaxError));
    }
    change.target_only.extend(action.map(|action| ChangeClause { condition: change.condition.clone(), action }));
    Ok(change)
}

/// Parses the condition that follows `keyword`, if that comes next.
fn parse_condition(parser: &mut Parser<'_, impl Grammar>, keyword: &str) -> SqlResult<Option<SqlFragment>> {
    parser.eat(keyword).then(|| parser.fragment(DialectRule::Expression)).transpose()
}

fn parse_merge(parser: &mut Parser<'_, impl Grammar>, mut change: TableChange, alias: &str) -> SqlResult<TableChange> {
    parser.expect("using")?;
    change.source = Some(parse_source(parser)?);
    parser.expect("on")?;
    change.condition = Some(parser.fragment(DialectRule::Expression)?);
    loop {
        let is_matched = parser.eat("when matched");
        let has_target_row = is_matched || parser.eat("when not matched by source");
        if !has_target_row && !parser.eat("when not matched by target") && !parser.eat("when not matched") {
            return Err(parser.unexpected("`WHEN MATCHED` or `WHEN NOT MATCHED`").with_code(ErrorCode::SyntaxError));
        }
        let condition = parse_condition(parser, "and")?;
        parser.expect("then")?;

        let action = if !has_target_row {
            parse_insert(parser, alias)?
        } else if parser.eat("delete") {
            ChangeAction::Delete
        } else if is_matched && parser.eat("update set *") {
            ChangeAction::CopySource
        } else {
            parser.expect("update")?;
            parse_assignments(parser, alias)?
        };
        let clauses = match (is_matched, has_target_row) {
            (true, _) => &mut change.matched,
            (false, true) => &mut change.target_only,
            (false, false) => &mut change.source_only,
        };
        clauses.push(ChangeClause { condition, action });
        if parser.is_end_at(0) {
            return Ok(change);
        }
    }
}

fn parse_source(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<MergeSource> {
    let SqlFragment { sql, tree } = parser.fragment(DialectRule::Table)?;
    // Without an alias, the last part of the name of the table or the function is one.
    let name = tree.child(NodeKind::TableName).unwrap_or(&tree);
    let alias = tree.child(NodeKind::Alias).or_else(|| name.children(NodeKind::NamePart).next_back());
    let (relation, alias) = match alias {
        Some(alias) => (sql.text().to_owned(), alias.text(sql.text())),
        None => (format!("{} AS merge_source", sql.text()), "merge_source"),
    };
    Ok(MergeSource { relation, alias: alias.to_owned(), tree })
}

/// Parses the path of a column, and returns it without the target's alias.
fn parse_column(parser: &mut Parser<'_, impl Grammar>, alias: &str) -> SqlResult<Vec<String>> {
    let mut path = vec![parser.identifier()?];
    while parser.eat(".") {
        path.push(parser.identifier()?);
    }
    if path.len() > 1 && path[0].eq_ignore_ascii_case(alias) {
        path.remove(0);
    }
    Ok(path)
}

fn parse_assignments(parser: &mut Parser<'_, impl Grammar>, alias: &str) -> SqlResult<ChangeAction> {
    parser.expect("set")?;
    let assignments = parser.list(|parser| {
        let column = parse_column(parser, alias)?;
        parser.expect("=")?;
        Ok((column, parser.fragment(DialectRule::Expression)?))
    });
    assignments.map(ChangeAction::Assign)
}

fn parse_insert(parser: &mut Parser<'_, impl Grammar>, alias: &str) -> SqlResult<ChangeAction> {
    parser.expect("insert")?;
    if parser.eat("*") {
        return Ok(ChangeAction::CopySource);
    }
    let columns = if parser.is_at("(") { parser.parenthesized_list(|parser| parse_column(parser, alias))? } else { Vec::new() };
    parser.expect("values")?;
    let values = parser.parenthesized_list(|parser| parser.fragment(DialectRule::Expression))?;
    match columns.len() {
        0 => Ok(ChangeAction::AssignByPosition(values)),
        count if count == values.len() => Ok(ChangeAction::Assign(columns.into_iter().zip(values).collect())),
        count => reject(format!("INSERT has {} values for {count} columns", values.len()), "give each column one value"),
    }
}
