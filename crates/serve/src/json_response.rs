//! JSON responses, which successful requests and errors share.

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use serde_json::Value;

pub(crate) const JSON: &str = "application/json";

pub fn json(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, JSON)], value.to_string()).into_response()
}
