//! Syntactic analysis of a Spark query, for callers that have no schemas and so cannot translate it.

use std::collections::BTreeSet;
use std::ops::Range;

use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::spark_settings::{SessionHints, SparkSettings};
use sheaf_table_spec::SqlDialect;

use super::ast::{ExprKind, FromStep, JoinCondition, QueryBody, Select, TableSource};
use super::lexer::tokenize;
use crate::parser::{Token, TokenKind};

/// The tables that a query reads, and the filters on them. Names are spelled as in the query.
#[derive(Debug, Default)]
pub struct QueryOutline {
    /// One name for each reference to a table, a view or a CTE.
    pub table_names: Vec<String>,
    /// The names that WITH clauses define.
    pub cte_names: Vec<String>,
    /// The WHERE clauses that can be used for partition pruning.
    pub filters: Vec<TableFilter>,
}

/// A WHERE clause, with the tables whose rows reach it unchanged.
#[derive(Debug)]
pub struct TableFilter {
    /// The name and the alias of each table.
    pub tables: Vec<(String, String)>,
    /// The settings and the byte range of each conjunct that has no subquery and no random function.
    pub predicates: Vec<(SessionHints, Range<usize>)>,
    /// Whether the select list has a `*`.
    pub has_wildcard: bool,
}

impl QueryOutline {
    /// Returns the outline of a query, or `None` if it has a syntax error or is in another dialect.
    pub fn parse(sql: &SqlQuery) -> Option<Self> {
        (sql.dialect() == SqlDialect::Spark).then(|| super::parse_query(sql))?.ok().map(|(_, outline)| outline)
    }

    pub(super) fn record_filters(&mut self, select: &Select) {
        let (Some(from), Some(filter)) = (&select.from, &select.filter) else { return };
        let mut candidates = vec![&from.first];
        for step in &from.steps {
            match step {
                FromStep::Join(join) if matches!(join.condition, JoinCondition::On(_) | JoinCondition::Absent) => match join.kind
                {
                    "INNER" => candidates.push(&join.table),
                    "RIGHT" | "FULL" => return,
                    _ => {}
                },
                FromStep::LateralView { .. } => {}
                _ => return,
            }
        }
        let mut tables = Vec::new();
        for table in candidates {
            if let TableSource::Named(name) = &table.source
                && table.sample.is_none()
                && table.alias.as_ref().is_none_or(|alias| alias.columns.is_empty())
            {
                tables.push((name.clone(), table.alias.as_ref().map_or(name, |alias| &alias.name).clone()));
            }
        }
        let reads_more = |kind: &ExprKind| {
            matches!(kind, ExprKind::Subquery(_) | ExprKind::Exists(_) | ExprKind::InQuery(..) | ExprKind::Star { .. })
                || matches!(kind, ExprKind::Call(call) if super::is_listed(super::ROW_FUNCTIONS, &call.name))
        };
        let conjuncts = filter.conjuncts().into_iter();
        let predicates = conjuncts
            .filter(|predicate| !predicate.descendants().iter().any(|expr| reads_more(&expr.kind)))
            .map(|predicate| (SessionHints::new(&predicate.settings), predicate.span.clone()))
            .collect();
        // The `*` of `count(*)` stands for no columns.
        let is_star = |kind: &ExprKind| matches!(kind, ExprKind::Star { .. });
        let expands_star = |kind: &ExprKind| match kind {
            ExprKind::Call(call) if call.name == "count" && !call.is_distinct => false,
            other => other.children().iter().any(|child| is_star(&child.kind)),
        };
        let has_wildcard = select
            .items
            .iter()
            .any(|item| is_star(&item.expr.kind) || item.expr.descendants().iter().any(|expr| expands_star(&expr.kind)));
        self.filters.push(TableFilter { tables, predicates, has_wildcard });
    }
}

/// The parts of a query that define the values of its columns, without regard to case, spacing and comments.
#[derive(Debug)]
pub struct ColumnDefinitions {
    /// The names and the tokens of each item of the outermost select list that is more than a bare column.
    items: Vec<(Vec<String>, Vec<TokenKind>)>,
    /// The tokens of the query without that list and without the outermost WHERE clause.
    rest: Vec<TokenKind>,
}

impl ColumnDefinitions {
    /// Returns the definitions of a query, or `None` if it has a syntax error or is in another dialect.
    pub fn parse(written: &SqlQuery) -> Option<Self> {
        let (query, _) = (written.dialect() == SqlDialect::Spark).then(|| super::parse_query(written))?.ok()?;
        let sql = written.text();
        let settings = written.session().settings();
        let select = match &query.body {
            // The select list of a grouped or distinct query may define its groups.
            QueryBody::Select(select) if select.group_by.is_empty() && !select.is_distinct => select,
            _ => return Some(Self { items: Vec::new(), rest: normalize(sql, settings)? }),
        };
        let (list, filter) = (&select.items_span, &select.filter_span);
        let mut rest = normalize(&[&sql[..list.start], &sql[list.end..filter.start], &sql[filter.end..]].join(" "), settings)?;
        let mut items = Vec::new();
        for item in &select.items {
            let tokens = normalize(&sql[item.expr.span.clone()], &SparkSettings::default())?;
            let names = match &item.expr.kind {
                _ if !item.aliases.is_empty() => &item.aliases[..],
                ExprKind::Name(parts) if parts.len() > 1 => &parts[parts.len() - 1..],
                ExprKind::Name(_) => continue,
                ExprKind::Star { target, .. } if target.is_empty() => continue,
                // Any other item may define any column.
                _ => {
                    rest.extend(tokens);
                    continue;
                }
            };
            items.push((names.iter().map(|name| name.to_lowercase()).collect(), tokens));
        }
        Some(Self { items, rest })
    }

    /// Returns whether the two queries may compute a column differently.
    pub fn differs(&self, other: &Self, column: &str) -> bool {
        self.rest != other.rest || self.find_items(column) != other.find_items(column)
    }

    /// Returns the item that defines a column, and the earlier items whose aliases it may use.
    fn find_items(&self, column: &str) -> Vec<&(Vec<String>, Vec<TokenKind>)> {
        let (mut needed, mut found) = (BTreeSet::from([column.to_lowercase()]), Vec::new());
        for item in self.items.iter().rev() {
            if item.0.iter().any(|name| needed.contains(name)) {
                needed.extend(
                    item.1.iter().filter_map(|token| if let TokenKind::Word(word) = token { Some(word.clone()) } else { None }),
                );
                found.push(item);
            }
        }
        found
    }
}

fn normalize(sql: &str, settings: &SparkSettings) -> Option<Vec<TokenKind>> {
    let with_settings = |token: &Token| {
        let kind = match &token.kind {
            TokenKind::Word(word) | TokenKind::Quoted(word) => TokenKind::Word(word.to_lowercase()),
            other => other.clone(),
        };
        [TokenKind::String(SessionHints::new(&token.settings).spelling().to_owned()), kind]
    };
    Some(tokenize(sql, settings).ok()?.iter().flat_map(with_settings).collect())
}
