//! A job's result as one page: what came of it, how good the model is and why, and where time went. It loads nothing from
//! elsewhere, and prints.

mod at_work;
mod card;
mod charts;
mod findings;
mod quality;
mod recipe;

use serde_json::Value;

use crate::render::format;
pub use card::card;
use charts::{Axes, Line, bars, lines, number, plain};

/// Columns of a table with more say so.
const MOST_ROWS: usize = 40;

/// The page. Keys read are those of the result object (`-o json`), all optional.
pub fn page(result: &Value) -> String {
    let name = text(result, "name").unwrap_or("job");
    let sections = [
        head(result),
        section("At work", at_work::seen(&result["monitor"], &result["observations"])),
        measures(result),
        section("At past dates", findings::backtests(result)),
        section("Data and split", recipe::data(result)),
        section("Checks of the data", checks(result)),
        section("Feature steps", recipe::steps(result)),
        section("The search", findings::search(result)),
        section("How it decides", findings::decision(result)),
        section("How certain that is", findings::certainty(result)),
        section("How good it is", quality::charts(result)),
        section("What is taken for what", quality::confusion(result)),
        section("For whom it works", findings::groups(result)),
        section("What counts most", features(result)),
        section("What features mean to it", findings::explanation(result)),
        section("Training", training(result)),
        section("Where time went", time(result)),
        section("What deserves a look", warnings(result)),
        section("How it came to be", origin(result)),
    ];
    document(name, sections)
}

fn document(name: &str, sections: impl IntoIterator<Item = Option<String>>) -> String {
    let body: String = sections.into_iter().flatten().collect();
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>{title}</title>\n<style>\n{style}</style></head>\n<body>\n{body}</body></html>\n",
        title = plain(name),
        style = include_str!("page.css"),
    )
}

fn section(title: &str, body: Option<String>) -> Option<String> {
    body.map(|body| format!("<section><h2>{title}</h2>\n{body}</section>\n"))
}

fn text<'a>(value: &'a Value, key: &str) -> Option<&'a str> {
    value.get(key)?.as_str()
}

fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value.get(key).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn numbers(values: &[Value]) -> Vec<f64> {
    values.iter().filter_map(Value::as_f64).collect()
}

fn entries<'a>(value: &'a Value, key: &str) -> Vec<(&'a str, &'a Value)> {
    value.get(key).and_then(Value::as_object).into_iter().flatten().map(|(name, value)| (name.as_str(), value)).collect()
}

/// A chart with its title.
fn figure(title: &str, svg: Option<String>) -> Option<String> {
    svg.map(|svg| format!("<figure><figcaption>{title}</figcaption>{svg}</figure>\n"))
}

fn charts_of(figures: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    let figures: String = figures.into_iter().flatten().collect();
    (!figures.is_empty()).then(|| format!("<div class=\"charts\">{figures}</div>\n"))
}

/// A table; cells of the columns marked so are numbers.
fn table(heads: &[(&str, bool)], rows: &[Vec<String>]) -> Option<String> {
    if rows.is_empty() {
        return None;
    }
    let class = |is_number: bool| if is_number { " class=\"number\"" } else { "" };
    let head: String = heads.iter().map(|(name, is_number)| format!("<th{}>{}</th>", class(*is_number), plain(name))).collect();
    let cells = |row: &Vec<String>| -> String {
        let cells: String =
            row.iter().zip(heads).map(|(cell, (_, is_number))| format!("<td{}>{cell}</td>", class(*is_number))).collect();
        format!("<tr>{cells}</tr>\n")
    };
    let body: String = rows.iter().take(MOST_ROWS).map(cells).collect();
    let more = if rows.len() > MOST_ROWS {
        format!("<p class=\"quiet\">and {} more</p>", rows.len() - MOST_ROWS)
    } else {
        String::new()
    };
    Some(format!("<div class=\"table\"><table><thead><tr>{head}</tr></thead><tbody>\n{body}</tbody></table></div>{more}\n"))
}

fn head(result: &Value) -> Option<String> {
    let name = plain(text(result, "name").unwrap_or("job"));
    let Some(state) = text(result, "state") else { return Some(format!("<header><h1>{name}</h1></header>\n")) };
    let class = if state == "succeeded" { "good" } else { "bad" };
    let rows = result["rows"]["prepared"].as_u64().map_or(String::new(), |rows| format!(" · {} rows", format::count(rows)));
    let seconds: f64 = list(result, "phases").iter().filter_map(|phase| phase["seconds"].as_f64()).sum();
    let error = text(result, "error").map_or(String::new(), |error| format!("<p class=\"bad\">{}</p>", plain(error)));
    Some(format!(
        "<header><h1>{name}</h1><p><span class=\"{class}\">{}</span><span class=\"quiet\">{rows} · {}</span></p>{error}</header>\n",
        plain(state),
        format::seconds(seconds)
    ))
}

