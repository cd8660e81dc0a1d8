//! Lowering: converts sqlparser's tree to the [syntax tree](crate::tree) that both dialects share.
//!
//! sqlparser's traversal reaches every expression, table and query, even in a clause that this module does not know. Where the
//! order or the nesting of nodes matters, a part is taken out of its parent and converted first.

use std::convert::Infallible;
use std::mem::take;
use std::ops::{ControlFlow, Range};

use sqlparser::ast::{
    BinaryOperator, Cte, DataType, ExcludeSelectItem, Expr, FunctionArguments, Ident, JoinConstraint, JoinOperator, ObjectName,
    PipeOperator, Query, Select, SelectItem, SetExpr, TableFactor, TableWithJoins, TimezoneInfo, TypedString, UnaryOperator,
    Value, ValueWithSpan, Values, VisitMut, VisitorMut,
};
use sqlparser::tokenizer::Span;

use super::tokens::{ParsedText, Purpose};
use super::walk::walk;
use crate::parser::{TokenKind, with_stack};
use crate::tree::{NodeKind, SyntaxNode};

/// Returns the nodes of a part of sqlparser's tree, which is left incomplete. The planner needs that tree, and gets no nodes.
pub(super) fn lower(text: &ParsedText, parsed: &mut impl VisitMut) -> Vec<SyntaxNode> {
    let mut builder = TreeBuilder { text, nodes: Vec::new(), first_children: Vec::new() };
    if text.purpose == Purpose::Analysis {
        builder.visit(parsed);
    }
    builder.nodes
}

/// Returns the node of a CTE.
pub(super) fn lower_cte(text: &ParsedText, cte: &mut Cte) -> SyntaxNode {
    SyntaxNode { children: lower(text, &mut cte.query), ..lower_name(text, NodeKind::Cte, &cte.alias.name) }
}

fn lower_name(text: &ParsedText, kind: NodeKind, name: &Ident) -> SyntaxNode {
    let token = text.locate_name(name).and_then(|position| text.tokens.get(position));
    let value = match token.map(|token| &token.kind) {
        Some(TokenKind::String(untagged)) if name.quote_style == Some('\'') => untagged,
        _ => &name.value,
    };
    SyntaxNode::leaf(kind, vec![value.clone()], token.map_or(0..0, |token| token.span.clone()))
}

/// Returns the node of a qualified name, whose children are its parts.
fn join_parts(kind: NodeKind, children: Vec<SyntaxNode>) -> SyntaxNode {
    let names = children.iter().map(|part| part.name().to_owned()).collect();
    let start = children.first().map_or(0, |first| first.span.start);
    let end = children.last().map_or(0, |last| last.span.end);
    SyntaxNode { kind, names, span: start..end.max(start), children }
}

fn list_parts(name: &ObjectName) -> impl Iterator<Item = &Ident> {
    name.0.iter().filter_map(|part| part.as_ident())
}

fn is_decimal(mut data_type: &DataType) -> bool {
    use sqlparser::ast::ArrayElemTypeDef as Element;
    while let DataType::Array(Element::AngleBracket(item) | Element::SquareBracket(item, _)) = data_type {
        data_type = item;
    }
    matches!(data_type, DataType::Decimal(_) | DataType::Numeric(_))
}

struct TreeBuilder<'a> {
    text: &'a ParsedText,
    /// The nodes that have no parent yet.
    nodes: Vec<SyntaxNode>,
    /// For each expression or table that is being visited, the index of its first child.
    first_children: Vec<usize>,
}

