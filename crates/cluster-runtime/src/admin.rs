//! Admin HTTP server: the read-only `/metrics`, `/livez` and `/readyz` endpoints, served with axum.
//!
//! The server has neither encryption nor authentication, so it only listens on loopback. To collect its metrics, run a
//! scraping agent on the same machine.

mod probe;

pub use probe::{HealthCheckError, HealthProbe, check_health};

use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use sheaf_errors::DiagnosticCode;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

/// The content type of `/metrics` in the OpenMetrics format.
const OPENMETRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The content type for scrapers that only accept the Prometheus text format 0.0.4.
const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A request that takes longer than this fails with status 503.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of concurrent requests. Further requests wait.
const MAX_REQUESTS: usize = 16;

/// The content of the admin endpoints. An `Err` holds a human-readable reason and is sent with status 503.
#[tonic::async_trait]
pub trait AdminEndpoints: Send + Sync + 'static {
    /// Returns all metrics in the OpenMetrics text format.
    async fn metrics(&self) -> Result<String, String>;
    /// Checks liveness. A process that fails this check should be restarted.
    async fn check_liveness(&self) -> Result<(), String>;
    /// Checks readiness, that is, whether the process can accept work.
    async fn check_readiness(&self) -> Result<(), String>;
    /// Succeeds while the store answers. This is apart from readiness, so that users can still reach their waiting jobs.
    async fn check_store(&self) -> Result<(), String> {
        Err("only a coordinator watches the store".to_owned())
    }
}

/// A running admin server. It stops when dropped.
pub struct AdminServer {
    /// The bound address.
    pub address: SocketAddr,
    _server: AbortOnDropHandle<()>,
}

/// The requested admin address is not a loopback address.
#[derive(Debug, thiserror::Error)]
#[error(
    "refusing to open the admin port on {0}: it has neither encryption nor authentication and listens on loopback only; \
     use 127.0.0.1:{port} and let an agent on this machine scrape it",
    port = .0.port()
)]
pub struct AdminAddressError(pub SocketAddr);

/// Returns an error unless `listen` is a loopback address.
pub fn check_address(listen: SocketAddr) -> Result<(), AdminAddressError> {
    if listen.ip().is_loopback() { Ok(()) } else { Err(AdminAddressError(listen)) }
}

impl AdminServer {
    /// Starts the server on a loopback address. Port 0 selects a free port.
    pub async fn start(listen: SocketAddr, pages: Arc<dyn AdminEndpoints>) -> anyhow::Result<Self> {
        check_address(listen)?;
        let listener = TcpListener::bind(listen).await.with_context(|| format!("open the admin port on {listen}"))?;
        let address = listener.local_addr().context("open the admin port")?;
        let state = AdminState { pages, permits: Arc::new(tokio::sync::Semaphore::new(MAX_REQUESTS)) };
        let router = Router::new()
            .route("/metrics", get(metrics))
            .route("/livez", get(live))
            .route("/readyz", get(ready))
            .route("/storez", get(store))
            .fallback(async || {
                text_response(StatusCode::NOT_FOUND, "not found; the endpoints are /metrics, /livez, /readyz and /storez")
            })
            .with_state(state)
            .layer(middleware::from_fn(require_local_host));
        let server = async move {
            if let Err(error) = axum::serve(listener, router).await {
                tracing::error!(code = %DiagnosticCode::ServerFailed, %error, "the admin server stopped");
            }
        };
        tracing::info!(%address, "admin port open");
        Ok(Self { address, _server: AbortOnDropHandle::new(tokio::spawn(server)) })
    }
}

#[derive(Clone)]
struct AdminState {
    pages: Arc<dyn AdminEndpoints>,
    permits: Arc<tokio::sync::Semaphore>,
}

impl AdminState {
    /// Awaits `page`, subject to the concurrency limit and the timeout.
    async fn run_with_limits<T>(&self, page: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let response = async {
            let _permit = self.permits.acquire().await.map_err(|_| "the admin port is closing".to_owned())?;
            page.await
        };
        let timed_out = || Err(format!("timed out after {} s", PAGE_TIMEOUT.as_secs()));
        tokio::time::timeout(PAGE_TIMEOUT, response).await.unwrap_or_else(|_| timed_out())
    }
}

async fn metrics(State(state): State<AdminState>, headers: HeaderMap) -> Response {
    metrics_response(state.run_with_limits(state.pages.metrics()).await, &headers)
}

