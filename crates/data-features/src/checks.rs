//! Data quality checks: planning and evaluation of a job's `checks` section.
//!
//! By default, a check validates the *prepared rows*, the result of the job's `prepare` query. Checks are grouped by
//! the rows that they validate. All row-level checks of a group are counted in one pass. Each uniqueness check needs
//! its own pass, and so does collecting example rows for each failed check.
//!
//! This module does not read data. [`PlannedChecks`] describes each pass as a [`FitRequest`], which the caller runs,
//! and then evaluates the results.

use arrow::datatypes::Schema as ArrowSchema;
use serde_json::{Value, json};
use sheaf_errors::JobError;
use sheaf_errors::suggest::suggest_name;
use sheaf_job_spec::checks::no_look_ahead::LookAheadCheck;
use sheaf_job_spec::checks::outcome::CheckOutcome;
use sheaf_job_spec::checks::{CheckCounts, CheckInput, CheckPlan, CheckPlanner, RowPredicate, ViolationCounts, find_check};
use sheaf_job_spec::features::schema::FeatureSchema;
use sheaf_job_spec::features::statistics;
use sheaf_job_spec::{CheckSpec, Job};
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_statistics::counts::CountsOutput;
use sheaf_learn_statistics::duplicates::DuplicatesOutput;
use sheaf_sql_spec::{PREPARED, SqlQuery};
use sheaf_table_spec::{ColumnRoles, TableSpec, quote_identifier};

use crate::encoding::{EncodedOutput, EncodingSpec, OutputSource, RowIds};
use crate::features::{FeatureType, FitError, expression};
use crate::pipeline::FitRequest;
use crate::roles;
use crate::statistics::time_quantiles;

/// Maximum number of example rows reported for a failed check.
const MAX_EXAMPLE_ROWS: usize = 10;

/// The rows that a check validates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckSource {
    /// The prepared rows.
    Prepared,
    /// The rows of one of the job's tables or views.
    Table(String),
    /// The result of an SQL query.
    Query(String),
    /// The prepared rows, compared with their values as of earlier dates. Such a look-ahead check detects features that
    /// depend on data from the future.
    LookAhead(LookAheadCheck),
}

/// Information needed to plan the input rows of a check.
#[derive(Debug, Clone, Copy)]
pub struct CheckContext<'a> {
    /// Schema of the prepared rows.
    pub prepared_schema: &'a ArrowSchema,
    /// Cutoff dates for [`CheckSource::LookAhead`], in nanoseconds since the Unix epoch.
    pub cutoff_dates: &'a [i64],
}

/// Returns the request that computes the cutoff dates of a look-ahead check: `check.dates` evenly spaced quantiles of
/// the time column.
///
/// # Errors
/// Returns an error if the prepared rows have no time column.
pub fn cutoff_dates_request(job: &Job, check: &LookAheadCheck, prepared_schema: &ArrowSchema) -> Result<FitRequest, JobError> {
    let inputs = roles::to_feature_schema(prepared_schema).inputs();
    let quantiles: Vec<f64> = (1..=check.dates).map(|index| f64::from(index) / f64::from(check.dates)).collect();
    Ok(time_quantiles::quantiles_request(check.time_column(job, &inputs)?, prepared_schema, &quantiles))
}

