//! Built-in reference for job files: `sheaf algorithms`, `sheaf steps`, `sheaf checks` and `sheaf metrics`.

use serde_json::{Value, json};
use sheaf_errors::ExitReason;
use sheaf_errors::suggest::closest_name;
use sheaf_job_spec::reference::{self, CheckDefinition, KINDS, STEPS, StepDefinition, StepSyntax};
use sheaf_learn::metrics;
use sheaf_learn::registry::{self, LearnerLookup, RegistryEntry};
use sheaf_model_report::table::ColumnAlign;
use sheaf_model_spec::parameter::ParameterSpec;
use sheaf_model_spec::task::TASKS;

use super::{print, print_json};
use crate::cli::{MetricsArgs, OutputFormat, ReferenceArgs};
use crate::error::CommandError;
use crate::render::{OutputStyle, key_value_list, table};

/// Lists all algorithms, or shows one with its parameters.
pub fn algorithms(args: &ReferenceArgs) -> Result<ExitReason, CommandError> {
    let learners: Vec<&RegistryEntry> = registry::learners().collect();
    let names: Vec<&str> = learners.iter().map(|entry| entry.name).collect();
    let Some(name) = &args.name else {
        let rows = learners
            .iter()
            .map(|entry| vec![entry.name.to_owned(), reference::format_task_names(entry), entry.summary.to_owned()]);
        let columns = [("algorithm", ColumnAlign::NoWrap), ("tasks", ColumnAlign::Left), ("description", ColumnAlign::Left)];
        let rows: Vec<_> = rows.collect();
        return print_reference(
            args.output,
            || Value::from_iter(learners.iter().map(|entry| learner_json(entry))),
            |style| table(style, &columns, &rows),
        );
    };
    let entry = match registry::lookup_learner(name) {
        LearnerLookup::Learner(entry) | LearnerLookup::Alias(entry) | LearnerLookup::WithHint(entry, _) => entry,
        LearnerLookup::Reserved | LearnerLookup::Unknown => return Err(unknown_name_error(name, "algorithm", &names)),
    };
    let render_details = |style: &OutputStyle| {
        let mut lines =
            vec![("description".to_owned(), entry.summary.to_owned()), ("tasks".to_owned(), reference::format_task_names(entry))];
        lines.push(("features".to_owned(), reference::describe_supported_inputs(entry).replace('`', "")));
        lines.push(("aliases".to_owned(), entry.aliases.join(", ")));
        format!("{}\n{}\n{}", entry.name, key_value_list(&lines, style), parameter_table(style, entry.params))
    };
    print_reference(args.output, || learner_json(entry), render_details)
}

/// Lists all feature steps, or shows one with its parameters.
pub fn steps(args: &ReferenceArgs) -> Result<ExitReason, CommandError> {
    let Some(name) = &args.name else {
        let params: Vec<_> = STEPS.iter().map(|step| vec![step.name.to_owned(), step.doc.to_owned()]).collect();
        let columns = [("step", ColumnAlign::NoWrap), ("description", ColumnAlign::Left)];
        return print_reference(
            args.output,
            || Value::from_iter(STEPS.iter().map(step_json)),
            |style| table(style, &columns, &params),
        );
    };
    let names: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
    let step = reference::find_step(name).ok_or_else(|| unknown_name_error(name, "step", &names))?;
    let render_details = |style: &OutputStyle| {
        let parameters = match step.syntax {
            StepSyntax::Expressions => "  sql: {new: expression}\n".to_owned(),
            StepSyntax::Renames => "  rename: {old: new}\n".to_owned(),
            StepSyntax::Parameters(params, _) => parameter_table(style, params),
        };
        format!("{}\n{}\n{parameters}", step.name, key_value_list(&[("description".to_owned(), step.doc.to_owned())], style))
    };
    print_reference(args.output, || step_json(step), render_details)
}

/// Lists all data checks, or shows one with its parameters.
pub fn checks(args: &ReferenceArgs) -> Result<ExitReason, CommandError> {
    let Some(name) = &args.name else {
        let rows: Vec<_> = KINDS.iter().map(|check| vec![check.name.to_owned(), check.doc.to_owned()]).collect();
        let columns = [("check", ColumnAlign::NoWrap), ("passes when", ColumnAlign::Left)];
        return print_reference(
            args.output,
            || Value::from_iter(KINDS.iter().map(check_json)),
            |style| table(style, &columns, &rows),
        );
    };
    let names: Vec<&str> = KINDS.iter().map(|check| check.name).collect();
    let check = reference::find_check(name).ok_or_else(|| unknown_name_error(name, "check", &names))?;
    let render_details = |style: &OutputStyle| {
        let summary = key_value_list(&[("passes when".to_owned(), check.doc.to_owned())], style);
        format!("{}\n{summary}\n{}", check.name, parameter_table(style, check.keys))
    };
    print_reference(args.output, || check_json(check), render_details)
}

