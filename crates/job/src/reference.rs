//! What there is, from the tables that everything else is made from: learners with their parameters, steps, metrics, tasks.
//! `sheaf algorithms`, `sheaf steps` and `sheaf metrics` show it, and docs/reference/parameters.md is [`page`].

use std::fmt::Write as _;

use sheaf_learn::metrics;
use sheaf_learn::parameter::Param;
use sheaf_learn::registry::{self, Entry};
use sheaf_learn::task::{TASKS, Task};

pub use crate::checks::{KINDS, Kind, called as check_called};
pub use crate::features::{STEPS, Step, Takes};
pub use crate::file::step_called;

/// A parameter in words: name, value, what it is where it is not written, what it does, what other tools call it.
pub fn in_words(param: &Param) -> [String; 5] {
    let name = |name: &&str| (*name).to_owned();
    let same: Vec<String> = param.same.iter().map(name).collect();
    [param.name.into(), param.range.expected(), param.unsaid.words().into(), param.doc.into(), same.join(", ")]
}

/// Metrics of a task in words: names of one meaning together, what they mean, and whether they are reported where the job names none.
pub fn metrics_of(task: Task) -> Vec<(Vec<&'static str>, &'static str, bool)> {
    let mut all: Vec<(Vec<&str>, &str, bool)> = Vec::new();
    for metric in metrics::of(task) {
        let usual = metric.usual.contains(&task);
        match all.last_mut().filter(|(_, doc, _)| *doc == metric.doc) {
            Some((names, _, is_usual)) => {
                names.push(metric.name);
                *is_usual |= usual;
            }
            None => all.push((vec![metric.name], metric.doc, usual)),
        }
    }
    all
}

/// What a learner takes, in a line.
pub fn takes(entry: &Entry) -> String {
    let text = if entry.takes_text { "numbers, text and codes as they are" } else { "numbers; text by `one_hot` or `hash`" };
    let missing = if entry.takes_missing { "missing values as they are" } else { "no missing values: `impute` them" };
    format!("{text}; {missing}")
}

/// Names in code, with commas.
fn code<S: AsRef<str>>(names: impl IntoIterator<Item = S>) -> String {
    names.into_iter().map(|name| format!("`{}`", name.as_ref())).collect::<Vec<_>>().join(", ")
}

fn parameters(page: &mut String, rows: &[Param]) {
    let _ = writeln!(page, "\n| name | value | not written | what | other tools' names |\n|---|---|---|---|---|");
    for param in rows {
        let [name, value, unsaid, doc, _] = in_words(param);
        let _ = writeln!(page, "| `{name}` | {value} | {unsaid} | {doc} | {} |", code(param.same));
    }
}

/// The page of the documentation.
pub fn page() -> String {
    let mut page = String::from(
        "# Reference

What can stand in `train`, `features`, `checks` and `evaluate` of a [job file](job-file.md). The program shows the same: `sheaf algorithms NAME`,
`sheaf steps NAME`, `sheaf checks NAME`, `sheaf metrics`. This page is made from its tables. What another tool calls the same thing is taken, with a note;
where only the name is the same, the answer says what to write.

## Algorithms

| `algorithm` | task | what |
|---|---|---|
",
    );
    for entry in registry::learners() {
        let _ = writeln!(page, "| [`{0}`](#{0}) | {1} | {2} |", entry.name, tasks(entry), entry.summary);
    }
    for entry in registry::learners() {
        let _ = writeln!(page, "\n### `{}`\n\nFeatures: {}.", entry.name, takes(entry));
        let _ = writeln!(page, "Also called {}.", code(entry.same));
        parameters(&mut page, entry.params);
    }
    tasks_and_kinds(&mut page);
    page.push_str("\n## Steps\n");
    for step in STEPS {
        let _ = writeln!(page, "\n### `{}`\n\n{}.", step.name, capital(step.doc));
        match step.takes {
            Takes::Expressions => page.push_str("\n`sql: {new: expression}`\n"),
            Takes::Names => page.push_str("\n`rename: {old: new}`\n"),
            Takes::Keys(rows, _) => parameters(&mut page, rows),
        }
    }
    page.push_str("\n## Checks\n");
    for kind in KINDS {
        let _ = writeln!(page, "\n### `{}`\n\nHolds when {}.", kind.name, kind.doc);
        parameters(&mut page, kind.keys);
    }
    page.push_str("\n## Metrics\n\nThose in bold are reported where the job names none.\n");
    for facts in TASKS {
        let _ =
            writeln!(page, "\n### {}\n\nTarget: {}. Predictions: {}.\n", capital(facts.name), facts.target, facts.predictions);
        let _ = writeln!(page, "| metric | what |\n|---|---|");
        let usual = metrics::usual(facts.task);
        for (names, doc, _) in metrics_of(facts.task) {
            let name = |name: &str| if usual.contains(&name) { format!("**`{name}`**") } else { format!("`{name}`") };
            let names: Vec<String> = names.into_iter().map(name).collect();
            let _ = writeln!(page, "| {} | {doc} |", names.join(", "));
        }
    }
    page
}

fn tasks_and_kinds(page: &mut String) {
    page.push_str("\n## Tasks\n\n| task | target | predictions | algorithms |\n|---|---|---|---|\n");
    for facts in TASKS {
        let learners = code(registry::learners().filter(|entry| entry.tasks.contains(&facts.task)).map(|entry| entry.name));
        let _ = writeln!(page, "| `{}` | {} | {} | {learners} |", facts.name, facts.target, facts.predictions);
    }
    page.push_str("\n## Kinds of model\n\n| kind | what |\n|---|---|\n");
    for (name, doc) in sheaf_learn::model::KINDS {
        let _ = writeln!(page, "| `{}` | {} |", name.to_lowercase(), doc.trim());
    }
}

/// Names of the tasks of a learner.
pub fn tasks(entry: &Entry) -> String {
    entry.tasks.iter().map(|task| task.name()).collect::<Vec<_>>().join(", ")
}

fn capital(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().map(|first| first.to_uppercase().chain(characters).collect()).unwrap_or_default()
}
