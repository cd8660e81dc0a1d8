//! Metric names in a job file, with hints for those that are unknown.

use sheaf_learn::metrics;
use sheaf_model_spec::task::PredictionTask;

use crate::EvaluateSpec;
use crate::file::reader::JobFileReader;
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlNode, shorten};

/// Returns the distinct names of the metrics of all tasks.
pub(super) fn all_metrics() -> Vec<&'static str> {
    let mut names: Vec<&str> = Vec::new();
    for metric in metrics::all_metrics() {
        if !names.contains(&metric.name) {
            names.push(metric.name);
        }
    }
    names
}

/// Reads the name of a built-in or custom metric.
pub(super) fn read_metric_name(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    key_path: &str,
    evaluate: &EvaluateSpec,
) -> Option<String> {
    let (name, span) = (reader.name(node, key_path)?, reader.span_of(key_path, node));
    if evaluate.custom_metrics.contains_key(&name) { Some(name) } else { resolve_metric(reader, &name, span, key_path) }
}

/// Resolves a metric name or alias to its canonical name. Records an error if it is unknown.
pub(super) fn resolve_metric(
    reader: &mut JobFileReader<'_>,
    name: &str,
    span: crate::file::SourceSpan,
    key_path: &str,
) -> Option<String> {
    let known_metrics = all_metrics();
    if known_metrics.contains(&name) {
        return Some(name.to_owned());
    }
    let canonical = metrics::canonical_name(name);
    if known_metrics.contains(&canonical) {
        reader.note(span, key_path, format!("`{}` is treated as `{canonical}`", shorten(name)));
        return Some(canonical.to_owned());
    }
    if metrics::UNIMPLEMENTED_METRICS.contains(&name) {
        reader.not_supported_yet(span, key_path, &format!("`{name}`"));
        return None;
    }
    // Strip the arguments from a scikit-learn call such as `f1_score(average="macro")`.
    let function_name = name.split('(').next().unwrap_or(name).trim();
    let canonical = metrics::canonical_name(function_name);
    let variants: Vec<&str> = known_metrics.iter().copied().filter(|candidate| is_variant_of(candidate, function_name)).collect();
    let hint = match metrics::find_negated_metric(function_name) {
        Some(metric) => format!("write `{}`: it is not negated here, so bound it with `max` instead of `min`", metric.name),
        None if known_metrics.contains(&canonical) => metric_name_hint(canonical),
        None if !variants.is_empty() => format!("write one of: {}", variants.join(", ")),
        None => did_you_mean(name, &known_metrics),
    };
    reader.error(span, key_path, format!("unknown metric `{}`", shorten(name))).set_hint(hint);
    None
}

/// Returns whether `candidate` is a variant of `name`. For example, `lift@10` is a variant of `lift` and of `lift@7`,
/// and `gamma_deviance` is a variant of `deviance`.
fn is_variant_of(candidate: &str, name: &str) -> bool {
    let family = name.split('@').next().unwrap_or(name);
    candidate.starts_with(&format!("{family}@")) || candidate.ends_with(&format!("_{family}"))
}

/// Returns the multiclass averages of a binary classification metric.
fn multiclass_averages(metric: &str) -> Vec<&'static str> {
    let multiclass_metrics = metrics::metric_names(PredictionTask::Multiclass);
    if multiclass_metrics.contains(&metric) {
        return Vec::new();
    }
    metrics::suggest_metrics(PredictionTask::Multiclass, metric).into_iter().filter(|name| name.starts_with(metric)).collect()
}

/// Returns a hint that gives the metric's name for binary and for multiclass classification.
fn metric_name_hint(metric: &str) -> String {
    let averages = multiclass_averages(metric);
    match averages.is_empty() {
        true => format!("write `{metric}`"),
        false => format!("write `{metric}` for binary classification, or for multiclass one of: {}", averages.join(", ")),
    }
}
