//! Data quality checks: planning and evaluation of a job's `checks` section.
//!
//! Checks are grouped by the rows that they validate. All row-level checks of a group are counted in one pass. Each
//! uniqueness check needs its own pass, and so does collecting example rows for each failed check.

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

/// Maximum number of example rows reported for a failed check.
const SHOWN: usize = 10;

/// The result of one data quality check.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckOutcome {
    /// Name of the check.
    pub name: String,
    /// Whether a failure is an error or a warning.
    pub severity: Severity,
    /// Whether the check passed.
    pub passed: bool,
    /// Number of values that violate the check. A failed row count check reports 1.
    pub violations: u64,
    /// Number of rows checked.
    pub rows: u64,
    /// A one-line summary for users.
    pub message: String,
    /// The first rows that violate the check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub examples: Option<ExamplesOutput>,
}

/// The rows that a check validates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rows {
    /// The prepared rows.
    Prepared,
    /// The rows of one of the job's tables or views.
    Table(String),
    /// The result of an SQL query.
    Query(String),
    /// The prepared rows, compared with their values as of earlier dates (a look-ahead check).
    Past(Past),
}

/// Information needed to plan the input rows of a check.
#[derive(Debug, Clone, Copy)]
pub struct Known<'a> {
    /// Schema of the prepared rows.
    pub prepared: &'a ArrowSchema,
    /// Cutoff dates for [`CheckSource::Past`], in nanoseconds since the Unix epoch.
    pub dates: &'a [i64],
}

/// Returns the request that computes the cutoff dates of a look-ahead check: `past.dates` evenly spaced quantiles of
/// the time column.
///
/// # Errors
/// Returns an error if the prepared rows have no time column.
pub fn dates(job: &Job, past: &Past, prepared: &ArrowSchema) -> Result<FitRequest, JobError> {
    let inputs = roles::columns(prepared).inputs();
    let shares: Vec<f64> = (1..=past.dates).map(|part| f64::from(part) / f64::from(past.dates)).collect();
    Ok(times::look(past.time(job, &inputs)?, prepared, &shares))
}

