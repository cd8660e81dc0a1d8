//! The per-shard state that an algorithm keeps between the steps of a stage, such as the bins and scores of trees.
//!
//! State stays in memory while the budget allows. The rest is spilled and read back in every step. Each step scans all
//! shards, so LRU eviction would always evict the shard that is needed next. Resident state is therefore only evicted
//! after it has missed a whole scan, which happens when its shard moves to another worker.
//!
//! State is a cache. If it cannot be written or read back, it is dropped and the algorithm recomputes it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use sheaf_cluster_runtime::memory::MemoryGrant;
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_learn_core::program::{DistributedProgram, ErasedShardState, ProgramStep};
use sheaf_learn_core::spill::StateSection;
use tracing::warn;

use crate::cache::state_file::StateFile;
use crate::cache::{PartKey, ShardCache};
use crate::metrics::WorkerMetrics;

/// A worker repeats each warning at most this often, however many shards and stages it applies to.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
static SPILL_WARNING: WarningTimer = WarningTimer(Mutex::new(None));
static DISK_WARNING: WarningTimer = WarningTimer(Mutex::new(None));

/// The time at which a warning was last logged.
struct WarningTimer(Mutex<Option<Instant>>);

impl WarningTimer {
    fn is_due(&self) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// The step that uses the state, and the worker's resources.
pub(crate) struct StateContext<'a> {
    pub(crate) program: &'a dyn DistributedProgram,
    pub(crate) step: &'a dyn ProgramStep,
    /// The cache keys of the feature columns, which state can replace in memory.
    pub(crate) column_keys: &'a [PartKey],
    pub(crate) cache: &'a ShardCache,
    pub(crate) metrics: &'a WorkerMetrics,
}

/// The state of all shards of one stage.
#[derive(Default)]
pub(crate) struct ShardStates {
    table: Mutex<StateTable>,
}

#[derive(Default)]
struct StateTable {
    /// An entry is removed while a thread uses it, so no lock is held during computation or I/O.
    entries: BTreeMap<u32, StateEntry>,
    /// The shards whose state takes memory, by the time of their last use.
    resident: BTreeMap<u64, u32>,
    /// Counts the uses of all shards.
    clock: u64,
}

/// The state of one shard, in memory, on disk, or both.
#[derive(Default)]
struct StateEntry {
    resident: Option<(ErasedShardState, MemoryGrant)>,
    /// Outdated while the state is resident, but kept so that a later spill need not write the constant sections again.
    file: Option<StateFile>,
    /// The value of [`StateTable::clock`] at the last use of the state.
    last_use: u64,
    /// The value of the clock at the use before that.
    previous_use: u64,
}

impl StateTable {
    fn take(&mut self, shard: u32) -> Option<StateEntry> {
        let entry = self.entries.remove(&shard)?;
        self.resident.remove(&entry.last_use);
        Some(entry)
    }

    /// Takes the least recently used resident entry, if its last use was before `time`.
    fn take_idle(&mut self, time: u64) -> Option<(u32, StateEntry)> {
        let (_, &shard) = self.resident.range(..time).next()?;
        Some((shard, self.take(shard)?))
    }

    /// Stores an entry. Returns the one that a canceled step stored for the same shard in the meantime, if any.
    fn put(&mut self, shard: u32, entry: StateEntry) -> Option<StateEntry> {
        let replaced = self.take(shard);
        if entry.resident.as_ref().is_some_and(|(_, grant)| grant.bytes() > 0) {
            self.resident.insert(entry.last_use, shard);
        }
        self.entries.insert(shard, entry);
        replaced
    }
}

impl ShardStates {
    /// Calls `update` with the state of a shard, and then keeps the state in memory or on disk.
    pub(crate) fn update<T>(
        &self,
        context: &StateContext<'_>,
        shard: u32,
        update: impl FnOnce(&mut ErasedShardState) -> Result<T, ExecutionError>,
    ) -> Result<T, ExecutionError> {
        let (entry, now) = {
            let mut table = self.table();
            table.clock += 1;
            (table.take(shard).unwrap_or_default(), table.clock)
        };
        let StateEntry { resident, mut file, last_use, previous_use } = entry;
        let (mut state, resident_grant, working_grant) = match resident {
            Some((state, grant)) => (state, Some(grant), None),
            None => {
                let working_grant = file.as_ref().map(|file| context.cache.budget().force_reserve(file.saved_bytes()));
                (context.restore(shard, &mut file), None, working_grant)
            }
        };
        let value = update(&mut state)?;
        drop(working_grant);

        let bytes = context.step.shard_state_bytes(&state) as u64;
        let held_bytes = resident_grant.as_ref().map_or(0, MemoryGrant::bytes);
        // Reuse the reservation if the size of the state is unchanged.
        let mut grant =
            resident_grant.filter(|grant| grant.bytes() == bytes).or_else(|| context.reserve(shard, &state, bytes, held_bytes));
        if grant.is_none() {
            let sections = context.step.save_shard_state(&state);
            // State that was last used before this shard's second-last use has missed a whole scan.
            while grant.is_none() && sections.is_some() && self.evict_idle(context, previous_use) {
                grant = context.reserve(shard, &state, bytes, held_bytes);
            }
            if grant.is_none() {
                file = context.spill(sections, file);
            }
        }
        let resident = grant.map(|grant| (state, grant));
        self.put(shard, StateEntry { resident, file, last_use: now, previous_use: last_use });
        Ok(value)
    }

