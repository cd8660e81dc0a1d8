//! The steps that statements share: planning a query, changing the catalog, and submitting a job.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow_schema::SchemaRef;
use futures::future::BoxFuture;
use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_data_formats::database::scope::ExtractScope;
use sheaf_data_shards::query::planned_query::AdhocQueryPlan;
use sheaf_data_shards::query::{JOB_PATH, QueryRequest};
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::Job;
use sheaf_job_spec::catalog::CatalogSettings;
use sheaf_model_score::sql_models::pin_job_models;
use sheaf_numeric::canonical_json::hash_bytes;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::spark_settings::SessionHints;
use sheaf_sql_syntax::SqlStatement;
use sheaf_table_spec::{JobParam, SqlDialect, UUID_SEED, WriteMode};
use tonic::Status;

use crate::catalog::outputs::TableOutput;
use crate::catalog::resolve_in_catalog;
use crate::catalog::shared::SharedCatalog;
use crate::catalog::state::{CatalogState, DirectoryClaim, qualify};
use crate::catalog::warehouse::{Warehouse, new_claim};
use crate::context::{AcceptedJobSpec, CoordinatorContext};
use crate::jobs::submit::{SubmitLocks, SubmitOptions, submit};
use crate::monitoring::program_usage::ProgramAction;
use crate::tenancy;

/// A statement with its sender.
pub struct StatementRequest {
    /// The session's tables, parameters, functions and settings, with the statement as `prepare`.
    pub job: Job,
    pub dialect: SqlDialect,
    /// The settings of Spark's session at the start of the statement.
    pub session: SessionHints,
    pub now_ns: i64,
    pub user: String,
    pub namespace: String,
    pub key: String,
    pub options: SubmitOptions,
    pub origin: Option<ProgramAction>,
}

impl StatementRequest {
    /// Scopes the client's key to the user and the statement, so that no other statement is taken for a repetition.
    /// The result is also the seed of `uuid()`, which therefore differs between statements, but not between their retries.
    pub fn new(
        mut job: Job,
        statement: &SqlStatement,
        now_ns: i64,
        user: &str,
        namespace: &str,
        key: &str,
    ) -> Result<Self, Status> {
        job.prepare = Some(statement.sql.encode());
        let identity = serde_json::to_vec(&(key, user, &job)).map_err(|error| Status::internal(error.to_string()))?;
        let key = format!("{:.32}", hash_bytes(&identity));
        job.params.insert(UUID_SEED.to_owned(), JobParam::Text(key.clone()));
        let options = SubmitOptions::new(format!("sql-{key}"), namespace.to_owned(), 0, None)?;
        Ok(Self {
            job,
            dialect: statement.sql.dialect(),
            session: statement.session.clone(),
            now_ns,
            user: user.to_owned(),
            namespace: namespace.to_owned(),
            key,
            options,
            origin: None,
        })
    }
}

pub enum StatementOutcome {
    /// The statement is complete, with these warnings.
    Done(Vec<String>),
    /// The job with this ID completes it.
    Job(String),
    /// Its job was not accepted, for example because of a quota.
    Refused(Box<Status>),
    /// Its result, with warnings.
    Rows(RecordBatch, Vec<String>),
    /// Its result is that of this query.
    Query(String),
}

type CatalogChange<'a> = &'a (dyn Fn(&mut CatalogState, &DirectoryClaim) -> Result<(), JobError> + Sync);

pub(super) struct StatementRunner<'a> {
    pub context: &'a CoordinatorContext,
    pub request: &'a StatementRequest,
    pub dialect: SqlDialect,
    pub settings: CatalogSettings,
    pub warehouse: Warehouse,
    /// The catalog when the statement began.
    pub state: CatalogState,
    pub shared: Vec<SharedCatalog>,
}

impl<'a> StatementRunner<'a> {
    pub async fn open(context: &'a CoordinatorContext, request: &'a StatementRequest) -> Result<Self, ExecutionError> {
        let settings = request.job.catalog_settings();
        let warehouse = Warehouse::open(&context.execution.stores, &context.store_root, &settings)?;
        let state = warehouse.load().await?;
        let shared = Box::pin(tenancy::open_shared_catalogs(context)).await?;
        Ok(Self { context, request, dialect: request.dialect, settings, warehouse, state, shared })
    }

    pub fn qualify(&self, name: &str) -> String {
        qualify(name, self.settings.current_database())
    }

    /// Returns whether an earlier copy of the request has changed the catalog.
    pub fn is_repeated(&self) -> bool {
        self.state.applied.contains(&self.request.key)
    }

