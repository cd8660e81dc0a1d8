//! The monitoring section of the HTML report: the latest observation, and charts of its metrics over time.

use sheaf_job::WITHOUT_LABELS;
use sheaf_records::observation::{LABELLED, Observation};

use super::charts::{Axes, Line, bars, lines, plain};
use super::findings::sheets;
use super::{charts_of, figure};
use crate::render::at_work::{drifted, figures, observations, verdict};

/// Maximum number of columns in the PSI bar chart.
const BARS: usize = 15;
/// Maximum number of trend charts for each kind of metric.
const COURSES: usize = 4;

/// Renders the observation `newest` and the list of observations `history`, which may end with it.
pub fn seen(newest: &Observation, all: &[Observation]) -> Option<String> {
    let mut said: String =
        newest.broken().map(|limit| format!("<p class=\"bad\">{}</p>", plain(verdict(newest, limit)))).collect();
    said.extend(newest.notes.iter().map(|note| format!("<p class=\"quiet\">{}</p>", plain(note))));
    let psi: Vec<(String, f64)> =
        drifted(newest).iter().filter_map(|(name, figures)| Some(((*name).clone(), *figures.get("psi")?))).take(BARS).collect();
    let labelled = all.iter().rev().filter_map(|seen| seen.figures.get(LABELLED)).find(|metrics| !metrics.is_empty());
    let mut drawn: Vec<(&str, &str)> = psi.iter().take(COURSES).map(|(name, _)| (name.as_str(), "psi")).collect();
    drawn.extend(
        labelled
            .into_iter()
            .flatten()
            .filter(|(name, _)| *name != "rows")
            .take(COURSES)
            .map(|(name, _)| (LABELLED, name.as_str())),
    );
    for name in WITHOUT_LABELS.into_iter().chain(["mean_score"]) {
        drawn.extend(
            newest
                .figures
                .iter()
                .filter(|(_, figures)| figures.contains_key(name))
                .take(COURSES)
                .map(|(subject, _)| (subject.as_str(), name)),
        );
    }
    let courses =
        drawn.into_iter().map(|(subject, name)| figure(&plain(format!("{subject}: {name}")), course(all, subject, name)));
    let charts = charts_of([figure("Data drift (population stability index)", bars(&psi))].into_iter().chain(courses)).unwrap_or_default();
    sheets(figures(newest).into_iter().chain([observations(all)])).map(|tables| said + &charts + &tables)
}

/// Plots one metric across observations, together with its threshold.
fn course(all: &[Observation], subject: &str, name: &str) -> Option<String> {
    let names =
        if subject == LABELLED { vec![name.to_owned()] } else { vec![format!("{subject}.{name}"), format!("{name}[{subject}]")] };
    let points = |of: &dyn Fn(&Observation) -> Option<f64>| {
        (1..).zip(all).filter_map(|(at, seen)| Some((f64::from(at), of(seen)?))).collect()
    };
    let limit = |seen: &Observation| {
        let limit = seen.limits.iter().find(|limit| names.contains(&limit.name))?;
        limit.max.or(limit.min)
    };
    let own = Line { name: "", points: points(&|seen| seen.figures.get(subject)?.get(name).copied()), faint: false };
    let limit = Some(Line { name: "threshold", points: points(&limit), faint: false }).filter(|line| !line.points.is_empty());
    lines(&Axes { x: "observation", y: "", unit: false }, &[own].into_iter().chain(limit).collect::<Vec<_>>())
}