impl CheckSource {
    /// Returns a job whose prepared rows are this source's rows. `path` is the job-file path of the first check that
    /// uses the source.
    ///
    /// # Errors
    /// Returns an error if the table does not exist, or if a look-ahead check lacks the time columns that it needs.
    pub fn to_job(&self, job: &Job, path: &str, context: CheckContext<'_>) -> Result<Job, JobError> {
        let mut tables = job.tables.clone();
        let prepare = match self {
            CheckSource::Prepared => return Ok(job.clone()),
            CheckSource::Table(name) => {
                let Some(index) = tables.iter().position(|table| table.name == *name) else {
                    let names = tables.iter().map(|table| table.name.as_str()).chain([PREPARED]);
                    let hint = suggest_name(name, names.clone(), "available tables:");
                    return Err(JobError::at(format!("{path}.table"), format!("unknown table `{name}`")).hint(hint));
                };
                // A job without `prepare` reads its last table.
                tables.truncate(index + 1);
                None
            }
            CheckSource::Query(sql) => {
                // Expose the prepared rows to the query as a view, unless the job has a table of that name.
                let last_table_sql = tables.last().map(|table| format!("SELECT * FROM {}", quote_identifier(&table.name)));
                let prepared_sql = job.prepare.clone().or(last_table_sql).unwrap_or_default();
                if tables.iter().all(|table| table.name != PREPARED) {
                    tables.push(TableSpec::view(PREPARED, prepared_sql));
                }
                Some(sql.clone())
            }
            CheckSource::LookAhead(check) => {
                let (views, sql) = check.comparison_query(
                    job,
                    &roles::to_feature_schema(context.prepared_schema).inputs(),
                    context.cutoff_dates,
                )?;
                tables = views;
                Some(sql)
            }
        };
        let Job { version, name, seed, params, shard_rows, python, functions, sql_models, .. } = job.clone();
        Ok(Job {
            refresh: false,
            pool: None,
            catalog: None,
            monitor: None,
            script: None,
            tune: None,
            version,
            name,
            seed,
            params,
            tables,
            prepare,
            shard_rows,
            python,
            functions,
            sql_models,
            scoring: None,
            forecast: None,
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
        (CheckInput::PointInTime(look_ahead), _) => CheckSource::LookAhead(look_ahead),
        (CheckInput::Rows, Some(table)) => CheckSource::Table(table.clone()),
        (CheckInput::Rows, None) => CheckSource::Prepared,
    }
}

/// Returns whether `check` may read `table`, either directly or because its query mentions the name.
pub(crate) fn may_read(check: &CheckSpec, table: &str) -> bool {
    match check_source(check) {
        CheckSource::Table(name) => name == table,
        CheckSource::Query(query) => SqlQuery::decode(&query).mentions(table),
        CheckSource::Prepared | CheckSource::LookAhead(_) => false,
    }
}

/// Checks that validate the same rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckGroup {
    /// The rows to validate.
    pub source: CheckSource,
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
    let mut groups: Vec<CheckGroup> = Vec::new();
    for (index, source) in job.checks.iter().map(check_source).enumerate() {
        match groups.iter_mut().find(|group| group.source == source) {
            Some(group) => group.checks.push(index),
            None => groups.push(CheckGroup { source, checks: vec![index] }),
        }
    }
    groups
}

/// Returns the number of additional datasets that are prepared only for checks.
pub fn extra_dataset_count(job: &Job) -> usize {
    group_checks(job).iter().filter(|group| group.source != CheckSource::Prepared).count()
}

/// The checks of one group, planned against the schema of its rows.
pub struct PlannedChecks<'a> {
    job: &'a Job,
    /// Whether the rows are the output of a look-ahead check, whose string columns only describe what changed.
    is_change_report: bool,
    schema: FeatureSchema,
    /// Each check with its index in the job's `checks` and its plan.
    checks: Vec<(usize, &'a CheckSpec, CheckPlan)>,
}

impl<'a> PlannedChecks<'a> {
    /// Plans the checks of `group` against the schema of its rows.
    ///
    /// # Errors
    /// Returns all validation errors, each with its path in the job file.
    pub fn new(job: &'a Job, group: &CheckGroup, row_schema: &ArrowSchema) -> Result<Self, Vec<JobError>> {
        let schema = roles::to_feature_schema(row_schema);
        let (mut checks, mut errors) = (Vec::new(), Vec::new());
        let role_columns: Vec<String> = job.columns.key.iter().chain(&job.columns.time).cloned().collect();
        for index in &group.checks {
            let check = &job.checks[*index];
            let path = format!("checks[{index}].{}", check.rule.kind);
            let (sql, params, role_columns) = (&expression::ExpressionPlanner, &job.params, role_columns.clone());
            let mut planner = CheckPlanner { schema: &schema, sql, params, role_columns, path: path.clone(), errors: Vec::new() };
            let Some(kind) = find_check(&check.rule.kind) else {
                errors.push(JobError::at(path, format!("`{}` is not a kind of check", check.rule.kind)));
                continue;
            };
            // Validate the arguments here too, because jobs submitted through the API bypass the job file parser.
            if let Value::Object(args) = &check.rule.args
                && let Err((_, message, hint)) = (kind.normalize)(args.clone())
            {
                planner.error(message, hint);
            }
            let plan_result = (kind.plan)(&check.rule.args, &mut planner);
            if let Some(filter) = &check.filter {
                planner.path = format!("checks[{index}].where");
                planner.validate_predicate(filter);
            }
            errors.append(&mut planner.errors);
            match plan_result {
                Ok(plan) => checks.push((*index, check, plan)),
                Err(error) => errors.push(JobError::at(path, error.to_string())),
            }
        }
        let is_change_report = matches!(group.source, CheckSource::LookAhead(_));
        if errors.is_empty() { Ok(Self { job, is_change_report, schema, checks }) } else { Err(errors) }
    }

