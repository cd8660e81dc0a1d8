//! ADBC: the subprocess that reads a query's result as Parquet, or loads Parquet files, through a database's driver.
//!
//! Every value arrives exactly, or the query fails with the name of its column. [`sheaf_data_formats::database::process`] starts
//! the subprocess and defines its messages.

mod bigquery;
mod driver;
mod error;
mod generic;
mod load;
mod parent;
mod postgresql;
mod session;
mod snowflake;
mod sqlite;
mod statement;
mod values;
mod writer;

use sheaf_data_formats::database::extraction::ExtractRequest;
use sheaf_data_formats::database::process::{DriverFailure, DriverMessage, DriverStart, FailureKind, LOAD_TASK_KIND};

use crate::error::ExtractError;
use crate::session::{DatabaseSession, DriverKind};

/// Serves the request on standard input.
pub fn serve() -> std::io::Result<()> {
    let start: DriverStart = parent::read_line()?;
    let request: serde_json::Value = parent::read_line()?;
    let files = parent::watch_input()?;

    let is_load = start.kind == LOAD_TASK_KIND;
    let mut session = match DatabaseSession::open(&start.connection, is_load) {
        Ok(session) => session,
        Err(error) => return report_failure(FailureKind::NotConnected, &error),
    };
    let outcome = match is_load {
        true => load::load(&mut session, &serde_json::from_value(request)?, &files).map(|()| DriverMessage::Loaded),
        false => extract(&mut session, serde_json::from_value(request)?),
    };
    match outcome {
        Ok(message) => parent::send(&message, &[]),
        Err(error) => {
            // An error in a stream of rows has no status, so only another statement shows whether the connection was lost.
            let is_lost = match error {
                ExtractError::Incomplete { .. } => true,
                ExtractError::Driver(_) | ExtractError::Arrow(_) => !session.is_connected(),
                _ => false,
            };
            report_failure(if is_lost { FailureKind::Interrupted } else { FailureKind::Rejected }, &error)
        }
    }
}

fn report_failure(kind: FailureKind, error: &ExtractError) -> std::io::Result<()> {
    parent::send(&DriverMessage::Failed(DriverFailure { kind, message: error.to_string() }), &[])
}

fn extract(session: &mut DatabaseSession, mut request: ExtractRequest) -> Result<DriverMessage, ExtractError> {
    // Any database can stop early. Only PostgreSQL and SQLite are known to compare values as Sheaf does.
    if let Some(scan) = request.scan.as_ref().filter(|scan| scan.condition.is_none()) {
        request.row_limit = request.row_limit.into_iter().chain(scan.limit).min();
    }
    let content = match session.kind {
        DriverKind::Postgresql => postgresql::extract(session, &request),
        DriverKind::Sqlite => sqlite::extract(session, &request),
        DriverKind::BigQuery => bigquery::extract(session, &request),
        DriverKind::Snowflake => snowflake::extract(session, &request),
        DriverKind::Other => generic::extract(session, &request),
    };
    content.map(DriverMessage::Finished)
}
