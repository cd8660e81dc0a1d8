//! Tests of join reordering, by the number of rows that each join produces.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs::File;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::Int64Type;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::{ExecutionPlan, collect};
use parquet::arrow::ArrowWriter;
use sheaf_data_formats::inference::schema_workers::InferenceContext;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_sql_operators::scan::table_provider;
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::TableSpec;

use crate::frontend::{SqlTable, plan};
use crate::open_table::open_table;
use crate::session::create_session;

const SALES: i64 = 2000;
/// A join that keeps all sales, and so should run last.
const SALES_IN_SHOPS: &str = "sales s JOIN shops ON s.shop = shops.id";

fn integers(rows: i64, value: fn(i64) -> i64) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values((0..rows).map(value)))
}

fn names(rows: i64, value: fn(i64) -> i64) -> ArrayRef {
    Arc::new(StringArray::from_iter_values((0..rows).map(|id| format!("n{}", value(id)))))
}

/// Returns a snowflake schema. Every table has a key `id`, and a `name` that is `n` followed by that key.
fn create_tables() -> [(&'static str, RecordBatch); 5] {
    let table = |rows: i64, others: Vec<(&str, ArrayRef)>| {
        let keys = [("id", integers(rows, |id| id)), ("name", names(rows, |id| id))];
        RecordBatch::try_from_iter(keys.into_iter().chain(others)).unwrap()
    };
    let sales = vec![
        ("day", integers(SALES, |id| id % 100)),
        ("shop", integers(SALES, |id| id % 5)),
        ("item", integers(SALES, |id| id / 100)),
        ("item_name", names(SALES, |id| id / 100)),
    ];
    [
        ("sales", table(SALES, sales)),
        ("days", table(100, vec![("period", integers(100, |id| id / 10))])),
        ("shops", table(5, Vec::new())),
        ("items", table(20, vec![("kind", integers(20, |id| id % 5))])),
        ("kinds", table(5, Vec::new())),
    ]
}

/// Appends the rows that each join has produced, in the order in which they ran.
fn count_join_rows(node: &Arc<dyn ExecutionPlan>, counts: &mut Vec<usize>) {
    for child in node.children() {
        count_join_rows(child, counts);
    }
    if node.is::<HashJoinExec>() {
        counts.push(node.metrics().unwrap().output_rows().unwrap());
    }
}

/// Checks that the rows of `from` are the sales for whose IDs `is_kept` holds, and that its joins produce `join_rows`.
async fn check(from: &str, is_kept: fn(i64) -> bool, join_rows: &[usize]) {
    let folder = tempfile::tempdir().unwrap();
    let options = StoreOptions { local_roots: vec![folder.path().to_owned()], ..StoreOptions::default() };
    let stores = StoreRegistry::new(options).unwrap();
    let mut tables = Vec::new();
    for (name, batch) in create_tables() {
        let path = folder.path().join(format!("{name}.parquet"));
        let mut writer = ArrowWriter::try_new(File::create(&path).unwrap(), batch.schema(), None).unwrap();
        writer.write(&batch).unwrap();
        writer.close().unwrap();

        let spec = TableSpec { path: path.display().to_string(), ..TableSpec::from_path(name, "") };
        let opened = open_table(InferenceContext::local(&stores), &spec).await.unwrap();
        let provider = table_provider(&stores, name, &opened).unwrap();
        tables.push(SqlTable { name: name.to_owned(), schema: provider.schema(), provider: Some(provider) });
    }

    let session = create_session(&stores, 0);
    let sql = SqlQuery::plain(format!("SELECT s.id FROM {from}"));
    let query = plan(&session, &tables, &[], &sql, &Default::default(), 0, "sql").await.unwrap();
    let physical = session.state().create_physical_plan(&query.plan).await.unwrap();
    let batches = collect(Arc::clone(&physical), session.task_ctx()).await.unwrap();

    let mut ids: Vec<i64> =
        batches.iter().flat_map(|batch| batch.column(0).as_primitive::<Int64Type>().values().to_vec()).collect();
    ids.sort_unstable();
    assert_eq!(ids, (0..SALES).filter(|id| is_kept(*id)).collect::<Vec<_>>(), "{from}");
    let mut counts = Vec::new();
    count_join_rows(&physical, &mut counts);
    assert_eq!(counts, join_rows, "{from}");
}

fn is_in_period_3(id: i64) -> bool {
    (30..40).contains(&(id % 100))
}

#[tokio::test]
async fn the_most_selective_dimension_of_a_star_is_joined_first() {
    let star = format!("{SALES_IN_SHOPS} JOIN items ON s.item = items.id JOIN days ON s.day = days.id");
    for filter in ["period = 3", "period BETWEEN 3 AND 3", "days.id > 29 AND days.id < 40 AND period < 5"] {
        let from = format!("{star} WHERE {filter} AND kind IN (1, 2)");
        check(&from, |id| is_in_period_3(id) && [1, 2].contains(&(id / 100 % 5)), &[200, 80, 80]).await;
    }
}

#[tokio::test]
async fn the_dimensions_of_a_snowflake_are_joined_before_the_facts() {
    let from = format!("{SALES_IN_SHOPS} JOIN items ON s.item = items.id JOIN kinds ON kind = kinds.id WHERE kinds.name = 'n1'");
    check(&from, |id| id / 100 % 5 == 1, &[4, 400, 400]).await;
}

#[tokio::test]
async fn joins_move_into_subqueries_with_the_same_names() {
    let sales = format!("(SELECT s.day AS id, s.id AS day FROM {SALES_IN_SHOPS})");
    let from = format!(
        "(SELECT a.day AS id FROM {sales} a JOIN {sales} b ON a.day = b.day JOIN days ON b.id = days.id WHERE period = 3) s"
    );
    check(&from, is_in_period_3, &[200; 4]).await;
}

#[tokio::test]
async fn joins_below_an_outer_join_are_reordered() {
    let from = format!("{SALES_IN_SHOPS} JOIN days ON s.day = days.id LEFT JOIN kinds ON s.item = kinds.id WHERE period = 3");
    check(&from, is_in_period_3, &[200; 3]).await;
}

#[tokio::test]
async fn an_outer_join_whose_padded_rows_cannot_match_is_reordered() {
    for items in ["sales s LEFT JOIN items", "items RIGHT JOIN sales s", "sales s FULL JOIN items"] {
        let from = format!("{items} ON s.item = items.id JOIN kinds ON kind = kinds.id WHERE kinds.name = 'n1'");
        // A full join still keeps the items without sales.
        let join_rows = if items.contains("FULL") { [2000, 400] } else { [4, 400] };
        check(&from, |id| id / 100 % 5 == 1, &join_rows).await;
    }
}

#[tokio::test]
async fn an_outer_join_stays_if_its_padded_rows_can_match() {
    // Only the first 100 sales have a partner. The key is on the preserved side, or is not null for the padded rows.
    let outer = "sales s LEFT JOIN days ON s.id = days.id";
    for key in ["s.shop", "coalesce(days.id, 0) % 5"] {
        check(&format!("{outer} JOIN shops ON {key} = shops.id"), |_| true, &[2000, 2000]).await;
    }
    let only_null = "(SELECT nullif(id, 0) AS id FROM shops WHERE id = 0) n";
    check(&format!("{outer} JOIN {only_null} ON days.id IS NOT DISTINCT FROM n.id"), |id| id >= 100, &[2000, 1900]).await;
}

#[tokio::test]
async fn the_written_order_stays_if_another_gains_little() {
    check(&format!("{SALES_IN_SHOPS} JOIN days ON s.day = days.id WHERE period < 8"), |id| id % 100 < 80, &[2000, 1600]).await;
}

#[tokio::test]
async fn another_order_must_gain_more_than_half() {
    // With the inputs, the written order has 4,635 rows against 3,235 for three periods, and 4,425 against 2,825 for two.
    let from = format!("{SALES_IN_SHOPS} JOIN days ON s.day = days.id");
    check(&format!("{from} WHERE period < 3"), |id| id % 100 < 30, &[2000, 600]).await;
    check(&format!("{from} WHERE period < 2"), |id| id % 100 < 20, &[400, 400]).await;
}

#[tokio::test]
async fn a_join_whose_keys_have_no_bounds_does_not_move_down() {
    let from = format!("{SALES_IN_SHOPS} JOIN items ON s.item_name = items.name WHERE items.id = 3");
    check(&from, |id| id / 100 == 3, &[2000, 100]).await;
}

#[tokio::test]
async fn a_condition_that_can_fail_sees_only_the_rows_of_the_written_order() {
    // The divisor is zero for the shop that the first join removes.
    let from = format!(
        "{SALES_IN_SHOPS} JOIN days ON s.day = days.id AND 100 / (s.shop - period) <> 0 WHERE period = 4 AND shops.name <> 'n4'"
    );
    check(&from, |id| id % 100 / 10 == 4 && id % 5 != 4, &[1600, 160]).await;
}
