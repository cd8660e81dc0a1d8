//! Spellings of grouping sets: `WITH ROLLUP`, `WITH CUBE`, and positions such as `ROLLUP (1, 2)`.

use datafusion::sql::sqlparser::ast::{Expr, GroupByExpr, GroupByWithModifier, Select, SelectItem, Value};

use super::SyntaxRejection;
use super::copies::CopyBudget;

/// Rewrites `GROUP BY a, b WITH ROLLUP` to `GROUP BY ROLLUP (a, b)`, and likewise CUBE. Returns whether no modifier is left.
pub(in crate::frontend) fn expand_modifier(group_by: &mut GroupByExpr) -> bool {
    let (keys, modifiers) = match group_by {
        GroupByExpr::All(modifiers) => return modifiers.is_empty(),
        GroupByExpr::Expressions(keys, modifiers) => (keys, modifiers),
    };
    let grouping: fn(Vec<Vec<Expr>>) -> Expr = match modifiers.as_slice() {
        [GroupByWithModifier::Rollup] => Expr::Rollup,
        [GroupByWithModifier::Cube] => Expr::Cube,
        other => return other.is_empty(),
    };
    *keys = vec![grouping(keys.drain(..).map(|key| vec![key]).collect())];
    modifiers.clear();
    true
}

/// Replaces the positions in grouping sets by their SELECT items.
pub(super) fn resolve_positions(select: &mut Select, budget: &mut CopyBudget) -> Result<(), SyntaxRejection> {
    let GroupByExpr::Expressions(groupings, _) = &mut select.group_by else { return Ok(()) };
    for grouping in groupings {
        let (Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets)) = grouping else { continue };
        for key in sets.iter_mut().flatten() {
            let Expr::Value(literal) = &*key else { continue };
            let Value::Number(digits, _) = &literal.value else { continue };
            let mut items = select.projection.iter().map_while(|item| match item {
                SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
                _ => None,
            });
            let Some(item) = digits.parse::<usize>().ok().and_then(|position| items.nth(position.checked_sub(1)?)) else {
                let problem = format!("{digits} in GROUP BY is not the position of a SELECT item before any `*`");
                return Err((problem, "count from 1, or write the column's name".to_owned()));
            };
            budget.charge(item)?;
            *key = item.clone();
        }
    }
    Ok(())
}