    /// Returns an encoding specification over the group's columns, without any outputs.
    fn base_encoding(&self) -> EncodingSpec {
        EncodingSpec { params: self.job.params.clone(), ..EncodingSpec::new(self.schema.inputs()) }
    }

    /// Returns the statistics to compute: one `counts` request if any check needs it, followed by one `duplicates`
    /// request per uniqueness check.
    pub fn requests(&self) -> Vec<FitRequest> {
        let mut requests = Vec::new();
        let indicators: Vec<EncodedOutput> =
            self.checks.iter().flat_map(|(index, check, plan)| indicator_outputs(*index, check, plan)).collect();
        if !indicators.is_empty() {
            requests.push(fit_request(
                "check rows".into(),
                ("counts", json!({})),
                EncodingSpec { outputs: indicators, ..self.base_encoding() },
            ));
        }
        for (_, check, plan) in &self.checks {
            if let CheckCounts::Duplicates(columns) = &plan.counts {
                let row_ids = RowIds::OfColumns(columns.clone());
                let encoding = EncodingSpec { row_ids, filter: check.filter.clone(), ..self.base_encoding() };
                requests.push(fit_request(format!("check unique {}", columns.join(", ")), ("duplicates", json!({})), encoding));
            }
        }
        requests
    }

    /// Returns the results that the requests would produce for an empty dataset.
    pub fn empty_results(&self) -> Vec<Value> {
        let empty_result = |request: &FitRequest| match request.program.name.as_str() {
            "duplicates" => json!({"rows": 0, "distinct": 0, "duplicates": 0}),
            _ => json!(CountsOutput::default()),
        };
        self.requests().iter().map(empty_result).collect()
    }

    /// Evaluates each check from `results`, which must be in the order of [`Self::requests`].
    ///
    /// # Errors
    /// Returns an error if a result is missing or malformed.
    pub fn evaluate(&self, results: &[Value]) -> Result<Vec<EvaluatedCheck<'_>>, FitError> {
        let mut results = results.iter();
        let mut next_result = |label: &str| {
            let missing = || FitError::Data(format!("the result of `{label}` is missing"));
            results.next().cloned().ok_or_else(missing)
        };
        let has_row_checks = self.checks.iter().any(|(_, _, plan)| matches!(plan.counts, CheckCounts::Rows(_)));
        let counts: CountsOutput = if has_row_checks {
            statistics::decode_result("check rows", next_result("check rows")?)?
        } else {
            CountsOutput::default()
        };
        // An empty dataset has no counts.
        let count =
            |name: String| counts.overall.columns.iter().find(|column| column.name == name).map_or(0, |column| column.count);
        let mut evaluated_checks = Vec::new();
        for (index, check, plan) in &self.checks {
            let mut duplicate_ids = Vec::new();
            let violation_counts = match &plan.counts {
                CheckCounts::Rows(tests) => ViolationCounts {
                    rows: count(indicator_name(*index, None)),
                    violations: (0..tests.len()).map(|test| count(indicator_name(*index, Some(test)))).collect(),
                },
                CheckCounts::Duplicates(_) => {
                    let duplicates: DuplicatesOutput = statistics::decode_result("check unique", next_result("check unique")?)?;
                    duplicate_ids = duplicates.duplicated_ids;
                    ViolationCounts { rows: duplicates.rows, violations: vec![duplicates.duplicates] }
                }
            };
            let verdict = plan.evaluate(&violation_counts);
            let passed = verdict.violations == 0;
            let message = match violation_counts.rows {
                _ if !passed => verdict.message,
                // A query passes by returning no rows.
                0 => "passed".to_owned(),
                rows => format!("passed on {rows} rows"),
            };
            let outcome = CheckOutcome {
                name: check.name.clone(),
                severity: check.severity,
                passed,
                violations: verdict.violations,
                rows: violation_counts.rows,
                message,
                examples: None,
            };
            evaluated_checks.push(EvaluatedCheck {
                index: *index,
                outcome,
                check,
                plan,
                violations: violation_counts.violations,
                duplicate_ids,
            });
        }
        Ok(evaluated_checks)
    }

