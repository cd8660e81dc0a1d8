//! Mock S3 server that runs in the test process, on loopback, built on the `s3s` crate.
//!
//! Buckets are directories and objects are files. The server can inject the failures of real object stores. It can also
//! allow anonymous access, so that it serves as a plain web server.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use http_body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use s3s::auth::SimpleAuth;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, HttpError, HttpRequest, HttpResponse};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

/// The behavior of a [`MockS3Server`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum S3Behavior {
    /// Serves every request correctly.
    Healthy,
    /// Up to one request in ten gets a 503 or 409 error, a delayed response or a truncated body.
    Flaky,
    /// Ignores `If-None-Match`, so conditional writes overwrite existing objects. Requires no credentials.
    IgnoresConditionalWrites,
    /// Requires no credentials.
    Anonymous,
    /// Allows reading objects but denies listing them.
    ListingDenied,
    /// Every listing returns `t/day=1/a.csv` and the empty directory marker objects that web consoles and Hadoop
    /// create.
    DirectoryMarkers,
}

/// A running mock S3 server. It stops when dropped.
pub struct MockS3Server {
    address: SocketAddr,
    folder: tempfile::TempDir,
    calls: Arc<AtomicU64>,
    _runtime: Runtime,
}

impl MockS3Server {
    /// Starts a server with the bucket `lake`.
    pub fn start(behavior: S3Behavior) -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("lake")).unwrap();
        let mut builder = S3ServiceBuilder::new(s3s_fs::FileSystem::new(folder.path()).unwrap());
        if !matches!(behavior, S3Behavior::Anonymous | S3Behavior::IgnoresConditionalWrites) {
            builder.set_auth(SimpleAuth::from_single("key", "secret"));
        }
        let (service, calls) = (builder.build(), Arc::new(AtomicU64::new(0)));
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let counted = Arc::clone(&calls);
        runtime.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (service, calls) = (service.clone(), Arc::clone(&counted));
                let handler = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
                    let number = calls.fetch_add(1, Ordering::Relaxed);
                    handle_request(service.clone(), behavior, number, request.map(Body::from))
                });
                tokio::spawn(async move {
                    let http = Builder::new(TokioExecutor::new());
                    // A client that disconnects must not stop the server.
                    let _ = http.serve_connection(TokioIo::new(socket), handler).await;
                });
            }
        });
        Self { address, folder, calls, _runtime: runtime }
    }

    /// Returns the URL of the server.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the path of the file that stores an object of the bucket.
    pub fn object_path(&self, key: &str) -> PathBuf {
        self.folder.path().join("lake").join(key)
    }

    /// Returns the number of requests received so far.
    pub fn request_count(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// Returns the value of `SHEAF_STORES` that gives a process access to the whole bucket.
    pub fn stores_config(&self) -> Value {
        let endpoint = self.endpoint();
        json!([{"prefix": "s3://lake", "endpoint": endpoint, "access_key": "key", "secret_key": "secret", "allow_http": true}])
    }
}

/// Serializes conditional writes. `s3s-fs` checks for the object and then writes it, whereas real servers do both
/// atomically.
static CONDITIONAL_WRITE_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

async fn handle_request(
    service: S3Service,
    behavior: S3Behavior,
    request_number: u64,
    mut request: HttpRequest,
) -> Result<HttpResponse, HttpError> {
    if behavior == S3Behavior::IgnoresConditionalWrites {
        request.headers_mut().remove("if-none-match");
    }
    let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type"));
    match behavior {
        S3Behavior::ListingDenied if is_listing => return Ok(error_response(403, "AccessDenied")),
        S3Behavior::DirectoryMarkers if is_listing => return Ok(listing_with_directory_markers()),
        _ => {}
    }
    let is_conditional_write = request.headers().contains_key("if-none-match");
    let is_read = request.method() == http::Method::GET;
    match if behavior == S3Behavior::Flaky { request_number % 40 } else { 0 } {
        7 => return Ok(error_response(503, "SlowDown")),
        17 if is_conditional_write => return Ok(error_response(409, "ConditionalRequestConflict")),
        27 => tokio::time::sleep(Duration::from_millis(300)).await,
        37 if is_read => {
            return Ok(service
                .call(request)
                .await?
                .map(|whole| Body::http_body_unsync(TruncatedBody { inner: whole, started: false })));
        }
        _ => {}
    }
    let _guard = if is_conditional_write { Some(CONDITIONAL_WRITE_LOCK.lock().await) } else { None };
    service.call(request).await
}

/// Returns a hard-coded listing, because directory markers such as `t/` cannot be stored as files.
fn listing_with_directory_markers() -> HttpResponse {
    let objects = [("t/", 0), ("t/day=1/", 0), ("t/day=1/a.csv", 4), ("t/day=2/", 0)].map(|(key, size)| {
        format!("<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")
    });
    http::Response::new(Body::from(format!("<ListBucketResult>{}</ListBucketResult>", objects.concat())))
}

fn error_response(status: u16, code: &str) -> HttpResponse {
    let text = format!("<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>again, please</Message></Error>");
    http::Response::builder().status(status).body(Body::from(text)).unwrap()
}

/// A response body that fails with a connection reset halfway through its first frame.
struct TruncatedBody {
    inner: Body,
    started: bool,
}

impl http_body::Body for TruncatedBody {
    type Data = bytes::Bytes;
    type Error = std::io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        if self.started {
            return Poll::Ready(Some(Err(std::io::ErrorKind::ConnectionReset.into())));
        }
        let first_frame = std::task::ready!(Pin::new(&mut self.inner).poll_frame(context));
        self.started = true;
        let half = first_frame.and_then(Result::ok).and_then(|frame| frame.into_data().ok());
        Poll::Ready(half.map(|data| Ok(Frame::data(data.slice(..data.len() / 2)))))
    }
}
