//! Tests that the vectorized window operators return the same rows as DataFusion's.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use arrow::compute::concat_batches;
use arrow::util::pretty::pretty_format_batches;
use datafusion::common::{DataFusionError, Result};
use datafusion::datasource::MemTable;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryPool, MemoryReservation};
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::physical_plan::{ExecutionPlan, collect, collect_partitioned, displayable};
use datafusion::prelude::{SessionConfig, SessionContext};
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_sql_operators::rules::substitute_operators;
use sheaf_sql_operators::window::sort_free::CONSUMER;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::history::{EventFeature, EventSource, HistorySpec, LookbackWindow, TimedTable};

use crate::frontend::{SqlTable, plan};
use crate::session::create_session;

/// Generates rows with skewed keys, nulls in every column, duplicate times, NaN and infinities.
fn random_rows(count: usize) -> RecordBatch {
    let mut state = 9u64;
    let mut next_random = |bound: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % bound
    };
    let samples: Vec<[u64; 5]> =
        (0..count).map(|_| [next_random(40), next_random(30_000), next_random(400), next_random(50), next_random(7)]).collect();
    let floats = samples.iter().map(|d| match d[3] {
        0 => None,
        1 if d[2] < 20 => Some(f64::NAN),
        2 if d[2] < 20 => Some(f64::INFINITY),
        _ => Some(d[2] as f64 / 7.0 - 20.0),
    });
    let columns: [(&str, ArrayRef); 5] = [
        ("k", Arc::new(samples.iter().map(|d| (d[0] > 0).then(|| d[0].saturating_sub(25) as i64)).collect::<Int64Array>())),
        (
            "t",
            Arc::new(
                samples.iter().map(|d| (d[4] > 0).then_some(d[1] as i64 * 600_000_000)).collect::<TimestampMicrosecondArray>(),
            ),
        ),
        ("x", Arc::new(floats.collect::<Float64Array>())),
        ("n", Arc::new(samples.iter().map(|d| (d[3] > 3).then_some(d[2] as i64 - 150)).collect::<Int64Array>())),
        ("s", Arc::new(samples.iter().map(|d| (d[3] > 5).then(|| format!("s{}", d[2] % 90))).collect::<StringArray>())),
    ];
    RecordBatch::try_from_iter_with_nullable(columns.map(|(name, column)| (name, column, true))).unwrap()
}

fn session(batch: &RecordBatch) -> (SessionContext, SqlTable) {
    let pieces = (0..batch.num_rows()).step_by(700).map(|at| batch.slice(at, 700.min(batch.num_rows() - at))).collect();
    let table = Arc::new(MemTable::try_new(batch.schema(), vec![pieces]).unwrap());
    let session = create_session(&StoreRegistry::new(StoreOptions::default()).unwrap(), 0);
    (session, SqlTable { name: "t".into(), schema: batch.schema(), provider: Some(table) })
}

/// Returns DataFusion's result, the vectorized result, and whether the vectorized operator was used.
async fn compare_calls(batch: &RecordBatch, calls: &str) -> (String, String, bool) {
    compare_query(batch, &format!("SELECT *, {calls} FROM t")).await
}

async fn compare_query(batch: &RecordBatch, sql: &str) -> (String, String, bool) {
    let (session, table) = session(batch);
    let query = plan(&session, &[table], &[], &SqlQuery::decode(sql), &Default::default(), 0, "sql").await.unwrap();
    let original = session.state().create_physical_plan(&query.plan).await.unwrap();
    let substituted = substitute_operators(Arc::clone(&original)).unwrap();
    let is_substituted = displayable(substituted.as_ref()).indent(false).to_string().contains("SlidingExec");
    let mut outputs = Vec::new();
    for plan in [original, substituted] {
        let schema = plan.schema();
        let batches = collect(plan, session.task_ctx()).await.unwrap();
        let combined = concat_batches(&schema, &batches).unwrap();
        let mut lines: Vec<String> = pretty_format_batches(&[combined]).unwrap().to_string().lines().map(str::to_owned).collect();
        lines.sort();
        outputs.push(lines.join("\n"));
    }
    let substituted = outputs.pop().unwrap();
    (outputs.pop().unwrap(), substituted, is_substituted)
}

const CALLS: &str = "count(x) OVER w, sum(x) OVER w, avg(x) OVER w, min(x) OVER w, max(x) OVER w, sum(n) OVER w, max(n) OVER w, \
                     min(t) OVER w, min(s) OVER w, max(s) OVER w, count(*) OVER w";

/// These calls are slow in DataFusion.
const DISTINCT: &str = "count(DISTINCT x) OVER w, count(DISTINCT n) OVER w, count(DISTINCT s) OVER w";

#[tokio::test]
async fn frames_that_span_several_chunks_match_datafusion() {
    let windows = [
        "PARTITION BY k ORDER BY t RANGE BETWEEN INTERVAL '7 days' PRECEDING AND CURRENT ROW",
        "PARTITION BY k ORDER BY t RANGE BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
    ];
    assert_frames_match(&random_rows(9_000), CALLS, &windows).await;
}

