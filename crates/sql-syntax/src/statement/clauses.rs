//! The rules that several statements share: names, strings, properties and the final query.

use std::collections::BTreeMap;

use sheaf_sql_spec::error::SqlResult;
use sheaf_table_spec::SqlDialect;

use crate::parser::{DialectRule, Grammar, Parser, TokenKind};
use crate::tree::{NodeKind, SqlFragment, SyntaxNode};

impl<G: Grammar> Parser<'_, G> {
    pub(super) fn is_at_query(&self) -> bool {
        let is_at_keyword = |ahead: usize| self.is_any_at(ahead, "select with values from");
        is_at_keyword(0) || (self.is_at("(") && (is_at_keyword(1) || self.is_any_at(1, "("))) || self.is_at_model_table()
    }

    /// Parses the query with which the statement ends.
    pub(super) fn apply_query(&mut self, rule: DialectRule) -> SqlResult<()> {
        self.usage = None;
        // Such a call expands to a query.
        self.apply(if self.is_at_model_table() { DialectRule::Table } else { rule }).map(drop)
    }

    /// Parses the query with which the statement ends. It has the statement's settings, and any that are stated before it.
    pub(super) fn final_query(&mut self, rule: DialectRule) -> SqlResult<SqlFragment> {
        let comments = if G::DIALECT == SqlDialect::Spark { &self.sql[self.end_offset()..self.offset()] } else { "" };
        let session = self.session.followed_by(comments)?;
        self.apply_query(rule)?;
        let SqlFragment { sql, tree } = self.cut(self.nodes.last().expect("a rule adds a node").clone());
        Ok(SqlFragment { sql: sql.with_session(&session), tree })
    }

    /// Parses a text that is one expression.
    pub(super) fn whole_expression(&mut self) -> SqlResult<SyntaxNode> {
        self.apply(DialectRule::Expression)?;
        self.expect_end()?;
        Ok(self.take_root(0, Vec::new()))
    }

    /// Parses a name whose parts are separated by dots.
    pub(super) fn name_parts(&mut self) -> SqlResult<Vec<String>> {
        // In Spark's dialect, a name such as `7d` needs no quotes. The lexer takes it for a number, with any dot before it.
        let number = |parser: &Self| {
            let is_number = G::DIALECT == SqlDialect::Spark && matches!(parser.peek(0), TokenKind::Number(..));
            is_number.then(|| parser.peek_text().to_owned())
        };
        let mut parts = Vec::new();
        while parts.is_empty() || self.eat(".") || number(self).is_some_and(|text| text.starts_with('.')) {
            parts.push(match number(self) {
                Some(text) => {
                    self.position += 1;
                    self.mark(self.position - 1, NodeKind::NamePart, &[]);
                    text.trim_start_matches('.').to_owned()
                }
                None => self.marked_identifier(NodeKind::NamePart)?,
            });
        }
        Ok(parts)
    }

    /// Parses a name that is not that of an existing table, and joins its parts with dots.
    pub(super) fn dotted_name(&mut self) -> SqlResult<String> {
        Ok(self.name_parts()?.join("."))
    }

    /// Parses the name of a table that the statement reads.
    pub(super) fn source_name(&mut self) -> SqlResult<String> {
        let first = self.position;
        let parts = self.name_parts()?;
        self.mark(first, NodeKind::TableName, &parts);
        Ok(parts.join("."))
    }

    /// Parses the name of the existing table on which the statement acts.
    pub(super) fn target_name(&mut self) -> SqlResult<String> {
        let first = self.position;
        let name = self.source_name()?;
        self.mark(first, NodeKind::Target, &[]);
        Ok(name)
    }

    /// Parses the name of a Delta table, or its path as a string.
    pub(super) fn delta_table(&mut self) -> SqlResult<String> {
        if self.is_at_text() { Ok(format!("delta.{}", self.location()?)) } else { self.target_name() }
    }

    pub(super) fn is_at_text(&self) -> bool {
        matches!(self.peek(0), TokenKind::String(_))
    }

    /// Parses one string. In the default dialect, the only escape sequence is that of a lone tab.
    pub(super) fn text(&mut self) -> SqlResult<String> {
        let text = match (self.peek(0), G::DIALECT) {
            (TokenKind::String(text), SqlDialect::Sheaf) if text == "\\t" => "\t".to_owned(),
            (TokenKind::String(text), SqlDialect::Sheaf) if text.contains('\\') => {
                return Err(self.unexpected("a string without backslashes"));
            }
            (TokenKind::String(text), _) => text.clone(),
            _ => return Err(self.unexpected("a string")),
        };
        self.position += 1;
        Ok(text)
    }

    /// Parses the string that follows `keyword`, if that comes next.
    pub(super) fn text_after(&mut self, keyword: &str) -> SqlResult<Option<String>> {
        self.eat(keyword).then(|| self.text()).transpose()
    }

    pub(super) fn location(&mut self) -> SqlResult<String> {
        let location = self.text()?;
        self.mark(self.position - 1, NodeKind::Location, std::slice::from_ref(&location));
        Ok(location)
    }

    /// Parses a word or a number with its sign, and converts its text in lower case.
    pub(super) fn constant<T>(&mut self, expected: &str, convert: impl FnOnce(&str) -> Option<T>) -> SqlResult<T> {
        let length = if matches!(self.peek_text(), "-" | "+") { 2 } else { 1 };
        let text = self.sql[self.offset()..self.token(length - 1).span.end].to_lowercase();
        let value = convert(&text).filter(|_| !self.is_end_at(length - 1)).ok_or_else(|| self.unexpected(expected))?;
        self.position += length;
        Ok(value)
    }

    pub(super) fn property_key(&mut self) -> SqlResult<String> {
        if self.is_at_text() { self.text() } else { self.dotted_name() }
    }

    /// Parses `(key [=] value, …)`. Every key has a value.
    pub(super) fn properties(&mut self) -> SqlResult<BTreeMap<String, Option<String>>> {
        let pairs = self.parenthesized_list(|parser| {
            let key = parser.property_key()?;
            parser.eat("=");
            let check = |text: &str| (text.parse::<bool>().is_ok() || text.parse::<f64>().is_ok()).then(|| text.to_owned());
            let value = if parser.is_at_text() { parser.text()? } else { parser.constant("a value", check)? };
            Ok((key, Some(value)))
        })?;
        Ok(pairs.into_iter().collect())
    }
}
