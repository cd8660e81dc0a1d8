//! Time sharing of a worker's threads, by virtual time as in weighted fair queuing.
//!
//! Every claim has threads of its own, among which the operating system divides the cores. An *account* sums the time that
//! a namespace has had, divided by its weight. Work pauses only while another account is behind and can use the threads,
//! so no core is left idle for the sake of fairness.

use std::collections::BTreeMap;

use super::ShareClaim;
use crate::id::Millis;

/// The time of the whole worker, in milliseconds, that an account must be owed before others pause for it.
const TOLERANCE_MS: f64 = 50.0;
/// The most that an account can be owed. A namespace that was idle therefore stops the others for at most this long.
const MAX_CREDIT_MS: f64 = 1_000.0;
/// The weight of a namespace's highest priority, against 1 for each lower one, which therefore never starves.
const TOP_PRIORITY_WEIGHT: u32 = 9;
/// The part of a claim's demand that its latest load determines. It bridges the gaps between tasks and steps.
const DEMAND_SMOOTHING: f64 = 0.25;

/// The pause after which a computation takes a turn, if its claim may run any thread. Others could otherwise keep those.
pub const MAX_TURN_WAIT: Millis = Millis(250);

/// The threads of one claim at one moment.
#[derive(Debug, Clone)]
pub struct ThreadLoad {
    /// The claim.
    pub claim: ShareClaim,
    /// The number of threads that are computing.
    pub running: u32,
    /// The number of computations that have paused.
    pub paused: u32,
}

/// The time that each key has had, in milliseconds of the whole worker per unit of weight.
#[derive(Debug, Clone, Default)]
struct TimeAccounts<K>(BTreeMap<K, f64>);

impl<K: Ord + Clone> TimeAccounts<K> {
    /// Charges each key of `usage`, given with its weight, for its milliseconds, and limits its credit.
    fn charge(&mut self, usage: &[(K, u32, f64)]) {
        let highest = |accounts: &Self| usage.iter().filter_map(|(key, ..)| accounts.0.get(key)).copied().fold(0.0, f64::max);
        let floor = |highest: f64, weight: u32| highest - MAX_CREDIT_MS / f64::from(weight);

        // New accounts start level with each other, and with credit against the older ones.
        let start = floor(highest(self), usage.iter().map(|(_, weight, _)| *weight).max().unwrap_or(1));
        for (key, weight, time) in usage {
            *self.0.entry(key.clone()).or_insert(start) += time / f64::from(*weight);
        }
        let after = highest(self);
        for (key, weight, _) in usage {
            self.0.entry(key.clone()).and_modify(|account| *account = account.max(floor(after, *weight)));
        }
        // An account outlives its work while that matters, so that short queries cannot renew their credit.
        self.0.retain(|_, account| *account >= floor(after, 1));
    }

    /// Returns whether `creditor` is owed time by `debtor`.
    fn is_owed(&self, creditor: &K, weight: u32, debtor: &K) -> bool {
        let accounts = self.0.get(creditor).zip(self.0.get(debtor));
        accounts.is_some_and(|(creditor, debtor)| (debtor - creditor) * f64::from(weight) > TOLERANCE_MS)
    }
}

/// The accounts of one worker.
#[derive(Debug, Clone)]
pub struct TimeSharing {
    threads: u32,
    namespaces: TimeAccounts<String>,
    /// The accounts of each namespace's priorities.
    priorities: BTreeMap<String, TimeAccounts<i32>>,
    /// The number of threads that each claim has recently wanted.
    demands: BTreeMap<ShareClaim, f64>,
}

impl TimeSharing {
    /// Creates empty accounts for a worker with this many threads.
    pub fn new(threads: u32) -> Self {
        Self {
            threads: threads.max(1),
            namespaces: TimeAccounts::default(),
            priorities: BTreeMap::new(),
            demands: BTreeMap::new(),
        }
    }

    /// Charges each claim as if it had its load for the time `elapsed`. Returns the number of threads that each may run
    /// from now on, or `None` if it need not pause.
    pub fn advance(&mut self, elapsed: Millis, loads: &[ThreadLoad]) -> Vec<Option<u32>> {
        let threads = f64::from(self.threads);
        let smooth_demand = |load: &ThreadLoad| {
            let latest = f64::from((load.running + load.paused).min(self.threads));
            let earlier = self.demands.get(&load.claim).copied().unwrap_or(latest);
            (load.claim.clone(), earlier + (latest - earlier) * DEMAND_SMOOTHING)
        };
        self.demands = loads.iter().map(smooth_demand).collect();

        // If more threads run than the worker has, each gets only a part of a core.
        let running: u32 = loads.iter().map(|load| load.running).sum();
        let time_of = |load: &ThreadLoad| elapsed.0 as f64 * f64::from(load.running) / threads.max(running.into());
        let weight_of = |load: &ThreadLoad| load.claim.weight.max(1);
        let rank_weight_of = |load: &ThreadLoad| {
            let mut siblings = loads.iter().filter(|other| other.claim.namespace == load.claim.namespace);
            if siblings.any(|other| other.claim.priority > load.claim.priority) { 1 } else { TOP_PRIORITY_WEIGHT }
        };
        let by_namespace: Vec<_> =
            loads.iter().map(|load| (load.claim.namespace.clone(), weight_of(load), time_of(load))).collect();
        self.namespaces.charge(&by_namespace);

        let mut by_priority: BTreeMap<&String, Vec<(i32, u32, f64)>> = BTreeMap::new();
        for load in loads {
            by_priority.entry(&load.claim.namespace).or_default().push((
                load.claim.priority,
                rank_weight_of(load),
                time_of(load),
            ));
        }
        self.priorities.retain(|namespace, _| by_priority.contains_key(namespace));
        for (namespace, usage) in by_priority {
            self.priorities.entry(namespace.clone()).or_default().charge(&usage);
        }

        let is_owed = |creditor: &ThreadLoad, debtor: &ShareClaim| match creditor.claim.namespace == debtor.namespace {
            true => {
                self.priorities[&debtor.namespace].is_owed(&creditor.claim.priority, rank_weight_of(creditor), &debtor.priority)
            }
            false => self.namespaces.is_owed(&creditor.claim.namespace, weight_of(creditor), &debtor.namespace),
        };
        let limit_threads = |load: &ThreadLoad| {
            let creditors = loads.iter().filter(|other| is_owed(other, &load.claim));
            let wanted: f64 = creditors.map(|creditor| self.demands[&creditor.claim]).sum();
            (wanted >= 0.5).then(|| (threads - wanted).max(0.0).round() as u32)
        };
        loads.iter().map(limit_threads).collect()
    }
}
