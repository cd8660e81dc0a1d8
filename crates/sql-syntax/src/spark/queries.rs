//! Parses queries: WITH, set operations, SELECT and GROUP BY.

use sheaf_sql_spec::error::{SqlResult, reject, unsupported};

use super::Parser;
use super::ast::{Expr, ExprKind, FromClause, Query, QueryBody, Select, SelectItem, SortKey, TableAlias, Window};
use crate::tree::NodeKind;

/// The maximum number of grouping sets of one GROUP BY.
const MAX_GROUPING_SETS: usize = 4096;
/// The maximum number of keys of a grouping set, as in Spark.
const MAX_GROUPING_KEYS: usize = 64;

/// Grouping sets, each as positions in a list of keys.
type GroupingSets = Vec<Vec<usize>>;

impl Parser<'_> {
    /// Returns whether a query starts at a distance, rather than an expression or a join that begins with a subquery.
    pub(super) fn is_query_at(&self, ahead: usize) -> bool {
        if self.is_any_at(ahead, "(") {
            return self.is_any_at(self.skip_group(ahead), ") union except minus intersect order limit offset")
                && self.is_query_at(ahead + 1);
        }
        // VALUES and TABLE are also plausible column names.
        self.is_any_at(ahead, "select with from")
            || (self.is_any_at(ahead, "values table") && !self.is_any_at(ahead + 1, ", ) . [ = < > <= >= <> != * / + is in"))
    }

    pub(super) fn query(&mut self) -> SqlResult<Query> {
        let first = self.position;
        let query = self.nested(Self::query_clauses)?;
        self.mark(first, NodeKind::Query, query.is_recursive.then(|| "recursive".to_owned()).as_slice());
        Ok(query)
    }

    pub(super) fn parenthesized_query(&mut self) -> SqlResult<Box<Query>> {
        self.expect("(")?;
        let query = self.query()?;
        self.expect(")")?;
        Ok(Box::new(query))
    }

    fn query_clauses(&mut self) -> SqlResult<Query> {
        let is_recursive = self.eat("with recursive");
        let ctes = if is_recursive || self.eat("with") { self.list(Self::cte)? } else { Vec::new() };
        let settings = self.token(usize::from(self.is_at("select"))).settings.clone();
        let mut body =
            self.set_operations("UNION EXCEPT MINUS", |parser| parser.set_operations("INTERSECT", Self::query_term))?;
        // DISTRIBUTE BY only places rows. SORT BY and CLUSTER BY sort each partition, which a total order also does.
        if self.eat("distribute by") {
            self.list(Self::expression)?;
        }
        let is_sorted =
            self.marked(NodeKind::OrderBy, |parser| parser.eat("order by")) || self.eat("sort by") || self.eat("cluster by");
        let order_by: Vec<SortKey> = if is_sorted { self.list(Self::sort_key)? } else { Vec::new() };
        if let QueryBody::Select(select) = &mut body {
            select.windows.extend(self.marked(NodeKind::Clause, Self::named_windows)?);
        }
        let limit =
            if self.eat("limit all") { None } else { self.marked(NodeKind::Limit, |parser| parser.expression_after("limit"))? };
        let offset = self.marked(NodeKind::Offset, |parser| parser.expression_after("offset"))?;
        Ok(Query { settings, is_recursive, ctes, body, order_by, limit, offset, is_frame: self.eat("for frame") })
    }

    pub(super) fn cte(&mut self) -> SqlResult<(TableAlias, Query)> {
        let first = self.position;
        let name = self.identifier()?;
        let columns = if self.is_at("(") && !self.is_query_at(1) { self.identifiers()? } else { Vec::new() };
        if self.is_at("max recursion") {
            return unsupported("MAX RECURSION LEVEL", "remove it; Sheaf's own limit applies");
        }
        self.eat("as");
        self.grammar.outline.cte_names.push(name.clone());
        let query = self.parenthesized_query()?;
        self.mark(first, NodeKind::Cte, std::slice::from_ref(&name));
        Ok((TableAlias { name, columns }, *query))
    }

    fn set_operations(
        &mut self,
        operators: &'static str,
        operand: fn(&mut Self) -> SqlResult<QueryBody>,
    ) -> SqlResult<QueryBody> {
        let (first, mut rest) = (operand(self)?, Vec::new());
        while let Some(operator) = self.eat_any(operators) {
            let quantifier = if self.eat_any("all distinct") == Some("all") { " ALL" } else { "" };
            rest.push((format!("{}{quantifier}", if operator == "MINUS" { "EXCEPT" } else { operator }), operand(self)?));
        }
        Ok(if rest.is_empty() { first } else { QueryBody::SetOperations(Box::new(first), rest) })
    }

    fn query_term(&mut self) -> SqlResult<QueryBody> {
        if self.is_at("(") {
            return Ok(QueryBody::Nested(self.parenthesized_query()?));
        }
        let first = self.position;
        let (start, mut select) = (self.offset(), Box::<Select>::default());
        let is_values = self.is_at("values");
        if is_values || self.eat("table") {
            select.from = Some(FromClause { first: self.table()?, steps: Vec::new() });
        } else if self.eat("from") {
            select.from = Some(self.joined_tables()?);
        }
        if select.from.is_none() || self.is_at("select") {
            self.select(&mut select)?;
            self.grammar.outline.record_filters(&select);
        } else {
            let expr = self.node(start, ExprKind::Star { target: Vec::new(), except: Vec::new() })?;
            select.items.push(SelectItem { expr, aliases: Vec::new() });
        }
        self.mark(first, NodeKind::Select, is_values.then(|| "values".to_owned()).as_slice());
        Ok(QueryBody::Select(select))
    }

    fn select(&mut self, select: &mut Select) -> SqlResult<()> {
        self.expect("select")?;
        select.is_distinct = !self.is_any_at(1, ", from") && self.quantifier();
        let start = self.offset();
        select.items = self.list(Self::select_item)?;
        select.items_span = start..self.offset();
        if select.from.is_none() && self.eat("from") {
            select.from = Some(self.joined_tables()?);
        }
        let start = self.offset();
        select.filter = self.marked(NodeKind::Filter, |parser| parser.expression_after("where"))?;
        select.filter_span = start..self.offset();
        let first = self.position;
        if self.eat("group by") {
            select.grouping_sets = self.group_by(&mut select.group_by)?;
        }
        select.having = self.expression_after("having")?;
        select.windows = self.named_windows()?;
        select.qualify = self.expression_after("qualify")?;
        self.mark(first, NodeKind::Clause, &[]);
        Ok(())
    }

    pub(crate) fn select_item(&mut self) -> SqlResult<SelectItem> {
        let first = self.position;
        let expr = self.expression()?;
        let has_alias = self.eat("as") || self.is_at_alias() || self.is_at("(");
        let aliases = if has_alias { self.identifiers()? } else { Vec::new() };
        self.mark(first, NodeKind::Item, &aliases);
        Ok(SelectItem { expr, aliases })
    }

    fn named_windows(&mut self) -> SqlResult<Vec<(String, Window)>> {
        if !self.eat("window") {
            return Ok(Vec::new());
        }
        self.list(|parser| {
            let name = parser.identifier()?;
            parser.expect("as")?;
            Ok((name, parser.window()?))
        })
    }

    /// Parses the keys of GROUP BY into `keys`, and returns the grouping sets if there are any.
    fn group_by(&mut self, keys: &mut Vec<Expr>) -> SqlResult<Option<GroupingSets>> {
        let (mut sets, mut plain_keys) = (None::<GroupingSets>, Vec::new());
        loop {
            if let Some(factor) = self.grouping_analytics(keys)? {
                sets = Some(cross_product(&sets.unwrap_or_else(|| vec![Vec::new()]), &factor)?);
            } else {
                plain_keys.push(vec![keys.len()]);
                keys.push(self.expression()?);
            }
            if !self.eat(",") {
                break;
            }
        }
        match sets {
            Some(sets) => cross_product(&[plain_keys.concat()], &sets).map(Some),
            None if self.eat("with rollup") => expand_rollup(&plain_keys).map(Some),
            None if self.eat("with cube") => expand_cube(&plain_keys).map(Some),
            None if self.is_at("grouping sets") => self.grouping_analytics(keys),
            None => Ok(None),
        }
    }

    /// Parses ROLLUP, CUBE or GROUPING SETS if one comes next.
    fn grouping_analytics(&mut self, keys: &mut Vec<Expr>) -> SqlResult<Option<GroupingSets>> {
        let Some(opening) = ["rollup (", "cube (", "grouping sets ("].into_iter().find(|opening| self.eat(opening)) else {
            return Ok(None);
        };
        let mut sets = GroupingSets::new();
        while sets.is_empty() || self.eat(",") {
            let start = keys.len();
            if opening == "grouping sets ("
                && let Some(nested) = self.grouping_analytics(keys)?
            {
                sets.extend(nested);
            } else {
                if !self.eat("( )") {
                    match self.expression()? {
                        Expr { kind: ExprKind::Row(items), .. } => keys.extend(items),
                        key => keys.push(key),
                    }
                }
                sets.push((start..keys.len()).collect());
            }
            check_grouping_size(sets.len(), 0)?;
        }
        self.expect(")")?;
        match opening {
            "rollup (" => expand_rollup(&sets).map(Some),
            "cube (" => expand_cube(&sets).map(Some),
            _ => Ok(Some(sets)),
        }
    }
}

