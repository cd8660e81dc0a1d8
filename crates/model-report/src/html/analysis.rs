//! Optional sections of the HTML report: hyperparameter search, backtests, decision threshold, confidence intervals,
//! metrics by slice, permutation feature importance and partial dependence.

use serde_json::Value;
use sheaf_model_registry::job_result::{JobResult, PermutationImportance};

use super::charts::{ChartAxes, ChartSeries, bar_chart, escape_html, line_chart};
use super::{chart_grid, figure, table};
use crate::content::analysis;
use crate::table::{ColumnAlign, TitledTable};

/// Maximum number of bars in the feature importance chart.
const MAX_BARS: usize = 25;
/// Maximum number of classes for which partial dependence is plotted.
const MAX_CLASSES: usize = 3;

/// Renders titled tables as HTML. Returns `None` if all of them are empty.
pub fn html_tables(tables: impl IntoIterator<Item = TitledTable>) -> Option<String> {
    let render_table = |titled_table: TitledTable| {
        let headers: Vec<(&str, bool)> =
            titled_table.columns.iter().map(|(name, align)| (name.as_str(), *align == ColumnAlign::Right)).collect();
        let rows: Vec<Vec<String>> = titled_table.rows.iter().map(|row| row.iter().map(escape_html).collect()).collect();
        Some(format!("<p class=\"quiet\">{}</p>{}", escape_html(&titled_table.title), table(&headers, &rows)?))
    };
    tables.into_iter().filter_map(render_table).reduce(|above, below| above + &below)
}

/// Renders the leaderboard of the hyperparameter search.
pub fn hyperparameter_search(result: &JobResult) -> Option<String> {
    html_tables(analysis::leaderboard(result))
}

pub fn backtests(result: &JobResult) -> Option<String> {
    html_tables(analysis::backtest_table(result))
}

pub fn confidence_intervals(result: &JobResult) -> Option<String> {
    html_tables(analysis::confidence_interval_tables(result))
}

pub fn metrics_by_slice(result: &JobResult) -> Option<String> {
    html_tables(analysis::slice_and_fairness_tables(result))
}

pub fn decision_threshold(result: &JobResult) -> Option<String> {
    render_properties(analysis::decision_properties(result))
}

pub fn prediction_intervals(result: &JobResult) -> Option<String> {
    render_properties(analysis::prediction_interval_properties(result))
}

fn render_properties(properties: Vec<(String, String)>) -> Option<String> {
    let rows: Vec<Vec<String>> = properties.into_iter().map(|(name, description)| vec![name, escape_html(description)]).collect();
    table(&[("", false), ("", false)], &rows)
}

/// Draws the permutation feature importance, and a partial dependence chart for each feature and class.
pub fn explanation_charts(result: &JobResult) -> Option<String> {
    let explanation = result.explanation.as_ref()?;
    let importance_entry = |feature: &PermutationImportance| Some((feature.feature.clone(), feature.mean?));
    let importances: Vec<(String, f64)> = explanation.importance.iter().filter_map(importance_entry).take(MAX_BARS).collect();
    let mut figures =
        vec![figure(&format!("Permutation feature importance ({})", escape_html(&explanation.metric)), bar_chart(&importances))];
    for curve in &explanation.dependence {
        for (class, means) in curve.means.iter().enumerate().take(MAX_CLASSES) {
            let class_suffix =
                explanation.classes.iter().flatten().nth(class).map(|class| format!(" (class {class})")).unwrap_or_default();
            figures.push(figure(
                &escape_html(format!("Partial dependence{class_suffix}: {}", curve.feature)),
                partial_dependence_chart(&curve.values, means),
            ));
        }
    }
    chart_grid(figures)
}

/// Draws the mean prediction per feature value: a bar chart for a categorical feature, and a line chart for a numeric
/// one.
fn partial_dependence_chart(values: &[Value], means: &[Option<f64>]) -> Option<String> {
    if !values.iter().any(Value::is_number) {
        return bar_chart(
            &values.iter().zip(means).filter_map(|(name, mean)| Some((name.as_str()?.to_owned(), (*mean)?))).collect::<Vec<_>>(),
        );
    }
    let points = values.iter().zip(means).filter_map(|(x, y)| x.as_f64().zip(*y)).collect();
    line_chart(
        &ChartAxes { x: "Feature value", y: "Mean prediction", unit_square: false },
        &[ChartSeries { name: "", points, faint: false }],
    )
}
