//! Model monitoring: drift and quality over time, and alerts.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use sheaf_model_registry::job_history::abbreviate;
use sheaf_model_registry::observation::{LABELED_SUBJECT, MonitoringObservation};

use super::QueryParameters;
use super::budget::limit_list;
use crate::backend::RegistryView;
use crate::error::ApiResult;

const MAX_OBSERVATIONS: u64 = 200;

/// Values by series name, with one entry per observation.
type SeriesMap<'a> = BTreeMap<&'a str, Vec<Option<f64>>>;

pub async fn describe(registry: &RegistryView, name: &str, query: &QueryParameters) -> ApiResult<Value> {
    let observations = registry.read_observations(name, MAX_OBSERVATIONS).await?;
    let (metric, search) = (query.metric.as_deref().unwrap_or("psi"), query.search.to_lowercase());
    let (mut drift, mut quality, mut metrics) = (SeriesMap::new(), SeriesMap::new(), BTreeSet::new());
    for (index, observation) in observations.iter().enumerate() {
        for (subject, values) in &observation.figures {
            for (name, value) in values {
                let series = if subject == LABELED_SUBJECT {
                    quality.entry(name.as_str())
                } else {
                    metrics.insert(name.as_str());
                    if name != metric || !subject.to_lowercase().contains(&search) {
                        continue;
                    }
                    drift.entry(subject.as_str())
                };
                series.or_insert_with(|| vec![None; observations.len()])[index] = Some(*value);
            }
        }
    }
    let latest = |values: &[Option<f64>]| values.iter().rev().find_map(|value| *value).unwrap_or(0.0).abs();
    let mut drift = Vec::from_iter(drift);
    drift.sort_by(|a, b| latest(&b.1).total_cmp(&latest(&a.1)));
    let to_series = |(name, values): (&str, Vec<Option<f64>>)| json!({"name": name, "values": values});
    let to_point = |point: &MonitoringObservation| json!({"at": point.at, "model": point.model, "rows": point.rows, "violations": point.standing.len()});
    Ok(json!({
        "observations": observations.iter().map(to_point).collect::<Value>(),
        "metric": metric,
        "metrics": metrics,
        "drift": limit_list(100, drift.into_iter().map(to_series).collect()),
        "quality": limit_list(80, quality.into_iter().map(to_series).collect()),
        "alerts": limit_list(80, list_alerts(&observations)),
    }))
}

/// Returns one alert per period in which a threshold of a version was violated: the active ones, and then the newest.
fn list_alerts(observations: &[MonitoringObservation]) -> Vec<Value> {
    let (mut active, mut alerts) = (BTreeMap::<(&String, &String), Value>::new(), Vec::new());
    for observation in observations {
        let model = &observation.model;
        for (name, since) in &observation.standing {
            let new_alert = || json!({"model": model, "text": name, "since": since, "resolved": null});
            active.entry((model, name)).or_insert_with(new_alert);
        }
        for check in observation.violations() {
            active.entry((model, &check.name)).and_modify(|alert| alert["text"] = json!(abbreviate(&check.to_string(), 300)));
        }
        for name in &observation.cleared {
            if let Some(mut alert) = active.remove(&(model, name)) {
                alert["resolved"] = json!(observation.at);
                alerts.push(alert);
            }
        }
    }
    active.into_values().chain(alerts.into_iter().rev()).collect()
}
