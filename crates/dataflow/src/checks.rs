//! Checks over rows: which tables they are about, what is counted of these, and what the counts say. All rows of a table are
//! counted in one pass; each check for equal rows takes its own, and so does each look at rows that break one.

use arrow::datatypes::Schema as ArrowSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sheaf_job::checks::no_look_ahead::Past;
use sheaf_job::checks::{About, Asks, Counted, PREPARED, Plan, Scope, Test, called};
use sheaf_job::features::facts;
use sheaf_job::features::frame::{Frame, meant};
use sheaf_job::{Check, Job, JobError, Roles, Severity, Table};
use sheaf_learn::program::ProgramSpec;
use sheaf_learn::statistics::counts::CountsOutput;
use sheaf_learn::statistics::duplicates::DuplicatesOutput;
use sheaf_learn::statistics::examples::ExamplesOutput;

use crate::features::{FitError, Type, expression};
use crate::pipeline::FitRequest;
use crate::view::{Output, RowIds, Source, View};
use crate::{roles, times};

/// Rows that break a check which are shown.
const SHOWN: usize = 10;

/// What a check came to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckOutcome {
    /// Name of the check.
    pub name: String,
    /// What a broken one does.
    pub severity: Severity,
    /// Whether it holds.
    pub passed: bool,
    /// Values that break it; for a number of rows 1 if it is broken.
    pub violations: u64,
    /// Rows that were looked at.
    pub rows: u64,
    /// One line for people.
    pub message: String,
    /// The first rows that break it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub examples: Option<ExamplesOutput>,
}

/// Whose rows some checks are about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rows {
    /// The prepared ones.
    Prepared,
    /// Those of a table or view of the job.
    Table(String),
    /// Those that a query gives.
    Query(String),
    /// The prepared ones beside what they would have been at earlier dates.
    Past(Past),
}

/// What is known before the rows of a check are planned.
#[derive(Debug, Clone, Copy)]
pub struct Known<'a> {
    /// Prepared columns.
    pub prepared: &'a ArrowSchema,
    /// Dates of [`Rows::Past`], nanoseconds since 1970.
    pub dates: &'a [i64],
}

/// A look for the dates of a check: the times below which so many equal parts of the prepared rows lie.
///
/// # Errors
/// Nothing says when a prepared row is.
pub fn dates(job: &Job, past: &Past, prepared: &ArrowSchema) -> Result<FitRequest, JobError> {
    let inputs = roles::columns(prepared).inputs();
    let shares: Vec<f64> = (1..=past.dates).map(|part| f64::from(part) / f64::from(past.dates)).collect();
    Ok(times::look(past.time(job, &inputs)?, prepared, &shares))
}

impl Rows {
    /// A job whose prepared rows are these; `place` is that of the first check about them.
    ///
    /// # Errors
    /// The job has no such table, or does not say when its rows were known.
    pub fn job(&self, job: &Job, place: &str, known: Known<'_>) -> Result<Job, JobError> {
        let mut tables = job.tables.clone();
        let prepare = match self {
            Rows::Prepared => return Ok(job.clone()),
            Rows::Table(name) => {
                let Some(at) = tables.iter().position(|table| table.name == *name) else {
                    let names = tables.iter().map(|table| table.name.as_str()).chain([PREPARED]);
                    let hint = meant(name, names.clone(), "there are:");
                    return Err(JobError::at(format!("{place}.table"), format!("there is no table `{name}`")).hint(hint));
                };
                // Without SQL the last table stands for itself.
                tables.truncate(at + 1);
                None
            }
            Rows::Query(sql) => {
                let last = tables.last().map(|table| format!("SELECT * FROM \"{}\"", table.name.replace('"', "\"\"")));
                let prepared = job.prepare.clone().or(last).unwrap_or_default();
                if tables.iter().all(|table| table.name != PREPARED) {
                    tables.push(Table::view(PREPARED, prepared));
                }
                Some(sql.clone())
            }
            Rows::Past(past) => {
                let (views, sql) = past.question(job, &roles::columns(known.prepared).inputs(), known.dates)?;
                tables = views;
                Some(sql)
            }
        };
        let Job { version, name, seed, params, shard_rows, .. } = job.clone();
        Ok(Job {
            monitor: None,
            tune: None,
            version,
            name,
            seed,
            params,
            tables,
            prepare,
            shard_rows,
            scoring: None,
            model: None,
            columns: Roles::default(),
            checks: Vec::new(),
            split: None,
            features: Vec::new(),
            train: None,
            evaluate: Default::default(),
            publish: None,
            predict: None,
            write: Default::default(),
        })
    }
}

/// Whose rows a check is about.
fn rows_of(check: &Check) -> Rows {
    let kind = called(&check.rule.kind);
    match (kind.map_or(About::Rows, |kind| (kind.about)(&check.rule.args, check.table.as_deref())), &check.table) {
        (About::Query(query), _) => Rows::Query(query),
        (About::Past(past), _) => Rows::Past(past),
        (About::Rows, Some(table)) => Rows::Table(table.clone()),
        (About::Rows, None) => Rows::Prepared,
    }
}

