//! Model monitoring tables: drift metrics, the history of observations, and the history of aliases.
//!
//! An observation is the result of comparing a set of production rows with a model's training data. The tables are
//! shared by the terminal output and the HTML report.

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_learn::drift::FIGURES;
use sheaf_records::job_result::JobResult;
use sheaf_records::observation::{Observation, Verdict};

use super::findings::Sheet;
use super::tables::Align::{Left, Right, Whole};
use super::value::{format_optional, shown};
use super::{Look, Mark, format, report, wrap};

/// The drift metrics that are shown for each column.
const SHOWN: [&str; 6] = ["psi", "jensen_shannon", "ks", "wasserstein", "unseen", "null_share"];
/// Maximum number of violated thresholds that one row of the history lists by name.
const NAMED: usize = 3;
/// Maximum number of violations, and of notes, that are listed below an observation.
const LINES: usize = 20;

/// The drift or quality metrics of one column or slice, by name.
type SubjectMetrics = BTreeMap<String, f64>;

fn items(value: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the columns of an observation with their drift metrics, sorted by descending PSI.
pub fn drifted(seen: &Observation) -> Vec<(&String, &SubjectMetrics)> {
    let mut columns: Vec<_> = seen.figures.iter().collect();
    columns.retain(|(_, figures)| FIGURES.iter().any(|figure| figures.contains_key(figure.name)));
    let psi = |figures: &SubjectMetrics| figures.get("psi").copied().unwrap_or(f64::MAX);
    columns.sort_by(|a, b| psi(b.1).total_cmp(&psi(a.1)));
    columns
}

/// Returns the tables of an observation: drift by column, and predictions by slice.
pub fn figures(seen: &Observation) -> Vec<Sheet> {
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
        (!subjects.is_empty()).then(|| Sheet::new(title, first, names.iter().copied(), subjects.iter().map(row).collect()))
    };
    let slices = seen.figures.iter().filter(|(_, figures)| figures.contains_key("share")).collect();
    let title = format!("data drift: {} rows compared with the training data of {}", format::count(seen.rows), seen.model);
    let sheets = [
        sheet(title, "column", &SHOWN, drifted(seen)),
        sheet("predictions by slice".to_owned(), "slice", &["share", "mean_score", "selection_rate"], slices),
    ];
    sheets.into_iter().flatten().collect()
}

/// Describes one threshold of an observation: the metric's value, its bounds, and when the violation began.
pub fn verdict(seen: &Observation, limit: &Verdict) -> String {
    let (name, side) = (&limit.name, |bound: Option<f64>, word| bound.map(|x| format!(", {word} {x}")).unwrap_or_default());
    let since = seen.standing.get(name).map(|since| format!("; violated since {since}")).unwrap_or_default();
    format!(
        "{name} is {}{}{}{since}",
        format_optional(limit.value),
        side(limit.min, "minimum"),
        side(limit.max, "maximum")
    )
}

/// Renders the `monitor` section of a job result.
pub(super) fn seen(result: &JobResult, look: &Look) -> Option<String> {
    let seen = result.monitor.as_ref()?;
    let line = |mark, said: String| format!("  {} {}\n", look.mark(mark), wrap(&said, look.width - 7, 7));
    let mut lines: String = seen.broken().take(LINES).map(|limit| line(Mark::Bad, verdict(seen, limit))).collect();
    lines.extend(seen.notes.iter().take(LINES).map(|note| line(Mark::Warn, note.clone())));
    let judged = seen.limits.len();
    let kept = judged - seen.broken().count();
    lines.extend(
        (kept > 0)
            .then(|| line(Mark::Good, format!("{} passed: {kept}", if kept == judged { "all checks" } else { "other checks" }))),
    );
    Some(
        figures(seen)
            .iter()
            .map(|sheet| sheet.text(look))
            .chain(report::section(look, "monitoring checks", lines))
            .collect::<Vec<_>>()
            .join("\n"),
    )
}

/// Returns a table of observations, newest first.
pub fn observations(all: &[Observation]) -> Sheet {
    let row = |seen: &Observation| {
        let mut names: Vec<String> = seen.broken().take(NAMED).map(|limit| limit.name.clone()).collect();
        names.extend(seen.broken().nth(NAMED).map(|_| format!("{} more", seen.broken().count() - NAMED)));
        names.extend(seen.limits.is_empty().then(|| "(not checked)".to_owned()));
        let most = drifted(seen)
            .first()
            .map(|(column, figures)| format!("{column} {}", format_optional(figures.get("psi").copied())))
            .unwrap_or_default();
        vec![seen.at.clone(), seen.model.clone(), seen.source.clone(), format::count(seen.rows), most, names.join(", ")]
    };
    Sheet::of(
        "observations",
        &[("time", Whole), ("model", Left), ("source", Left), ("rows", Right), ("max PSI", Left), ("violations", Left)],
        all.iter().rev().map(row).collect(),
    )
}

/// Returns a table of alias changes, newest first.
pub fn changes(all: &Value) -> Sheet {
    let row = |change: &Value| {
        let mut cells = ["at", "alias", "version", "before", "by", "why"].map(|key| shown(&change[key]));
        if change["rollback"] == true {
            cells[5].insert_str(0, "(rollback) ");
        }
        cells.into()
    };
    Sheet::of(
        "aliases",
        &[("time", Whole), ("alias", Left), ("version", Right), ("previous", Right), ("changed by", Left), ("reason", Left)],
        items(all).rev().map(row).collect(),
    )
}
