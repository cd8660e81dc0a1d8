//! Sessions of the query engine: one builder for the scheduler, the executors and whoever plans, so that all three
//! know the same functions, stores and settings.

use std::sync::Arc;

use ballista_core::extension::{SessionConfigExt, SessionConfigHelperExt};
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::prelude::SessionConfig;
use sheaf_dataflow::physical::QuerySettings;
use sheaf_dataflow::session::{UNCHECKED_NULLS, create_session};
use sheaf_dataflow::stores::Stores;
use sheaf_dataflow::{optimizer, types};

use super::codec::Codec;
use super::settled::Settled;
use super::task_memory::{MemoryMode, task_bytes};
use super::{Member, blocks, joins};
use crate::tuning::Tuning;

/// Largest message between scheduler, executors and whoever reads results, bytes.
pub(super) const MAX_MESSAGE_BYTES: usize = 128 << 20;
/// Largest side of a join that every task gets whole, bytes.
const BROADCAST_BYTES: usize = 10 << 20;

/// Rows to be exchanged that a task holds before it writes them, bytes: at most, and 2 MiB for each partition.
const EXCHANGE_BYTES: usize = 32 << 20;
/// Memory of a task from which it may build hash tables and exchange large batches, bytes: below it every row that is held
/// beside what is counted matters.
const AMPLE_BYTES: usize = 256 << 20;

/// How exchanged rows are packed.
const CODEC: &str = "ballista.shuffle.compression.codec";
/// Size of a query's files from which on its copies are packed, bytes.
const PACKED_BYTES: u64 = 16 << 20;

impl Tuning {
    /// Returns the settings with which a query is planned first. `partitions` overrides the automatic number.
    pub(super) fn new(members: &[Member], mode: MemoryMode, partitions: Option<usize>, copies: Option<String>) -> Self {
        let partitions = partitions.unwrap_or_else(|| blocks::initial_partitions(members, mode));
        Self { partitions, task_bytes: task_bytes(members), mode, copies }
    }
}

/// Settings as every part of the engine has them before those of a query.
pub(super) fn base() -> SessionConfig {
    let mut config = SessionConfig::new_with_ballista()
        .with_information_schema(false)
        .with_option_extension(QuerySettings::default())
        .with_ballista_physical_extension_codec(Arc::new(Codec::default()))
        // Off: in 55.0.0 it gives rows of a UNION ALL twice, and its rule that merges small partitions panics on some plans,
        // and the scheduler with it.
        .with_ballista_adaptive_query_planner(false)
        .with_ballista_coalesce_enabled(false)
        .with_ballista_grpc_client_max_message_size(MAX_MESSAGE_BYTES);
    let options = config.options_mut();
    options.execution.time_zone = Some(types::UTC.to_owned());
    // On by default, and wrong here: a task would take files of its siblings.
    options.execution.enable_file_stream_work_stealing = false;
    options.sql_parser.enable_ident_normalization = false;
    options.execution.skip_physical_aggregate_schema_check = UNCHECKED_NULLS;
    config
        .set_usize("ballista.client.io_retries_times", 2)
        .set_usize("ballista.client.io_retry_wait_time_ms", 200)
        // One task for one partition: placement was uneven otherwise.
        .set_usize("ballista.scheduler.max_partitions_per_task", 1)
}

