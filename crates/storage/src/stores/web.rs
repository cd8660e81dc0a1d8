//! Files of web servers, read as they are published: no folder is listed, nothing is written.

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

/// How a server is reached.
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

/// Makes clients that follow no server to another one: what may be read was said for this one.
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

/// Says where a server sends its readers, if it is not followed.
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

/// A server sent its reader away.
#[derive(Debug)]
struct Elsewhere(String);

impl fmt::Display for Elsewhere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // What stands behind the `?` of such an address is often a key.
        let address = self.0.split('?').next().unwrap_or_default();
        write!(f, "the file lies elsewhere, at {address}: name it there, and allow that")
    }
}

impl std::error::Error for Elsewhere {}

/// What a web server has, and no more.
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

const READ_ONLY: &str = "a web server is only read";
const NO_FOLDERS: &str = "a web server lists no folders: name each file";

#[async_trait]
impl ObjectStore for Published {
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let part = options.range.is_some();
        match self.0.get_opts(location, options).await {
            // The library has no other name for it.
            Err(error) if part && error.to_string().contains("non-partial response") => {
                refused("this web server gives no parts of files: download the file, and name the copy")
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
