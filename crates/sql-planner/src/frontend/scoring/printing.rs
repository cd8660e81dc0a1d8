//! Changes the syntax tree of a query and prints it as SQL with the same meaning.

use std::convert::Infallible;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, Statement, Value, ValueWithSpan, VisitorMut};
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::default_dialect::walk::walk;

use crate::frontend::parse;

/// Applies `change`, which returns whether it changed anything. Unchanged text is returned as it is, so that errors keep
/// their line and column.
pub(super) fn rewrite_text(sql: &SqlQuery, change: impl FnOnce(&mut Statement) -> bool) -> SqlQuery {
    // A job file's `history` section (point-in-time features) becomes a view that is generated again when it is
    // planned. Its filters and joins define features, so they must not change.
    if !matches!(sql.point_in_time(), Ok(None)) {
        return sql.clone();
    }
    // The planner reports a syntax error later.
    let Ok(mut statement) = parse::parse(sql.text(), "") else { return sql.clone() };
    if !change(&mut statement) {
        return sql.clone();
    }
    let ControlFlow::Continue(()) = walk(&mut statement, &mut PrintingVisitor);
    sql.with_text(statement.to_string())
}

/// Works around two cases in which sqlparser 0.62 prints SQL with another meaning (unreported).
struct PrintingVisitor;

impl VisitorMut for PrintingVisitor {
    type Break = Infallible;

    /// The printer assumes that a quote is already escaped if it follows a backslash or another quote.
    fn post_visit_value(&mut self, literal: &mut ValueWithSpan) -> ControlFlow<Infallible> {
        if let Value::SingleQuotedString(text) = &mut literal.value {
            *text = text.replace('\'', "''");
        }
        ControlFlow::Continue(())
    }

    /// `- -x` would be printed as `--x`, which starts a comment.
    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        if let Expr::UnaryOp { expr: operand, .. } = expr
            && matches!(**operand, Expr::UnaryOp { .. })
        {
            let inner = std::mem::replace(&mut **operand, Expr::value(Value::Null));
            **operand = Expr::Nested(Box::new(inner));
        }
        ControlFlow::Continue(())
    }
}
