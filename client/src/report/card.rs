//! The HTML model card: a model's details, inputs, evaluation, monitoring history and lineage.

use serde_json::Value;
use sheaf_records::job_result::JobResult;
use sheaf_records::observation::Observation;

use super::charts::{number, plain};
use super::{at_work, checks, document, features, findings, measures, quality, section, table, warnings};
use crate::render::at_work::changes;
use crate::render::{format, models};

/// Renders the model card for a manifest as returned by `sheaf models show`, extended with `inputs` and `observations`.
pub fn card(model: &str, manifest: &Value, result: &JobResult, observations: &[Observation]) -> String {
    let job = &manifest["job"];
    let aliases = list(manifest, "aliases").iter().filter_map(Value::as_str);
    let words: Vec<&str> = aliases.chain(text(manifest, "algorithm")).chain(text(manifest, "created")).collect();
    let what = [
        ("target", &job["columns"]["target"]),
        ("parameters", &manifest["parameters"]),
        ("prepare", &job["prepare"]),
        ("sha256", &manifest["sha256"]),
    ];
    let what = what.into_iter().filter(|(_, value)| !value.is_null());
    let sections = [
        Some(format!("<header><h1>{}</h1><p class=\"quiet\">{}</p></header>\n", plain(model), plain(words.join(" · ")))),
        measures(result),
        section(
            "Model details",
            facts(what.map(|(name, value)| (name.to_owned(), value.as_str().map_or_else(|| value.to_string(), str::to_owned)))),
        ),
        section("Inputs and training data", inputs(manifest)),
        section("Calibration and decision threshold", findings::decision(result)),
        section("Confidence intervals", findings::certainty(result)),
        section("Evaluation plots", quality::charts(result)),
        section("Metrics by slice", findings::groups(result)),
        section("Feature importance", features(result)),
        section("Data quality checks", checks(result)),
        section("Warnings", warnings(result)),
        section("Monitoring", observations.last().and_then(|newest| at_work::seen(newest, observations))),
        section("Promotion history", findings::sheets([changes(&manifest["history"])])),
        section("Lineage", facts(models::origin(manifest, result))),
    ];
    document(model, sections)
}

fn text<'a>(value: &'a Value, key: &str) -> Option<&'a str> {
    value.get(key)?.as_str()
}

fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value.get(key).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn facts(facts: impl IntoIterator<Item = (String, String)>) -> Option<String> {
    let rows: Vec<Vec<String>> =
        facts.into_iter().map(|(name, value)| vec![plain(name), format!("<code>{}</code>", plain(value))]).collect();
    table(&[("", false), ("", false)], &rows)
}

fn inputs(manifest: &Value) -> Option<String> {
    let row = |input: &Value| {
        let [name, kind] = [0, 1].map(|at| input[at].as_str().unwrap_or_default());
        let column = list(&manifest["profile"], "columns").iter().find(|column| column["name"] == name).unwrap_or(&Value::Null);
        let missing =
            column["missing"].as_f64().zip(column["rows"].as_f64()).map(|(missing, rows)| format::percent(missing / rows));
        let end = |key: &str| {
            column["numbers"][key].as_f64().map(|x| match kind {
                "timestamp" => sheaf_records::written_time(x as i64),
                "date" => format!("{:.10}", sheaf_records::written_time((x * 86_400e9) as i64)),
                _ => number(x),
            })
        };
        let frequent = || list(column, "top").iter().filter_map(|top| text(top, "value")).take(5).collect::<Vec<_>>().join(", ");
        let values = end("min").zip(end("max")).map_or_else(frequent, |(min, max)| format!("{min} to {max}"));
        vec![plain(name), plain(kind), missing.unwrap_or_default(), plain(values)]
    };
    table(
        &[("column", false), ("type", false), ("missing", true), ("range or top values", false)],
        &list(manifest, "inputs").iter().map(row).collect::<Vec<_>>(),
    )
}
