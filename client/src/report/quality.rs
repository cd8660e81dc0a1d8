//! How good a model is, in pictures: of probabilities ROC, precision and recall, and calibration; of numbers what was predicted
//! beside what was right; of many classes what is taken for what.

use sheaf_records::job_result::JobResult;

use super::charts::{Axes, Line, histogram, lines, plain, points};
use super::{charts_of, figure};
use crate::render::format;

/// Groups of rows of a calibration curve.
const GROUPS: f64 = 12.0;

/// The charts that a result has data for.
pub fn charts(result: &JobResult) -> Option<String> {
    let (segment, curve) = result.curves.first_key_value()?;
    let drawn = if curve.scores.is_empty() { of_numbers(&curve.rows) } else { of_probabilities(&curve.scores) };
    drawn.map(|charts| format!("<p class=\"quiet\">on the {} rows</p>{charts}", plain(segment)))
}

fn of_probabilities(scores: &[[f64; 3]]) -> Option<String> {
    let (positive, negative) = scores.iter().fold((0.0, 0.0), |(p, n), [_, positive, negative]| (p + positive, n + negative));
    let (mut hits, mut alarms) = (0.0, 0.0);
    let (mut roc, mut precision) = (vec![(0.0, 0.0)], Vec::new());
    for [_, own, others] in scores {
        hits += own;
        alarms += others;
        roc.push((alarms / negative, hits / positive));
        precision.push((hits / positive, hits / (hits + alarms)));
    }
    let line = |points| Line { name: "", points, faint: false };
    let faint = |points: [(f64, f64); 2]| Line { name: "", points: points.to_vec(), faint: true };
    let base = positive / (positive + negative);
    let roc_axes =
        Axes { x: "share of the negative rows that are alarms", y: "share of the positive rows that are found", unit: true };
    let precision_axes = Axes {
        x: "share of the positive rows that are found (recall)",
        y: "share of the alarms that are right (precision)",
        unit: true,
    };
    let calibration_axes = Axes { x: "mean prediction", y: "share of positive rows", unit: false };
    charts_of([
        figure("ROC", lines(&roc_axes, &[line(roc), faint([(0.0, 0.0), (1.0, 1.0)])])),
        figure("Precision and recall", lines(&precision_axes, &[line(precision), faint([(0.0, base), (1.0, base)])])),
        figure("Calibration", points(&calibration_axes, &calibration(scores, positive + negative))),
    ])
}

/// Mean prediction and share of positive rows of groups of equal weight.
fn calibration(scores: &[[f64; 3]], total: f64) -> Vec<(f64, f64)> {
    let (mut out, mut open) = (Vec::new(), [0.0; 3]);
    for (at, [score, positive, negative]) in scores.iter().enumerate() {
        let weight = positive + negative;
        open = [open[0] + score * weight, open[1] + positive, open[2] + weight];
        if open[2] >= total / GROUPS || at + 1 == scores.len() {
            out.push((open[0] / open[2], open[1] / open[2]));
            open = [0.0; 3];
        }
    }
    out
}

fn of_numbers(rows: &[[f64; 2]]) -> Option<String> {
    let both: Vec<(f64, f64)> = rows.iter().map(|[predicted, right]| (*predicted, *right)).collect();
    let errors: Vec<f64> = rows.iter().map(|[predicted, right]| right - predicted).collect();
    let axes = Axes { x: "predicted", y: "right", unit: false };
    charts_of([
        figure("What was predicted, and what was right", points(&axes, &both)),
        figure("Errors (right less predicted)", histogram(&Axes { x: "error", y: "rows of those drawn", unit: false }, &errors)),
    ])
}

/// The confusion matrix of the last segment; the darker a cell, the more rows of its class.
pub fn confusion(result: &JobResult) -> Option<String> {
    let all = result.confusion.as_ref()?;
    let of = |segment: &str| all.get_key_value(segment);
    let (segment, confusion) = ["test", "validation", "train"].into_iter().find_map(of)?;
    let (classes, counts) = (&confusion.classes, &confusion.counts);
    if classes.is_empty() || counts.len() != classes.len() {
        return None;
    }
    let heads: String = classes.iter().map(|class| format!("<th class=\"number\">{}</th>", plain(class))).collect();
    let row = |(class, row): (&String, &Vec<f64>)| {
        let total: f64 = row.iter().sum();
        let cell = |count: &f64| {
            let share = if total > 0.0 { 70.0 * count / total } else { 0.0 };
            format!(
                "<td class=\"cell\" style=\"background:color-mix(in srgb, var(--first) {share:.0}%, transparent)\">{}</td>",
                format::count(*count as u64)
            )
        };
        format!("<tr><th>{}</th>{}</tr>", plain(class), row.iter().map(cell).collect::<String>())
    };
    let body: String = classes.iter().zip(counts).map(row).collect();
    Some(format!(
        "<p class=\"quiet\">on the {segment} rows</p><div class=\"table\"><table><thead><tr><th>right \\ predicted</th>{heads}</tr></thead><tbody>{body}</tbody></table></div>\n"
    ))
}
