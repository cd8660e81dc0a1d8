//! Combinations of categories (feature crosses): columns whose categories are the pairs of values of two other columns.
//!
//! Their target statistics help some tables and harm others, so they go to a learner of their own, which the search
//! compares with the others on held-out rows.

use std::cmp::Reverse;

use serde_json::json;

use crate::features::schema::FeatureSchema;

/// The number of columns that are combined, which gives at most 15 pairs.
const MAX_COLUMNS: usize = 6;
/// Trees accept 100,000 categories, and the numbers of distinct values are estimates.
const MAX_PAIR_CATEGORIES: u64 = 90_000;

/// Returns the steps that combine the columns with the most categories. Each column has its name and that number.
pub(super) fn list_steps(mut columns: Vec<(&str, u64)>, schema: &FeatureSchema, rows: u64) -> Vec<String> {
    // These characters would end a quoted name, or start a parameter or an escape.
    columns.retain(|(name, _)| !name.contains(['`', '$', '\\']));
    columns.sort_by_key(|(_, categories)| Reverse(*categories));
    columns.truncate(MAX_COLUMNS);
    let mut steps = Vec::new();
    for (index, &(first, first_categories)) in columns.iter().enumerate() {
        for &(second, second_categories) in &columns[index + 1..] {
            let name = format!("{first} + {second}");
            if rows.min(first_categories * second_categories) <= MAX_PAIR_CATEGORIES && schema.get(&name).is_none() {
                let expression = format!("concat(CAST(`{first}` AS STRING), '|', CAST(`{second}` AS STRING))");
                steps.push(format!("sql: {}", json!({name: expression})));
            }
        }
    }
    steps
}
