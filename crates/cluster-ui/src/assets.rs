//! Static files, which are compiled into the program and compressed on first use.

use async_compression::tokio::bufread::GzipEncoder;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use sheaf_numeric::canonical_json::hash_bytes;
use tokio::io::AsyncReadExt as _;
use tokio::sync::OnceCell;

use crate::error::{ApiError, ApiResult};

macro_rules! embed {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("../web/", $name)))),*] };
}

const FILES: &[(&str, &str)] = embed![
    "index.html",
    "icon.svg",
    "openapi.json",
    "style.css",
    "app/api.js",
    "app/charts.js",
    "app/components.js",
    "app/editor.js",
    "app/format.js",
    "app/main.js",
    "app/router.js",
    "app/stages.js",
    "app/timeline.js",
    "app/pages/cluster.js",
    "app/pages/compare.js",
    "app/pages/fleet.js",
    "app/pages/job.js",
    "app/pages/jobs.js",
    "app/pages/models.js",
    "app/pages/monitoring.js",
    "app/pages/namespaces.js",
    "app/pages/queries.js",
    "app/pages/sql.js",
    "app/pages/tuning.js",
    "vendor/echarts.js",
    "vendor/preact.js",
    "vendor/LICENSES.txt",
];

/// The entity tag and the gzip encoding of each file.
static ENCODED: [OnceCell<(String, Vec<u8>)>; FILES.len()] = [const { OnceCell::const_new() }; FILES.len()];

async fn encode(content: &'static str) -> std::io::Result<(String, Vec<u8>)> {
    let mut compressed = Vec::new();
    GzipEncoder::new(content.as_bytes()).read_to_end(&mut compressed).await?;
    Ok((format!("W/\"{:.16}\"", hash_bytes(&compressed)), compressed))
}

/// Returns a file, or only its status if the browser has it.
pub async fn serve_file(name: &str, request: &HeaderMap) -> ApiResult<Response> {
    let index = FILES.iter().position(|file| file.0 == name);
    let index = index.ok_or_else(|| ApiError::not_found(format!("there is no file `{name:.100}`; reload the page")))?;
    let content = FILES[index].1;
    let (tag, compressed) = ENCODED[index].get_or_try_init(|| encode(content)).await.map_err(ApiError::internal)?;
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("json") => "application/json",
        _ => "text/plain; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::ETAG, tag.as_str()),
        (header::CACHE_CONTROL, "no-cache"),
        (header::VARY, "accept-encoding"),
    ];
    let read = |name: header::HeaderName| request.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    Ok(if read(header::IF_NONE_MATCH) == tag.as_str() {
        (StatusCode::NOT_MODIFIED, headers).into_response()
    } else if read(header::ACCEPT_ENCODING).split(',').any(|encoding| encoding.trim() == "gzip") {
        (headers, [(header::CONTENT_ENCODING, "gzip")], compressed.as_slice()).into_response()
    } else {
        (headers, content).into_response()
    })
}
