//! HTTP routes (axum), and the handler shared by all scoring requests.
//!
//! `/invocations` speaks MLflow's protocol, and the paths under `/v2` speak the Open Inference Protocol. A request
//! holds either raw *table rows*, to which the server first applies the model's SQL, or *prepared rows*, to which the
//! caller has already applied it. The `?rows=` parameter selects between them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use serde_json::{Value, json};
use sheaf_cluster_runtime::admin::metrics_response;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::{RecommenderOperation, RecommenderQuery};
use sheaf_model_score::model::{LoadedModel, ScoringPlan};

use crate::admission::SMALL_BODY_BYTES;
use crate::body::{self, BodyFormat};
use crate::http_error::{HttpError, bad_request};
use crate::served_model::ServedModel;
use crate::{ServerState, inference, json_response, mlflow};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The maximum size of a response's warning headers. Proxies reject headers of more than a few kilobytes.
const MAX_WARNING_HEADER_BYTES: usize = 2048;

type SharedState = State<Arc<ServerState>>;
type UrlParams = BTreeMap<String, String>;

/// Builds the router with all endpoints of the model server.
pub fn router(state: Arc<ServerState>) -> Router {
    let mut router = Router::new()
        .route("/invocations", post(score))
        .route("/models/{name}/invocations", post(score))
        .route("/version", get(async || VERSION))
        .route(
            "/v2",
            get(async || {
                json_response::json(&json!({"name": "sheaf", "version": VERSION, "extensions": ["binary_tensor_data"]}))
            }),
        )
        .route("/v2/models", get(async |State(state): SharedState| json_response::json(&json!({"models": state.options.models}))))
        .route("/metrics", get(metrics));
    for model_path in ["/v2/models/{name}", "/v2/models/{name}/versions/{version}"] {
        router = router
            .route(model_path, get(metadata))
            .route(&format!("{model_path}/ready"), get(ready))
            .route(&format!("{model_path}/infer"), post(score));
    }
    router = router
        .fallback(async || {
            HttpError(
                StatusCode::NOT_FOUND,
                "POST rows to /invocations or /v2/models/NAME/infer; GET /v2/models lists the models".into(),
            )
        })
        .layer(from_fn_with_state(Arc::clone(&state), authenticate_request));
    // Health checks need no token, since load balancers have none. They always succeed, because the port opens only
    // once all models are loaded.
    for health_path in ["/ping", "/health", "/livez", "/readyz", "/v2/health/live", "/v2/health/ready"] {
        router = router.route(health_path, get(async || json_response::json(&json!({"live": true, "ready": true}))));
    }
    router.with_state(state)
}

async fn authenticate_request(State(state): SharedState, request: Request, next: Next) -> Result<Response, HttpError> {
    state.admission.authenticate(request.headers())?;
    Ok(next.run(request).await)
}

async fn metrics(State(state): SharedState, headers: HeaderMap) -> Response {
    for served in &state.models {
        state.metrics.model_version.with_labels([&served.reference]).set(served.current().record.version.unwrap_or(0).into());
    }
    metrics_response(state.metrics.registry.encode_text(), &headers)
}

/// Returns the reference and current version of the model that a path names. A path without a name selects the first
/// model.
fn find_model<'a>(state: &'a ServerState, path: &UrlParams) -> Result<(&'a ServedModel, Arc<LoadedModel>), HttpError> {
    let name = path.get("name").or(state.options.models.first()).cloned().unwrap_or_default();
    let reference = path.get("version").map_or(name.clone(), |version| format!("{name}@{version}"));
    let served_model = state.models.iter().find_map(|served| Some((served, served.current_if_named(&reference)?)));
    served_model.ok_or_else(|| {
        HttpError(
            StatusCode::NOT_FOUND,
            format!("model `{reference}` is not served here; available models: {}", state.options.models.join(", ")),
        )
    })
}

/// Removes the parameters of a recommender query from those of a request, and parses them.
fn take_recommender_query(params: &mut UrlParams, path: &str) -> Result<Option<RecommenderQuery>, HttpError> {
    let sides = RecommenderOperation::ALL.map(|operation| params.remove(operation.name()));
    let query =
        RecommenderQuery::parse(sides.each_ref().map(Option::as_deref), params.remove("top").as_deref()).map_err(bad_request)?;
    if query.is_some() && (path.starts_with("/v2/") || !params.is_empty()) {
        return Err(bad_request("send a recommender query to /invocations, with no other parameter than `top`"));
    }
    Ok(query)
}

/// Returns the scoring plan that the `?rows=` parameter selects.
async fn select_plan(model: &LoadedModel, query: &UrlParams) -> Result<Arc<ScoringPlan>, HttpError> {
    match (query.get("rows").map(String::as_str), model.prepared_only_reason()) {
        _ if query.keys().any(|key| key != "rows") => Err(bad_request(
            "the only supported query parameter is `rows`, or for a recommender `recommend`, `similar`, `factors` and `top`; \
             name the model in the path: /models/NAME/invocations",
        )),
        (Some("prepared"), _) => Ok(Arc::clone(&model.prepared_plan)),
        (Some("table"), Some(reason)) => Err(bad_request(format!("the model takes prepared rows: {reason}"))),
        (None | Some("table"), _) => Ok(model.default_plan().await?),
        (Some(other), _) => Err(bad_request(format!("invalid `rows={other}`; use `table` or `prepared`"))),
    }
}

async fn ready(State(state): SharedState, Path(path): Path<UrlParams>) -> Result<Response, HttpError> {
    find_model(&state, &path).map(|_| json_response::json(&json!({"name": path.get("name"), "ready": true})))
}

