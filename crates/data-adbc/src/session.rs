//! Database sessions: an open ADBC connection, and the results of its statements.

use std::collections::BTreeMap;

use adbc_core::error::Status;
use adbc_core::options::{InfoCode, OptionDatabase, OptionValue};
use adbc_core::{Connection as _, Database as _, Driver as _, Statement as _};
use adbc_driver_manager::{ManagedConnection, ManagedDriver, ManagedStatement};
use arrow::array::{ArrayRef, AsArray as _, RecordBatch, RecordBatchReader};
use arrow::datatypes::{Fields, UInt32Type};
use serde::Deserialize;
use sheaf_data_storage::connections::ConnectionConfig;

use crate::error::ExtractError;
use crate::{driver, parent};

/// The option of Snowflake's driver for timestamps that do not fit in 64 bits of nanoseconds. By default, they wrap around.
pub const SNOWFLAKE_PRECISION_OPTION: &str = "adbc.snowflake.sql.client_option.max_timestamp_precision";

/// The keys of a database's connection, besides those that every connection has.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DatabaseSettings {
    /// The driver's own database options. They are parsed separately, because the error would quote them.
    #[serde(default)]
    options: serde_json::Value,
    /// Whether jobs may write to the database.
    #[serde(default)]
    writable: bool,
}

/// The drivers that need their own statements and type mapping.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DriverKind {
    Postgresql,
    Sqlite,
    BigQuery,
    Snowflake,
    Other,
}

/// An open connection.
pub struct DatabaseSession {
    connection: ManagedConnection,
    pub kind: DriverKind,
    /// The driver's name and version, for messages.
    pub driver: String,
}

/// The result of a statement.
pub struct ResultCursor {
    pub batches: Box<dyn RecordBatchReader + Send>,
    /// The statement must outlive its batches, so it is declared after them.
    _statement: ManagedStatement,
}

impl ResultCursor {
    /// Starts a statement.
    pub fn start(mut statement: ManagedStatement) -> Result<Self, ExtractError> {
        Ok(Self { batches: statement.execute()?, _statement: statement })
    }
}

impl DatabaseSession {
    /// Loads the connection's driver, and connects. A SQLite file is opened read-only, unless this is for a load.
    pub fn open(connection: &ConnectionConfig, is_load: bool) -> Result<Self, ExtractError> {
        let settings: DatabaseSettings = connection.settings.parse_as().map_err(ExtractError::Invalid)?;
        if is_load && !settings.writable {
            return Err(ExtractError::Invalid("it can only be read; give it `\"writable\": true` on every worker".to_owned()));
        }
        let options: Option<BTreeMap<String, String>> = serde_json::from_value(settings.options)
            .map_err(|_| ExtractError::Invalid("`options` must be a JSON object of strings".to_owned()))?;
        let mut options = options.unwrap_or_default();
        if !connection.uri.is_empty() {
            options.insert("uri".to_owned(), connection.uri.clone());
        }
        if options.is_empty() {
            return Err(ExtractError::Invalid(
                "it has no address; set its `uri` in SHEAF_CONNECTIONS on every worker".to_owned(),
            ));
        }

        // A driver identifies itself only once it is connected, and connecting would create a missing SQLite file.
        let mut driver = driver::load(&connection.driver)?;
        let kind = match connection.driver.as_str() {
            "sqlite" => DriverKind::Sqlite,
            "snowflake" => DriverKind::Snowflake,
            _ => match Self::connect(&mut driver, &options)? {
                session if matches!(session.kind, DriverKind::Sqlite | DriverKind::Snowflake) => session.kind,
                session => return Ok(session),
            },
        };
        if kind == DriverKind::Snowflake {
            options.entry(SNOWFLAKE_PRECISION_OPTION.to_owned()).or_insert_with(|| "nanoseconds_error_on_overflow".to_owned());
            return Self::connect(&mut driver, &options);
        }

        options.entry("uri".to_owned()).and_modify(|uri| *uri = format_sqlite_uri(uri, if is_load { "rw" } else { "ro" }));
        Self::connect(&mut driver, &options).map_err(|error| match error {
            // The driver reports a missing file as a lack of memory.
            ExtractError::Driver(error) if error.status == Status::IO => ExtractError::Invalid(format!(
                "unable to open the SQLite file `{}`; check that every worker can read it",
                connection.uri
            )),
            error => error,
        })
    }

    fn connect(driver: &mut ManagedDriver, options: &BTreeMap<String, String>) -> Result<Self, ExtractError> {
        let options = options.iter().map(|(name, value)| (OptionDatabase::from(name.as_str()), OptionValue::from(value.clone())));
        let connection = driver.new_database_with_opts(options)?.new_connection()?;
        let name = read_driver_info(&connection, InfoCode::DriverName)?.unwrap_or_else(|| "the driver".to_owned());
        let kind = match name.as_str() {
            "ADBC PostgreSQL Driver" => DriverKind::Postgresql,
            "ADBC SQLite Driver" => DriverKind::Sqlite,
            // These have another name since their projects moved.
            name if name.contains("BigQuery") => DriverKind::BigQuery,
            name if name.contains("Snowflake") => DriverKind::Snowflake,
            _ => DriverKind::Other,
        };
        let version = read_driver_info(&connection, InfoCode::DriverVersion)?.unwrap_or_else(|| "unknown".to_owned());
        Ok(Self { connection, kind, driver: format!("{name} (version {version})") })
    }

