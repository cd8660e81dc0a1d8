//! Per-class metrics and the confusion matrix, for the terminal summary of a job and for `sheaf models show`.
//!
//! Both show one data split: test if it was evaluated, otherwise validation, otherwise train. `-o json` has every
//! split.
//!
//! The data comes from the optional `classes` and `confusion` fields of the job result, which are keyed by data split.

use sheaf_learn::metrics::ClassMetrics;
use sheaf_model_registry::job_result::{JobResult, PerSplit};
use sheaf_model_report::content::json_access::format_optional;
use sheaf_model_report::format;
use sheaf_model_report::table::ColumnAlign;

use super::{OutputStyle, tables};

/// Data splits in order of preference.
const PREFERRED_SPLITS: [&str; 3] = ["test", "validation", "train"];
/// Maximum number of classes in the table of per-class metrics.
const MAX_CLASSES: usize = 30;
/// Maximum number of misclassifications that are listed when the confusion matrix is too wide.
const MAX_MISCLASSIFICATIONS: usize = 10;
/// Widths to which the column headers of the matrix are truncated, tried in order until the matrix fits.
const HEADER_WIDTHS: [usize; 4] = [14, 10, 6, 3];

/// Returns the name and value of the most preferred data split.
fn preferred_split<T>(by_split: &PerSplit<T>) -> Option<(&'static str, &T)> {
    PREFERRED_SPLITS.into_iter().find_map(|split| Some((split, by_split.get(split)?)))
}

/// Renders precision, recall, F1 and support per class. If there are too many classes, shows those with the lowest F1.
pub(super) fn per_class_metrics(result: &JobResult, style: &OutputStyle) -> Option<String> {
    let (split, classes) = preferred_split(&result.classes)?;
    let mut classes: Vec<&ClassMetrics> = classes.iter().collect();
    let class_count = classes.len();
    if class_count > MAX_CLASSES {
        // Classes without rows have no F1 score, so they sort last.
        let f1 = |class: &ClassMetrics| class.f1.unwrap_or(f64::INFINITY);
        classes.sort_by(|a, b| f1(a).total_cmp(&f1(b)));
        classes.truncate(MAX_CLASSES);
    }
    let row = |class: &&ClassMetrics| {
        let mut cells = vec![class.class.clone()];
        cells.extend([class.precision, class.recall, class.f1].map(format_optional));
        cells.push(format_weighted_count(class.support));
        cells
    };
    let rows: Vec<Vec<String>> = classes.iter().map(row).collect();
    if rows.is_empty() {
        return None;
    }
    let heading = format!("per-class metrics ({split})");
    let columns = [
        ("class", ColumnAlign::Left),
        ("precision", ColumnAlign::Right),
        ("recall", ColumnAlign::Right),
        ("f1", ColumnAlign::Right),
        ("support", ColumnAlign::Right),
    ];
    let mut out = format!("{}\n{}", style.bold(&heading), tables::table(style, &columns, &rows));
    if class_count > MAX_CLASSES {
        out += &format!("  lowest F1: {MAX_CLASSES} of {} classes; use -o json to see all\n", format::count(class_count as u64));
    }
    Some(out)
}

/// Renders the confusion matrix, or the most frequent misclassifications if the matrix is too wide.
pub(super) fn confusion_matrix(result: &JobResult, style: &OutputStyle) -> Option<String> {
    let (split, confusion) = preferred_split(result.confusion.as_ref()?)?;
    let names: Vec<&str> = confusion.classes.iter().map(String::as_str).collect();
    let counts = &confusion.counts;
    // The matrix must be square, with one row and one column per class.
    if names.is_empty() || counts.len() != names.len() || counts.iter().any(|line| line.len() != names.len()) {
        return None;
    }
    let matrix = HEADER_WIDTHS.into_iter().find_map(|header_width| render_matrix(&names, counts, header_width, style));
    let (caption, body) = match matrix {
        Some(matrix) => ("rows: true class, columns: predicted", matrix),
        None => ("most frequent misclassifications", top_misclassifications(&names, counts, style)?),
    };
    Some(format!("{}\n  {caption}\n{body}", style.bold(&format!("confusion matrix ({split})"))))
}

