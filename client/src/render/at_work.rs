//! A model at work, as tables for the terminal and the report alike: an observation, their course, the changes of aliases.

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_learn::drift::FIGURES;
use sheaf_records::job_result::JobResult;
use sheaf_records::observation::{Observation, Verdict};

use super::findings::Sheet;
use super::tables::Align::{Left, Right, Whole};
use super::value::{format_optional, shown};
use super::{Look, Mark, format, report, wrap};

/// Figures of columns that a table has room for.
const SHOWN: [&str; 6] = ["psi", "jensen_shannon", "ks", "wasserstein", "unseen", "null_share"];
/// Broken limits that a line of the history names, and lines below an observation.
const NAMED: usize = 3;
const LINES: usize = 20;

/// The drift or quality metrics of one column or slice, by name.
type SubjectMetrics = BTreeMap<String, f64>;

fn items(value: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The columns of an observation with their figures, the one that has drifted most first.
pub fn drifted(seen: &Observation) -> Vec<(&String, &SubjectMetrics)> {
    let mut columns: Vec<_> = seen.figures.iter().collect();
    columns.retain(|(_, figures)| FIGURES.iter().any(|figure| figures.contains_key(figure.name)));
    let psi = |figures: &SubjectMetrics| figures.get("psi").copied().unwrap_or(f64::MAX);
    columns.sort_by(|a, b| psi(b.1).total_cmp(&psi(a.1)));
    columns
}

/// Its columns, and its slices.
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
    let title = format!("{} rows beside those that {} was trained on", format::count(seen.rows), seen.model);
    let sheets = [
        sheet(title, "column", &SHOWN, drifted(seen)),
        sheet("predictions by slice".to_owned(), "slice", &["share", "mean_score", "selection_rate"], slices),
    ];
    sheets.into_iter().flatten().collect()
}

/// What is said of a limit of an observation.
pub fn verdict(seen: &Observation, limit: &Verdict) -> String {
    let (name, side) = (&limit.name, |bound: Option<f64>, word| bound.map(|x| format!(", {word} {x}")).unwrap_or_default());
    let since = seen.standing.get(name).map(|since| format!("; broken since {since}")).unwrap_or_default();
    format!(
        "{name} is {}{}{}{since}",
        format_optional(limit.value),
        side(limit.min, "allowed from"),
        side(limit.max, "allowed up to")
    )
}

/// The part `monitor` of a result.
pub(super) fn seen(result: &JobResult, look: &Look) -> Option<String> {
    let seen = result.monitor.as_ref()?;
    let line = |mark, said: String| format!("  {} {}\n", look.mark(mark), wrap(&said, look.width - 7, 7));
    let mut lines: String = seen.broken().take(LINES).map(|limit| line(Mark::Bad, verdict(seen, limit))).collect();
    lines.extend(seen.notes.iter().take(LINES).map(|note| line(Mark::Warn, note.clone())));
    let judged = seen.limits.len();
    let kept = judged - seen.broken().count();
    lines.extend(
        (kept > 0)
            .then(|| line(Mark::Good, format!("{} kept: {kept}", if kept == judged { "all are" } else { "others that are" }))),
    );
    Some(
        figures(seen)
            .iter()
            .map(|sheet| sheet.text(look))
            .chain(report::section(look, "limits at work", lines))
            .collect::<Vec<_>>()
            .join("\n"),
    )
}

/// A list of observations, the newest first.
pub fn observations(all: &[Observation]) -> Sheet {
    let row = |seen: &Observation| {
        let mut names: Vec<String> = seen.broken().take(NAMED).map(|limit| limit.name.clone()).collect();
        names.extend(seen.broken().nth(NAMED).map(|_| format!("{} more", seen.broken().count() - NAMED)));
        names.extend(seen.limits.is_empty().then(|| "(not judged)".to_owned()));
        let most = drifted(seen)
            .first()
            .map(|(column, figures)| format!("{column} {}", format_optional(figures.get("psi").copied())))
            .unwrap_or_default();
        vec![seen.at.clone(), seen.model.clone(), seen.source.clone(), format::count(seen.rows), most, names.join(", ")]
    };
    Sheet::of(
        "observations",
        &[("at", Whole), ("model", Left), ("by", Left), ("rows", Right), ("largest psi", Left), ("broken", Left)],
        all.iter().rev().map(row).collect(),
    )
}

/// A list of changes of aliases, the newest first.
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
        &[("from", Whole), ("alias", Left), ("version", Right), ("before", Right), ("by", Left), ("why", Left)],
        items(all).rev().map(row).collect(),
    )
}