/// Whether a check may read a table: it names it, or its query does.
pub(crate) fn may_read(check: &Check, table: &str) -> bool {
    match rows_of(check) {
        Rows::Table(name) => name == table,
        Rows::Query(query) => query.contains(table),
        Rows::Prepared | Rows::Past(_) => false,
    }
}

/// Checks about the same rows, by their places in the job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// Whose rows.
    pub rows: Rows,
    /// Places, ascending.
    pub checks: Vec<usize>,
}

impl Group {
    /// The place in the job file of its first check.
    pub fn place(&self) -> String {
        format!("checks[{}]", self.checks[0])
    }
}

/// The checks of a job by whose rows they are about.
pub fn groups(job: &Job) -> Vec<Group> {
    let mut out: Vec<Group> = Vec::new();
    for (at, rows) in job.checks.iter().map(rows_of).enumerate() {
        match out.iter_mut().find(|group| group.rows == rows) {
            Some(group) => group.checks.push(at),
            None => out.push(Group { rows, checks: vec![at] }),
        }
    }
    out
}

/// How many tables are prepared for checks alone.
pub fn others(job: &Job) -> usize {
    groups(job).iter().filter(|group| group.rows != Rows::Prepared).count()
}

/// The checks of a group over the columns of its rows.
pub struct Planned<'a> {
    job: &'a Job,
    /// Its columns say what changed, and nothing else.
    tells_changes: bool,
    frame: Frame,
    checks: Vec<(usize, &'a Check, Plan)>,
}

impl<'a> Planned<'a> {
    /// Plans the checks.
    ///
    /// # Errors
    /// Everything that is wrong with them, each with its place in the job file.
    pub fn new(job: &'a Job, group: &Group, rows: &ArrowSchema) -> Result<Self, Vec<JobError>> {
        let frame = roles::columns(rows);
        let (mut checks, mut errors) = (Vec::new(), Vec::new());
        let beside: Vec<String> = job.columns.key.iter().chain(&job.columns.time).cloned().collect();
        for at in &group.checks {
            let check = &job.checks[*at];
            let path = format!("checks[{at}].{}", check.rule.kind);
            let (sql, params, beside) = (&expression::Planning, &job.params, beside.clone());
            let mut scope = Scope { frame: &frame, sql, params, beside, path: path.clone(), errors: Vec::new() };
            let Some(kind) = called(&check.rule.kind) else {
                errors.push(JobError::at(path, format!("`{}` is not a kind of check", check.rule.kind)));
                continue;
            };
            // Jobs also come from programs, which no reader of files has looked at.
            if let Value::Object(written) = &check.rule.args
                && let Err((_, message, hint)) = (kind.keep)(written.clone())
            {
                scope.error(message, hint);
            }
            let planned = (kind.plan)(&check.rule.args, &mut scope);
            if let Some(filter) = &check.filter {
                scope.path = format!("checks[{at}].where");
                scope.condition(filter);
            }
            errors.append(&mut scope.errors);
            match planned {
                Ok(plan) => checks.push((*at, check, plan)),
                Err(error) => errors.push(JobError::at(path, error.to_string())),
            }
        }
        let tells_changes = matches!(group.rows, Rows::Past(_));
        if errors.is_empty() { Ok(Self { job, tells_changes, frame, checks }) } else { Err(errors) }
    }

    fn view(&self) -> View {
        View { params: self.job.params.clone(), ..View::of(self.frame.inputs()) }
    }

    /// What is counted: one `counts` request if any check needs it, then a `duplicates` request for each that looks for equal
    /// rows.
    pub fn requests(&self) -> Vec<FitRequest> {
        let mut out = Vec::new();
        let flags: Vec<Output> = self.checks.iter().flat_map(|(at, check, plan)| flags(*at, check, plan)).collect();
        if !flags.is_empty() {
            out.push(request("check rows".into(), ("counts", json!({})), View { outputs: flags, ..self.view() }));
        }
        for (_, check, plan) in &self.checks {
            if let Asks::Repeated(columns) = &plan.asks {
                let row_ids = RowIds::OfColumns(columns.clone());
                let view = View { row_ids, filter: check.filter.clone(), ..self.view() };
                out.push(request(format!("check unique {}", columns.join(", ")), ("duplicates", json!({})), view));
            }
        }
        out
    }

    /// The results of the requests over no rows at all.
    pub fn of_no_rows(&self) -> Vec<Value> {
        let none = |request: &FitRequest| match request.program.name.as_str() {
            "duplicates" => json!({"rows": 0, "distinct": 0, "duplicates": 0}),
            _ => json!(CountsOutput::default()),
        };
        self.requests().iter().map(none).collect()
    }

