//! Built-in reference for job files: `sheaf algorithms`, `sheaf steps`, `sheaf checks` and `sheaf metrics`.

use serde_json::{Value, json};
use sheaf_job::reference::{self, KINDS, Kind, STEPS, Step, Takes};
use sheaf_learn::metrics;
use sheaf_learn::parameter::Param;
use sheaf_learn::registry::{self, Called, Entry};
use sheaf_learn::suggest::nearest;
use sheaf_learn::task::TASKS;
use sheaf_records::exit::Exit;

use super::{print, print_json};
use crate::cli::{Format, MetricsArgs, ReferenceArgs};
use crate::failure::Failure;
use crate::render::{Align, Look, facts, table};

/// Lists all algorithms, or shows one with its parameters.
pub fn algorithms(args: &ReferenceArgs) -> Result<Exit, Failure> {
    let all: Vec<&Entry> = registry::learners().collect();
    let names: Vec<&str> = all.iter().map(|entry| entry.name).collect();
    let Some(name) = &args.name else {
        let rows = all.iter().map(|entry| vec![entry.name.to_owned(), reference::tasks(entry), entry.summary.to_owned()]);
        let columns = [("algorithm", Align::Whole), ("tasks", Align::Left), ("description", Align::Left)];
        let rows: Vec<_> = rows.collect();
        return shown(
            args.output,
            || Value::from_iter(all.iter().map(|entry| of_learner(entry))),
            |look| table(look, &columns, &rows),
        );
    };
    let entry = match registry::called(name) {
        Called::Learner(entry) | Called::Same(entry) | Called::More(entry, _) => entry,
        Called::Later | Called::Unknown => return Err(unknown(name, "algorithm", &names)),
    };
    let head = |look: &Look| {
        let mut lines = vec![("description".to_owned(), entry.summary.to_owned()), ("tasks".to_owned(), reference::tasks(entry))];
        lines.push(("features".to_owned(), reference::takes(entry).replace('`', "")));
        lines.push(("aliases".to_owned(), entry.same.join(", ")));
        format!("{}\n{}\n{}", entry.name, facts(&lines, look), parameters(look, entry.params))
    };
    shown(args.output, || of_learner(entry), head)
}

/// Lists all feature steps, or shows one with its parameters.
pub fn steps(args: &ReferenceArgs) -> Result<Exit, Failure> {
    let Some(name) = &args.name else {
        let rows: Vec<_> = STEPS.iter().map(|step| vec![step.name.to_owned(), step.doc.to_owned()]).collect();
        let columns = [("step", Align::Whole), ("description", Align::Left)];
        return shown(args.output, || Value::from_iter(STEPS.iter().map(of_step)), |look| table(look, &columns, &rows));
    };
    let names: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
    let step = reference::step_called(name).ok_or_else(|| unknown(name, "step", &names))?;
    let text = |look: &Look| {
        let takes = match step.takes {
            Takes::Expressions => "  sql: {new: expression}\n".to_owned(),
            Takes::Names => "  rename: {old: new}\n".to_owned(),
            Takes::Keys(rows, _) => parameters(look, rows),
        };
        format!("{}\n{}\n{takes}", step.name, facts(&[("description".to_owned(), step.doc.to_owned())], look))
    };
    shown(args.output, || of_step(step), text)
}

/// Lists all data checks, or shows one with its parameters.
pub fn checks(args: &ReferenceArgs) -> Result<Exit, Failure> {
    let Some(name) = &args.name else {
        let rows: Vec<_> = KINDS.iter().map(|kind| vec![kind.name.to_owned(), kind.doc.to_owned()]).collect();
        let columns = [("check", Align::Whole), ("passes when", Align::Left)];
        return shown(args.output, || Value::from_iter(KINDS.iter().map(of_check)), |look| table(look, &columns, &rows));
    };
    let names: Vec<&str> = KINDS.iter().map(|kind| kind.name).collect();
    let kind = reference::check_called(name).ok_or_else(|| unknown(name, "check", &names))?;
    let text = |look: &Look| {
        let head = facts(&[("passes when".to_owned(), kind.doc.to_owned())], look);
        format!("{}\n{head}\n{}", kind.name, parameters(look, kind.keys))
    };
    shown(args.output, || of_check(kind), text)
}

