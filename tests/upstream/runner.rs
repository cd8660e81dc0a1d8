//! Runner that executes the cases of a file on unmodified DataFusion or Ballista, and reports the results that changed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::physical_plan::collect;
use datafusion::prelude::{ParquetReadOptions, SessionConfig, SessionContext};
use datafusion_proto::bytes::{physical_plan_from_bytes, physical_plan_to_bytes};
use tokio::runtime::{Builder, Runtime};

use crate::ballista_cluster::start_cluster;
use crate::case_file::{DefectCase, QueryEngine, parse_cases};

/// The time after which a query is taken to hang. No case comes near it.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The stack size of the threads that plan queries. Unoptimized builds need several MiB for deep plans.
const STACK_BYTES: usize = 64 << 20;

/// Panics if a case of the file in `cases/` no longer gives its faulty result.
pub fn check_case_file(file: &str) {
    let changes = find_changed_cases(file).unwrap_or_else(|error| panic!("cannot run cases/{file}: {error:#}"));
    assert!(changes.is_empty(), "upstream behaviour changed in cases/{file}:\n\n{}\n", changes.join("\n\n"));
}

/// Returns one message for each case whose result differs from the recorded one.
fn find_changed_cases(file: &str) -> Result<Vec<String>> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let cases = parse_cases(&std::fs::read_to_string(package.join("cases").join(file))?)?;
    let shared_tables = tempfile::tempdir()?;
    create_runtime()?.block_on(write_tables(&package.join("cases/tables.sql"), shared_tables.path()))?;

    let mut changes = Vec::new();
    for case in cases {
        let tables = match &case.tables {
            Some(directory) => package.with_file_name("regressions").join(directory),
            None => shared_tables.path().to_owned(),
        };
        let result = run_case(&case, tables).with_context(|| format!("case `{}`", case.name))?;
        let DefectCase { name, workaround, actual, correct, .. } = &case;
        if matches_result(&result, actual) {
            continue;
        }
        changes.push(if matches_result(&result, correct) {
            format!(
                "`{name}` is fixed upstream. Remove its workaround in {workaround}, unless another case still needs it. \
                 Then delete the case; see docs/internals/upstream-workarounds.md."
            )
        } else {
            format!(
                "`{name}` gives neither the recorded nor the correct result. Check whether {workaround} still covers it, \
                 and update the case.\n  now:      {result}\n  recorded: {actual}\n  correct:  {correct}"
            )
        });
    }
    Ok(changes)
}

fn matches_result(result: &str, expected: &str) -> bool {
    match (result.strip_prefix("error:"), expected.strip_prefix("error:")) {
        (Some(message), Some(part)) => message.contains(part.trim()),
        _ => result == expected,
    }
}

fn create_runtime() -> Result<Runtime> {
    Ok(Builder::new_multi_thread().worker_threads(1).thread_stack_size(STACK_BYTES).enable_all().build()?)
}

/// Runs the COPY statements of `script`, which write one subdirectory of `directory` per table.
async fn write_tables(script: &Path, directory: &Path) -> Result<()> {
    let script = std::fs::read_to_string(script)?.replace("{dir}", &directory.to_string_lossy());
    let context = SessionContext::new();
    for statement in script.split_terminator(";\n") {
        context.sql(statement).await?.collect().await?;
    }
    Ok(())
}

/// Returns the result of a case in the notation of the case files. A query that fails or panics has a result too; `Err`
/// means that the case could not be set up.
fn run_case(case: &DefectCase, tables: PathBuf) -> Result<String> {
    // Dropping the runtime stops the case's cluster, so it must be dropped before the shuffle directory.
    let shuffle_directory = tempfile::tempdir()?;
    let runtime = create_runtime()?;
    runtime.block_on(async {
        let context = create_context(case, &tables, shuffle_directory.path()).await?;
        let query = tokio::spawn(execute_query(context, case.sql.clone(), case.engine));
        match tokio::time::timeout(QUERY_TIMEOUT, query).await {
            Ok(Ok(Ok(batches))) => format_rows(&batches, case.ordered),
            Ok(Ok(Err(error))) => Ok(format!("error: {error}")),
            Ok(Err(panic)) => Ok(format!("error: {panic}")),
            Err(timeout) => Ok(format!("error: {timeout}")),
        }
    })
}

/// Returns a session with the settings of a case and the tables in the subdirectories of `tables`.
async fn create_context(case: &DefectCase, tables: &Path, shuffle_directory: &Path) -> Result<SessionContext> {
    let context = match case.engine {
        QueryEngine::Ballista => {
            let mut state = start_cluster(shuffle_directory).await?;
            configure_session(state.config_mut(), case, 2)?;
            SessionContext::new_with_state(state)
        }
        QueryEngine::DataFusion | QueryEngine::ProtoRoundTrip => {
            // Some functions read their options when the session is created.
            let mut config = SessionConfig::new();
            configure_session(&mut config, case, 1)?;
            SessionContext::new_with_config(config)
        }
    };
    for entry in std::fs::read_dir(tables)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // Registering a table reads its footers, so those that the query cannot mention are skipped.
        if entry.file_type()?.is_dir() && case.sql.contains(&name) {
            let location = format!("{}/", entry.path().display());
            context.register_parquet(name, location, ParquetReadOptions::default()).await?;
        }
    }
    Ok(context)
}

/// Applies the settings of a case. `partitions` replaces the default number, which depends on the machine.
fn configure_session(config: &mut SessionConfig, case: &DefectCase, partitions: usize) -> Result<()> {
    let options = config.options_mut();
    options.execution.target_partitions = partitions;
    for (name, value) in &case.settings {
        options.set(name, value)?;
    }
    Ok(())
}

async fn execute_query(context: SessionContext, sql: String, engine: QueryEngine) -> datafusion::error::Result<Vec<RecordBatch>> {
    let mut plan = context.sql(&sql).await?.create_physical_plan().await?;
    if matches!(engine, QueryEngine::ProtoRoundTrip) {
        plan = physical_plan_from_bytes(&physical_plan_to_bytes(plan)?, &context.task_ctx())?;
    }
    collect(plan, context.task_ctx()).await
}

fn format_rows(batches: &[RecordBatch], ordered: bool) -> Result<String> {
    let options = FormatOptions::default().with_null("NULL");
    let mut rows = Vec::new();
    for batch in batches {
        let columns = batch.columns().iter().map(|column| ArrayFormatter::try_new(column.as_ref(), &options));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        for row in 0..batch.num_rows() {
            rows.push(columns.iter().map(|column| column.value(row).to_string()).collect::<Vec<_>>().join(", "));
        }
    }
    if !ordered {
        rows.sort();
    }
    Ok(if rows.is_empty() { "no rows".to_owned() } else { rows.join("; ") })
}
