//! A model at work, as tables for the terminal and the report alike: an observation, their course, the changes of aliases.

use serde_json::Value;
use sheaf_learn::drift::FIGURES;

use super::findings::Sheet;
use super::tables::Align::{Left, Right, Whole};
use super::value::{count, entries, list, number, shown, text};
use super::{Look, Mark, format, report, wrap};

/// Figures of columns that a table has room for.
const SHOWN: [&str; 6] = ["psi", "jensen_shannon", "ks", "wasserstein", "unseen", "null_share"];
/// Broken limits that a line of the history names, and lines below an observation.
const NAMED: usize = 3;
const LINES: usize = 20;

fn items(value: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The columns of an observation with their figures, the one that has drifted most first.
pub fn drifted(seen: &Value) -> Vec<(&str, &Value)> {
    let mut columns = entries(seen, "figures");
    columns.retain(|(_, figures)| FIGURES.iter().any(|figure| figures.get(figure.name).is_some()));
    let psi = |figures: &Value| number(figures, "psi").unwrap_or(f64::MAX);
    columns.sort_by(|a, b| psi(b.1).total_cmp(&psi(a.1)));
    columns
}

/// The limits of an observation that are broken.
pub fn broken(seen: &Value) -> impl Iterator<Item = &Value> {
    list(seen, "limits").iter().filter(|limit| limit["passed"] == false)
}

/// Its columns, and its slices.
pub fn figures(seen: &Value) -> Vec<Sheet> {
    let sheet = |title: String, first, names: &[&str], subjects: Vec<(&str, &Value)>| {
        let cell = |figures: &Value, name| {
            number(figures, name)
                .map_or_else(|| "-".to_owned(), |x| if x.abs() < 100.0 { format!("{x:.4}") } else { format::number(x) })
        };
        let row = |(subject, figures): &(&str, &Value)| {
            std::iter::once((*subject).to_owned()).chain(names.iter().map(|name| cell(figures, name))).collect()
        };
        (!subjects.is_empty()).then(|| Sheet::new(title, first, names.iter().copied(), subjects.iter().map(row).collect()))
    };
    let slices = entries(seen, "figures").into_iter().filter(|(_, figures)| figures.get("share").is_some()).collect();
    let title = format!(
        "{} rows beside those that {} was trained on",
        format::count(count(seen, "rows").unwrap_or(0)),
        shown(&seen["model"])
    );
    let sheets = [
        sheet(title, "column", &SHOWN, drifted(seen)),
        sheet("predictions by slice".to_owned(), "slice", &["share", "mean_score", "selection_rate"], slices),
    ];
    sheets.into_iter().flatten().collect()
}

/// What is said of a limit of an observation.
pub fn verdict(seen: &Value, limit: &Value) -> String {
    let (name, side) =
        (shown(&limit["name"]), |key, word| number(limit, key).map(|x| format!(", {word} {x}")).unwrap_or_default());
    let since = text(&seen["standing"], &name).map(|since| format!("; broken since {since}")).unwrap_or_default();
    format!("{name} is {}{}{}{since}", shown(&limit["value"]), side("min", "allowed from"), side("max", "allowed up to"))
}

/// The part `monitor` of a result.
pub(super) fn seen(result: &Value, look: &Look) -> Option<String> {
    let seen = result.get("monitor")?;
    let line = |mark, said: String| format!("  {} {}\n", look.mark(mark), wrap(&said, look.width - 7, 7));
    let mut lines: String = broken(seen).take(LINES).map(|limit| line(Mark::Bad, verdict(seen, limit))).collect();
    lines.extend(list(seen, "notes").iter().take(LINES).map(|note| line(Mark::Warn, shown(note))));
    let judged = list(seen, "limits").len();
    let kept = judged - broken(seen).count();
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
pub fn observations(all: &Value) -> Sheet {
    let row = |seen: &Value| {
        let mut names: Vec<String> = broken(seen).take(NAMED).map(|limit| shown(&limit["name"])).collect();
        names.extend(broken(seen).nth(NAMED).map(|_| format!("{} more", broken(seen).count() - NAMED)));
        names.extend(list(seen, "limits").is_empty().then(|| "(not judged)".to_owned()));
        let most =
            drifted(seen).first().map(|(column, figures)| format!("{column} {}", shown(&figures["psi"]))).unwrap_or_default();
        vec![
            shown(&seen["at"]),
            shown(&seen["model"]),
            shown(&seen["source"]),
            format::count(count(seen, "rows").unwrap_or(0)),
            most,
            names.join(", "),
        ]
    };
    Sheet::of(
        "observations",
        &[("at", Whole), ("model", Left), ("by", Left), ("rows", Right), ("largest psi", Left), ("broken", Left)],
        items(all).rev().map(row).collect(),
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
