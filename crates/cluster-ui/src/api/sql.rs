//! Ad-hoc queries. Closing the HTTP connection drops the gRPC call, which cancels the query.

use std::collections::BTreeMap;

use arrow::compute::concat_batches;
use serde::Deserialize;
use serde_json::{Value, json};
use sheaf_data_shards::query::wire::QueryResultDecoder;
use sheaf_model_registry::job_history::abbreviate;
use sheaf_proto::v1::query_service_client::QueryServiceClient;
use sheaf_proto::v1::run_query_response::Part;
use sheaf_proto::{MAX_MESSAGE_BYTES, v1};
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::{SqlStatement, StatementKind};
use sheaf_table_spec::TableSpec;

use super::budget::limit_list;
use super::profile::describe_rows;
use crate::backend::DataBackend;
use crate::error::{ApiError, ApiResult};
use crate::host::HostRequest;
use crate::state::UiState;

const MAX_FETCHED_ROWS: u64 = 10_000;
const MAX_FETCHED_BYTES: u64 = 16 << 20;
const MAX_PLAN_CHARS: usize = 100_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SqlRequest {
    sql: String,
    /// The location of each table.
    #[serde(default)]
    tables: BTreeMap<String, String>,
    #[serde(default)]
    explain: bool,
}

pub async fn run(state: &UiState, backend: &DataBackend, namespace: &str, request: SqlRequest) -> ApiResult<Value> {
    // The coordinator reports a syntax error.
    if matches!(
        SqlStatement::parse(&SqlQuery::decode(&request.sql)),
        Ok(SqlStatement { kind: StatementKind::CreateModel(_), .. })
    ) {
        return Err(ApiError::invalid("the web UI runs only queries; run CREATE MODEL with `sheaf sql`"));
    }
    let mut tables = Vec::new();
    for (name, path) in request.tables {
        tables.push(TableSpec::from_path(name, resolve_location(backend, path)?));
    }
    let channel = match backend {
        DataBackend::Cluster(channel) => channel.clone(),
        DataBackend::Store(_) => state.call_host(HostRequest::ConnectEmbedded).await?,
    };
    let query = v1::RunQueryRequest {
        sql: request.sql,
        tables: serde_json::to_string(&tables)?,
        max_rows: MAX_FETCHED_ROWS,
        max_bytes: MAX_FETCHED_BYTES,
        explain: request.explain,
        namespace: namespace.to_owned(),
        ..Default::default()
    };
    let mut client = QueryServiceClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let mut responses = client.run_query(query).await?.into_inner();
    let (mut decoder, mut batches, mut plan) = (QueryResultDecoder::default(), Vec::new(), None);
    let end = loop {
        let response = responses.message().await?;
        match response.ok_or_else(|| ApiError::internal("the result is incomplete; run the query again"))?.part {
            Some(Part::Rows(chunk)) => batches.extend(decoder.decode(chunk).map_err(ApiError::internal)?),
            Some(Part::Plan(text)) => plan = Some(abbreviate(&text, MAX_PLAN_CHARS)),
            Some(Part::End(end)) => break end,
            _ => {}
        }
    };
    if let Some(error) = &end.error {
        return Err(ApiError::invalid(format!("{}\n{}", error.message, error.hint).trim_end()));
    }
    let (columns, rows) = match decoder.schema() {
        Some(schema) => {
            let task = tokio::task::spawn_blocking(move || describe_rows(&concat_batches(&schema, &batches)?));
            task.await.map_err(ApiError::internal)?.map_err(ApiError::internal)?
        }
        None => (limit_list(0, Vec::new()), limit_list(0, Vec::new())),
    };
    Ok(json!({
        "columns": columns, "rows": rows, "plan": plan, "seconds": end.seconds,
        "truncated": end.cut() != v1::QueryCut::Unspecified,
        "warnings": limit_list(10, end.warnings.iter().map(|warning| json!(warning)).collect()),
    }))
}

/// Resolves a relative path for a local store. The cluster checks that the location is allowed.
fn resolve_location(backend: &DataBackend, path: String) -> ApiResult<String> {
    if path.starts_with('/') || path.contains("://") {
        return Ok(path);
    }
    match (backend, std::path::absolute(&path)) {
        (DataBackend::Store(_), Ok(absolute)) => Ok(absolute.to_string_lossy().into_owned()),
        _ => Err(ApiError::invalid(format!("`{path:.200}` is not a location on the cluster; use an absolute path or a URL"))),
    }
}
