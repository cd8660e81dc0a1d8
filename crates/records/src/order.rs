//! What a client submits: a job, or a prediction with a model. Travels as JSON. What a job with a `predict` section or
//! an existing model comes to is said here, for all who plan or run it.

use serde::{Deserialize, Serialize};
use sheaf_dataflow::pipeline::Pipeline;
use sheaf_dataflow::score::{pipeline_features, set_input};
use sheaf_job::{Evaluate, Job, JobError, LabelUse, Mode, Param, PredictSection, Roles, Table, Write};

pub use crate::predict_request::Predict;
pub use crate::registry::ModelId;
use crate::registry::Record;

/// An order to the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Runs a job file.
    Run {
        /// The job.
        job: Job,
    },
    /// Scores rows with a model.
    Predict(Predict),
}

/// A job with an existing model, as it was resolved when the job was accepted: aliases may move on afterwards.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Existing {
    /// The job with what comes from the model's record.
    pub job: Job,
    /// The model.
    pub model: ModelId,
    /// The job is one look at its rows, by its `monitor`.
    #[serde(default)]
    pub monitors: bool,
}

impl Existing {
    /// The job with a model's tables, prepare and columns where it has none of its own.
    pub fn new(job: &Job, reference: &str, record: &Record, pipeline: &Pipeline) -> Self {
        let model = ModelId::of(reference, record);
        let (monitors, mut job) = (job.monitor.is_some() && job.predict.is_none(), with_model(job, &record.remembered_job()));
        if monitors && job.evaluate == Evaluate::default() {
            let Evaluate { metrics, own, .. } = record.job.evaluate.clone();
            job.evaluate = Evaluate { metrics, own, ..Evaluate::default() };
        }
        let mut existing = Self { job, model, monitors };
        let scores_only = monitors || (existing.job.predict.is_some() && !existing.evaluates());
        let labels = if scores_only { LabelUse::Optional } else { LabelUse::Required };
        // A job with SQL of its own says itself how its tables are read and which rows it scores.
        let has_own_sql = !same_sql(&existing.job, &record.job);
        if monitors || !has_own_sql {
            let read = if has_own_sql { &[][..] } else { &record.tables[..] };
            set_input(&mut existing.job, read, &pipeline_features(pipeline), labels);
        }
        let shows_target = existing.job.write != Write::default() || !existing.job.checks.is_empty();
        if let Some(input) = existing.job.scoring.as_mut().filter(|_| shows_target) {
            input.keep.extend(existing.job.columns.target.clone());
        }
        existing
    }

    /// Whether the model is measured: the job asks for it, or for nothing else.
    pub fn evaluates(&self) -> bool {
        let (asked, writes) = (self.job.evaluate != Evaluate::default(), self.job.write != Write::default());
        !self.monitors && (asked || (self.job.predict.is_none() && !writes))
    }

    /// The job over those of the watched rows that have a label, if some may: one of their own, or one that a table of late
    /// labels has for their key. A key with labels that differ has none. `prepared`: the columns of the watched rows.
    pub fn labelled(&self, prepared: &[&str]) -> Result<Option<Job>, JobError> {
        let (Some(monitor), Some(target)) = (&self.job.monitor, &self.job.columns.target) else { return Ok(None) };
        let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
        let mut job = Job { checks: Vec::new(), evaluate: monitor.with_labels(self.job.evaluate.clone()), ..self.job.clone() };
        if let (Some(input), None) = (&mut job.scoring, &monitor.labels) {
            // The rows' own labels count only where they would have counted in training.
            input.labels = LabelUse::Required;
        }
        let whole = job.tables.last().map(|table| format!("SELECT * FROM {}", quoted(&table.name)));
        job.tables.push(Table::view(PREPARED, job.prepare.take().or(whole).unwrap_or_default()));
        let (label, key) = (quoted(target), job.columns.key.iter().map(|name| quoted(name)).collect::<Vec<_>>());
        job.prepare = Some(match &monitor.labels {
            None if prepared.contains(&target.as_str()) => format!("SELECT * FROM {PREPARED} WHERE {label} IS NOT NULL"),
            None => return Ok(None),
            Some(_) if key.is_empty() => {
                return Err(JobError::at("monitor.labels", "labels are joined by key, and the model has none")
                    .hint("name it: `columns: {key: …}`"));
            }
            Some(labels) => {
                let own: Vec<String> =
                    prepared.iter().filter(|name| *name != target).map(|name| format!("p.{}", quoted(name))).collect();
                let same: Vec<String> = key.iter().map(|name| format!("p.{name} = l.{name}")).collect();
                let (own, same, key, labels) = (own.join(", "), same.join(" AND "), key.join(", "), quoted(labels));
                let known = format!("SELECT {key}, min({label}) AS _least, max({label}) AS _most FROM {labels} GROUP BY {key}");
                format!("SELECT {own}, l._most AS {label} FROM {PREPARED} p JOIN ({known}) l ON {same} WHERE l._least = l._most")
            }
        });
        Ok(Some(job))
    }
}

