//! Model monitoring tables: drift metrics, the history of observations, and the history of aliases.
//!
//! An observation is the result of comparing a set of production rows with a model's training data. The tables are
//! shared by the terminal output and the HTML report.

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_learn_statistics::drift::DRIFT_METRICS;
use sheaf_model_registry::observation::{MonitoringObservation, ThresholdCheck};

use super::json_access::{display_value, format_optional};
use crate::format;
use crate::table::ColumnAlign::{Left, NoWrap, Right};
use crate::table::TitledTable;

/// The drift metrics that are shown for each column.
const DISPLAYED_METRICS: [&str; 6] = ["psi", "jensen_shannon", "ks", "wasserstein", "unseen", "null_share"];
/// Maximum number of violated thresholds that one row of the history lists by name.
const MAX_NAMED_VIOLATIONS: usize = 3;

/// The drift or quality metrics of one column or slice, by name.
type SubjectMetrics = BTreeMap<String, f64>;

/// Iterates over a JSON array. Any other value yields nothing.
fn array_items(value: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the columns of an observation with their drift metrics, sorted by descending population stability index
/// (PSI).
pub fn columns_by_drift(observation: &MonitoringObservation) -> Vec<(&String, &SubjectMetrics)> {
    // `figures` holds the metrics of every column and slice. Keep the entries that have a drift metric.
    let mut columns: Vec<_> = observation.figures.iter().collect();
    columns.retain(|(_, metrics)| DRIFT_METRICS.iter().any(|metric| metrics.contains_key(metric.name)));
    // Columns without a PSI sort first.
    let psi = |metrics: &SubjectMetrics| metrics.get("psi").copied().unwrap_or(f64::MAX);
    columns.sort_by(|a, b| psi(b.1).total_cmp(&psi(a.1)));
    columns
}

/// Returns the tables of an observation: drift by column, and predictions by slice.
pub fn drift_tables(observation: &MonitoringObservation) -> Vec<TitledTable> {
    let build_table = |title: String, label_header, names: &[&str], subjects: Vec<(&String, &SubjectMetrics)>| {
        let cell = |metrics: &SubjectMetrics, name: &str| {
            metrics
                .get(name)
                .copied()
                .map_or_else(|| "-".to_owned(), |x| if x.abs() < 100.0 { format!("{x:.4}") } else { format::number(x) })
        };
        let row = |(subject, metrics): &(&String, &SubjectMetrics)| {
            std::iter::once((*subject).clone()).chain(names.iter().map(|name| cell(metrics, name))).collect()
        };
        (!subjects.is_empty())
            .then(|| TitledTable::new(title, label_header, names.iter().copied(), subjects.iter().map(row).collect()))
    };
    // Only slices have the `share` metric.
    let slices = observation.figures.iter().filter(|(_, metrics)| metrics.contains_key("share")).collect();
    let title =
        format!("data drift: {} rows compared with the training data of {}", format::count(observation.rows), observation.model);
    let tables = [
        build_table(title, "column", &DISPLAYED_METRICS, columns_by_drift(observation)),
        build_table("predictions by slice".to_owned(), "slice", &["share", "mean_score", "selection_rate"], slices),
    ];
    tables.into_iter().flatten().collect()
}

/// Describes one threshold of an observation: the metric's value, its bounds, and when the violation began.
pub fn describe_threshold(observation: &MonitoringObservation, threshold: &ThresholdCheck) -> String {
    let (name, side) = (&threshold.name, |bound: Option<f64>, label| bound.map(|x| format!(", {label} {x}")).unwrap_or_default());
    // `standing` maps each active violation to the time at which it began.
    let since = observation.standing.get(name).map(|since| format!("; violated since {since}")).unwrap_or_default();
    format!(
        "{name} is {}{}{}{since}",
        format_optional(threshold.value),
        side(threshold.min, "minimum"),
        side(threshold.max, "maximum")
    )
}

/// Returns a table of observations, newest first.
pub fn observations_table(observations: &[MonitoringObservation]) -> TitledTable {
    let row = |observation: &MonitoringObservation| {
        let mut names: Vec<String> =
            observation.violations().take(MAX_NAMED_VIOLATIONS).map(|threshold| threshold.name.clone()).collect();
        names.extend(
            observation
                .violations()
                .nth(MAX_NAMED_VIOLATIONS)
                .map(|_| format!("{} more", observation.violations().count() - MAX_NAMED_VIOLATIONS)),
        );
        // An observation without threshold checks (`limits`) has not been checked.
        names.extend(observation.limits.is_empty().then(|| "(not checked)".to_owned()));
        let top_drift = columns_by_drift(observation)
            .first()
            .map(|(column, metrics)| format!("{column} {}", format_optional(metrics.get("psi").copied())))
            .unwrap_or_default();
        vec![
            observation.at.clone(),
            observation.model.clone(),
            observation.source.clone(),
            format::count(observation.rows),
            top_drift,
            names.join(", "),
        ]
    };
    TitledTable::with_columns(
        "observations",
        &[("time", NoWrap), ("model", Left), ("source", Left), ("rows", Right), ("max PSI", Left), ("violations", Left)],
        observations.iter().rev().map(row).collect(),
    )
}

/// Returns a table of alias changes, newest first.
pub fn alias_history_table(changes: &Value) -> TitledTable {
    let row = |change: &Value| {
        // The stored keys correspond, in order, to the column headers below. The last one, `why`, is the reason.
        let mut cells = ["at", "alias", "version", "before", "by", "why"].map(|key| display_value(&change[key]));
        if change["rollback"] == true {
            cells[5].insert_str(0, "(rollback) ");
        }
        cells.into()
    };
    TitledTable::with_columns(
        "aliases",
        &[("time", NoWrap), ("alias", Left), ("version", Right), ("previous", Right), ("changed by", Left), ("reason", Left)],
        array_items(changes).rev().map(row).collect(),
    )
}
