//! Vended credentials: signs the requests to an S3 bucket with keys that a table catalog hands out for each table's directory.
//!
//! The process that loads a table registers its vendor. A worker knows a file only by its location, so its vendor for all
//! directories is the coordinator. Neither changes which locations are allowed, or the address of the store.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::future::BoxFuture;
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use super::retry::RetryingConnector;
use super::{StoreRegistry, option_error};
use crate::error::DataError;

/// The keys for the files below a directory. The serialized form contains secrets.
#[derive(Clone, Serialize, Deserialize)]
pub struct VendedKeys {
    /// The canonical location of the directory.
    pub directory: String,
    /// The ID of the key.
    pub access_key: String,
    /// Its secret.
    pub secret_key: String,
    /// The session token of a temporary key.
    pub session_token: Option<String>,
    /// The time for which they may be used from now on.
    pub lifetime: Duration,
}

/// A source of keys.
pub trait CredentialVendor: Debug + Send + Sync {
    /// Returns new keys that cover a location, or `None` if it belongs to no table.
    fn vend<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<Option<VendedKeys>, DataError>>;
}

/// The vendors and the current keys of one bucket.
#[derive(Default)]
pub(super) struct VendedCredentials {
    state: Mutex<VendedState>,
    /// Held during a renewal, so that concurrent requests wait for one answer.
    renewal: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct VendedState {
    /// The vendors by directory. That of the empty one applies to all.
    vendors: BTreeMap<String, Arc<dyn CredentialVendor>>,
    /// The keys by directory, each with the time at which they are renewed.
    keys: BTreeMap<String, (VendedKeys, Instant)>,
}

impl Debug for VendedCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VendedCredentials").finish_non_exhaustive()
    }
}

/// Returns the entry of the nearest directory that contains a location.
fn find_nearest<'a, T>(entries: &'a BTreeMap<String, T>, location: &str) -> Option<(&'a String, &'a T)> {
    let ancestors = location.rmatch_indices('/').map(|(end, _)| &location[..end]);
    std::iter::once(location).chain(ancestors).chain([""]).find_map(|directory| entries.get_key_value(directory))
}

impl VendedCredentials {
    fn lock(&self) -> std::sync::MutexGuard<'_, VendedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find_current(&self, location: &str) -> Option<VendedKeys> {
        let state = self.lock();
        let (_, (keys, expiry)) = find_nearest(&state.keys, location)?;
        Some(VendedKeys { lifetime: expiry.checked_duration_since(Instant::now())?, ..keys.clone() })
    }

    fn remember(&self, keys: VendedKeys) {
        let expiry = Instant::now() + keys.lifetime;
        self.lock().keys.insert(keys.directory.clone(), (keys, expiry));
    }

    async fn find(&self, location: &str) -> Result<Option<VendedKeys>, DataError> {
        if let Some(keys) = self.find_current(location) {
            return Ok(Some(keys));
        }
        let _renewal = self.renewal.lock().await;
        if let Some(keys) = self.find_current(location) {
            return Ok(Some(keys));
        }
        let found =
            find_nearest(&self.lock().vendors, location).map(|(directory, vendor)| (directory.clone(), Arc::clone(vendor)));
        let Some((directory, vendor)) = found else { return Ok(None) };
        let keys = vendor.vend(if directory.is_empty() { location } else { &directory }).await?;
        Ok(keys.inspect(|keys| self.remember(keys.clone())))
    }
}

impl StoreRegistry {
    /// Signs the requests for a directory with these keys, and later with those of `vendor`.
    pub fn use_vendor(&self, directory: &str, vendor: Arc<dyn CredentialVendor>, keys: VendedKeys) -> Result<(), DataError> {
        let Some(credentials) = self.find_bucket(directory).and_then(|bucket| bucket.client.vended.as_ref()) else {
            let message =
                "`vended_credentials` needs an S3 bucket with `\"credentials\": \"catalog\"` in SHEAF_STORES on every node";
            return Err(option_error(directory, message));
        };
        credentials.lock().vendors.insert(directory.to_owned(), vendor);
        credentials.remember(keys);
        Ok(())
    }

    /// Sets the vendor for the directories that have none of their own.
    pub fn set_default_vendor(&self, vendor: &Arc<dyn CredentialVendor>) {
        for credentials in self.inner.remotes.values().filter_map(|bucket| bucket.client.vended.as_ref()) {
            credentials.lock().vendors.insert(String::new(), Arc::clone(vendor));
        }
    }

    /// Returns the keys for a location, if it belongs to a table that this process has loaded.
    pub async fn find_vended_keys(&self, location: &str) -> Result<Option<VendedKeys>, DataError> {
        let Some(credentials) = self.find_bucket(location).and_then(|bucket| bucket.client.vended.as_ref()) else {
            return Ok(None);
        };
        credentials.find(location).await
    }
}

/// Connects to a bucket whose client does not sign its requests itself.
#[derive(Debug, Clone)]
pub(super) struct VendedConnector {
    pub(super) connector: RetryingConnector,
    pub(super) credentials: Arc<VendedCredentials>,
    pub(super) bucket: String,
    pub(super) region: String,
    pub(super) is_virtual_hosted: bool,
}

impl HttpConnector for VendedConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(VendedClient { client: self.connector.connect(options)?, settings: self.clone() }))
    }
}

#[derive(Debug)]
struct VendedClient {
    client: HttpClient,
    settings: VendedConnector,
}

impl VendedClient {
    /// Returns the location of the object that a request is for, or of the directory that it lists.
    fn locate(&self, request: &HttpRequest) -> String {
        let VendedConnector { bucket, is_virtual_hosted, .. } = &self.settings;
        let path = percent_decode_str(request.uri().path()).decode_utf8_lossy();
        let key =
            if *is_virtual_hosted { path.strip_prefix('/') } else { path.split_once(&format!("/{bucket}/")).map(|(_, key)| key) };
        let mut parameters = url::form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
        let listed = parameters.find(|(name, _)| name == "prefix").map(|(_, prefix)| prefix);
        format!("s3://{bucket}/{}", listed.as_deref().or(key).unwrap_or_default())
    }
}

#[async_trait]
impl HttpService for VendedClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let location = self.locate(&request);
        let keys =
            self.settings.credentials.find(&location).await.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let Some(keys) = keys else {
            // object_store quotes the body in its error.
            let text = "the bucket has `credentials: catalog`, and no table of a catalog with `vended_credentials` has this file";
            let mut response = HttpResponse::new(text.to_owned().into());
            *response.status_mut() = reqwest::StatusCode::FORBIDDEN;
            return Ok(response);
        };
        let credential = AwsCredential { key_id: keys.access_key, secret_key: keys.secret_key, token: keys.session_token };
        let authorizer = AwsAuthorizer::new(&credential, "s3", &self.settings.region);
        authorizer.try_authorize(&mut request, None).map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        self.client.execute(request).await
    }
}
