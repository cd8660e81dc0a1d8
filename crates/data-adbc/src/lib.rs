//! ADBC: the subprocess that runs one query through a database's driver, and encodes the result as Parquet.
//!
//! Every value arrives exactly, or the query fails with the name of its column. [`sheaf_data_formats::database::process`] starts
//! the subprocess and defines its messages.

mod bigquery;
mod driver;
mod error;
mod generic;
mod postgresql;
mod session;
mod snowflake;
mod sqlite;
mod statement;
mod values;
mod writer;

use sheaf_data_formats::database::process::{DriverFailure, DriverMessage, DriverRequest, ExtractContent, FailureKind};

use crate::error::ExtractError;
use crate::session::{DatabaseSession, DriverKind};

/// Serves the request on standard input.
pub fn serve() -> std::io::Result<()> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    let request: DriverRequest = serde_json::from_slice(line.as_bytes())?;
    std::thread::Builder::new().name("input".into()).spawn(|| {
        // A read error also means that the parent is gone.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(1);
    })?;

    let message = extract(&request).map_or_else(DriverMessage::Failed, DriverMessage::Finished);
    writer::send(&message, &[])
}

fn extract(request: &DriverRequest) -> Result<ExtractContent, DriverFailure> {
    let mut session = DatabaseSession::open(&request.connection)
        .map_err(|error| DriverFailure { kind: FailureKind::NotConnected, message: error.to_string() })?;
    let outcome = match session.kind {
        DriverKind::Postgresql => postgresql::extract(&mut session, request),
        DriverKind::Sqlite => sqlite::extract(&mut session, request),
        DriverKind::BigQuery => bigquery::extract(&mut session, request),
        DriverKind::Snowflake => snowflake::extract(&mut session, request),
        DriverKind::Other => generic::extract(&mut session, request),
    };
    outcome.map_err(|error| {
        // An error in a stream of rows has no status, so only another statement shows whether the connection was lost.
        let is_lost = match error {
            ExtractError::Incomplete { .. } => true,
            ExtractError::Driver(_) | ExtractError::Arrow(_) => !session.is_connected(),
            _ => false,
        };
        DriverFailure { kind: if is_lost { FailureKind::Interrupted } else { FailureKind::Rejected }, message: error.to_string() }
    })
}
