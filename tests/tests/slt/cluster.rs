//! Cluster backend of the SQL logic tests. It sends queries to a coordinator over gRPC, as `sheaf sql` does, but reuses
//! one connection.

use std::path::Path;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use sheaf_client::connect::connect_query_service;
use sheaf_client::embedded::QueryClient;
use sheaf_data_shards::query::wire::QueryResultDecoder;
use sheaf_errors::JobError;
use sheaf_proto::v1::run_query_response::Part;
use sheaf_proto::v1::{self, RunQueryRequest};
use sheaf_table_spec::TableSpec;
use sheaf_tests::TestCluster;

use super::data::{SltFileLayout, write_tables};
use super::{NOW_NS, SqlBackend, VIEWS, params};

/// A cluster configuration. None of its settings may change a result.
#[derive(Debug, Clone, Copy)]
pub struct ClusterVariant {
    pub name: &'static str,
    /// The number of shuffle partitions.
    pub partitions: u32,
    pub layout: SltFileLayout,
}

/// The result of a query.
pub struct SltQueryResult {
    pub schema: SchemaRef,
    pub batches: Vec<RecordBatch>,
    pub warnings: Vec<String>,
}

/// A connection to a running cluster, and the request fields that all of its queries share.
pub struct ClusterBackend {
    runtime: tokio::runtime::Runtime,
    client: QueryClient,
    common: RunQueryRequest,
}

impl ClusterBackend {
    /// Writes the test tables to a directory that the cluster may read, and connects.
    pub fn new(cluster: &TestCluster, variant: ClusterVariant) -> Self {
        let folder = cluster.folder().join("data").join(format!("{:?}", variant.layout));
        std::fs::create_dir(&folder).unwrap();
        let names = write_tables(&folder, variant.layout).into_iter().map(|(name, _)| name);
        let tables = names.map(|name| TableSpec::from_path(name, files(&folder, name)));
        let tables: Vec<TableSpec> = tables.chain(VIEWS.map(|(name, sql)| TableSpec::view(name, sql))).collect();
        Self::with_tables(cluster, &tables, variant.partitions)
    }

    /// Connects to the cluster, for queries over `tables`.
    pub fn with_tables(cluster: &TestCluster, tables: &[TableSpec], partitions: u32) -> Self {
        let params: std::collections::BTreeMap<_, _> = params().into_iter().collect();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let client = runtime.block_on(connect_query_service(&cluster.client_config())).unwrap();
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
    pub fn set_tables(&mut self, tables: &[TableSpec]) {
        self.common.tables = serde_json::to_string(tables).unwrap();
    }

    /// Runs a query, and returns its rows and warnings.
    pub fn query(&self, sql: &str) -> Result<SltQueryResult, String> {
        // Use a new thread, because the caller may be inside another runtime.
        std::thread::scope(|threads| threads.spawn(|| self.runtime.block_on(self.fetch_result(sql))).join().unwrap())
    }

    async fn fetch_result(&self, sql: &str) -> Result<SltQueryResult, String> {
        let request = RunQueryRequest { sql: sql.to_owned(), ..self.common.clone() };
        let to_message = |status: tonic::Status| status.message().to_owned();
        let mut parts = self.client.clone().run_query(request).await.map_err(to_message)?.into_inner();
        let (mut decoder, mut batches) = (QueryResultDecoder::default(), Vec::new());
        while let Some(part) = parts.message().await.map_err(to_message)? {
            match part.part {
                Some(Part::Rows(piece)) => batches.extend(decoder.decode(piece).map_err(|e| e.to_string())?),
                Some(Part::End(end)) => {
                    return match end.error {
                        Some(error) => Err(format_error(error)),
                        None => {
                            let schema = decoder.schema().expect("a result has a schema");
                            Ok(SltQueryResult { schema, batches, warnings: end.warnings })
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
fn format_error(error: v1::JobError) -> String {
    let v1::JobError { path, message, hint, .. } = error;
    JobError { hint: Some(hint).filter(|hint| !hint.is_empty()), ..JobError::at(path, message) }.to_string()
}

fn files(folder: &Path, table: &str) -> String {
    folder.join(format!("{table}-*.parquet")).display().to_string()
}

impl SqlBackend for ClusterBackend {
    fn run(&self, sql: &str) -> Result<(SchemaRef, Vec<RecordBatch>), String> {
        self.query(sql).map(|result| (result.schema, result.batches))
    }
}
