//! Mock S3 server that runs in the test process, on loopback, built on the `s3s` crate.
//!
//! Buckets are directories and objects are files. The server can inject the failures of real object stores. It can also
//! allow anonymous access, so that it serves as a plain web server. It records every write with its access key, so that
//! a test can tell which process changed the store.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use http_body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use s3s::access::S3Access;
use s3s::auth::SimpleAuth;
use s3s::dto::{AbortMultipartUploadInput, CompleteMultipartUploadInput, CreateMultipartUploadInput, UploadPartInput};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, HttpError, HttpRequest, HttpResponse, S3Request, S3Result};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use crate::chaos::{FaultHistory, InjectedFault};
use tokio::sync::oneshot;

/// The highest number of a user that has its own access key.
const MAX_USER: u64 = 9;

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

/// A function that chooses the offset of the byte to corrupt, given the content of an object.
pub type OffsetChooser = fn(&[u8]) -> usize;

/// The state that a test shares with the request handlers.
#[derive(Debug, Default)]
struct ServerState {
    /// The access key, and the method and URI, of each request that may change the bucket.
    writes: Vec<(String, String)>,
    /// A part of the path of the next upload whose response is to be held back.
    hold_pattern: Option<String>,
    /// Releases the response that is held back when it is dropped.
    held_response: Option<oneshot::Sender<()>>,
    /// A part of the paths of the objects that are served with a flipped bit, and the position of that bit.
    corruption: Option<(String, OffsetChooser)>,
    corrupt_responses: usize,
    /// The start of the access keys whose requests all get a 503 error.
    outage: Option<String>,
}

/// Removes two limits that `s3s-fs` has on multipart uploads.
///
/// * It names a file of metadata, which Sheaf does not need, after the key, and that name must fit into 255 bytes. The
///   object gets its key when the upload is completed.
/// * It lets only the user who began an upload complete it, whereas S3 documents only the permission `s3:PutObject`.
struct UploadWorkarounds;

#[tonic::async_trait]
impl S3Access for UploadWorkarounds {
    async fn create_multipart_upload(&self, request: &mut S3Request<CreateMultipartUploadInput>) -> S3Result<()> {
        const MAX_KEY_BYTES: usize = 128;
        let key = &mut request.input.key;
        key.truncate(key.floor_char_boundary(MAX_KEY_BYTES));
        request.credentials = None;
        Ok(())
    }

    async fn upload_part(&self, request: &mut S3Request<UploadPartInput>) -> S3Result<()> {
        request.credentials = None;
        Ok(())
    }

    async fn complete_multipart_upload(&self, request: &mut S3Request<CompleteMultipartUploadInput>) -> S3Result<()> {
        request.credentials = None;
        Ok(())
    }

    async fn abort_multipart_upload(&self, request: &mut S3Request<AbortMultipartUploadInput>) -> S3Result<()> {
        request.credentials = None;
        Ok(())
    }
}

/// A running mock S3 server. It stops when dropped.
#[derive(Debug)]
pub struct MockS3Server {
    address: SocketAddr,
    folder: tempfile::TempDir,
    calls: Arc<AtomicU64>,
    state: Arc<Mutex<ServerState>>,
    pub(crate) faults: FaultHistory,
    _runtime: Runtime,
}

