//! Health probe: a minimal HTTP client for the `/livez` and `/readyz` endpoints of an admin server.
//!
//! It uses a plain TCP connection, so that neither a proxy variable nor missing root certificates can affect the result.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The time limit of a check. It is above the server's own, so that the server can report the reason for a timeout.
const PROBE_TIMEOUT: Duration = Duration::from_secs(6);

/// The number of bytes of a response that are read.
const MAX_RESPONSE_BYTES: u64 = 16 << 10;

/// The kind of health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthProbe {
    /// Checks that the process responds.
    Liveness,
    /// Checks that the process can accept work.
    Readiness,
    /// Checks that a coordinator reaches its store.
    Store,
}

/// A health check that did not pass.
#[derive(Debug, thiserror::Error)]
pub enum HealthCheckError {
    /// The admin server reported a problem.
    #[error("the process at {address} is not {expected}: {reason}")]
    Unhealthy {
        /// The admin address.
        address: String,
        /// The state that was checked, such as `ready`.
        expected: &'static str,
        /// The server's explanation.
        reason: String,
    },
    /// No admin server answered.
    #[error("no admin server answers at {address}: {reason}; check that the process runs with `--admin {address}`")]
    NoAnswer {
        /// The admin address.
        address: String,
        /// The cause.
        reason: String,
    },
}

/// Checks the liveness or readiness of the process whose admin server listens on `address`.
pub async fn check_health(address: &str, probe: HealthProbe) -> Result<(), HealthCheckError> {
    let (path, expected) = match probe {
        HealthProbe::Liveness => ("/livez", "alive"),
        HealthProbe::Readiness => ("/readyz", "ready"),
        HealthProbe::Store => ("/storez", "connected to the store"),
    };
    let no_answer = |reason: String| HealthCheckError::NoAnswer { address: address.to_owned(), reason };
    let response = tokio::time::timeout(PROBE_TIMEOUT, fetch_page(address, path)).await;
    let response = response.map_err(|_| no_answer(format!("timed out after {} s", PROBE_TIMEOUT.as_secs())))?;
    let response = response.map_err(|error| no_answer(error.to_string()))?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    match head.strip_prefix("HTTP/").and_then(|status_line| status_line.split_whitespace().nth(1)) {
        Some("200") => Ok(()),
        Some("503") => Err(HealthCheckError::Unhealthy { address: address.to_owned(), expected, reason: body.trim().to_owned() }),
        Some(code) => Err(no_answer(format!("{path} returned HTTP status {code}"))),
        None => Err(no_answer("the response is not HTTP/1".to_owned())),
    }
}

/// Returns the complete response to a `GET` request. With HTTP/1.0, the body is not chunked and ends with the connection.
async fn fetch_page(address: &str, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}
