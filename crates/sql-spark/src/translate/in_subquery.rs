//! Rejects the uses of an IN subquery whose result depends on Spark's optimizer.
//!
//! Spark evaluates both `x IN (subquery)` and `x NOT IN (subquery)` to false in rows for which standard SQL returns
//! null. If the IN predicate has the alias `c`, then `NOT c` is true in those rows, unless the optimizer inlines the
//! alias and rewrites it to NOT IN. It can also apply that rewrite through casts, structs and comparisons, but not
//! through `c IS FALSE` or `CASE WHEN c`.

use sheaf_sql_spec::error::{SqlResult, reject};
use sheaf_sql_syntax::spark::ast::{Expr, ExprKind, Literal};
use sheaf_sql_syntax::spark::is_listed;
use sheaf_sql_syntax::spark::types::find_simple_type;
use sheaf_sql_syntax::with_stack;

use super::Translator;
use super::scope::{Scope, find_column};

/// The metadata key that marks the columns of a view that hold the result of an IN subquery.
pub(super) const IN_SUBQUERY_KEY: &str = "sheaf.spark.in_subquery";

/// The kind of dependency that an expression has on an IN subquery.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SubqueryDependency {
    /// There is no dependency, or only one that Spark cannot simplify.
    Absent,
    /// Only through the logical operators that [`Scope::enter`] follows.
    Direct,
    /// Through an alias or another expression that Spark may simplify.
    Indirect,
}

fn is_boolean_literal(expr: &Expr) -> bool {
    matches!(expr.kind, ExprKind::Literal(Literal::Boolean(_)))
}

/// Returns whether `value operator other` is a test for true, such as `c = true` or `int(c) > 0`.
fn tests_for_true(operator: &str, other: &Expr) -> bool {
    match &other.kind {
        ExprKind::Literal(Literal::Boolean(truth)) => *truth && operator == "=",
        ExprKind::Literal(Literal::Number(digits, _)) => matches!((operator, digits.as_str()), ("=" | ">=", "1") | (">", "0")),
        _ => false,
    }
}

/// Returns the comparisons that an expression makes, as `(value, operator, other)`. Spark may fold `other` to a constant,
/// even if it is a column.
fn list_comparisons(expr: &Expr) -> Vec<(&Expr, &str, &Expr)> {
    match &expr.kind {
        ExprKind::Binary(operator, left, right) => {
            let mirrored = match *operator {
                "=" => "=",
                "<" => ">",
                "<=" => ">=",
                ">" => "<",
                ">=" => "<=",
                _ => return Vec::new(),
            };
            vec![(&**left, *operator, &**right), (&**right, mirrored, &**left)]
        }
        ExprKind::Between(operands) => vec![(&operands[0], ">=", &operands[1]), (&operands[0], "<=", &operands[2])],
        // Spark simplifies only a list of one distinct value, so the first item decides.
        ExprKind::InList(value, items) => items.iter().take(1).map(|item| (&**value, "=", item)).collect(),
        ExprKind::Case { operand: Some(value), branches, .. } => {
            let conditions = branches.iter().map(|(when, _)| when);
            conditions.filter(|when| !tests_for_true("=", when)).take(1).map(|when| (&**value, "=", when)).collect()
        }
        ExprKind::Call(call) if call.name == "nullif" && call.args.len() == 2 => vec![(&call.args[0], "=", &call.args[1])],
        _ => Vec::new(),
    }
}

fn column_depends_on_in_subquery(parts: &[String], scope: &Scope<'_>) -> bool {
    let local = if scope.prefers_aliases { [scope.aliases, scope.columns] } else { [scope.columns, scope.aliases] };
    let outer = std::iter::successors(scope.outer, |outer| outer.outer).map(|outer| outer.columns);
    // Name resolution has already reported any ambiguity.
    let mut candidates = [scope.variables].into_iter().chain(local).chain(outer);
    candidates.find_map(|columns| Some(columns[find_column(columns, parts).ok()??.0].depends_on_in_subquery)).unwrap_or(false)
}

fn classify_dependency(expr: &Expr, scope: &Scope<'_>) -> SubqueryDependency {
    let (sources, is_logical) = match &expr.kind {
        ExprKind::InQuery(..) => return SubqueryDependency::Direct,
        ExprKind::Name(parts) if column_depends_on_in_subquery(parts, scope) => return SubqueryDependency::Indirect,
        ExprKind::Unary("NOT", _) | ExprKind::Chain("AND" | "OR", _) => (expr.kind.children(), true),
        ExprKind::Binary("=", left, right) if is_boolean_literal(left) || is_boolean_literal(right) => {
            (expr.kind.children(), true)
        }
        ExprKind::Cast { .. } | ExprKind::Field(..) | ExprKind::Subscript(..) | ExprKind::Row(_) | ExprKind::Named(..) => {
            (expr.kind.children(), false)
        }
        ExprKind::Case { branches, otherwise, .. } => {
            (branches.iter().map(|(_, then)| then).chain(otherwise.as_deref()).collect(), false)
        }
        ExprKind::Call(call) if is_listed("if nvl2", &call.name) => (call.args.iter().skip(1).collect(), false),
        ExprKind::Call(call) if is_listed("coalesce ifnull nvl", &call.name) => (call.args.last().into_iter().collect(), false),
        ExprKind::Call(call)
            if is_listed("array map named_struct struct", &call.name) || find_simple_type(&call.name).is_some() =>
        {
            (expr.kind.children(), false)
        }
        _ => (list_comparisons(expr).into_iter().map(|(value, ..)| value).collect(), false),
    };
    match sources.into_iter().map(|source| with_stack(|| classify_dependency(source, scope))).max() {
        Some(SubqueryDependency::Direct) if !is_logical => SubqueryDependency::Indirect,
        other => other.unwrap_or(SubqueryDependency::Absent),
    }
}

impl Translator<'_> {
    /// Returns whether a translated expression depends on an IN subquery in a way that Spark may simplify.
    pub(super) fn depends_on_in_subquery(&self, expr: &Expr, scope: &Scope<'_>) -> bool {
        self.has_in_subquery && classify_dependency(expr, scope) != SubqueryDependency::Absent
    }

    /// Rejects a translated expression that Spark may or may not simplify to NOT IN.
    pub(super) fn check_in_subquery_use(&self, expr: &Expr, scope: &Scope<'_>) -> SqlResult<()> {
        if !self.has_in_subquery {
            return Ok(());
        }
        let is_ambiguous = match &expr.kind {
            ExprKind::Unary("NOT", operand) => classify_dependency(operand, scope) == SubqueryDependency::Indirect,
            ExprKind::Call(call) if call.name == "nullifzero" => {
                call.args.iter().any(|arg| self.depends_on_in_subquery(arg, scope))
            }
            _ => list_comparisons(expr).into_iter().any(|(value, operator, other)| {
                !tests_for_true(operator, other)
                    && self.depends_on_in_subquery(value, scope)
                    && classify_dependency(expr, scope) != SubqueryDependency::Direct
            }),
        };
        if is_ambiguous {
            return reject(
                "this expression negates or compares the result of an IN subquery, so with null keys it depends on Spark's optimizer",
                "write the subquery as `(x IN (SELECT …)) IS TRUE`, or use EXISTS",
            );
        }
        Ok(())
    }
}
