//! The forecast section of the HTML report: the error at each step of the horizon, and sample series.

use sheaf_job_spec::forecast::STEP_COLUMN;
use sheaf_model_registry::job_result::{JobResult, SampleSeries, SliceMetrics};

use super::charts::{ChartAxes, ChartSeries, escape_html, line_chart};
use super::{chart_grid, figure};

pub fn forecast_charts(result: &JobResult) -> Option<String> {
    let forecast = result.forecast.as_ref()?;
    let title = escape_html(format!("Error by step (period: {})", forecast.frequency));
    let samples =
        forecast.samples.iter().map(|series| figure(&escape_html(format!("Series {}", series.name)), series_chart(series)));
    chart_grid(std::iter::once(figure(&title, error_chart(result))).chain(samples))
}

fn error_chart(result: &JobResult) -> Option<String> {
    let steps = ["test", "validation"].into_iter().find_map(|split| result.slices.as_ref()?.get(split)?.get(STEP_COLUMN))?;
    let lines = [("Forecast", "mase"), ("Seasonal naive", "naive_mase")].map(|(name, metric)| {
        let to_point = |step: &SliceMetrics| step.values.first()?.as_ref()?.parse::<f64>().ok().zip(*step.metrics.get(metric)?);
        let mut points: Vec<(f64, f64)> = steps.iter().filter_map(to_point).collect();
        points.sort_by(|a, b| a.0.total_cmp(&b.0));
        ChartSeries { name, points, faint: false }
    });
    line_chart(&ChartAxes { x: "Periods after the origin", y: "MASE", unit_square: false }, &lines)
}

fn series_chart(series: &SampleSeries) -> Option<String> {
    let lines = [
        ChartSeries { name: "Forecast", points: series.forecast.clone(), faint: false },
        ChartSeries { name: "Seasonal naive", points: series.naive.clone(), faint: true },
        ChartSeries { name: "Actual", points: series.actual.clone(), faint: false },
    ];
    line_chart(&ChartAxes { x: "Periods after the origin", y: "Value", unit_square: false }, &lines)
}
