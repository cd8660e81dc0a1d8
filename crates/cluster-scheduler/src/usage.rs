//! Usage accounting: divides the time and cost of machines among the jobs and queries that use them.
//!
//! In each short interval, a machine's time goes in equal parts to those that had work on it, and otherwise counts as
//! idle. The parts therefore add up to the machines' lifetimes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{AddAssign, Range};

use serde::{Deserialize, Serialize};

use crate::id::{Millis, WorkerId};

/// The namespace of the trial job of `sheaf cluster up`. Its time is the cluster's own, and so counts as idle.
pub const TRIAL_NAMESPACE: &str = "sheaf-trial";

/// An amount of worker time, and its cost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct WorkerUsage {
    /// The time, summed over the workers.
    pub worker_seconds: f64,
    /// The cost of the workers that have a price, if any has.
    pub cost: Option<f64>,
}

impl AddAssign for WorkerUsage {
    fn add_assign(&mut self, other: Self) {
        self.worker_seconds += other.worker_seconds;
        if let Some(cost) = other.cost {
            *self.cost.get_or_insert(0.0) += cost;
        }
    }
}

/// A machine whose time is accounted for.
#[derive(Debug, Clone, Copy)]
pub struct MeteredMachine {
    /// Its worker, while that is connected.
    pub worker: Option<WorkerId>,
    /// The start of its lifetime.
    pub since: Millis,
    /// Its price, if it has one.
    pub price_per_hour: Option<f64>,
}

/// Returns the usage of each consumer in an interval, and the idle remainder. A consumer is given by the workers on
/// which it had work.
pub fn divide_usage(
    machines: &[MeteredMachine],
    consumers: &[&BTreeSet<WorkerId>],
    interval: Range<Millis>,
) -> (Vec<WorkerUsage>, WorkerUsage) {
    let mut consumers_by_worker: BTreeMap<WorkerId, Vec<usize>> = BTreeMap::new();
    for (index, workers) in consumers.iter().enumerate() {
        for worker in *workers {
            consumers_by_worker.entry(*worker).or_default().push(index);
        }
    }
    let mut shares = vec![WorkerUsage::default(); consumers.len()];
    let mut idle = WorkerUsage::default();
    for machine in machines {
        let sharing = machine.worker.and_then(|worker| consumers_by_worker.get(&worker));
        let elapsed = interval.end.since(interval.start.max(machine.since));
        let worker_seconds = elapsed.0 as f64 / 1e3 / sharing.map_or(1, Vec::len) as f64;
        let share = WorkerUsage { worker_seconds, cost: machine.price_per_hour.map(|price| price * worker_seconds / 3600.0) };
        match sharing {
            Some(sharing) => sharing.iter().for_each(|index| shares[*index] += share),
            None => idle += share,
        }
    }
    (shares, idle)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_worker_is_divided_and_a_booting_machine_is_idle() {
        let machines = [
            MeteredMachine { worker: Some(WorkerId(1)), since: Millis(0), price_per_hour: Some(3600.0) },
            MeteredMachine { worker: Some(WorkerId(2)), since: Millis(0), price_per_hour: None },
            MeteredMachine { worker: None, since: Millis(17_000), price_per_hour: Some(7200.0) },
        ];
        let both = BTreeSet::from([WorkerId(1), WorkerId(2)]);
        let first = BTreeSet::from([WorkerId(1)]);
        let (shares, idle) = divide_usage(&machines, &[&both, &first, &BTreeSet::new()], Millis(10_000)..Millis(20_000));
        let usage = |worker_seconds, cost| WorkerUsage { worker_seconds, cost };
        assert_eq!(shares, [usage(15.0, Some(5.0)), usage(5.0, Some(5.0)), usage(0.0, None)]);
        assert_eq!(idle, usage(3.0, Some(6.0)));
    }
}