    /// Returns the shards that have an entry.
    pub(crate) fn shards(&self) -> Vec<u32> {
        self.table().entries.keys().copied().collect()
    }

    /// Drops the state of a shard.
    pub(crate) fn remove(&self, shard: u32) {
        let removed = self.table().take(shard);
        // Files are deleted without the lock.
        drop(removed);
    }

    /// Drops the state of all shards.
    pub(crate) fn clear(&self) {
        let mut table = self.table();
        table.resident.clear();
        let removed = std::mem::take(&mut table.entries);
        drop(table);
        drop(removed);
    }

    /// Spills one resident state that was last used before `time`, and returns whether there was one.
    fn evict_idle(&self, context: &StateContext<'_>, time: u64) -> bool {
        let idle_entry = self.table().take_idle(time);
        let Some((shard, mut entry)) = idle_entry else { return false };
        if let Some((state, _grant)) = entry.resident.take() {
            entry.file = context.spill(context.step.save_shard_state(&state), entry.file.take());
        }
        self.put(shard, entry);
        true
    }

    fn put(&self, shard: u32, entry: StateEntry) {
        let replaced = self.table().put(shard, entry);
        drop(replaced);
    }

    fn table(&self) -> MutexGuard<'_, StateTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StateContext<'_> {
    /// Reserves memory for a state. If the state replaces the shard's columns, those are spilled to make room.
    fn reserve(&self, shard: u32, state: &ErasedShardState, bytes: u64, held_bytes: u64) -> Option<MemoryGrant> {
        let spare = self.cache.reserve_spare(bytes, held_bytes);
        if spare.is_some() || self.step.reads_columns(state) {
            return spare;
        }
        self.cache.displace(self.column_keys, shard, bytes).unwrap_or_else(|fault| {
            self.warn_about_disk(&fault.message);
            None
        })
    }

    /// Reads a state back. Returns an empty state, and deletes the file, if that fails.
    fn restore(&self, shard: u32, file: &mut Option<StateFile>) -> ErasedShardState {
        let Some(state_file) = file.take() else { return self.program.new_shard_state() };
        let reader = state_file.open().map_err(|e| e.to_string());
        match reader.and_then(|mut reader| self.step.load_shard_state(&mut reader).map_err(|e| e.to_string())) {
            Ok(state) => {
                self.metrics.record_state_read(state_file.saved_bytes());
                *file = Some(state_file);
                state
            }
            Err(error) => {
                self.warn_about_disk(&format_args!("read the state of shard {shard}: {error}"));
                self.metrics.record_state_discard();
                self.program.new_shard_state()
            }
        }
    }

    /// Writes a state to its file. Returns `None` if the algorithm does not spill its state or the write fails.
    fn spill(&self, sections: Option<Vec<StateSection<'_>>>, file: Option<StateFile>) -> Option<StateFile> {
        let directory = self.cache.state_directory();
        let save = |sections: Vec<StateSection<'_>>| file.map_or_else(|| directory.create(), Ok)?.save(&sections);
        match sections.map(save) {
            Some(Ok((file, written_bytes))) => {
                self.metrics.record_state_write(written_bytes);
                if SPILL_WARNING.is_due() {
                    warn!(
                        code = %DiagnosticCode::StateSpilled,
                        directory = %directory.path().display(),
                        "the job's per-shard state does not fit in memory and is spilled to disk, which is slower; \
                         raise --memory or add workers"
                    );
                }
                return Some(file);
            }
            Some(Err(error)) => self.warn_about_disk(&error),
            None => {}
        }
        self.metrics.record_state_discard();
        None
    }

    fn warn_about_disk(&self, error: &dyn Display) {
        if DISK_WARNING.is_due() {
            warn!(
                code = %DiagnosticCode::SpillFailed,
                directory = %self.cache.state_directory().path().display(),
                %error,
                "cannot use the spill directory for per-shard state, so it is recomputed, which is much slower; \
                 free disk space, choose another --spill directory or raise --memory"
            );
        }
    }
}

#[cfg(test)]
mod tests;
