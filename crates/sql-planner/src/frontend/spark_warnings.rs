//! Warnings about SQL in the default dialect that is valid, but was probably written with Spark's meaning in mind.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    AccessExpr, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Statement, Subscript, Value,
};
use sheaf_sql_syntax::default_dialect::walk::visit_expressions;

const SUFFIX: &str = ", or use the Spark dialect";
/// The warnings about a query in the Spark dialect.
pub(super) const LOST_ORDER: &str = "the result does not keep the order of a subquery or view; add ORDER BY to the outer query";
pub(super) const SORTED_LIST: &str = "collect_list sorts its values, and does not keep the order of VALUES or of a generator; for a \
    list of x in the order of pos, write sort_array(collect_list(struct(pos, x))).x";
pub(super) const VALUE_ORDER: &str = "first, last and monotonically_increasing_id follow the order of the values, not of the files; \
    if the order matters, write first(x ORDER BY t) or row_number() OVER (ORDER BY t)";

/// Returns whether a warning is one of this module's. They do not depend on the types of columns.
pub(crate) fn is_dialect_warning(warning: &str) -> bool {
    [SUFFIX, LOST_ORDER, SORTED_LIST, VALUE_ORDER].into_iter().any(|ending| warning.ends_with(ending))
}

/// Returns one warning for each kind of such an expression in a statement as it was written.
pub(super) fn find_warnings(statement: &mut Statement, path: &str) -> Vec<String> {
    let mut problems = BTreeSet::new();
    let ControlFlow::Continue(()) = visit_expressions::<Infallible>(statement, |expr| {
        problems.extend(find_problem(expr));
        ControlFlow::Continue(())
    });
    problems.into_iter().map(|problem| format!("{path}: {problem}{SUFFIX}")).collect()
}

fn find_problem(expr: &Expr) -> Option<&'static str> {
    const SWAPPED_TRIM: &str = "trim, ltrim and rtrim take the string first, and Spark takes it last; swap the arguments";
    const ESCAPES: &str = r"`\\` in a pattern matches a backslash, because strings have no escapes; write `\d` for Spark's `\\d`";
    let is_index_zero =
        |access: &AccessExpr| matches!(access, AccessExpr::Subscript(Subscript::Index { index }) if is_zero(index));
    let are_swapped = |first: &Expr, second: &Expr| as_string(first).is_some() && !matches!(second, Expr::Value(_));
    Some(match expr {
        Expr::CompoundFieldAccess { access_chain, .. } if access_chain.iter().any(is_index_zero) => {
            "`[0]` of a list is null; write `[1]` for the first element"
        }
        Expr::Substring { substring_from: Some(start), substring_for: Some(_), .. } if is_zero(start) => {
            "a substring from position 0 is one character shorter than in Spark; start at 1"
        }
        Expr::Trim { expr, trim_characters: Some(characters), .. } if are_swapped(expr, characters.first()?) => SWAPPED_TRIM,
        Expr::RLike { pattern, .. } if has_doubled_escape(pattern) => ESCAPES,
        Expr::Function(call) => {
            let FunctionArguments::List(list) = &call.args else { return None };
            let args: Vec<&Expr> = list
                .args
                .iter()
                .filter_map(|arg| if let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = arg { Some(value) } else { None })
                .collect();
            match (call.name.to_string().to_ascii_lowercase().as_str(), &args[..]) {
                ("log", [_]) => "log(x) has base 10, and base e in Spark; write log10(x) or ln(x)",
                (name, [_, pattern, ..]) if (name.starts_with("regexp_") || name == "split") && has_doubled_escape(pattern) => {
                    ESCAPES
                }
                ("regexp_replace", [_, pattern, _])
                    if as_string(pattern).is_some_and(|text| !text.starts_with('^') && !text.ends_with('$')) =>
                {
                    "regexp_replace replaces the first match, and all matches in Spark; add the flags 'g' to replace all"
                }
                ("ltrim" | "rtrim", [first, second]) if are_swapped(first, second) => SWAPPED_TRIM,
                ("position", [first, second]) if are_swapped(first, second) => {
                    "position(a, b) searches in a, and Spark searches in b; write position(a IN b)"
                }
                ("timestampdiff", _) => {
                    "timestampdiff counts unit boundaries, and whole units in Spark; write date_diff if boundaries are meant"
                }
                _ => return None,
            }
        }
        _ => return None,
    })
}

fn as_string(expr: &Expr) -> Option<&str> {
    if let Expr::Value(literal) = expr
        && let Value::SingleQuotedString(text) = &literal.value
    {
        Some(text)
    } else {
        None
    }
}

fn is_zero(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(literal) if matches!(&literal.value, Value::Number(digits, _) if digits == "0"))
}

fn has_doubled_escape(pattern: &Expr) -> bool {
    as_string(pattern)
        .is_some_and(|text| text.split(r"\\").skip(1).any(|rest| rest.starts_with(['d', 'D', 's', 'S', 'w', 'W', '.', '|'])))
}
