//! Iceberg REST catalog: loads, lists, creates and updates tables.
//!
//! A reply provides the table's metadata, and on request the credentials for its files. It never selects a store: every location
//! must be allowed, and is reached at the address that this process has for it.

mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use sheaf_data_storage::connections::ConnectionConfig;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::vended::{CredentialVendor, VendedKeys};
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::JobError;

use session::{CatalogReply, encode_component, parse_reply, send_in_namespace};

/// The longest time for which vended keys are used before they are requested again.
const MAX_KEY_AGE: Duration = Duration::from_secs(300);

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct LoadTableReply {
    metadata: Box<RawValue>,
    config: Option<BTreeMap<String, Value>>,
    storage_credentials: Option<Vec<StorageCredential>>,
}

#[derive(Deserialize)]
struct StorageCredential {
    prefix: String,
    config: BTreeMap<String, Value>,
}

/// The part of the metadata that says where a table's files are.
#[derive(Deserialize)]
struct TableDirectories {
    location: String,
    #[serde(default)]
    properties: BTreeMap<String, Value>,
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

/// The name of a table in a catalog.
#[derive(Debug, Clone)]
pub(super) struct CatalogTableName {
    pub(super) connection: String,
    /// `NAMESPACE.TABLE`. The namespace may have several levels.
    pub(super) qualified: String,
}

impl fmt::Display for CatalogTableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.connection, self.qualified)
    }
}

impl CatalogTableName {
    pub(super) fn parse(connection: &str, name: &str, job_path: &str) -> Result<Self, JobError> {
        if !name.contains('.') || name.split('.').any(str::is_empty) {
            let error = JobError::at(job_path, format!("`{name}` is not the name of a table in an Iceberg catalog"));
            return Err(error.hint("write NAMESPACE.TABLE"));
        }
        Ok(Self { connection: connection.to_owned(), qualified: name.to_owned() })
    }

    /// Returns the namespace and the table.
    pub(super) fn split(&self) -> (&str, &str) {
        self.qualified.rsplit_once('.').unwrap_or_default()
    }

    async fn send(
        &self,
        stores: &StoreRegistry,
        config: &ConnectionConfig,
        body: Option<&Value>,
    ) -> Result<CatalogReply, DataError> {
        let (namespace, table) = self.split();
        send_in_namespace(stores, config, namespace, &format!("tables/{}", encode_component(table)), body).await
    }

    async fn fetch(&self, stores: &StoreRegistry, config: &ConnectionConfig) -> Result<Option<LoadTableReply>, DataError> {
        self.send(stores, config, None).await?.content().map(|reply| parse_reply(config, &reply)).transpose()
    }

    /// Returns the JSON of the table's current metadata, if it exists. Its files then get its vended credentials, if those are on.
    pub(super) async fn load(&self, stores: &StoreRegistry) -> Result<Option<String>, DataError> {
        let config = &stores.resolve_connection(&self.connection).await?;
        let Some(reply) = self.fetch(stores, config).await? else { return Ok(None) };
        if reply.config.as_ref().and_then(|settings| settings.get("scan-planning-mode")).is_some_and(|mode| mode == "server") {
            let error = JobError::at("", format!("the catalog requires server-side planning for {self}, which is not supported"));
            return Err(error.hint("let the catalog allow client-side planning for this table").into());
        }
        if config.has_flag("vended_credentials") {
            let vendor = Arc::new(TableVendor { stores: stores.without_read_cache(), name: self.clone() });
            for directory in list_directories(stores, config, &reply)? {
                stores.use_vendor(&directory, vendor.clone(), self.find_keys(&reply, &directory)?)?;
            }
        }
        Ok(Some(reply.metadata.get().to_owned()))
    }

