//! Rewrites of the query of an `INSERT`, whose planner does not know the table's columns.

use std::collections::HashSet;
use std::ops::Range;

use arrow_schema::DataType;
use sheaf_sql_planner::number_literals::type_literal;
use sheaf_sql_planner::store_assignment::{assign_sql, cast_sql};
use sheaf_sql_syntax::tree::{NodeKind, SqlFragment, SyntaxNode};
use sheaf_table_spec::SqlDialect;

/// The bytes of a node, and the SQL that replaces them.
type TextEdit = (Range<usize>, String);

/// Gives aliases to the repeated items of a select list, as in `SELECT id, NULL, NULL`. Spark's dialect needs none.
pub(super) fn name_repeated_items(query: &SqlFragment) -> Vec<TextEdit> {
    let mut edits = Vec::new();
    let selects = query.tree.children(NodeKind::Select).filter(|_| query.sql.dialect() == SqlDialect::Sheaf);
    for select in selects {
        let mut seen = HashSet::new();
        for item in select.children(NodeKind::Item).filter(|item| item.child(NodeKind::Star).is_none()) {
            let text = item.text(query.text());
            if !text.is_empty() && !seen.insert(text) {
                edits.push((item.span.clone(), format!("{text} AS repeated_item_{}", edits.len())));
            }
        }
    }
    edits
}

/// Converts each value of a `VALUES` list by itself, where the common type of its column could change it.
/// `targets` are the types of the table's columns, in the same order.
pub(super) fn convert_values(query: &SqlFragment, targets: &[DataType]) -> Vec<TextEdit> {
    // The list is the first operand of the query, in any number of parentheses.
    let mut first_operands = std::iter::successors(Some(&query.tree), |node| node.children.first());
    let select = first_operands.find(|node| node.kind != NodeKind::Query).filter(|node| node.name() == "values");
    let rows = select.and_then(|select| select.find(NodeKind::Values).next()).map(SyntaxNode::list_rows).unwrap_or_default();

    let mut edits = Vec::new();
    for (column, to) in targets.iter().enumerate() {
        let mut cells: Vec<&SyntaxNode> = rows.iter().filter_map(|row| row.get(column)).collect();
        cells.retain(|cell| !cell.text(query.text()).eq_ignore_ascii_case("null"));
        let values: Vec<&str> = cells.iter().map(|cell| cell.text(query.text())).collect();
        if to.is_decimal() && !may_lose_digits(&values, to) {
            continue;
        }
        for cell in &cells {
            edits.extend(convert_value(query, cell, to, cells.len() > 1).map(|value| (cell.span.clone(), value)));
        }
    }
    edits
}

/// Returns whether the values of a decimal column have a literal, and are not all short ones, which a double holds.
fn may_lose_digits(values: &[&str], to: &DataType) -> bool {
    let literals = values.iter().filter(|value| type_literal(value, to).is_some()).count();
    literals > 0 && (literals < values.len() || values.iter().any(|value| value.len() > f64::DIGITS as usize))
}

fn convert_value(query: &SqlFragment, cell: &SyntaxNode, to: &DataType, has_others: bool) -> Option<String> {
    let dialect = query.sql.dialect();
    let value = cell.text(query.text());
    let content = cell.content();
    type_literal(value, to).filter(|_| dialect == SqlDialect::Sheaf).or_else(|| match (to, dialect) {
        (DataType::Utf8, _) => (has_others && content.kind != NodeKind::String).then(|| cast_sql(value, to, dialect)),
        // The product rejects a value that is no number.
        (DataType::Decimal128(..), SqlDialect::Sheaf) => {
            Some(assign_sql(&format!("({value}) * 1"), &DataType::Float64, to, dialect))
        }
        (DataType::Timestamp(..), SqlDialect::Sheaf) => {
            (content.kind == NodeKind::TypedString && content.names[0] == "timestamp").then(|| cast_sql(value, to, dialect))
        }
        _ => None,
    })
}
