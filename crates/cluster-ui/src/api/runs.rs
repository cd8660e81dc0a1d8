//! Run summaries: the settings, metrics and learning curve by which jobs and model versions are shown and compared.

use serde_json::{Value, json};
use sheaf_job_spec::Job;
use sheaf_model_registry::job_history::{LossPoint, abbreviate, is_higher_better, thin_curve};
use sheaf_model_registry::job_result::JobResult;
use sheaf_numeric::canonical_json::hash_bytes;

use super::budget::limit_list;

const MAX_SETTING_CHARS: usize = 3_000;

/// Summarizes a run. `curve` is used until the result has one.
pub fn summarize_run(job: &Job, result: &JobResult, mut curve: Vec<LossPoint>) -> Value {
    if let Some(training) = result.training.get().filter(|training| !training.loss.is_empty()) {
        let read = |losses: &[Option<f64>], index: usize| losses.get(index).copied().flatten().map(|loss| loss as f32);
        // Boosting also reports the loss before its first tree.
        let first = u64::from(training.unit.as_deref() != Some("trees"));
        let to_point = |index: usize| (index as u64 + first, read(&training.loss, index), read(&training.validation_loss, index));
        curve = (0..training.loss.len()).map(to_point).collect();
        thin_curve(&mut curve);
    }
    let mut metrics = Vec::new();
    for (split, values) in result.metrics.iter().flatten() {
        for (name, value) in values {
            metrics.push(json!({"split": split, "name": name, "value": value, "higher_is_better": is_higher_better(name)}));
        }
    }
    let mut settings = Vec::new();
    flatten_settings("", &json!(job), &mut settings);
    // The learner's settings come first, so that a long list of feature steps cannot displace them.
    settings.sort_by_key(|(name, _)| !name.starts_with("train."));
    let features = result.features.iter().flat_map(|ranking| &ranking.largest);
    json!({
        "settings": limit_list(25, settings.into_iter().map(|(name, value)| json!({"name": name, "value": value})).collect()),
        "metrics": limit_list(10, metrics),
        "features": limit_list(3, features.map(|(name, value)| json!({"name": name, "value": value})).collect()),
        "warnings": limit_list(5, result.warnings.iter().flatten().map(|text| json!(abbreviate(text, 1_000))).collect()),
        "curve": curve,
        "rows": result.rows.clone().unwrap_or_default(),
        "data_fingerprint": result.data,
    })
}

/// Lists the values of a job under dotted paths, without the empty ones.
fn flatten_settings(path: &str, value: &Value, settings: &mut Vec<(String, String)>) {
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for (key, field) in fields {
                let child = match (path, key.as_str()) {
                    ("", _) => key.clone(),
                    // A job file has hyperparameters directly under `train`, and no type tags on its parameters.
                    ("train", "params") => path.to_owned(),
                    _ if path.starts_with("params.") => path.to_owned(),
                    _ => format!("{path}.{key}"),
                };
                flatten_settings(&child, field, settings);
            }
        }
        Value::Array(items) if items.iter().all(Value::is_object) => {
            items.iter().enumerate().for_each(|(index, item)| flatten_settings(&format!("{path}[{index}]"), item, settings));
        }
        _ => {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let short = abbreviate(&text, MAX_SETTING_CHARS);
            // The digest keeps values different that differ only after the cut.
            let shown = if short == text { text } else { format!("{short} (SHA-256 {:.12})", hash_bytes(text.as_bytes())) };
            settings.push((path.to_owned(), shown));
        }
    }
}