async fn metadata(
    State(state): SharedState,
    Path(path): Path<UrlParams>,
    Query(query): Query<UrlParams>,
) -> Result<Response, HttpError> {
    let (_, model) = find_model(&state, &path)?;
    let plan = select_plan(&model, &query).await?;
    Ok(json_response::json(&inference::metadata(&model, &plan)))
}

/// Handles a scoring request in either protocol, and records its metrics.
async fn score(
    State(state): SharedState,
    Path(path): Path<UrlParams>,
    Query(query): Query<UrlParams>,
    request: Request,
) -> Result<Response, HttpError> {
    let (start, (served, loaded_model)) = (Instant::now(), find_model(&state, &path)?);
    let reference = served.reference.as_str();
    let model_headers =
        [("sheaf-model", loaded_model.record.pinned_reference()), ("sheaf-model-sha256", loaded_model.record.sha256.clone())];
    let age_header = loaded_model.record.carried.as_ref().map(|carried| [("sheaf-tables-as-of", carried.as_of.clone())]);
    let (rows, response) =
        score_request(&state, served, loaded_model, query, request).await.unwrap_or_else(|error| (0, error.into_response()));
    state.metrics.requests.with_labels([reference, response.status().as_str()]).inc();
    state.metrics.rows.with_labels([reference]).inc_by(rows as u64);
    state.metrics.request_duration.with_labels([reference]).observe(start.elapsed());
    Ok((model_headers, age_header, response).into_response())
}

/// Reads, scores and answers one request. Returns the number of rows and the response.
///
/// Small requests are scored on the current task. Large ones, and all that run Python, wait for a permit and run on a
/// blocking thread.
async fn score_request(
    state: &ServerState,
    served: &ServedModel,
    model: Arc<LoadedModel>,
    mut params: UrlParams,
    request: Request,
) -> Result<(usize, Response), HttpError> {
    state.admission.check_rate_limit()?;
    let (head, body) = request.into_parts();
    let (bytes, body_permit) = state.admission.read_body(body).await?;
    // `formats` holds the format of the request and that of the response.
    let (formats, query) = (BodyFormat::negotiate(&head.headers)?, take_recommender_query(&mut params, head.uri.path())?);
    let plan = match query {
        Some(query) => model.plan_query(query)?,
        None => select_plan(&model, &params).await?,
    };
    // A query scans all candidates, however small its body is.
    let (is_small, max_bytes) =
        (bytes.len() <= SMALL_BODY_BYTES && query.is_none() && !model.may_block(), state.options.max_body_bytes);
    let permits = if model.uses_python { &served.python_permits } else { &state.admission.scoring_permits };
    let score_body = move || {
        let is_open_inference = head.uri.path().starts_with("/v2/");
        let (json, tensors) =
            if is_open_inference { inference::split_body(&head.headers, &bytes)? } else { (&bytes[..], &[][..]) };
        let mut response_options = Value::Null;
        let input = match formats.0 {
            BodyFormat::Arrow => body::from_arrow(&bytes, max_bytes)?,
            BodyFormat::Csv => body::from_csv(&bytes)?,
            BodyFormat::Json if is_open_inference => {
                let request = body::parse_json(json)?;
                response_options = inference::read_response_options(&request);
                inference::parse_rows(request, tensors, &plan.matrix_columns)?
            }
            BodyFormat::Json => mlflow::parse_rows(body::parse_json(json)?, &plan.matrix_columns)?,
        };
        body::check_request_size(
            input.num_rows(),
            query.map_or(plan.required_columns.len(), |query| query.max_values_per_row()),
        )?;
        let (scored, skew) = plan.score(&input).map_err(|error| match model.prepared_only_reason() {
            Some(reason) => error.context(format!("the model takes prepared rows ({reason})")),
            None => error,
        })?;
        let warnings = skew.list_warnings();
        let response = match formats.1 {
            BodyFormat::Arrow => body::arrow_response(&scored)?,
            _ if is_open_inference => inference::build_response(&model.record, &response_options, &scored)?,
            _ => json_response::serialized_json(mlflow::build_response(&scored, &warnings)?),
        };
        drop(body_permit);
        Ok::<_, HttpError>((scored.num_rows(), response, warnings))
    };
    let (rows, mut response, warnings) = if is_small {
        score_body()?
    } else {
        let scoring_permit = Arc::clone(permits).acquire_owned().await.map_err(ExecutionError::internal)?;
        // The permit moves into the blocking task, so it is held until scoring ends even if the client disconnects.
        tokio::task::spawn_blocking(move || (score_body(), scoring_permit).0).await.map_err(ExecutionError::internal)??
    };
    if !warnings.is_empty() {
        served.log_warnings(&warnings);
        add_warning_headers(response.headers_mut(), &warnings)?;
    }
    Ok((rows, response))
}

/// Adds a `sheaf-warning` header for each warning that fits, with escapes for all characters that are not printable ASCII.
fn add_warning_headers(headers: &mut HeaderMap, warnings: &[String]) -> Result<(), ExecutionError> {
    let escape = |c: char| if c == ' ' || c.is_ascii_graphic() { c.to_string() } else { c.escape_unicode().to_string() };
    let mut free_bytes = MAX_WARNING_HEADER_BYTES;
    for warning in warnings {
        let mut text: String = warning.chars().map(escape).collect();
        text.truncate(MAX_WARNING_HEADER_BYTES);
        let Some(remaining) = free_bytes.checked_sub(text.len()) else { break };
        free_bytes = remaining;
        headers.append("sheaf-warning", HeaderValue::try_from(text).map_err(ExecutionError::internal)?);
    }
    Ok(())
}
