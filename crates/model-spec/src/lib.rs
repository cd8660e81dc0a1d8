//! Definitions that learners share with the rest of Sheaf: prediction tasks, parameter tables and the interface to user
//! code. The crate implements no learner.

pub mod matrix_side;
pub mod parameter;
pub mod parameter_reader;
pub mod rate_limiter;
pub mod task;
pub mod user_code;
