//! Row values: `(a, b) IN (SELECT …)` and `count(DISTINCT a, b)`.

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, DuplicateTreatment, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, SelectItem,
};

use super::SyntaxRejection;
use super::copies::CopyBudget;
use crate::frontend::rules::distinct_rows::FIELD_PREFIX;
use crate::relations::series::positional_arguments;

/// The maximum number of values in a row.
const MAX_WIDTH: usize = 100;
/// The widest row for which nulls are matched with equi-joins. It takes one join for each subset of the columns.
const MAX_EQUI_JOIN_WIDTH: usize = 3;

/// Collects the addresses of the terms of a WHERE clause, in which null has the same effect as false.
pub(super) fn collect_filter_terms(predicate: &Expr, terms: &mut Vec<*const Expr>) {
    match predicate {
        Expr::BinaryOp { left, op: BinaryOperator::And | BinaryOperator::Or, right } => {
            collect_filter_terms(left, terms);
            collect_filter_terms(right, terms);
        }
        Expr::Nested(inner) => collect_filter_terms(inner, terms),
        Expr::InSubquery { .. } | Expr::InList { .. } | Expr::AnyOp { .. } => terms.push(std::ptr::from_ref(predicate)),
        _ => {}
    }
}

/// Rewrites `expr` if it is one of this module's forms.
pub(super) fn rewrite(expr: &mut Expr, is_filter_term: bool, budget: &mut CopyBudget) -> Result<(), SyntaxRejection> {
    match expr {
        Expr::InSubquery { expr: row, subquery, negated } => {
            let Expr::Tuple(values) = row.as_ref() else { return Ok(()) };
            // A subquery with one column returns structs, which DataFusion compares itself.
            let items = subquery.body.as_select().map(|select| select.projection.as_slice());
            if matches!(items, Some([SelectItem::UnnamedExpr(_) | SelectItem::ExprWithAlias { .. }])) {
                return Ok(());
            }
            let template = membership_template(checked_width(values)?, *negated, is_filter_term);
            *expr = budget.fill(&template, values, Some(&**subquery))?;
        }
        // As in Spark and MySQL, a row with a null is not counted.
        Expr::Function(call) => {
            if let FunctionArguments::List(list) = &mut call.args
                && list.duplicate_treatment == Some(DuplicateTreatment::Distinct)
                && list.args.len() > 1
                && call.name.to_string().eq_ignore_ascii_case("count")
                && let Some(values) = positional_arguments(&list.args)
            {
                let width = checked_width(&values)?;
                let is_complete = join(width, " AND ", &|i| format!("${i} IS NOT NULL"));
                let fields = join(width, ", ", &|i| format!("'{FIELD_PREFIX}{i}', ${i}"));
                let template = format!("CASE WHEN {is_complete} THEN named_struct({fields}) END");
                list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(budget.fill(&template, &values, None)?))];
            }
        }
        _ => {}
    }
    Ok(())
}

pub(super) fn checked_width(values: &[Expr]) -> Result<usize, SyntaxRejection> {
    if values.len() > MAX_WIDTH {
        return Err((
            format!("a row has {} values, at most {MAX_WIDTH} are allowed", values.len()),
            "use fewer columns".to_owned(),
        ));
    }
    Ok(values.len())
}

/// Returns the template of IN or NOT IN. IN is true if a row is equal, null if one may be equal, and otherwise false.
fn membership_template(width: usize, negated: bool, is_filter_term: bool) -> String {
    let rows = format!("(SELECT 1) AS __rows ({})", join(width, ", ", &|i| format!("__item_{i}")));
    let is_equal = join(width, " AND ", &|i| format!("__item_{i} = ${i}"));
    let has_equal = format!("EXISTS (SELECT 1 FROM {rows} WHERE {is_equal})");
    let mut may_have_equal = vec![format!("EXISTS (SELECT 1 FROM {rows} WHERE ({is_equal}) IS NULL)")];
    if width <= MAX_EQUI_JOIN_WIDTH {
        may_have_equal = (1..1_usize << width).map(|null_mask| partial_match(&rows, width, null_mask)).collect();
    }
    match (is_filter_term, negated) {
        (true, false) => has_equal,
        (true, true) => format!("(NOT {has_equal} AND NOT {})", may_have_equal.join(" AND NOT ")),
        (false, _) => {
            format!("CASE WHEN {has_equal} THEN {} WHEN {} THEN NULL ELSE {negated} END", !negated, may_have_equal.join(" OR "))
        }
    }
}

/// Returns a test for a row that has a null on either side in the columns of `null_mask`, and is equal in the others.
fn partial_match(rows: &str, width: usize, null_mask: usize) -> String {
    let is_null = |i: usize| (null_mask >> i) & 1 == 1;
    let items = join(width, ", ", &|i| format!("__item_{i}{} AS __part_{i}", if is_null(i) { " IS NULL" } else { "" }));
    let term = |i: usize| if is_null(i) { format!("(__part_{i} OR ${i} IS NULL)") } else { format!("__part_{i} = ${i}") };
    format!("EXISTS (SELECT 1 FROM (SELECT DISTINCT {items} FROM {rows}) AS __parts WHERE {})", join(width, " AND ", &term))
}

fn join(width: usize, separator: &str, item: &dyn Fn(usize) -> String) -> String {
    (0..width).map(item).collect::<Vec<_>>().join(separator)
}
