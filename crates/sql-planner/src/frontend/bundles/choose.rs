//! Chooses the [bundles](super) of a query: the struct columns that stand for many columns of a wide table during
//! planning.
//!
//! A bundle is a run of columns that occur together, in the same order, in every table and every SELECT list that has
//! one of them, and nowhere else in the SQL. Replacing the run by one column therefore keeps the order of the result's
//! columns and of the columns that break ties. Bundles are defined by names, so tables with the same columns get the
//! same bundles, as UNION ALL needs.
//!
//! A table whose column order cannot affect the result is first rearranged to the order of the SELECT lists.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::catalog::TableProvider;
use datafusion::sql::sqlparser::ast::{Expr, Ident, Select, SelectItem, Statement, VisitorMut};
use sheaf_data_formats::types::WIDE_COLUMNS;
use sheaf_sql_core::bundle_schema::BUNDLE_PREFIX;
use sheaf_sql_syntax::default_dialect::walk::walk;

use super::UNUSED;
use super::table::BundledTable;
use super::usage::{NameUsage, bare_column, have_same_qualifier};
use crate::frontend::{SqlTable, SqlView};

/// The minimum number of columns in a bundle. Shorter runs are not worth bundling.
const MIN_COLUMNS: usize = 4;

/// The bundles of a query and its views.
#[derive(Debug)]
pub(in crate::frontend) struct ColumnBundles {
    /// The columns of each bundle, keyed by its first column.
    runs: HashMap<String, Vec<String>>,
    usage: NameUsage,
}

impl ColumnBundles {
    /// Returns `None` if the query and its views read no wide table, or no columns can be bundled.
    pub(in crate::frontend) fn choose(tables: &[SqlTable], views: &[SqlView], query: &str) -> Option<Self> {
        let is_wide = |table: &SqlTable| table.schema.fields().len() >= WIDE_COLUMNS;
        // A Python table reads every column of its input.
        if !tables.iter().any(is_wide) || views.iter().any(|view| view.python.is_some()) {
            return None;
        }
        // `*` could not omit the suffix column of a wildcard table from a bundle.
        if tables.iter().any(|table| sheaf_table_spec::wildcard_table::find_prefix(&table.name).is_some()) {
            return None;
        }
        let usage = NameUsage::read(views, query)?;
        let tables: Vec<&SqlTable> = tables.iter().filter(|table| usage.occurrences.contains_key(&table.name)).collect();
        // The column names of each table, followed by those of each SELECT list.
        let mut lists: Vec<Vec<&str>> = Vec::new();
        for table in &tables {
            let order = column_order(&usage, &table.name, &table.schema);
            let names = order.into_iter().map(|index| table.schema.field(index).name().as_str());
            lists.push(names.filter(|name| may_read(&usage, name)).collect());
        }
        lists.extend(usage.select_lists.iter().map(|list| list.iter().map(String::as_str).collect()));
        let excluded_columns = find_unbundlable_columns(&tables, &usage, &lists);

        // Two columns belong together if every occurrence of either is part of this pair.
        let (mut name_counts, mut pair_counts) = (HashMap::<&str, usize>::new(), HashMap::<(&str, &str), usize>::new());
        for list in &lists {
            for name in list {
                *name_counts.entry(*name).or_default() += 1;
            }
            for pair in list.windows(2) {
                *pair_counts.entry((pair[0], pair[1])).or_default() += 1;
            }
        }
        let belong_together = |first: &&str, second: &&str| {
            let count = pair_counts.get(&(*first, *second));
            [*first, *second].iter().all(|name| !excluded_columns.contains(name) && name_counts.get(name) == count)
        };
        let mut runs = HashMap::new();
        for (_, list) in tables.iter().zip(&lists).filter(|(table, _)| is_wide(table)) {
            for run in list.chunk_by(belong_together).filter(|run| run.len() >= MIN_COLUMNS) {
                runs.insert(run[0].to_owned(), run.iter().map(|name| (*name).to_owned()).collect());
            }
        }
        (!runs.is_empty()).then_some(Self { runs, usage })
    }

    /// Returns the table with its bundles in place of their columns.
    pub(in crate::frontend) fn bundle_table(&self, name: &str, table: Arc<dyn TableProvider>) -> Arc<dyn TableProvider> {
        let schema = table.schema();
        let (used_columns, unused_columns): (Vec<usize>, Vec<usize>) = column_order(&self.usage, name, &schema)
            .into_iter()
            .partition(|index| may_read(&self.usage, schema.field(*index).name()));
        let names: Vec<&str> = used_columns.iter().map(|index| schema.field(*index).name().as_str()).collect();
        let (mut columns, mut start) = (Vec::new(), 0);
        for (bundle, length) in self.split(&names) {
            columns.push((bundle, used_columns[start..start + length].to_vec()));
            start += length;
        }
        if columns.iter().all(|(bundle, _)| bundle.is_none()) {
            return table;
        }
        if !unused_columns.is_empty() {
            columns.push((Some(UNUSED.to_owned()), unused_columns));
        }
        Arc::new(BundledTable::new(table, columns))
    }