/// Settings of one query.
pub(super) fn of(tuning: &Tuning) -> SessionConfig {
    let hash_joins = tuning.mode == MemoryMode::HashJoins && tuning.task_bytes >= AMPLE_BYTES;
    let broadcast = BROADCAST_BYTES.min(tuning.task_bytes / 16);
    let run_bytes = EXCHANGE_BYTES.min(tuning.partitions.saturating_mul(2 << 20));
    let mut config = base()
        .with_target_partitions(tuning.partitions)
        // What is exchanged is counted beside the memory of the task. Runs of this size are put in order in the caches of a
        // core, and copied behind each other by the system.
        .set_usize("ballista.shuffle.sort_based.memory_limit_per_task_bytes", run_bytes.min(tuning.task_bytes / 4))
        .set_usize("ballista.shuffle.sort_based.batch_size", exchange_rows(tuning.task_bytes))
        .ballista_restricted_configuration()
        .with_batch_size(batch_rows(tuning.task_bytes))
        .set_bool("datafusion.optimizer.prefer_hash_join", hash_joins)
        // Packing costs more than a machine's own disk and a fast network do.
        .set_str(CODEC, "none")
        .with_ballista_broadcast_join_threshold_bytes(broadcast)
        .set_usize("datafusion.optimizer.hash_join_single_partition_threshold", broadcast);
    config.options_mut().execution.sort_spill_reservation_bytes = (tuning.task_bytes / 32).clamp(256 << 10, 10 << 20);
    // Whole numbers are looked up by their place rather than their hash, at 4 bytes a place: keys that were dense in their table are less
    // so once they are filtered and exchanged.
    config.options_mut().execution.perfect_hash_join_min_key_density = 0.04;
    config.options_mut().execution.perfect_hash_join_small_build_threshold = (tuning.task_bytes / 1024).min(1 << 20);
    if let Some(settings) = config.options_mut().extensions.get_mut::<QuerySettings>() {
        settings.copies = tuning.copies.clone().unwrap_or_default();
        settings.build_bytes = if hash_joins { tuning.task_bytes / 4 } else { 0 };
        // Blocks vary around their planned size.
        settings.block_bytes = 2 * blocks::block_bytes(tuning.task_bytes);
        settings.exclusive = tuning.mode == MemoryMode::Exclusive;
    }
    config
}

/// The same where exchanged rows are copied to a store: they are packed unless the query reads few `bytes`.
pub(super) fn packed(tuning: &Tuning, bytes: u64) -> SessionConfig {
    of(tuning).set_str(CODEC, if bytes >= PACKED_BYTES { "lz4" } else { "none" })
}

/// Rows of a batch that is exchanged: fewer batches cost less.
fn exchange_rows(task_bytes: usize) -> usize {
    let batches = if task_bytes >= AMPLE_BYTES { 4 } else { 1 };
    batches * batch_rows(task_bytes)
}

/// Rows of a batch: several are held at a time, by each of several nodes, and rows may be wide.
fn batch_rows(task_bytes: usize) -> usize {
    match task_bytes >> 20 {
        0..64 => 1024,
        64..256 => 4096,
        _ => 8192,
    }
}

/// A session over `stores` whose clock stands at `now_ns`: the one that all SQL is planned with, made distributable.
pub(super) fn state(stores: &Stores, config: SessionConfig, now_ns: i64) -> SessionState {
    SessionStateBuilder::new_from_existing(create_session(stores, now_ns).state())
        .with_config(config)
        .with_optimizer_rules(optimizer::exact(ballista_core::optimizer::ballista_default_optimizer_rules()))
        .with_physical_optimizer_rules(vec![Arc::new(Settled(joins::distributed_rules()))])
        .build()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn settings_of_ours_reach_a_task() {
        let tuning =
            Tuning { partitions: 3, task_bytes: 1 << 20, mode: MemoryMode::Exclusive, copies: Some("/store/copies".to_owned()) };
        let task = base().update_from_key_value_pair(&of(&tuning).to_key_value_pairs());
        assert_eq!(task.options().extensions.get::<QuerySettings>().unwrap().copies, "/store/copies");
        assert!(task.options().extensions.get::<QuerySettings>().unwrap().exclusive);
        assert_eq!(task.target_partitions(), 3);
        assert_eq!(task.batch_size(), 1024);
        assert!(!task.options().execution.enable_file_stream_work_stealing);
    }

    /// Under another name in the scheduler's list the rule that splits sums would come back unseen.
    #[test]
    fn sums_stay_exact_beside_distinct_ones() {
        let rules = optimizer::exact(ballista_core::optimizer::ballista_default_optimizer_rules());
        assert_eq!(rules.iter().filter(|rule| format!("{rule:?}").starts_with("ExactBesideDistinct")).count(), 1);
    }
}
