//! The HTTP server. Every request passes the origin checks, and every response gets the security headers.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{Html, IntoResponse as _, Response};
use serde_json::{Value, json};
use sheaf_cluster_runtime::http_server;
use sheaf_model_registry::job_history::abbreviate;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::endpoint::UiEndpoint;
use crate::error::{ApiError, ApiResult};
use crate::host::HostRequest;
use crate::state::{UiSource, UiState};
use crate::{api, assets};

const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                           frame-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
/// Reports have inline styles. They run no scripts, and the sandbox gives them an origin of their own.
const DOCUMENT_POLICY: &str = "sandbox; default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'self'";
const DEFAULT_HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", PAGE_POLICY),
    ("cache-control", "no-store"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];
const MAX_ERROR_CHARS: usize = 8_000;
const MAX_PENDING_HOST_REQUESTS: usize = 16;

/// A running UI. It stops accepting connections when it is dropped.
pub struct UiServer {
    /// The URL to print, with a one-time secret if the UI has sign-in links.
    pub link: String,
    /// The requests that the hosting program must answer.
    pub requests: mpsc::Receiver<HostRequest>,
    task: JoinHandle<()>,
}

impl UiServer {
    /// Serves the UI on the current runtime.
    pub fn start(UiEndpoint { listener, tls, origins, url }: UiEndpoint, source: UiSource) -> Result<Self, ApiError> {
        let (host, requests) = mpsc::channel(MAX_PENDING_HOST_REQUESTS);
        let state = Arc::new(UiState::new(source, origins, url, host));
        let link = state.create_link()?;
        let router = Router::new().fallback(handle).with_state(state);
        Ok(Self { link, requests, task: tokio::spawn(http_server::serve(listener, tls, router, std::future::pending())) })
    }
}

impl Drop for UiServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn handle(State(state): State<Arc<UiState>>, request: Request) -> Response {
    let mut response = route(&state, request).await.unwrap_or_else(|ApiError { status, message }| {
        tracing::debug!(%status, error = message, "UI request failed");
        json_response(status, &json!({"error": abbreviate(&message, MAX_ERROR_CHARS)}))
    });
    for (name, value) in DEFAULT_HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

async fn route(state: &UiState, request: Request) -> ApiResult<Response> {
    let (head, body) = request.into_parts();
    state.origins.check(&head.headers)?;
    match head.uri.path().trim_start_matches('/').split_once('/') {
        Some(("api", "v1/openapi.json")) => assets::serve_file("openapi.json", &head.headers).await,
        Some(("api", path)) => Ok(json_response(StatusCode::OK, &api::dispatch(state, path, &head, body).await?)),
        _ if head.method != Method::GET && head.method != Method::HEAD => {
            Err(ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "pages can only be read; the API is under /api/v1"))
        }
        Some(("assets", name)) => assets::serve_file(name, &head.headers).await,
        Some(("documents", key)) => {
            let page =
                state.documents.take(key).ok_or_else(|| ApiError::not_found("this document has expired; reload the page"))?;
            Ok(([(header::CONTENT_SECURITY_POLICY, DOCUMENT_POLICY)], Html(page)).into_response())
        }
        // The page selects its view from the URL.
        _ => assets::serve_file("index.html", &head.headers).await,
    }
}

fn json_response(status: StatusCode, value: &Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}
