//! Finds the columns that LightGBM's `pandas_categorical` lists belong to.
//!
//! The file has one list for each pandas categorical column, in column order, but does not name the columns. They need not
//! be the categorical features: an ordered category is split as a number, and `categorical_feature` may name integer
//! columns. The assignment is inferred from the range of values that each column had in training.

use sheaf_table_spec::feature_type::FeatureType;

use crate::import::ImportError;
use crate::import::categories::CategoryList;

/// Statistics about a column's training values, as recorded in the file.
#[derive(Debug, Clone, Copy, Default)]
pub struct ColumnStatistics {
    /// Whether LightGBM treated the column as categorical.
    pub is_categorical: bool,
    /// The largest training value, if the file has it.
    pub max_value: Option<f64>,
    /// Whether the column had values that cannot be codes, such as fractions.
    pub has_non_code_values: bool,
}

/// The column of each list.
pub struct ListAssignment {
    /// The index of each list's column, ascending.
    pub columns: Vec<usize>,
    /// The lists whose column is the most likely one, but not certain.
    pub uncertain_lists: Vec<usize>,
}

/// The largest number of pairs of a list and a column that are compared.
const MAX_PAIRS: usize = 1 << 24;
/// The cost of a column that the user gave exactly these categories. It outweighs all other costs.
const USER_MATCH_COST: i64 = -(1 << 32);

/// Returns whether the largest code of the list is the largest value of the column.
fn fits_exactly(list: &CategoryList, statistics: &ColumnStatistics) -> bool {
    statistics.max_value.is_some_and(|max| max + 1.0 == list.names.len() as f64)
}

/// Returns the cost of assigning the list to the column, which is higher the less likely the match is. Returns `None`
/// if the column cannot hold the list's codes.
fn cost(list: &CategoryList, statistics: &ColumnStatistics, user_list: Option<&CategoryList>) -> Option<i64> {
    if user_list.is_some_and(|user_list| user_list.names == list.names) {
        return Some(USER_MATCH_COST);
    }
    if statistics.has_non_code_values || statistics.max_value.is_some_and(|max| max >= list.names.len() as f64) {
        return None;
    }
    // The costs rank the evidence: a categorical column beats a numeric one, and an exact fit beats a partial one.
    Some(match (statistics.is_categorical, statistics.max_value, fits_exactly(list, statistics)) {
        (true, _, true) => 0,
        (true, None, _) => 1,
        (true, Some(_), false) | (false, _, true) => 2,
        (false, Some(_), false) => 4,
        (false, None, _) => 5,
    })
}

