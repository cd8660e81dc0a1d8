//! Lateral column aliases: a SELECT item may use the alias of an earlier item, unless FROM has a column of that name.

use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};

use datafusion::sql::sqlparser::ast::{Expr, Select, SelectItem};

use super::SyntaxRejection;
use super::columns::ColumnResolver;
use super::copies::CopyBudget;
use crate::column_references::visit_columns;

/// Replaces each use of an earlier alias by its expression.
pub(super) fn inline(select: &mut Select, resolver: &ColumnResolver<'_>, budget: &mut CopyBudget) -> Result<(), SyntaxRejection> {
    let Select { projection, from, .. } = select;
    // FROM is planned only if an alias is used. If that fails, the planner reports why.
    let input_names: OnceCell<Option<HashSet<String>>> = OnceCell::new();
    let is_input = |name: &str| {
        let names = input_names.get_or_init(|| Some(resolver.columns(from)?.into_iter().map(|column| column.name).collect()));
        names.as_ref().is_none_or(|names| names.contains(name))
    };
    let mut definitions: HashMap<String, Expr> = HashMap::new();
    for item in projection {
        let (expr, alias) = match item {
            SelectItem::ExprWithAlias { expr, alias } => (expr, Some(alias.value.clone())),
            SelectItem::UnnamedExpr(expr) => (expr, None),
            _ => continue,
        };
        let mut outcome: Result<(), SyntaxRejection> = Ok(());
        visit_columns(expr, &mut |column| {
            if let Expr::Identifier(name) = &*column
                && let Some(definition) = definitions.get(&name.value)
                && outcome.is_ok()
                && !is_input(&name.value)
            {
                outcome = budget.charge(definition);
                *column = Expr::Nested(Box::new(definition.clone()));
            }
        });
        outcome?;
        definitions.extend(alias.map(|alias| (alias, expr.clone())));
    }
    Ok(())
}
