//! Property tests of the scheduler with random histories of worker faults, duplicate messages, cancellations and leader
//! changes.
//!
//! The simulator (`world/mod.rs`) checks every command against a simple reference model. The faults then stop, and
//! every job must finish.

use crate::random_cluster::{RandomCluster, SimulatedOp};
use proptest::prelude::*;
use sheaf_cluster_scheduler::Term;

fn op() -> impl Strategy<Value = SimulatedOp> {
    let pick = any::<u16>;
    prop_oneof![
        3 => (1_u32..5).prop_map(SimulatedOp::Join),
        2 => pick().prop_map(SimulatedOp::Kill),
        1 => pick().prop_map(SimulatedOp::Rejoin),
        1 => pick().prop_map(SimulatedOp::Drain),
        2 => pick().prop_map(SimulatedOp::Stall),
        2 => pick().prop_map(SimulatedOp::Resume),
        6 => pick().prop_map(SimulatedOp::Prepare),
        12 => (pick(), pick()).prop_map(|(worker, block)| SimulatedOp::Deliver(worker, block)),
        6 => pick().prop_map(SimulatedOp::DeliverAll),
        4 => pick().prop_map(SimulatedOp::Repeat),
        4 => (pick(), pick()).prop_map(|(sent, piece)| SimulatedOp::Overlap(sent, piece)),
        2 => (pick(), pick()).prop_map(|(sent, worker)| SimulatedOp::Forge(sent, worker)),
        2 => (pick(), pick()).prop_map(|(worker, shard)| SimulatedOp::FailShard(worker, shard)),
        1 => pick().prop_map(SimulatedOp::Return),
        3 => (0_u64..4_000).prop_map(SimulatedOp::Tick),
        2 => (0_u8..3, -1_i32..2).prop_map(|(namespace, priority)| SimulatedOp::Queue(namespace, priority)),
        1 => pick().prop_map(SimulatedOp::Cancel),
        8 => (pick(), pick()).prop_map(|(job, plan)| SimulatedOp::Drive(job, plan)),
        2 => pick().prop_map(SimulatedOp::Finish),
        2 => pick().prop_map(SimulatedOp::InvalidEvent),
        1 => Just(SimulatedOp::NewLeader),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 20_000, ..ProptestConfig::default() })]

    /// Checks safety after every event, and that every job ends once the faults stop.
    #[test]
    fn every_shard_counts_once_and_jobs_end_under_any_faults(ops in prop::collection::vec(op(), 1..160)) {
        let mut world = RandomCluster::new(Term(1));
        for op in ops {
            world.apply(op);
        }
        world.run_to_completion();
    }

    /// The same events at the same times give the same commands.
    #[test]
    fn histories_replay_identically(ops in prop::collection::vec(op(), 1..80)) {
        let mut world = RandomCluster::new(Term(1));
        ops.into_iter().for_each(|op| world.apply(op));
        world.replay();
    }
}