fn check_grouping_size(set_count: usize, key_count: usize) -> SqlResult<()> {
    if set_count > MAX_GROUPING_SETS || key_count > MAX_GROUPING_KEYS {
        return reject(
            format!("GROUP BY has more than {MAX_GROUPING_SETS} grouping sets, or one with more than {MAX_GROUPING_KEYS} keys"),
            "list only the sets that you need in GROUPING SETS",
        );
    }
    Ok(())
}

fn cross_product(left: &[Vec<usize>], right: &[Vec<usize>]) -> SqlResult<GroupingSets> {
    let longest = |sets: &[Vec<usize>]| sets.iter().map(Vec::len).max().unwrap_or(0);
    check_grouping_size(left.len() * right.len(), longest(left) + longest(right))?;
    Ok(left.iter().flat_map(|a| right.iter().map(move |b| [a.as_slice(), b.as_slice()].concat())).collect())
}

fn expand_rollup(elements: &[Vec<usize>]) -> SqlResult<GroupingSets> {
    check_grouping_size(elements.len(), elements.concat().len())?;
    Ok((0..=elements.len()).rev().map(|length| elements[..length].concat()).collect())
}

fn expand_cube(elements: &[Vec<usize>]) -> SqlResult<GroupingSets> {
    elements.iter().try_fold(vec![Vec::new()], |sets: GroupingSets, element| cross_product(&sets, &[element.clone(), Vec::new()]))
}
