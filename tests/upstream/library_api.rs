//! Reproductions of the upstream defects that SQL alone cannot show.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Result;
use ballista_core::serde::protobuf::OperatorMetricsSet;
use ballista_scheduler::state::execution_graph::create_task_info;
use ballista_scheduler::state::execution_stage::RunningStage;
use datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch};
use datafusion::arrow::datatypes::Schema;
use datafusion::common::extensions_options;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::config::ConfigExtension;
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::physical_plan::collect;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::joins::SortMergeJoinExec;
use datafusion::prelude::{SessionConfig, SessionContext};

/// A sort-merge join passes the left side's columns to its filter first, whatever order the filter declares. The filter
/// of a swapped join declares the right side's first, so `a < b` is evaluated as `b < a`.
#[tokio::test]
async fn sort_merge_join_ignores_filter_column_order() -> Result<()> {
    let config = SessionConfig::new().with_target_partitions(2).set_bool("datafusion.optimizer.prefer_hash_join", false);
    let context = SessionContext::new_with_config(config);
    let sql = "SELECT * FROM (VALUES (1, 10)) AS l (j, a) JOIN (VALUES (1, 20)) AS r (k, b) ON j = k AND a < b";
    assert_eq!(count_rows(&context.sql(sql).await?.collect().await?), 1);

    let plan = context.sql(sql).await?.create_physical_plan().await?;
    let swapped = plan.transform_up(|node| match node.downcast_ref::<SortMergeJoinExec>() {
        Some(join) => join.swap_inputs().map(Transformed::yes),
        None => Ok(Transformed::no(node)),
    })?;
    assert!(swapped.transformed, "the plan has no sort-merge join");
    assert_eq!(
        count_rows(&collect(swapped.data, context.task_ctx()).await?),
        0,
        "fixed upstream: remove the reordering of filter columns for sort-merge joins in crates/sql-distributed/src/planning/joins.rs"
    );
    Ok(())
}

/// The build side of a hash join must fit in memory.
#[tokio::test]
async fn hash_join_cannot_spill() -> Result<()> {
    let runtime = RuntimeEnvBuilder::new().with_memory_limit(1 << 20, 1.0).build_arc()?;
    let context = SessionContext::new_with_config_rt(SessionConfig::new().with_target_partitions(1), runtime);
    let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..200_000));
    context.register_batch("numbers", RecordBatch::try_from_iter([("n", numbers)])?)?;
    let result = context.sql("SELECT count(*) FROM numbers AS a JOIN numbers AS b ON a.n = b.n").await?.collect().await;
    assert!(
        result.is_err_and(|error| error.to_string().contains("HashJoinInput")),
        "hash joins may spill now: reconsider the fallback to sort-merge joins in crates/sql-distributed/src/planning/joins.rs"
    );
    Ok(())
}

fn count_rows(batches: &[RecordBatch]) -> usize {
    batches.iter().map(RecordBatch::num_rows).sum()
}

extensions_options! {
    /// A configuration extension that DataFusion's macro generates.
    struct GeneratedOptions {
        /// An arbitrary option.
        pub answer: usize, default = 42
    }
}

impl ConfigExtension for GeneratedOptions {
    const PREFIX: &'static str = "generated";
}

/// Ballista sends a session's options to executors as the keys that `entries` lists. A key without its prefix cannot be
/// set.
#[test]
fn extension_options_lose_their_prefix() {
    let config = SessionConfig::new().with_option_extension(GeneratedOptions::default());
    let keys: Vec<String> =
        config.options().entries().into_iter().map(|entry| entry.key).filter(|key| key.ends_with("answer")).collect();
    assert_eq!(
        keys,
        ["answer"],
        "fixed upstream: generate the query settings in crates/sql-core/src/settings.rs with `extensions_options!`"
    );
}

/// The tasks of a UNION run different branches, so they report metrics for different numbers of operators. The
/// scheduler rejects the later report, and with it the completion of that task.
#[test]
fn scheduler_rejects_tasks_with_different_operator_counts() -> Result<()> {
    let plan = Arc::new(EmptyExec::new(Arc::new(Schema::empty())));
    let mut stage = RunningStage::new(1, 0, plan, 2, Vec::new(), HashMap::new(), Arc::new(SessionConfig::new()));
    for task in 0..2 {
        let mut info = create_task_info("executor".to_owned(), task);
        info.global_input_partition_ids = vec![task];
        stage.task_infos.push(info);
    }
    stage.update_task_metrics(0, vec![OperatorMetricsSet::default(); 2])?;
    let second = stage.update_task_metrics(1, vec![OperatorMetricsSet::default(); 3]);
    assert!(
        second.is_err_and(|error| error.to_string().contains("task metrics array size")),
        "fixed upstream: let `collect_plan_metrics` in crates/sql-distributed/src/executor/task_runner.rs return the metrics of the plan"
    );
    Ok(())
}
