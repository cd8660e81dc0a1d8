//! `CREATE MODEL` and model reports in `sheaf sql`: runs their jobs, and replaces them by a query of the results.

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::util::display::array_value_to_string;
use serde_json::{Value, json};
use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_data_shards::query::wire::QueryResultDecoder;
use sheaf_errors::{ExecutionError, ExitReason, JobError};
use sheaf_job_spec::Job;
use sheaf_job_spec::sql_models::{CreateModel, ReportCall, ReportFunction, TRAINING_VIEW, evaluate, inspect};
use sheaf_learn::metrics::MAX_CONFUSION_CLASSES;
use sheaf_learn::registry;
use sheaf_model_registry::job_result::{JobResult, PerSplit};
use sheaf_model_registry::models::ModelRecord;
use sheaf_proto::v1;
use sheaf_proto::v1::run_query_response::Part;
use sheaf_sql_spec::sql_models::STATEMENT_PATH;
use sheaf_sql_syntax::statement::catalog::ExistingObjectRule;
use sheaf_sql_syntax::{SqlStatement, StatementKind};
use sheaf_table_spec::column_names::match_column;
use sheaf_table_spec::feature_type::FeatureType;
use sheaf_table_spec::{SqlDialect, TableSpec};

use super::python::check_remote_job;
use super::remote::RemoteCluster;
use super::sql_catalog::{add_to_request, select_mentioned};
use crate::command::job_outcome::{RunOutcome, job_error_from_proto, job_exit};
use crate::embedded::QueryClient;
use crate::error::CommandError;
use crate::render::ProgressReporter;
use crate::watch::interrupted;

/// A statement that runs jobs.
pub struct ModelStatement {
    request: v1::RunQueryRequest,
    statement: SqlStatement,
    /// A job that has only the statement's tables, parameters and functions.
    base: Job,
    creation: Option<CreateModel>,
    quiet: bool,
}

/// Converts an error in the text of a statement.
pub fn statement_error(error: JobError) -> CommandError {
    ExecutionError::from(error).into()
}

impl ModelStatement {
    /// Returns `None` for a statement that needs no model. `request` is the one that would run it.
    pub fn bind(statement: &SqlStatement, request: &v1::RunQueryRequest, quiet: bool) -> Result<Option<Self>, CommandError> {
        let mut base = Job::named("statement");
        base.tables = serde_json::from_slice(request.tables.as_bytes()).map_err(ExecutionError::internal)?;
        base.params = serde_json::from_slice(request.params.as_bytes()).map_err(ExecutionError::internal)?;
        base.functions = serde_json::from_slice(request.functions.as_bytes()).map_err(ExecutionError::internal)?;
        base.python = serde_json::from_slice(request.python.as_bytes()).map_err(ExecutionError::internal)?;
        base.catalog = serde_json::from_slice(request.catalog.as_bytes()).map_err(ExecutionError::internal)?;
        base.pool = (!request.pool.is_empty()).then(|| request.pool.clone());
        let creation = match &statement.kind {
            StatementKind::CreateModel(declared) => Some(CreateModel::bind(declared, &base.params).map_err(statement_error)?),
            _ => None,
        };
        if creation.is_none() && ReportCall::find_last(statement, &base.params).map_err(statement_error)?.is_none() {
            return Ok(None);
        }
        if request.explain {
            return Err(CommandError::usage("--explain does not apply to CREATE MODEL or ML.EVALUATE; explain their SELECT"));
        }
        // A job's `now()` is the time at which it is accepted, so only `$now` could follow the flag.
        if request.now_ns.is_some() {
            return Err(CommandError::usage("--now does not apply to CREATE MODEL or ML.EVALUATE; pass the time with --set"));
        }
        Ok(Some(Self { request: request.clone(), statement: statement.clone(), base, creation, quiet }))
    }

    /// Runs the jobs, and returns the query that produces the statement's result.
    pub async fn run(mut self, cluster: &RemoteCluster, client: &QueryClient) -> Result<v1::RunQueryRequest, CommandError> {
        let sql = match &self.creation {
            Some(creation) => {
                let version = self.create_model(creation, cluster, client).await?;
                let version = version.ok_or_else(|| ExecutionError::internal("the model has no version"))?;
                format!("SELECT '{}' AS \"model\", {version} AS \"version\"", creation.name)
            }
            None => {
                self.replace_reports(cluster).await?;
                self.statement.sql.encode()
            }
        };
        // The query would warn about the tables that only the jobs have read.
        add_to_request(&select_mentioned(&self.base, if self.creation.is_none() { sql.as_str() } else { "" }), &mut self.request);
        Ok(v1::RunQueryRequest { sql, ..self.request })
    }

