//! Deterministic simulation of a whole cluster, on one thread and from one seed.
//!
//! The scheduler state machine, the replicated state, the learners and the reduction tree are the production code. The
//! Raft protocol, the network, clocks, disks, the object store, processes and clients are simulated. A run has one,
//! three or five coordinators. It begins with a chaos period, in which faults are injected, and ends with a recovery
//! period, in which every job must end.
//!
//! ```text
//!                     other coordinators    object store
//!                            ▲                   ▲ (lease check)
//!                            ▼                   │
//! clients ─▶ services ─▶ Raft log (disk) ─▶ drivers ─▶ event loop ◀─▶ scheduler
//!                                             ▲            │ ▲
//!                                             └─ aggregators    network ◀─▶ workers (learner)
//! ```
//!
//! One loop takes the next event from the [`event_queue`] and delivers it to its owner. There are no threads, real
//! clocks or entropy, so the same seed always produces the same trace. The properties that are checked are in
//! [`invariants`], one per file. [`mutation`] injects deliberate bugs to prove that those checks can fail.
//!
//! The [`world`] holds the state of every component, which the `*_state` modules define. Event handlers are its methods,
//! in one module per component.
//!
//! The production event loop, drivers, fences, services and worker agent use threads and sockets, so they are
//! reimplemented here as faithfully as possible.

macro_rules! note {
    ($world:ident, $($text:tt)*) => {
        $world.trace.line($world.now, format_args!($($text)*))
    };
}

mod aggregator;
mod chaos;
mod client_state;
mod clients;
mod consensus;
mod coordinator;
mod coordinator_faults;
mod coordinator_state;
mod coverage;
mod disk;
mod driver;
mod driver_state;
mod event_loop;
mod event_queue;
mod fencing;
mod invariants;
mod job;
mod messages;
mod mutation;
mod network;
mod network_state;
mod problem;
mod profile;
mod raft;
mod report;
pub(crate) mod rng;
mod scheduler;
mod services;
mod stage_state;
mod step_loop;
mod store;
mod time;
mod trace;
mod trace_format;
mod worker;
mod worker_state;
mod world;

pub use coverage::FailoverSituation;
pub use mutation::SimMutation;
pub use report::{SimulationCounts, SimulationFailure, SimulationResult, SimulationSummary};
pub use world::{run_seed, run_seeds};
