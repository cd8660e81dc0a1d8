//! Object store backends and their shared settings. To add a backend, write one module and list it in `BACKENDS` in `location.rs`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use object_store::multipart::MultipartStore;
use object_store::{ClientOptions, ObjectStore};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::hdfs_store::HdfsStore;
use super::s3_copy::PartCopier;
use super::vended::VendedCredentials;

/// An object store backend, which is selected by the URL scheme of a location.
pub(super) struct StoreBackend {
    /// The scheme of canonical locations.
    pub(super) scheme: &'static str,
    /// Other URL schemes that are accepted for this backend.
    pub(super) scheme_aliases: &'static [&'static str],
    /// Whether the backend is a plain web server: locations are percent-encoded URLs, and files can be read but not
    /// listed or written.
    pub(super) is_web: bool,
    /// Opens a bucket, container or server by its name.
    pub(super) open: fn(bucket: &str, settings: &StoreSettings, environment: EnvLookup<'_>) -> OpenStoreResult,
}

/// A client, or a message that explains why its settings are invalid.
pub(super) type OpenStoreResult = Result<BucketClient, String>;

/// The client of a bucket, container or server. It is not confined to the allowed prefixes.
#[derive(Clone)]
pub(super) struct BucketClient {
    pub(super) objects: Arc<dyn ObjectStore>,
    /// The same client, for multipart uploads that another process completes. A web server has none.
    pub(super) uploads: Option<Arc<dyn MultipartStore>>,
    /// The copier of parts, if the store has one.
    pub(super) copier: Option<Arc<PartCopier>>,
    /// The same client for HDFS, which renames files instead.
    pub(super) hdfs: Option<Arc<HdfsStore>>,
    /// The keys of the bucket, if catalogs vend them.
    pub(super) vended: Option<Arc<VendedCredentials>>,
    /// Whether the store has been seen to refuse a conditional write.
    pub(super) has_conditional_writes: Arc<AtomicBool>,
}

impl BucketClient {
    pub(super) fn new(store: impl ObjectStore + MultipartStore) -> Self {
        let store = Arc::new(store);
        Self { uploads: Some(store.clone()), ..Self::without_uploads(store) }
    }

    pub(super) fn without_uploads(objects: Arc<dyn ObjectStore>) -> Self {
        Self { objects, uploads: None, copier: None, hdfs: None, vended: None, has_conditional_writes: Arc::default() }
    }
}

impl fmt::Debug for BucketClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.objects, f)
    }
}

/// A function that looks up an environment variable.
pub(super) type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The connection settings and credentials of a store. Each backend defines its own keys.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StoreSettings(BTreeMap<String, Value>);

impl fmt::Debug for StoreSettings {
    /// Shows only the keys, because the values may be secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl StoreSettings {
    /// Returns settings that take the credentials from the environment.
    pub(super) fn from_environment() -> Self {
        Self(BTreeMap::from([("credentials".to_owned(), Value::from("environment"))]))
    }

    /// Returns the other settings, if `credentials` is `catalog`.
    pub(super) fn without_catalog_credentials(&self) -> Option<Self> {
        let mut others = self.0.clone();
        (others.remove("credentials")? == "catalog").then_some(Self(others))
    }

    /// Deserializes the settings into a backend's type. The error for an unknown key names it.
    pub(super) fn parse_as<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_value(Value::Object(self.0.clone().into_iter().collect())).map_err(|e| e.to_string())
    }
}

/// The source of credentials that are not given in the settings. Without credentials, requests are unsigned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CredentialSource {
    /// Environment variables and the configuration files of the cloud provider's tools.
    Environment,
    /// The role of this machine or container, from the cloud's metadata service. The instance metadata service is never
    /// queried without this setting.
    Role,
}

/// Returns the HTTP options of all backends. The request timeout is disabled because [`super::idle_timeout`] replaces
/// it.
pub(super) fn client_options(allow_http: bool) -> ClientOptions {
    ClientOptions::new().with_allow_http(allow_http).with_timeout_disabled()
}
