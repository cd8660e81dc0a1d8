//! Syntax trees: the structure of a statement, with the same kinds of node in both dialects.
//!
//! A node points into the text instead of copying it, so a rewrite such as time travel replaces the text of single nodes.
//! Printing the tree instead would change the stored SQL, which data fingerprints and the seeds of `rand()` cover.
//!
//! sqlparser does not tell where every node ends. In the default dialect, only these have a span: names, model calls with their
//! arguments, time travel, the direct parts of a statement, and the select items and values of an `INSERT`.

use std::ops::Range;

use serde::Serialize;
use sheaf_sql_spec::SqlQuery;

/// The kind of a node. Each variant describes the node's `names`, if it has any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeKind {
    /// A whole statement, with the name `recursive` after WITH RECURSIVE.
    Root,
    /// A query, with the name `recursive` after WITH RECURSIVE.
    Query,
    /// A CTE, with its name.
    Cte,
    /// One SELECT or TABLE, or VALUES with the name `values`.
    Select,
    /// The keyword DISTINCT of a SELECT or a call.
    Distinct,
    /// An item of a select list, with its aliases.
    Item,
    /// An operand of FROM, with its alias and those of its columns in Spark's dialect.
    Table,
    /// The name of a table, with its parts.
    TableName,
    /// A time travel clause, with `version` or `timestamp`, and the session time zone unless it is UTC.
    Version,
    /// TABLESAMPLE.
    Sample,
    /// An inline table.
    Values,
    /// A join with its right side.
    Join,
    /// WHERE, or the FILTER of a call.
    Filter,
    /// Any other clauses of a SELECT.
    Clause,
    /// A sort key, with its direction and null ordering.
    SortKey,
    /// LIMIT.
    Limit,
    /// OFFSET.
    Offset,
    /// A whole expression.
    Expression,
    /// A subquery in an expression.
    Subquery,
    /// A column or a lambda variable, with the parts of its name.
    Name,
    /// A `*`, with the parts of its qualifier.
    Star,
    /// A name in `* EXCEPT`, with its parts.
    Excluded,
    /// A lambda, with its parameters.
    Lambda,
    /// A call, with the function's name in lower case.
    Call,
    /// The arguments of a call, in their parentheses.
    Arguments,
    /// An argument, with its name.
    NamedArgument,
    /// The window after OVER.
    Window,
    /// A window frame, with `rows` or `range`.
    WindowFrame,
    /// A type, with its DDL if it is not nested, and otherwise `array`, `map` or `struct`.
    Type,
    /// A field of a schema, with its name and any comment.
    Field,
    /// NOT NULL.
    NotNull,
    // The Spark Connect server does not get the following kinds in a query.
    /// A parameter, with its name.
    Parameter,
    /// A number, with its text and its sign.
    Number,
    /// A string, with its value. It can also be the name of a table or of a model.
    String,
    /// A string after `date` or `timestamp`, with that word and the value.
    TypedString,
    /// One or more expressions in parentheses.
    Row,
    /// The operands of AND.
    And,
    /// The operands of `=`.
    Equality,
    /// Any other expression with operands.
    Operator,
    /// The keywords of a query's ORDER BY.
    OrderBy,
    /// One part of the name of a table.
    NamePart,
    /// The alias of a table.
    Alias,
    /// A column in USING or PIVOT.
    ColumnName,
    /// The table on which a statement acts. No CTE hides it.
    Target,
    /// A call such as `ML.PREDICT(MODEL …)`, with the name after `ML.` in lower case.
    ModelTable,
    /// `STRUCT(n AS top_k_features)` in such a call, with the number.
    TopFeatures,
    /// The string with a table's location, with its value.
    Location,
    /// For the Spark Connect server, a function's name with the opening parenthesis, and with the closing one if that follows.
    CallStart,
    /// For the Spark Connect server, the path in ``delta.`path` ``.
    Path,
}

/// A node with its children, which are in the order of the text within each clause.
#[derive(Debug, Clone)]
pub struct SyntaxNode {
    /// The kind.
    pub kind: NodeKind,
    /// The names, without quotes.
    pub names: Vec<String>,
    /// The bytes from the first token to the last. It is empty if they are unknown.
    pub span: Range<usize>,
    /// The children.
    pub children: Vec<SyntaxNode>,
}

