//! Expression templates, and a limit on the SQL that rewrites copy. Nested copies would otherwise grow exponentially.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, Query, TableFactor, Value, VisitorMut};
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::parser::Parser;
use sheaf_sql_syntax::default_dialect::walk::walk;

use super::SyntaxRejection;

/// The maximum total length of the copies in one statement.
const MAX_COPIED_BYTES: usize = 500_000;

/// Counts the SQL that has been copied in one statement.
#[derive(Default)]
pub(super) struct CopyBudget {
    copied_bytes: usize,
}

impl CopyBudget {
    /// Accounts for one copy of `sql`.
    pub(super) fn charge(&mut self, sql: &dyn ToString) -> Result<(), SyntaxRejection> {
        self.copied_bytes += sql.to_string().len();
        if self.copied_bytes <= MAX_COPIED_BYTES {
            return Ok(());
        }
        let problem = format!("reused aliases and row comparisons expand to more than {MAX_COPIED_BYTES} bytes of SQL");
        Err((problem, "compute some of them in a WITH query".to_owned()))
    }

    /// Parses a template, in which `$0`, `$1` and so on stand for `values`, and `(SELECT 1) AS __rows` for `query`.
    pub(super) fn fill(&mut self, template: &str, values: &[Expr], query: Option<&Query>) -> Result<Expr, SyntaxRejection> {
        let parsed = Parser::new(&GenericDialect {}).try_with_sql(template).and_then(|mut parser| parser.parse_expr());
        let mut expr = parsed.map_err(|error| (format!("cannot expand the expression: {error}"), "simplify it".to_owned()))?;
        match walk(&mut expr, &mut TemplateFiller { budget: self, values, query }) {
            ControlFlow::Continue(()) => Ok(expr),
            ControlFlow::Break(rejection) => Err(rejection),
        }
    }
}

struct TemplateFiller<'a> {
    budget: &'a mut CopyBudget,
    values: &'a [Expr],
    query: Option<&'a Query>,
}

impl VisitorMut for TemplateFiller<'_> {
    type Break = SyntaxRejection;

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SyntaxRejection> {
        let values = self.values;
        if let Expr::Value(literal) = &*expr
            && let Value::Placeholder(name) = &literal.value
            && let Some(value) = name.trim_start_matches('$').parse::<usize>().ok().and_then(|index| values.get(index))
        {
            to_control_flow(self.budget.charge(value))?;
            *expr = Expr::Nested(Box::new(value.clone()));
        }
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<SyntaxRejection> {
        if let (TableFactor::Derived { subquery, alias: Some(alias), .. }, Some(query)) = (table, self.query)
            && alias.name.value == "__rows"
        {
            to_control_flow(self.budget.charge(query))?;
            **subquery = query.clone();
        }
        ControlFlow::Continue(())
    }
}

/// Converts a result for a visitor that stops at the first rejection.
pub(super) fn to_control_flow(result: Result<(), SyntaxRejection>) -> ControlFlow<SyntaxRejection> {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}