/// Renders the matrix with its column headers truncated to `header_width` characters. Returns `None` if it is too wide.
fn render_matrix(names: &[&str], counts: &[Vec<f64>], header_width: usize, style: &OutputStyle) -> Option<String> {
    let zero_symbol = if style.plain { "." } else { "·" };
    let cell = |count: &f64| if *count == 0.0 { zero_symbol.to_owned() } else { format_weighted_count(*count) };
    let headers: Vec<String> = names.iter().map(|name| truncate(name, header_width, style)).collect();
    let mut columns = vec![("", ColumnAlign::NoWrap)];
    columns.extend(headers.iter().map(|name| (name.as_str(), ColumnAlign::Right)));
    let row = |(name, class_counts): (&&str, &Vec<f64>)| {
        std::iter::once(truncate(name, header_width.max(10), style)).chain(class_counts.iter().map(cell)).collect::<Vec<String>>()
    };
    let rows: Vec<Vec<String>> = names.iter().zip(counts).map(row).collect();
    let char_count = |text: &str| text.chars().count();
    let width = |(column, (name, _)): (usize, &(&str, ColumnAlign))| {
        let widest = rows.iter().map(|row| char_count(&row[column])).max().unwrap_or(0);
        // Each cell is padded with one space on each side.
        widest.max(char_count(name)) + 2
    };
    // Columns are separated by one more space.
    let total_width = columns.iter().enumerate().map(width).sum::<usize>() + columns.len() - 1;
    (total_width <= style.width).then(|| tables::table(style, &columns, &rows))
}

/// Renders the off-diagonal cells with the largest counts.
fn top_misclassifications(names: &[&str], counts: &[Vec<f64>], style: &OutputStyle) -> Option<String> {
    // Each entry holds the true class, the predicted class and the count.
    let mut errors: Vec<(usize, usize, f64)> = Vec::new();
    for (true_class, class_counts) in counts.iter().enumerate() {
        errors.extend(
            class_counts
                .iter()
                .enumerate()
                .filter(|(predicted_class, count)| true_class != *predicted_class && **count > 0.0)
                .map(|(predicted_class, count)| (true_class, predicted_class, *count)),
        );
    }
    if errors.is_empty() {
        return None;
    }
    errors.sort_by(|a, b| b.2.total_cmp(&a.2));
    let row = |(true_class, predicted_class, count): &(usize, usize, f64)| {
        vec![names[*true_class].to_owned(), names[*predicted_class].to_owned(), format_weighted_count(*count)]
    };
    let rows: Vec<Vec<String>> = errors.iter().take(MAX_MISCLASSIFICATIONS).map(row).collect();
    Some(tables::table(
        style,
        &[("true", ColumnAlign::Left), ("predicted", ColumnAlign::Left), ("rows", ColumnAlign::Right)],
        &rows,
    ))
}

/// Formats a row count, which may be fractional if the rows are weighted.
fn format_weighted_count(weight: f64) -> String {
    if weight.fract() == 0.0 && weight.abs() < 1e15 { format::count(weight as u64) } else { format::number(weight) }
}

/// Truncates `name` to `width` characters, including an ellipsis.
fn truncate(name: &str, width: usize, style: &OutputStyle) -> String {
    if name.chars().count() <= width {
        return name.to_owned();
    }
    let ellipsis = if style.plain { "." } else { "…" };
    name.chars().take(width.saturating_sub(1)).chain(ellipsis.chars()).collect()
}

