//! Allocation of a worker's task slots to queries.
//!
//! A running task cannot be taken back. A namespace that is below its share therefore starts its tasks in *spare slots*,
//! beside those that fill the worker, and [time sharing](super::TimeSharing) divides the threads among them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::ShareClaim;
use crate::id::Millis;

/// The time after which a task no longer keeps another query of its namespace waiting.
pub const LONG_TASK_TIME: Millis = Millis(10_000);

/// The spare slots beyond those for full shares, which are rounded up for each namespace.
const ROUNDING_SLOTS: u32 = 8;

/// Returns the number of spare slots of a worker with this many regular ones.
pub fn count_spare_slots(slots: u32) -> u32 {
    slots + ROUNDING_SLOTS
}

/// The state of one query on one worker.
#[derive(Debug, Clone)]
pub struct SlotRequest {
    /// Its claim.
    pub claim: ShareClaim,
    /// The number of slots that its tasks occupy.
    pub running: u32,
    /// Whether one of those tasks has run for less than [`LONG_TASK_TIME`].
    pub has_short_task: bool,
    /// Whether it may have more tasks for the worker.
    pub wants_more: bool,
}

/// The slots of one namespace on the worker.
#[derive(Default)]
struct NamespaceSlots {
    weight: u64,
    held: u64,
    has_short_task: bool,
}

/// Returns the number of additional slots for each request. Ties go to the earlier one.
///
/// The worker has `slots` regular slots. `unused` counts the regular and the spare slots that no task occupies.
pub fn allocate_slots(slots: u32, unused: u32, requests: &[SlotRequest]) -> Vec<u32> {
    let mut namespaces: BTreeMap<&str, NamespaceSlots> = BTreeMap::new();
    for request in requests.iter().filter(|request| request.wants_more || request.running > 0) {
        let namespace = namespaces.entry(&request.claim.namespace).or_default();
        namespace.weight = request.claim.weight.max(1).into();
        namespace.held += u64::from(request.running);
        namespace.has_short_task |= request.has_short_task;
    }
    let total_weight: u64 = namespaces.values().map(|namespace| namespace.weight).sum();
    let regular = unused.saturating_sub(count_spare_slots(slots));

    let mut granted = vec![0; requests.len()];
    for taken in 0..unused {
        let rank = |(index, request): (usize, &SlotRequest)| {
            let namespace = namespaces.get(request.claim.namespace.as_str()).filter(|_| request.wants_more)?;
            let held = request.running + granted[index];
            let share = (u64::from(slots) * namespace.weight).div_ceil(total_weight);
            let is_below_share = namespaces.len() > 1 && namespace.held < share;
            let is_blocked_by_long_tasks = held == 0 && !namespace.has_short_task;
            // Slots per unit of weight, in fixed point.
            let usage = (namespace.held << 32) / namespace.weight;
            let may_start = taken < regular || is_below_share || is_blocked_by_long_tasks;
            may_start.then_some((usage, Reverse(request.claim.priority), held, index))
        };
        let Some((.., index)) = requests.iter().enumerate().filter_map(rank).min() else { break };
        granted[index] += 1;
        if let Some(namespace) = namespaces.get_mut(requests[index].claim.namespace.as_str()) {
            namespace.held += 1;
            namespace.has_short_task = true;
        }
    }
    granted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(namespace: &str, weight: u32, running: u32) -> SlotRequest {
        let claim = ShareClaim { namespace: namespace.to_owned(), weight, priority: 0 };
        SlotRequest { claim, running, has_short_task: running > 0, wants_more: true }
    }

    fn allocate(slots: u32, requests: &[SlotRequest]) -> Vec<u32> {
        let running: u32 = requests.iter().map(|request| request.running).sum();
        allocate_slots(slots, slots + count_spare_slots(slots) - running, requests)
    }

    #[test]
    fn one_namespace_gets_all_regular_slots_and_no_spare_one() {
        assert_eq!(allocate(8, &[request("a", 1, 0)]), [8]);
        assert_eq!(allocate(8, &[request("a", 1, 6), request("a", 1, 0)]), [0, 2]);
        assert_eq!(allocate(8, &[request("a", 1, 8), request("a", 1, 0)]), [0, 0]);
    }

    #[test]
    fn slots_are_divided_by_weight_and_then_by_priority() {
        assert_eq!(allocate(8, &[request("a", 3, 0), request("b", 1, 0)]), [6, 2]);
        let mut urgent = request("a", 1, 0);
        urgent.claim.priority = 1;
        assert_eq!(allocate(8, &[request("a", 1, 0), urgent, request("b", 1, 0)]), [0, 4, 4]);
    }

    #[test]
    fn the_share_of_an_idle_namespace_goes_to_the_others() {
        assert_eq!(allocate(8, &[request("a", 1, 0), SlotRequest { wants_more: false, ..request("b", 9, 1) }]), [7, 0]);
    }

    #[test]
    fn a_namespace_gets_its_share_of_a_full_worker_in_spare_slots() {
        assert_eq!(allocate(8, &[request("a", 1, 8), request("b", 1, 0)]), [0, 4]);
        assert_eq!(allocate(1, &[request("a", 9, 1), request("b", 1, 0), request("c", 1, 0)]), [0, 1, 1]);
    }

    #[test]
    fn long_tasks_let_one_more_query_of_their_namespace_start() {
        let long = SlotRequest { has_short_task: false, ..request("a", 1, 2) };
        assert_eq!(allocate(2, &[long.clone(), request("a", 1, 0), request("a", 1, 0)]), [0, 1, 0]);
        assert_eq!(allocate_slots(2, 0, &[long, request("a", 1, 0)]), [0, 0]);
    }
}
