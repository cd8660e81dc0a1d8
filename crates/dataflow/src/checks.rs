//! Data quality checks: planning and evaluation of a job's `checks` section.
//!
//! Checks are grouped by the rows that they validate. All row-level checks of a group are counted in one pass. Each
//! uniqueness check needs its own pass, and so does collecting example rows for each failed check.

use arrow::datatypes::Schema as ArrowSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sheaf_job::checks::no_look_ahead::LookAheadCheck;
use sheaf_job::checks::{CheckCounts, CheckInput, CheckPlan, CheckPlanner, PREPARED, RowPredicate, ViolationCounts, find_check};
use sheaf_job::features::frame::{FeatureSchema, suggest_name};
use sheaf_job::features::statistics;
use sheaf_job::{CheckSeverity, CheckSpec, ColumnRoles, Job, JobError, TableSpec};
use sheaf_learn::program::ProgramSpec;
use sheaf_learn::statistics::counts::CountsOutput;
use sheaf_learn::statistics::duplicates::DuplicatesOutput;
use sheaf_learn::statistics::examples::ExamplesOutput;

use crate::features::{FeatureType, FitError, expression};
use crate::pipeline::FitRequest;
use crate::view::{EncodedOutput, EncodingSpec, OutputSource, RowIds};
use crate::{roles, time_quantiles};

/// Maximum number of example rows reported for a failed check.
const MAX_EXAMPLE_ROWS: usize = 10;

/// The result of one data quality check.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckOutcome {
    /// Name of the check.
    pub name: String,
    /// Whether a failure is an error or a warning.
    pub severity: CheckSeverity,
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
pub enum CheckSource {
    /// The prepared rows.
    Prepared,
    /// The rows of one of the job's tables or views.
    Table(String),
    /// The result of an SQL query.
    Query(String),
    /// The prepared rows, compared with their values as of earlier dates (a look-ahead check).
    Past(LookAheadCheck),
}

/// Information needed to plan the input rows of a check.
#[derive(Debug, Clone, Copy)]
pub struct CheckContext<'a> {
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
pub fn cutoff_dates_request(job: &Job, past: &LookAheadCheck, prepared: &ArrowSchema) -> Result<FitRequest, JobError> {
    let inputs = roles::columns(prepared).inputs();
    let quantiles: Vec<f64> = (1..=past.dates).map(|part| f64::from(part) / f64::from(past.dates)).collect();
    Ok(time_quantiles::quantiles_request(past.time_column(job, &inputs)?, prepared, &quantiles))
}

