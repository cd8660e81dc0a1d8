//! `ML.EVALUATE`: the job that computes its metrics, and the one-row subquery that then replaces the call.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sheaf_errors::JobError;
use sheaf_learn::metrics::{canonical_name, default_metric_names};
use sheaf_model_spec::task::PredictionTask;
use sheaf_table_spec::sql_models::STATEMENT_PATH;
use sheaf_table_spec::sql_models::calls::parse_table_function;
use sheaf_table_spec::sql_tokens::SqlTokens;
use sheaf_table_spec::{JobParam, SqlQuery, TableSpec};

use crate::Job;

/// Returns the result columns for a task under BigQuery ML's names, each with the metric that it holds.
pub(super) fn list_metric_columns(task: PredictionTask) -> Vec<(&'static str, &'static str)> {
    let columns = match task {
        PredictionTask::Regression => "mean_absolute_error mean_squared_error r2_score=r2",
        PredictionTask::Binary => "precision recall accuracy f1_score log_loss roc_auc=auc",
        PredictionTask::Multiclass => {
            "precision=precision_macro recall=recall_macro accuracy f1_score=f1_macro log_loss roc_auc=auc_ovr"
        }
        PredictionTask::Cluster => "silhouette sse davies_bouldin_index mean_squared_distance",
        other => return default_metric_names(other).into_iter().map(|name| (name, name)).collect(),
    };
    columns.split(' ').map(|column| column.split_once('=').unwrap_or((column, canonical_name(column)))).collect()
}

/// A call of `ML.EVALUATE`.
#[derive(Debug)]
pub struct EvaluateCall {
    /// The model reference.
    pub reference: String,
    /// The query of the rows to evaluate. Without one, the call returns the metrics from training.
    query: Option<SqlQuery>,
    bytes: Range<usize>,
}

impl EvaluateCall {
    /// Returns the last call in a statement, which contains no other.
    pub fn find_last(sql: &SqlQuery, params: &BTreeMap<String, JobParam>) -> Result<Option<Self>, JobError> {
        let tokens = SqlTokens::new(sql);
        let Some(start) = (0..tokens.count()).rfind(|index| tokens.matches(*index, "ml . evaluate (")) else { return Ok(None) };
        let call = parse_table_function(&tokens, start, params, STATEMENT_PATH)?;
        let mut query = None;
        if let Some(input) = call.arguments.first() {
            reject_outer_ctes(&tokens, start, input.clone())?;
            query = Some(SqlQuery::new(tokens.dialect, format!("SELECT * FROM {} AS ml_input", tokens.text(input.clone()))));
        }
        Ok(Some(Self { reference: call.reference, query, bytes: tokens.bytes(call.tokens) }))
    }

    /// Returns the job that evaluates the model `version` on the call's rows, if it has any. `base` has the statement's
    /// tables and parameters.
    pub fn build_job(&self, base: &Job, version: String, training_job: &Job, task: PredictionTask) -> Option<Job> {
        let mut job = Job { model: Some(version), prepare: Some(self.query.as_ref()?.encode()), ..base.clone() };
        job.name = "ml-evaluate".to_owned();
        job.evaluate.metrics = list_metric_columns(task).into_iter().map(|(_, metric)| metric.to_owned()).collect();
        // The job inherits the training tables, whose files may be gone. Empty views keep them from being opened.
        let inherited = training_job.tables.iter().filter(|table| base.tables.iter().all(|own| own.name != table.name));
        job.tables.extend(inherited.map(|table| TableSpec::view(&table.name, "SELECT 1 AS table_not_given WHERE false")));
        Some(job)
    }

    /// Returns the statement with the call replaced by its result. A metric that is absent or undefined is null.
    pub fn replace(&self, sql: &SqlQuery, task: PredictionTask, metrics: &BTreeMap<String, Option<f64>>) -> SqlQuery {
        let dialect = sql.dialect();
        let select_metric = |(column, metric): (&str, &str)| {
            let value = metrics.get(metric).copied().flatten().map_or_else(|| "NULL".to_owned(), |value| format!("'{value:?}'"));
            format!("CAST({value} AS DOUBLE) AS {}", dialect.quote(column))
        };
        let items: Vec<String> = list_metric_columns(task).into_iter().map(select_metric).collect();
        sql.with_text(format!(
            "{}(SELECT {}){}",
            &sql.text()[..self.bytes.start],
            items.join(", "),
            &sql.text()[self.bytes.end..]
        ))
    }
}

/// Rejects an input that mentions a WITH query from before the call. Its job would read a table of that name instead.
fn reject_outer_ctes(tokens: &SqlTokens<'_>, call_start: usize, input: Range<usize>) -> Result<(), JobError> {
    let mentioned: BTreeSet<String> = input.filter_map(|index| tokens.name(index)).map(|name| name.to_lowercase()).collect();
    let is_definition = |index: &usize| {
        let next = tokens.closer(index + 1).unwrap_or(*index) + 1;
        ["as (", "as materialized (", "as not materialized ("].iter().any(|words| tokens.matches(next, words))
    };
    let mut definitions = (0..call_start).filter(is_definition).filter_map(|index| tokens.name(index));
    match definitions.find(|name| mentioned.contains(&name.to_lowercase())) {
        Some(name) => Err(JobError::at(STATEMENT_PATH, format!("ML.EVALUATE cannot read the outer WITH query `{name}`"))
            .hint("move it inside: ML.EVALUATE(MODEL name, (WITH … SELECT …))")),
        None => Ok(()),
    }
}