impl Order {
    /// Pins `$now`: the time of acceptance is a parameter like any other from here on.
    #[must_use]
    pub fn with_now(mut self, now_ns: i64) -> Self {
        match &mut self {
            Order::Run { job } => pin_now(job, now_ns),
            Order::Predict(predict) => pin_now(&mut predict.job, now_ns),
        }
        self
    }

    /// Whether it is an earlier order, given once more. A newer program may have newer rules for tables; they alone make no other
    /// order.
    pub fn repeats(&self, earlier: &Order) -> bool {
        let mut again = self.clone();
        for (table, old) in again.tables().zip(earlier.clone().tables()) {
            if old.rules.is_first() && !table.rules.is_first() {
                table.rules = old.rules;
                table.csv.delimiter.get_or_insert(',');
            }
            // Older versions stored the view of a history without its specification.
            if table.sql.as_deref().map(sheaf_job::history::without_spec) == old.sql.as_deref() {
                table.sql.clone_from(&old.sql);
            }
        }
        // Earlier releases stored an explicit `overwrite` as the default mode.
        for (mode, old) in again.modes().into_iter().zip(earlier.clone().modes()) {
            if old.is_default() && *mode == Mode::Overwrite {
                *mode = *old;
            }
        }
        again == *earlier
    }

    /// Returns the modes of all outputs.
    fn modes(&mut self) -> Vec<&mut Mode> {
        match self {
            Order::Run { job } => job.predict.iter_mut().map(|section| &mut section.mode).chain([&mut job.write.mode]).collect(),
            Order::Predict(predict) => vec![&mut predict.mode],
        }
    }

    /// All tables that it names.
    fn tables(&mut self) -> impl Iterator<Item = &mut Table> {
        let job = match self {
            Order::Run { job } => job,
            Order::Predict(predict) => &mut predict.job,
        };
        let scored = job.predict.iter_mut().flat_map(|predict| &mut predict.tables);
        job.tables.iter_mut().chain(scored)
    }

    /// The job that says what to read.
    pub fn job(&self) -> &Job {
        match self {
            Order::Run { job } => job,
            Order::Predict(predict) => &predict.job,
        }
    }
}

/// Sets the parameter `now`, unless the job declares one of its own.
pub fn pin_now(job: &mut Job, now_ns: i64) {
    let text = chrono::DateTime::from_timestamp_nanos(now_ns).to_rfc3339_opts(chrono::SecondsFormat::Nanos, true);
    job.params.entry("now".to_owned()).or_insert(Param::Timestamp(text));
}

/// Entries of the job override those of the model by name. Tables that the model does not know stand before its own,
/// views after them, since a view sees what stands before it.
fn with_model(job: &Job, model: &Job) -> Job {
    let (mut fresh, mut views) = (Vec::new(), Vec::new());
    let mut tables = model.tables.clone();
    for table in &job.tables {
        match tables.iter_mut().find(|t| t.name == table.name) {
            Some(old) => *old = old.replaced_by(table),
            None if table.sql.is_some() => views.push(table.clone()),
            None => fresh.push(table.clone()),
        }
    }
    let mut params = model.params.clone();
    // The time of training is not the time of scoring.
    params.remove("now");
    params.extend(job.params.clone());
    Job {
        params,
        tables: [fresh, tables, views].concat(),
        prepare: job.prepare.clone().or_else(|| model.prepare.clone()),
        columns: roles(&job.columns, &model.columns),
        monitor: match (job.monitor.clone(), model.monitor.clone()) {
            (Some(own), Some(model)) => Some(Box::new(own.over(*model))),
            (own, model) => own.or(model),
        },
        shard_rows: job.shard_rows.or(model.shard_rows),
        split: None,
        features: Vec::new(),
        train: None,
        publish: None,
        ..job.clone()
    }
}

