//! `ML.EVALUATE` and `ML.CONFUSION_MATRIX`: the job that evaluates a model, and the queries of its results.

use std::collections::BTreeMap;

use sheaf_learn::metrics::{ConfusionMatrix, canonical_name, default_metric_names};
use sheaf_model_spec::task::PredictionTask;
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::{TableSpec, quote_identifier, quote_literal};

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

/// Returns the job that evaluates the model `version` on `rows`. `base` has the statement's tables and parameters.
pub fn build_evaluation_job(rows: &SqlQuery, base: &Job, version: String, training_job: &Job, task: PredictionTask) -> Job {
    let mut job = Job { model: Some(version), prepare: Some(rows.encode()), ..base.clone() };
    job.name = "ml-evaluate".to_owned();
    job.evaluate.metrics = list_metric_columns(task).into_iter().map(|(_, metric)| metric.to_owned()).collect();
    // The job inherits the training tables, whose files may be gone. Empty views keep them from being opened.
    let inherited = training_job.tables.iter().filter(|table| base.tables.iter().all(|own| own.name != table.name));
    job.tables.extend(inherited.map(|table| TableSpec::view(&table.name, "SELECT 1 AS table_not_given WHERE false")));
    job
}

/// Returns the query of one row of metrics. A metric that is absent or undefined is null.
pub fn select_metrics(task: PredictionTask, metrics: &BTreeMap<String, Option<f64>>) -> String {
    let select_metric = |(column, metric): (&str, &str)| {
        let value = metrics.get(metric).copied().flatten().map_or_else(|| "NULL".to_owned(), |value| format!("'{value:?}'"));
        format!("CAST({value} AS DOUBLE) AS {}", quote_identifier(column))
    };
    let items: Vec<String> = list_metric_columns(task).into_iter().map(select_metric).collect();
    format!("SELECT {}", items.join(", "))
}

/// Returns the query of a row for each true class, with a column for each predicted class.
pub fn select_confusion_matrix(matrix: &ConfusionMatrix) -> String {
    // The cells are sums of row weights, which may be fractional.
    let cell_type = if matrix.counts.iter().flatten().all(|count| count.fract() == 0.0) { "BIGINT" } else { "DOUBLE" };
    let mut items = Vec::new();
    let mut rows = Vec::new();
    for (index, (class, counts)) in matrix.classes.iter().zip(&matrix.counts).enumerate() {
        // As in BigQuery, the column of the class 1 is `_1`.
        let name = if class.starts_with(char::is_alphabetic) { class.clone() } else { format!("_{class}") };
        items.push(format!("CAST(column{} AS {cell_type}) AS {}", index + 2, quote_identifier(&name)));
        let cells: Vec<String> = counts.iter().map(|count| format!("'{count}'")).collect();
        rows.push(format!("({}, {})", quote_literal(class), cells.join(", ")));
    }
    format!("SELECT column1 AS expected_label, {} FROM (VALUES {})", items.join(", "), rows.join(", "))
}