    /// Replaces each call of a [`ReportFunction`] by a view of its result.
    async fn replace_reports(&mut self, cluster: &RemoteCluster) -> Result<(), CommandError> {
        while let Some(call) = ReportCall::find_last(&self.statement, &self.base.params).map_err(statement_error)? {
            let record = cluster.resolve_model(&call.reference).await?;
            let version = record.pinned_reference();
            let lacks = |part: &str| CommandError::usage(format!("{version} has no {part}"));
            let result = match call.function {
                ReportFunction::Evaluate | ReportFunction::ConfusionMatrix => self.evaluate_model(&call, record, cluster).await?,
                ReportFunction::Weights => {
                    let coefficients = record.coefficients.ok_or_else(|| lacks("weights; use ML.GLOBAL_EXPLAIN"))?;
                    inspect::select_weights(record.intercept, coefficients)
                }
                ReportFunction::Centroids => {
                    inspect::select_centroids(&record.centers.ok_or_else(|| lacks("centroids; pass a clustering model"))?)
                }
                ReportFunction::GlobalExplain => inspect::select_attributions(&version, record.job, &mut self.base),
            };
            let sql = call.replace(&self.statement.sql, result, &mut self.base);
            self.statement = SqlStatement::parse(&sql).map_err(|error| statement_error(error.into_job_error(STATEMENT_PATH)))?;
        }
        Ok(())
    }

    /// Trains and publishes the model, and returns its version.
    async fn create_model(
        &self,
        creation: &CreateModel,
        cluster: &RemoteCluster,
        client: &QueryClient,
    ) -> Result<Option<u32>, CommandError> {
        match (cluster.resolve_model(&creation.name).await, creation.if_exists) {
            (Ok(record), ExistingObjectRule::Keep) => return Ok(record.version),
            (Ok(record), ExistingObjectRule::Fail) => {
                let existing = record.pinned_reference();
                return Err(CommandError::usage(format!(
                    "{existing} already exists; write CREATE OR REPLACE MODEL to add a version"
                )));
            }
            (Err(error), _) if error.exit != ExitReason::NotFound => return Err(error),
            _ => {}
        }
        let (schema, classes) = tokio::select! {
            description = self.describe_training_rows(creation, client) => description?,
            () = interrupted() => return Err(CommandError::new(ExitReason::Interrupted, "interrupted; nothing was trained")),
        };
        let job = creation.build_job(&self.base, &schema, &classes).map_err(statement_error)?;
        let job =
            Job { functions: self.base.functions.clone(), python: self.base.python.clone(), pool: self.base.pool.clone(), ..job };
        let result = self.run_job(job, cluster).await?;
        Ok(result.model.get().and_then(|model| model.version.get().copied()))
    }

    /// Returns the columns of the training rows, and the three smallest classes of a classifier.
    async fn describe_training_rows(
        &self,
        creation: &CreateModel,
        client: &QueryClient,
    ) -> Result<(SchemaRef, Vec<Value>), CommandError> {
        let mut tables = self.base.tables.clone();
        tables.push(TableSpec::view(TRAINING_VIEW, creation.query.encode()));
        let to_request = |sql: String| v1::RunQueryRequest {
            sql,
            tables: json!(tables).to_string(),
            max_rows: 0,
            max_bytes: 0,
            ..self.request.clone()
        };
        let (schema, _) = collect_rows(client.clone(), to_request(format!("SELECT * FROM {TRAINING_VIEW} LIMIT 0"))).await?;
        let mut classes = Vec::new();
        // The job reports a label column that does not exist.
        let names = schema.fields().iter().map(|field| field.name().as_str());
        let label = creation.class_column().and_then(|name| match_column(name, names, "").ok()?);
        if let Some(field) = label.and_then(|name| schema.field_with_name(name).ok()) {
            let label = SqlDialect::Sheaf.quote(field.name());
            let sql = format!("SELECT DISTINCT {label} FROM {TRAINING_VIEW} WHERE {label} IS NOT NULL ORDER BY 1 LIMIT 3");
            let is_text = FeatureType::from_arrow(field.data_type()) == Some(FeatureType::Text);
            for batch in collect_rows(client.clone(), to_request(sql)).await?.1 {
                for row in 0..batch.num_rows() {
                    let text = array_value_to_string(batch.column(0), row).map_err(ExecutionError::internal)?;
                    classes.push(serde_json::from_str::<Value>(&text).ok().filter(|_| !is_text).unwrap_or(Value::String(text)));
                }
            }
        }
        Ok((schema, classes))
    }

