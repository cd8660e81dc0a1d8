//! Reference documentation, generated from the registries of learners, feature steps, checks, metrics and tasks.
//!
//! `sheaf algorithms`, `sheaf steps`, `sheaf checks` and `sheaf metrics` print it, and [`markdown_page`] generates
//! docs/reference/parameters.md.

use std::fmt::Write as _;

use sheaf_learn::metrics;
use sheaf_learn::registry::{self, RegistryEntry};
use sheaf_model_spec::parameter::ParameterSpec;
use sheaf_model_spec::task::{PredictionTask, TASKS};

pub use crate::checks::{CheckDefinition, KINDS, find_check};
pub use crate::features::{STEPS, StepDefinition, StepSyntax};
pub use crate::file::find_step;

/// Returns a parameter's name, valid values, default, description and aliases as display strings.
pub fn describe_param(param: &ParameterSpec) -> [String; 5] {
    let to_owned_name = |to_owned_name: &&str| (*to_owned_name).to_owned();
    let aliases: Vec<String> = param.aliases.iter().map(to_owned_name).collect();
    [param.name.into(), param.range.describe(), param.default.describe().into(), param.doc.into(), aliases.join(", ")]
}

/// Returns the metrics of a task, grouped by description. Each group has its names, its description, and whether it is
/// reported by default.
pub fn metrics_of(task: PredictionTask) -> Vec<(Vec<&'static str>, &'static str, bool)> {
    let mut groups: Vec<(Vec<&str>, &str, bool)> = Vec::new();
    for metric in metrics::metrics_for_task(task) {
        let is_default = metric.default_for.contains(&task);
        match groups.last_mut().filter(|(_, doc, _)| *doc == metric.doc) {
            Some((names, _, group_is_default)) => {
                names.push(metric.name);
                *group_is_default |= is_default;
            }
            None => groups.push((vec![metric.name], metric.doc, is_default)),
        }
    }
    groups
}

/// Returns a one-line description of the input column types that a learner supports, and whether it accepts missing
/// values.
pub fn describe_supported_inputs(entry: &RegistryEntry) -> String {
    if !entry.key_roles().is_empty() {
        return format!("none; it reads only these roles of `columns`: {}", code_list(entry.key_roles()));
    }
    let column_support = if entry.accepts_categories {
        "numeric, string and categorical columns are supported natively"
    } else {
        "numeric columns only (encode strings with `one_hot` or `hash`)"
    };
    let missing =
        if entry.accepts_missing { "missing values are supported" } else { "missing values are not supported (use `impute`)" };
    format!("{column_support}; {missing}")
}

/// Formats names as a comma-separated list of Markdown code spans.
fn code_list<S: AsRef<str>>(names: impl IntoIterator<Item = S>) -> String {
    names.into_iter().map(|name| format!("`{}`", name.as_ref())).collect::<Vec<_>>().join(", ")
}

fn write_parameter_table(page: &mut String, parameters: &[ParameterSpec]) {
    let _ = writeln!(page, "\n| name | value | default | description | aliases |\n|---|---|---|---|---|");
    for param in parameters {
        let [name, value, default, doc, _] = describe_param(param);
        let _ = writeln!(page, "| `{name}` | {value} | {default} | {doc} | {} |", code_list(param.aliases));
    }
}

/// Generates the Markdown reference page.
pub fn markdown_page() -> String {
    let mut page = String::from(
        "# Algorithms and parameters

This page lists the algorithms, hyperparameters, feature steps, checks and metrics that a [job file](job-file.md) can use. It is generated from the same definitions as the output of `sheaf algorithms NAME`,
`sheaf steps NAME`, `sheaf checks NAME` and `sheaf metrics`. Aliases are the names that other tools use for the same setting; Sheaf accepts them and prints a note.
If another tool's parameter has no exact equivalent, the error message explains what to use instead.

## Algorithms

| `algorithm` | task | description |
|---|---|---|
",
    );
    for entry in registry::learners() {
        let _ = writeln!(page, "| [`{0}`](#{0}) | {1} | {2} |", entry.name, format_task_names(entry), entry.summary);
    }
    for entry in registry::learners() {
        let _ = writeln!(page, "\n### `{}`\n\nFeatures: {}.", entry.name, describe_supported_inputs(entry));
        if !entry.aliases.is_empty() {
            let _ = writeln!(page, "Aliases: {}.", code_list(entry.aliases));
        }
        write_parameter_table(&mut page, entry.params);
    }
    write_tasks_and_model_kinds(&mut page);
    page.push_str("\n## Steps\n");
    for step in STEPS {
        let _ = writeln!(page, "\n### `{}`\n\n{}.", step.name, capitalize(step.doc));
        match step.syntax {
            StepSyntax::Expressions => page.push_str("\n`sql: {new: expression}`\n"),
            StepSyntax::Renames => page.push_str("\n`rename: {old: new}`\n"),
            StepSyntax::Parameters(parameters, _) => write_parameter_table(&mut page, parameters),
        }
    }
    page.push_str("\n## Checks\n");
    for kind in KINDS {
        let _ = writeln!(page, "\n### `{}`\n\nPasses if {}.", kind.name, kind.doc);
        write_parameter_table(&mut page, kind.keys);
    }
    page.push_str("\n## Metrics\n\nMetrics in bold are reported by default.\n");
    for task_info in TASKS {
        let _ = writeln!(
            page,
            "\n### {}\n\nTarget: {}. Predictions: {}.\n",
            capitalize(task_info.name),
            task_info.target,
            task_info.predictions
        );
        let _ = writeln!(page, "| metric | description |\n|---|---|");
        let defaults = metrics::default_metric_names(task_info.task);
        for (names, doc, _) in metrics_of(task_info.task) {
            let name = |name: &str| if defaults.contains(&name) { format!("**`{name}`**") } else { format!("`{name}`") };
            let names: Vec<String> = names.into_iter().map(name).collect();
            let _ = writeln!(page, "| {} | {doc} |", names.join(", "));
        }
    }
    page
}

fn write_tasks_and_model_kinds(page: &mut String) {
    page.push_str("\n## Tasks\n\n| task | target | predictions | algorithms |\n|---|---|---|---|\n");
    for task_info in TASKS {
        let learners =
            code_list(registry::learners().filter(|entry| entry.tasks.contains(&task_info.task)).map(|entry| entry.name));
        let _ = writeln!(page, "| `{}` | {} | {} | {learners} |", task_info.name, task_info.target, task_info.predictions);
    }
    page.push_str("\n## Kinds of model\n\n| kind | description |\n|---|---|\n");
    for (name, doc) in sheaf_learn::model::KINDS {
        let _ = writeln!(page, "| `{}` | {} |", name.to_lowercase(), doc.trim());
    }
}

/// Returns the names of a learner's tasks, separated by commas.
pub fn format_task_names(entry: &RegistryEntry) -> String {
    entry.tasks.iter().map(|task| task.name()).collect::<Vec<_>>().join(", ")
}

fn capitalize(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().map(|first| first.to_uppercase().chain(characters).collect()).unwrap_or_default()
}
