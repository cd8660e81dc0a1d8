//! A helper that builds the JSON responses of the model server, for both results and errors.

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use serde_json::Value;

/// The media type of JSON bodies.
pub(crate) const JSON: &str = "application/json";

/// Returns a 200 OK response with `value` as its body.
pub fn json(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, JSON)], value.to_string()).into_response()
}