/// Assigns the lists to columns, in order. `user_lists` has the categories that the user gave for each column.
///
/// # Errors
/// Returns an error if no assignment is possible, or if the file does not determine a unique one.
pub fn assign_lists(
    lists: &[CategoryList],
    statistics: &[ColumnStatistics],
    user_lists: &[Option<CategoryList>],
) -> Result<ListAssignment, ImportError> {
    let cost = |list: usize, column: usize| cost(&lists[list], &statistics[column], user_lists[column].as_ref());
    let ambiguity_error = |list: usize| {
        let first_categories: Vec<&str> = lists[list].names.iter().take(5).map(String::as_str).collect();
        let ellipsis = if lists[list].names.len() > first_categories.len() { ",…" } else { "" };
        let categories = format!("{}{ellipsis}", first_categories.join(","));
        ImportError::new(
            format!("the file does not specify which column has the pandas categories {categories}"),
            format!("specify it with `--categories COLUMN={categories}`; in Python, pass some training rows as `rows=`"),
        )
    };
    if lists.len() > statistics.len() {
        return Err(ImportError::corrupt(format!("{} columns have {} lists of categories", statistics.len(), lists.len())));
    }
    // List `i` can only belong to one of the columns `i..i + width`.
    let width = statistics.len() - lists.len() + 1;
    if lists.len().saturating_mul(width) > MAX_PAIRS {
        let message = format!("the model has {} pandas categorical columns among {}", lists.len(), statistics.len());
        return Err(ImportError::new(message, "train it on integer codes, and name the categories with `--categories`"));
    }
    let solve =
        |cost: &dyn Fn(usize, usize) -> Option<i64>, prefers_later| min_cost_assignment(lists.len(), width, cost, prefers_later);
    // This cost treats all feasible columns alike, except those that match a list from the user.
    let feasibility_cost = |list: usize, column: usize| cost(list, column).map(|cost| cost.min(0));
    // Solve with ties broken toward earlier columns, then toward later ones. A difference reveals an ambiguity.
    let (columns, latest_columns) = (
        solve(&cost, /* prefers_later */ false).map_err(ambiguity_error)?,
        solve(&cost, /* prefers_later */ true).map_err(ambiguity_error)?,
    );
    let (first_feasible, last_feasible) = (
        solve(&feasibility_cost, /* prefers_later */ false).map_err(ambiguity_error)?,
        solve(&feasibility_cost, /* prefers_later */ true).map_err(ambiguity_error)?,
    );
    // By default, LightGBM's categorical features are exactly the pandas categorical columns.
    let is_default = columns.iter().copied().eq((0..statistics.len()).filter(|column| statistics[*column].is_categorical));
    let mut uncertain = Vec::new();
    // Only lists with more than one feasible column need further checks.
    for (list_index, (list, column)) in
        lists.iter().zip(&columns).enumerate().filter(|(list_index, _)| first_feasible[*list_index] != last_feasible[*list_index])
    {
        // If text is assigned to the wrong column, scoring fails on the column's type. Numbers would be misread silently.
        let is_text = list.data_type == FeatureType::Text && list.names.iter().any(|name| name.trim().parse::<f64>().is_err());
        if *column != latest_columns[list_index] || !(is_text || statistics[*column].is_categorical) {
            return Err(ambiguity_error(list_index));
        }
        // An alternative column has no list yet, and either is categorical or has values that cover this list at least
        // as well as the chosen column's.
        let is_alternative = |other: usize| {
            let fits_as_well =
                statistics[other].max_value.is_some() && statistics[other].max_value >= statistics[*column].max_value;
            columns.binary_search(&other).is_err()
                && cost(list_index, other).is_some()
                && (fits_as_well || statistics[other].is_categorical)
        };
        // The categories 0, 1, 2 and so on equal their codes, so their column makes no difference.
        let equals_codes =
            list.data_type != FeatureType::Text && list.names.iter().enumerate().all(|(code, name)| *name == code.to_string());
        if !is_text && !equals_codes && (first_feasible[list_index]..=last_feasible[list_index]).any(is_alternative) {
            return Err(ambiguity_error(list_index));
        }
        if !is_default {
            uncertain.push(list_index);
        }
    }
    Ok(ListAssignment { columns, uncertain_lists: uncertain })
}

/// Returns the ascending assignment with the lowest total cost, or the first list that fits no column.
///
/// List `i` can belong to the columns `i..i + width`. Ties go to the latest columns if `prefers_later` is set, and
/// otherwise to the earliest, so the two results are equal exactly if the cheapest assignment is unique.
fn min_cost_assignment(
    list_count: usize,
    width: usize,
    cost: &dyn Fn(usize, usize) -> Option<i64>,
    prefers_later: bool,
) -> Result<Vec<usize>, usize> {
    // `best[offset]` is the lowest cost of the lists so far if the last one is at most `offset` columns after its
    // earliest possible column.
    let mut best: Vec<Option<i64>> = vec![Some(0); width];
    let mut is_chosen = vec![false; list_count * width];
    for list in 0..list_count {
        let mut lowest: Option<i64> = None;
        for (offset, best) in best.iter_mut().enumerate() {
            let total = best.zip(cost(list, list + offset)).map(|(previous_cost, pair_cost)| previous_cost + pair_cost);
            if total.is_some_and(|total| lowest.is_none_or(|lowest| total < lowest || (prefers_later && total == lowest))) {
                (lowest, is_chosen[list * width + offset]) = (total, true);
            }
            *best = lowest;
        }
        if lowest.is_none() {
            return Err(list);
        }
    }
    // Backtrack from the last list to recover the chosen columns.
    let (mut columns, mut offset) = (vec![0; list_count], width - 1);
    for list in (0..list_count).rev() {
        offset = (0..=offset).rfind(|offset| is_chosen[list * width + offset]).ok_or(list)?;
        columns[list] = list + offset;
    }
    Ok(columns)
}
