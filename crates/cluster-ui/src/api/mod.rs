//! The routes of the JSON API. `web/openapi.json` is their contract, and the tests validate every response against it.

mod budget;
mod cluster;
mod fleet;
mod jobs;
mod models;
mod monitoring;
mod namespaces;
mod profile;
mod queries;
mod runs;
mod sql;

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::Query;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use futures::FutureExt as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sheaf_job_spec::file::is_registry_name;

use crate::backend::RegistryView;
use crate::error::{ApiError, ApiResult};
use crate::state::UiState;

const MAX_BODY_BYTES: usize = 256 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The query parameters of all routes but the job search.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct QueryParameters {
    namespace: String,
    search: String,
    month: String,
    offset: usize,
    level: Option<String>,
    printed: bool,
    below: Option<u32>,
    metric: Option<String>,
}

#[derive(Deserialize)]
struct SignInRequest {
    secret: String,
}

/// Answers a request. `path` is the part after `/api/`.
pub async fn dispatch(state: &UiState, path: &str, head: &Parts, body: Body) -> ApiResult<Value> {
    let (method, body) = (head.method.as_str(), read_body(head, body).await?);
    let segments: Vec<&str> = path.strip_prefix("v1/").unwrap_or_default().split('/').collect();
    let bearer = read_header(head, header::AUTHORIZATION).strip_prefix("Bearer ").unwrap_or_default();
    match (method, &segments[..]) {
        ("POST", ["session"]) => {
            let request: SignInRequest = parse_body(&body)?;
            let token = state.sign_in(request.secret.trim()).boxed().await?;
            return Ok(json!({"token": token}));
        }
        ("DELETE", ["session"]) => {
            state.sessions.take(bearer);
            return Ok(json!({}));
        }
        _ => {}
    }
    let backend = &state.authenticate(bearer).boxed().await?;
    let query: &QueryParameters = &parse_query(head)?;
    let registry = &RegistryView { backend: backend.clone(), namespace: query.namespace.clone() };
    let response = match (method, &segments[..]) {
        ("GET", ["session"]) => cluster::describe_session(state, backend).boxed(),
        ("GET", ["jobs"]) => jobs::search(backend, parse_query(head)?).boxed(),
        ("GET", ["jobs", job]) => jobs::describe(backend, job).boxed(),
        ("GET", ["jobs", job, "execution"]) => jobs::describe_execution(backend, job).boxed(),
        ("GET", ["jobs", job, "trials"]) => jobs::list_trials(backend, job).boxed(),
        ("GET", ["jobs", job, "logs"]) => jobs::read_log(backend, job, query).boxed(),
        ("GET", ["jobs", job, "report"]) => jobs::render_report(state, backend, job).boxed(),
        ("GET", ["jobs", job, "usage"]) => fleet::describe_job_usage(backend, job).boxed(),
        ("POST", ["jobs", job, "cancel"]) => jobs::cancel(backend, job).boxed(),
        ("POST", ["jobs", job, "retry"]) => jobs::retry(backend, job).boxed(),
        (_, ["models", name, ..]) if !is_registry_name(name) => {
            return Err(ApiError::invalid(format!("`{name:.100}` is not a model name; use only a-z, 0-9, `.`, `_` and `-`")));
        }
        ("GET", ["models"]) => models::list(registry, query).boxed(),
        ("GET", ["models", name]) => models::describe(registry, name, query.below).boxed(),
        ("GET", ["models", name, "monitoring"]) => monitoring::describe(registry, name, query).boxed(),
        ("GET", ["models", name, "versions", version]) => models::describe_version(registry, name, version).boxed(),
        ("GET", ["models", name, "versions", version, "card"]) => models::render_card(state, registry, name, version).boxed(),
        ("POST", ["models", name, "aliases"]) => models::move_alias(registry, name, parse_body(&body)?).boxed(),
        ("GET", ["cluster"]) => cluster::describe(backend).boxed(),
        ("GET", ["cluster", "load"]) => fleet::describe_load(backend).boxed(),
        ("GET", ["cluster", "machines"]) => fleet::describe_machines(backend).boxed(),
        ("GET", ["usage"]) => fleet::describe_usage(backend, &query.month).boxed(),
        ("GET", ["queries"]) => queries::list(backend).boxed(),
        ("GET", ["queries", id]) => queries::describe(backend, id).boxed(),
        ("GET", ["namespaces"]) => namespaces::describe(backend).boxed(),
        ("POST", ["namespaces", name, "quotas"]) => namespaces::set_quotas(backend, name, parse_body(&body)?).boxed(),
        ("POST", ["roles"]) => namespaces::set_role(backend, parse_body(&body)?).boxed(),
        ("GET", ["triggers"]) => cluster::list_triggers(backend).boxed(),
        ("GET", ["audit"]) => cluster::list_audit_records(backend, &query.namespace).boxed(),
        ("POST", ["workers", worker, "drain"]) => cluster::drain(backend, worker).boxed(),
        ("POST", ["sql"]) => sql::run(state, backend, &query.namespace, parse_body(&body)?).boxed(),
        _ => return Err(ApiError::not_found(format!("there is no route {method} /api/{path:.100}; see /api/v1/openapi.json"))),
    };
    response.await
}

fn read_header(head: &Parts, name: header::HeaderName) -> &str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Reads the body of a POST request. It must be declared as JSON, which a form on another site cannot do.
async fn read_body(head: &Parts, body: Body) -> ApiResult<Bytes> {
    if head.method.as_str() != "POST" {
        return Ok(Bytes::new());
    }
    if read_header(head, header::CONTENT_TYPE).split(';').next() != Some("application/json") {
        return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "a POST request needs `Content-Type: application/json`"));
    }
    match tokio::time::timeout(BODY_TIMEOUT, axum::body::to_bytes(body, MAX_BODY_BYTES)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(error)) => {
            Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, format!("{error}; send at most {MAX_BODY_BYTES} bytes")))
        }
        Err(_) => Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, "the request body did not arrive in time; send it again")),
    }
}

fn parse_body<T: DeserializeOwned>(body: &[u8]) -> ApiResult<T> {
    serde_json::from_slice(body).map_err(|error| ApiError::invalid(format!("invalid request body: {error}")))
}

fn parse_query<T: DeserializeOwned>(head: &Parts) -> ApiResult<T> {
    Query::<T>::try_from_uri(&head.uri).map(|query| query.0).map_err(|error| ApiError::invalid(error.body_text()))
}

/// Returns the URL from which an HTML page can be loaded once.
fn offer_document(state: &UiState, page: String) -> ApiResult<Value> {
    let key = state.documents.issue(page)?;
    Ok(json!({"url": format!("/documents/{key}")}))
}
