//! Run profiles. The seed determines the cluster size, the network speed, the fault rate and the mix of faults.

use super::rng::SeededRng;
use super::time::{MS, SECOND};

/// Defines the `Fault` enum together with each fault's name in reports.
macro_rules! faults {
    ($($fault:ident = $name:literal,)+) => {
        /// A fault that the simulation can inject.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Fault {
            $($fault,)+
        }

        use Fault::{$($fault,)+};

        /// All faults. Reordering them changes the run that a seed produces.
        const ALL: &[Fault] = &[$($fault,)+];

        impl Fault {
            /// Returns the name of the fault in reports.
            pub fn name(self) -> &'static str {
                match self {
                    $($fault => $name,)+
                }
            }
        }
    };
}

faults! {
    KillWorker = "worker killed",
    KillAllWorkers = "all workers killed",
    PowerOff = "worker machine powered off",
    StopWorker = "worker suspended",
    SlowWorker = "worker slow",
    AddWorker = "worker added",
    DrainWorker = "worker drained",
    DrainByAdmin = "worker drained by admin",
    CutBoth = "network partition, both ways",
    CutUp = "network partition, upstream",
    CutDown = "network partition, downstream",
    ResetConnection = "connection reset",
    SpillFull = "spill directory full",
    KillCoordinator = "coordinator killed",
    StopCoordinator = "coordinator suspended",
    JumpForward = "clock jumps forward",
    JumpBack = "clock jumps back",
    SlowDisk = "log disk slow",
    FullDisk = "log disk full",
    DamageCheckpoint = "checkpoint corrupted",
    IsolateLeader = "leader cut off from its peers",
    CutFromLeader = "messages from the leader cut",
    CutToLeader = "messages to the leader cut",
    SplitGroup = "coordinators split in two",
    CutOnePeerLink = "link between coordinators cut one way",
    FreezeLeader = "leader suspended and cut off",
}

/// The randomly chosen parameters of one run.
#[derive(Debug, Clone)]
pub(super) struct RunProfile {
    pub name: &'static str,
    /// Faults with their weights.
    pub faults: Vec<(Fault, u64)>,
    /// The mean time between faults, in microseconds.
    pub fault_interval: u64,
    /// The length of the chaos period, in microseconds.
    pub chaos_duration: u64,
    pub coordinators: usize,
    /// The time after which a leader without a quorum resigns. No fence may rely on it, so it is often much longer than
    /// in production.
    pub step_down_timeout: u64,
    pub workers: usize,
    pub clients: usize,
    pub running_jobs: usize,
    pub worker_timeout: u64,
    /// The time that one thread needs to compute a shard, in microseconds.
    pub shard_cost: u64,
    /// The mean network delay, in microseconds.
    pub delay: u64,
    pub slow_messages_per_mille: u64,
    pub duplicate_calls_per_mille: u64,
    /// The size of the largest step input that is sent on the control stream. Workers fetch larger ones separately.
    pub inline_message: usize,
    /// The size of the largest checkpoint that is stored in the log. Larger ones go to the object store.
    pub inline_state: usize,
    /// The probability that a job has a poison shard, per mille.
    pub poison: u64,
    /// The probability that a job has a deadline, per mille.
    pub deadlines: u64,
    /// The probability that the coordinator crashes at a point between two writes, per mille.
    pub crash_points: u64,
    /// The probability that the leader is suspended between a lease check and the write, per mille.
    pub pause_points: u64,
    /// The probability that a dead worker is only restarted after the chaos period, per mille.
    pub no_restart_per_mille: u64,
}