    /// What the results of the requests, in their order, say of each check by its place.
    ///
    /// # Errors
    /// A result is missing or another program's.
    pub fn judge(&self, results: &[Value]) -> Result<Vec<Judged<'_>>, FitError> {
        let mut results = results.iter();
        let mut next = |label: &str| {
            let missing = || FitError::Data(format!("the result of `{label}` is missing"));
            results.next().cloned().ok_or_else(missing)
        };
        let any = self.checks.iter().any(|(_, _, plan)| matches!(plan.asks, Asks::Rows(_)));
        let counts: CountsOutput = if any { facts::read("check rows", next("check rows")?)? } else { CountsOutput::default() };
        // Without rows there are no counts at all.
        let count = |name: String| counts.all.columns.iter().find(|column| column.name == name).map_or(0, |column| column.count);
        let mut out = Vec::new();
        for (at, check, plan) in &self.checks {
            let mut repeated = Vec::new();
            let counted = match &plan.asks {
                Asks::Rows(tests) => Counted {
                    rows: count(flag(*at, None)),
                    broken: (0..tests.len()).map(|test| count(flag(*at, Some(test)))).collect(),
                },
                Asks::Repeated(_) => {
                    let found: DuplicatesOutput = facts::read("check unique", next("check unique")?)?;
                    repeated = found.repeated;
                    Counted { rows: found.rows, broken: vec![found.duplicates] }
                }
            };
            let verdict = plan.judge(&counted);
            let passed = verdict.violations == 0;
            let outcome = CheckOutcome {
                name: check.name.clone(),
                severity: check.severity,
                passed,
                violations: verdict.violations,
                rows: counted.rows,
                message: if passed { format!("holds in {} rows", counted.rows) } else { verdict.message },
                examples: None,
            };
            out.push(Judged { at: *at, outcome, check, plan, broken: counted.broken, repeated });
        }
        Ok(out)
    }

    /// A look at the rows that break a check, if it is broken by any: what it is about first, then the job's key.
    pub fn look(&self, judged: &Judged<'_>) -> Option<FitRequest> {
        let (tests, about): (Vec<&Test>, Vec<&String>) = match &judged.plan.asks {
            _ if judged.outcome.passed => return None,
            Asks::Rows(tests) if tests.is_empty() => return None,
            Asks::Rows(tests) => {
                let broken = tests.iter().zip(&judged.broken).filter(|(_, rows)| **rows > 0);
                broken.map(|((column, test), _)| (test, column)).unzip()
            }
            Asks::Repeated(columns) => (Vec::new(), columns.iter().collect()),
        };
        let flags = tests.iter().enumerate().map(|(number, test)| Output {
            name: number.to_string(),
            source: Source::Flag { test: (*test).clone(), filter: judged.check.filter.clone() },
        });
        let mut outputs: Vec<Output> = flags.collect();
        let (inputs, key) = (self.frame.inputs(), &self.job.columns.key);
        let others = inputs.iter().map(|(name, ty)| (name, *ty)).filter(|(_, ty)| !self.tells_changes || *ty != Type::Text);
        let all = about.into_iter().chain(key).chain(others.map(|(name, _)| name));
        for name in all.filter(|name| inputs.iter().any(|(input, _)| input == *name)) {
            if outputs[tests.len()..].iter().all(|output| output.name != *name) {
                outputs.push(Output { name: name.clone(), source: Source::Glimpse(name.clone()) });
            }
        }
        let mut view = View { outputs, ..self.view() };
        if let Asks::Repeated(columns) = &judged.plan.asks {
            (view.row_ids, view.filter) = (RowIds::OfColumns(columns.clone()), judged.check.filter.clone());
        }
        let params = json!({"most": SHOWN, "flags": tests.len(), "ids": judged.repeated});
        Some(request(format!("look at {}", judged.check.name), ("examples", params), view))
    }
}

/// A check with what it came to.
pub struct Judged<'a> {
    /// Its place in the job.
    pub at: usize,
    /// What it came to.
    pub outcome: CheckOutcome,
    check: &'a Check,
    plan: &'a Plan,
    /// Of each test, rows that break the check.
    broken: Vec<u64>,
    /// Ids that several rows have.
    repeated: Vec<String>,
}

fn request(label: String, (name, params): (&str, Value), view: View) -> FitRequest {
    let program = ProgramSpec { name: name.into(), params, schema: view.schema() };
    FitRequest { label, view, program }
}

/// Name of a flag: number of the check and of its test, or of the rows that it looks at.
fn flag(check: usize, test: Option<usize>) -> String {
    test.map_or_else(|| format!("{check}:"), |test| format!("{check}:{test}"))
}

/// The rows that a check looks at, and what breaks it.
fn flags(at: usize, check: &Check, plan: &Plan) -> Vec<Output> {
    let source = |test: &Test| Source::Flag { test: test.clone(), filter: check.filter.clone() };
    let Asks::Rows(tests) = &plan.asks else { return Vec::new() };
    let broken = tests.iter().enumerate().map(|(test, (_, of))| Output { name: flag(at, Some(test)), source: source(of) });
    std::iter::once(Output { name: flag(at, None), source: source(&Test::Row) }).chain(broken).collect()
}
