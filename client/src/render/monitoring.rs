//! Model monitoring tables: drift metrics, the history of observations, and the history of aliases.
//!
//! An observation is the result of comparing a set of production rows with a model's training data. The tables are
//! shared by the terminal output and the HTML report.

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_learn::drift::DRIFT_METRICS;
use sheaf_records::job_result::JobResult;
use sheaf_records::observation::{MonitoringObservation, ThresholdCheck};

use super::analysis::TitledTable;
use super::tables::ColumnAlign::{Left, NoWrap, Right};
use super::value::{format_optional, shown};
use super::{OutputStyle, StatusMark, format, report, wrap};

/// The drift metrics that are shown for each column.
const DISPLAYED_METRICS: [&str; 6] = ["psi", "jensen_shannon", "ks", "wasserstein", "unseen", "null_share"];
/// Maximum number of violated thresholds that one row of the history lists by name.
const MAX_NAMED_VIOLATIONS: usize = 3;
/// Maximum number of violations, and of notes, that are listed below an observation.
const MAX_LINES: usize = 20;

/// The drift or quality metrics of one column or slice, by name.
type SubjectMetrics = BTreeMap<String, f64>;

fn items(value: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the columns of an observation with their drift metrics, sorted by descending PSI.
pub fn columns_by_drift(seen: &MonitoringObservation) -> Vec<(&String, &SubjectMetrics)> {
    let mut columns: Vec<_> = seen.figures.iter().collect();
    columns.retain(|(_, figures)| DRIFT_METRICS.iter().any(|figure| figures.contains_key(figure.name)));
    let psi = |figures: &SubjectMetrics| figures.get("psi").copied().unwrap_or(f64::MAX);
    columns.sort_by(|a, b| psi(b.1).total_cmp(&psi(a.1)));
    columns
}

/// Returns the tables of an observation: drift by column, and predictions by slice.
pub fn drift_tables(seen: &MonitoringObservation) -> Vec<TitledTable> {
    let sheet = |title: String, first, names: &[&str], subjects: Vec<(&String, &SubjectMetrics)>| {
        let cell = |figures: &SubjectMetrics, name: &str| {
            figures
                .get(name)
                .copied()
                .map_or_else(|| "-".to_owned(), |x| if x.abs() < 100.0 { format!("{x:.4}") } else { format::number(x) })
        };
        let row = |(subject, figures): &(&String, &SubjectMetrics)| {
            std::iter::once((*subject).clone()).chain(names.iter().map(|name| cell(figures, name))).collect()
        };
        (!subjects.is_empty()).then(|| TitledTable::new(title, first, names.iter().copied(), subjects.iter().map(row).collect()))
    };
    let slices = seen.figures.iter().filter(|(_, figures)| figures.contains_key("share")).collect();
    let title = format!("data drift: {} rows compared with the training data of {}", format::count(seen.rows), seen.model);
    let sheets = [
        sheet(title, "column", &DISPLAYED_METRICS, columns_by_drift(seen)),
        sheet("predictions by slice".to_owned(), "slice", &["share", "mean_score", "selection_rate"], slices),
    ];
    sheets.into_iter().flatten().collect()
}

/// Describes one threshold of an observation: the metric's value, its bounds, and when the violation began.
pub fn describe_threshold(seen: &MonitoringObservation, limit: &ThresholdCheck) -> String {
    let (name, side) = (&limit.name, |bound: Option<f64>, word| bound.map(|x| format!(", {word} {x}")).unwrap_or_default());
    let since = seen.standing.get(name).map(|since| format!("; violated since {since}")).unwrap_or_default();
    format!("{name} is {}{}{}{since}", format_optional(limit.value), side(limit.min, "minimum"), side(limit.max, "maximum"))
}

/// Renders the `monitor` section of a job result.
pub(super) fn monitoring_section(result: &JobResult, look: &OutputStyle) -> Option<String> {
    let seen = result.monitor.as_ref()?;
    let line = |mark, said: String| format!("  {} {}\n", look.mark(mark), wrap(&said, look.width - 7, 7));
    let mut lines: String =
        seen.violations().take(MAX_LINES).map(|limit| line(StatusMark::Fail, describe_threshold(seen, limit))).collect();
    lines.extend(seen.notes.iter().take(MAX_LINES).map(|note| line(StatusMark::Warn, note.clone())));
    let judged = seen.limits.len();
    let kept = judged - seen.violations().count();
    lines.extend((kept > 0).then(|| {
        line(StatusMark::Pass, format!("{} passed: {kept}", if kept == judged { "all checks" } else { "other checks" }))
    }));
    Some(
        drift_tables(seen)
            .iter()
            .map(|sheet| sheet.render(look))
            .chain(report::section(look, "monitoring checks", lines))
            .collect::<Vec<_>>()
            .join("\n"),
    )
}

/// Returns a table of observations, newest first.
pub fn observations_table(all: &[MonitoringObservation]) -> TitledTable {
    let row = |seen: &MonitoringObservation| {
        let mut names: Vec<String> = seen.violations().take(MAX_NAMED_VIOLATIONS).map(|limit| limit.name.clone()).collect();
        names.extend(
            seen.violations()
                .nth(MAX_NAMED_VIOLATIONS)
                .map(|_| format!("{} more", seen.violations().count() - MAX_NAMED_VIOLATIONS)),
        );
        names.extend(seen.limits.is_empty().then(|| "(not checked)".to_owned()));
        let most = columns_by_drift(seen)
            .first()
            .map(|(column, figures)| format!("{column} {}", format_optional(figures.get("psi").copied())))
            .unwrap_or_default();
        vec![seen.at.clone(), seen.model.clone(), seen.source.clone(), format::count(seen.rows), most, names.join(", ")]
    };
    TitledTable::with_columns(
        "observations",
        &[("time", NoWrap), ("model", Left), ("source", Left), ("rows", Right), ("max PSI", Left), ("violations", Left)],
        all.iter().rev().map(row).collect(),
    )
}

/// Returns a table of alias changes, newest first.
pub fn alias_history_table(all: &Value) -> TitledTable {
    let row = |change: &Value| {
        let mut cells = ["at", "alias", "version", "before", "by", "why"].map(|key| shown(&change[key]));
        if change["rollback"] == true {
            cells[5].insert_str(0, "(rollback) ");
        }
        cells.into()
    };
    TitledTable::with_columns(
        "aliases",
        &[("time", NoWrap), ("alias", Left), ("version", Right), ("previous", Right), ("changed by", Left), ("reason", Left)],
        items(all).rev().map(row).collect(),
    )
}