impl Rows {
    /// Returns a job whose prepared rows are this source's rows. `place` is the job-file path of the first check that
    /// uses the source.
    ///
    /// # Errors
    /// Returns an error if the table does not exist, or if a look-ahead check lacks the time columns that it needs.
    pub fn job(&self, job: &Job, place: &str, known: Known<'_>) -> Result<Job, JobError> {
        let mut tables = job.tables.clone();
        let prepare = match self {
            Rows::Prepared => return Ok(job.clone()),
            Rows::Table(name) => {
                let Some(at) = tables.iter().position(|table| table.name == *name) else {
                    let names = tables.iter().map(|table| table.name.as_str()).chain([PREPARED]);
                    let hint = meant(name, names.clone(), "there are:");
                    return Err(JobError::at(format!("{place}.table"), format!("unknown table `{name}`")).hint(hint));
                };
                // A job without `prepare` reads its last table.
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

/// Returns the source of the rows that `check` validates.
fn rows_of(check: &Check) -> Rows {
    let kind = called(&check.rule.kind);
    match (kind.map_or(About::Rows, |kind| (kind.about)(&check.rule.args, check.table.as_deref())), &check.table) {
        (About::Query(query), _) => Rows::Query(query),
        (About::Past(past), _) => Rows::Past(past),
        (About::Rows, Some(table)) => Rows::Table(table.clone()),
        (About::Rows, None) => Rows::Prepared,
    }
}

/// Returns whether `check` may read `table`, either directly or because its query mentions the name.
pub(crate) fn may_read(check: &Check, table: &str) -> bool {
    match rows_of(check) {
        Rows::Table(name) => name == table,
        Rows::Query(query) => query.contains(table),
        Rows::Prepared | Rows::Past(_) => false,
    }
}

/// Checks that validate the same rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// The rows to validate.
    pub rows: Rows,
    /// Indices into the job's `checks`, in ascending order.
    pub checks: Vec<usize>,
}

impl Group {
    /// Returns the job-file path of the group's first check.
    pub fn place(&self) -> String {
        format!("checks[{}]", self.checks[0])
    }
}

/// Groups the job's checks by the rows that they validate.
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

/// Returns the number of additional datasets that are prepared only for checks.
pub fn others(job: &Job) -> usize {
    groups(job).iter().filter(|group| group.rows != Rows::Prepared).count()
}

/// The checks of one group, planned against the schema of its rows.
pub struct Planned<'a> {
    job: &'a Job,
    /// Whether the rows are the output of a look-ahead check, whose string columns only describe what changed.
    tells_changes: bool,
    frame: Frame,
    checks: Vec<(usize, &'a Check, Plan)>,
}

impl<'a> Planned<'a> {
    /// Plans the checks of `group` against the schema `rows`.
    ///
    /// # Errors
    /// Returns all validation errors, each with its path in the job file.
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
            // Validate the arguments here too, because jobs submitted through the API bypass the job file parser.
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

    /// Returns the statistics to compute: one `counts` request if any check needs it, followed by one `duplicates`
    /// request per uniqueness check.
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

    /// Returns the results that the requests would produce for an empty dataset.
    pub fn of_no_rows(&self) -> Vec<Value> {
        let none = |request: &FitRequest| match request.program.name.as_str() {
            "duplicates" => json!({"rows": 0, "distinct": 0, "duplicates": 0}),
            _ => json!(CountsOutput::default()),
        };
        self.requests().iter().map(none).collect()
    }

    /// Evaluates each check from `results`, which must be in the order of [`Self::requests`].
    ///
    /// # Errors
    /// Returns an error if a result is missing or malformed.
    pub fn judge(&self, results: &[Value]) -> Result<Vec<Judged<'_>>, FitError> {
        let mut results = results.iter();
        let mut next = |label: &str| {
            let missing = || FitError::Data(format!("the result of `{label}` is missing"));
            results.next().cloned().ok_or_else(missing)
        };
        let any = self.checks.iter().any(|(_, _, plan)| matches!(plan.asks, Asks::Rows(_)));
        let counts: CountsOutput = if any { facts::read("check rows", next("check rows")?)? } else { CountsOutput::default() };
        // An empty dataset has no counts.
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
                message: if passed { format!("passed on {} rows", counted.rows) } else { verdict.message },
                examples: None,
            };
            out.push(Judged { at: *at, outcome, check, plan, broken: counted.broken, repeated });
        }
        Ok(out)
    }

    /// Returns a request for example rows that violate a failed check, or `None` if there are none to show. The checked
    /// columns come first, followed by the job's key.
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

/// A check together with its outcome.
pub struct Judged<'a> {
    /// Index into the job's `checks`.
    pub at: usize,
    /// The result of the check.
    pub outcome: CheckOutcome,
    check: &'a Check,
    plan: &'a Plan,
    /// Number of violating rows for each test of the check.
    broken: Vec<u64>,
    /// Row IDs that occur more than once.
    repeated: Vec<String>,
}

fn request(label: String, (name, params): (&str, Value), view: View) -> FitRequest {
    let program = ProgramSpec { name: name.into(), params, schema: view.schema() };
    FitRequest { label, view, program }
}

/// Returns the name of the indicator column for one test of a check, or for all rows in the check's scope if `test` is
/// `None`.
fn flag(check: usize, test: Option<usize>) -> String {
    test.map_or_else(|| format!("{check}:"), |test| format!("{check}:{test}"))
}

/// Returns the indicator columns of a check: one for the rows in its scope, and one per test for the violations.
fn flags(at: usize, check: &Check, plan: &Plan) -> Vec<Output> {
    let source = |test: &Test| Source::Flag { test: test.clone(), filter: check.filter.clone() };
    let Asks::Rows(tests) = &plan.asks else { return Vec::new() };
    let broken = tests.iter().enumerate().map(|(test, (_, of))| Output { name: flag(at, Some(test)), source: source(of) });
    std::iter::once(Output { name: flag(at, None), source: source(&Test::Row) }).chain(broken).collect()
}