/// Builds the `/metrics` response in the format that the request's `Accept` header asks for.
pub fn metrics_response(text: Result<String, String>, headers: &HeaderMap) -> Response {
    match text {
        Ok(text) if wants_prometheus_text(headers) => {
            ([(header::CONTENT_TYPE, PROMETHEUS_CONTENT_TYPE)], to_prometheus_text(&text)).into_response()
        }
        Ok(text) => ([(header::CONTENT_TYPE, OPENMETRICS_CONTENT_TYPE)], text).into_response(),
        Err(reason) => text_response(StatusCode::SERVICE_UNAVAILABLE, &reason),
    }
}

/// Returns whether the scraper accepts the Prometheus text format but not OpenMetrics.
fn wants_prometheus_text(headers: &HeaderMap) -> bool {
    let accepts = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok()).collect::<Vec<_>>().join(",");
    accepts.contains("text/plain") && !accepts.contains("application/openmetrics-text")
}

/// Converts OpenMetrics text to the Prometheus text format 0.0.4.
///
/// In that format, a counter is declared under the name of its samples (with `_total`), and there are no info metrics,
/// `# UNIT` lines or `# EOF` marker.
fn to_prometheus_text(text: &str) -> String {
    let metric_type = |name: &str| text.lines().find_map(|line| line.strip_prefix(&format!("# TYPE {name} ")));
    let mut output = String::with_capacity(text.len());
    for line in text.lines() {
        let metadata =
            line.strip_prefix("# HELP ").or_else(|| line.strip_prefix("# TYPE ")).and_then(|rest| rest.split_once(' '));
        // The first six bytes of a metadata line are `# HELP` or `# TYPE`.
        let line = match (metadata, metadata.and_then(|(name, _)| metric_type(name))) {
            _ if line.starts_with("# UNIT ") || line == "# EOF" => continue,
            (Some((name, rest)), Some("counter")) => format!("{} {name}_total {rest}", &line[..6]),
            (Some((name, rest)), Some("info")) => {
                format!("{} {name}_info {}", &line[..6], if rest == "info" { "gauge" } else { rest })
            }
            _ => line.to_owned(),
        };
        output.push_str(&line);
        output.push('\n');
    }
    output
}

async fn live(State(state): State<AdminState>) -> Response {
    probe_response(state.run_with_limits(state.pages.check_liveness()).await)
}

async fn ready(State(state): State<AdminState>) -> Response {
    probe_response(state.run_with_limits(state.pages.check_readiness()).await)
}

async fn store(State(state): State<AdminState>) -> Response {
    probe_response(state.run_with_limits(state.pages.check_store()).await)
}

fn probe_response(result: Result<(), String>) -> Response {
    match result {
        Ok(()) => text_response(StatusCode::OK, "ok"),
        Err(reason) => text_response(StatusCode::SERVICE_UNAVAILABLE, &reason),
    }
}

fn text_response(status: StatusCode, text: &str) -> Response {
    (status, [(header::CONTENT_TYPE, "text/plain; charset=utf-8")], format!("{text}\n")).into_response()
}

/// Rejects requests with a non-local `Host` header, which protects against DNS rebinding from a browser on this
/// machine.
async fn require_local_host(request: Request, next: Next) -> Response {
    match has_local_host_header(request.headers()) {
        true => next.run(request).await,
        false => text_response(StatusCode::FORBIDDEN, "the Host header must be localhost or a loopback address"),
    }
}

/// Returns whether the `Host` header is `localhost` or a loopback address.
pub fn has_local_host_header(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(header::HOST).and_then(|host| host.to_str().ok()) else { return false };
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    };
    let hostname = name.trim_start_matches('[').trim_end_matches(']');
    hostname.eq_ignore_ascii_case("localhost") || hostname.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// The readiness of this process, with the reason if it is not ready. Clones share the state.
#[derive(Debug, Clone)]
pub struct ReadinessState {
    not_ready_reason: Arc<Mutex<Option<String>>>,
}

impl ReadinessState {
    /// Creates a state that is not ready, for the given reason.
    pub fn new_not_ready(reason: &str) -> Self {
        Self { not_ready_reason: Arc::new(Mutex::new(Some(reason.to_owned()))) }
    }

    /// Marks the process as ready.
    pub fn set_ready(&self) {
        *self.lock() = None;
    }

    /// Marks the process as not ready.
    pub fn set_not_ready(&self, reason: impl Into<String>) {
        *self.lock() = Some(reason.into());
    }

