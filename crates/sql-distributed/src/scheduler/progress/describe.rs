//! Stage descriptions in SQL terms, which help users match a stage to a part of their query.

use ballista_core::execution_plans::{ShuffleReaderExec, UnresolvedShuffleExec};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::joins::utils::JoinOnRef;
use datafusion::physical_plan::joins::{HashJoinExec, SortMergeJoinExec};

/// The label of the shard writer.
pub(super) const WRITE_LABEL: &str = "write shards";

/// Maximum number of columns or keys that a label lists.
const MAX_LISTED_NAMES: usize = 3;
/// Maximum number of characters per listed column or key.
const MAX_NAME_CHARS: usize = 60;

/// Substrings of operator names and their labels. The first match wins, and operators without a match are omitted.
const OPERATOR_LABELS: &[(&str, &str)] = &[
    ("Shards", WRITE_LABEL),
    ("CrossJoin", "cross join"),
    ("JoinExec", "join without keys"),
    ("Window", "window"),
    ("TopRows", "top rows per key"),
    ("Filter", "filter"),
    ("SortExec", "sort"),
    ("SortPreserving", "merge"),
    ("Limit", "limit"),
    ("Union", "union"),
    ("Interleave", "union"),
    ("Unnest", "unnest"),
    ("Recursion", "recursion"),
];

/// Returns the labels of a plan's operators in data flow order.
pub(super) fn describe_plan(plan: &dyn ExecutionPlan) -> Vec<String> {
    let mut labels: Vec<String> = plan.children().into_iter().flat_map(|child| describe_plan(child.as_ref())).collect();
    labels.extend(describe_operator(plan));
    labels.dedup();
    labels
}

/// Returns the label of one operator, or `None` if it is not worth showing to users.
fn describe_operator(plan: &dyn ExecutionPlan) -> Option<String> {
    let source = plan.downcast_ref::<ShuffleReaderExec>().map(|reader| reader.stage_id);
    if let Some(stage) = source.or(plan.downcast_ref::<UnresolvedShuffleExec>().map(|reader| reader.stage_id)) {
        return Some(format!("from {stage}"));
    }
    if let Some(keys) = join_keys(plan) {
        return Some(label_with_names("join on", keys.iter().map(|(left, right)| format!("{left} = {right}"))));
    }
    if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        let keys = aggregate.group_expr().expr();
        return Some(label_with_names(
            if keys.is_empty() { "aggregate" } else { "group by" },
            keys.iter().map(|(_, name)| name.clone()),
        ));
    }
    if plan.children().is_empty() {
        return Some(label_with_names("read", plan.schema().fields().iter().map(|field| field.name().clone())));
    }
    OPERATOR_LABELS.iter().find(|(pattern, _)| plan.name().contains(pattern)).map(|(_, label)| (*label).to_owned())
}

/// Returns the key pairs of a hash or sort-merge join, or `None` for other operators.
fn join_keys(plan: &dyn ExecutionPlan) -> Option<JoinOnRef<'_>> {
    let hash_join_keys = plan.downcast_ref::<HashJoinExec>().map(HashJoinExec::on);
    hash_join_keys.or(plan.downcast_ref::<SortMergeJoinExec>().map(SortMergeJoinExec::on))
}

/// Formats a verb followed by the first few names.
fn label_with_names(verb: &str, mut names: impl Iterator<Item = String>) -> String {
    let mut listed_names: Vec<String> = names.by_ref().take(MAX_LISTED_NAMES).map(|name| shorten_expression(&name)).collect();
    listed_names.extend(names.next().map(|_| "…".to_owned()));
    format!("{verb} {}", listed_names.join(", ")).trim_end().to_owned()
}

/// Truncates an expression to one short line and removes column indices, so that `id@3` becomes `id`.
fn shorten_expression(expression: &str) -> String {
    let mut parts = expression.split('@');
    let first = parts.next().into_iter();
    let parts = first.chain(parts.map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit())));
    parts.flat_map(str::chars).filter(|c| !c.is_control()).take(MAX_NAME_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_list_a_few_names_without_column_indices() {
        let label = |verb, names: &[&str]| label_with_names(verb, names.iter().map(|name| (*name).to_owned()));
        assert_eq!(label("read", &[]), "read");
        assert_eq!(label("read", &["a", "b\n", "c", "d"]), "read a, b, c, …");
        assert_eq!(label("join on", &["id@12 % 50 = k2@0"]), "join on id % 50 = k2");
    }
}
