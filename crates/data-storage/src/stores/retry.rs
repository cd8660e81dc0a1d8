//! Request retries: the one place where a failed request to an object store is repeated, until one deadline.
//!
//! Every kind of request is repeated, also one that may have taken effect. That is harmless for all but two:
//!
//! | Request | Its repetition is refused, so | See |
//! |---|---|---|
//! | A conditional write | The writer compares the object with its own content | [`RepeatFlag`] |
//! | The completion of an upload | The writer compares the object with the upload's checksum | `uploads.rs` |
//!
//! A request that still fails at the deadline ends with a [`StoreOutageError`], which `object_store` does not repeat and
//! callers must not repeat either. A job resumes after it.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use http_body::Body as _;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use reqwest::header::{CONTENT_LENGTH, IF_NONE_MATCH};
use reqwest::{Method, StatusCode};
use sheaf_errors::{DiagnosticCode, ExponentialBackoff, format_error_chain};
use tracing::{debug, warn};

use super::idle_timeout::{IDLE_TIMEOUT, IdleTimeoutClient};
use super::meter::{RequestCounts, RequestMeter};
use crate::error::StoreOutageError;

/// The time for which a request is repeated after its first failure.
pub(super) const DEFAULT_DEADLINE: Duration = Duration::from_secs(60);
/// The environment variable that replaces [`DEFAULT_DEADLINE`], also before the first connection.
pub(super) const DEADLINE_VARIABLE: &str = "SHEAF_STORE_RETRY_SECONDS";
/// The deadline of a client that has never reached its server, whose address is then probably wrong.
const FIRST_CONNECTION_DEADLINE: Duration = Duration::from_secs(5);

const INITIAL_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_secs(3);
/// The attempt whose failure is logged as a warning, after about five seconds. Stores throttle or drop single requests all
/// the time.
const WARNED_ATTEMPT: u32 = 8;

/// The size up to which an object is received before it is passed on, so that a broken response repeats the request.
const MAX_BUFFERED_BYTES: u64 = 1 << 20;
/// The number of times that a larger download continues after its connection has broken.
const MAX_CONTINUATIONS: usize = 10;

/// Returns the policy of `object_store`, which sees no failed request that may be repeated. It only continues a broken
/// download at its offset.
pub(super) fn continuation_config() -> RetryConfig {
    let backoff = BackoffConfig { init_backoff: INITIAL_DELAY, max_backoff: MAX_DELAY, base: 4.0 };
    RetryConfig { backoff, max_retries: MAX_CONTINUATIONS, retry_timeout: Duration::MAX }
}

/// A request extension that records whether the request was sent more than once. Clones share the flag.
#[derive(Debug, Clone, Default)]
pub(super) struct RepeatFlag(Arc<AtomicBool>);

impl RepeatFlag {
    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// An HTTP connector whose clients time out idle requests and repeat failed ones.
#[derive(Debug, Clone, Copy)]
pub(super) struct RetryingConnector {
    deadline: Duration,
    first_deadline: Duration,
}

impl RetryingConnector {
    pub(super) fn new(environment: &dyn Fn(&str) -> Option<String>) -> Result<Self, String> {
        let invalid = |text: &str| format!("{DEADLINE_VARIABLE} is `{text}`; set it to an integer number of seconds");
        let seconds = environment(DEADLINE_VARIABLE).map(|text| text.parse().map_err(|_| invalid(&text))).transpose()?;
        let deadline = seconds.map(Duration::from_secs);
        Ok(Self { deadline: deadline.unwrap_or(DEFAULT_DEADLINE), first_deadline: deadline.unwrap_or(FIRST_CONNECTION_DEADLINE) })
    }

    /// Adds the timeouts and the retries to a client.
    pub(super) fn wrap(self, client: HttpClient) -> HttpClient {
        let client = IdleTimeoutClient::new(client, IDLE_TIMEOUT);
        HttpClient::new(RetryingClient { client, policy: self, has_reached_server: AtomicBool::new(false) })
    }
}

impl HttpConnector for RetryingConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // As in `build_http_client`, a system without root certificates must still reach a store over plain HTTP.
        let connector = ReqwestConnector::default();
        let client =
            connector.connect(options).or_else(|_| connector.connect(&options.clone().with_no_system_certificates(true)));
        Ok(self.wrap(client?))
    }
}

#[derive(Debug)]
struct RetryingClient {
    client: IdleTimeoutClient,
    policy: RetryingConnector,
    has_reached_server: AtomicBool,
}

/// A response that asks for the request to be repeated.
#[derive(Debug, thiserror::Error)]
#[error("the server answered {status}: {body:.500}")]
struct ServerBusyError {
    status: StatusCode,
    body: String,
}