    /// Returns whether the database still answers after a statement has failed.
    pub fn is_connected(&mut self) -> bool {
        match self.kind {
            // A failed transaction accepts no other statement.
            DriverKind::Postgresql => self.execute("ROLLBACK").is_ok(),
            DriverKind::Sqlite => true,
            DriverKind::BigQuery | DriverKind::Snowflake | DriverKind::Other => self.fetch_text("SELECT 1", Vec::new()).is_ok(),
        }
    }

    /// Creates an empty statement, which is cancelled if the parent process stops waiting.
    pub fn start_statement(&mut self) -> Result<ManagedStatement, ExtractError> {
        let statement = self.connection.new_statement()?;
        parent::set_cancel_handle(statement.get_cancel_handle());
        Ok(statement)
    }

    /// Runs a statement that has neither placeholders nor a result.
    pub fn execute(&mut self, sql: &str) -> Result<(), ExtractError> {
        Ok(self.create_statement(sql, Vec::new())?.execute_update().map(drop)?)
    }

    /// Creates a statement, and binds one value to each of its placeholders.
    pub fn create_statement(&mut self, sql: &str, values: Vec<ArrayRef>) -> Result<ManagedStatement, ExtractError> {
        let mut statement = self.start_statement()?;
        statement.set_sql_query(sql)?;
        if !values.is_empty() {
            statement.prepare()?;
            let columns = values.into_iter().enumerate().map(|(index, value)| (index.to_string(), value));
            statement.bind(RecordBatch::try_from_iter(columns)?)?;
        }
        Ok(statement)
    }

    /// Starts a query.
    pub fn query(&mut self, sql: &str, values: Vec<ArrayRef>) -> Result<ResultCursor, ExtractError> {
        ResultCursor::start(self.create_statement(sql, values)?)
    }

    /// Returns the columns of a query without running it, or `None` if the driver cannot.
    pub fn describe(&mut self, sql: &str, values: Vec<ArrayRef>) -> Result<Option<Fields>, ExtractError> {
        match self.create_statement(sql, values)?.execute_schema() {
            Err(error) if error.status == Status::NotImplemented => Ok(None),
            schema => Ok(Some(schema?.fields).filter(|fields| !fields.is_empty())),
        }
    }

    /// Returns the error for a query whose columns the driver does not reveal.
    pub fn unknown_columns_error(&self) -> ExtractError {
        ExtractError::Invalid(format!(
            "the query returns no rows, and {} reports no columns for such a result; check the query, or upgrade the driver",
            self.driver
        ))
    }

    /// Runs a statement to its end, and returns the values of its text columns, row by row.
    pub fn fetch_text(&mut self, sql: &str, values: Vec<ArrayRef>) -> Result<Vec<String>, ExtractError> {
        let mut cursor = self.query(sql, values)?;
        let mut texts = Vec::new();
        for batch in &mut cursor.batches {
            let batch = batch?;
            for row in 0..batch.num_rows() {
                let columns = batch.columns().iter().filter_map(|column| column.as_string_opt::<i32>());
                texts.extend(columns.map(|column| column.value(row).to_owned()));
            }
        }
        Ok(texts)
    }
}

/// Asks a driver for a fact about itself. Its name does not depend on that of its manifest or library.
fn read_driver_info(connection: &ManagedConnection, code: InfoCode) -> Result<Option<String>, ExtractError> {
    let number = u32::from(&code);
    let batch = match connection.get_info(Some([code].into())) {
        Err(error) if error.status == Status::NotImplemented => None,
        batches => batches?.next().transpose()?,
    };
    // Each row has a code and a union of values.
    Ok(batch.and_then(|batch| {
        let row = batch.columns().first()?.as_primitive_opt::<UInt32Type>()?.iter().position(|found| found == Some(number))?;
        let value = batch.columns().get(1)?.as_union_opt()?.value(row);
        Some(value.as_string_opt::<i32>()?.iter().next()??.to_owned())
    }))
}

/// Returns the URI that opens a SQLite path or `file:` URI in a mode that does not create it.
fn format_sqlite_uri(address: &str, mode: &str) -> String {
    match address.starts_with("file:") {
        true => format!("{address}{}mode={mode}", if address.contains('?') { '&' } else { '?' }),
        false => format!("file:{}?mode={mode}", address.replace('%', "%25").replace('?', "%3F").replace('#', "%23")),
    }
}
