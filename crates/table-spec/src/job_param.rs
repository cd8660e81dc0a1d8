//! Job parameters, which SQL refers to as `$name`.

use serde::{Deserialize, Serialize};

/// The parameter that holds the seed of `uuid()` in a statement that stores rows.
pub const UUID_SEED: &str = "__uuid_seed";

/// The value of a job parameter, with the type inferred from the job file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobParam {
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// Any other number.
    Float(f64),
    /// An ISO date `YYYY-MM-DD`.
    Date(String),
    /// An ISO date and time, interpreted as UTC.
    Timestamp(String),
    /// Any other string.
    Text(String),
}
