//! Parses expressions, with Spark's operator precedence.

use arrow_schema::DataType;
use sheaf_sql_spec::error::{SqlResult, reject};

use super::Parser;
use super::ast::{Call, Expr, ExprKind, Like, Literal, Query};
use crate::parser::TokenKind;
use crate::tree::NodeKind;

/// The maximum height of an expression tree.
const MAX_HEIGHT: usize = 250;

/// The binary operators, from the lowest precedence to the highest. All associate to the left.
const PRECEDENCE: [&str; 7] = ["= == <=> <> != < <= > >= !< !>", "|", "^", "&", "<< >> >>>", "+ - ||", "* / % div"];

impl Parser<'_> {
    pub(super) fn expression(&mut self) -> SqlResult<Expr> {
        let first = self.position;
        let expr = self.nested(|parser| parser.chain("OR", |parser| parser.chain("AND", Self::negation)))?;
        self.mark(first, NodeKind::Expression, &[]);
        Ok(expr)
    }

    /// Parses the expression that follows `keyword`, if that comes next.
    pub(super) fn expression_after(&mut self, keyword: &str) -> SqlResult<Option<Expr>> {
        self.eat(keyword).then(|| self.expression()).transpose()
    }

    /// Completes the node that starts at the byte offset `start`.
    pub(super) fn node(&mut self, start: usize, kind: ExprKind) -> SqlResult<Expr> {
        self.node_above(start, kind, 0)
    }

    fn node_above(&mut self, start: usize, kind: ExprKind, subquery_height: usize) -> SqlResult<Expr> {
        let height = kind.children().iter().map(|child| child.height).fold(subquery_height, usize::max) + 1;
        if height > MAX_HEIGHT {
            return reject(format!("an expression chains more than {MAX_HEIGHT} operators"), "split it into several columns");
        }
        self.grammar.max_height = self.grammar.max_height.max(height);
        self.mark_operator(start, &kind);
        let first_token = &self.tokens[self.tokens.partition_point(|token| token.span.start < start)];
        Ok(Expr { kind, span: start..self.end_offset(), height, settings: first_token.settings.clone() })
    }

    /// Adds an expression to the syntax tree, unless the rule that has parsed it does so.
    fn mark_operator(&mut self, start: usize, kind: &ExprKind) {
        use ExprKind as E;
        match kind {
            E::Literal(_) | E::Name(_) | E::Star { .. } | E::Call(_) | E::Row(_) | E::Named(..) | E::Lambda(..) => {}
            E::Subquery(_) => {}
            E::Parameter(name) => self.mark_since(start, NodeKind::Parameter, std::slice::from_ref(name)),
            E::Chain("AND", _) => self.mark_since(start, NodeKind::And, &[]),
            E::Binary("=", ..) => self.mark_since(start, NodeKind::Equality, &[]),
            _ => self.mark_since(start, NodeKind::Operator, &[]),
        }
    }

    fn mark_literal(&mut self, start: usize, literal: &Literal) {
        let (kind, names) = match literal {
            Literal::Number(..) => (NodeKind::Number, vec![self.text_since(start).to_owned()]),
            Literal::String(text) => (NodeKind::String, vec![text.clone()]),
            Literal::Temporal(text, DataType::Date32) => (NodeKind::TypedString, vec!["date".to_owned(), text.clone()]),
            // A time without a zone is no point in time.
            Literal::Temporal(text, DataType::Timestamp(_, Some(_))) => {
                (NodeKind::TypedString, vec!["timestamp".to_owned(), text.clone()])
            }
            _ => (NodeKind::Operator, Vec::new()),
        };
        self.mark_since(start, kind, &names);
    }

    /// Parses a query in parentheses, and returns it with the height of its tallest expression.
    fn subquery(&mut self) -> SqlResult<(Box<Query>, usize)> {
        let outer_height = std::mem::take(&mut self.grammar.max_height);
        let query = self.marked(NodeKind::Subquery, Self::parenthesized_query)?;
        Ok((query, std::mem::replace(&mut self.grammar.max_height, outer_height)))
    }

    fn chain(&mut self, operator: &'static str, operand: fn(&mut Self) -> SqlResult<Expr>) -> SqlResult<Expr> {
        let (start, mut operands) = (self.offset(), vec![operand(self)?]);
        while operands.len() <= MAX_HEIGHT && self.eat(operator) {
            operands.push(operand(self)?);
        }
        match operands.len() {
            1 => Ok(operands.remove(0)),
            2..=MAX_HEIGHT => self.node(start, ExprKind::Chain(operator, operands)),
            _ => reject(format!("an expression chains more than {MAX_HEIGHT} operators"), "write a list, as in x IN (…)"),
        }
    }

    fn negation(&mut self) -> SqlResult<Expr> {
        let start = self.offset();
        if self.eat_any("not !").is_none() {
            return self.predicate();
        }
        let operand = self.nested(Self::negation)?;
        self.node(start, ExprKind::Unary("NOT", Box::new(operand)))
    }

    fn negate_if(&mut self, is_negated: bool, expr: Expr) -> SqlResult<Expr> {
        if is_negated { self.node(expr.span.start, ExprKind::Unary("NOT", Box::new(expr))) } else { Ok(expr) }
    }

    fn predicate(&mut self) -> SqlResult<Expr> {
        let (start, value) = (self.offset(), self.value()?);
        if self.eat("is") {
            return self.test(start, Box::new(value));
        }
        let is_negated = self.eat("not");
        let expr = match self.eat_any("between in like ilike rlike regexp") {
            Some("between") => {
                let low = self.value()?;
                self.expect("and")?;
                let high = self.value()?;
                self.node(start, ExprKind::Between(Box::new([value, low, high])))?
            }
            Some("in") if self.is_query_at(1) => {
                let (query, height) = self.subquery()?;
                self.node_above(start, ExprKind::InQuery(Box::new(value), query), height)?
            }
            Some("in") => {
                let items = self.parenthesized_list(Self::expression)?;
                self.node(start, ExprKind::InList(Box::new(value), items))?
            }
            Some(operator) => {
                let quantifier = if self.is_any_at(1, "(") { self.eat_any("any some all") } else { None };
                let patterns =
                    if quantifier.is_some() { self.parenthesized_list(Self::expression)? } else { vec![self.value()?] };
                let escape = self.eat("escape").then(|| self.string()).transpose()?;
                let function = if operator == "regexp" { "rlike" } else { operator };
                let like = Like { function, value, patterns, escape, is_negated, needs_all: quantifier == Some("all") };
                return self.node(start, ExprKind::Like(Box::new(like)));
            }
            None if is_negated => return Err(self.unexpected("BETWEEN, IN, LIKE or RLIKE")),
            None => value,
        };
        self.negate_if(is_negated, expr)
    }

    /// Parses what follows `value IS`.
    fn test(&mut self, start: usize, value: Box<Expr>) -> SqlResult<Expr> {
        let mut is_negated = self.eat("not");
        let other = match self.eat_any("null unknown true false distinct") {
            Some("null" | "unknown") => return self.node(start, ExprKind::IsNull { value, is_negated }),
            Some("distinct") => {
                self.expect("from")?;
                is_negated = !is_negated;
                self.value()?
            }
            Some(truth) => self.node(start, ExprKind::Literal(Literal::Boolean(truth == "true")))?,
            None => return Err(self.unexpected("NULL, TRUE, FALSE or DISTINCT FROM")),
        };
        let comparison = self.node(start, ExprKind::Binary("<=>", value, Box::new(other)))?;
        self.negate_if(is_negated, comparison)
    }

    /// Parses an expression without AND, OR, NOT or a predicate such as IN.
    pub(super) fn value(&mut self) -> SqlResult<Expr> {
        self.binary(0)
    }

    /// Returns the next binary operator, its precedence and its number of tokens.
    fn peek_operator(&self) -> Option<(&'static str, usize, usize)> {
        let (operator, length) = match self.peek(0) {
            TokenKind::Symbol(">") if self.is_at("> > >") => (">>>", 3),
            TokenKind::Symbol(">") if self.is_at("> >") => (">>", 2),
            TokenKind::Symbol(symbol) => (*symbol, 1),
            _ => self.is_at("div").then_some(("div", 1))?,
        };
        Some((operator, PRECEDENCE.iter().position(|level| super::is_listed(level, operator))?, length))
    }

    fn binary(&mut self, min_precedence: usize) -> SqlResult<Expr> {
        let (start, mut left) = (self.offset(), self.unary()?);
        while let Some((operator, precedence, length)) = self.peek_operator().filter(|found| found.1 >= min_precedence) {
            self.position += length;
            let right = self.binary(precedence + 1)?;
            let canonical = match operator {
                "==" | "<>" | "!=" => "=",
                "!<" => ">=",
                "!>" => "<=",
                other => other,
            };
            let kind = match (canonical, &mut left.kind) {
                ("||", ExprKind::Chain("||", operands)) if operands.len() < MAX_HEIGHT => {
                    operands.push(right);
                    ExprKind::Chain("||", std::mem::take(operands))
                }
                ("||", _) => ExprKind::Chain("||", vec![left, right]),
                _ => ExprKind::Binary(canonical, Box::new(left), Box::new(right)),
            };
            let expr = self.node(start, kind)?;
            left = self.negate_if(matches!(operator, "<>" | "!="), expr)?;
        }
        Ok(left)
    }

    fn unary(&mut self) -> SqlResult<Expr> {
        let start = self.offset();
        let mut expr = if let Some(literal) = self.literal().map_err(|e| e.at(start))? {
            self.mark_literal(start, &literal);
            self.node(start, ExprKind::Literal(literal))?
        } else if let Some(operator) = self.eat_any("- + ~") {
            let operand = self.nested(Self::unary)?;
            self.node(start, ExprKind::Unary(operator, Box::new(operand)))?
        } else {
            self.primary()?
        };
        while let Some(postfix) = self.eat_any("[ . :: :") {
            let value = Box::new(expr);
            let kind = match postfix {
                "." => match &value.kind {
                    ExprKind::Name(parts) => ExprKind::Name([parts.clone(), self.qualified_name()?].concat()),
                    _ => ExprKind::Field(value, self.identifier()?),
                },
                ":" => self.json_path(*value)?,
                "::" => ExprKind::Cast { value, target: self.data_type()?, is_try: false },
                _ => {
                    let index = self.expression()?;
                    self.expect("]")?;
                    ExprKind::Subscript(value, Box::new(index))
                }
            };
            if matches!(kind, ExprKind::Name(_) | ExprKind::Call(_)) {
                self.mark_since(start, NodeKind::Operator, &[]);
            }
            expr = self.node(start, kind)?;
        }
        Ok(expr)
    }

    /// Parses what follows `value:`. The result is a call of `:` with the value, the path and the name of the column.
    fn json_path(&mut self, value: Expr) -> SqlResult<ExprKind> {
        let start = self.offset();
        let mut path = "$".to_owned();
        let mut key = String::new();
        loop {
            if self.eat("[") {
                if matches!(self.peek(0), TokenKind::String(_)) {
                    key = self.string()?;
                    path += &format!("['{key}']");
                } else {
                    path += &format!("[{}]", self.digits()?);
                }
                self.expect("]")?;
            } else if path == "$" || self.eat(".") {
                key = self.identifier()?;
                path += &format!(".{key}");
            } else {
                break;
            }
        }
        let name = if key.is_empty() { path[1..].to_owned() } else { key };
        let mut args = vec![value];
        for text in [path, name] {
            args.push(self.node(start, ExprKind::Literal(Literal::String(text)))?);
        }
        Ok(ExprKind::Call(Box::new(Call { name: ":".to_owned(), args, ..Call::default() })))
    }

    fn primary(&mut self) -> SqlResult<Expr> {
        let first = self.position;
        let start = self.offset();
        let kind = if let TokenKind::Parameter(name) = self.peek(0).clone() {
            self.position += 1;
            ExprKind::Parameter(name)
        } else if self.eat(":") {
            ExprKind::Parameter(self.identifier()?)
        } else if self.eat("*") {
            self.star(Vec::new())?
        } else if self.is_any_at(if self.is_at("(") { self.skip_group(0) } else { 1 }, "->") {
            let parameters = self.identifiers()?;
            self.expect("->")?;
            ExprKind::Lambda(parameters, Box::new(self.expression()?))
        } else if (self.is_at("(") && self.is_query_at(1)) || (self.is_at("exists (") && self.is_query_at(2)) {
            let is_exists = self.eat("exists");
            let (query, height) = self.subquery()?;
            return self.node_above(start, if is_exists { ExprKind::Exists(query) } else { ExprKind::Subquery(query) }, height);
        } else if self.is_at("(") {
            let mut items = self.marked(NodeKind::Row, |parser| parser.parenthesized_list(Self::argument))?;
            if items.len() == 1 {
                return Ok(items.remove(0));
            }
            ExprKind::Row(items)
        } else if self.is_at_model_table() {
            self.model_table()?;
            return self.node(start, ExprKind::Call(Box::default()));
        } else if self.eat("case") {
            self.case()?
        } else if self.is_any_at(0, "select from where") || !self.is_name_at(0) {
            return Err(self.unexpected("an expression"));
        } else if self.is_at("cast (") || self.is_at("try_cast (") {
            let is_try = self.is_at("try_cast");
            self.position += 2;
            let value = Box::new(self.expression()?);
            self.expect("as")?;
            let target = self.data_type()?;
            self.expect(")")?;
            ExprKind::Cast { value, target, is_try }
        } else {
            let parts = self.qualified_name()?;
            if self.eat(". *") {
                self.star(parts)?
            } else if self.is_at("(") {
                ExprKind::Call(self.call(&parts.join("."))?)
            } else {
                ExprKind::Name(parts)
            }
        };
        match &kind {
            ExprKind::Name(parts) => self.mark(first, NodeKind::Name, parts),
            ExprKind::Star { target, .. } => self.mark(first, NodeKind::Star, target),
            ExprKind::Lambda(parameters, _) => self.mark(first, NodeKind::Lambda, parameters),
            ExprKind::Call(call) => self.mark(first, NodeKind::Call, std::slice::from_ref(&call.name)),
            _ => {}
        }
        self.node(start, kind)
    }

    fn star(&mut self, target: Vec<String>) -> SqlResult<ExprKind> {
        let has_except = self.is_at("except (") && !self.is_query_at(2) && self.eat("except");
        Ok(ExprKind::Star { target, except: if has_except { self.parenthesized_list(Self::excluded_name)? } else { Vec::new() } })
    }

    fn excluded_name(&mut self) -> SqlResult<Vec<String>> {
        let first = self.position;
        let parts = self.qualified_name()?;
        self.mark(first, NodeKind::Excluded, &parts);
        Ok(parts)
    }

    fn case(&mut self) -> SqlResult<ExprKind> {
        let operand = if self.is_at("when") { None } else { Some(Box::new(self.expression()?)) };
        let mut branches = Vec::new();
        while branches.is_empty() || self.is_at("when") {
            self.expect("when")?;
            let condition = self.expression()?;
            self.expect("then")?;
            branches.push((condition, self.expression()?));
        }
        let otherwise = self.expression_after("else")?.map(Box::new);
        self.expect("end")?;
        Ok(ExprKind::Case { operand, branches, otherwise })
    }
}
