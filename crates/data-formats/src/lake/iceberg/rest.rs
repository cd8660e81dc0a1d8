//! Iceberg REST catalog: loads and lists tables.
//!
//! Only the table's metadata is taken from a reply. Files are read with this process's own stores and credentials.

mod session;

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::value::RawValue;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;

use super::metadata::TableMetadata;
use session::{encode_component, get_in_namespace, parse_reply};

#[derive(Deserialize)]
struct LoadTableReply {
    metadata: Box<RawValue>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ListTablesReply {
    identifiers: Option<Vec<TableIdentifier>>,
    next_page_token: Option<String>,
}

#[derive(Deserialize)]
struct TableIdentifier {
    name: String,
}

/// Returns the current metadata of the table `NAMESPACE.TABLE`. The namespace may have several levels.
pub(super) async fn load_table(
    stores: &StoreRegistry,
    connection: &str,
    name: &str,
    job_path: &str,
) -> Result<TableMetadata, DataError> {
    let config = &stores.resolve_connection(connection).await?;
    let Some((namespace, table)) = name.rsplit_once('.').filter(|_| !name.split('.').any(str::is_empty)) else {
        let error = JobError::at(job_path, format!("`{name}` is not the name of a table in an Iceberg catalog"));
        return Err(error.hint("write NAMESPACE.TABLE").into());
    };
    let Some(reply) = get_in_namespace(stores, config, namespace, &format!("tables/{}", encode_component(table))).await? else {
        let error = JobError::at(job_path, format!("the catalog `{connection}` has no table `{name}`"));
        return Err(error.hint(format!("list its tables with SHOW TABLES IN {connection}.{namespace}")).into());
    };
    let reply: LoadTableReply = parse_reply(config, &reply)?;
    TableMetadata::parse(reply.metadata.get().as_bytes())
        .map_err(|reason| DataError::input(format!("{connection}.{name}"), config.redact(&reason)))
}

/// Returns the names of the tables in a namespace of a catalog.
pub async fn list_catalog_tables(
    stores: &StoreRegistry,
    connection: &str,
    namespace: &str,
) -> Result<BTreeSet<String>, DataError> {
    let config = &stores.resolve_connection(connection).await?;
    let fail = |reason: &str| DataError::input(format!("{connection}.{namespace}"), reason);
    let mut names = BTreeSet::new();
    let mut requested = BTreeSet::new();
    let mut resource = "tables".to_owned();
    while requested.insert(resource.clone()) {
        let reply = get_in_namespace(stores, config, namespace, &resource).await?;
        let page: ListTablesReply = parse_reply(config, &reply.ok_or_else(|| fail("the catalog has no such namespace"))?)?;
        names.extend(page.identifiers.into_iter().flatten().map(|table| table.name));
        let Some(token) = page.next_page_token.filter(|token| !token.is_empty()) else { return Ok(names) };
        resource = format!("tables?pageToken={}", encode_component(&token));
    }
    Err(fail("the catalog repeats a page of its list of tables"))
}
