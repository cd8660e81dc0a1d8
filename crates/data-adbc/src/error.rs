//! Errors of an extraction.

/// The reason why a query has no extract.
#[derive(Debug, thiserror::Error)]
pub enum ExtractError {
    /// The connection, the query or a value must be changed.
    #[error("{0}")]
    Invalid(String),
    /// A column cannot be read exactly.
    #[error("column `{name}` has {problem}; convert it or leave it out in `query`, for example with CAST(… AS {cast})")]
    Column { name: String, problem: String, cast: &'static str },
    /// A download ended early, without an error from the driver.
    #[error(
        "{driver} delivered {received} of {expected} rows, and reported no error; check the network, and run the query again"
    )]
    Incomplete { driver: String, received: u64, expected: u64 },
    #[error("{}", .0.message)]
    Driver(#[from] adbc_core::error::Error),
    #[error(transparent)]
    Arrow(#[from] arrow::error::ArrowError),
    #[error(transparent)]
    Parquet(#[from] parquet::errors::ParquetError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl ExtractError {
    /// Returns the error for a column that could be read as text.
    pub fn column(name: &str, problem: impl Into<String>) -> Self {
        Self::Column { name: name.to_owned(), problem: problem.into(), cast: "text" }
    }
}