/// Returns the first ten class names as a comma-separated list, or `None` if the result has no per-class metrics.
pub(super) fn class_names(result: &JobResult) -> Option<String> {
    let (_, classes) = preferred_split(&result.classes)?;
    let names: Vec<&str> = classes.iter().map(|class| class.class.as_str()).collect();
    let listed_names = names.iter().take(10).copied().collect::<Vec<_>>().join(", ");
    Some(if names.len() > 10 { format!("{listed_names} and {} more", names.len() - 10) } else { listed_names })
}

#[cfg(test)]
mod tests {
    use crate::render::parse_result;
    use serde_json::{Value, json};

    use super::*;

    fn result() -> JobResult {
        let class = |name: &str, values: [Option<f64>; 3], support: f64| json!({"class": name, "precision": values[0], "recall": values[1], "f1": values[2], "support": support});
        parse_result(json!({
            "classes": {"train": [], "test": [
                class("cat", [Some(0.9), Some(0.75), Some(0.81818)], 12.0),
                class("hippopotamus amphibius", [None, Some(0.0), Some(0.0)], 1_234.5),
                class("yak", [None, None, None], 0.0)
            ]},
            "confusion": {"train": {"classes": [], "counts": []}, "test": {
                "classes": ["cat", "hippopotamus amphibius", "yak"],
                "counts": [[9, 0, 3], [1234.5, 0, 0], [0, 0, 0]]
            }}
        }))
    }

    fn assert_matches_golden(text: Option<String>, golden_file: &str) {
        let text = text.unwrap_or_default();
        crate::golden::assert_golden(&text, golden_file);
    }

    #[test]
    fn renders_per_class_metrics_and_confusion_matrix() {
        assert_matches_golden(per_class_metrics(&result(), &OutputStyle::plain(60)), "render/classes/measures.txt");
        assert_matches_golden(confusion_matrix(&result(), &OutputStyle::plain(60)), "render/classes/confusion_60.txt");
        assert_matches_golden(confusion_matrix(&result(), &OutputStyle::terminal(40)), "render/classes/confusion_40.txt");
        assert_eq!(class_names(&result()).as_deref(), Some("cat, hippopotamus amphibius, yak"));
    }

    #[test]
    fn wide_matrix_falls_back_to_top_misclassifications() {
        let counts: Vec<Vec<u32>> =
            (0..40).map(|i| (0..40).map(|j| if i == j { 50 } else { (i * 7 + j * 3) % 31 }).collect()).collect();
        let names: Vec<String> = (0..40).map(|i| format!("class {i}")).collect();
        let classes: Vec<Value> =
            (0..40).map(|i| json!({"class": names[i], "f1": 1.0 - i as f64 / 100.0, "support": 9})).collect();
        let wide =
            parse_result(json!({"confusion": {"test": {"classes": names, "counts": counts}}, "classes": {"test": classes}}));
        for style in [OutputStyle::plain(80), OutputStyle::terminal(40)] {
            let text = confusion_matrix(&wide, &style).unwrap_or_default();
            assert!(
                text.starts_with("confusion matrix (test)\n  most frequent misclassifications\n") && text.lines().count() == 14,
                "{text}"
            );
            assert!(text.lines().skip(1).all(|line| line.chars().count() <= style.width), "{text}");
            assert!(!text.contains("50"), "correct predictions must not be listed: {text}");
        }
        let text = per_class_metrics(&wide, &OutputStyle::plain(80)).unwrap_or_default();
        assert!(text.contains("class 39") && !text.contains("class 9 "), "{text}");
        assert!(text.ends_with("  lowest F1: 30 of 40 classes; use -o json to see all\n"), "{text}");
    }

    #[test]
    fn missing_or_malformed_input_renders_nothing() {
        for result_without_matrix in
            [json!({}), json!({"confusion": {"test": {"classes": ["a"], "counts": [[1, 2]]}}})].map(parse_result)
        {
            assert_eq!(
                (
                    per_class_metrics(&result_without_matrix, &OutputStyle::plain(80)),
                    confusion_matrix(&result_without_matrix, &OutputStyle::plain(80))
                ),
                (None, None)
            );
        }
    }
}