impl MockS3Server {
    /// Starts a server with the bucket `lake`.
    pub fn start(behavior: S3Behavior) -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("lake")).unwrap();
        let mut builder = S3ServiceBuilder::new(s3s_fs::FileSystem::new(folder.path()).unwrap());
        if !matches!(behavior, S3Behavior::Anonymous | S3Behavior::IgnoresConditionalWrites) {
            let mut auth = SimpleAuth::from_single("key", "secret");
            for user in 0..=MAX_USER {
                auth.register(access_key(user), "secret".into());
            }
            builder.set_auth(auth);
            builder.set_access(UploadWorkarounds);
        }
        let (service, calls) = (builder.build(), Arc::new(AtomicU64::new(0)));
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new(ServerState::default()));
        let (counted, shared, root) = (Arc::clone(&calls), Arc::clone(&state), folder.path().to_owned());
        runtime.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (service, calls, state, root) = (service.clone(), Arc::clone(&counted), Arc::clone(&shared), root.clone());
                let handler = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
                    let number = calls.fetch_add(1, Ordering::Relaxed);
                    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
                    record_write(&state, &request);
                    let is_down = lock(&state).outage.as_ref().is_some_and(|key| find_access_key(&request).starts_with(key));
                    let response = handle_request(service.clone(), behavior, number, request.map(Body::from));
                    let response =
                        async move { if is_down { Ok(error_response(503, "ServiceUnavailable")) } else { response.await } };
                    alter_response(Arc::clone(&state), method, root.join(path.trim_start_matches('/')), response)
                });
                tokio::spawn(async move {
                    let http = Builder::new(TokioExecutor::new());
                    // A client that disconnects must not stop the server.
                    let _ = http.serve_connection(TokioIo::new(socket), handler).await;
                });
            }
        });
        Self { address, folder, calls, state, faults: FaultHistory::default(), _runtime: runtime }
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

    /// Like [`Self::stores_config`], with the access key of a numbered user.
    pub fn stores_config_for(&self, user: u64) -> Value {
        let mut config = self.stores_config();
        config[0]["access_key"] = access_key(user).into();
        config
    }

    /// Returns the method and URI of each upload or deletion that a user has requested, whether or not it succeeded.
    pub fn writes_by(&self, user: u64) -> Vec<String> {
        let key = access_key(user);
        lock(&self.state).writes.iter().filter(|(author, _)| *author == key).map(|(_, request)| request.clone()).collect()
    }

    /// Answers all requests with 503, or only those of one user, until [`Self::end_outage`].
    pub fn begin_outage(&self, user: Option<u64>) {
        self.faults.record(InjectedFault::StoreOutage);
        lock(&self.state).outage = Some(user.map(access_key).unwrap_or_default());
    }

    /// Serves requests again.
    pub fn end_outage(&self) {
        lock(&self.state).outage = None;
    }

    /// Holds back the response to the next upload whose path contains `pattern`. The object itself is stored.
    pub fn hold_next_upload(&self, pattern: &str) {
        lock(&self.state).hold_pattern = Some(pattern.to_owned());
    }

    /// Returns whether a response is being held back.
    pub fn is_holding_upload(&self) -> bool {
        lock(&self.state).held_response.is_some()
    }

    /// Sends the response that was held back.
    pub fn release_upload(&self) {
        lock(&self.state).held_response = None;
    }

    /// Flips one bit in every download of the objects whose path contains `pattern`. Their size and ETag stay the same.
    pub fn corrupt_downloads(&self, pattern: &str, choose_offset: OffsetChooser) {
        lock(&self.state).corruption = Some((pattern.to_owned(), choose_offset));
    }

    /// Serves correct content again, and returns the number of responses that were corrupt.
    pub fn stop_corrupting(&self) -> usize {
        let mut state = lock(&self.state);
        state.corruption = None;
        std::mem::take(&mut state.corrupt_responses)
    }
}

fn access_key(user: u64) -> String {
    format!("user{user}")
}

fn lock(state: &Mutex<ServerState>) -> MutexGuard<'_, ServerState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn find_access_key<B>(request: &http::Request<B>) -> &str {
    let authorization = request.headers().get("authorization").and_then(|value| value.to_str().ok()).unwrap_or_default();
    authorization.split_once("Credential=").and_then(|(_, rest)| rest.split('/').next()).unwrap_or_default()
}

/// Records a request unless it only reads.
fn record_write<B>(state: &Mutex<ServerState>, request: &http::Request<B>) {
    if !request.method().is_safe() {
        lock(state).writes.push((find_access_key(request).to_owned(), format!("{} {}", request.method(), request.uri())));
    }
}

/// For a longer path, `s3s-fs` stores the object and then fails, because the name of its metadata file is too long.
const MAX_PUT_PATH_BYTES: usize = 170;

/// Holds back or corrupts the response to a request for the object in `file`, if the test has asked for that.
async fn alter_response(
    state: Arc<Mutex<ServerState>>,
    method: http::Method,
    file: PathBuf,
    response: impl Future<Output = Result<HttpResponse, HttpError>>,
) -> Result<HttpResponse, HttpError> {
    let mut response = response.await?;
    let has_failed = response.status() == http::StatusCode::INTERNAL_SERVER_ERROR;
    if has_failed && method == http::Method::PUT && file.as_os_str().len() > MAX_PUT_PATH_BYTES && file.is_file() {
        response = http::Response::builder().header("etag", "\"long-key\"").body(Body::empty()).unwrap();
    }
    let is_selected = |pattern: &str| file.to_string_lossy().contains(pattern);
    let (release, released) = oneshot::channel();
    {
        let mut state = lock(&state);
        // Unless the state takes the sender, it is dropped at the end of this block, and the response is not delayed.
        let release = Some(release);
        if method == http::Method::PUT && state.hold_pattern.take_if(|pattern| is_selected(pattern)).is_some() {
            state.held_response = release;
        }
        if let Some((pattern, choose_offset)) = &state.corruption
            && method == http::Method::GET
            && response.status().is_success()
            && is_selected(pattern)
            && let Ok(content) = std::fs::read(&file)
            && flip_bit_in_response(&mut response, choose_offset(&content), content)
        {
            state.corrupt_responses += 1;
        }
    }
    // The sender is only ever dropped, so the result is always an error.
    let _ = released.await;
    Ok(response)
}

/// Flips a bit of the byte at `offset` of an object, and returns whether the response includes that byte.
fn flip_bit_in_response(response: &mut HttpResponse, offset: usize, mut content: Vec<u8>) -> bool {
    // A partial response has a header such as `content-range: bytes 4-99/1000`.
    let range = response.headers().get("content-range").map_or(0..content.len(), |header| {
        let bounds: Vec<usize> = header.to_str().unwrap().split([' ', '-', '/']).filter_map(|part| part.parse().ok()).collect();
        bounds[0]..bounds[1] + 1
    });
    let is_included = range.contains(&offset);
    if is_included {
        content[offset] ^= 1;
        *response.body_mut() = Body::from(content[range].to_vec());
    }
    is_included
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
