//! Support library for Sheaf's integration tests.
//!
//! | Modules | Purpose |
//! |---|---|
//! | `process`, `results`, `doc_commands`, `python` | Run the `sheaf` binary, documented commands and Python tools, and read their output |
//! | `tools` | Skip the tests whose tools are missing |
//! | `data`, `shop`, `mock_s3` | Generated test data and a mock S3 server |
//! | `cluster`, `shapes` | Standalone clusters of real processes |
//! | `chaos`, `evidence`, `matrix` | Fault injection, checks that a fault took effect, and the fault scenarios |
//! | `linearizability` | A checker for recorded histories of concurrent requests |
//! | `simulation` | Deterministic simulation of the control plane |
//! | `queries` | Differential testing of SQL, including a random query generator |
//! | `fuzz` | Mutation fuzzing of parsers |
#![expect(clippy::unwrap_used, reason = "test support: failures are reported by panicking")]

pub mod chaos;
pub mod cluster;
pub mod data;
pub mod doc_commands;
pub mod evidence;
pub mod fuzz;
pub mod linearizability;
pub mod matrix;
pub mod mock_s3;
pub mod process;
pub mod python;
pub mod queries;
pub mod results;
pub mod shapes;
pub mod shop;
pub mod simulation;
pub mod tools;

pub use cluster::{ClusterOptions, FollowedJob, GroupNetwork, TestCluster, WorkerLaunchOptions};
pub use data::{FEATURES, NONLINEAR_FEATURES, TestRowGenerator, job_text, write_parts, write_table};
pub use mock_s3::{MockS3Server, S3Behavior};
pub use process::{ProcessOutput, SheafRunner};
pub use shapes::ClusterShape;