    pub fn select_all(&self, name: &str) -> SqlQuery {
        SqlQuery::new(self.dialect, format!("SELECT * FROM {}", self.dialect.quote(name)))
    }

    /// Returns a job that computes a query, and appends its rows.
    pub fn build_job(&self, query: &SqlQuery) -> Job {
        let mut job = Job { prepare: Some(query.encode()), ..self.request.job.clone() };
        job.write.mode = WriteMode::Append;
        job
    }

    /// Returns the columns of a query over the session's tables and the catalog.
    pub async fn describe(&self, query: &SqlQuery) -> Result<SchemaRef, ExecutionError> {
        self.describe_job(self.build_job(query), &self.state).await
    }

    pub fn describe_job<'b>(&'b self, mut job: Job, state: &'b CatalogState) -> BoxFuture<'b, Result<SchemaRef, ExecutionError>> {
        Box::pin(async move {
            let schemas = ExtractScope::temporary(&self.context.store_root, Some(0));
            let reads = resolve_in_catalog(&self.warehouse, state, &self.shared, &mut job).await?;
            let execution = &tenancy::admit_shared_reads(self.context, &job, &reads).await?.execution.with_extracts(&schemas);
            pin_job_models(&self.context.registry, &mut job).await?;
            let Job { prepare, tables, params, functions, sql_models, .. } = job.expand_sql()?.into_owned();
            let now_ns = self.request.now_ns;
            let query = QueryRequest {
                sql: prepare.unwrap_or_default(),
                tables,
                params,
                functions,
                sql_models,
                now_ns,
                ..QueryRequest::default()
            };
            let plan = AdhocQueryPlan::plan(&execution.create_session(now_ns), execution, &query, JOB_PATH).await;
            schemas.remove(&execution.stores).await;
            Ok(Arc::new(plan?.logical.schema().as_arrow().clone()))
        })
    }

    /// Records a change, makes it, and deletes the directories that it has passed to its claim.
    pub async fn change(&self, description: &str, change: CatalogChange<'_>) -> Result<StatementOutcome, ExecutionError> {
        let StatementRequest { user, namespace, key, .. } = self.request;
        let claim = new_claim();
        let mut expected = self.state.clone();
        if !self.is_repeated() {
            change(&mut expected, &claim)?;
        }
        if expected == self.state {
            return Ok(StatementOutcome::Done(Vec::new()));
        }

        // The log and the store share no transaction. In this order, no crash leaves a change without its record.
        tenancy::record_table_change(self.context, user, namespace, key, description).await?;
        let state = self.warehouse.update(key, &|state: &mut CatalogState| change(state, &claim)).await?;
        crate::crash::crash_point("after-catalog-change");
        Ok(StatementOutcome::Done(self.warehouse.delete_claimed(&state, &claim.holder).await?))
    }

    /// Submits a job. `output` describes its table, unless the submission finds that out.
    pub fn submit(&self, job: Job, output: Option<TableOutput>) -> BoxFuture<'_, Result<StatementOutcome, ExecutionError>> {
        Box::pin(async move {
            let mut spec = AcceptedJobSpec::unvalidated(JobRequest::Run { job }, &self.request.user);
            spec.now_ns = self.request.now_ns;
            spec.is_statement = true;
            spec.origin.clone_from(&self.request.origin);
            spec.table_outputs.extend(output);
            // The statement already holds the lock of its key.
            let outcome = match submit(self.context, &SubmitLocks::default(), spec, self.request.options.clone()).await {
                Ok(outcome) => outcome,
                Err(status) => return Ok(StatementOutcome::Refused(Box::new(status))),
            };
            match outcome.errors.into_iter().next() {
                None => Ok(StatementOutcome::Job(outcome.job)),
                Some(error) => Err(JobError::at(JOB_PATH, error.message).hint(error.hint).into()),
            }
        })
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_statement_of_the_same_user_is_a_repetition() {
        let identify = |sql: &str, now_ns: i64, user: &str, key: &str| {
            let statement = SqlStatement::parse(&SqlQuery::plain(sql)).unwrap();
            let request = StatementRequest::new(Job::named("sql"), &statement, now_ns, user, "default", key).unwrap();
            (request.key, request.job.params[UUID_SEED].clone())
        };
        let first = identify("DROP TABLE a", 1, "ada", "k");
        assert_eq!(first, identify("DROP TABLE a", 2, "ada", "k"));
        for (sql, user, key) in [("DROP TABLE b", "ada", "k"), ("DROP TABLE a", "bob", "k"), ("DROP TABLE a", "ada", "l")] {
            let other = identify(sql, 1, user, key);
            assert!(first.0 != other.0 && first.1 != other.1);
        }
    }
}
