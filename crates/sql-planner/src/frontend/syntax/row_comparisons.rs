//! Comparisons in which a null makes the result unknown, but which DataFusion evaluates to true or false: those of row
//! values, as in `(a, b) < (1, 2)`, and `x = ANY (list)`.

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator};

use super::SyntaxRejection;
use super::copies::CopyBudget;
use super::row_values::checked_width;

/// Rewrites `expr` if it is one of this module's forms. In a filter term, null has the same effect as false.
pub(super) fn rewrite(expr: &mut Expr, is_filter_term: bool, budget: &mut CopyBudget) -> Result<(), SyntaxRejection> {
    let rewritten = match &*expr {
        Expr::BinaryOp { left, op, right } if are_rows(left, right) && negate(op).is_some() => compare(left, op, right, budget)?,
        Expr::Between { expr: row, negated, low, high } if are_rows(row, low) && are_rows(row, high) => {
            let bounds =
                vec![compare(row, &BinaryOperator::GtEq, low, budget)?, compare(row, &BinaryOperator::LtEq, high, budget)?];
            negate_if(*negated, connect(&BinaryOperator::And, bounds))
        }
        Expr::InList { expr: row, list, negated } if !list.is_empty() && list.iter().all(|item| are_rows(row, item)) => {
            let fields = as_row(row).unwrap_or_default();
            if is_filter_term && !negated {
                // A row without nulls can be looked up as a struct, which is faster for a long list.
                let tests = fields.iter().map(|field| Expr::IsNotNull(nest(field.clone())));
                budget.charge(&**row)?;
                connect(&BinaryOperator::And, tests.chain([expr.clone()]).collect())
            } else {
                let matches = list.iter().map(|item| compare(row, &BinaryOperator::Eq, item, budget));
                negate_if(*negated, connect(&BinaryOperator::Or, matches.collect::<Result<_, _>>()?))
            }
        }
        // DataFusion's ALL handles nulls correctly.
        Expr::AnyOp { left, compare_op, right, .. } if !is_filter_term && !matches!(**right, Expr::Subquery(_)) => {
            let Some(compare_op) = negate(compare_op) else { return Ok(()) };
            negate_if(true, Expr::AllOp { left: left.clone(), compare_op, right: right.clone() })
        }
        _ => return Ok(()),
    };
    *expr = Expr::Nested(Box::new(rewritten));
    Ok(())
}

fn as_row(expr: &Expr) -> Option<&[Expr]> {
    match expr {
        Expr::Tuple(fields) => Some(fields),
        Expr::Nested(inner) => as_row(inner),
        _ => None,
    }
}

/// Returns whether both are rows of the same width. The planner reports other widths.
fn are_rows(left: &Expr, right: &Expr) -> bool {
    as_row(left).zip(as_row(right)).is_some_and(|(left, right)| left.len() == right.len() && !left.is_empty())
}

/// Returns the opposite of a comparison operator, or `None` for any other operator.
fn negate(operator: &BinaryOperator) -> Option<BinaryOperator> {
    use BinaryOperator as O;
    [(O::Eq, O::NotEq), (O::Lt, O::GtEq), (O::Gt, O::LtEq)].into_iter().find_map(|(one, other)| match operator {
        operator if *operator == one => Some(other),
        operator => (*operator == other).then_some(one),
    })
}

/// Compares two values. Rows are compared field by field, and the first field that differs decides their order.
fn compare(left: &Expr, operator: &BinaryOperator, right: &Expr, budget: &mut CopyBudget) -> Result<Expr, SyntaxRejection> {
    use BinaryOperator as O;
    let (Some(lefts), Some(rights), true) = (as_row(left), as_row(right), are_rows(left, right)) else {
        budget.charge(left)?;
        budget.charge(right)?;
        return Ok(Expr::BinaryOp { left: nest(left.clone()), op: operator.clone(), right: nest(right.clone()) });
    };
    let width = checked_width(lefts)?;
    let mut compare_field = |index: usize, operator: &O| compare(&lefts[index], operator, &rights[index], budget);
    if matches!(operator, O::Eq | O::NotEq) {
        let terms = (0..width).map(|index| compare_field(index, operator)).collect::<Result<_, _>>()?;
        return Ok(connect(if *operator == O::Eq { &O::And } else { &O::Or }, terms));
    }
    let strict = if matches!(operator, O::Lt | O::LtEq) { O::Lt } else { O::Gt };
    let mut result = compare_field(width - 1, operator)?;
    for index in (0..width - 1).rev() {
        let on_tie = connect(&O::And, vec![compare_field(index, &O::Eq)?, result]);
        result = connect(&O::Or, vec![compare_field(index, &strict)?, on_tie]);
    }
    Ok(result)
}

/// Joins one or more terms into a balanced tree, so that a long list does not nest deeply.
fn connect(operator: &BinaryOperator, mut terms: Vec<Expr>) -> Expr {
    if terms.len() == 1 {
        return terms.remove(0);
    }
    let right = connect(operator, terms.split_off(terms.len() / 2));
    Expr::BinaryOp { left: nest(connect(operator, terms)), op: operator.clone(), right: nest(right) }
}

fn negate_if(is_negated: bool, expr: Expr) -> Expr {
    if is_negated { Expr::UnaryOp { op: UnaryOperator::Not, expr: nest(expr) } } else { expr }
}

fn nest(expr: Expr) -> Box<Expr> {
    Box::new(Expr::Nested(Box::new(expr)))
}
