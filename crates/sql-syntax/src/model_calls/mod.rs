//! Model calls in SQL: `predict()`, and BigQuery ML's `ML.PREDICT`.

pub mod calls;
pub mod expansion;
