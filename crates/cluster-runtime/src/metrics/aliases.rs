//! Metric aliases: exports a metric that was released under a nonstandard name under a standard name too.
//!
//! The copy is made from the encoded text, so both names have the same value in every scrape.

/// A released name, its standard name, and the replacements to make in its labels. Only metrics with fixed label values
/// may have replacements.
type MetricAlias = (&'static str, &'static str, &'static [(&'static str, &'static str)]);

/// The aliased counters and gauges. `docs/reference/metrics.md` lists them under "Deprecated names".
const METRIC_ALIASES: &[MetricAlias] = &[
    ("sheaf_chapter_bytes_sent", "sheaf_broadcast_bytes_sent", &[]),
    ("sheaf_message_bytes_sent", "sheaf_step_input_bytes_sent", &[]),
    ("sheaf_document_bytes_sent", "sheaf_stage_spec_bytes_sent", &[]),
    (
        "sheaf_stage_notes",
        "sheaf_scheduling_events",
        &[("what=", "kind="), ("\"doubled\"", "\"speculative\""), ("\"paced\"", "\"rebalanced\"")],
    ),
    ("sheaf_answers", "sheaf_assignments_completed", &[]),
    ("sheaf_monitor_limits_broken", "sheaf_monitor_threshold_violations", &[]),
    ("sheaf_queries_running", "sheaf_active_queries", &[("\"question\"", "\"query\"")]),
    ("sheaf_query_rows", "sheaf_query_stage_rows", &[("\"question\"", "\"query\"")]),
    ("sheaf_shard_failures", "sheaf_shard_errors", &[("again=", "retryable=")]),
    ("sheaf_worker_shard_failures", "sheaf_worker_shard_errors", &[("again=", "retryable=")]),
];

/// Returns OpenMetrics text with a copy of each aliased metric family under its standard name.
pub(super) fn add_standard_names(text: &str) -> String {
    let mut output = text.strip_suffix("# EOF\n").unwrap_or(text).to_owned();
    for (old, new, replacements) in METRIC_ALIASES {
        for line in text.lines().filter(|line| belongs_to_family(line, old)) {
            let renamed = line.replacen(old, new, 1);
            output.push_str(&replacements.iter().fold(renamed, |line, (from, to)| line.replace(from, to)));
            output.push('\n');
        }
    }
    output.push_str("# EOF\n");
    output
}

/// Returns whether a line holds metadata or a sample of the counter or gauge `family`.
fn belongs_to_family(line: &str, family: &str) -> bool {
    let line = line.strip_prefix("# HELP ").or_else(|| line.strip_prefix("# TYPE ")).unwrap_or(line);
    line.strip_prefix(family).is_some_and(|rest| rest.strip_prefix("_total").unwrap_or(rest).starts_with([' ', '{']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_standard_names_have_the_same_value() {
        let old = "# TYPE sheaf_stage_notes counter\nsheaf_stage_notes_total{what=\"doubled\"} 3\nsheaf_answers_other 1\n";
        let new = "# TYPE sheaf_scheduling_events counter\nsheaf_scheduling_events_total{kind=\"speculative\"} 3\n";
        assert_eq!(add_standard_names(&format!("{old}# EOF\n")), format!("{old}{new}# EOF\n"));
    }
}
