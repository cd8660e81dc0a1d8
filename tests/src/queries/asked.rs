//! The [`QueryRunner`] trait, and its implementation that queries a cluster over gRPC as `sheaf sql` does.

use std::path::Path;
use std::time::Duration;

use arrow::array::RecordBatch;
use sheaf_client::connect::connect_to_ask;
use sheaf_client::embedded::QueryClient;
use sheaf_dataflow::query::wire::Decoder;
use sheaf_job::{JobError, Table};
use sheaf_proto::v1::{RunQueryRequest, run_query_response::Part};
use tokio::runtime::Runtime;

use super::answer::Answer;
use super::plain;
use crate::Cluster;

/// The time after which a statement counts as hung. A plan of 30 stages takes a debug build over 20 s on a busy machine.
const LIMIT: Duration = Duration::from_secs(120);

/// The reason why a query returned no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoAnswer {
    /// Sheaf rejected the statement with a user-facing error.
    Refused(String),
    /// The query failed with an internal error or timed out.
    Failed(String),
}

/// A system under test that can run queries.
pub trait Answers: Sync {
    /// Runs a statement over the tables in a directory.
    ///
    /// # Errors
    /// If the statement is rejected or fails.
    fn answer(&self, folder: &Path, sql: &str) -> Result<Answer, NoAnswer>;
}

/// Runs queries on a cluster. All threads share one connection.
pub struct Asked {
    runtime: Runtime,
    client: QueryClient,
}

impl Asked {
    /// Connects to the cluster's query service.
    pub fn connect(cluster: &Cluster) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let client = runtime.block_on(connect_to_ask(&cluster.place())).unwrap();
        Self { runtime, client }
    }

    async fn ask(&self, request: RunQueryRequest) -> Result<Answer, NoAnswer> {
        let failed = |e: &dyn std::fmt::Display| NoAnswer::Failed(e.to_string());
        let mut parts = self.client.clone().run_query(request).await.map_err(|status| refusal(status.message()))?.into_inner();
        let (mut decoder, mut batches) = (Decoder::default(), Vec::new());
        while let Some(part) = parts.message().await.map_err(|status| refusal(status.message()))? {
            match part.part {
                Some(Part::Rows(piece)) => batches.extend(decoder.decode(piece).map_err(|e| failed(&e))?),
                Some(Part::End(end)) => {
                    if let Some(error) = end.error {
                        let (path, message) = (error.path, error.message);
                        let hint = Some(error.hint).filter(|hint| !hint.is_empty());
                        return Err(refusal(&JobError { hint, ..JobError::at(path, message) }.to_string()));
                    }
                    let schema = decoder.schema().ok_or_else(|| failed(&"the response has no schema"))?;
                    batches.push(RecordBatch::new_empty(schema));
                    return Ok(Answer::of(&batches));
                }
                Some(Part::Progress(_) | Part::Plan(_)) | None => {}
            }
        }
        Err(failed(&"the query did not finish: the response stream has no final message"))
    }
}

impl Answers for Asked {
    fn answer(&self, folder: &Path, sql: &str) -> Result<Answer, NoAnswer> {
        let table = |name: String| {
            let path = folder.join(&name).display().to_string();
            Table::at(name, path)
        };
        let tables: Vec<Table> = plain::names(folder).into_iter().filter(|name| sql.contains(name)).map(table).collect();
        let tables = serde_json::to_string(&tables).unwrap();
        let request = RunQueryRequest { sql: sql.to_owned(), tables, params: "{}".to_owned(), ..RunQueryRequest::default() };
        // Dropping the call cancels its query.
        let answer = async { tokio::time::timeout(LIMIT, self.ask(request)).await };
        self.runtime.block_on(answer).unwrap_or_else(|_| Err(NoAnswer::Failed(format!("the query did not finish within {LIMIT:?}"))))
    }
}

/// Substrings that indicate an internal error. A user-facing error never contains them.
const INSIDES: &[&str] = &[
    "internal error",
    "Internal error",
    "panicked",
    "Task failed",
    "DataFusion",
    "Assertion failed",
    "must match schema types",
    "does not satisfy",
    "declared as non-nullable",
    "__",
];

/// Classifies an error message as a rejection or an internal failure.
pub fn refusal(message: &str) -> NoAnswer {
    match INSIDES.iter().any(|part| message.contains(part)) {
        true => NoAnswer::Failed(message.to_owned()),
        false => NoAnswer::Refused(message.to_owned()),
    }
}
