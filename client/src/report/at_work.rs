//! A model at work on a page: the newest observation, and the course of what it is judged by.

use serde_json::Value;
use sheaf_job::WITHOUT_LABELS;
use sheaf_records::observation::LABELLED;

use super::charts::{Axes, Line, bars, lines, plain};
use super::findings::sheets;
use super::{charts_of, entries, figure, list};
use crate::render::at_work::{broken, drifted, figures, observations, verdict};

/// Columns that are bars, and courses of each kind that are drawn.
const BARS: usize = 15;
const COURSES: usize = 4;

/// One observation, and a list of them that may end with it.
pub fn seen(newest: &Value, history: &Value) -> Option<String> {
    let all = history.as_array().map_or(&[][..], Vec::as_slice);
    let mut said: String =
        broken(newest).map(|limit| format!("<p class=\"bad\">{}</p>", plain(verdict(newest, limit)))).collect();
    said.extend(
        list(newest, "notes").iter().filter_map(Value::as_str).map(|note| format!("<p class=\"quiet\">{}</p>", plain(note))),
    );
    let psi: Vec<(String, f64)> = drifted(newest)
        .iter()
        .filter_map(|(name, figures)| Some(((*name).to_owned(), figures["psi"].as_f64()?)))
        .take(BARS)
        .collect();
    let labelled =
        all.iter().rev().map(|seen| entries(&seen["figures"], LABELLED)).find(|metrics| !metrics.is_empty()).unwrap_or_default();
    let mut drawn: Vec<(&str, &str)> = psi.iter().take(COURSES).map(|(name, _)| (name.as_str(), "psi")).collect();
    drawn.extend(labelled.iter().filter(|(name, _)| *name != "rows").take(COURSES).map(|(name, _)| (LABELLED, *name)));
    for name in WITHOUT_LABELS.into_iter().chain(["mean_score"]) {
        drawn.extend(
            entries(newest, "figures")
                .into_iter()
                .filter(|(_, figures)| figures.get(name).is_some())
                .take(COURSES)
                .map(|(subject, _)| (subject, name)),
        );
    }
    let courses =
        drawn.into_iter().map(|(subject, name)| figure(&plain(format!("{subject}: {name}")), course(all, subject, name)));
    let charts = charts_of([figure("Drift from training (PSI)", bars(&psi))].into_iter().chain(courses)).unwrap_or_default();
    sheets(figures(newest).into_iter().chain([observations(history)])).map(|tables| said + &charts + &tables)
}

/// A figure by observation, beside its limit.
fn course(all: &[Value], subject: &str, name: &str) -> Option<String> {
    let names =
        if subject == LABELLED { vec![name.to_owned()] } else { vec![format!("{subject}.{name}"), format!("{name}[{subject}]")] };
    let points =
        |of: &dyn Fn(&Value) -> Option<f64>| (1..).zip(all).filter_map(|(at, seen)| Some((f64::from(at), of(seen)?))).collect();
    let limit = |seen: &Value| {
        let limit = list(seen, "limits").iter().find(|limit| names.iter().any(|name| limit["name"] == *name))?;
        limit["max"].as_f64().or(limit["min"].as_f64())
    };
    let own = Line { name: "", points: points(&|seen| seen["figures"][subject][name].as_f64()), faint: false };
    let limit = Some(Line { name: "limit", points: points(&limit), faint: false }).filter(|line| !line.points.is_empty());
    lines(&Axes { x: "observation", y: "", unit: false }, &[own].into_iter().chain(limit).collect::<Vec<_>>())
}