/// The measures of the last segment as large numbers, all of them in a table, and the limits.
fn measures(result: &Value) -> Option<String> {
    let metrics = entries(result, "metrics");
    let order = ["train", "validation", "folds", "test"];
    let mut segments: Vec<(&str, &Value)> = metrics;
    segments.sort_by_key(|(name, _)| order.iter().position(|known| known == name).unwrap_or(order.len()));
    let (last, best) = segments.last()?;
    let shown = |value: &Value| value.as_f64().map_or_else(|| "–".to_owned(), number);
    let large: String = best
        .as_object()?
        .iter()
        .take(6)
        .map(|(name, value)| format!("<div><b>{}</b>{}</div>", shown(value), plain(name)))
        .collect();
    let names: Vec<&String> = best.as_object()?.keys().collect();
    let heads: Vec<(&str, bool)> =
        std::iter::once(("measure", false)).chain(segments.iter().map(|(name, _)| (*name, true))).collect();
    let row = |name: &&String| {
        std::iter::once(plain(name)).chain(segments.iter().map(|(_, values)| shown(&values[name.as_str()]))).collect()
    };
    let mut rows: Vec<Vec<String>> = names.iter().map(row).collect();
    let count = |segment: &str| result["rows"][segment].as_u64().map_or_else(|| "–".to_owned(), format::count);
    rows.push(std::iter::once("rows".to_owned()).chain(segments.iter().map(|(name, _)| count(name))).collect());
    let limit = |limit: &Value| {
        let side = |key: &str, word: &str| limit[key].as_f64().map(|x| format!("{word} {}", number(x)));
        let wanted: Vec<String> = [side("min", "at least"), side("max", "at most")].into_iter().flatten().collect();
        vec![plain(text(limit, "name").unwrap_or_default()), shown(&limit["value"]), wanted.join(", "), passed(&limit["passed"])]
    };
    let limits: Vec<Vec<String>> = list(result, "limits").iter().map(limit).collect();
    let limits = table(&[("limit", false), ("is", true), ("must be", false), ("", false)], &limits).unwrap_or_default();
    Some(format!(
        "<p class=\"quiet\">on the {} rows</p><div class=\"numbers\">{large}</div>\n{}{limits}",
        plain(last),
        table(&heads, &rows)?
    ))
}

fn passed(value: &Value) -> String {
    if value.as_bool() == Some(true) { "<span class=\"good\">passed</span>" } else { "<span class=\"bad\">broken</span>" }
        .to_owned()
}

fn checks(result: &Value) -> Option<String> {
    let row = |check: &Value| {
        let rows = |key: &str| check[key].as_u64().map_or_else(String::new, format::count);
        vec![
            plain(text(check, "name").unwrap_or_default()),
            passed(&check["passed"]),
            rows("violations"),
            plain(text(check, "message").unwrap_or_default()),
        ]
    };
    let rows: Vec<Vec<String>> = list(result, "checks").iter().map(row).collect();
    table(&[("check", false), ("", false), ("rows against it", true), ("what it says", false)], &rows)
}

fn features(result: &Value) -> Option<String> {
    let found = result.get("features")?;
    let pair = |pair: &Value| Some((pair.get(0)?.as_str()?.to_owned(), pair.get(1)?.as_f64()?));
    let largest: Vec<(String, f64)> = list(found, "largest").iter().filter_map(pair).collect();
    let title = match text(found, "by") {
        Some("gain") => "How much each feature's splits gained",
        _ => "Largest coefficients, each in the unit of its feature",
    };
    charts_of([figure(title, bars(&largest))])
}

