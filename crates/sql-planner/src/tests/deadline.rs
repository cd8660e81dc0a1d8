//! Tests that the optimizers of a session stop at the planning deadline.
#![expect(clippy::unwrap_used, reason = "tests")]
use crate::session::create_session;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};

use sheaf_sql_core::deadline::DEADLINE;
use std::time::Instant;

#[tokio::test]
async fn optimizers_stop_at_the_deadline() {
    let state = create_session(&StoreRegistry::new(StoreOptions::default()).unwrap(), 0).state();
    let logical = state.create_logical_plan("SELECT column1 + 1 FROM (VALUES (1))").await.unwrap();
    let physical = state.create_physical_plan(&logical).await.unwrap();
    let errors = DEADLINE.sync_scope(Instant::now(), || {
        let rule = &state.physical_optimizers()[0];
        [state.optimize(&logical).unwrap_err(), rule.optimize(physical, state.config_options()).unwrap_err()]
    });
    for error in errors {
        assert!(error.to_string().contains("planning the query takes more than 300 seconds"), "{error}");
    }
}
