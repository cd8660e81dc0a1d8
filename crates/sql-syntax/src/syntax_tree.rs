//! Concrete syntax trees: the form in which the parsers hand SQL to the Spark Connect server.
//!
//! A tree has all tokens of its text, so the server can replace a node and print the rest. White space and comments become
//! one space. The server is released with the executable, so the format is not stable.

use std::cmp::Reverse;
use std::iter::Peekable;
use std::ops::Range;
use std::vec::IntoIter;

use serde::Serialize;

/// The kind of a node. Each variant describes the node's `names`, if it has any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeKind {
    /// The whole text.
    Root,
    /// A query, with the name `recursive` after WITH RECURSIVE.
    Query,
    /// A CTE, with its name.
    Cte,
    /// One SELECT, VALUES or TABLE.
    Select,
    /// The keyword DISTINCT of a SELECT or a call.
    Distinct,
    /// An item of a select list, with its aliases.
    Item,
    /// An operand of FROM, with its alias and those of its columns.
    Table,
    /// The name of a table.
    TableName,
    /// A time travel clause.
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
    /// A whole expression. Its operators and literals are only text.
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
    /// `?`, or `:name` with its name.
    Parameter,
    /// In a statement, a function's name with the opening parenthesis, and with the closing one if that follows.
    CallStart,
    /// In a statement, the path in ``delta.`path` ``.
    Path,
    /// In a statement, the string with a table's location.
    Location,
}

/// A node that a parser has recognized.
#[derive(Debug)]
pub struct NodeMark {
    /// The kind.
    pub kind: NodeKind,
    /// The names, without quotes.
    pub names: Vec<String>,
    /// The indexes of its tokens.
    pub tokens: Range<usize>,
}

/// A node with its text and its children.
#[derive(Debug, Serialize)]
pub struct SyntaxNode {
    kind: NodeKind,
    names: Vec<String>,
    parts: Vec<NodePart>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum NodePart {
    Text(String),
    Node(SyntaxNode),
}

impl SyntaxNode {
    /// Builds the tree of the tokens `root`. `spans` has the bytes of each token. Marks must not overlap in part, and of two
    /// with the same tokens, the later one is the parent.
    pub fn build(sql: &str, spans: &[Range<usize>], root: Range<usize>, mut marks: Vec<NodeMark>) -> Self {
        marks
            .retain(|mark| mark.tokens.start < mark.tokens.end && root.start <= mark.tokens.start && mark.tokens.end <= root.end);
        marks.reverse();
        marks.sort_by_key(|mark| (mark.tokens.start, Reverse(mark.tokens.end)));
        let root = NodeMark { kind: NodeKind::Root, names: Vec::new(), tokens: root };
        Self::from_mark(root, sql, spans, &mut marks.into_iter().peekable())
    }

    fn from_mark(mark: NodeMark, sql: &str, spans: &[Range<usize>], rest: &mut Peekable<IntoIter<NodeMark>>) -> Self {
        let NodeMark { kind, names, tokens } = mark;
        let mut node = Self { kind, names, parts: Vec::new() };
        let mut index = tokens.start;
        while index < tokens.end {
            if index > tokens.start && spans[index - 1].end < spans[index].start {
                node.push_text(" ");
            }
            if let Some(child) = rest.next_if(|next| next.tokens.start == index) {
                index = child.tokens.end;
                node.parts.push(NodePart::Node(Self::from_mark(child, sql, spans, rest)));
            } else {
                node.push_text(&sql[spans[index].clone()]);
                index += 1;
            }
        }
        node
    }

    fn push_text(&mut self, text: &str) {
        match self.parts.last_mut() {
            Some(NodePart::Text(last)) => last.push_str(text),
            _ => self.parts.push(NodePart::Text(text.to_owned())),
        }
    }
}