    /// Returns a request for example rows that violate a failed check, or `None` if there are none to show. The checked
    /// columns come first, followed by the job's key.
    pub fn examples_request(&self, evaluated: &EvaluatedCheck<'_>) -> Option<FitRequest> {
        let (tests, checked_columns): (Vec<&RowPredicate>, Vec<&String>) = match &evaluated.plan.counts {
            _ if evaluated.outcome.passed => return None,
            CheckCounts::Rows(tests) if tests.is_empty() => return None,
            CheckCounts::Rows(tests) => {
                let failed_tests = tests.iter().zip(&evaluated.violations).filter(|(_, rows)| **rows > 0);
                failed_tests.map(|((column, test), _)| (test, column)).unzip()
            }
            CheckCounts::Duplicates(columns) => (Vec::new(), columns.iter().collect()),
        };
        // The outputs are one indicator column per failed test, followed by the columns to display.
        let indicators = tests.iter().enumerate().map(|(index, test)| EncodedOutput {
            name: index.to_string(),
            source: OutputSource::Flag { test: (*test).clone(), filter: evaluated.check.filter.clone() },
        });
        let mut outputs: Vec<EncodedOutput> = indicators.collect();
        let (inputs, key) = (self.schema.inputs(), &self.job.columns.key);
        let other_columns =
            inputs.iter().map(|(name, ty)| (name, *ty)).filter(|(_, ty)| !self.is_change_report || *ty != FeatureType::Text);
        let column_names = checked_columns.into_iter().chain(key).chain(other_columns.map(|(name, _)| name));
        // Add each printable column once. The first `tests.len()` outputs are the indicator columns.
        for name in column_names.filter(|name| {
            inputs.iter().any(|(input, ty)| input == *name && !matches!(ty, FeatureType::Binary | FeatureType::TextList))
        }) {
            if outputs[tests.len()..].iter().all(|output| output.name != *name) {
                outputs.push(EncodedOutput { name: name.clone(), source: OutputSource::AbbreviatedText(name.clone()) });
            }
        }
        let mut encoding = EncodingSpec { outputs, ..self.base_encoding() };
        if let CheckCounts::Duplicates(columns) = &evaluated.plan.counts {
            (encoding.row_ids, encoding.filter) = (RowIds::OfColumns(columns.clone()), evaluated.check.filter.clone());
        }
        // For the `examples` statistic, `most` is the maximum number of rows and `flags` the number of indicator
        // columns.
        let params = json!({"most": MAX_EXAMPLE_ROWS, "flags": tests.len(), "ids": evaluated.duplicate_ids});
        Some(fit_request(format!("collect example violations of {}", evaluated.check.name), ("examples", params), encoding))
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

/// Builds a request to run the statistic `name` with `params` over the rows that `view` encodes.
fn fit_request(label: String, (name, params): (&str, Value), view: EncodingSpec) -> FitRequest {
    let program = ProgramSpec { name: name.into(), params, schema: view.schema() };
    FitRequest { label, encoding: view, program }
}

/// Returns the name of the indicator column for one test of a check, or for all rows in the check's scope if `test` is
/// `None`.
fn indicator_name(check: usize, test: Option<usize>) -> String {
    test.map_or_else(|| format!("{check}:"), |test| format!("{check}:{test}"))
}

/// Returns the indicator columns of a check: one for the rows in its scope, and one per test for the violations.
fn indicator_outputs(index: usize, check: &CheckSpec, plan: &CheckPlan) -> Vec<EncodedOutput> {
    let source = |test: &RowPredicate| OutputSource::Flag { test: test.clone(), filter: check.filter.clone() };
    let CheckCounts::Rows(tests) = &plan.counts else { return Vec::new() };
    let violations = tests
        .iter()
        .enumerate()
        .map(|(test, (_, predicate))| EncodedOutput { name: indicator_name(index, Some(test)), source: source(predicate) });
    std::iter::once(EncodedOutput { name: indicator_name(index, None), source: source(&RowPredicate::AllRows) })
        .chain(violations)
        .collect()
}
