//! HDFS: builds the client for `hdfs://NAMENODE:PORT` or `hdfs://NAMESERVICE`.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use hdfs_native::ClientBuilder;
use serde::Deserialize;
use tokio::runtime::Runtime;

use super::backends::{BucketClient, CredentialSource, EnvLookup, OpenStoreResult, StoreBackend, StoreSettings};
use super::hdfs_store::{HdfsStore, describe};

pub(super) static BACKEND: StoreBackend = StoreBackend { scheme: "hdfs", scheme_aliases: &[], is_web: false, open };

/// The threads of all connections. The runtime of the request that opens one may end before it does.
static IO_RUNTIME: LazyLock<std::io::Result<Runtime>> =
    LazyLock::new(|| tokio::runtime::Builder::new_multi_thread().thread_name("hdfs").enable_all().build());

/// The connection settings of a file system.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct HdfsSettings {
    /// The user without Kerberos. The default is `HADOOP_USER_NAME`, or that of the process.
    user: Option<String>,
    /// The directory of `core-site.xml` and `hdfs-site.xml`. The default follows from `HADOOP_CONF_DIR` or `HADOOP_HOME`.
    config_dir: Option<String>,
    /// Properties that replace those of the files.
    config: BTreeMap<String, String>,
    credentials: Option<CredentialSource>,
}

fn open(authority: &str, settings: &StoreSettings, _: EnvLookup<'_>) -> OpenStoreResult {
    let HdfsSettings { user, config_dir, config, credentials } = settings.parse_as()?;
    if credentials.is_some_and(|source| source != CredentialSource::Environment) {
        return Err("HDFS takes its credentials from the environment; remove `credentials`".to_owned());
    }
    let runtime = IO_RUNTIME.as_ref().map_err(|error| format!("cannot start the threads of the HDFS client: {error}"))?;
    let mut builder = ClientBuilder::new().with_url(format!("hdfs://{authority}")).with_io_runtime(runtime.handle().clone());
    if let Some(user) = user {
        builder = builder.with_user(user);
    }
    if let Some(directory) = config_dir {
        builder = builder.with_config_dir(directory);
    }
    let client = builder.with_config(config).build().map_err(|error| {
        format!("{}; write hdfs://HOST:PORT, or set HADOOP_CONF_DIR to the files that define the name service", describe(&error))
    })?;

    let store = Arc::new(HdfsStore::new(client));
    Ok(BucketClient { hdfs: Some(Arc::clone(&store)), ..BucketClient::without_uploads(store) })
}