impl RetryingClient {
    /// Sends a request once. A response with a transient status becomes an error.
    async fn send_once(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let work = RequestMeter::current().begin();
        let response = self.exchange(request).await;
        let received = response.as_ref().ok().filter(|_| request.method() != Method::HEAD);
        let received_bytes = received.and_then(|response| response.body().size_hint().exact().or(find_length(response)));
        let bytes = request.body().content_length() as u64 + received_bytes.unwrap_or(0);
        work.finish(RequestCounts { requests: 1, bytes, rounds: 1 });
        response
    }

    async fn exchange(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.client.call(request.clone()).await;
        // A server that accepts a connection and then resets it is restarting, unlike one that speaks another protocol.
        let failure = response.as_ref().err().map(HttpError::kind);
        if !matches!(failure, Some(HttpErrorKind::InvalidRequest | HttpErrorKind::Connect | HttpErrorKind::Unknown)) {
            self.has_reached_server.store(true, Ordering::Relaxed);
        }
        let response = response?;
        if is_large_download(request, &response) {
            return Ok(response);
        }

        let (mut head, body) = response.into_parts();
        let body = body.bytes().await?;
        let status = head.status;
        if is_busy(request, status, &body) {
            let kind = if status == StatusCode::NOT_IMPLEMENTED { HttpErrorKind::Unknown } else { HttpErrorKind::Request };
            return Err(HttpError::new(kind, ServerBusyError { status, body: String::from_utf8_lossy(&body).into_owned() }));
        }
        // `object_store` would repeat a conditional write that conflicts. Only its caller knows whether to wait for the other
        // writer, and some stores answer like this for every object that exists.
        if status == StatusCode::CONFLICT && request.headers().contains_key(IF_NONE_MATCH) {
            head.status = StatusCode::PRECONDITION_FAILED;
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

#[async_trait]
impl HttpService for RetryingClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut backoff = ExponentialBackoff::new(INITIAL_DELAY, MAX_DELAY);
        // The first attempt does not count, because a large transfer may take longer than the deadline before it fails.
        let mut first_failure = None;
        loop {
            let error = match self.send_once(&request).await {
                Err(error) if is_transient(&error) => error,
                outcome => return outcome,
            };
            let cause = format_error_chain(error.source().unwrap_or(&error));

            let waited = first_failure.get_or_insert_with(Instant::now).elapsed();
            let deadline = match self.has_reached_server.load(Ordering::Relaxed) {
                true => self.policy.deadline,
                false => self.policy.first_deadline,
            };
            if waited >= deadline {
                let message = format!("the store was unavailable for {} s: {cause}", waited.as_secs());
                return Err(HttpError::new(HttpErrorKind::Unknown, StoreOutageError(message)));
            }

            let delay = backoff.next_delay().min(deadline - waited);
            // The query string may contain a credential.
            let (method, path) = (request.method(), request.uri().path());
            match backoff.attempts() {
                WARNED_ATTEMPT if deadline > FIRST_CONNECTION_DEADLINE => {
                    warn!(code = %DiagnosticCode::StoreUnavailable, %method, path, error = cause, "a store request keeps failing; retrying");
                }
                attempt => debug!(%method, path, attempt, error = cause, "store request failed; retrying"),
            }
            if let Some(flag) = request.extensions().get::<RepeatFlag>() {
                flag.0.store(true, Ordering::Relaxed);
            }
            tokio::time::sleep(delay).await;
        }
    }
}

/// Returns whether a response has the content of an object that may be too large to buffer.
fn is_large_download(request: &HttpRequest, response: &HttpResponse) -> bool {
    let mut parameters = request.uri().query().unwrap_or_default().split('&');
    let is_listing = parameters.any(|parameter| matches!(parameter, "list-type=2" | "comp=list"));
    request.method() == Method::GET
        && response.status().is_success()
        && !is_listing
        && find_length(response).is_none_or(|length| length > MAX_BUFFERED_BYTES)
}

fn find_length(response: &HttpResponse) -> Option<u64> {
    response.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Returns whether a response asks for the request to be repeated.
fn is_busy(request: &HttpRequest, status: StatusCode, body: &[u8]) -> bool {
    // S3 reports a stalled upload with 400, and a failed deletion or completion with 200.
    const TRANSIENT_CODES: [&str; 4] =
        ["<Code>RequestTimeout</Code>", "<Code>InternalError</Code>", "<Code>SlowDown</Code>", "<Code>ServiceUnavailable</Code>"];
    status.is_server_error()
        || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
        || (request.method() != Method::GET && TRANSIENT_CODES.iter().any(|code| String::from_utf8_lossy(body).contains(code)))
}

/// Returns whether the network or the server has failed, as opposed to an invalid request or a forbidden redirect.
fn is_transient(error: &HttpError) -> bool {
    // `object_store` has no kind for some failures of a connection, such as those of TLS and HTTP/2.
    let is_transport_error = |error: &reqwest::Error| error.is_request() || error.is_body();
    match error.kind() {
        HttpErrorKind::InvalidRequest => false,
        HttpErrorKind::Unknown => error.source().and_then(|source| source.downcast_ref()).is_some_and(is_transport_error),
        _ => true,
    }
}