impl TreeBuilder<'_> {
    fn visit(&mut self, parsed: &mut impl VisitMut) {
        let ControlFlow::Continue(()) = walk(parsed, self);
    }

    /// Adds a node, whose children are those that `add_children` adds.
    fn add_parent(&mut self, kind: NodeKind, names: Vec<String>, span: Range<usize>, add_children: impl FnOnce(&mut Self)) {
        let first_child = self.nodes.len();
        with_stack(|| add_children(self));
        let children = self.nodes.split_off(first_child);
        self.nodes.push(SyntaxNode { kind, names, span, children });
    }

    fn add_names<'n>(&mut self, kind: NodeKind, names: impl IntoIterator<Item = &'n Ident>) {
        self.nodes.extend(names.into_iter().map(|name| lower_name(self.text, kind, name)));
    }

    /// Returns the bytes of the token with which a span starts.
    fn find_bytes(&self, span: Span) -> Range<usize> {
        self.text.locate(span).map_or(0..0, |position| self.text.tokens[position].span.clone())
    }

    /// Returns the node of the syntax extension that has this placeholder name.
    fn take_extension(&self, stand_in: &Ident) -> Option<SyntaxNode> {
        self.text.extensions.borrow_mut().remove(&self.text.locate_name(stand_in)?)
    }

    fn add_query_clauses(&mut self, query: &mut Query) {
        for mut cte in query.with.take().into_iter().flat_map(|with| with.cte_tables) {
            self.nodes.push(lower_cte(self.text, &mut cte));
        }

        // Set operations are as deep as their chain is long.
        let no_rows = SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows: Vec::new() });
        let mut operands = vec![std::mem::replace(&mut query.body, Box::new(no_rows))];
        while let Some(operand) = operands.pop() {
            match *operand {
                SetExpr::SetOperation { left, right, .. } => operands.extend([right, left]),
                SetExpr::Select(select) => self.add_select(*select),
                SetExpr::Values(values) => self.add_values(values),
                mut other => self.visit(&mut other),
            }
        }

        if query.order_by.is_some() || query.pipe_operators.iter().any(|pipe| matches!(pipe, PipeOperator::OrderBy { .. })) {
            self.nodes.push(SyntaxNode::leaf(NodeKind::OrderBy, Vec::new(), 0..0));
        }
        // The queries of pipe operators are no operands.
        self.add_parent(NodeKind::Clause, Vec::new(), 0..0, |this| {
            this.visit(&mut query.order_by.take());
            this.visit(&mut query.limit_clause.take());
            this.visit(&mut query.fetch.take());
            this.visit(&mut take(&mut query.pipe_operators));
        });
    }

    /// Adds a SELECT. Its span is that of the keyword, if only DISTINCT can be between that and the items.
    fn add_select(&mut self, mut select: Select) {
        let has_modifier = select.top.is_some() || select.value_table_mode.is_some();
        let keyword = if has_modifier { 0..0 } else { self.find_bytes(select.select_token.0.span) };
        self.add_parent(NodeKind::Select, Vec::new(), keyword, |this| {
            for item in take(&mut select.projection) {
                this.add_item(item);
            }
            select.from.iter().for_each(|tables| this.add_using_columns(tables));
            this.visit(&mut select);
        });
    }

    fn add_item(&mut self, mut item: SelectItem) {
        let aliases = match &item {
            SelectItem::ExprWithAlias { alias, .. } => lower_name(self.text, NodeKind::Alias, alias).names,
            _ => Vec::new(),
        };
        self.add_parent(NodeKind::Item, aliases, 0..0, |this| {
            if let SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) = &item {
                this.nodes.push(SyntaxNode::leaf(NodeKind::Star, Vec::new(), 0..0));
                let excluded = match &options.opt_exclude {
                    Some(ExcludeSelectItem::Single(name)) => std::slice::from_ref(name),
                    Some(ExcludeSelectItem::Multiple(names)) => names,
                    None => &[],
                };
                this.add_names(NodeKind::Excluded, excluded.iter().flat_map(list_parts));
                if let Some(except) = &options.opt_except {
                    this.add_names(NodeKind::Excluded, [&except.first_element].into_iter().chain(&except.additional_elements));
                }
            }
            this.visit(&mut item);
        });
    }

    fn add_using_columns(&mut self, tables: &TableWithJoins) {
        use JoinOperator as J;
        for join in &tables.joins {
            let constraint = match &join.join_operator {
                J::Join(on) | J::Inner(on) | J::Left(on) | J::LeftOuter(on) | J::Right(on) | J::RightOuter(on) => on,
                J::FullOuter(on) | J::Semi(on) | J::LeftSemi(on) | J::RightSemi(on) | J::Anti(on) => on,
                J::LeftAnti(on) | J::RightAnti(on) | J::AsOf { constraint: on, .. } => on,
                _ => continue,
            };
            if let JoinConstraint::Using(columns) = constraint {
                self.add_names(NodeKind::ColumnName, columns.iter().flat_map(list_parts));
            }
        }
    }

    /// Adds VALUES. The span of a row is that of its opening parenthesis.
    fn add_values(&mut self, values: Values) {
        let add_rows = |this: &mut Self| {
            for row in values.rows {
                this.add_parent(NodeKind::Row, Vec::new(), this.find_bytes(row.opening_token.0.span), |this| {
                    for mut value in row.content {
                        this.add_parent(NodeKind::Expression, Vec::new(), 0..0, |this| this.visit(&mut value));
                    }
                });
            }
        };
        let add_list = |this: &mut Self| this.add_parent(NodeKind::Values, Vec::new(), 0..0, add_rows);
        self.add_parent(NodeKind::Select, vec!["values".to_owned()], 0..0, add_list);
    }

    /// Returns the node of an expression, given those of its operands.
    fn convert_expr(&self, expr: &Expr, mut children: Vec<SyntaxNode>) -> SyntaxNode {
        let to_name = |parts: &mut dyn Iterator<Item = &Ident>| {
            let parts = parts.map(|part| lower_name(self.text, NodeKind::NamePart, part)).collect();
            SyntaxNode { children: Vec::new(), ..join_parts(NodeKind::Name, parts) }
        };
        let (kind, names) = match expr {
            Expr::Identifier(name) => return self.take_extension(name).unwrap_or_else(|| to_name(&mut [name].into_iter())),
            Expr::CompoundIdentifier(parts) => return to_name(&mut parts.iter()),
            Expr::Value(value) => return self.convert_value(value),
            Expr::Function(call) if matches!(call.args, FunctionArguments::None) => return to_name(&mut list_parts(&call.name)),
            Expr::Function(call) => {
                if let Some(model_call) = list_parts(&call.name).last().and_then(|name| self.take_extension(name)) {
                    return model_call;
                }
                children.extend(call.over.as_ref().map(|_| SyntaxNode::leaf(NodeKind::Window, Vec::new(), 0..0)));
                (NodeKind::Call, vec![to_name(&mut list_parts(&call.name)).names.join(".").to_lowercase()])
            }
            Expr::UnaryOp { op: sign @ (UnaryOperator::Minus | UnaryOperator::Plus), expr: operand }
                if matches!(**operand, Expr::Value(ValueWithSpan { value: Value::Number(..), .. })) =>
            {
                (NodeKind::Number, take(&mut children).iter().map(|number| format!("{sign}{}", number.name())).collect())
            }
            Expr::TypedString(typed) => {
                let value = self.convert_value(&typed.value);
                match (&typed.data_type, value.kind) {
                    (DataType::Date, NodeKind::String) => {
                        (NodeKind::TypedString, [vec!["date".to_owned()], value.names].concat())
                    }
                    (DataType::Timestamp(None, TimezoneInfo::None), NodeKind::String) => {
                        (NodeKind::TypedString, [vec!["timestamp".to_owned()], value.names].concat())
                    }
                    _ => (NodeKind::Operator, Vec::new()),
                }
            }
            Expr::BinaryOp { op: BinaryOperator::And, .. } => (NodeKind::And, Vec::new()),
            Expr::BinaryOp { op: BinaryOperator::Eq, .. } => (NodeKind::Equality, Vec::new()),
            Expr::Nested(_) | Expr::Tuple(_) => (NodeKind::Row, Vec::new()),
            _ => (NodeKind::Operator, Vec::new()),
        };
        if let Expr::Cast { data_type, .. } | Expr::TypedString(TypedString { data_type, .. }) = expr
            && is_decimal(data_type)
        {
            children.push(SyntaxNode::leaf(NodeKind::Type, vec!["decimal".to_owned()], 0..0));
        }
        SyntaxNode { kind, names, span: 0..0, children }
    }

    fn convert_value(&self, literal: &ValueWithSpan) -> SyntaxNode {
        let token = self.text.locate(literal.span).map(|position| &self.text.tokens[position]);
        let (kind, name) = match (&literal.value, token.map(|token| &token.kind)) {
            (Value::Number(digits, _), _) => (NodeKind::Number, digits.as_str()),
            (Value::SingleQuotedString(_), Some(TokenKind::String(untagged))) => (NodeKind::String, untagged.as_str()),
            (Value::Placeholder(name), _) => (NodeKind::Parameter, name.trim_start_matches(['$', ':'])),
            _ => return SyntaxNode::leaf(NodeKind::Operator, Vec::new(), 0..0),
        };
        SyntaxNode::leaf(kind, vec![name.to_owned()], token.map_or(0..0, |token| token.span.clone()))
    }

    /// Adds the name, the time travel clause and the alias of a table.
    fn add_table_names(&mut self, table: &TableFactor) {
        use TableFactor as T;
        if let T::Table { name, args, .. } = table {
            let part_kind = |part: &Ident| if part.quote_style == Some('\'') { NodeKind::String } else { NodeKind::NamePart };
            let parts: Vec<SyntaxNode> = list_parts(name).map(|part| lower_name(self.text, part_kind(part), part)).collect();
            let is_model_table = self.nodes.last().is_some_and(|last| last.kind == NodeKind::ModelTable);
            match args {
                None => self.nodes.push(join_parts(NodeKind::TableName, parts)),
                Some(_) if is_model_table => {}
                Some(_) => {
                    let is_change_table = parts.last().is_some_and(|name| name.name().eq_ignore_ascii_case("table_changes"));
                    let call = self.nodes.pop_if(|last| is_change_table && last.kind == NodeKind::Table);
                    self.nodes.extend(call.map_or(parts, |call| call.children));
                }
            }
        }
        if let T::NestedJoin { table_with_joins, .. } = table {
            self.add_using_columns(table_with_joins);
        }

        let alias = match table {
            T::Table { alias, .. } | T::Derived { alias, .. } | T::Function { alias, .. } | T::UNNEST { alias, .. } => alias,
            T::NestedJoin { alias, .. } | T::Pivot { alias, .. } | T::Unpivot { alias, .. } => alias,
            _ => &None,
        };
        match alias.as_ref().and_then(|alias| self.take_extension(&alias.name)) {
            Some(clauses) => self.nodes.extend(clauses.children),
            None => self.add_names(NodeKind::Alias, alias.iter().map(|alias| &alias.name)),
        }
    }

    fn take_children(&mut self) -> Vec<SyntaxNode> {
        let first_child = self.first_children.pop().expect("the node was entered");
        self.nodes.split_off(first_child)
    }
}

impl VisitorMut for TreeBuilder<'_> {
    type Break = Infallible;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Infallible> {
        let is_recursive = query.with.as_ref().is_some_and(|with| with.recursive);
        let names = Vec::from_iter(is_recursive.then(|| "recursive".to_owned()));
        self.add_parent(NodeKind::Query, names, 0..0, |this| this.add_query_clauses(query));
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<Infallible> {
        self.first_children.push(self.nodes.len());
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        let operands = self.take_children();
        self.nodes.push(self.convert_expr(expr, operands));
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, _: &mut TableFactor) -> ControlFlow<Infallible> {
        self.first_children.push(self.nodes.len());
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<Infallible> {
        self.add_table_names(table);
        let children = self.take_children();
        self.nodes.push(SyntaxNode { kind: NodeKind::Table, names: Vec::new(), span: 0..0, children });
        ControlFlow::Continue(())
    }
}
