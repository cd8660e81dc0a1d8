//! Finds the columns that LightGBM's `pandas_categorical` lists belong to.
//!
//! The file has one list for each pandas categorical column, in column order, but does not name the columns. They need not
//! be the categorical features: an ordered category is split as a number, and `categorical_feature` may name integer
//! columns. The assignment is inferred from the range of values that each column had in training.

use sheaf_job::features::FeatureType;

use crate::model_import::ImportError;
use crate::model_import::categories::CategoryList;

/// Statistics about a column's training values, as recorded in the file.
#[derive(Debug, Clone, Copy, Default)]
pub struct ColumnFacts {
    /// Whether LightGBM treated the column as categorical.
    pub is_categorical: bool,
    /// The largest training value, if the file has it.
    pub max_value: Option<f64>,
    /// Whether the column had values that cannot be codes, such as fractions.
    pub has_other_values: bool,
}

/// The column of each list.
pub struct ListAssignment {
    /// The number of each list's column, ascending.
    pub columns: Vec<usize>,
    /// The lists whose column is the most likely one, but not certain.
    pub uncertain: Vec<usize>,
}

/// The largest number of pairs of a list and a column that are compared.
const MAX_PAIRS: usize = 1 << 24;
/// The cost of a column that the user gave exactly these categories. It outweighs all other costs.
const GIVEN: i64 = -(1 << 32);

/// Returns whether the largest code of the list is the largest value of the column.
fn fits_exactly(list: &CategoryList, facts: &ColumnFacts) -> bool {
    facts.max_value.is_some_and(|max| max + 1.0 == list.names.len() as f64)
}

/// Returns how unlikely it is that the column holds the codes of the list, or `None` if it cannot.
fn cost(list: &CategoryList, facts: &ColumnFacts, given: Option<&CategoryList>) -> Option<i64> {
    if given.is_some_and(|given| given.names == list.names) {
        return Some(GIVEN);
    }
    if facts.has_other_values || facts.max_value.is_some_and(|max| max >= list.names.len() as f64) {
        return None;
    }
    Some(match (facts.is_categorical, facts.max_value, fits_exactly(list, facts)) {
        (true, _, true) => 0,
        (true, None, _) => 1,
        (true, Some(_), false) | (false, _, true) => 2,
        (false, Some(_), false) => 4,
        (false, None, _) => 5,
    })
}

/// Assigns the lists to columns, in order. `given` has the categories that the user gave for each column.
///
/// # Errors
/// No assignment is possible, or the file does not single one out.
pub fn assign_lists(
    lists: &[CategoryList],
    facts: &[ColumnFacts],
    given: &[Option<CategoryList>],
) -> Result<ListAssignment, ImportError> {
    let cost = |list: usize, column: usize| cost(&lists[list], &facts[column], given[column].as_ref());
    let ambiguous = |list: usize| {
        let first: Vec<&str> = lists[list].names.iter().take(5).map(String::as_str).collect();
        let more = if lists[list].names.len() > first.len() { ",…" } else { "" };
        let categories = format!("{}{more}", first.join(","));
        ImportError::new(
            format!("the file does not specify which column has the pandas categories {categories}"),
            format!("specify it with `--categories COLUMN={categories}`; in Python, pass some training rows as `rows=`"),
        )
    };
    if lists.len() > facts.len() {
        return Err(ImportError::corrupt(format!("{} columns have {} lists of categories", facts.len(), lists.len())));
    }
    // List `i` can only belong to one of the columns `i..i + width`.
    let width = facts.len() - lists.len() + 1;
    if lists.len().saturating_mul(width) > MAX_PAIRS {
        let message = format!("the model has {} pandas categorical columns among {}", lists.len(), facts.len());
        return Err(ImportError::new(message, "train it on integer codes, and name the categories with `--categories`"));
    }
    let solve =
        |cost: &dyn Fn(usize, usize) -> Option<i64>, prefers_later| min_cost_assignment(lists.len(), width, cost, prefers_later);
    let possible = |list: usize, column: usize| cost(list, column).map(|cost| cost.min(0));
    let (columns, latest) = (solve(&cost, false).map_err(ambiguous)?, solve(&cost, true).map_err(ambiguous)?);
    let (from, to) = (solve(&possible, false).map_err(ambiguous)?, solve(&possible, true).map_err(ambiguous)?);
    let is_default = columns.iter().copied().eq((0..facts.len()).filter(|column| facts[*column].is_categorical));
    let mut uncertain = Vec::new();
    for (at, (list, column)) in lists.iter().zip(&columns).enumerate().filter(|(at, _)| from[*at] != to[*at]) {
        // If text is assigned to the wrong column, scoring fails on the column's type. Numbers would be misread silently.
        let is_text = list.data_type == FeatureType::Text && list.names.iter().any(|name| name.trim().parse::<f64>().is_err());
        if *column != latest[at] || !(is_text || facts[*column].is_categorical) {
            return Err(ambiguous(at));
        }
        // A rival has no list, and is categorical or has values that fill this one at least as well as the chosen column.
        let is_rival = |other: usize| {
            let reaches = facts[other].max_value.is_some() && facts[other].max_value >= facts[*column].max_value;
            columns.binary_search(&other).is_err() && cost(at, other).is_some() && (reaches || facts[other].is_categorical)
        };
        // The categories 0, 1, 2 and so on equal their codes, so their column makes no difference.
        let equals_codes =
            list.data_type != FeatureType::Text && list.names.iter().enumerate().all(|(code, name)| *name == code.to_string());
        if !is_text && !equals_codes && (from[at]..=to[at]).any(is_rival) {
            return Err(ambiguous(at));
        }
        if !is_default {
            uncertain.push(at);
        }
    }
    Ok(ListAssignment { columns, uncertain })
}

/// Returns the ascending assignment with the lowest total cost, or the first list that fits no column. Ties go to the
/// earliest or the latest columns, so the two results are equal exactly if the cheapest assignment is unique.
fn min_cost_assignment(
    lists: usize,
    width: usize,
    cost: &dyn Fn(usize, usize) -> Option<i64>,
    prefers_later: bool,
) -> Result<Vec<usize>, usize> {
    // `best[offset]` is the lowest cost of the lists so far if the last one is at most `offset` columns after its
    // earliest possible column.
    let mut best: Vec<Option<i64>> = vec![Some(0); width];
    let mut is_chosen = vec![false; lists * width];
    for list in 0..lists {
        let mut lowest: Option<i64> = None;
        for (offset, best) in best.iter_mut().enumerate() {
            let total = best.zip(cost(list, list + offset)).map(|(before, own)| before + own);
            if total.is_some_and(|total| lowest.is_none_or(|lowest| total < lowest || (prefers_later && total == lowest))) {
                (lowest, is_chosen[list * width + offset]) = (total, true);
            }
            *best = lowest;
        }
        if lowest.is_none() {
            return Err(list);
        }
    }
    let (mut columns, mut offset) = (vec![0; lists], width - 1);
    for list in (0..lists).rev() {
        offset = (0..=offset).rfind(|offset| is_chosen[list * width + offset]).ok_or(list)?;
        columns[list] = list + offset;
    }
    Ok(columns)
}
