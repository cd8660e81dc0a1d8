//! Stage descriptions in SQL terms, which help users match a stage to a part of their query.

use ballista_core::execution_plans::{ShuffleReaderExec, UnresolvedShuffleExec};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::joins::utils::JoinOnRef;
use datafusion::physical_plan::joins::{HashJoinExec, SortMergeJoinExec};

/// The label of the shard writer.
pub(super) const WRITE: &str = "write shards";

/// Maximum number of columns or keys that a label lists.
const NAMED: usize = 3;
/// Maximum number of characters per listed column or key.
const LETTERS: usize = 60;

/// Substrings of operator names and their labels. The first match wins, and operators without a match are omitted.
const WORDS: &[(&str, &str)] = &[
    ("Shards", WRITE),
    ("CrossJoin", "cross join"),
    ("Join", "join without keys"),
    ("Window", "window"),
    ("Filter", "filter"),
    ("SortExec", "sort"),
    ("SortPreserving", "merge"),
    ("Limit", "limit"),
    ("Union", "union"),
    ("Interleave", "union"),
    ("Unnest", "unnest"),
];

/// Returns the labels of a plan's operators in data flow order.
pub(super) fn steps(plan: &dyn ExecutionPlan) -> Vec<String> {
    let mut all: Vec<String> = plan.children().into_iter().flat_map(|child| steps(child.as_ref())).collect();
    all.extend(step(plan));
    all.dedup();
    all
}

fn step(plan: &dyn ExecutionPlan) -> Option<String> {
    let source = plan.downcast_ref::<ShuffleReaderExec>().map(|reader| reader.stage_id);
    if let Some(stage) = source.or(plan.downcast_ref::<UnresolvedShuffleExec>().map(|reader| reader.stage_id)) {
        return Some(format!("from {stage}"));
    }
    if let Some(keys) = join_keys(plan) {
        return Some(naming("join on", keys.iter().map(|(left, right)| format!("{left} = {right}"))));
    }
    if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        let keys = aggregate.group_expr().expr();
        return Some(naming(if keys.is_empty() { "aggregate" } else { "group by" }, keys.iter().map(|(_, name)| name.clone())));
    }
    if plan.children().is_empty() {
        return Some(naming("read", plan.schema().fields().iter().map(|field| field.name().clone())));
    }
    WORDS.iter().find(|(part, _)| plan.name().contains(part)).map(|(_, word)| (*word).to_owned())
}

fn join_keys(plan: &dyn ExecutionPlan) -> Option<JoinOnRef<'_>> {
    let hashed = plan.downcast_ref::<HashJoinExec>().map(HashJoinExec::on);
    hashed.or(plan.downcast_ref::<SortMergeJoinExec>().map(SortMergeJoinExec::on))
}

/// Formats a verb followed by the first few names.
fn naming(verb: &str, mut names: impl Iterator<Item = String>) -> String {
    let mut shown: Vec<String> = names.by_ref().take(NAMED).map(|name| plain(&name)).collect();
    shown.extend(names.next().map(|_| "…".to_owned()));
    format!("{verb} {}", shown.join(", ")).trim_end().to_owned()
}

/// Truncates an expression to one short line and removes column indices, so that `id@3` becomes `id`.
fn plain(expression: &str) -> String {
    let mut parts = expression.split('@');
    let first = parts.next().into_iter();
    let parts = first.chain(parts.map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit())));
    parts.flat_map(str::chars).filter(|c| !c.is_control()).take(LETTERS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_names_few_things_plainly() {
        let of = |verb, names: &[&str]| naming(verb, names.iter().map(|name| (*name).to_owned()));
        assert_eq!(of("read", &[]), "read");
        assert_eq!(of("read", &["a", "b\n", "c", "d"]), "read a, b, c, …");
        assert_eq!(of("join on", &["id@12 % 50 = k2@0"]), "join on id % 50 = k2");
    }
}