fn training(result: &Value) -> Option<String> {
    let training = result.get("training")?;
    let curve = |key: &str, name: &'static str| Line {
        name,
        points: numbers(list(training, key)).into_iter().enumerate().map(|(step, loss)| (step as f64 + 1.0, loss)).collect(),
        faint: false,
    };
    let axes = Axes { x: "step", y: "loss", unit: false };
    let drawn = lines(&axes, &[curve("loss", "training rows"), curve("validation_loss", "validation rows")]);
    let said = |key: &str, name: &str| {
        training.get(key).filter(|value| !value.is_null() && !value.is_array()).map(|value| vec![name.to_owned(), plain(value)])
    };
    let rows = match training["unit"].as_str() {
        Some(unit) => [said("iterations", unit), said("early_stopping", "early stopping")],
        None => [said("iterations", "steps"), said("converged", "converged")],
    };
    let rows: Vec<Vec<String>> = rows.into_iter().flatten().collect();
    let facts = table(&[("", false), ("", false)], &rows).unwrap_or_default();
    charts_of([figure("Loss by step", drawn)]).map(|charts| charts + &facts)
}

fn time(result: &Value) -> Option<String> {
    let phase = |phase: &Value| Some((text(phase, "name")?.to_owned(), (phase["seconds"].as_f64()? * 1e3).ceil() / 1e3));
    let phases: Vec<(String, f64)> = list(result, "phases").iter().filter_map(phase).collect();
    charts_of([figure("Seconds by phase", bars(&phases))])
}

fn warnings(result: &Value) -> Option<String> {
    let items: String =
        list(result, "warnings").iter().filter_map(Value::as_str).map(|text| format!("<li>{}</li>", plain(text))).collect();
    (!items.is_empty()).then(|| format!("<ul>{items}</ul>\n"))
}

fn origin(result: &Value) -> Option<String> {
    let model = &result["model"];
    let published = text(model, "name").map(|name| format!("{name}@{}", model["version"]));
    let facts = [
        ("job", text(result, "job").map(str::to_owned)),
        ("model", published),
        ("promotion", text(&result["promotion"], "text").map(str::to_owned)),
        ("trigger", text(result, "trigger").map(str::to_owned)),
        ("hash of the model", text(model, "sha256").map(str::to_owned)),
        ("hash of the data", text(result, "data").map(str::to_owned)),
        ("parameters", recipe::parameters(&result["params"])),
    ];
    let row = |(name, value): (&str, Option<String>)| {
        value.map(|value| vec![name.to_owned(), format!("<code>{}</code>", plain(value))])
    };
    let rows: Vec<Vec<String>> = facts.into_iter().filter_map(row).collect();
    table(&[("", false), ("", false)], &rows)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_page_has_a_chart_for_all_that_a_result_says() {
        let scores: Vec<[f64; 3]> = (0..50).map(|i| [1.0 - f64::from(i) / 50.0, f64::from(50 - i), f64::from(i)]).collect();
        let result = json!({
            "name": "fraud <&>", "state": "succeeded", "rows": {"prepared": 1000, "test": 100}, "job": "01J",
            "metrics": {"test": {"auc": 0.91, "f1": null}, "train": {"auc": 0.95, "f1": 0.5}},
            "limits": [{"name": "test.auc", "value": 0.91, "min": 0.8, "max": null, "passed": true}],
            "checks": [{"name": "not_null", "passed": false, "violations": 3, "message": "3 rows"}],
            "curves": {"test": {"scores": scores}}, "features": {"by": "gain", "largest": [["amount", 9.0], ["hour", 3.0]]},
            "training": {"loss": [0.7, 0.5, 0.4], "validation_loss": [0.71, 0.6, 0.55], "iterations": 3},
            "phases": [{"name": "prepare", "seconds": 1.5}, {"name": "train", "seconds": 4.0}], "warnings": ["look <here>"],
            "model": {"name": "fraud", "version": 3, "sha256": "ab"},
        });
        let page = page(&result);
        assert_eq!(page.matches("<svg").count(), 6, "ROC, precision and recall, calibration, features, loss, time");
        for part in ["fraud &lt;&amp;&gt;", "0.910", "look &lt;here&gt;", "fraud@3", "prefers-color-scheme: dark", "@media print"]
        {
            assert!(page.contains(part), "{part}");
        }
        assert!(!page.contains("http://") || page.matches("http://").count() == page.matches("http://www.w3.org").count());
        assert!(super::page(&json!({})).contains("<h1>job</h1>"));
    }

    #[test]
    fn rows_add_up_and_nothing_reads_like_a_program() {
        let page = page(&json!({
            "recipe": {"target": "y"}, "rows": {"prepared": 1000, "train": 600, "test": 277},
            "params": {"data": {"text": "here"}, "leak": {"bool": false}}, "phases": [{"name": "plan", "seconds": 4.2e-4}],
        }));
        for part in ["left out", ">123<", "data: here; leak: false", "0.001"] {
            assert!(page.contains(part), "{part}: {page}");
        }
    }
}