/// Returns whether a job has the model's `prepare` and no views other than the model's.
fn same_sql(job: &Job, model: &Job) -> bool {
    let is_the_models = |view: &Table| model.tables.iter().any(|known| known.name == view.name && known.sql == view.sql);
    job.prepare == model.prepare && job.tables.iter().filter(|table| table.sql.is_some()).all(is_the_models)
}

fn roles(own: &Roles, model: &Roles) -> Roles {
    let one = |own: &Option<String>, model: &Option<String>| own.clone().or_else(|| model.clone());
    let several = |own: &Vec<String>, model: &Vec<String>| if own.is_empty() { model.clone() } else { own.clone() };
    Roles {
        target: one(&own.target, &model.target),
        target_transform: model.target_transform,
        positive: own.positive.clone().or_else(|| model.positive.clone()),
        key: several(&own.key, &model.key),
        time: one(&own.time, &model.time),
        group: one(&own.group, &model.group),
        query: one(&own.query, &model.query),
        weight: one(&own.weight, &model.weight),
        offset: one(&own.offset, &model.offset),
        categorical: several(&own.categorical, &model.categorical),
        ignore: several(&own.ignore, &model.ignore),
    }
}

/// Name of the view that `predict.where` looks at where `prepare` makes the rows; no table of a user has it.
const PREPARED: &str = "prepared";

/// The order that the `predict` section of a job stands for. The condition must have been checked to be one.
pub fn of_section(job: &Job, section: &PredictSection, model: ModelId) -> Result<Predict, JobError> {
    Ok(Predict {
        job: scored(job, section)?,
        watched: job.monitor.as_ref().map(|_| model.pinned()),
        model: model.sha256,
        artifact: model.artifact,
        reference: model.reference,
        to: section.to.clone(),
        mode: section.mode,
        format: section.format,
        keep: section.keep.clone(),
        writer: Some(writer(job, "predict")),
        details: section.details.clone(),
    })
}

/// Who may replace a folder that a section of a job writes: the same section of a job of the same name.
pub fn writer(job: &Job, section: &str) -> String {
    format!("{section} of job {}", job.name)
}

/// The job's own views and `prepare` over the tables of the section, narrowed to its rows; nothing is checked, split or
/// trained.
fn scored(job: &Job, section: &PredictSection) -> Result<Job, JobError> {
    let mut scored = scoring(job);
    for table in &section.tables {
        let old = scored.tables.iter_mut().find(|t| t.name == table.name);
        let old = old.ok_or_else(|| unknown(&format!("predict.tables.{}", table.name), &table.name, job))?;
        *old = old.replaced_by(table);
    }
    if let Some(from) = &section.from
        && scored.tables.iter().all(|t| t.name != *from)
    {
        return Err(unknown("predict.from", from, job));
    }
    if let (Some(input), None) = (&mut scored.scoring, &section.from) {
        // A training job that names no other tables scores the rows that it has prepared.
        let has_new_rows = job.model.is_some() || !section.tables.is_empty();
        input.labels = if has_new_rows { LabelUse::Optional } else { LabelUse::Required };
        input.keep.clone_from(&section.keep);
        if section.filter.is_some() && has_new_rows {
            // The condition is applied on top of the model's query, and so is never taken for a filter on the label.
            scored.prepare = Some(input.query.clone());
            input.keep.extend(job.columns.target.clone());
        }
    }
    let base = match (&section.from, &section.filter, scored.prepare.take()) {
        (Some(from), _, _) => from.clone(),
        (None, Some(_), Some(prepare)) => {
            scored.tables.push(Table::view(PREPARED, prepare));
            PREPARED.to_owned()
        }
        (None, None, prepare) => {
            scored.prepare = prepare;
            return Ok(scored);
        }
        (None, Some(_), None) => scored.tables.last().map(|t| t.name.clone()).unwrap_or_default(),
    };
    let rows = format!("SELECT * FROM \"{base}\"");
    scored.prepare = Some(match &section.filter {
        Some(condition) => format!("{rows} WHERE (\n{condition}\n)"),
        None => rows,
    });
    if let (Some(input), Some(_), Some(query)) = (&mut scored.scoring, &section.from, &scored.prepare) {
        // The job chose these rows for scoring, so all of their filters stay.
        (input.query, input.labels) = (query.clone(), LabelUse::Required);
    }
    Ok(scored)
}