impl CheckSource {
    /// Returns a job whose prepared rows are this source's rows. `place` is the job-file path of the first check that
    /// uses the source.
    ///
    /// # Errors
    /// Returns an error if the table does not exist, or if a look-ahead check lacks the time columns that it needs.
    pub fn to_job(&self, job: &Job, place: &str, context: CheckContext<'_>) -> Result<Job, JobError> {
        let mut tables = job.tables.clone();
        let prepare = match self {
            CheckSource::Prepared => return Ok(job.clone()),
            CheckSource::Table(name) => {
                let Some(index) = tables.iter().position(|table| table.name == *name) else {
                    let names = tables.iter().map(|table| table.name.as_str()).chain([PREPARED]);
                    let hint = suggest_name(name, names.clone(), "there are:");
                    return Err(JobError::at(format!("{place}.table"), format!("unknown table `{name}`")).hint(hint));
                };
                // A job without `prepare` reads its last table.
                tables.truncate(index + 1);
                None
            }
            CheckSource::Query(sql) => {
                let last = tables.last().map(|table| format!("SELECT * FROM \"{}\"", table.name.replace('"', "\"\"")));
                let prepared = job.prepare.clone().or(last).unwrap_or_default();
                if tables.iter().all(|table| table.name != PREPARED) {
                    tables.push(TableSpec::view(PREPARED, prepared));
                }
                Some(sql.clone())
            }
            CheckSource::Past(past) => {
                let (views, sql) = past.comparison_query(job, &roles::columns(context.prepared).inputs(), context.dates)?;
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
            columns: ColumnRoles::default(),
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
fn check_source(check: &CheckSpec) -> CheckSource {
    let kind = find_check(&check.rule.kind);
    match (kind.map_or(CheckInput::Rows, |kind| (kind.input)(&check.rule.args, check.table.as_deref())), &check.table) {
        (CheckInput::Query(query), _) => CheckSource::Query(query),
        (CheckInput::PointInTime(past), _) => CheckSource::Past(past),
        (CheckInput::Rows, Some(table)) => CheckSource::Table(table.clone()),
        (CheckInput::Rows, None) => CheckSource::Prepared,
    }
}

/// Returns whether `check` may read `table`, either directly or because its query mentions the name.
pub(crate) fn may_read(check: &CheckSpec, table: &str) -> bool {
    match check_source(check) {
        CheckSource::Table(name) => name == table,
        CheckSource::Query(query) => query.contains(table),
        CheckSource::Prepared | CheckSource::Past(_) => false,
    }
}

/// Checks that validate the same rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckGroup {
    /// The rows to validate.
    pub rows: CheckSource,
    /// Indices into the job's `checks`, in ascending order.
    pub checks: Vec<usize>,
}

impl CheckGroup {
    /// Returns the job-file path of the group's first check.
    pub fn job_path(&self) -> String {
        format!("checks[{}]", self.checks[0])
    }
}

/// Groups the job's checks by the rows that they validate.
pub fn group_checks(job: &Job) -> Vec<CheckGroup> {
    let mut out: Vec<CheckGroup> = Vec::new();
    for (index, rows) in job.checks.iter().map(check_source).enumerate() {
        match out.iter_mut().find(|group| group.rows == rows) {
            Some(group) => group.checks.push(index),
            None => out.push(CheckGroup { rows, checks: vec![index] }),
        }
    }
    out
}

/// Returns the number of additional datasets that are prepared only for checks.
pub fn extra_dataset_count(job: &Job) -> usize {
    group_checks(job).iter().filter(|group| group.rows != CheckSource::Prepared).count()
}

/// The checks of one group, planned against the schema of its rows.
pub struct PlannedChecks<'a> {
    job: &'a Job,
    /// Whether the rows are the output of a look-ahead check, whose string columns only describe what changed.
    is_change_report: bool,
    frame: FeatureSchema,
    checks: Vec<(usize, &'a CheckSpec, CheckPlan)>,
}

impl<'a> PlannedChecks<'a> {
    /// Plans the checks of `group` against the schema `rows`.
    ///
    /// # Errors
    /// Returns all validation errors, each with its path in the job file.
    pub fn new(job: &'a Job, group: &CheckGroup, rows: &ArrowSchema) -> Result<Self, Vec<JobError>> {
        let frame = roles::columns(rows);
        let (mut checks, mut errors) = (Vec::new(), Vec::new());
        let beside: Vec<String> = job.columns.key.iter().chain(&job.columns.time).cloned().collect();
        for index in &group.checks {
            let check = &job.checks[*index];
            let path = format!("checks[{index}].{}", check.rule.kind);
            let (sql, params, beside) = (&expression::ExpressionPlanner, &job.params, beside.clone());
            let mut scope =
                CheckPlanner { frame: &frame, sql, params, role_columns: beside, path: path.clone(), errors: Vec::new() };
            let Some(kind) = find_check(&check.rule.kind) else {
                errors.push(JobError::at(path, format!("`{}` is not a kind of check", check.rule.kind)));
                continue;
            };
            // Validate the arguments here too, because jobs submitted through the API bypass the job file parser.
            if let Value::Object(written) = &check.rule.args
                && let Err((_, message, hint)) = (kind.normalize)(written.clone())
            {
                scope.error(message, hint);
            }
            let planned = (kind.plan)(&check.rule.args, &mut scope);
            if let Some(filter) = &check.filter {
                scope.path = format!("checks[{index}].where");
                scope.validate_predicate(filter);
            }
            errors.append(&mut scope.errors);
            match planned {
                Ok(plan) => checks.push((*index, check, plan)),
                Err(error) => errors.push(JobError::at(path, error.to_string())),
            }
        }
        let tells_changes = matches!(group.rows, CheckSource::Past(_));
        if errors.is_empty() { Ok(Self { job, is_change_report: tells_changes, frame, checks }) } else { Err(errors) }
    }

    fn view(&self) -> EncodingSpec {
        EncodingSpec { params: self.job.params.clone(), ..EncodingSpec::new(self.frame.inputs()) }
    }

    /// Returns the statistics to compute: one `counts` request if any check needs it, followed by one `duplicates`
    /// request per uniqueness check.
    pub fn requests(&self) -> Vec<FitRequest> {
        let mut out = Vec::new();
        let flags: Vec<EncodedOutput> = self.checks.iter().flat_map(|(at, check, plan)| flag_outputs(*at, check, plan)).collect();
        if !flags.is_empty() {
            out.push(fit_request("check rows".into(), ("counts", json!({})), EncodingSpec { outputs: flags, ..self.view() }));
        }
        for (_, check, plan) in &self.checks {
            if let CheckCounts::Duplicates(columns) = &plan.counts {
                let row_ids = RowIds::OfColumns(columns.clone());
                let view = EncodingSpec { row_ids, filter: check.filter.clone(), ..self.view() };
                out.push(fit_request(format!("check unique {}", columns.join(", ")), ("duplicates", json!({})), view));
            }
        }
        out
    }

    /// Returns the results that the requests would produce for an empty dataset.
    pub fn empty_results(&self) -> Vec<Value> {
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
    pub fn evaluate(&self, results: &[Value]) -> Result<Vec<EvaluatedCheck<'_>>, FitError> {
        let mut results = results.iter();
        let mut next = |label: &str| {
            let missing = || FitError::Data(format!("the result of `{label}` is missing"));
            results.next().cloned().ok_or_else(missing)
        };
        let has_row_checks = self.checks.iter().any(|(_, _, plan)| matches!(plan.counts, CheckCounts::Rows(_)));
        let counts: CountsOutput =
            if has_row_checks { statistics::decode_result("check rows", next("check rows")?)? } else { CountsOutput::default() };
        // An empty dataset has no counts.
        let count = |name: String| counts.all.columns.iter().find(|column| column.name == name).map_or(0, |column| column.count);
        let mut out = Vec::new();
        for (at, check, plan) in &self.checks {
            let mut repeated = Vec::new();
            let counted = match &plan.counts {
                CheckCounts::Rows(tests) => ViolationCounts {
                    rows: count(flag_name(*at, None)),
                    violations: (0..tests.len()).map(|test| count(flag_name(*at, Some(test)))).collect(),
                },
                CheckCounts::Duplicates(_) => {
                    let found: DuplicatesOutput = statistics::decode_result("check unique", next("check unique")?)?;
                    repeated = found.repeated;
                    ViolationCounts { rows: found.rows, violations: vec![found.duplicates] }
                }
            };
            let verdict = plan.evaluate(&counted);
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
            out.push(EvaluatedCheck {
                index: *at,
                outcome,
                check,
                plan,
                violations: counted.violations,
                duplicate_ids: repeated,
            });
        }
        Ok(out)
    }

    /// Returns a request for example rows that violate a failed check, or `None` if there are none to show. The checked
    /// columns come first, followed by the job's key.
    pub fn examples_request(&self, evaluated: &EvaluatedCheck<'_>) -> Option<FitRequest> {
        let (tests, checked_columns): (Vec<&RowPredicate>, Vec<&String>) = match &evaluated.plan.counts {
            _ if evaluated.outcome.passed => return None,
            CheckCounts::Rows(tests) if tests.is_empty() => return None,
            CheckCounts::Rows(tests) => {
                let broken = tests.iter().zip(&evaluated.violations).filter(|(_, rows)| **rows > 0);
                broken.map(|((column, test), _)| (test, column)).unzip()
            }
            CheckCounts::Duplicates(columns) => (Vec::new(), columns.iter().collect()),
        };
        let flags = tests.iter().enumerate().map(|(number, test)| EncodedOutput {
            name: number.to_string(),
            source: OutputSource::Flag { test: (*test).clone(), filter: evaluated.check.filter.clone() },
        });
        let mut outputs: Vec<EncodedOutput> = flags.collect();
        let (inputs, key) = (self.frame.inputs(), &self.job.columns.key);
        let others =
            inputs.iter().map(|(name, ty)| (name, *ty)).filter(|(_, ty)| !self.is_change_report || *ty != FeatureType::Text);
        let all = checked_columns.into_iter().chain(key).chain(others.map(|(name, _)| name));
        for name in all.filter(|name| inputs.iter().any(|(input, _)| input == *name)) {
            if outputs[tests.len()..].iter().all(|output| output.name != *name) {
                outputs.push(EncodedOutput { name: name.clone(), source: OutputSource::Glimpse(name.clone()) });
            }
        }
        let mut view = EncodingSpec { outputs, ..self.view() };
        if let CheckCounts::Duplicates(columns) = &evaluated.plan.counts {
            (view.row_ids, view.filter) = (RowIds::OfColumns(columns.clone()), evaluated.check.filter.clone());
        }
        let params = json!({"most": MAX_EXAMPLE_ROWS, "flags": tests.len(), "ids": evaluated.duplicate_ids});
        Some(fit_request(format!("collect example violations of {}", evaluated.check.name), ("examples", params), view))
    }
}

/// A check together with its outcome.
pub struct EvaluatedCheck<'a> {
    /// Index into the job's `checks`.
    pub index: usize,
    /// The result of the check.
    pub outcome: CheckOutcome,
    check: &'a CheckSpec,
    plan: &'a CheckPlan,
    /// Number of violating rows for each test of the check.
    violations: Vec<u64>,
    /// Row IDs that occur more than once.
    duplicate_ids: Vec<String>,
}

fn fit_request(label: String, (name, params): (&str, Value), view: EncodingSpec) -> FitRequest {
    let program = ProgramSpec { name: name.into(), params, schema: view.schema() };
    FitRequest { label, view, program }
}

/// Returns the name of the indicator column for one test of a check, or for all rows in the check's scope if `test` is
/// `None`.
fn flag_name(check: usize, test: Option<usize>) -> String {
    test.map_or_else(|| format!("{check}:"), |test| format!("{check}:{test}"))
}

/// Returns the indicator columns of a check: one for the rows in its scope, and one per test for the violations.
fn flag_outputs(index: usize, check: &CheckSpec, plan: &CheckPlan) -> Vec<EncodedOutput> {
    let source = |test: &RowPredicate| OutputSource::Flag { test: test.clone(), filter: check.filter.clone() };
    let CheckCounts::Rows(tests) = &plan.counts else { return Vec::new() };
    let violations =
        tests.iter().enumerate().map(|(test, (_, of))| EncodedOutput { name: flag_name(index, Some(test)), source: source(of) });
    std::iter::once(EncodedOutput { name: flag_name(index, None), source: source(&RowPredicate::Row) })
        .chain(violations)
        .collect()
}