#[tokio::test]
async fn frames_match_datafusion() {
    let windows = [
        "PARTITION BY k ORDER BY t NULLS FIRST RANGE BETWEEN INTERVAL '20 days' PRECEDING AND INTERVAL '2 days' PRECEDING",
        "PARTITION BY k ORDER BY t RANGE BETWEEN UNBOUNDED PRECEDING AND INTERVAL '90 minutes' PRECEDING",
        "PARTITION BY k ORDER BY t RANGE BETWEEN INTERVAL '1 day' PRECEDING AND INTERVAL '1 day' PRECEDING",
        "ORDER BY n RANGE BETWEEN 5 PRECEDING AND 2 PRECEDING",
        "ORDER BY t RANGE BETWEEN CURRENT ROW AND CURRENT ROW",
        "PARTITION BY s, k ORDER BY t, n, x ROWS BETWEEN 6 PRECEDING AND 1 PRECEDING",
        "PARTITION BY k ORDER BY t, n, x, s ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
    ];
    assert_frames_match(&random_rows(2_000), &format!("{CALLS}, {DISTINCT}"), &windows).await;
}

async fn assert_frames_match(batch: &RecordBatch, calls: &str, windows: &[&str]) {
    for window in windows {
        let calls = calls.replace("OVER w", &format!("OVER ({window})"));
        let (expected, actual, is_substituted) = compare_calls(batch, &calls).await;
        assert!(is_substituted, "{window}");
        if expected != actual {
            let mismatch = expected.lines().zip(actual.lines()).find(|(expected, actual)| expected != actual).unwrap();
            panic!("{window}\ntheirs {}\nours   {}", mismatch.0, mismatch.1);
        }
    }
}

#[tokio::test]
async fn marked_rows_match_the_full_computation() {
    let batch = random_rows(9_000);
    for window in [
        "PARTITION BY k ORDER BY t RANGE BETWEEN INTERVAL '7 days' PRECEDING AND CURRENT ROW",
        "PARTITION BY k ORDER BY t RANGE BETWEEN UNBOUNDED PRECEDING AND INTERVAL '3 days' PRECEDING",
        "ORDER BY t RANGE BETWEEN INTERVAL '12 hours' PRECEDING AND CURRENT ROW",
    ] {
        let calls = "count(x) OVER w, sum(x) OVER w, max(s) OVER w".replace("OVER w", &format!("OVER ({window})"));
        let sql =
            format!("SELECT * FROM (SELECT *, {calls} FROM (SELECT *, n % 20 = 7 AND x > 3 AS marked FROM t)) WHERE marked");
        let (expected, actual, is_substituted) = compare_query(&batch, &sql).await;
        assert!(is_substituted && expected.lines().count() > 100, "{window}");
        assert!(expected == actual, "{window}");
    }
}

#[tokio::test]
async fn other_frames_and_functions_match_datafusion() {
    let batch = random_rows(50);
    for call in [
        "sum(x) OVER (PARTITION BY k ORDER BY t DESC RANGE BETWEEN INTERVAL '7 days' PRECEDING AND CURRENT ROW)",
        "sum(x) OVER (PARTITION BY k ORDER BY t RANGE BETWEEN INTERVAL '1 month' PRECEDING AND CURRENT ROW)",
        "sum(x) OVER (PARTITION BY k ORDER BY t RANGE BETWEEN CURRENT ROW AND INTERVAL '7 days' FOLLOWING)",
        "sum(x) OVER (PARTITION BY k)",
        "rank() OVER (PARTITION BY k ORDER BY t)",
        "stddev(x) OVER (PARTITION BY k ORDER BY t)",
    ] {
        let (expected, actual, is_substituted) = compare_calls(&batch, call).await;
        assert!(is_substituted && expected == actual, "{call}");
    }
}

/// A memory pool that limits only the window input buffer.
#[derive(Debug)]
struct LimitedBufferPool {
    max_bytes: usize,
    /// Whether a sort has requested memory.
    sorted: AtomicBool,
}

impl fmt::Display for LimitedBufferPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl MemoryPool for LimitedBufferPool {
    fn name(&self) -> &str {
        "stingy"
    }

    fn grow(&self, _: &MemoryReservation, _: usize) {}

    fn shrink(&self, _: &MemoryReservation, _: usize) {}

    fn try_grow(&self, held: &MemoryReservation, more: usize) -> Result<()> {
        self.sorted.fetch_or(held.consumer().name() == "sort", Ordering::Relaxed);
        match held.consumer().name() == CONSUMER && held.size() + more > self.max_bytes {
            true => Err(DataFusionError::ResourcesExhausted("no more".to_owned())),
            false => Ok(()),
        }
    }

    fn reserved(&self) -> usize {
        0
    }
}

/// Returns the aggregates of the job file's `FUNCTION: COLUMN` pairs over each window. `count` has no column.
fn list_aggregates(aggregates: &[(&str, &str)], windows: &[&str]) -> Vec<EventFeature> {
    let mut features = Vec::new();
    for &(function, column) in aggregates {
        for &window in windows {
            let window = if window == "all" { LookbackWindow::unbounded() } else { LookbackWindow::parse(window).unwrap() };
            features.push(match function {
                "count" => EventFeature::Count(window),
                _ => EventFeature::Aggregate { function: function.to_owned(), column: column.to_owned(), window },
            });
        }
    }
    features
}