impl SyntaxNode {
    /// Returns a node without children.
    pub(crate) fn leaf(kind: NodeKind, names: Vec<String>, span: Range<usize>) -> Self {
        Self { kind, names, span, children: Vec::new() }
    }

    /// Returns the last name, or an empty string if there is none.
    pub fn name(&self) -> &str {
        self.names.last().map_or("", String::as_str)
    }

    /// Returns the node's part of the text that was parsed.
    pub fn text<'a>(&self, sql: &'a str) -> &'a str {
        &sql[self.span.clone()]
    }

    /// Returns the children of one kind.
    pub fn children(&self, kind: NodeKind) -> impl DoubleEndedIterator<Item = &Self> {
        self.children.iter().filter(move |child| child.kind == kind)
    }

    /// Returns the first child of one kind.
    pub fn child(&self, kind: NodeKind) -> Option<&Self> {
        self.children(kind).next()
    }

    /// Returns this node and all below it, parents first. The children of a node are skipped unless `enters` accepts it.
    pub fn walk(&self, enters: fn(&Self) -> bool) -> impl Iterator<Item = &Self> {
        let mut pending = vec![self];
        std::iter::from_fn(move || {
            let node = pending.pop()?;
            if enters(node) {
                pending.extend(node.children.iter().rev());
            }
            Some(node)
        })
    }

    /// Returns this node and all below it, parents first.
    pub fn descendants(&self) -> impl Iterator<Item = &Self> {
        self.walk(|_| true)
    }

    /// Returns the nodes of one kind among the [descendants](Self::descendants).
    pub fn find(&self, kind: NodeKind) -> impl Iterator<Item = &Self> {
        self.descendants().filter(move |node| node.kind == kind)
    }

    /// Returns the outermost operator or the only operand of an [`NodeKind::Expression`], and any other node itself.
    pub fn content(&self) -> &Self {
        match (self.kind, self.children.as_slice()) {
            (NodeKind::Expression, [content]) => content,
            _ => self,
        }
    }

    /// Returns the values in each row of [`NodeKind::Values`], as long as the rows have parentheses.
    pub fn list_rows(&self) -> Vec<&[Self]> {
        let rows = self.children.iter().map(Self::content).take_while(|row| row.kind == NodeKind::Row);
        rows.map(|row| row.children.as_slice()).collect()
    }

    /// Returns the tree of a copy of the node's text that begins at the offset `start`.
    pub(crate) fn moved_to(mut self, start: usize) -> Self {
        let old_start = self.span.start;
        let mut pending = vec![&mut self];
        while let Some(node) = pending.pop() {
            let offset = node.span.start.checked_sub(old_start).filter(|_| !node.span.is_empty());
            node.span = offset.map_or(0..0, |offset| start + offset..start + offset + node.span.len());
            pending.extend(&mut node.children);
        }
        self
    }
}

/// A query, an expression or a table that was cut out of a statement.
#[derive(Debug, Clone)]
pub struct SqlFragment {
    /// The SQL.
    pub sql: SqlQuery,
    /// The tree, whose spans refer to the text of `sql`.
    pub tree: SyntaxNode,
}

impl SqlFragment {
    /// Returns the text.
    pub fn text(&self) -> &str {
        self.sql.text()
    }

    /// Returns whether this is a query that ends with ORDER BY.
    pub fn is_ordered(&self) -> bool {
        self.tree.child(NodeKind::OrderBy).is_some()
    }
}

/// Returns a query in which each span of the text is replaced. A span that overlaps an earlier one is left out.
pub fn replace_spans(sql: &SqlQuery, mut edits: Vec<(Range<usize>, String)>) -> SqlQuery {
    edits.sort_by_key(|(span, _)| span.start);
    let mut text = String::new();
    let mut copied = 0;
    for (span, replacement) in edits {
        if let Some(unchanged) = sql.text().get(copied..span.start) {
            text.push_str(unchanged);
            text.push_str(&replacement);
            copied = span.end;
        }
    }
    text.push_str(&sql.text()[copied..]);
    sql.with_text(text)
}
