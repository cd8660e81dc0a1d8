//! Case-insensitive column names: gives a name that is not in scope the spelling of the only one that differs from it in case.
//!
//! This pass runs only on a statement that has failed to plan as it is written. A name that is in scope never changes, even
//! if it belongs to an outer query.

use std::collections::HashMap;
use std::ops::ControlFlow;

use arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, ExcludeSelectItem, Expr, Ident, JoinConstraint, ObjectName, ObjectNamePart, OrderBy, OrderByKind, Query, Select,
    SelectItem, SetExpr, SetQuantifier, Statement, TableFactor, TableWithJoins, VisitMut, VisitorMut, WildcardAdditionalOptions,
};
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use sheaf_errors::JobError;
use sheaf_sql_syntax::default_dialect::walk::walk;
use sheaf_table_spec::column_names::{is_same_ignoring_case, match_column, respell};

use super::super::catalog::QueryScope;
use super::columns::{ColumnResolver, build_select};
use super::joins::normalize_join_types;
use super::using::join_parts;
use super::wildcard::to_select_item;

/// Returns whether a word of `sql` differs only in case from a column, or from another word.
pub(in crate::frontend) fn may_apply(sql: &str, scope: &QueryScope) -> bool {
    // SQL that has no tokens fails in any case.
    let tokens = Tokenizer::new(&GenericDialect {}, sql).tokenize().unwrap_or_default();
    let words: Vec<String> =
        tokens.into_iter().filter_map(|token| if let Token::Word(word) = token { Some(word.value) } else { None }).collect();
    let spellings: HashMap<String, &String> = words.iter().map(|word| (word.to_lowercase(), word)).collect();
    let columns = scope.table_schemas.iter().flat_map(|(_, schema)| schema.fields()).map(|field| field.name());
    !scope.has_exact_names
        && words.iter().chain(columns).any(|name| spellings.get(&name.to_lowercase()).is_some_and(|word| *word != name))
}

/// Respells the names of a statement.
pub(in crate::frontend) fn respell_statement(statement: &mut Statement, scope: &QueryScope, path: &str) -> Result<(), JobError> {
    NameRespeller { resolver: Some(ColumnResolver::new(scope)), path, ..NameRespeller::default() }.visit(statement)
}

/// Respells the names of an expression over the rows of `schema`.
pub(in crate::frontend) fn respell_expression(expr: &mut Expr, schema: &DFSchema) -> Result<(), JobError> {
    let scope = NameScope { columns: list_columns(schema), ..NameScope::default() };
    NameRespeller { scopes: vec![scope], ..NameRespeller::default() }.visit(expr)
}

struct ScopeColumn {
    table: String,
    name: String,
    has_fields: bool,
}

fn list_columns(schema: &DFSchema) -> Vec<ScopeColumn> {
    let columns = schema.iter().map(|(table, field)| ScopeColumn {
        table: table.map(|table| table.table().to_owned()).unwrap_or_default(),
        name: field.name().clone(),
        has_fields: matches!(field.data_type(), DataType::Struct(_) | DataType::Map(..)),
    });
    columns.collect()
}

/// The columns of a FROM clause, or the parameters of a lambda.
#[derive(Default)]
struct NameScope {
    columns: Vec<ScopeColumn>,
    /// The names in USING, of which all spellings mean one column.
    merged: Vec<String>,
    /// Whether a table could not be planned, and so may have any column.
    is_incomplete: bool,
}

#[derive(Default)]
struct NameRespeller<'a> {
    /// The source of the columns of tables. An expression has none.
    resolver: Option<ColumnResolver<'a>>,
    path: &'a str,
    /// The enclosing scopes, outermost first.
    scopes: Vec<NameScope>,
    /// The visible aliases of the current SELECT.
    aliases: Vec<String>,
    /// The unqualified names that were changed, as they were written.
    respelled: Vec<String>,
    /// The addresses of the identifiers within an access such as `t.a[1].b`.
    access_parts: Vec<*const Expr>,
    /// The number of enclosing queries that are done. The walk still enters them.
    done_depth: usize,
}