/// Lists all metrics, grouped by task.
pub fn metrics(args: &MetricsArgs) -> Result<ExitReason, CommandError> {
    let render_tables = |style: &OutputStyle| {
        let mut out = String::new();
        for task in TASKS {
            let row = |(names, doc, is_default): (Vec<&str>, &str, bool)| {
                vec![names.join(", "), if is_default { "yes" } else { "" }.to_owned(), doc.to_owned()]
            };
            let rows: Vec<_> = reference::metrics_of(task.task).into_iter().map(row).collect();
            let columns = [("metric", ColumnAlign::Left), ("default", ColumnAlign::Left), ("description", ColumnAlign::Left)];
            out += &format!("{}\n{}\n", task.name, table(style, &columns, &rows));
        }
        out + "`default`: reported if the job does not list any metrics.\n"
    };
    let metric_json = |metric: &metrics::MetricDefinition| {
        let tasks = |tasks: &[sheaf_model_spec::task::PredictionTask]| tasks.iter().map(|task| task.name()).collect::<Vec<_>>();
        // The key `usual` lists the tasks that report the metric by default, and `also_called` lists its aliases. Both
        // names are deprecated, and `json_aliases` adds their replacements.
        json!({
            "name": metric.name, "tasks": tasks(metric.tasks), "usual": tasks(metric.default_for), "doc": metric.doc,
            "higher_is_better": metric.higher_is_better, "also_called": metric.aliases
        })
    };
    print_reference(args.output, || Value::from_iter(metrics::all_metrics().map(metric_json)), render_tables)
}

/// Prints either the JSON or the text form of a reference entry, and builds only the one that is needed.
fn print_reference(
    output: OutputFormat,
    json: impl Fn() -> Value,
    render_text: impl Fn(&OutputStyle) -> String,
) -> Result<ExitReason, CommandError> {
    match output {
        OutputFormat::Json => print_json(&json()),
        OutputFormat::Table => print(&render_text(&OutputStyle::stdout())),
    }
}

/// Returns a "not found" error that suggests the closest valid name. `kind` is a noun such as "algorithm".
fn unknown_name_error(name: &str, kind: &str, valid_names: &[&str]) -> CommandError {
    let hint = match closest_name(name, valid_names.iter().copied()) {
        Some(suggestion) => format!("did you mean {suggestion}?"),
        None => format!("available: {}", valid_names.join(", ")),
    };
    CommandError::new(ExitReason::NotFound, format!("unknown {kind} {name}; {hint}"))
}

fn parameter_table(style: &OutputStyle, rows: &[ParameterSpec]) -> String {
    let row = |param: &ParameterSpec| {
        let [name, value, default, doc, aliases] = reference::describe_param(param);
        let doc = if aliases.is_empty() { doc } else { format!("{doc} ({aliases})") };
        vec![name, value, default, doc.replace('`', "")]
    };
    let rows: Vec<_> = rows.iter().map(row).collect();
    table(
        style,
        &[
            ("name", ColumnAlign::NoWrap),
            ("value", ColumnAlign::Left),
            ("default", ColumnAlign::Left),
            ("description", ColumnAlign::Left),
        ],
        &rows,
    )
}

/// Returns a parameter as JSON. The key `unsaid` is the older name of `default`, and `also_called` lists the aliases.
fn parameter_json(param: &ParameterSpec) -> Value {
    let [name, value, default, doc, _] = reference::describe_param(param);
    json!({
        "name": name, "value": value, "default": default, "unsaid": default, "doc": doc, "also_called": param.aliases,
        "schema": param.schema()
    })
}

/// Returns an algorithm as JSON. The keys `takes_text` and `takes_missing` tell whether it accepts categorical features
/// and missing values. They are deprecated, and `json_aliases` adds their replacements.
fn learner_json(entry: &RegistryEntry) -> Value {
    let tasks: Vec<&str> = entry.tasks.iter().map(|task| task.name()).collect();
    let params: Vec<Value> = entry.params.iter().map(parameter_json).collect();
    json!({
        "name": entry.name, "doc": entry.summary, "tasks": tasks, "takes_text": entry.accepts_categories,
        "takes_missing": entry.accepts_missing, "also_called": entry.aliases, "parameters": params
    })
}

fn check_json(check: &CheckDefinition) -> Value {
    let keys: Vec<Value> = check.keys.iter().map(parameter_json).collect();
    json!({"name": check.name, "doc": check.doc, "also_called": check.aliases, "keys": keys})
}

fn step_json(step: &StepDefinition) -> Value {
    let keys: Vec<Value> = match step.syntax {
        StepSyntax::Parameters(params, _) => params.iter().map(parameter_json).collect(),
        StepSyntax::Expressions | StepSyntax::Renames => Vec::new(),
    };
    json!({"name": step.name, "doc": step.doc, "also_called": step.aliases, "keys": keys})
}
