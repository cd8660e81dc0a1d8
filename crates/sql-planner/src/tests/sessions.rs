//! Tests that sessions, which are copies of one template, share nothing that a query can change.
#![expect(clippy::unwrap_used, reason = "tests")]

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{Schema, TimestampNanosecondType};
use datafusion::execution::FunctionRegistry;
use datafusion::prelude::SessionContext;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_sql_functions::default_dialect::CLOCK_FUNCTIONS;

use crate::session::create_session;

fn create_session_at(now_ns: i64) -> SessionContext {
    create_session(&StoreRegistry::new(StoreOptions::default()).unwrap(), now_ns)
}

#[test]
fn tables_and_functions_stay_in_their_session() {
    let first = create_session_at(0);
    first.register_batch("t", RecordBatch::new_empty(Schema::empty().into())).unwrap();
    first.deregister_udf("abs");

    let second = create_session_at(0);
    assert!(first.table_exist("t").unwrap());
    assert!(!second.table_exist("t").unwrap());
    assert!(second.udf("abs").is_ok());
    assert_ne!(first.session_id(), second.session_id());
}

#[tokio::test]
async fn each_session_has_its_own_clock() {
    let times = [5, 1_700_000_000_123_456_789];
    let sessions = times.map(create_session_at);
    for (session, now_ns) in sessions.iter().zip(times) {
        let rows = session.sql("SELECT now()").await.unwrap().collect().await.unwrap();
        assert_eq!(rows[0].column(0).as_primitive::<TimestampNanosecondType>().value(0), now_ns);
    }

    for name in CLOCK_FUNCTIONS {
        assert_ne!(sessions[0].udf(name).unwrap(), sessions[1].udf(name).unwrap(), "{name}");
    }
}
