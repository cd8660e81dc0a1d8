//! Concrete syntax trees of queries, expressions and types, for the Spark Connect server.
//!
//! The parser marks the nodes while it builds its own tree. It sees the text before time travel and model calls are
//! expanded, so it accepts their syntax here, and leaves the checks to the expansion.

use sheaf_sql_spec::error::{SqlError, SqlResult, unsupported};

use super::Parser;
use super::types::type_ddl;
use crate::syntax_tree::{NodeKind, NodeMark, SyntaxNode};

/// Returns the tree of a query.
pub fn parse_query(sql: &str) -> Result<SyntaxNode, SqlError> {
    build(sql, |parser| parser.query().map(drop))
}

/// Returns the tree of an item of a select list.
pub fn parse_item(sql: &str) -> Result<SyntaxNode, SqlError> {
    build(sql, |parser| parser.select_item().map(drop))
}

/// Returns the tree of a type, or of a list of fields.
pub fn parse_schema(sql: &str) -> Result<SyntaxNode, SqlError> {
    build(sql, |parser| {
        let is_type = parser.tokens.len() <= 2 || parser.is_any_at(1, "< (");
        if is_type { parser.schema_type() } else { parser.list(Parser::schema_field).map(drop) }
    })
}

fn build<'a>(sql: &'a str, rule: fn(&mut Parser<'a>) -> SqlResult<()>) -> SqlResult<SyntaxNode> {
    let mut parser = Parser::new(sql)?;
    parser.marks = Some(Vec::new());
    rule(&mut parser)?;
    let end = parser.position;
    while parser.eat(";") {}
    parser.expect_end()?;
    let spans: Vec<_> = parser.tokens.iter().map(|token| token.span.clone()).collect();
    Ok(SyntaxNode::build(sql, &spans, 0..end, parser.marks.unwrap_or_default()))
}

impl Parser<'_> {
    /// Records that the tokens since the position `first` are a node, unless there are none.
    pub(super) fn mark(&mut self, first: usize, kind: NodeKind, names: &[String]) {
        if let Some(marks) = &mut self.marks {
            marks.push(NodeMark { kind, names: names.to_vec(), tokens: first..self.position });
        }
    }

    /// Applies a rule, and records its tokens as a node.
    pub(super) fn marked<T>(&mut self, kind: NodeKind, rule: fn(&mut Self) -> T) -> T {
        let first = self.position;
        let result = rule(self);
        self.mark(first, kind, &[]);
        result
    }

    /// Consumes DISTINCT or ALL, and returns whether it was DISTINCT.
    pub(super) fn quantifier(&mut self) -> bool {
        !self.eat("all") && self.marked(NodeKind::Distinct, |parser| parser.eat("distinct"))
    }

    /// Consumes a time travel clause if one comes next.
    pub(super) fn table_version(&mut self) -> SqlResult<()> {
        let ahead = usize::from(self.is_at("for"));
        let is_clause = self.is_any_at(ahead, "version timestamp system_version system_time")
            && self.is_any_at(ahead + 1, "as")
            && self.is_any_at(ahead + 2, "of");
        if is_clause && self.marks.is_some() {
            self.position += ahead + 3;
            self.nested(Self::value)?;
        }
        Ok(())
    }

    /// Consumes the arguments of a function such as ML.PREDICT, and returns whether `name` is one.
    pub(super) fn model_arguments(&mut self, name: &str) -> SqlResult<bool> {
        if self.marks.is_none() || !name.starts_with("ml.") || !self.eat("model") {
            return Ok(false);
        }
        while self.position + 1 < self.tokens.len() && !self.is_any_at(0, ", )") {
            self.position += 1;
        }
        while self.eat(",") {
            if self.eat("table") {
                self.nested(Self::table)?;
            } else {
                self.expression()?;
            }
        }
        Ok(true)
    }

    /// Parses a type. Unlike in a cast, its fields can have NOT NULL and COMMENT.
    fn schema_type(&mut self) -> SqlResult<()> {
        let first = self.position;
        let name = match self.eat_any("array map struct") {
            Some(name) => {
                self.expect("<")?;
                if name == "struct" {
                    self.list(Self::schema_field)?;
                } else {
                    self.nested(Self::schema_type)?;
                }
                if name == "map" {
                    self.expect(",")?;
                    self.nested(Self::schema_type)?;
                }
                self.expect(">")?;
                name.to_owned()
            }
            // Spark pads these in a schema.
            None if self.is_any_at(0, "char character") => return unsupported("the type CHAR", "use STRING"),
            None => type_ddl(&self.data_type()?),
        };
        self.mark(first, NodeKind::Type, &[name]);
        Ok(())
    }

    fn schema_field(&mut self) -> SqlResult<()> {
        let first = self.position;
        let mut names = vec![self.identifier()?];
        self.eat(":");
        self.nested(Self::schema_type)?;
        self.marked(NodeKind::NotNull, |parser| parser.eat("not null"));
        if self.eat("comment") {
            names.push(self.string()?);
        }
        self.mark(first, NodeKind::Field, &names);
        Ok(())
    }
}
