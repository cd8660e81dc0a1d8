//! Rolling replacement of outdated workers, like that of a Deployment's pods with `maxUnavailable: 25%`.
//!
//! An outdated worker keeps working until its turn only if it is *compatible*: it has the same version, locations,
//! credentials and Python setup as a new one. Any other could fail a job or change its result, so it leaves at once.

use std::collections::BTreeMap;

use super::launch::LaunchState;
use super::{AutoscalerStateMachine, LaunchRevision, ObservedWorker};

/// The number of batches in which the workers are replaced.
const BATCHES: usize = 4;

const END_REASON: &str = "its settings or its version were outdated";

impl LaunchRevision {
    pub(super) fn is_current(&self, id: &str) -> bool {
        id.strip_prefix(&self.compatibility).is_some_and(|rest| rest.starts_with(&self.settings))
    }
}

impl AutoscalerStateMachine {
    /// Returns whether a launch has other settings or another version than the launches of this leader.
    pub fn is_outdated(&self, id: &str) -> bool {
        !self.revision.is_current(id)
    }

    /// Returns whether the worker of a launch may get work.
    pub fn is_compatible(&self, id: &str) -> bool {
        id.starts_with(&self.revision.compatibility)
    }

    /// Returns the number of outdated workers that still get work.
    pub fn count_awaiting_replacement(&self) -> usize {
        let running = self.launches().filter(|(_, record)| record.state == LaunchState::Running);
        running.filter(|(id, _)| self.is_outdated(id) && self.is_compatible(id)).count()
    }

    /// Stops the outdated launches that are incompatible, or have not joined yet.
    pub(super) fn retire_unusable(&mut self, workers: &BTreeMap<&str, &ObservedWorker>) {
        for (id, launch) in &mut self.launches {
            let is_usable = id.starts_with(&self.revision.compatibility) && launch.record.state == LaunchState::Running;
            if !is_usable && !self.revision.is_current(id) {
                launch.retire(workers.contains_key(id.as_str()), END_REASON);
            }
        }
    }

    /// Drains the outdated workers that the cluster can spare. Returns the number of launches that it needs during the
    /// replacement, or `None` if there is none.
    pub(super) fn replace_batch(&mut self, retained: usize, workers: &BTreeMap<&str, &ObservedWorker>) -> Option<usize> {
        let outdated = self.count_awaiting_replacement();
        if outdated == 0 {
            return None;
        }
        // Machines without records are known only after a listing.
        self.size_before_replacement = self.size_before_replacement.max(outdated);
        // Without a listing, nothing could be launched in their place.
        if self.last_listing != Some(Ok(())) {
            return Some(retained);
        }

        // The only worker waits for its successor, unless that needs its place.
        let size = self.size_before_replacement.min(retained);
        let awaits_successor = size == 1 && self.policy.max > 1 && self.problem().is_none();
        let min_available = if awaits_successor { 1 } else { size - size.div_ceil(BATCHES) };

        let mut available = 0_usize;
        let mut candidates = Vec::new();
        for (id, launch) in &mut self.launches {
            let Some(worker) = workers.get(id.as_str()).filter(|_| launch.record.state == LaunchState::Running) else { continue };
            available += 1;
            if !self.revision.is_current(id) && !worker.is_pinned {
                candidates.push(((worker.is_busy, worker.cache_bytes), launch));
            }
        }
        candidates.sort_by_key(|(load, _)| *load);
        for (_, launch) in candidates.into_iter().take(available.saturating_sub(min_available)) {
            launch.retire(/* is_connected */ true, END_REASON);
        }
        let needs_successor = awaits_successor && self.count_awaiting_replacement() > 0;
        Some(if needs_successor { retained.max(2) } else { retained })
    }
}