/// Lists all metrics, grouped by task.
pub fn metrics(args: &MetricsArgs) -> Result<Exit, Failure> {
    let text = |look: &Look| {
        let mut out = String::new();
        for task in TASKS {
            let row = |(names, doc, usual): (Vec<&str>, &str, bool)| {
                vec![names.join(", "), if usual { "yes" } else { "" }.to_owned(), doc.to_owned()]
            };
            let rows: Vec<_> = reference::metrics_of(task.task).into_iter().map(row).collect();
            let columns = [("metric", Align::Left), ("default", Align::Left), ("description", Align::Left)];
            out += &format!("{}\n{}\n", task.name, table(look, &columns, &rows));
        }
        out + "`default`: reported if the job does not list any metrics.\n"
    };
    let of_metric = |metric: &metrics::Metric| {
        let tasks = |tasks: &[sheaf_learn::task::Task]| tasks.iter().map(|task| task.name()).collect::<Vec<_>>();
        json!({
            "name": metric.name, "tasks": tasks(metric.tasks), "usual": tasks(metric.usual), "doc": metric.doc,
            "higher_is_better": metric.higher_is_better, "also_called": metric.same
        })
    };
    shown(args.output, || Value::from_iter(metrics::all().map(of_metric)), text)
}

fn shown(output: Format, json: impl Fn() -> Value, text: impl Fn(&Look) -> String) -> Result<Exit, Failure> {
    match output {
        Format::Json => print_json(&json()),
        Format::Table => print(&text(&Look::stdout())),
    }
}

fn unknown(name: &str, what: &str, known: &[&str]) -> Failure {
    let hint = match nearest(name, known.iter().copied()) {
        Some(near) => format!("did you mean {near}?"),
        None => format!("available: {}", known.join(", ")),
    };
    Failure::new(Exit::NotFound, format!("unknown {what} {name}; {hint}"))
}

fn parameters(look: &Look, rows: &[Param]) -> String {
    let row = |param: &Param| {
        let [name, value, unsaid, doc, same] = reference::in_words(param);
        let doc = if same.is_empty() { doc } else { format!("{doc} ({same})") };
        vec![name, value, unsaid, doc.replace('`', "")]
    };
    let rows: Vec<_> = rows.iter().map(row).collect();
    table(look, &[("name", Align::Whole), ("value", Align::Left), ("default", Align::Left), ("description", Align::Left)], &rows)
}

fn of_param(param: &Param) -> Value {
    let [name, value, unsaid, doc, _] = reference::in_words(param);
    json!({
        "name": name, "value": value, "default": unsaid, "unsaid": unsaid, "doc": doc, "also_called": param.same,
        "schema": param.schema()
    })
}

fn of_learner(entry: &Entry) -> Value {
    let tasks: Vec<&str> = entry.tasks.iter().map(|task| task.name()).collect();
    let params: Vec<Value> = entry.params.iter().map(of_param).collect();
    json!({
        "name": entry.name, "doc": entry.summary, "tasks": tasks, "takes_text": entry.takes_text,
        "takes_missing": entry.takes_missing, "also_called": entry.same, "parameters": params
    })
}

fn of_check(kind: &Kind) -> Value {
    let keys: Vec<Value> = kind.keys.iter().map(of_param).collect();
    json!({"name": kind.name, "doc": kind.doc, "also_called": kind.same, "keys": keys})
}

fn of_step(step: &Step) -> Value {
    let keys: Vec<Value> = match step.takes {
        Takes::Keys(rows, _) => rows.iter().map(of_param).collect(),
        Takes::Expressions | Takes::Names => Vec::new(),
    };
    json!({"name": step.name, "doc": step.doc, "also_called": step.same, "keys": keys})
}
