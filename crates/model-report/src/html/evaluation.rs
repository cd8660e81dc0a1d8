//! Model evaluation plots for the HTML report.
//!
//! Binary classifiers get ROC, precision-recall and calibration curves. Regressors get a plot of actual against
//! predicted values and a histogram of residuals. Multiclass models get a confusion matrix.

use sheaf_model_registry::job_result::JobResult;

use super::charts::{ChartAxes, ChartSeries, escape_html, histogram, line_chart, scatter_plot};
use super::{chart_grid, figure};
use crate::format;

/// Target number of bins in the calibration curve.
const CALIBRATION_BINS: f64 = 12.0;

/// Renders the plots for which the result has data.
pub fn evaluation_plots(result: &JobResult) -> Option<String> {
    let (split, curve) = result.curves.first_key_value()?;
    let plots = if curve.scores.is_empty() { regression_plots(&curve.rows) } else { classification_plots(&curve.scores) };
    plots.map(|charts| format!("<p class=\"quiet\">Data split: {}</p>{charts}", escape_html(split)))
}

/// Draws the ROC, precision-recall and calibration curves from `[score, positive weight, negative weight]` entries in
/// descending order of score.
fn classification_plots(scores: &[[f64; 3]]) -> Option<String> {
    // Sum the weights of the positive and the negative rows.
    let (positive, negative) = scores.iter().fold((0.0, 0.0), |(p, n), [_, positive, negative]| (p + positive, n + negative));
    let (mut true_positives, mut false_positives) = (0.0, 0.0);
    let (mut roc, mut precision_recall) = (vec![(0.0, 0.0)], Vec::new());
    for [_, positive_weight, negative_weight] in scores {
        true_positives += positive_weight;
        false_positives += negative_weight;
        roc.push((false_positives / negative, true_positives / positive));
        precision_recall.push((true_positives / positive, true_positives / (true_positives + false_positives)));
    }
    let line = |points| ChartSeries { name: "", points, faint: false };
    let reference_line = |points: [(f64, f64); 2]| ChartSeries { name: "", points: points.to_vec(), faint: true };
    let base_rate = positive / (positive + negative);
    let roc_axes = ChartAxes { x: "False positive rate", y: "True positive rate", unit_square: true };
    let precision_axes = ChartAxes { x: "Recall", y: "Precision", unit_square: true };
    let calibration_axes = ChartAxes { x: "Mean predicted probability", y: "Fraction of positives", unit_square: false };
    chart_grid([
        figure("ROC curve", line_chart(&roc_axes, &[line(roc), reference_line([(0.0, 0.0), (1.0, 1.0)])])),
        figure(
            "Precision-recall curve",
            line_chart(&precision_axes, &[line(precision_recall), reference_line([(0.0, base_rate), (1.0, base_rate)])]),
        ),
        figure("Calibration curve", scatter_plot(&calibration_axes, &calibration_curve(scores, positive + negative))),
    ])
}

/// Returns the mean prediction and the fraction of positives in bins of roughly equal weight.
fn calibration_curve(scores: &[[f64; 3]], total_weight: f64) -> Vec<(f64, f64)> {
    // The current bin accumulates the weighted score, the positive weight and the total weight.
    let (mut out, mut bin) = (Vec::new(), [0.0; 3]);
    for (index, [score, positive, negative]) in scores.iter().enumerate() {
        let weight = positive + negative;
        bin = [bin[0] + score * weight, bin[1] + positive, bin[2] + weight];
        if bin[2] >= total_weight / CALIBRATION_BINS || index + 1 == scores.len() {
            out.push((bin[0] / bin[2], bin[1] / bin[2]));
            bin = [0.0; 3];
        }
    }
    out
}

/// Draws the actual against the predicted values, and a histogram of the residuals, from `[predicted, actual]` pairs.
fn regression_plots(rows: &[[f64; 2]]) -> Option<String> {
    let points: Vec<(f64, f64)> = rows.iter().map(|[predicted, actual]| (*predicted, *actual)).collect();
    let residuals: Vec<f64> = rows.iter().map(|[predicted, actual]| actual - predicted).collect();
    let axes = ChartAxes { x: "Predicted value", y: "Actual value", unit_square: false };
    chart_grid([
        figure("Actual vs. predicted values", scatter_plot(&axes, &points)),
        figure(
            "Residuals (actual minus predicted)",
            histogram(&ChartAxes { x: "Residual", y: "Count (sampled rows)", unit_square: false }, &residuals),
        ),
    ])
}

/// Renders the confusion matrix of the test split, or else of the validation or train split.
///
/// Each cell is shaded by its share of the true class.
pub fn confusion_matrix(result: &JobResult) -> Option<String> {
    let by_split = result.confusion.as_ref()?;
    let lookup = |split: &str| by_split.get_key_value(split);
    let (split, confusion) = ["test", "validation", "train"].into_iter().find_map(lookup)?;
    let (classes, counts) = (&confusion.classes, &confusion.counts);
    if classes.is_empty() || counts.len() != classes.len() {
        return None;
    }
    let headers: String = classes.iter().map(|class| format!("<th class=\"number\">{}</th>", escape_html(class))).collect();
    let row = |(class, row): (&String, &Vec<f64>)| {
        let total: f64 = row.iter().sum();
        let cell = |count: &f64| {
            // Cap the opacity at 70%.
            let opacity_percent = if total > 0.0 { 70.0 * count / total } else { 0.0 };
            format!(
                "<td class=\"cell\" style=\"background:color-mix(in srgb, var(--first) {opacity_percent:.0}%, transparent)\">{}</td>",
                format::count(*count as u64)
            )
        };
        format!("<tr><th>{}</th>{}</tr>", escape_html(class), row.iter().map(cell).collect::<String>())
    };
    let body: String = classes.iter().zip(counts).map(row).collect();
    Some(format!(
        "<p class=\"quiet\">Data split: {split}</p><div class=\"table\"><table><thead><tr><th>true \\ \
         predicted</th>{headers}</tr></thead><tbody>{body}</tbody></table></div>\n"
    ))
}
