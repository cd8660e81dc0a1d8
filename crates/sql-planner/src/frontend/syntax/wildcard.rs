//! Expands `*` where DataFusion would ignore a modifier (ILIKE, or REPLACE of a missing column) or would return the
//! common columns of a join twice.

use arrow::array::{BooleanArray, StringArray};
use arrow::compute::kernels::comparison::ilike;
use datafusion::sql::sqlparser::ast::{
    ExcludeSelectItem, Expr, Ident, SelectItem, SelectItemQualifiedWildcardKind, WildcardAdditionalOptions,
};

use super::SyntaxRejection;
use crate::frontend::syntax::from_columns::FromClauseColumns;

/// An output column's name and the expression that computes it.
type NamedExpr = (String, Expr);

/// Returns whether `item` is a `*` with a modifier that DataFusion would ignore.
pub(super) fn is_modified_wildcard(item: &SelectItem) -> bool {
    match item {
        SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) => has_ilike_or_replace(options),
        _ => false,
    }
}

fn has_ilike_or_replace(options: &WildcardAdditionalOptions) -> bool {
    options.opt_ilike.is_some() || options.opt_replace.is_some()
}

/// Returns the SELECT items with `*` expanded. `has_merged_columns` is true if USING or NATURAL merges columns of the
/// tables, and `has_suffix` if one of them is a wildcard table.
pub(super) fn expand(
    items: Vec<SelectItem>,
    tables: &FromClauseColumns,
    has_merged_columns: bool,
    has_suffix: bool,
) -> Result<Vec<SelectItem>, SyntaxRejection> {
    let mut expanded = Vec::with_capacity(items.len());
    for item in items {
        let (columns, options) = match &item {
            SelectItem::Wildcard(options) if has_merged_columns || has_suffix || has_ilike_or_replace(options) => {
                (tables.visible.iter().map(|c| (c.name.clone(), c.expr.clone())).collect(), options)
            }
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(table), options)
                if has_ilike_or_replace(options) || (has_suffix && tables.table_columns(table).next().is_some()) =>
            {
                (tables.table_columns(table).map(|c| (c.name.clone(), c.to_sql_expr())).collect(), options)
            }
            _ => {
                expanded.push(item);
                continue;
            }
        };
        // Leave RENAME and aliases for DataFusion to reject.
        match options.opt_rename.is_some() || options.opt_alias.is_some() {
            true => expanded.push(item),
            false => expanded.extend(apply_modifiers(columns, options)?.into_iter().map(to_select_item)),
        }
    }
    Ok(expanded)
}

/// Returns a SELECT item for an expression, with an alias unless it is the column of that name.
pub(super) fn to_select_item((name, expr): NamedExpr) -> SelectItem {
    match &expr {
        Expr::Identifier(column) if column.value == name => SelectItem::UnnamedExpr(expr),
        Expr::CompoundIdentifier(parts) if parts.last().is_some_and(|column| column.value == name) => {
            SelectItem::UnnamedExpr(expr)
        }
        _ => SelectItem::ExprWithAlias { expr, alias: Ident::with_quote('"', name) },
    }
}

/// Applies the ILIKE, EXCLUDE, EXCEPT and REPLACE modifiers to the columns of a `*`.
fn apply_modifiers(mut columns: Vec<NamedExpr>, options: &WildcardAdditionalOptions) -> Result<Vec<NamedExpr>, SyntaxRejection> {
    let missing_column_error = |columns: &[NamedExpr], name: &str, clause: &str| {
        let column_names: Vec<_> = columns.iter().take(40).map(|(name, _)| name.as_str()).collect();
        (
            format!("column `{name}` in {clause} is not one of the columns of `*`"),
            format!("known columns: {}", column_names.join(", ")),
        )
    };
    if let Some(like) = &options.opt_ilike {
        let matches = match_column_names(&columns, &like.pattern);
        let mut matches = matches.iter();
        columns.retain(|_| matches.next().flatten().unwrap_or_default());
        if columns.is_empty() {
            return Err((
                format!("no column name matches ILIKE '{}'", like.pattern),
                "% matches any sequence of characters, and _ matches one character".to_owned(),
            ));
        }
    }
    for name in excluded_names(options) {
        if !columns.iter().any(|(column_name, _)| *column_name == name) {
            return Err(missing_column_error(&columns, &name, "EXCLUDE or EXCEPT"));
        }
        columns.retain(|(column_name, _)| *column_name != name);
    }
    for item in options.opt_replace.iter().flat_map(|r| &r.items) {
        let name = &item.column_name.value;
        let Some((_, expr)) = columns.iter_mut().find(|(column_name, _)| column_name == name) else {
            return Err(missing_column_error(&columns, name, "REPLACE"));
        };
        *expr = Expr::Nested(Box::new(item.expr.clone()));
    }
    Ok(columns)
}

/// Returns for each column whether its name matches an ILIKE pattern.
fn match_column_names(columns: &[NamedExpr], pattern: &str) -> BooleanArray {
    let names = StringArray::from_iter_values(columns.iter().map(|(name, _)| name));
    let no_matches = BooleanArray::from(vec![false; columns.len()]);
    ilike(&names, &StringArray::new_scalar(pattern)).unwrap_or(no_matches)
}

/// Returns the column names listed in EXCEPT and EXCLUDE.
fn excluded_names(options: &WildcardAdditionalOptions) -> Vec<String> {
    let mut names = Vec::new();
    if let Some(except) = &options.opt_except {
        names.extend(std::iter::once(&except.first_element).chain(&except.additional_elements).map(|i| i.value.clone()));
    }
    let excluded = match &options.opt_exclude {
        None => &[][..],
        Some(ExcludeSelectItem::Single(name)) => std::slice::from_ref(name),
        Some(ExcludeSelectItem::Multiple(excluded)) => excluded,
    };
    names.extend(excluded.iter().map(|name| match &name.0[..] {
        [part] => part.as_ident().map_or_else(|| name.to_string(), |i| i.value.clone()),
        _ => name.to_string(),
    }));
    names
}
