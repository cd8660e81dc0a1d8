//! Read-only HTTP and HTTPS store for files on web servers. Directories cannot be listed.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use object_store::http::{HttpBuilder, HttpStore};
use object_store::path::Path;
use object_store::{
    ClientOptions, CopyOptions, Error, GetOptions, GetResult, HeaderMap, HeaderValue, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use serde::Deserialize;

use super::backends::{BucketClient, EnvLookup, OpenStoreResult, StoreBackend, StoreSettings, client_options};
use super::idle_timeout::IDLE_TIMEOUT;
use super::retry::{RetryingConnector, continuation_config};
use crate::http_client::build_http_client;

pub(super) static HTTPS: StoreBackend = StoreBackend { scheme: "https", scheme_aliases: &[], is_web: true, open: open_https };
pub(super) static HTTP: StoreBackend = StoreBackend { scheme: "http", scheme_aliases: &[], is_web: true, open: open_http };

/// The connection settings of a web server.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct WebSettings {
    /// Sent as `Authorization: Bearer TOKEN`.
    token: Option<String>,
}

fn open_https(server: &str, store_settings: &StoreSettings, environment: EnvLookup<'_>) -> OpenStoreResult {
    open("https", server, store_settings, environment)
}

fn open_http(server: &str, store_settings: &StoreSettings, environment: EnvLookup<'_>) -> OpenStoreResult {
    open("http", server, store_settings, environment)
}

fn open(scheme: &str, server: &str, store_settings: &StoreSettings, environment: EnvLookup<'_>) -> OpenStoreResult {
    let settings: WebSettings = store_settings.parse_as()?;
    let mut options = client_options(scheme == "http");
    if let Some(token) = settings.token {
        let mut value = HeaderValue::from_str(&format!("Bearer {token}")).map_err(|e| format!("token: {e}"))?;
        value.set_sensitive(true);
        options = options.with_default_headers(HeaderMap::from_iter([(reqwest::header::AUTHORIZATION, value)]));
    }
    let store = HttpBuilder::new()
        .with_url(format!("{scheme}://{server}/"))
        .with_retry(continuation_config())
        .with_client_options(options)
        .with_http_connector(SameOriginConnector(RetryingConnector::new(environment)?))
        .build();
    Ok(BucketClient::without_uploads(Arc::new(WebStore(store.map_err(|e| e.to_string())?))))
}

/// An HTTP connector whose clients follow only same-origin redirects, because the allow list covers only the configured
/// server.
#[derive(Debug)]
struct SameOriginConnector(RetryingConnector);

impl HttpConnector for SameOriginConnector {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        let to_store_error = |source: reqwest::Error| Error::Generic { store: "web", source: Box::new(source) };
        let same_origin_only = |attempt: reqwest::redirect::Attempt<'_>| {
            let is_same_origin = attempt.previous().last().is_some_and(|from| from.origin() == attempt.url().origin());
            if is_same_origin && attempt.previous().len() <= MAX_REDIRECTS { attempt.follow() } else { attempt.stop() }
        };
        let client = build_http_client(|builder| {
            builder
                .default_headers(options.get_default_headers().cloned().unwrap_or_default())
                .connect_timeout(IDLE_TIMEOUT)
                .no_gzip()
                .no_brotli()
                .no_zstd()
                .no_deflate()
                .redirect(reqwest::redirect::Policy::custom(same_origin_only))
        });
        let client = HttpClient::new(RedirectReporter(HttpClient::new(client.map_err(to_store_error)?)));
        Ok(self.0.wrap(client))
    }
}

const MAX_REDIRECTS: usize = 10;

/// An HTTP client that turns a redirect that was not followed into an error with its target.
#[derive(Debug)]
struct RedirectReporter(HttpClient);

#[async_trait]
impl HttpService for RedirectReporter {
    async fn call(&self, request: HttpRequest) -> std::result::Result<HttpResponse, HttpError> {
        let response = self.0.execute(request).await?;
        let redirect = response.headers().get(reqwest::header::LOCATION).filter(|_| response.status().is_redirection());
        match redirect {
            None => Ok(response),
            Some(target) => Err(HttpError::new(
                HttpErrorKind::Unknown,
                RedirectError(String::from_utf8_lossy(target.as_bytes()).into_owned()),
            )),
        }
    }
}

/// The error for a redirect that was not followed, with its target URL.
#[derive(Debug)]
struct RedirectError(String);

impl fmt::Display for RedirectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The query string is omitted because it often contains a credential.
        let address = self.0.split('?').next().unwrap_or_default();
        write!(f, "the server redirects to {address}; use that URL instead, and add it to the allowed locations")
    }
}

impl std::error::Error for RedirectError {}

/// An object store that only reads files from a web server.
#[derive(Debug)]
struct WebStore(HttpStore);

impl fmt::Display for WebStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "web server")
    }
}

fn not_supported<T>(reason: &str) -> Result<T> {
    Err(Error::NotSupported { source: reason.into() })
}

const READ_ONLY: &str = "HTTP and HTTPS locations are read-only";
const LISTING_UNSUPPORTED: &str = "directories on a web server cannot be listed; give the URL of a file";

#[async_trait]
impl ObjectStore for WebStore {
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let is_range_request = options.range.is_some();
        match self.0.get_opts(location, options).await {
            // object_store has no public error variant for this, so the message is matched.
            Err(error) if is_range_request && error.to_string().contains("non-partial response") => {
                not_supported("this web server does not support range requests; download the file and use the local copy")
            }
            result => result,
        }
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.0.get_ranges(location, ranges).await
    }

    fn list(&self, _: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        stream::once(async { not_supported(LISTING_UNSUPPORTED) }).boxed()
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        not_supported(LISTING_UNSUPPORTED)
    }

    async fn put_opts(&self, _: &Path, _: PutPayload, _: PutOptions) -> Result<PutResult> {
        not_supported(READ_ONLY)
    }

    async fn put_multipart_opts(&self, _: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        not_supported(READ_ONLY)
    }

    fn delete_stream(&self, _: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        stream::once(async { not_supported(READ_ONLY) }).boxed()
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        not_supported(READ_ONLY)
    }
}
