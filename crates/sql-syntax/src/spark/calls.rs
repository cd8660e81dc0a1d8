//! Parses function calls and windows. Keyword forms such as `SUBSTRING(s FROM 2)` become ordinary calls.

use sheaf_sql_spec::error::{SqlResult, reject, unsupported};

use super::Parser;
use super::ast::{Call, Expr, ExprKind, Frame, FrameBound, Literal, SortKey, Window, WindowSpec};
use crate::parser::TokenKind;
use crate::tree::NodeKind;

impl Parser<'_> {
    /// Parses the arguments and clauses that follow a function's name.
    pub(super) fn call(&mut self, name: &str) -> SqlResult<Box<Call>> {
        let mut call = Box::new(Call { name: name.to_lowercase(), ..Call::default() });
        let first = self.position;
        self.expect("(")?;
        if !self.is_at(")") {
            self.arguments(&mut call)?;
        }
        call.ignores_nulls = self.eat("ignore nulls");
        // Spark has no ORDER BY here. It is the only way to define the order of these aggregates.
        if super::is_listed("array_agg collect_list first first_value last last_value", &call.name) && self.eat("order by") {
            call.within_group = self.list(Self::sort_key)?;
        }
        self.expect(")")?;
        self.mark(first, NodeKind::Arguments, &[]);
        if self.eat("within group ( order by") {
            call.within_group = self.list(Self::sort_key)?;
            self.expect(")")?;
        }
        call.filter = self.marked(NodeKind::Filter, |parser| parser.expression_after("filter ( where"))?;
        if call.filter.is_some() {
            self.expect(")")?;
        }
        if self.is_at("respect nulls") && super::is_listed("array_agg collect_list collect_set", name) {
            return unsupported(&format!("{name} with RESPECT NULLS"), &format!("write {name}(struct(x)).x"));
        }
        call.ignores_nulls |= !self.eat("respect nulls") && self.eat("ignore nulls");
        call.window = self.eat("over").then(|| self.marked(NodeKind::Window, Self::window)).transpose()?;
        quote_time_unit(&mut call)?;
        Ok(call)
    }

    fn arguments(&mut self, call: &mut Call) -> SqlResult<()> {
        let start = self.offset();
        match call.name.as_str() {
            "extract" if self.is_any_at(1, "from") => {
                let field = if matches!(self.peek(0), TokenKind::String(_)) { self.string()? } else { self.identifier()? };
                call.args.push(self.node(start, ExprKind::Literal(Literal::String(field)))?);
                call.args.extend(self.expression_after("from")?);
            }
            "position" => {
                call.args.push(self.nested(Self::value)?);
                call.args.extend(self.expression_after("in")?);
            }
            "trim" => {
                match if self.is_any_at(1, ") , .") { None } else { self.eat_any("both leading trailing") } {
                    Some("leading") => call.name.insert(0, 'l'),
                    Some("trailing") => call.name.insert(0, 'r'),
                    _ => {}
                }
                if !self.is_at("from") {
                    call.args.push(self.expression()?);
                }
                call.args.extend(self.expression_after("from")?);
            }
            "substr" | "substring" | "overlay" => {
                call.args.push(self.expression()?);
                for keyword in &["placing", "from", "for"][usize::from(call.name != "overlay")..] {
                    let Some(argument) = self.expression_after(keyword)? else { break };
                    call.args.push(argument);
                }
            }
            _ => {
                call.is_distinct = !self.is_any_at(1, ") , .") && self.quantifier();
                call.args.push(self.argument()?);
            }
        }
        while self.eat(",") {
            call.args.push(self.argument()?);
        }
        Ok(())
    }

    /// Parses an expression with an optional name.
    pub(super) fn argument(&mut self) -> SqlResult<Expr> {
        let first = self.position;
        let (start, mut name) = (self.offset(), None);
        if self.is_any_at(1, "=>") {
            name = Some(self.identifier()?);
            self.position += 1;
        }
        let value = self.expression()?;
        if name.is_none() && (self.eat("as") || (self.is_at_alias() && self.is_any_at(1, ", )"))) {
            name = Some(self.identifier()?);
        }
        match name {
            Some(name) => {
                self.mark(first, NodeKind::NamedArgument, std::slice::from_ref(&name));
                self.node(start, ExprKind::Named(Box::new(value), name))
            }
            None => Ok(value),
        }
    }

    /// Parses a sort key. By default, null is the smallest value.
    pub(super) fn sort_key(&mut self) -> SqlResult<SortKey> {
        let first = self.position;
        let expr = self.expression()?;
        let is_descending = self.eat_any("asc desc") == Some("desc");
        let nulls_first = self.eat("nulls first") || (!self.eat("nulls last") && !is_descending);
        let key = SortKey { expr, is_descending, nulls_first };
        self.mark(first, NodeKind::SortKey, &[key.options()]);
        Ok(key)
    }

    pub(super) fn window(&mut self) -> SqlResult<Window> {
        if !self.is_at("(") || self.skip_group(0) == 3 {
            return Ok(Window::Named(self.identifiers()?.concat()));
        }
        self.expect("(")?;
        let is_partitioned = self.eat("partition by") || self.eat("distribute by") || self.eat("cluster by");
        let partition_by = if is_partitioned { self.list(Self::expression)? } else { Vec::new() };
        let order_by = if self.eat("order by") || self.eat("sort by") { self.list(Self::sort_key)? } else { Vec::new() };
        let mut frame = None;
        let first = self.position;
        if let Some(unit) = self.eat_any("rows range") {
            let has_end = self.eat("between");
            let mut bounds = [self.frame_bound()?, FrameBound::CurrentRow];
            if has_end {
                self.expect("and")?;
                bounds[1] = self.frame_bound()?;
            }
            self.mark(first, NodeKind::WindowFrame, &[unit.to_owned()]);
            frame = Some(Box::new(Frame { counts_rows: unit == "rows", bounds }));
        }
        self.expect(")")?;
        Ok(Window::Inline(WindowSpec { partition_by, order_by, frame }))
    }

    fn frame_bound(&mut self) -> SqlResult<FrameBound> {
        if self.eat("current row") {
            return Ok(FrameBound::CurrentRow);
        }
        let offset = if self.eat("unbounded") { None } else { Some(self.expression()?) };
        let direction = self.eat_any("PRECEDING FOLLOWING").ok_or_else(|| self.unexpected("PRECEDING or FOLLOWING"))?;
        Ok(offset.map_or(FrameBound::Unbounded(direction), |offset| FrameBound::Offset(offset, direction)))
    }
}

/// Turns the unit keyword of `timestampadd`, `timestampdiff` and their synonyms into a string.
fn quote_time_unit(call: &mut Call) -> SqlResult<()> {
    let name = match (call.name.as_str(), call.args.len()) {
        ("timestampadd" | "dateadd" | "date_add", 3) => "timestampadd",
        ("timestampdiff" | "datediff" | "date_diff" | "timediff", 3) => "timestampdiff",
        _ => return Ok(()),
    };
    let Some(unit) = call.args[0].as_identifier().map(str::to_uppercase) else {
        return reject(format!("the first argument of {} must be a unit", call.name), "write it without quotes, such as DAY");
    };
    call.args[0].kind = ExprKind::Literal(Literal::String(unit));
    call.name = name.to_owned();
    Ok(())
}