    /// Returns the query of a model's metrics or confusion matrix, for the call's rows or from training.
    async fn evaluate_model(
        &self,
        call: &ReportCall,
        record: ModelRecord,
        cluster: &RemoteCluster,
    ) -> Result<String, CommandError> {
        let version = record.pinned_reference();
        let lacks = |part: &str| CommandError::usage(format!("{version} has no {part}"));
        let trained_task = record.job.train.as_ref().and_then(|train| registry::task(&train.algorithm, &train.params));
        let task = record.result.task.or(trained_task).filter(|task| task.has_metrics());
        let task = task.ok_or_else(|| lacks("metrics; see `sheaf models show`"))?;
        let result = match &call.rows {
            Some(rows) => {
                let job = evaluate::build_evaluation_job(rows, &self.base, version.clone(), &record.job, task);
                self.run_job(job, cluster).await?
            }
            None => record.result,
        };
        if call.function == ReportFunction::ConfusionMatrix {
            let query = select_split(result.confusion).as_ref().map(evaluate::select_confusion_matrix);
            return query.ok_or_else(|| {
                lacks(&format!("confusion matrix; pass a classifier of at most {MAX_CONFUSION_CLASSES} classes, and rows"))
            });
        }
        let query = select_split(result.metrics).map(|metrics| evaluate::select_metrics(task, &metrics));
        query.ok_or_else(|| lacks("stored metrics; pass rows: ML.EVALUATE(MODEL name, TABLE name)"))
    }

    async fn run_job(&self, job: Job, cluster: &RemoteCluster) -> Result<JobResult, CommandError> {
        check_remote_job(cluster, &job, /* has_flag */ false).await?;
        let progress = if self.quiet { ProgressReporter::quiet() } else { ProgressReporter::stderr() };
        let job = Job { catalog: self.base.catalog.clone(), ..job };
        take_job_result(cluster.run_job(&JobRequest::Run { job }, &progress).await?)
    }
}

/// Returns the result of a statement's job, or its error.
pub fn take_job_result(outcome: RunOutcome) -> Result<JobResult, CommandError> {
    let mut outcome = match outcome {
        RunOutcome::Rejected(errors) => return Err(ExecutionError::job(errors).into()),
        RunOutcome::Interrupted => return Err(CommandError::new(ExitReason::Interrupted, "interrupted; the job was cancelled")),
        RunOutcome::Ended(outcome) => outcome,
    };
    let result = outcome.result.take();
    job_exit(outcome, statement_error)?;
    Ok(*result.ok_or_else(|| ExecutionError::internal("the job has no result"))?)
}

/// Returns the value for held-out rows if there were any.
fn select_split<T>(by_split: Option<PerSplit<T>>) -> Option<T> {
    let mut by_split = by_split?;
    ["test", "validation", "folds", "train"].into_iter().find_map(|split| by_split.remove(split))
}

/// Runs a query with a small result.
pub async fn collect_rows(
    mut client: QueryClient,
    request: v1::RunQueryRequest,
) -> Result<(SchemaRef, Vec<RecordBatch>), CommandError> {
    let mut responses = client.run_query(request).await?.into_inner();
    let (mut decoder, mut batches) = (QueryResultDecoder::default(), Vec::new());
    while let Some(response) = responses.message().await? {
        match response.part {
            Some(Part::Rows(chunk)) => batches.extend(decoder.decode(chunk)?),
            Some(Part::End(v1::QueryEnd { error: Some(error), .. })) => {
                return Err(statement_error(JobError { path: "sql".to_owned(), ..job_error_from_proto(error) }));
            }
            Some(Part::End(_)) => {
                return Ok((decoder.schema().ok_or_else(|| ExecutionError::internal("the result has no schema"))?, batches));
            }
            _ => {}
        }
    }
    Err(CommandError::new(ExitReason::Unreachable, "the coordinator closed the stream before the result was complete"))
}
