//! Name usage analysis: finds the names that a query and its views use only as bare items of SELECT lists, or not at
//! all. Such columns can be grouped into [bundles](super), the struct columns that keep the plans of wide tables
//! narrow.
//!
//! Names are counted in the token stream, so a use in any clause is detected, even in a clause that this module does
//! not know.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Distinct, Expr, GroupByExpr, Ident, OrderByKind, Query, Select, SelectItem, TableFactor, Value, VisitorMut,
};
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use sheaf_sql_core::bundle_schema::BUNDLE_PREFIX;
use sheaf_sql_syntax::default_dialect::walk::walk;

use crate::frontend::{SqlView, parse};

/// The use of names in a query and its views.
#[derive(Debug, Default)]
pub(super) struct NameUsage {
    /// The number of times that each word or string occurs.
    pub(super) occurrences: HashMap<String, usize>,
    /// The runs of bare column names with the same qualifier in SELECT lists.
    pub(super) select_lists: Vec<Vec<String>>,
    /// Whether a SELECT list has a `*`.
    pub(super) has_wildcard: bool,
    /// The words of the statements that have a `*` or a window. Only such a statement can depend on the column order of
    /// a table that it names: `*` returns the columns in that order, and a window uses it to break ties.
    pub(super) order_sensitive: HashSet<String>,
    /// The highest position in clauses such as `ORDER BY 3`, or 0.
    pub(super) highest_position: usize,
    /// Whether a `*` excludes columns, which moves the others to lower positions.
    has_exclusion: bool,
}

impl NameUsage {
    /// Reads a query and its views. Returns `None` if one is invalid, or may refer to columns in a way that bundles would change.
    pub(super) fn read(views: &[SqlView], query: &str) -> Option<Self> {
        let mut usage = Self::default();
        // The tables that a view has replaced. Later statements cannot read them.
        let mut replaced_tables = HashSet::new();
        let views = views.iter().map(|view| (view.sql.text(), view.replaces_existing.then_some(&view.name)));
        for (sql, replaced_table) in views.chain([(query, None)]) {
            let mut statement = parse::parse(sql, "").ok().filter(|_| !sql.contains(BUNDLE_PREFIX))?;
            // Track wildcards per statement. The flag of the earlier statements is merged back below.
            let had_wildcard = std::mem::take(&mut usage.has_wildcard);
            if walk(&mut statement, &mut usage).is_break() {
                return None;
            }
            let tokens = Tokenizer::new(&GenericDialect {}, sql).tokenize().ok()?;
            let has_window = tokens
                .iter()
                .any(|token| matches!(token, Token::Word(word) if [Keyword::OVER, Keyword::ASOF].contains(&word.keyword)));
            for token in tokens {
                let name = match token {
                    // A NATURAL join matches columns by name without mentioning them.
                    Token::Word(word) if word.keyword == Keyword::NATURAL => return None,
                    Token::Word(word) => word.value,
                    Token::SingleQuotedString(text) | Token::DoubleQuotedString(text) => text,
                    _ => continue,
                };
                if (usage.has_wildcard || has_window) && !replaced_tables.contains(&name) {
                    usage.order_sensitive.insert(name.clone());
                }
                *usage.occurrences.entry(name).or_default() += 1;
            }
            usage.has_wildcard |= had_wildcard;
            replaced_tables.extend(replaced_table.cloned());
        }
        // Excluding columns shifts positions, so a positional key could then refer to any column.
        (usage.highest_position == 0 || !usage.has_exclusion).then_some(usage)
    }

    /// Records a key of ORDER BY, GROUP BY or DISTINCT ON. Breaks at a parameter, whose value may be a position.
    fn record_key(&mut self, mut key: &Expr) -> ControlFlow<()> {
        while let Expr::Nested(inner) | Expr::UnaryOp { expr: inner, .. } = key {
            key = inner;
        }
        if let Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) = key {
            return sets.iter().flatten().try_for_each(|key| self.record_key(key));
        }
        let Expr::Value(value) = key else { return ControlFlow::Continue(()) };
        match &value.value {
            Value::Number(digits, _) => self.highest_position = self.highest_position.max(digits.parse().unwrap_or(0)),
            Value::Placeholder(_) => return ControlFlow::Break(()),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

impl VisitorMut for NameUsage {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if !query.pipe_operators.is_empty() || query.with.as_ref().is_some_and(|with| with.recursive) {
            return ControlFlow::Break(());
        }
        match query.order_by.as_ref().map(|order| &order.kind) {
            Some(OrderByKind::Expressions(keys)) => keys.iter().try_for_each(|key| self.record_key(&key.expr)),
            Some(OrderByKind::All(_)) => ControlFlow::Break(()),
            None => ControlFlow::Continue(()),
        }
    }

    /// PIVOT and TABLESAMPLE read the columns that the query does not name.
    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        match table {
            TableFactor::Pivot { .. }
            | TableFactor::Table { sample: Some(_), .. }
            | TableFactor::Derived { sample: Some(_), .. } => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        }
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        // `FROM t` without SELECT means `SELECT * FROM t`.
        self.has_wildcard |= select.projection.is_empty();
        for item in &select.projection {
            if let SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) = item {
                if options.opt_ilike.is_some() {
                    return ControlFlow::Break(());
                }
                self.has_wildcard = true;
                self.has_exclusion |= options.opt_exclude.is_some() || options.opt_except.is_some();
            }
        }
        for run in select.projection.chunk_by(have_same_qualifier) {
            self.select_lists.push(run.iter().filter_map(bare_column).map(|(name, _)| name.value.clone()).collect());
        }
        if let GroupByExpr::Expressions(keys, _) = &select.group_by {
            keys.iter().try_for_each(|key| self.record_key(key))?;
        }
        match &select.distinct {
            Some(Distinct::On(keys)) => keys.iter().try_for_each(|key| self.record_key(key)),
            _ => ControlFlow::Continue(()),
        }
    }
}

/// Returns the name and the qualifier of an item such as `a` or `t.a`.
pub(super) fn bare_column(item: &SelectItem) -> Option<(&Ident, &[Ident])> {
    match item {
        SelectItem::UnnamedExpr(Expr::Identifier(name)) => Some((name, &[][..])),
        SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) if parts.len() == 2 => parts.split_last(),
        _ => None,
    }
}

/// Returns whether both items are bare columns with the same qualifier.
pub(super) fn have_same_qualifier(first: &SelectItem, second: &SelectItem) -> bool {
    let (Some((_, first)), Some((_, second))) = (bare_column(first), bare_column(second)) else { return false };
    first.iter().map(|part| &part.value).eq(second.iter().map(|part| &part.value))
}
