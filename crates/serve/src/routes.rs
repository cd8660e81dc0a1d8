//! HTTP routes (axum), and the handler shared by all scoring requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use serde_json::{Value, json};
use sheaf_records::fault::Fault;
use sheaf_runtime::admin::metrics_page;
use sheaf_score::model::{Entrance, Opened};

use crate::body::{self, Form};
use crate::gate::SMALL_BYTES;
use crate::json_response;
use crate::refusal::{Refusal, bad};
use crate::{Site, inference, mlflow};

const VERSION: &str = env!("CARGO_PKG_VERSION");

type Shared = State<Arc<Site>>;
type Words = BTreeMap<String, String>;

pub fn router(site: Arc<Site>) -> Router {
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
        .route("/v2/models", get(async |State(site): Shared| json_response::json(&json!({"models": site.options.models}))))
        .route("/metrics", get(metrics));
    for model in ["/v2/models/{name}", "/v2/models/{name}/versions/{version}"] {
        router = router
            .route(model, get(metadata))
            .route(&format!("{model}/ready"), get(ready))
            .route(&format!("{model}/infer"), post(score));
    }
    router = router
        .fallback(async || {
            Refusal(
                StatusCode::NOT_FOUND,
                "POST rows to /invocations or /v2/models/NAME/infer; GET /v2/models lists the models".into(),
            )
        })
        .layer(from_fn_with_state(Arc::clone(&site), admit));
    // Health checks need no token, since load balancers have none. They always succeed, because the port opens only
    // once all models are loaded.
    for health in ["/ping", "/health", "/livez", "/readyz", "/v2/health/live", "/v2/health/ready"] {
        router = router.route(health, get(async || json_response::json(&json!({"live": true, "ready": true}))));
    }
    router.with_state(site)
}

async fn admit(State(site): Shared, request: Request, next: Next) -> Result<Response, Refusal> {
    site.gate.admit(request.headers())?;
    Ok(next.run(request).await)
}

async fn metrics(State(site): Shared, headers: HeaderMap) -> Response {
    for served in &site.models {
        site.metrics.version.of([&served.reference]).set(served.current().record.version.unwrap_or(0).into());
    }
    metrics_page(site.metrics.exposition.text(), &headers)
}

/// Returns the reference and current version of the model that a path names. A path without a name selects the first
/// model.
fn find<'a>(site: &'a Site, path: &Words) -> Result<(&'a str, Arc<Opened>), Refusal> {
    let name = path.get("name").or(site.options.models.first()).cloned().unwrap_or_default();
    let wanted = path.get("version").map_or(name.clone(), |version| format!("{name}@{version}"));
    let found = site.models.iter().find_map(|served| Some((served.reference.as_str(), served.called(&wanted)?)));
    found.ok_or_else(|| {
        Refusal(
            StatusCode::NOT_FOUND,
            format!("model `{wanted}` is not served here; available models: {}", site.options.models.join(", ")),
        )
    })
}

/// Returns the scoring plan that the `?rows=` parameter selects.
async fn entrance(opened: &Opened, query: &Words) -> Result<Arc<Entrance>, Refusal> {
    match (query.get("rows").map(String::as_str), opened.only_prepared()) {
        _ if query.keys().any(|key| key != "rows") => {
            Err(bad("the only supported query parameter is `rows`; name the model in the path: /models/NAME/invocations"))
        }
        (Some("prepared"), _) => Ok(Arc::clone(&opened.prepared)),
        (Some("table"), Some(why)) => Err(bad(format!("the model takes prepared rows: {why}"))),
        (None | Some("table"), _) => Ok(opened.entrance().await?),
        (Some(other), _) => Err(bad(format!("invalid `rows={other}`; use `table` or `prepared`"))),
    }
}

async fn ready(State(site): Shared, Path(path): Path<Words>) -> Result<Response, Refusal> {
    find(&site, &path).map(|_| json_response::json(&json!({"name": path.get("name"), "ready": true})))
}

async fn metadata(State(site): Shared, Path(path): Path<Words>, Query(query): Query<Words>) -> Result<Response, Refusal> {
    let (_, opened) = find(&site, &path)?;
    let entrance = entrance(&opened, &query).await?;
    Ok(json_response::json(&inference::metadata(&opened, &entrance)))
}

async fn score(
    State(site): Shared,
    Path(path): Path<Words>,
    Query(query): Query<Words>,
    request: Request,
) -> Result<Response, Refusal> {
    let (began, (model, opened)) = (Instant::now(), find(&site, &path)?);
    let by = [("sheaf-model", opened.record.pinned()), ("sheaf-model-sha256", opened.record.sha256.clone())];
    let (rows, response) = take(&site, opened, &query, request).await.unwrap_or_else(|refusal| (0, refusal.into_response()));
    site.metrics.requests.of([model, response.status().as_str()]).inc();
    site.metrics.rows.of([model]).inc_by(rows as u64);
    site.metrics.seconds.of([model]).observe(began.elapsed());
    Ok((by, response).into_response())
}

/// Reads, scores and answers one request. Returns the number of rows and the response.
///
/// Small requests are scored on the current task. Large ones wait for a permit and run on a blocking thread.
async fn take(site: &Site, opened: Arc<Opened>, query: &Words, request: Request) -> Result<(usize, Response), Refusal> {
    site.gate.pace()?;
    let (head, body) = request.into_parts();
    let (bytes, place) = site.gate.read(body).await?;
    let (forms, entrance) = (Form::of(&head.headers)?, entrance(&opened, query).await?);
    let (is_small, most_bytes) = (bytes.len() <= SMALL_BYTES, site.options.max_body_bytes);
    let work = move || {
        let is_inference = head.uri.path().starts_with("/v2/");
        let (json, tensors) = if is_inference { inference::split_body(&head.headers, &bytes)? } else { (&bytes[..], &[][..]) };
        let mut asked = if forms.0 == Form::Json { body::parse(json)? } else { Value::Null };
        let given = match forms.0 {
            Form::Arrow => body::of_arrow(&bytes, most_bytes)?,
            Form::Csv => body::of_csv(&bytes)?,
            Form::Json if is_inference => inference::rows(&mut asked, tensors, &entrance.matrix_columns)?,
            Form::Json => mlflow::rows(asked.take(), &entrance.matrix_columns)?,
        };
        body::few_enough(given.rows(), entrance.needs.len())?;
        let scored = entrance.score(&given).map_err(|fault| match opened.only_prepared() {
            Some(why) => fault.context(format!("the model takes prepared rows ({why})")),
            None => fault,
        })?;
        let response = match forms.1 {
            Form::Arrow => body::arrow(&scored)?,
            _ if is_inference => inference::answer(&opened.record, &asked, &scored)?,
            _ => json_response::json(&mlflow::answer(&scored)?),
        };
        drop(place);
        Ok((scored.num_rows(), response))
    };
    if is_small {
        return work();
    }
    let turn = Arc::clone(&site.gate.threads).acquire_owned().await.map_err(Fault::internal)?;
    tokio::task::spawn_blocking(move || (work(), turn).0).await.map_err(Fault::internal)?
}
