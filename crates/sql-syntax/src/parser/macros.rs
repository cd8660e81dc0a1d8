//! The syntax that both dialects share within queries: time travel, and the arguments of `ML.PREDICT` and similar functions.
//!
//! Both are macros, which are expanded before a query is planned.

use sheaf_errors::ErrorCode;
use sheaf_sql_spec::error::{SqlError, SqlResult};
use sheaf_sql_spec::scanner::{LexemeKind, scan};
use sheaf_table_spec::SqlDialect;

use super::{DialectRule, Grammar, Parser, TokenKind};
use crate::tree::{NodeKind, SyntaxNode};

/// The first name of the [`NodeKind::Version`] that has the versions in `table_changes`.
pub(crate) const CHANGES: &str = "changes";

/// Rejects the macros in a query that is about to be planned, which would ignore them.
pub(crate) fn check_expanded<'a>(nodes: impl IntoIterator<Item = &'a SyntaxNode>) -> SqlResult<()> {
    for node in nodes.into_iter().flat_map(SyntaxNode::descendants) {
        let (feature, hint) = match node.kind {
            NodeKind::Version if node.names[0] == CHANGES => {
                ("table_changes".to_owned(), "call it in the FROM clause of a query")
            }
            NodeKind::Version => ("AS OF".to_owned(), "write it directly after the name of a table in a query"),
            NodeKind::ModelTable => (format!("ML.{}", node.name().to_uppercase()), "call it in a query"),
            _ => continue,
        };
        let error = SqlError::new(format!("{feature} is not supported here"), hint);
        return Err(error.with_code(ErrorCode::SyntaxError).at(node.span.start));
    }
    Ok(())
}

/// Returns the parts of a table's name in a string: as they are written, and in lower case unless they are quoted.
fn split_name(name: &str) -> (Vec<String>, Vec<String>) {
    let parts = scan(name, SqlDialect::Spark).filter(|lexeme| lexeme.text != ".");
    let read_part = |kind, text: &str| match text.get(1..text.len().saturating_sub(1)) {
        Some(inner) if kind == LexemeKind::Quoted => (inner.to_owned(), inner.to_owned()),
        _ => (text.to_owned(), text.to_lowercase()),
    };
    parts.map(|lexeme| read_part(lexeme.kind, lexeme.text)).unzip()
}

impl<G: Grammar> Parser<'_, G> {
    pub fn is_at_table_version(&self) -> bool {
        let ahead = usize::from(self.is_at("for"));
        self.is_any_at(ahead, "version timestamp system_version system_time")
            && self.is_any_at(ahead + 1, "as")
            && self.is_any_at(ahead + 2, "of")
    }

    /// Parses `[FOR] VERSION AS OF value` or one of its variants.
    pub fn table_version(&mut self) -> SqlResult<()> {
        let first = self.position;
        self.eat("for");
        let unit = if self.is_any_at(0, "version system_version") { "version" } else { "timestamp" };
        self.position += 3;

        let zone = self.token(0).settings.local_zone();
        let names: Vec<String> = [unit].into_iter().chain(zone).map(str::to_owned).collect();
        self.apply(DialectRule::Expression)?;
        self.mark(first, NodeKind::Version, &names);
        Ok(())
    }

    /// Returns whether the next tokens call `table_changes`.
    pub fn is_at_change_table(&self) -> bool {
        self.is_at("table_changes (")
    }

    /// Parses `table_changes(table, start [, end])` as the function's name, a table's name and a version clause.
    pub fn change_table(&mut self) -> SqlResult<()> {
        self.marked_identifier(NodeKind::NamePart)?;
        self.expect("(")?;
        let first = self.position;
        let parts = if let TokenKind::String(name) = self.peek(0).clone() {
            let (written, normalized) = split_name(&name);
            self.position += 1;
            self.mark(first, NodeKind::NamePart, &[normalized.join(".")]);
            written
        } else {
            let mut parts = vec![self.marked_identifier(NodeKind::NamePart)?];
            while self.eat(".") {
                parts.push(self.marked_identifier(NodeKind::NamePart)?);
            }
            parts
        };
        self.mark(first, NodeKind::TableName, &parts);

        let first = self.position;
        let zone = self.token(0).settings.local_zone();
        let names: Vec<String> = [CHANGES].into_iter().chain(zone).map(str::to_owned).collect();
        self.expect(",")?;
        self.apply(DialectRule::Expression)?;
        if self.eat(",") {
            self.apply(DialectRule::Expression)?;
        }
        self.expect(")")?;
        self.mark(first, NodeKind::Version, &names);
        Ok(())
    }

    /// Returns whether the next tokens are `ML.name(MODEL`.
    pub fn is_at_model_table(&self) -> bool {
        self.is_at("ml .") && self.is_any_at(3, "(") && self.is_any_at(4, "model")
    }

    /// Parses `ML.name(MODEL reference, …)`.
    pub fn model_table(&mut self) -> SqlResult<()> {
        let first = self.position;
        self.expect("ml .")?;
        let function = self.identifier()?.to_lowercase();
        self.marked(NodeKind::Arguments, |parser| {
            parser.expect("( model")?;
            parser.model_name(&[",", ")"])?;
            if parser.eat(",") { parser.list_until(")", Self::model_argument).map(drop) } else { parser.expect(")") }
        })?;
        self.mark(first, NodeKind::ModelTable, &[function]);
        Ok(())
    }

    /// Parses a string, a parameter or a name such as `sales.churn@3`, which ends before one of some sequences.
    pub fn model_name(&mut self, ends: &[&str]) -> SqlResult<&SyntaxNode> {
        let first = self.position;
        let text = self.skip_until(ends);
        let (kind, name) = match (&self.tokens[first].kind, self.position - first) {
            (_, 0) => return Err(self.unexpected("the name of a model")),
            (TokenKind::Parameter(name), 1) => (NodeKind::Parameter, name.clone()),
            (TokenKind::String(name) | TokenKind::Quoted(name), 1) => (NodeKind::String, name.clone()),
            _ => (NodeKind::String, text.replace('`', "")),
        };
        self.mark(first, kind, &[name]);
        Ok(self.nodes.last().expect("the name has a token"))
    }

    fn model_argument(&mut self) -> SqlResult<()> {
        let first = self.position;
        if self.eat("table") {
            self.apply(DialectRule::Table)?;
        } else if self.is_at("(") {
            self.apply(DialectRule::Table)?;
            self.mark(first, NodeKind::Subquery, &[]);
        } else if self.is_at("struct (") && self.skip_group(1) == 6 && self.is_any_at(4, "top_k_features") {
            self.position += 2;
            let count = self.skip_until(&["as"]).trim_matches(['\'', '"']).to_owned();
            self.expect("as top_k_features )")?;
            self.mark(first, NodeKind::TopFeatures, &[count]);
        } else {
            self.apply(DialectRule::Expression)?;
        }
        Ok(())
    }
}
