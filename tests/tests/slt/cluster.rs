//! Cluster backend of the SQL logic tests. It sends queries to a coordinator over gRPC, as `sheaf sql` does, but reuses
//! one connection.

use std::path::Path;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use sheaf_client::connect::connect_to_ask;
use sheaf_client::embedded::QueryClient;
use sheaf_dataflow::query::wire::Decoder;
use sheaf_job::{JobError, Table};
use sheaf_proto::v1::{self, RunQueryRequest, run_query_response::Part};
use sheaf_tests::Cluster;

use super::data::{Layout, write_tables};
use super::{Engine, NOW_NS, VIEWS, params};

/// A cluster configuration. None of its settings may change a result.
#[derive(Debug, Clone, Copy)]
pub struct Asking {
    pub name: &'static str,
    /// The number of shuffle partitions.
    pub partitions: u32,
    pub layout: Layout,
}

/// The result of a query.
pub struct Answer {
    pub schema: SchemaRef,
    pub batches: Vec<RecordBatch>,
    pub warnings: Vec<String>,
}

/// A connection to a running cluster, and the request fields that all of its queries share.
pub struct Distributed {
    runtime: tokio::runtime::Runtime,
    client: QueryClient,
    common: RunQueryRequest,
}

impl Distributed {
    /// Writes the test tables to a directory that the cluster may read, and connects.
    pub fn new(cluster: &Cluster, asking: Asking) -> Self {
        let folder = cluster.folder().join("data").join(format!("{:?}", asking.layout));
        std::fs::create_dir(&folder).unwrap();
        let names = write_tables(&folder, asking.layout).into_iter().map(|(name, _)| name);
        let tables = names.map(|name| Table::at(name, files(&folder, name)));
        let tables: Vec<Table> = tables.chain(VIEWS.map(|(name, sql)| Table::view(name, sql))).collect();
        Self::with(cluster, &tables, asking.partitions)
    }

    /// Connects to the cluster, for queries over `tables`.
    pub fn with(cluster: &Cluster, tables: &[Table], partitions: u32) -> Self {
        let params: std::collections::BTreeMap<_, _> = params().into_iter().collect();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let client = runtime.block_on(connect_to_ask(&cluster.place())).unwrap();
        let common = RunQueryRequest {
            tables: serde_json::to_string(tables).unwrap(),
            params: serde_json::to_string(&params).unwrap(),
            partitions,
            now_ns: Some(NOW_NS),
            ..RunQueryRequest::default()
        };
        Self { runtime, client, common }
    }

    /// Replaces the tables for later queries.
    pub fn see(&mut self, tables: &[Table]) {
        self.common.tables = serde_json::to_string(tables).unwrap();
    }

    /// Runs a query, and returns its rows and warnings.
    pub fn ask(&self, sql: &str) -> Result<Answer, String> {
        // Use a new thread, because the caller may be inside another runtime.
        std::thread::scope(|threads| threads.spawn(|| self.runtime.block_on(self.answer(sql))).join().unwrap())
    }

    async fn answer(&self, sql: &str) -> Result<Answer, String> {
        let request = RunQueryRequest { sql: sql.to_owned(), ..self.common.clone() };
        let said = |status: tonic::Status| status.message().to_owned();
        let mut parts = self.client.clone().run_query(request).await.map_err(said)?.into_inner();
        let (mut decoder, mut batches) = (Decoder::default(), Vec::new());
        while let Some(part) = parts.message().await.map_err(said)? {
            match part.part {
                Some(Part::Rows(piece)) => batches.extend(decoder.decode(piece).map_err(|e| e.to_string())?),
                Some(Part::End(end)) => {
                    return match end.error {
                        Some(error) => Err(text_of(error)),
                        None => {
                            let schema = decoder.schema().expect("a result has a schema");
                            Ok(Answer { schema, batches, warnings: end.warnings })
                        }
                    };
                }
                Some(Part::Progress(_) | Part::Plan(_)) | None => {}
            }
        }
        Err("the result stream ended without an end message".to_owned())
    }
}

/// Formats an error as a user would see it.
fn text_of(error: v1::JobError) -> String {
    let v1::JobError { path, message, hint } = error;
    JobError { hint: Some(hint).filter(|hint| !hint.is_empty()), ..JobError::at(path, message) }.to_string()
}

fn files(folder: &Path, table: &str) -> String {
    folder.join(format!("{table}-*.parquet")).display().to_string()
}

impl Engine for Distributed {
    fn run(&self, sql: &str) -> Result<(SchemaRef, Vec<RecordBatch>), String> {
        self.ask(sql).map(|answer| (answer.schema, answer.batches))
    }
}