    /// Replaces the columns of each bundle in the SELECT lists of a statement by the bundle.
    pub(in crate::frontend) fn bundle_select_lists(&self, statement: &mut Statement) {
        let _ = walk(statement, &mut ListRewriter(self));
    }

    /// Splits a list of names into bundles and single columns. Returns the name of each bundle, and the length of each part.
    fn split(&self, mut names: &[&str]) -> Vec<(Option<String>, usize)> {
        let mut parts = Vec::new();
        while let Some(first) = names.first() {
            let run = self.runs.get(*first).filter(|run| names.get(..run.len()).is_some_and(|start| run.iter().eq(start)));
            let length = run.map_or(1, Vec::len);
            parts.push((run.map(|_| format!("{BUNDLE_PREFIX}({first} to {})", names[length - 1])), length));
            names = &names[length..];
        }
        parts
    }
}

/// Returns the positions of a table's columns in the order in which they are bundled.
fn column_order(usage: &NameUsage, table: &str, schema: &Schema) -> Vec<usize> {
    let mut order: Vec<usize> = (0..schema.fields().len()).collect();
    if order.len() >= WIDE_COLUMNS && !usage.order_sensitive.contains(table) {
        // The longest list determines the order. Columns that are in no list come last.
        let mut lists: Vec<&Vec<String>> = usage.select_lists.iter().collect();
        lists.sort_by_key(|list| Reverse(list.len()));
        let mut ranks = HashMap::new();
        for (rank, name) in lists.into_iter().flatten().enumerate() {
            ranks.entry(name).or_insert(rank);
        }
        order.sort_by_cached_key(|index| ranks.get(schema.field(*index).name()).copied().unwrap_or(usize::MAX));
    }
    order
}

/// Returns whether the SQL can reach a column, by its name or by `*`.
fn may_read(usage: &NameUsage, name: &str) -> bool {
    usage.has_wildcard || usage.occurrences.contains_key(name)
}

/// Returns the columns that cannot be in a bundle.
fn find_unbundlable_columns<'a>(tables: &[&'a SqlTable], usage: &'a NameUsage, lists: &[Vec<&'a str>]) -> HashSet<&'a str> {
    // Columns that a position, as in `ORDER BY 3`, may refer to.
    let mut excluded_columns: HashSet<&str> =
        lists.iter().flat_map(|list| list.iter().copied().take(usage.highest_position)).collect();
    // Columns that are used outside SELECT lists, or in expressions.
    let mut select_list_counts = HashMap::<&str, usize>::new();
    for name in usage.select_lists.iter().flatten() {
        *select_list_counts.entry(name.as_str()).or_default() += 1;
    }
    let other_uses = usage.occurrences.iter().filter(|(name, count)| select_list_counts.get(name.as_str()) != Some(*count));
    excluded_columns.extend(other_uses.map(|(name, _)| name.as_str()));
    // Columns that cannot be read, that UNION would convert, or whose field a bundle would not restore.
    let mut types = HashMap::<&str, &DataType>::new();
    for field in tables.iter().flat_map(|table| table.schema.fields()) {
        let data_type = field.data_type();
        let has_one_type = *types.entry(field.name().as_str()).or_insert(data_type) == data_type;
        if !has_one_type || data_type.is_null() || data_type.is_nested() || !field.is_nullable() || !field.metadata().is_empty() {
            excluded_columns.insert(field.name().as_str());
        }
    }
    excluded_columns
}

/// A visitor that replaces the bundled columns of each SELECT list by their bundle.
struct ListRewriter<'a>(&'a ColumnBundles);

impl VisitorMut for ListRewriter<'_> {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let mut items = Vec::new();
        for mut run in select.projection.chunk_by(have_same_qualifier) {
            let Some((_, qualifier)) = bare_column(&run[0]) else {
                items.extend_from_slice(run);
                continue;
            };
            let names: Vec<&str> = run.iter().filter_map(bare_column).map(|(name, _)| name.value.as_str()).collect();
            for (bundle, length) in self.0.split(&names) {
                items.push(bundle.map_or_else(|| run[0].clone(), |name| bundle_item(qualifier, name)));
                run = &run[length..];
            }
        }
        select.projection = items;
        ControlFlow::Continue(())
    }
}

/// Returns the SELECT item that refers to the bundle `name`.
fn bundle_item(qualifier: &[Ident], name: String) -> SelectItem {
    let name = Ident::with_quote('"', name);
    SelectItem::UnnamedExpr(match qualifier {
        [] => Expr::Identifier(name),
        _ => Expr::CompoundIdentifier(qualifier.iter().cloned().chain([name]).collect()),
    })
}