/// The base profiles, as (name, dominant faults, seconds between faults).
const PROFILES: &[(&str, &[Fault], u64)] = &[
    ("calm", &[], 60),
    ("kills", &[KillWorker, KillWorker, KillAllWorkers, PowerOff], 2),
    ("stops", &[StopWorker, SlowWorker, StopCoordinator], 3),
    ("partitions", &[CutBoth, CutUp, CutDown, ResetConnection], 2),
    ("leaders", &[KillCoordinator, KillCoordinator, StopCoordinator, DamageCheckpoint], 4),
    ("disks", &[SlowDisk, FullDisk, SpillFull, KillCoordinator], 4),
    ("churn", &[AddWorker, AddWorker, DrainWorker, DrainByAdmin, KillWorker], 2),
    ("clocks", &[JumpForward, JumpBack, StopCoordinator, StopWorker], 3),
    ("storm", ALL, 1),
    ("weather", ALL, 5),
];

/// The profiles that need several coordinators, in the same form.
const FAILOVER_PROFILES: &[(&str, &[Fault], u64)] = &[
    ("elections", &[KillCoordinator, StopCoordinator, SplitGroup, CutOnePeerLink], 4),
    ("group partitions", &[IsolateLeader, CutFromLeader, CutToLeader, SplitGroup, CutOnePeerLink], 5),
    ("two leaders", &[FreezeLeader, IsolateLeader, ResetConnection], 5),
];

impl RunProfile {
    pub fn random(rng: &mut SeededRng) -> Self {
        let is_failover = rng.chance(300);
        let profiles = if is_failover { FAILOVER_PROFILES } else { PROFILES };
        let group_sizes: &[usize] = if is_failover { &[3, 3, 5] } else { &[1, 1, 3, 5] };
        let (name, dominant, interval_seconds) = profiles[rng.below(profiles.len() as u64) as usize];
        let coordinators = rng.pick(group_sizes).unwrap_or(1);
        let mut faults: Vec<(Fault, u64)> = dominant.iter().map(|fault| (*fault, rng.between(1, 10))).collect();
        if !faults.is_empty() {
            faults.extend(ALL.iter().filter(|_| rng.chance(200)).map(|fault| (*fault, 1)).collect::<Vec<_>>());
        }
        let is_fault_free = faults.is_empty();
        Self {
            name,
            faults,
            fault_interval: interval_seconds * SECOND / 2 + rng.below(interval_seconds * SECOND),
            chaos_duration: rng.between(15, 45) * SECOND,
            coordinators,
            step_down_timeout: rng.pick(&[3, 10, 20]).unwrap_or(3) * SECOND,
            workers: rng.between(1, 5) as usize,
            clients: rng.between(2, 5) as usize,
            running_jobs: rng.between(1, 3) as usize,
            worker_timeout: rng.between(3, 10) * SECOND,
            shard_cost: rng.between(2, 25) * MS,
            delay: rng.pick(&[MS, 5 * MS, 50 * MS]).unwrap_or(MS),
            slow_messages_per_mille: if is_fault_free { 0 } else { rng.below(30) },
            duplicate_calls_per_mille: rng.below(40),
            inline_message: rng.pick(&[64 << 10, 0]).unwrap_or(0),
            inline_state: rng.pick(&[64 << 10, 0]).unwrap_or(0),
            poison: if rng.chance(300) { 300 } else { 0 },
            deadlines: rng.pick(&[0, 200]).unwrap_or(0),
            crash_points: if is_fault_free || rng.chance(600) { 0 } else { rng.below(20) },
            pause_points: if is_failover { rng.between(10, 80) } else { 0 },
            no_restart_per_mille: rng.pick(&[0, 200, 500]).unwrap_or(0),
        }
    }

    /// Picks a fault at random, according to the weights.
    pub fn pick_fault(&self, rng: &mut SeededRng) -> Option<Fault> {
        let total: u64 = self.faults.iter().map(|(_, weight)| weight).sum();
        let mut remaining = rng.below(total);
        let hit = |(fault, weight): &(Fault, u64)| {
            if remaining < *weight {
                return Some(*fault);
            }
            remaining -= weight;
            None
        };
        self.faults.iter().find_map(hit)
    }
}
