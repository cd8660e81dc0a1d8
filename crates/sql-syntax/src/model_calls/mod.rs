//! Model calls in SQL: `predict()`, and BigQuery ML's `ML.PREDICT`.

mod calls;
mod expansion;

pub use self::calls::{ModelCall, resolve_model_name};
pub use self::expansion::ModelCallScope;