impl NameRespeller<'_> {
    fn visit(&mut self, node: &mut impl VisitMut) -> Result<(), JobError> {
        walk(node, self).break_value().map_or(Ok(()), Err)
    }

    fn visit_query(&mut self, query: &mut Query) -> Result<(), JobError> {
        let outer_aliases = std::mem::take(&mut self.aliases);
        let mut with = query.with.take();
        let mut order_by = query.order_by.take();
        self.resolver.iter_mut().for_each(|resolver| resolver.enter(query));
        let is_recursive = with.as_ref().is_some_and(|with| with.recursive);
        for cte in with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            if let (true, SetExpr::SetOperation { left: anchor, .. }) = (is_recursive, cte.query.body.as_mut()) {
                self.visit_body(anchor)?;
                self.resolver.iter_mut().for_each(|resolver| resolver.define(cte, is_recursive));
                self.visit_query(&mut cte.query)?;
            } else {
                self.visit_query(&mut cte.query)?;
                self.resolver.iter_mut().for_each(|resolver| resolver.define(cte, /* is_recursive */ false));
            }
        }

        if let SetExpr::Select(select) = query.body.as_mut() {
            self.visit_select(select, order_by.as_mut())?;
        } else {
            self.visit_body(&mut query.body)?;
            if order_by.is_some() {
                self.scopes.push(NameScope::default());
                self.add_table(
                    &[],
                    &TableFactor::Derived { lateral: false, subquery: Box::new(query.clone()), alias: None, sample: None },
                );
                self.visit(&mut order_by)?;
                self.scopes.pop();
            }
        }
        self.resolver.iter_mut().for_each(ColumnResolver::leave);
        query.with = with;
        query.order_by = order_by;
        self.aliases = outer_aliases;
        Ok(())
    }

    fn visit_body(&mut self, body: &mut SetExpr) -> Result<(), JobError> {
        match body {
            SetExpr::Select(select) => self.visit_select(select, None),
            SetExpr::SetOperation { left, right, set_quantifier, .. } => {
                self.visit_body(left)?;
                self.visit_body(right)?;
                if matches!(set_quantifier, SetQuantifier::ByName | SetQuantifier::AllByName | SetQuantifier::DistinctByName) {
                    self.align_operand(left, right)?;
                }
                Ok(())
            }
            other => self.visit(other),
        }
    }

    /// Gives the columns of a right operand the spelling of the left one's. A name that is written alike on both sides may
    /// have got two spellings.
    fn align_operand(&self, left: &SetExpr, right: &mut SetExpr) -> Result<(), JobError> {
        let describe = |operand: &SetExpr| {
            let mut subquery = build_select(Vec::new(), &[])?;
            *subquery.body = operand.clone();
            let relation = TableFactor::Derived { lateral: false, subquery, alias: None, sample: None };
            let from = [TableWithJoins { relation, joins: Vec::new() }];
            let schema = self.resolver.as_ref()?.rewritten_schema(&from)?;
            Some((schema.fields().iter().map(|field| field.name().clone()).collect::<Vec<String>>(), from))
        };
        let Some(((left_names, _), (right_names, from))) = describe(left).zip(describe(right)) else { return Ok(()) };

        let mut aligned = right_names.clone();
        for name in aligned.iter_mut().filter(|name| !left_names.contains(name)) {
            respell(name, left_names.iter().filter(|name| !right_names.contains(name)).map(String::as_str), self.path)?;
        }
        if aligned != right_names {
            let columns = right_names.into_iter().map(|name| Expr::Identifier(Ident::with_quote('"', name)));
            if let Some(query) = build_select(aligned.into_iter().zip(columns).map(to_select_item).collect(), &from) {
                *right = *query.body;
            }
        }
        Ok(())
    }

    fn visit_select(&mut self, select: &mut Select, order_by: Option<&mut OrderBy>) -> Result<(), JobError> {
        normalize_join_types(&mut select.from).map_err(|(problem, hint)| JobError::at(self.path, problem).hint(hint))?;
        self.scopes.push(NameScope::default());
        for index in 0..select.from.len() {
            let (preceding, rest) = select.from.split_at_mut(index);
            self.visit_joins(preceding, &mut rest[0])?;
        }
        self.visit(&mut select.selection)?;
        self.visit(&mut select.named_window)?;

        let mut outputs = Vec::new();
        for item in &mut select.projection {
            self.respelled.clear();
            self.visit(item)?;
            if let SelectItem::ExprWithAlias { alias, .. } = item {
                outputs.push(alias.value.clone());
                // In `sum(amount) AS amount`, the column `Amount` hides the alias as a column `amount` would.
                self.aliases.extend(Some(alias.value.clone()).filter(|alias| !self.respelled.contains(alias)));
            } else if let SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) = item {
                list_modified_columns(options).try_for_each(|name| self.respell_name(name, None))?;
            }
        }
        self.visit(&mut select.distinct)?;
        self.visit(&mut select.group_by)?;
        self.visit(&mut select.having)?;
        self.visit(&mut select.qualify)?;

        if let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = order_by {
            for key in keys {
                // A bare name prefers the output columns.
                if let Expr::Identifier(name) = &mut key.expr
                    && (self.is_in_scope(&name.value, None)
                        || respell(&mut name.value, outputs.iter().map(String::as_str), self.path)?)
                {
                    continue;
                }
                self.visit(&mut key.expr)?;
            }
        }
        self.aliases.clear();
        self.scopes.pop();
        Ok(())
    }

    /// Visits one item of a FROM clause, and adds its columns to the innermost scope.
    fn visit_joins(&mut self, preceding: &[TableWithJoins], item: &mut TableWithJoins) -> Result<(), JobError> {
        let start = self.scope().columns.len();
        self.visit_table(preceding, &mut item.relation)?;
        let mut left = [preceding, &[TableWithJoins { relation: item.relation.clone(), joins: Vec::new() }]].concat();
        for join in &mut item.joins {
            let middle = self.scope().columns.len();
            self.visit_table(&left, &mut join.relation)?;
            self.visit(&mut join.join_operator)?;
            if let Some(parts) = join_parts(&mut join.join_operator).filter(|parts| *parts.constraint == JoinConstraint::Natural)
            {
                let (left_columns, right_columns) = self.scope().columns[start..].split_at(middle - start);
                if let Some(names) = find_common_names(left_columns, right_columns) {
                    *parts.constraint = JoinConstraint::Using(names);
                }
            }
            left[preceding.len()].joins.push(join.clone());

            let Some(parts) = join_parts(&mut join.join_operator) else { continue };
            let scope = self.scope();
            if let JoinConstraint::Using(names) = parts.constraint {
                scope.merged.extend(names.iter_mut().filter_map(last_part).map(|name| name.value.clone()));
            }
            if !parts.returns_right {
                scope.columns.truncate(middle);
            } else if !parts.returns_left {
                scope.columns.drain(start..middle);
            }
        }
        Ok(())
    }

    fn visit_table(&mut self, left: &[TableWithJoins], table: &mut TableFactor) -> Result<(), JobError> {
        if let TableFactor::NestedJoin { table_with_joins, alias: None } = table {
            return self.visit_joins(left, table_with_joins);
        }
        // Only a lateral table sees those to its left. The others have a scope of their own.
        let is_lateral = matches!(table, TableFactor::Derived { lateral: true, .. } | TableFactor::UNNEST { .. });
        let siblings = (!is_lateral).then(|| std::mem::take(self.scope()));
        match table {
            TableFactor::NestedJoin { table_with_joins, .. } => self.visit_joins(&[], table_with_joins)?,
            TableFactor::Pivot { table, aggregate_functions, value_column, .. } => {
                self.visit_table(&[], table)?;
                self.visit(aggregate_functions).and_then(|()| self.visit(value_column))?;
            }
            TableFactor::Unpivot { table, columns, .. } => self.visit_table(&[], table).and_then(|()| self.visit(columns))?,
            _ => self.visit(table)?,
        }
        if let Some(siblings) = siblings {
            *self.scope() = siblings;
        }
        self.add_table(if is_lateral { left } else { &[] }, table);
        Ok(())
    }

    /// Adds the columns of a table that may read those in `left`.
    fn add_table(&mut self, left: &[TableWithJoins], table: &TableFactor) {
        let plan = |from: &[TableWithJoins]| Some(list_columns(self.resolver.as_ref()?.rewritten_schema(from)?.as_ref()));
        let from = [left, &[TableWithJoins { relation: table.clone(), joins: Vec::new() }]].concat();
        match plan(left).zip(plan(&from)) {
            Some((left, all)) => self.scope().columns.extend(all.into_iter().skip(left.len())),
            None => self.scope().is_incomplete = true,
        }
    }

    fn scope(&mut self) -> &mut NameScope {
        self.scopes.last_mut().expect("tables are visited within a scope")
    }

    /// Returns whether `first` or `first.second` is spelled like a column in scope.
    fn is_in_scope(&self, first: &String, second: Option<&String>) -> bool {
        let mut columns = self.scopes.iter().flat_map(|scope| &scope.columns);
        match second {
            None => self.aliases.contains(first) || columns.any(|column| column.name == *first),
            Some(second) => columns.any(|c| (c.table == *first && c.name == *second) || (c.has_fields && c.name == *first)),
        }
    }

    /// Respells `column`, `table.column` or the column of `column.field`.
    fn respell_name(&mut self, first: &mut Ident, second: Option<&mut Ident>) -> Result<(), JobError> {
        let first = &mut first.value;
        let mut second = second.map(|part| &mut part.value);
        if self.is_in_scope(first, second.as_deref()) {
            return Ok(());
        }
        let is_incomplete = self.scopes.iter().any(|scope| scope.is_incomplete);
        self.respelled.extend(second.is_none().then(|| first.clone()));
        for scope in self.scopes.iter().rev() {
            if let Some(second) = second.as_deref_mut()
                && let Some(table) = match_column(first, scope.columns.iter().map(|column| column.table.as_str()), self.path)?
                && respell(second, scope.columns.iter().filter(|c| c.table == table).map(|c| c.name.as_str()), self.path)?
            {
                table.clone_into(first);
                return Ok(());
            }
            let is_merged = scope.merged.iter().any(|name| is_same_ignoring_case(name, first));
            let matches =
                scope.columns.iter().filter(|c| (second.is_none() || c.has_fields) && is_same_ignoring_case(&c.name, first));
            let names: Vec<&str> = matches.take(if is_merged { 1 } else { usize::MAX }).map(|c| c.name.as_str()).collect();
            if !is_incomplete && respell(first, names, self.path)? {
                return Ok(());
            }
        }
        if second.is_none() && !is_incomplete {
            respell(first, self.aliases.iter().map(String::as_str), self.path)?;
        }
        Ok(())
    }

    fn enter_expr(&mut self, expr: &mut Expr) -> Result<(), JobError> {
        if let Some(index) = self.access_parts.iter().position(|part| std::ptr::eq(*part, &*expr)) {
            self.access_parts.swap_remove(index);
            return Ok(());
        }
        match expr {
            Expr::Identifier(name) => self.respell_name(name, None),
            Expr::CompoundIdentifier(parts) => match parts.as_mut_slice() {
                [first, second, ..] => self.respell_name(first, Some(second)),
                _ => Ok(()),
            },
            Expr::CompoundFieldAccess { root, access_chain } => {
                for access in access_chain.iter() {
                    if let AccessExpr::Dot(name @ Expr::Identifier(_)) = access {
                        self.access_parts.push(name);
                    }
                }
                let address = std::ptr::from_ref(root.as_ref());
                let (Expr::Identifier(first), [AccessExpr::Dot(Expr::Identifier(second)), ..]) =
                    (root.as_mut(), &mut access_chain[..])
                else {
                    return Ok(());
                };
                self.access_parts.push(address);
                self.respell_name(first, Some(second))
            }
            Expr::Lambda(lambda) => {
                let names = lambda.params.iter().map(|parameter| parameter.name.value.clone());
                let columns = names.map(|name| ScopeColumn { table: String::new(), name, has_fields: false }).collect();
                self.scopes.push(NameScope { columns, ..NameScope::default() });
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl VisitorMut for NameRespeller<'_> {
    type Break = JobError;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<JobError> {
        let outcome = if self.done_depth == 0 { self.visit_query(query) } else { Ok(()) };
        self.done_depth += 1;
        outcome.map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<JobError> {
        self.done_depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<JobError> {
        let outcome = if self.done_depth == 0 { self.enter_expr(expr) } else { Ok(()) };
        outcome.map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<JobError> {
        if self.done_depth == 0 && matches!(expr, Expr::Lambda(_)) {
            self.scopes.pop();
        }
        ControlFlow::Continue(())
    }
}

/// Returns the keys of a natural join, if one of them has another spelling on each side.
fn find_common_names(left: &[ScopeColumn], right: &[ScopeColumn]) -> Option<Vec<ObjectName>> {
    let mut names: Vec<&String> = Vec::new();
    for ScopeColumn { name, .. } in left {
        let is_same = |other: &String| is_same_ignoring_case(name, other);
        if right.iter().any(|column| is_same(&column.name)) && !names.iter().any(|known| is_same(known)) {
            names.push(name);
        }
    }
    let has_other_spelling = names.iter().any(|name| right.iter().all(|column| column.name != **name));
    has_other_spelling.then(|| names.into_iter().map(|name| ObjectName::from(Ident::with_quote('"', name.as_str()))).collect())
}

/// Returns the columns that EXCEPT, EXCLUDE and REPLACE name.
fn list_modified_columns(options: &mut WildcardAdditionalOptions) -> impl Iterator<Item = &mut Ident> {
    let excepted =
        options.opt_except.iter_mut().flat_map(|list| [&mut list.first_element].into_iter().chain(&mut list.additional_elements));
    let excluded = options.opt_exclude.iter_mut().flat_map(|list| match list {
        ExcludeSelectItem::Single(name) => std::slice::from_mut(name),
        ExcludeSelectItem::Multiple(names) => names.as_mut_slice(),
    });
    let replaced = options.opt_replace.iter_mut().flat_map(|list| &mut list.items).map(|item| &mut item.column_name);
    excepted.chain(excluded.filter_map(last_part)).chain(replaced)
}

fn last_part(name: &mut ObjectName) -> Option<&mut Ident> {
    if let ObjectNamePart::Identifier(part) = name.0.last_mut()? { Some(part) } else { None }
}