    /// Returns `Ok` if the process is ready, or the reason why it is not.
    pub fn check(&self) -> Result<(), String> {
        self.lock().clone().map_or(Ok(()), Err)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<String>> {
        // The value is replaced in a single assignment, so a poisoned lock is safe to use.
        self.not_ready_reason.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    struct StubEndpoints(ReadinessState);

    #[tonic::async_trait]
    impl AdminEndpoints for StubEndpoints {
        async fn metrics(&self) -> Result<String, String> {
            Ok("# EOF\n".into())
        }

        async fn check_liveness(&self) -> Result<(), String> {
            Ok(())
        }

        async fn check_readiness(&self) -> Result<(), String> {
            self.0.check()
        }
    }

    async fn get(address: SocketAddr, path: &str, host: &str) -> String {
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    #[tokio::test]
    async fn endpoints_are_served_on_loopback_only() {
        for address in ["0.0.0.0:0", "[::]:0", "192.0.2.1:9"] {
            assert!(check_address(address.parse().unwrap()).unwrap_err().to_string().contains("loopback only"));
        }
        let readiness = ReadinessState::new_not_ready("the process has not joined a cluster yet");
        let admin = AdminServer::start(([127, 0, 0, 1], 0).into(), Arc::new(StubEndpoints(readiness.clone()))).await.unwrap();
        let host = admin.address.to_string();
        let response = get(admin.address, "/readyz", &host).await;
        assert!(response.starts_with("HTTP/1.1 503") && response.contains("not joined"), "{response}");
        readiness.set_ready();
        assert!(get(admin.address, "/readyz", "localhost").await.starts_with("HTTP/1.1 200"));
        assert!(get(admin.address, "/livez", "[::1]:80").await.starts_with("HTTP/1.1 200"));
        let metrics = get(admin.address, "/metrics", &host).await;
        assert!(metrics.starts_with("HTTP/1.1 200") && metrics.contains("openmetrics-text"), "{metrics}");
        assert!(get(admin.address, "/", &host).await.starts_with("HTTP/1.1 404"));
        assert!(get(admin.address, "/metrics", "rebound.example:80").await.starts_with("HTTP/1.1 403"));
    }

    #[tokio::test]
    async fn health_probe_reports_readiness_and_liveness() {
        let readiness = ReadinessState::new_not_ready("the worker is draining");
        let admin = AdminServer::start(([127, 0, 0, 1], 0).into(), Arc::new(StubEndpoints(readiness.clone()))).await.unwrap();
        let address = admin.address.to_string();
        check_health(&address, HealthProbe::Liveness).await.unwrap();
        let error = check_health(&address, HealthProbe::Readiness).await.unwrap_err();
        assert_eq!(error.to_string(), format!("the process at {address} is not ready: the worker is draining"));
        readiness.set_ready();
        check_health(&address, HealthProbe::Readiness).await.unwrap();
    }

    #[tokio::test]
    async fn health_probe_fails_without_a_server() {
        // The socket reserves the port, and refuses connections because it does not listen.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let error = check_health(&socket.local_addr().unwrap().to_string(), HealthProbe::Liveness).await.unwrap_err();
        assert!(matches!(error, HealthCheckError::NoAnswer { .. }), "{error}");
    }

    #[test]
    fn prometheus_text_format_declares_counters_with_total_suffix() {
        let text = "# HELP jobs Jobs.\n# TYPE jobs counter\n# UNIT jobs jobs\njobs_total{a=\"b\"} 3\n# HELP build Build.\n\
                    # TYPE build info\nbuild_info{v=\"1\"} 1\n# TYPE size gauge\nsize 7\n# EOF\n";
        let expected = "# HELP jobs_total Jobs.\n# TYPE jobs_total counter\njobs_total{a=\"b\"} 3\n# HELP build_info Build.\n\
                     # TYPE build_info gauge\nbuild_info{v=\"1\"} 1\n# TYPE size gauge\nsize 7\n";
        assert_eq!(to_prometheus_text(text), expected);
        let accepts = |value: &'static str| HeaderMap::from_iter([(header::ACCEPT, value.parse().unwrap())]);
        assert!(wants_prometheus_text(&accepts("text/plain;version=0.0.4,*/*;q=0.1")));
        assert!(!wants_prometheus_text(&accepts("application/openmetrics-text;version=1.0.0,text/plain;q=0.5")));
        assert!(!wants_prometheus_text(&accepts("*/*")) && !wants_prometheus_text(&HeaderMap::new()));
    }
}
