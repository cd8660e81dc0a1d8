//! A helper that builds the JSON responses of the model server, for both results and errors.

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use serde_json::Value;

/// The media type of JSON bodies.
pub(crate) const JSON: &str = "application/json";

/// Returns a 200 OK response with `value` as its body.
pub fn json(value: &Value) -> Response {
    serialized_json(value.to_string().into_bytes())
}

/// Returns a 200 OK response with a body that is already JSON.
pub fn serialized_json(body: Vec<u8>) -> Response {
    ([(header::CONTENT_TYPE, JSON)], body).into_response()
}
