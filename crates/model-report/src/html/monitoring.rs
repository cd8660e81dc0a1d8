//! The monitoring section of the HTML report: the latest observation, and charts of its metrics over time.
//!
//! An observation is the result of one monitoring run. Its `figures` field (a JSON key that is kept for compatibility)
//! maps each subject to its metrics. A subject is typically a column, or [`LABELED_SUBJECT`] for the metrics that are
//! computed from labeled rows. The `limits` of an observation are the thresholds on those metrics.

use sheaf_job_spec::LABEL_FREE_FAIRNESS_METRICS;
use sheaf_model_registry::observation::{LABELED_SUBJECT, MonitoringObservation};

use super::analysis::html_tables;
use super::charts::{ChartAxes, ChartSeries, bar_chart, escape_html, line_chart};
use super::{chart_grid, figure};
use crate::content::monitoring::{columns_by_drift, describe_threshold, drift_tables, observations_table};

/// Maximum number of columns in the bar chart of the population stability index (PSI).
const MAX_BARS: usize = 15;
/// Maximum number of trend charts for each kind of metric.
const MAX_TREND_CHARTS: usize = 4;

/// Renders the observation `newest` and the list of observations `history`, which may end with it.
pub fn monitoring_section(newest: &MonitoringObservation, history: &[MonitoringObservation]) -> Option<String> {
    let mut messages: String = newest
        .violations()
        .map(|limit| format!("<p class=\"bad\">{}</p>", escape_html(describe_threshold(newest, limit))))
        .collect();
    messages.extend(newest.notes.iter().map(|note| format!("<p class=\"quiet\">{}</p>", escape_html(note))));
    let psi: Vec<(String, f64)> = columns_by_drift(newest)
        .iter()
        .filter_map(|(name, column_metrics)| Some(((*name).clone(), *column_metrics.get("psi")?)))
        .take(MAX_BARS)
        .collect();
    let labeled_metrics = history
        .iter()
        .rev()
        .filter_map(|observation| observation.figures.get(LABELED_SUBJECT))
        .find(|metrics| !metrics.is_empty());
    // Select the (subject, metric) pairs to plot: the most drifted columns, metrics from labeled rows, and fairness
    // metrics.
    let mut trends: Vec<(&str, &str)> = psi.iter().take(MAX_TREND_CHARTS).map(|(name, _)| (name.as_str(), "psi")).collect();
    trends.extend(
        labeled_metrics
            .into_iter()
            .flatten()
            .filter(|(name, _)| *name != "rows")
            .take(MAX_TREND_CHARTS)
            .map(|(name, _)| (LABELED_SUBJECT, name.as_str())),
    );
    for name in LABEL_FREE_FAIRNESS_METRICS.into_iter().chain(["mean_score"]) {
        trends.extend(
            newest
                .figures
                .iter()
                .filter(|(_, column_metrics)| column_metrics.contains_key(name))
                .take(MAX_TREND_CHARTS)
                .map(|(subject, _)| (subject.as_str(), name)),
        );
    }
    let trend_figures = trends
        .into_iter()
        .map(|(subject, name)| figure(&escape_html(format!("{subject}: {name}")), trend_chart(history, subject, name)));
    let charts =
        chart_grid([figure("Data drift (population stability index)", bar_chart(&psi))].into_iter().chain(trend_figures))
            .unwrap_or_default();
    html_tables(drift_tables(newest).into_iter().chain([observations_table(history)])).map(|tables| messages + &charts + &tables)
}

/// Plots one metric across observations, together with its threshold.
fn trend_chart(history: &[MonitoringObservation], subject: &str, name: &str) -> Option<String> {
    // Thresholds are named `metric` for labeled rows, and otherwise `subject.metric` or `metric[subject]`.
    let threshold_names = if subject == LABELED_SUBJECT {
        vec![name.to_owned()]
    } else {
        vec![format!("{subject}.{name}"), format!("{name}[{subject}]")]
    };
    let points = |extract: &dyn Fn(&MonitoringObservation) -> Option<f64>| {
        (1..).zip(history).filter_map(|(number, observation)| Some((f64::from(number), extract(observation)?))).collect()
    };
    let limit = |observation: &MonitoringObservation| {
        let limit = observation.limits.iter().find(|limit| threshold_names.contains(&limit.name))?;
        limit.max.or(limit.min)
    };
    let metric_series = ChartSeries {
        name: "",
        points: points(&|observation| observation.figures.get(subject)?.get(name).copied()),
        faint: false,
    };
    let limit = Some(ChartSeries { name: "limit", points: points(&limit), faint: false }).filter(|line| !line.points.is_empty());
    line_chart(
        &ChartAxes { x: "observation", y: "", unit_square: false },
        &[metric_series].into_iter().chain(limit).collect::<Vec<_>>(),
    )
}
