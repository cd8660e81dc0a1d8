//! Rewrites of the query of an `INSERT`, whose planner does not know the table's columns.

use std::collections::HashSet;
use std::ops::Range;

use arrow_schema::DataType;
use sheaf_sql_planner::parser::number_literals::{split_values, type_literal};
use sheaf_sql_planner::store_assignment::{assign_sql, cast_sql};
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_tokens::{SqlTokens, TokenKind};
use sheaf_table_spec::SqlDialect;

/// Gives aliases to the repeated items of a select list, as in `SELECT id, NULL, NULL`. Spark's dialect needs none.
pub(super) fn name_repeated_items(query: &SqlQuery) -> SqlQuery {
    if query.dialect() == SqlDialect::Spark {
        return query.clone();
    }
    let tokens = SqlTokens::new(query);
    let mut edits = Vec::new();
    let mut seen = HashSet::new();
    let mut item_start: Option<usize> = None;
    let top_level = std::iter::successors(Some(0), |index| Some(tokens.closer(*index).unwrap_or(*index) + 1));
    for index in top_level.take_while(|index| *index <= tokens.count()) {
        let ends_list = index == tokens.count()
            || ["from", "where", "group by", "order by", "union"].iter().any(|words| tokens.matches(index, words));
        if tokens.matches(index, "select") {
            seen.clear();
            item_start = Some(index + 1);
        } else if let Some(start) = item_start.filter(|_| ends_list || tokens.matches(index, ",")) {
            let item = tokens.text(start..index);
            if !seen.insert(item) && !item.ends_with('*') {
                edits.push((start..index, format!("{item} AS repeated_item_{index}")));
            }
            item_start = (!ends_list).then_some(index + 1);
        }
    }
    replace_tokens(&tokens, edits)
}

/// Converts each value of a `VALUES` list by itself, where the common type of its column could change it.
/// `targets` are the types of the table's columns, in the same order.
pub(super) fn convert_values(query: &SqlQuery, targets: &[DataType]) -> SqlQuery {
    let tokens = SqlTokens::new(query);
    let lists = split_values(&tokens, (0..tokens.count()).take_while(|index| tokens.matches(*index, "(")).count());

    let mut edits: Vec<(Range<usize>, String)> = Vec::new();
    for (column, to) in targets.iter().enumerate() {
        let cells = lists.iter().filter_map(|list| list.get(column).cloned());
        let (cells, values): (Vec<Range<usize>>, Vec<&str>) =
            cells.map(|cell| (cell.clone(), tokens.text(cell))).filter(|(_, value)| !value.eq_ignore_ascii_case("null")).unzip();
        if to.is_decimal() && !may_lose_digits(&values, to) {
            continue;
        }
        for cell in cells {
            edits.extend(convert_value(&tokens, &cell, to, values.len() > 1).map(|value| (cell, value)));
        }
    }
    edits.sort_by_key(|(cell, _)| cell.start);
    replace_tokens(&tokens, edits)
}

/// Returns whether the values of a decimal column have a literal, and are not all short ones, which a double holds.
fn may_lose_digits(values: &[&str], to: &DataType) -> bool {
    let literals = values.iter().filter(|value| type_literal(value, to).is_some()).count();
    literals > 0 && (literals < values.len() || values.iter().any(|value| value.len() > f64::DIGITS as usize))
}

fn convert_value(tokens: &SqlTokens<'_>, cell: &Range<usize>, to: &DataType, has_others: bool) -> Option<String> {
    let dialect = tokens.dialect;
    let value = tokens.text(cell.clone());
    let is_text_from = |index: usize| tokens.kind(index) == Some(TokenKind::Text) && index + 1 == cell.end;
    type_literal(value, to).filter(|_| dialect == SqlDialect::Sheaf).or_else(|| match (to, dialect) {
        (DataType::Utf8, _) => (has_others && !is_text_from(cell.start)).then(|| cast_sql(value, to, dialect)),
        // The product rejects a value that is no number.
        (DataType::Decimal128(..), SqlDialect::Sheaf) => {
            Some(assign_sql(&format!("({value}) * 1"), &DataType::Float64, to, dialect))
        }
        (DataType::Timestamp(..), SqlDialect::Sheaf) => {
            (tokens.matches(cell.start, "timestamp") && is_text_from(cell.start + 1)).then(|| cast_sql(value, to, dialect))
        }
        _ => None,
    })
}

/// Replaces ranges of tokens, which are in ascending order.
fn replace_tokens(tokens: &SqlTokens<'_>, edits: Vec<(Range<usize>, String)>) -> SqlQuery {
    let mut sql = String::new();
    let mut copied = 0;
    for (range, text) in edits.into_iter().filter(|(range, _)| !range.is_empty()) {
        let bytes = tokens.bytes(range);
        sql.push_str(&tokens.sql[copied..bytes.start]);
        sql.push_str(&text);
        copied = bytes.end;
    }
    sql.push_str(&tokens.sql[copied..]);
    SqlQuery::new(tokens.dialect, sql)
}
