//! The monitoring section of the HTML report: the latest observation, and charts of its metrics over time.

use sheaf_job::LABEL_FREE_FAIRNESS_METRICS;
use sheaf_records::observation::{LABELED_SUBJECT, MonitoringObservation};

use super::analysis::html_tables;
use super::charts::{ChartAxes, ChartSeries, bar_chart, escape_html, line_chart};
use super::{chart_grid, figure};
use crate::render::monitoring::{columns_by_drift, describe_threshold, drift_tables, observations_table};

/// Maximum number of columns in the PSI bar chart.
const MAX_BARS: usize = 15;
/// Maximum number of trend charts for each kind of metric.
const MAX_TREND_CHARTS: usize = 4;

/// Renders the observation `newest` and the list of observations `history`, which may end with it.
pub fn monitoring_section(newest: &MonitoringObservation, all: &[MonitoringObservation]) -> Option<String> {
    let mut said: String = newest
        .violations()
        .map(|limit| format!("<p class=\"bad\">{}</p>", escape_html(describe_threshold(newest, limit))))
        .collect();
    said.extend(newest.notes.iter().map(|note| format!("<p class=\"quiet\">{}</p>", escape_html(note))));
    let psi: Vec<(String, f64)> = columns_by_drift(newest)
        .iter()
        .filter_map(|(name, figures)| Some(((*name).clone(), *figures.get("psi")?)))
        .take(MAX_BARS)
        .collect();
    let labelled = all.iter().rev().filter_map(|seen| seen.figures.get(LABELED_SUBJECT)).find(|metrics| !metrics.is_empty());
    let mut drawn: Vec<(&str, &str)> = psi.iter().take(MAX_TREND_CHARTS).map(|(name, _)| (name.as_str(), "psi")).collect();
    drawn.extend(
        labelled
            .into_iter()
            .flatten()
            .filter(|(name, _)| *name != "rows")
            .take(MAX_TREND_CHARTS)
            .map(|(name, _)| (LABELED_SUBJECT, name.as_str())),
    );
    for name in LABEL_FREE_FAIRNESS_METRICS.into_iter().chain(["mean_score"]) {
        drawn.extend(
            newest
                .figures
                .iter()
                .filter(|(_, figures)| figures.contains_key(name))
                .take(MAX_TREND_CHARTS)
                .map(|(subject, _)| (subject.as_str(), name)),
        );
    }
    let courses = drawn
        .into_iter()
        .map(|(subject, name)| figure(&escape_html(format!("{subject}: {name}")), trend_chart(all, subject, name)));
    let charts = chart_grid([figure("Data drift (population stability index)", bar_chart(&psi))].into_iter().chain(courses))
        .unwrap_or_default();
    html_tables(drift_tables(newest).into_iter().chain([observations_table(all)])).map(|tables| said + &charts + &tables)
}

/// Plots one metric across observations, together with its threshold.
fn trend_chart(all: &[MonitoringObservation], subject: &str, name: &str) -> Option<String> {
    let names = if subject == LABELED_SUBJECT {
        vec![name.to_owned()]
    } else {
        vec![format!("{subject}.{name}"), format!("{name}[{subject}]")]
    };
    let points = |of: &dyn Fn(&MonitoringObservation) -> Option<f64>| {
        (1..).zip(all).filter_map(|(at, seen)| Some((f64::from(at), of(seen)?))).collect()
    };
    let limit = |seen: &MonitoringObservation| {
        let limit = seen.limits.iter().find(|limit| names.contains(&limit.name))?;
        limit.max.or(limit.min)
    };
    let own = ChartSeries { name: "", points: points(&|seen| seen.figures.get(subject)?.get(name).copied()), faint: false };
    let limit =
        Some(ChartSeries { name: "threshold", points: points(&limit), faint: false }).filter(|line| !line.points.is_empty());
    line_chart(&ChartAxes { x: "observation", y: "", unit_square: false }, &[own].into_iter().chain(limit).collect::<Vec<_>>())
}