/// Plans point-in-time features for two partitions. Some rows have exactly the time of an event, and some are duplicated.
async fn plan_history(keys: &[&str], features: &[EventFeature]) -> Arc<dyn ExecutionPlan> {
    let entity_keys: Vec<String> = keys.iter().map(|key| (*key).to_owned()).collect();
    let table = |name: &str| TimedTable { name: name.to_owned(), time: "t".to_owned(), entity_keys: entity_keys.clone() };
    let source = EventSource { table: table("e"), row_keys: Vec::new(), alias: None, filter: None, features: features.to_vec() };
    let view = HistorySpec { rows: table("r"), time_zone: None, sources: vec![source] }.to_view().unwrap();
    let sql = view.sql.as_deref().unwrap();
    let all = random_rows(1_500);
    let (_, row_table) = session(&concat_batches(&all.schema(), &[all.slice(0, 200), all.slice(90, 20)]).unwrap());
    let (context, events) = session(&all.slice(100, 1_400));
    let tables = [SqlTable { name: "r".into(), ..row_table }, SqlTable { name: "e".into(), ..events }];
    let query = plan(&context, &tables, &[], &SqlQuery::decode(sql), &Default::default(), 0, "sql").await.unwrap();
    let mut state = context.state();
    state.config_mut().options_mut().execution.target_partitions = 2;
    state.create_physical_plan(&query.plan).await.unwrap()
}

/// Runs `plan`. Returns each partition's keys and times in output order, all rows as sorted lines, and whether a sort
/// ran.
async fn run_with_memory_limit(
    plan: Arc<dyn ExecutionPlan>,
    by: &[usize],
    max_bytes: usize,
) -> (Vec<RecordBatch>, Vec<String>, bool) {
    let pool = Arc::new(LimitedBufferPool { max_bytes, sorted: AtomicBool::new(false) });
    let runtime = RuntimeEnvBuilder::new().with_memory_pool(Arc::<LimitedBufferPool>::clone(&pool)).build_arc().unwrap();
    let context = TaskContext::default().with_runtime(runtime).with_session_config(SessionConfig::new().with_batch_size(100));
    let schema = plan.schema();
    let tasks = collect_partitioned(plan, Arc::new(context)).await.unwrap();
    let tasks: Vec<RecordBatch> = tasks.iter().map(|batches| concat_batches(&schema, batches).unwrap()).collect();
    let mut lines: Vec<String> = pretty_format_batches(&tasks).unwrap().to_string().lines().map(str::to_owned).collect();
    lines.sort();
    (tasks.iter().map(|task| task.project(by).unwrap()).collect(), lines, pool.sorted.load(Ordering::Relaxed))
}

#[tokio::test]
async fn history_matches_datafusion_with_and_without_sort_fallback() {
    let latest = vec![EventFeature::Last("n".to_owned()), EventFeature::DaysSince];
    let lag = vec![EventFeature::Lag { column: "n".to_owned(), by: LookbackWindow::parse("1d").unwrap() }];
    let extremes = [("min", "n"), ("min", "t"), ("min", "x"), ("max", "n"), ("max", "t"), ("max", "x")];
    for (keys, features, by) in [
        // Typical point-in-time features.
        (vec!["k"], list_aggregates(&[("count", ""), ("sum", "x"), ("max", "x")], &["7d", "30d", "90d"]), vec![0, 1]),
        (
            vec!["s"],
            [list_aggregates(&[("distinct", "k"), ("sum", "n"), ("mean", "x"), ("mean", "n")], &["30d", "all"]), latest].concat(),
            vec![4, 1],
        ),
        // Integers and timestamps, whose sums are always finite. No frame covers all events.
        (
            vec!["k"],
            list_aggregates(&[&[("count", ""), ("sum", "n"), ("mean", "n")][..], &extremes].concat(), &["12h", "3d"]),
            vec![0, 1],
        ),
        (vec!["s", "k"], [list_aggregates(&[("min", "x")], &["90d"]), lag].concat(), vec![4, 0, 1]),
    ] {
        let section = format!("{features:?} by {keys:?}");
        let (order, lines, _) = run_with_memory_limit(plan_history(&keys, &features).await, &by, 0).await;
        assert!(lines.len() > 220, "{section}");
        for max_bytes in [usize::MAX, 50_000] {
            let substituted = substitute_operators(plan_history(&keys, &features).await).unwrap();
            let shown = displayable(substituted.as_ref()).indent(false).to_string();
            assert!(
                shown.contains("SortFreeWindowExec") && shown.contains("ArithmeticProjectionExec") && !shown.contains("SortExec"),
                "{shown}"
            );
            let found = run_with_memory_limit(substituted, &by, max_bytes).await;
            assert_eq!(found.0, order, "{section}");
            assert_eq!(found.1, lines, "{section}");
            assert_eq!(found.2, max_bytes != usize::MAX, "{section}");
        }
    }
}
