//! The syntax tree of a Spark query. It has a node only for syntax that the translator supports.
#![expect(missing_docs, reason = "most nodes and fields are named after their keywords")]

use std::ops::Range;
use std::sync::Arc;

use arrow_schema::DataType;
use sheaf_sql_spec::spark_settings::SparkSettings;

/// An expression and its place in the SQL text.
pub struct Expr {
    pub kind: ExprKind,
    pub span: Range<usize>,
    /// The height of the tree, including subqueries. The parser limits it.
    pub height: usize,
    /// The settings at the first token.
    pub settings: Arc<SparkSettings>,
}

pub enum ExprKind {
    Literal(Literal),
    Parameter(String),
    /// A column, with an optional table before it and struct fields after it.
    Name(Vec<String>),
    /// `*`, `table.*` or `struct.*`.
    Star {
        target: Vec<String>,
        except: Vec<Vec<String>>,
    },
    Field(Box<Expr>, String),
    Subscript(Box<Expr>, Box<Expr>),
    /// `-`, `+`, `~` or `NOT`.
    Unary(&'static str, Box<Expr>),
    /// An arithmetic, bitwise or comparison operator. Negated comparisons are wrapped in `NOT`.
    Binary(&'static str, Box<Expr>, Box<Expr>),
    /// Two or more operands of `AND`, `OR` or `||`.
    Chain(&'static str, Vec<Expr>),
    IsNull {
        value: Box<Expr>,
        is_negated: bool,
    },
    Between(Box<[Expr; 3]>),
    InList(Box<Expr>, Vec<Expr>),
    InQuery(Box<Expr>, Box<Query>),
    Like(Box<Like>),
    Case {
        operand: Option<Box<Expr>>,
        branches: Vec<(Expr, Expr)>,
        otherwise: Option<Box<Expr>>,
    },
    Cast {
        value: Box<Expr>,
        target: DataType,
        is_try: bool,
    },
    Call(Box<Call>),
    /// `(a, b)`.
    Row(Vec<Expr>),
    /// `value AS name` in a struct, or the argument `name => value`.
    Named(Box<Expr>, String),
    Lambda(Vec<String>, Box<Expr>),
    Exists(Box<Query>),
    Subquery(Box<Query>),
}

#[derive(Clone)]
pub enum Literal {
    Null,
    Boolean(bool),
    /// The digits of a number, with its sign and without its suffix.
    Number(String, DataType),
    String(String),
    /// Hexadecimal digits.
    Binary(String),
    /// A date or timestamp.
    Temporal(String, DataType),
    /// An amount of `months`, `days` or `microseconds`.
    Interval(i64, &'static str),
}

/// `value [NOT] LIKE [ANY | ALL] patterns`, and likewise ILIKE and RLIKE.
pub struct Like {
    pub function: &'static str,
    pub value: Expr,
    pub patterns: Vec<Expr>,
    pub escape: Option<String>,
    pub is_negated: bool,
    pub needs_all: bool,
}

#[derive(Default)]
pub struct Call {
    /// The function's name in lower case.
    pub name: String,
    pub args: Vec<Expr>,
    pub is_distinct: bool,
    pub within_group: Vec<SortKey>,
    pub filter: Option<Expr>,
    pub ignores_nulls: bool,
    pub window: Option<Window>,
}

pub enum Window {
    Named(String),
    Inline(WindowSpec),
}

pub struct WindowSpec {
    pub partition_by: Vec<Expr>,
    pub order_by: Vec<SortKey>,
    pub frame: Option<Box<Frame>>,
}

pub struct Frame {
    pub counts_rows: bool,
    pub bounds: [FrameBound; 2],
}

/// A frame bound. The string is `PRECEDING` or `FOLLOWING`.
pub enum FrameBound {
    CurrentRow,
    Unbounded(&'static str),
    Offset(Expr, &'static str),
}

pub struct SortKey {
    pub expr: Expr,
    pub is_descending: bool,
    pub nulls_first: bool,
}

pub struct Query {
    /// The settings at the start of the body, or after its SELECT.
    pub settings: Arc<SparkSettings>,
    pub is_recursive: bool,
    pub ctes: Vec<(TableAlias, Query)>,
    pub body: QueryBody,
    pub order_by: Vec<SortKey>,
    pub limit: Option<Expr>,
    pub offset: Option<Expr>,
    /// Whether it ends with FOR FRAME, which Spark does not have.
    pub is_frame: bool,
}

pub enum QueryBody {
    Select(Box<Select>),
    Nested(Box<Query>),
    /// Set operators of one precedence, such as `UNION ALL`, applied from left to right.
    SetOperations(Box<QueryBody>, Vec<(String, QueryBody)>),
}

#[derive(Default)]
pub struct Select {
    pub is_distinct: bool,
    pub items: Vec<SelectItem>,
    pub from: Option<FromClause>,
    pub filter: Option<Expr>,
    pub group_by: Vec<Expr>,
    /// The grouping sets as positions in `group_by`, with ROLLUP and CUBE expanded.
    pub grouping_sets: Option<Vec<Vec<usize>>>,
    pub having: Option<Expr>,
    pub qualify: Option<Expr>,
    pub windows: Vec<(String, Window)>,
    /// The text of the select list and of the WHERE clause.
    pub items_span: Range<usize>,
    pub filter_span: Range<usize>,
}

pub struct SelectItem {
    pub expr: Expr,
    /// Only a generator can have several aliases.
    pub aliases: Vec<String>,
}

/// A table and the steps that are applied to it from left to right.
pub struct FromClause {
    pub first: Table,
    pub steps: Vec<FromStep>,
}

pub enum FromStep {
    Join(Box<Join>),
    LateralView { generator: Box<Call>, is_outer: bool, alias: TableAlias },
    Pivot(Pivot),
    Unpivot(Unpivot),
}

pub struct Join {
    /// `INNER`, `LEFT`, `RIGHT`, `FULL`, `LEFT SEMI` or `LEFT ANTI`.
    pub kind: &'static str,
    pub table: Table,
    pub condition: JoinCondition,
}

pub enum JoinCondition {
    Absent,
    On(Expr),
    Using(Vec<String>),
    Natural,
}

pub struct Pivot {
    pub aggregates: Vec<SelectItem>,
    pub columns: Vec<String>,
    pub values: Vec<SelectItem>,
    pub alias: Option<TableAlias>,
}

pub struct Unpivot {
    pub includes_nulls: bool,
    pub value_names: Vec<String>,
    pub label_name: String,
    pub groups: Vec<SelectItem>,
    pub alias: Option<TableAlias>,
}

pub struct Table {
    pub source: TableSource,
    pub alias: Option<TableAlias>,
    pub is_lateral: bool,
    /// The percentage and the seed of TABLESAMPLE.
    pub sample: Option<(String, Option<String>)>,
    pub offset: usize,
}

pub enum TableSource {
    Named(String),
    Query(Box<Query>),
    Joined(Box<FromClause>),
    Values(Vec<Expr>),
    Function(Box<Call>),
}

pub struct TableAlias {
    pub name: String,
    pub columns: Vec<String>,
}

impl ExprKind {
    /// Returns the direct subexpressions, without those of subqueries.
    pub fn children(&self) -> Vec<&Expr> {
        match self {
            Self::Literal(_) | Self::Parameter(_) | Self::Name(_) | Self::Star { .. } | Self::Exists(_) | Self::Subquery(_) => {
                Vec::new()
            }
            Self::Field(value, _)
            | Self::Unary(_, value)
            | Self::IsNull { value, .. }
            | Self::InQuery(value, _)
            | Self::Cast { value, .. }
            | Self::Named(value, _)
            | Self::Lambda(_, value) => vec![&**value],
            Self::Subscript(left, right) | Self::Binary(_, left, right) => vec![&**left, &**right],
            Self::Chain(_, items) | Self::Row(items) => items.iter().collect(),
            Self::Between(items) => items.iter().collect(),
            Self::InList(value, items) => std::iter::once(&**value).chain(items).collect(),
            Self::Like(like) => std::iter::once(&like.value).chain(&like.patterns).collect(),
            Self::Case { operand, branches, otherwise } => branches
                .iter()
                .flat_map(|(when, then)| [when, then])
                .chain(operand.as_deref())
                .chain(otherwise.as_deref())
                .collect(),
            Self::Call(call) => {
                let mut children: Vec<&Expr> = call.args.iter().chain(&call.filter).collect();
                children.extend(call.within_group.iter().map(|key| &key.expr));
                if let Some(Window::Inline(window)) = &call.window {
                    children.extend(window.partition_by.iter().chain(window.order_by.iter().map(|key| &key.expr)));
                    for bound in window.frame.iter().flat_map(|frame| &frame.bounds) {
                        if let FrameBound::Offset(offset, _) = bound {
                            children.push(offset);
                        }
                    }
                }
                children
            }
        }
    }
}

impl Expr {
    /// Returns this expression and all that are nested in it, without those of subqueries.
    pub fn descendants(&self) -> Vec<&Expr> {
        let (mut found, mut pending) = (Vec::new(), vec![self]);
        while let Some(expr) = pending.pop() {
            found.push(expr);
            pending.extend(expr.kind.children());
        }
        found
    }

    /// Returns the operands of AND from left to right, or else the expression itself.
    pub fn conjuncts(&self) -> Vec<&Expr> {
        match &self.kind {
            ExprKind::Chain("AND", operands) => operands.iter().flat_map(Self::conjuncts).collect(),
            _ => vec![self],
        }
    }

    /// Returns the items of `(a, b)` or `struct(a, b)`, or else the expression itself.
    pub fn row_items(&self) -> &[Expr] {
        match &self.kind {
            ExprKind::Row(items) => items,
            ExprKind::Call(call) if call.name == "struct" && !call.args.is_empty() => &call.args,
            _ => std::slice::from_ref(self),
        }
    }

    /// Returns the name if the expression is a single identifier.
    pub fn as_identifier(&self) -> Option<&str> {
        match &self.kind {
            ExprKind::Name(parts) if parts.len() == 1 => Some(&parts[0]),
            _ => None,
        }
    }
}

impl SortKey {
    /// Returns the direction and the null ordering, both spelled out.
    pub fn options(&self) -> String {
        format!("{} NULLS {}", if self.is_descending { "DESC" } else { "ASC" }, if self.nulls_first { "FIRST" } else { "LAST" })
    }
}
