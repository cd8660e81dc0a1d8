//! DataFusion and Ballista session configuration.
//!
//! Planners, the scheduler and executors all build their sessions here, so they agree on functions, stores and
//! settings.

use std::sync::Arc;

use ballista_core::extension::{SessionConfigExt, SessionConfigHelperExt};
use ballista_core::optimizer::NotInSubqueryRewrite;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::optimizer::{Optimizer, OptimizerRule};
use datafusion::prelude::SessionConfig;
use sheaf_cluster_scheduler::ShareClaim;
use sheaf_data_formats::types;
use sheaf_sql_core::settings::QuerySettings;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::optimizer;
use sheaf_sql_planner::session::{PUSH_DOWN_FIELD_ACCESSES, SKIP_AGGREGATE_SCHEMA_CHECK};

use super::QueryWorker;
use super::codec::SheafPhysicalCodec;
use super::task_memory::{MemoryMode, task_bytes};
use crate::message_limit::MAX_MESSAGE_BYTES;
use crate::planning::joins;
use crate::shuffle::partition_count;
use crate::tuning::QueryTuning;
use crate::workarounds::stage_replanning::GuardStageReplanning;

/// The size in bytes below which a build side is broadcast, however small the other side is.
const BROADCAST_BYTES: usize = 10 << 20;

/// Minimum task memory in bytes for large hash tables. Below it, rows that the memory pool does not track are
/// significant.
const LARGE_TASK_BYTES: usize = 256 << 20;

/// The Ballista setting for the most partitions that one task may have.
pub(super) const TASK_PARTITIONS_KEY: &str = "ballista.scheduler.max_partitions_per_task";
/// The Ballista setting that selects the compression codec of shuffle data.
const SHUFFLE_CODEC_KEY: &str = "ballista.shuffle.compression.codec";
/// Minimum size in bytes of a job's input files for its shuffle data to be compressed.
const MIN_COMPRESSED_INPUT_BYTES: u64 = 16 << 20;

impl QueryTuning {
    /// Returns the initial settings for planning a query. `partitions` overrides the automatic partition count.
    pub(super) fn new(workers: &[QueryWorker], mode: MemoryMode, partitions: Option<usize>, replica_dir: Option<String>) -> Self {
        let partitions = partitions.unwrap_or_else(|| partition_count::initial_partitions(workers, mode));
        Self { partitions, task_bytes: task_bytes(workers), mode, replica_dir }
    }

    /// Returns the part of a task's memory that a hash table may take, or 0 if estimates are no longer trusted.
    pub(super) fn build_bytes(&self) -> usize {
        let divisor = if self.task_bytes >= LARGE_TASK_BYTES { 4 } else { 8 };
        if self.mode == MemoryMode::HashJoins { self.task_bytes / divisor } else { 0 }
    }
}

/// Returns the base configuration that planners, the scheduler and executors share, without per-query settings.
pub(super) fn base_config() -> SessionConfig {
    let mut config = SessionConfig::new_with_ballista()
        .with_information_schema(false)
        .with_option_extension(QuerySettings::default())
        .with_ballista_physical_extension_codec(Arc::new(SheafPhysicalCodec::default()))
        // Sheaf plans and adapts its stages itself, in the `stages` module.
        .with_ballista_adaptive_query_planner(false)
        .with_ballista_coalesce_enabled(false)
        .with_ballista_grpc_client_max_message_size(MAX_MESSAGE_BYTES);
    let options = config.options_mut();
    options.execution.time_zone = types::UTC.parse().ok();
    // Work stealing is on by default, but here it would make a task read files that belong to other tasks.
    options.execution.enable_file_stream_work_stealing = false;
    // With this, a nested loop join that spills would wait for partitions that run in other tasks.
    options.execution.enable_nlj_coordinated_fallback = false;
    // An interleaved union needs equally partitioned branches. If Ballista swaps a join in one, the query never ends.
    options.optimizer.prefer_existing_union = true;
    options.sql_parser.enable_ident_normalization = false;
    options.execution.skip_physical_aggregate_schema_check = SKIP_AGGREGATE_SCHEMA_CHECK;
    options.optimizer.enable_leaf_expression_pushdown = PUSH_DOWN_FIELD_ACCESSES;
    config.set_usize(TASK_PARTITIONS_KEY, 1)
}

/// Returns Sheaf's settings of a query.
pub(super) fn query_settings(config: &SessionConfig) -> QuerySettings {
    config.options().extensions.get::<QuerySettings>().cloned().unwrap_or_default()
}

/// Returns the claim of a query to a share of the workers.
pub(super) fn read_claim(settings: &QuerySettings) -> ShareClaim {
    ShareClaim { namespace: settings.namespace.clone(), weight: settings.weight.max(1), priority: settings.priority }
}

/// Turns off the compression of shuffle data, which costs more than it saves on a local disk and a fast network.
pub(super) fn without_compression(config: SessionConfig) -> SessionConfig {
    config.set_str(SHUFFLE_CODEC_KEY, "none")
}

