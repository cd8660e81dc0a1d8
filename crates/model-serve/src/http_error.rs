//! HTTP error responses, in a form that both MLflow and Open Inference Protocol clients display.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use sheaf_errors::{DiagnosticCode, ExecutionError, ExecutionErrorKind, truncate_message};

/// An error response: its status code and message.
#[derive(Debug)]
pub struct HttpError(pub StatusCode, pub String);

/// Returns a 400 Bad Request error.
pub fn bad_request(message: impl Into<String>) -> HttpError {
    HttpError(StatusCode::BAD_REQUEST, message.into())
}

impl From<ExecutionError> for HttpError {
    fn from(error: ExecutionError) -> Self {
        Self(
            if error.kind == ExecutionErrorKind::Internal { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::BAD_REQUEST },
            error.message,
        )
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let (status, message) = (self.0, truncate_message(self.1));
        let (code, extra_header) = match status {
            StatusCode::UNAUTHORIZED => ("UNAUTHENTICATED", Some((header::WWW_AUTHENTICATE, "Bearer"))),
            StatusCode::FORBIDDEN => ("PERMISSION_DENIED", None),
            StatusCode::NOT_FOUND => ("RESOURCE_DOES_NOT_EXIST", None),
            StatusCode::TOO_MANY_REQUESTS => ("REQUEST_LIMIT_EXCEEDED", Some((header::RETRY_AFTER, "1"))),
            StatusCode::INTERNAL_SERVER_ERROR => {
                tracing::error!(code = %DiagnosticCode::ServingFailed, error = message, "a request failed");
                ("INTERNAL_ERROR", None)
            }
            _ => ("BAD_REQUEST", None),
        };
        let mut response =
            (status, crate::json_response::json(&json!({"error": message, "error_code": code, "message": message})))
                .into_response();
        response.headers_mut().extend(extra_header.map(|(name, value)| (name, HeaderValue::from_static(value))));
        response
    }
}
