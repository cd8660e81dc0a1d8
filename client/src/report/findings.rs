//! Optional sections of the HTML report: hyperparameter search, backtests, decision threshold, confidence intervals,
//! metrics by slice, permutation feature importance and partial dependence.

use serde_json::Value;
use sheaf_records::job_result::{JobResult, PermutationImportance};

use super::charts::{Axes, Line, bars, lines, plain};
use super::{charts_of, figure, table};
use crate::render::Align;
use crate::render::findings::{self, Sheet};

/// Maximum number of bars in the feature importance chart.
const MOST_BARS: usize = 25;
/// Maximum number of classes for which partial dependence is plotted.
const MOST_CLASSES: usize = 3;

/// Renders titled tables as HTML. Returns `None` if all of them are empty.
pub fn sheets(sheets: impl IntoIterator<Item = Sheet>) -> Option<String> {
    let one = |sheet: Sheet| {
        let heads: Vec<(&str, bool)> = sheet.heads.iter().map(|(name, align)| (name.as_str(), *align == Align::Right)).collect();
        let rows: Vec<Vec<String>> = sheet.rows.iter().map(|row| row.iter().map(plain).collect()).collect();
        Some(format!("<p class=\"quiet\">{}</p>{}", plain(&sheet.title), table(&heads, &rows)?))
    };
    sheets.into_iter().filter_map(one).reduce(|above, below| above + &below)
}

pub fn search(result: &JobResult) -> Option<String> {
    sheets(findings::leaderboard(result))
}

pub fn backtests(result: &JobResult) -> Option<String> {
    sheets(findings::backtests(result))
}

pub fn certainty(result: &JobResult) -> Option<String> {
    sheets(findings::certainty(result))
}

pub fn groups(result: &JobResult) -> Option<String> {
    sheets(findings::groups(result))
}

pub fn decision(result: &JobResult) -> Option<String> {
    let rows: Vec<Vec<String>> = findings::decision(result).into_iter().map(|(name, said)| vec![name, plain(said)]).collect();
    table(&[("", false), ("", false)], &rows)
}

pub fn explanation(result: &JobResult) -> Option<String> {
    let found = result.explanation.as_ref()?;
    let loss = |feature: &PermutationImportance| Some((feature.feature.clone(), feature.mean?));
    let losses: Vec<(String, f64)> = found.importance.iter().filter_map(loss).take(MOST_BARS).collect();
    let mut figures = vec![figure(&format!("Permutation feature importance ({})", plain(&found.metric)), bars(&losses))];
    for curve in &found.dependence {
        for (class, means) in curve.means.iter().enumerate().take(MOST_CLASSES) {
            let of = found.classes.iter().flatten().nth(class).map(|class| format!(" (class {class})")).unwrap_or_default();
            figures.push(figure(&plain(format!("Partial dependence{of}: {}", curve.feature)), dependence(&curve.values, means)));
        }
    }
    charts_of(figures)
}

fn dependence(values: &[Value], means: &[Option<f64>]) -> Option<String> {
    if !values.iter().any(Value::is_number) {
        return bars(
            &values.iter().zip(means).filter_map(|(name, mean)| Some((name.as_str()?.to_owned(), (*mean)?))).collect::<Vec<_>>(),
        );
    }
    let points = values.iter().zip(means).filter_map(|(x, y)| x.as_f64().zip(*y)).collect();
    lines(
        &Axes { x: "Feature value", y: "Mean prediction", unit: false },
        &[Line { name: "", points, faint: false }],
    )
}