/// Returns the session configuration for one query.
pub(super) fn query_config(tuning: &QueryTuning) -> SessionConfig {
    let use_hash_joins = tuning.mode != MemoryMode::Exclusive;
    let broadcast_bytes = BROADCAST_BYTES.min(tuning.task_bytes / 16);
    let mut config = without_compression(base_config())
        .with_target_partitions(tuning.partitions)
        .ballista_restricted_configuration()
        .with_batch_size(batch_rows(tuning.task_bytes))
        .set_bool("datafusion.optimizer.prefer_hash_join", use_hash_joins)
        .set_usize("datafusion.optimizer.hash_join_single_partition_threshold", broadcast_bytes);
    // Reserve 1/32 of the task's memory for merging spilled sorts, between 256 KiB and 10 MiB.
    config.options_mut().execution.sort_spill_reservation_bytes = (tuning.task_bytes / 32).clamp(256 << 10, 10 << 20);
    // A perfect hash join indexes integer keys directly, at 4 bytes per slot. Allow a low density, because keys that
    // were dense in their table become sparser after filtering and shuffling.
    config.options_mut().execution.perfect_hash_join_min_key_density = 0.04;
    config.options_mut().execution.perfect_hash_join_small_build_threshold = (tuning.task_bytes / 1024).min(1 << 20);
    if let Some(settings) = config.options_mut().extensions.get_mut::<QuerySettings>() {
        settings.replica_dir = tuning.replica_dir.clone().unwrap_or_default();
        settings.build_bytes = tuning.build_bytes();
        // A shuffle block (one task's output for one partition) varies around its planned size, so allow twice that.
        settings.block_bytes = 2 * partition_count::block_bytes(tuning.task_bytes);
        settings.exclusive = tuning.mode == MemoryMode::Exclusive;
    }
    config
}

/// Like [`query_config`], for a job's query: enables the packing of columns and LZ4, unless `input_bytes` is small.
pub(super) fn job_query_config(tuning: &QueryTuning, input_bytes: u64) -> SessionConfig {
    query_config(tuning).set_str(SHUFFLE_CODEC_KEY, if input_bytes >= MIN_COMPRESSED_INPUT_BYTES { "lz4" } else { "none" })
}

/// Limits the batches of all operators and shuffles to `rows` rows.
pub(super) fn limit_batch_rows(config: SessionConfig, rows: usize) -> SessionConfig {
    let rows = rows.min(config.batch_size());
    config.with_batch_size(rows)
}

/// Returns the batch size in rows. It shrinks with the task's memory, because each operator may hold several batches of
/// wide rows.
fn batch_rows(task_bytes: usize) -> usize {
    // Match on the task's memory in MiB.
    match task_bytes >> 20 {
        0..64 => 1024,
        64..256 => 4096,
        _ => 8192,
    }
}

/// Returns Sheaf's standard SQL session over `stores`, with the optimizer rules for distributed execution and the
/// current time fixed at `now_ns`.
pub(super) fn session_state(execution: &ExecutionContext, config: SessionConfig, now_ns: i64) -> SessionState {
    // The builder copies the functions unless the session has been dropped.
    let state = execution.create_session(now_ns).state();
    SessionStateBuilder::new_from_existing(state)
        .with_config(config.with_extension(Arc::new(execution.user_code.clone())))
        .with_optimizer_rules(logical_rules())
        .with_physical_optimizer_rules(vec![Arc::new(GuardStageReplanning(joins::distributed_rules()))])
        .build()
}

/// Returns the logical optimizer rules of a single process, after Ballista's rewrite of `NOT IN`.
///
/// Ballista's pushdown of semi-joins is left out. It ignores the sizes of tables, by which Sheaf's own rules move them.
fn logical_rules() -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    let mut rules = Optimizer::new().rules;
    rules.insert(0, Arc::new(NotInSubqueryRewrite::new()));
    optimizer::guard_rules(rules)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn custom_settings_reach_a_task() {
        let tuning = QueryTuning {
            partitions: 3,
            task_bytes: 1 << 20,
            mode: MemoryMode::Exclusive,
            replica_dir: Some("/store/copies".to_owned()),
        };
        let task = base_config().update_from_key_value_pair(&query_config(&tuning).to_key_value_pairs());
        assert_eq!(task.options().extensions.get::<QuerySettings>().unwrap().replica_dir, "/store/copies");
        assert!(task.options().extensions.get::<QuerySettings>().unwrap().exclusive);
        assert_eq!(task.target_partitions(), 3);
        assert_eq!(task.batch_size(), 1024);
        assert!(!task.options().execution.enable_file_stream_work_stealing);
        assert!(!task.options().execution.enable_nlj_coordinated_fallback);
        assert_eq!(task.options().execution.time_zone.as_ref().map(|zone| zone.as_str()), Some(types::UTC));
    }

    /// If DataFusion renamed the rule that splits sums, Sheaf would silently stop replacing it.
    #[test]
    fn the_rule_that_keeps_sums_exact_with_distinct_aggregates_is_installed() {
        let rules = logical_rules();
        assert_eq!(rules.iter().filter(|rule| format!("{rule:?}").starts_with("GuardedSingleDistinctToGroupBy")).count(), 1);
    }
}