    /// Returns the keys in a reply for one of the table's directories.
    fn find_keys(&self, reply: &LoadTableReply, directory: &str) -> Result<VendedKeys, DataError> {
        let path = |location: &str| format!("{}/", location.split_once("://").map_or("", |(_, path)| path).trim_end_matches('/'));
        let applies =
            |credential: &&StorageCredential| path(directory).starts_with(path(&credential.prefix).trim_end_matches('/'));
        let own = reply.storage_credentials.iter().flatten().filter(applies).max_by_key(|credential| credential.prefix.len());
        let settings = own.map(|credential| &credential.config).or(reply.config.as_ref());
        let read = |key: &str| Some(settings?.get(key)?.as_str()?.to_owned());

        let Some((access_key, secret_key)) = read("s3.access-key-id").zip(read("s3.secret-access-key")) else {
            let error = JobError::at("", format!("the catalog vends no S3 credentials for {self}"));
            return Err(error
                .hint("check the privileges in the catalog, or remove `vended_credentials` from the connection")
                .into());
        };
        let expiry_ms = read("s3.session-token-expires-at-ms").and_then(|text| text.parse::<i64>().ok());
        let remaining = expiry_ms.map(|time| Duration::from_millis((time - chrono::Utc::now().timestamp_millis()).max(0) as u64));
        let lifetime = remaining.map_or(MAX_KEY_AGE, |remaining| MAX_KEY_AGE.min(remaining / 2));
        Ok(VendedKeys {
            directory: directory.to_owned(),
            access_key,
            secret_key,
            session_token: read("s3.session-token"),
            lifetime,
        })
    }

    /// Creates the table. Another writer, or a request whose reply was lost, may have done so first.
    pub(super) async fn create(&self, stores: &StoreRegistry, mut definition: Value) -> Result<(), DataError> {
        let config = &stores.resolve_connection(&self.connection).await?;
        let (namespace, table) = self.split();
        definition["name"] = json!(table);
        match send_in_namespace(stores, config, namespace, "tables", Some(&definition)).await? {
            CatalogReply::Content(_) | CatalogReply::Conflict => Ok(()),
            CatalogReply::NotFound => {
                let error = JobError::at("", format!("the catalog `{}` has no namespace `{namespace}`", self.connection));
                Err(error.hint("create it with the catalog's own client").into())
            }
        }
    }

    /// Sends a commit. Returns whether it was accepted for certain; otherwise the table's metadata tells.
    pub(super) async fn update(&self, stores: &StoreRegistry, mut change: Value) -> Result<bool, DataError> {
        let config = &stores.resolve_connection(&self.connection).await?;
        let (namespace, table) = self.split();
        change["identifier"] = json!({"namespace": namespace.split('.').collect::<Vec<_>>(), "name": table});
        Ok(self.send(stores, config, Some(&change)).await?.content().is_some())
    }
}

/// Returns the canonical locations of a table's directories in object stores, which must be allowed.
fn list_directories(stores: &StoreRegistry, config: &ConnectionConfig, reply: &LoadTableReply) -> Result<Vec<String>, DataError> {
    let table: TableDirectories = parse_reply(config, reply.metadata.get().as_bytes())?;
    let others = ["write.data.path", "write.metadata.path"].into_iter().filter_map(|key| table.properties.get(key)?.as_str());
    others
        .chain([table.location.as_str()])
        .filter(|location| is_remote(location))
        .map(|location| stores.canonical(location))
        .collect()
}

/// Renews the credentials of one table.
#[derive(Debug)]
struct TableVendor {
    stores: StoreRegistry,
    name: CatalogTableName,
}

impl CredentialVendor for TableVendor {
    fn vend<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Option<VendedKeys>, DataError>> {
        Box::pin(async move {
            let config = self.stores.resolve_connection(&self.name.connection).await?;
            self.name.fetch(&self.stores, &config).await?.map(|reply| self.name.find_keys(&reply, directory)).transpose()
        })
    }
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
        let reply = send_in_namespace(stores, config, namespace, &resource, None).await?.content();
        let page: ListTablesReply = parse_reply(config, &reply.ok_or_else(|| fail("the catalog has no such namespace"))?)?;
        names.extend(page.identifiers.into_iter().flatten().map(|table| table.name));
        let Some(token) = page.next_page_token.filter(|token| !token.is_empty()) else { return Ok(names) };
        resource = format!("tables?pageToken={}", encode_component(&token));
    }
    Err(fail("the catalog repeats a page of its list of tables"))
}