/// The job with nothing left but what prepares rows.
pub fn scoring(job: &Job) -> Job {
    Job {
        model: None,
        checks: Vec::new(),
        split: None,
        features: Vec::new(),
        train: None,
        tune: None,
        evaluate: Evaluate::default(),
        publish: None,
        predict: None,
        write: Write::default(),
        // A score depends on its row alone: rows need not be brought together.
        columns: Roles { query: None, ..job.columns.clone() },
        ..job.clone()
    }
}

fn unknown(path: &str, name: &str, job: &Job) -> JobError {
    let known: Vec<&str> = job.tables.iter().map(|t| t.name.as_str()).collect();
    JobError::at(path, format!("there is no table `{name}`")).hint(format!("known tables: {}", known.join(", ")))
}

/// Where an error of planning the rows of a section stands in the job file.
pub fn in_section(section: &PredictSection, error: JobError) -> JobError {
    // `prepare[3:14]`: the error names a line and column of the text that stands at the path.
    let (whole, inside) = match error.path.rsplit_once('[') {
        Some((whole, inside)) if inside.contains(':') => (whole, inside.strip_suffix(']').and_then(|at| at.split_once(':'))),
        _ => (error.path.as_str(), None),
    };
    let of_table = |name: &str| whole == format!("tables.{name}") || whole.starts_with(&format!("tables.{name}."));
    let at = |path: &str, lines_before: usize| {
        let line = |line: &str| line.parse::<usize>().ok()?.checked_sub(lines_before).filter(|line| *line > 0);
        inside.and_then(|(l, column)| Some(format!("{path}[{}:{column}]", line(l)?))).unwrap_or_else(|| path.to_owned())
    };
    // What was right for the job itself is wrong for its predictions alone.
    let message = format!("with the tables of `predict`: {}", error.message);
    let (path, message) = match whole {
        _ if section.tables.iter().any(|t| of_table(&t.name)) => (format!("predict.{}", error.path), error.message),
        _ if of_table(PREPARED) => (at("prepare", 0), message),
        // `scored` writes the condition from the second line on.
        "prepare" if section.filter.is_some() => (at("predict.where", 1), error.message),
        "prepare" if section.from.is_some() => ("predict.from".to_owned(), error.message),
        _ => (error.path, message),
    };
    JobError { path, message, hint: error.hint, kind: error.kind }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    #[test]
    fn an_order_of_an_older_program_is_repeated_by_a_newer_one() {
        let order = |text: &str| serde_json::from_str::<Order>(text).unwrap();
        let old = order(
            r#"{"run": {"job": {"version": 1, "name": "j", "tables": [{"name": "rows", "path": "/t.csv",
            "csv": {"delimiter": ",", "header": true, "null": null}}]}}}"#,
        );
        let mut new = old.clone();
        new.tables().for_each(|table| *table = Table::at("rows", "/t.csv"));
        assert!(new != old && new.repeats(&old) && old.repeats(&old));
        new.tables().for_each(|table| table.csv.delimiter = Some(';'));
        assert!(!new.repeats(&old));
    }

    fn job(more: serde_json::Value) -> Job {
        let mut text = json!({"version": 1, "name": "j", "tables": [{"name": "rows", "path": "/old", "csv": {"delimiter": ";",
            "header": true, "null": null}}, {"name": "both", "sql": "SELECT * FROM rows"}], "prepare": "SELECT * FROM both;"});
        text.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        serde_json::from_value(text).unwrap()
    }

    fn section(text: serde_json::Value) -> PredictSection {
        serde_json::from_value(text).unwrap()
    }

    #[test]
    fn a_section_replaces_tables_and_narrows_rows() {
        let plain =
            scored(&job(json!({})), &section(json!({"to": "/out", "tables": [{"name": "rows", "path": "/new"}]}))).unwrap();
        assert_eq!((plain.tables[0].path.as_str(), plain.tables[0].csv.delimiter), ("/new", Some(';')));
        assert_eq!(plain.prepare.as_deref(), Some("SELECT * FROM both;"));
        let narrowed = scored(&job(json!({})), &section(json!({"to": "/out", "where": "a > 1 -- why"}))).unwrap();
        assert_eq!(narrowed.tables[2], Table::view("prepared", "SELECT * FROM both;"));
        assert_eq!(narrowed.prepare.as_deref(), Some("SELECT * FROM \"prepared\" WHERE (\na > 1 -- why\n)"));
        let from = scored(&job(json!({})), &section(json!({"to": "/out", "from": "both", "where": "a > 1"}))).unwrap();
        assert_eq!(from.prepare.as_deref(), Some("SELECT * FROM \"both\" WHERE (\na > 1\n)"));
        let last = scored(&job(json!({"prepare": null})), &section(json!({"to": "/out", "where": "a > 1"}))).unwrap();
        assert_eq!(last.prepare, from.prepare);
        for wrong in [json!({"to": "/out", "from": "nothing"}), json!({"to": "/out", "tables": [{"name": "row", "path": "/x"}]})]
        {
            assert!(scored(&job(json!({})), &section(wrong)).unwrap_err().message.starts_with("there is no table"));
        }
    }

    #[test]
    fn errors_point_into_the_section() {
        let narrowed = section(json!({"to": "/out", "where": "a", "tables": [{"name": "rows", "path": "/new"}]}));
        let error = |path: &str| in_section(&narrowed, JobError::at(path, "wrong"));
        let at = |path: &str| error(path).path;
        assert_eq!(error("tables.both.sql").message, "with the tables of `predict`: wrong");
        assert_eq!(at("tables.rows"), "predict.tables.rows");
        assert_eq!(at("tables.rows.csv"), "predict.tables.rows.csv");
        assert_eq!(at("tables.both.sql"), "tables.both.sql");
        assert_eq!((at("tables.prepared.sql").as_str(), at("prepare").as_str()), ("prepare", "predict.where"));
        // With the place inside the text, which begins a line later than the condition does.
        assert_eq!(
            (at("tables.prepared.sql[2:5]").as_str(), at("prepare[3:14]").as_str()),
            ("prepare[2:5]", "predict.where[2:14]")
        );
        assert_eq!(
            (at("prepare[1:15]").as_str(), at("tables.both.sql[1:2]").as_str()),
            ("predict.where", "tables.both.sql[1:2]")
        );
    }

    #[test]
    fn a_job_overrides_its_model_by_name() {
        let model = job(json!({"params": {"now": {"text": "then"}, "a": {"int": 1}}, "columns": {"target": "y", "key": ["id"]},
            "train": {"algorithm": "linear_regression"}}));
        let own = job(json!({"model": "m@1", "name": "own", "prepare": null, "params": {"a": {"int": 2}},
            "columns": {"key": ["k"]}, "tables": [{"name": "rows", "path": "/new"}, {"name": "more", "path": "/more"},
            {"name": "last", "sql": "SELECT 1"}]}));
        let both = with_model(&own, &model);
        let names: Vec<_> = both.tables.iter().map(|t| (t.name.as_str(), t.path.as_str())).collect();
        assert_eq!(names, [("more", "/more"), ("rows", "/new"), ("both", ""), ("last", "")]);
        assert_eq!((both.name.as_str(), both.prepare.as_deref()), ("own", Some("SELECT * FROM both;")));
        assert_eq!(both.params, [("a".to_owned(), Param::Int(2))].into());
        assert_eq!((both.columns.target.as_deref(), both.columns.key), (Some("y"), vec!["k".to_owned()]));
        assert_eq!(both.train, None);
    }
}
