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

use super::kinds::{Access, Environment, Kind, Opened, client, retry};
use super::patience::{SILENCE, Waiting};

pub(super) static HTTPS: Kind = Kind { scheme: "https", also: &[], is_web: true, open: encrypted };
pub(super) static HTTP: Kind = Kind { scheme: "http", also: &[], is_web: true, open: plain };

/// The connection settings of a web server.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Settings {
    /// Sent as `Authorization: Bearer TOKEN`.
    token: Option<String>,
}

fn encrypted(server: &str, access: &Access, _: Environment<'_>) -> Opened {
    open("https", server, access)
}

fn plain(server: &str, access: &Access, _: Environment<'_>) -> Opened {
    open("http", server, access)
}

fn open(scheme: &str, server: &str, access: &Access) -> Opened {
    let settings: Settings = access.read()?;
    let mut options = client(scheme == "http");
    if let Some(token) = settings.token {
        let mut value = HeaderValue::from_str(&format!("Bearer {token}")).map_err(|e| format!("token: {e}"))?;
        value.set_sensitive(true);
        options = options.with_default_headers(HeaderMap::from_iter([(reqwest::header::AUTHORIZATION, value)]));
    }
    let store = HttpBuilder::new()
        .with_url(format!("{scheme}://{server}/"))
        .with_retry(retry())
        .with_client_options(options)
        .with_http_connector(Staying)
        .build();
    Ok(Arc::new(Published(store.map_err(|e| e.to_string())?)))
}

/// An HTTP connector whose clients follow only same-origin redirects, because the allow list covers only the configured
/// server.
#[derive(Debug)]
struct Staying;

impl HttpConnector for Staying {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        let failed = |source: reqwest::Error| Error::Generic { store: "web", source: Box::new(source) };
        let stays = |attempt: reqwest::redirect::Attempt<'_>| {
            let same = attempt.previous().last().is_some_and(|from| from.origin() == attempt.url().origin());
            if same && attempt.previous().len() <= MOST_REDIRECTS { attempt.follow() } else { attempt.stop() }
        };
        let client = reqwest::Client::builder()
            .default_headers(options.get_default_headers().cloned().unwrap_or_default())
            .connect_timeout(SILENCE)
            .no_gzip()
            .no_brotli()
            .no_zstd()
            .no_deflate()
            .redirect(reqwest::redirect::Policy::custom(stays))
            .build()
            .map_err(failed)?;
        let client = HttpClient::new(Told(HttpClient::new(client)));
        Ok(HttpClient::new(Waiting { client, silence: SILENCE }))
    }
}

const MOST_REDIRECTS: usize = 10;

/// An HTTP client that turns a redirect that was not followed into an error with its target.
#[derive(Debug)]
struct Told(HttpClient);

#[async_trait]
impl HttpService for Told {
    async fn call(&self, request: HttpRequest) -> std::result::Result<HttpResponse, HttpError> {
        let answer = self.0.execute(request).await?;
        let elsewhere = answer.headers().get(reqwest::header::LOCATION).filter(|_| answer.status().is_redirection());
        match elsewhere {
            None => Ok(answer),
            Some(place) => {
                Err(HttpError::new(HttpErrorKind::Unknown, Elsewhere(String::from_utf8_lossy(place.as_bytes()).into_owned())))
            }
        }
    }
}

/// The error for a redirect that was not followed, with its target URL.
#[derive(Debug)]
struct Elsewhere(String);

impl fmt::Display for Elsewhere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The query string is omitted because it often contains a credential.
        let address = self.0.split('?').next().unwrap_or_default();
        write!(f, "the server redirects to {address}; use that URL instead, and add it to the allowed locations")
    }
}

impl std::error::Error for Elsewhere {}

/// An object store that only reads files from a web server.
#[derive(Debug)]
struct Published(HttpStore);

impl fmt::Display for Published {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "web server")
    }
}

fn refused<T>(reason: &str) -> Result<T> {
    Err(Error::NotSupported { source: reason.into() })
}

const READ_ONLY: &str = "HTTP and HTTPS locations are read-only";
const NO_FOLDERS: &str = "directories on a web server cannot be listed; give the URL of a file";

#[async_trait]
impl ObjectStore for Published {
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let part = options.range.is_some();
        match self.0.get_opts(location, options).await {
            // object_store has no public error variant for this, so the message is matched.
            Err(error) if part && error.to_string().contains("non-partial response") => {
                refused("this web server does not support range requests; download the file and use the local copy")
            }
            result => result,
        }
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.0.get_ranges(location, ranges).await
    }

    fn list(&self, _: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        stream::once(async { refused(NO_FOLDERS) }).boxed()
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        refused(NO_FOLDERS)
    }

    async fn put_opts(&self, _: &Path, _: PutPayload, _: PutOptions) -> Result<PutResult> {
        refused(READ_ONLY)
    }

    async fn put_multipart_opts(&self, _: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        refused(READ_ONLY)
    }

    fn delete_stream(&self, _: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        stream::once(async { refused(READ_ONLY) }).boxed()
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        refused(READ_ONLY)
    }
}
