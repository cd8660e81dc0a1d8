//! Benchmark of Sheaf's exact floating-point aggregates against DataFusion's built-in ones, on one thread.
//!
//! Run it with `cargo run --release -p sheaf-tests --features tools --example aggregate_speed [ROWS]`. For each query
//! over an in-memory table, it prints the CPU seconds of both implementations (best of three runs) and their ratio. The
//! results are only meaningful in a release build, where Arrow is optimized.

use std::error::Error;
use std::sync::Arc;
use std::time::Instant;

use arrow::array::{ArrayRef, Float64Array, Int64Array, RecordBatch};
use datafusion::datasource::MemTable;
use datafusion::prelude::SessionContext;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_sql_planner::session::create_session;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const BATCH_ROWS: usize = 8192;
const REPEATS: usize = 3;
/// The number of rows in the table for the window function queries.
const WINDOW_ROWS: usize = 1_000_000;

fn main() -> Result<()> {
    let rows = std::env::args().nth(1).map_or(Ok(10_000_000), |n| n.parse())?;
    let exact = create_session(&StoreRegistry::new(StoreOptions::default())?, 0);
    let builtin = SessionContext::new_with_config(exact.copied_config());
    let batches = generate_table(rows)?;
    for context in [&exact, &builtin] {
        let full_table = MemTable::try_new(batches[0].schema(), vec![batches.clone()])?;
        context.register_table("t", Arc::new(full_table))?;
        let window_batches = batches[..batches.len().min(WINDOW_ROWS / BATCH_ROWS)].to_vec();
        context.register_table("w", Arc::new(MemTable::try_new(batches[0].schema(), vec![window_batches])?))?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    println!("CPU seconds over {rows} rows            exact builtin   ratio");
    for (name, sql) in benchmark_queries() {
        let time = |context: &SessionContext| -> Result<f64> {
            let times: Result<Vec<f64>> = (0..REPEATS).map(|_| runtime.block_on(time_query(context, &sql))).collect();
            Ok(times?.into_iter().fold(f64::INFINITY, f64::min))
        };
        let (exact_seconds, builtin_seconds) = (time(&exact)?, time(&builtin)?);
        println!("{name:38} {exact_seconds:7.3} {builtin_seconds:7.3} {:7.2}", exact_seconds / builtin_seconds);
    }
    Ok(())
}

/// Returns the name and the SQL of each query.
fn benchmark_queries() -> Vec<(String, String)> {
    let functions = ["sum(x)", "avg(x)", "var(x)", "stddev(x)", "covar(y, x)", "corr(y, x)", "regr_slope(y, x)"];
    let groups = [("", ""), ("few", " GROUP BY few"), ("many", " GROUP BY many")];
    let mut queries = Vec::new();
    for (by, clause) in groups {
        queries.extend(functions.map(|f| (format!("{f} {by}"), format!("SELECT {f} FROM t{clause}"))));
        queries.push((format!("count(x) {by}"), format!("SELECT count(x) FROM t{clause}")));
    }
    let windows = functions.map(|f| {
        let sql = format!("SELECT {f} OVER (ORDER BY i ROWS 100 PRECEDING) FROM w");
        (format!("{f} ROWS 100 PRECEDING"), sql)
    });
    queries.extend(windows);
    queries
}

/// Generates rows sorted by `i`, with grouping keys of 10 distinct values (`few`) and of 100,000 (`many`).
fn generate_table(rows: usize) -> Result<Vec<RecordBatch>> {
    let mut state = 7u64;
    let mut next_random = move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state >> 11
    };
    let unit = 1.0 / (1u64 << 53) as f64;
    let starts = (0..rows).step_by(BATCH_ROWS);
    starts
        .map(|start| {
            let range = start..(start + BATCH_ROWS).min(rows);
            let x: Vec<f64> = range.clone().map(|_| (next_random() as f64 * unit - 0.3) * 1000.0).collect();
            let y: Vec<f64> = x.iter().map(|x| 2.0 * x + next_random() as f64 * unit * 10.0).collect();
            let mut groups = |n: u64| Arc::new(Int64Array::from_iter_values(range.clone().map(|_| (next_random() % n) as i64)));
            let (few, many) = (groups(10), groups(100_000));
            let i = Int64Array::from_iter_values(range.clone().map(|i| i as i64));
            let columns: [(&str, ArrayRef); 5] = [
                ("i", Arc::new(i)),
                ("few", few),
                ("many", many),
                ("x", Arc::new(Float64Array::from(x))),
                ("y", Arc::new(Float64Array::from(y))),
            ];
            Ok(RecordBatch::try_from_iter(columns)?)
        })
        .collect()
}

/// Runs a query and returns the CPU seconds that this thread used, or the wall-clock time if CPU time is unavailable.
async fn time_query(context: &SessionContext, sql: &str) -> Result<f64> {
    let frame = context.sql(sql).await?;
    let (start, wall) = (cpu_seconds(), Instant::now());
    let results = frame.collect().await?;
    if results.is_empty() {
        return Err(format!("{sql} returned no rows").into());
    }
    Ok(match (start, cpu_seconds()) {
        (Some(start), Some(end)) => end - start,
        _ => wall.elapsed().as_secs_f64(),
    })
}

/// Returns the CPU time of this thread so far. Only available on Linux.
fn cpu_seconds() -> Option<f64> {
    let times = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let nanoseconds: f64 = times.split_whitespace().next()?.parse().ok()?;
    Some(nanoseconds / 1e9)
}
