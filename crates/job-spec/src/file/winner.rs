//! Rewrites a job file so that it trains the winner of its search, without searching.

use serde_json::{Value, json};
use sheaf_errors::JobError;
use sheaf_learn::search::SearchCandidate;

use super::overrides::{parse_value, set_at_path};
use super::yaml::{self, YamlNode, YamlScalarStyle, YamlValue};
use crate::Job;

/// Quotes a string unless it is a simple word.
fn format_text(text: &str) -> String {
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_./".contains(c));
    if is_word && matches!(yaml::resolve_scalar(text), yaml::YamlScalar::Text(_)) {
        text.to_owned()
    } else {
        json!(text).to_string()
    }
}

/// Formats a node as YAML on one line.
pub(super) fn format_flow(node: &YamlNode) -> String {
    match &node.value {
        _ if node.is_null() => "null".to_owned(),
        YamlValue::Scalar { text, style: YamlScalarStyle::Plain } if !text.contains([',', '[', ']', '{', '}', '\n']) => {
            text.clone()
        }
        YamlValue::Scalar { text, .. } => format_text(text),
        YamlValue::List(items) => format!("[{}]", items.iter().map(format_flow).collect::<Vec<_>>().join(", ")),
        YamlValue::Map(entries) => {
            let pairs: Vec<_> =
                entries.iter().map(|entry| format!("{}: {}", format_text(&entry.key), format_flow(&entry.value))).collect();
            format!("{{{}}}", pairs.join(", "))
        }
    }
}

/// Formats a node that follows a key or a dash. Long collections get one line per element.
fn format_block(node: &YamlNode, indent: &str) -> String {
    let (flow, deeper) = (format_flow(node), format!("{indent}  "));
    match &node.value {
        YamlValue::Scalar { text, style: YamlScalarStyle::Block } if text.strip_suffix('\n') == Some(text.trim()) => {
            text.lines().fold(" |".to_owned(), |block, line| format!("{block}\n{indent}{line}"))
        }
        YamlValue::List(items) if flow.len() > 90 => {
            items.iter().map(|item| format!("\n{indent}- {}", format_block(item, &deeper).trim_start())).collect()
        }
        YamlValue::Map(entries) if flow.len() > 90 => entries
            .iter()
            .map(|entry| format!("\n{indent}{}:{}", format_text(&entry.key), format_block(&entry.value, &deeper)))
            .collect(),
        _ => format!(" {flow}"),
    }
}

/// Returns the job file `text`, with its search replaced by the given candidates of `job`. Several candidates are stacked.
///
/// # Errors
/// Fails if the text is not the job's file, or if the candidates differ in the settings of the job's feature steps.
pub fn render_winner(text: &str, job: &Job, winners: &[SearchCandidate]) -> Result<String, JobError> {
    let root = yaml::parse(text, &mut Vec::new()).filter(|root| root.entry("train").is_some());
    let mut root =
        root.ok_or_else(|| JobError::at("", "the file has no `train` section").hint("name the job file that trained the model"))?;
    let format_value = |value: &Value| value.to_string().replace('$', "$$");
    let list_step_settings = |candidate: &SearchCandidate| -> Vec<(String, String)> {
        let settings = candidate.settings.iter().filter(|(path, _)| path.starts_with("features."));
        settings.map(|(path, value)| (path.clone(), format_value(value))).collect()
    };
    let (mut changes, mut learners) = (winners.first().map(list_step_settings).unwrap_or_default(), Vec::new());
    for candidate in winners {
        if list_step_settings(candidate) != changes {
            let error =
                JobError::at("tune.space", "the members of the ensemble differ in the settings of the shared feature steps");
            return Err(error.hint("move these steps to the `features` of each learner in `train`"));
        }
        learners.extend(job.with_candidate(candidate)?.train.map(|train| {
            let params = train.written_params().into_iter().map(|(name, value)| format!(", {name}: {}", format_value(value)));
            let steps = train.features.as_ref().map(|steps| format!(", features: {}", steps.written));
            format!("{{algorithm: {}{}}}", train.algorithm, params.chain(steps).collect::<String>())
        }));
    }
    changes.push(("train".into(), if winners.len() == 1 { learners.concat() } else { format!("[{}]", learners.join(", ")) }));
    if let Some(tune) = job.tune.as_ref().filter(|_| winners.len() > 1) {
        let direction = if tune.maximize { "maximize" } else { "minimize" };
        changes.push(("tune".into(), format!("{{stack: true, {direction}: {}, refit: {}}}", json!(tune.metric), tune.refit)));
    }
    // These settings may have been written in the sections that are replaced.
    changes.extend(job.folds().map(|folds| ("split.folds".into(), folds.to_string())));
    for (role, column) in [("target", &job.columns.target), ("weight", &job.columns.weight)] {
        changes.extend(column.as_ref().map(|column| (format!("columns.{role}"), format_value(&json!(column)))));
    }
    if let YamlValue::Map(entries) = &mut root.value {
        entries.retain(|entry| entry.key != "tune");
    }
    for (path, value) in changes {
        set_at_path(&mut root, "", &path, parse_value(&value)).map_err(|(message, _)| JobError::at(&path, message))?;
    }
    Ok(format_block(&root, "").trim_start().to_owned() + "\n")
}
