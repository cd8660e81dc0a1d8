//! Lease tests: validation of blocks, and the outstanding shards after worker losses, failures and speculative leases.

#![expect(clippy::single_range_in_vec_init, reason = "lists of ranges are meant")]

use super::*;

const W1: WorkerId = WorkerId(1);
const W2: WorkerId = WorkerId(2);
const NOW: Millis = Millis(0);

fn failed(times: u32) -> Option<FailedAttempt> {
    Some(FailedAttempt { attempts: times, needs_reassignment: true })
}

fn step() -> (StepRun, FencingToken, FencingToken) {
    let mut tokens = TokenIssuer::new(Term(3));
    let (old, new) = (tokens.issue(), tokens.issue());
    let mut run = StepRun::new(Step(0), 8, NOW);
    run.grant(W1, old, vec![0..4], NOW);
    run.grant(W2, old, vec![4..8], NOW);
    (run, old, new)
}

fn submit(run: &mut StepRun, worker: WorkerId, token: FencingToken, level: u32, index: u32, digest: u64) -> PartialVerdict {
    run.submit_block((worker, token), Term(3), ShardBlock { level, index }, digest, NOW)
}

#[test]
fn leased_blocks_are_accepted_once() {
    let (mut run, token, _) = step();
    assert_eq!(submit(&mut run, W1, token, 2, 0, 7), PartialVerdict::Accept);
    assert_eq!(run.outstanding_shards(W1), 0);
    assert_eq!(submit(&mut run, W1, token, 2, 0, 7), PartialVerdict::Reject(RejectionReason::Repeated));
    assert_eq!(submit(&mut run, W1, token, 1, 0, 7), PartialVerdict::Reject(RejectionReason::Covered));
    assert_eq!(submit(&mut run, W1, token, 2, 0, 8), PartialVerdict::Nondeterministic(0..4));
    assert_eq!(submit(&mut run, W1, token, 2, 1, 8), PartialVerdict::Reject(RejectionReason::NotLeased));
    assert_eq!(submit(&mut run, W2, token, 9, 0, 8), PartialVerdict::Reject(RejectionReason::NoSuchBlock { shards: 8 }));
    let stale = FencingToken { term: Term(2), ..token };
    assert_eq!(submit(&mut run, W2, stale, 2, 1, 8), PartialVerdict::Reject(RejectionReason::OtherTerm { current: Term(3) }));
    assert_eq!(submit(&mut run, W2, token, 2, 1, 8), PartialVerdict::Accept);
    assert!(run.is_complete());
}

#[test]
fn revoking_a_lease_returns_its_uncovered_shards() {
    let (mut run, token, newer) = step();
    assert_eq!(submit(&mut run, W1, token, 0, 1, 7), PartialVerdict::Accept);
    let all = vec![0..1, 2..4];
    assert_eq!(run.revoke(W1), RevokedShards { outstanding: all.clone(), to_reassign: all });
    run.grant(W2, newer, vec![0..1, 2..4], NOW);
    assert_eq!(submit(&mut run, W1, token, 1, 1, 7), PartialVerdict::Reject(RejectionReason::NotLeased));
    assert_eq!(submit(&mut run, W2, token, 1, 1, 7), PartialVerdict::Reject(RejectionReason::NotLeased));
    assert_eq!(submit(&mut run, W2, newer, 1, 1, 7), PartialVerdict::Accept);
    assert_eq!(run.outstanding_shards(W2), 5);
}

#[test]
fn a_failed_shard_is_no_longer_outstanding() {
    let (mut run, token, newer) = step();
    assert_eq!(run.record_failure(W1, token, 4, NOW), None);
    assert_eq!(run.record_failure(W1, newer, 1, NOW), None);
    assert_eq!(run.record_failure(W1, token, 1, NOW), failed(1));
    assert_eq!(run.record_failure(W1, token, 1, NOW), None);
    assert!(run.failed_on(1, W1) && !run.failed_on(1, W2));
    assert_eq!(submit(&mut run, W1, token, 1, 0, 7), PartialVerdict::Reject(RejectionReason::NotLeased));
    assert_eq!(submit(&mut run, W1, token, 0, 0, 7), PartialVerdict::Accept);
    assert_eq!(run.outstanding_shards(W1), 2);
    run.grant(W2, newer, vec![1..2], NOW);
    assert_eq!(run.record_failure(W2, newer, 1, NOW), failed(2));
    run.grant(W1, newer, vec![1..2], NOW);
    assert_eq!(submit(&mut run, W1, newer, 0, 1, 7), PartialVerdict::Accept);
    assert!(!run.failed_on(1, W1));
}

#[test]
fn a_partly_covered_block_releases_its_uncovered_shards() {
    let (mut run, token, newer) = step();
    assert_eq!(submit(&mut run, W1, token, 0, 1, 7), PartialVerdict::Accept);
    assert_eq!(submit(&mut run, W2, token, 2, 0, 7), PartialVerdict::Reject(RejectionReason::Covered));
    assert_eq!(submit(&mut run, W1, token, 2, 0, 7), PartialVerdict::PartlyCovered(vec![0..1, 2..4]));
    assert_eq!(run.outstanding_shards(W1), 0);
    assert_eq!(submit(&mut run, W1, token, 2, 0, 7), PartialVerdict::Reject(RejectionReason::Covered));
    run.grant(W1, newer, vec![0..1, 2..4], NOW);
    assert_eq!(submit(&mut run, W1, newer, 0, 0, 7), PartialVerdict::Accept);
    assert_eq!(submit(&mut run, W1, newer, 1, 1, 7), PartialVerdict::Accept);
}

/// Returns a step in which W2 has a speculative lease on W1's shards `1..3`.
fn speculative_step() -> (StepRun, FencingToken, FencingToken) {
    let (mut run, token, newer) = step();
    run.grant_speculative(W2, newer, &[(W1, 1..3)], NOW);
    assert_eq!((run.outstanding_shards(W1), run.outstanding_shards(W2)), (4, 6));
    assert_eq!(run.exclusively_outstanding(W1), vec![0..1, 3..4]);
    (run, token, newer)
}

#[test]
fn the_first_of_two_speculative_results_is_accepted() {
    let (mut run, token, newer) = speculative_step();
    assert_eq!(submit(&mut run, W2, newer, 0, 1, 7), PartialVerdict::Accept);
    assert_eq!((run.outstanding_shards(W1), run.outstanding_shards(W2)), (3, 5));
    assert_eq!(submit(&mut run, W1, token, 0, 1, 7), PartialVerdict::Reject(RejectionReason::Repeated));
    assert_eq!(submit(&mut run, W1, token, 0, 1, 8), PartialVerdict::Nondeterministic(1..2));
    assert_eq!(submit(&mut run, W1, token, 0, 2, 7), PartialVerdict::Accept);
    assert_eq!((run.outstanding_shards(W1), run.outstanding_shards(W2)), (2, 4));
    assert_eq!(submit(&mut run, W2, newer, 0, 2, 7), PartialVerdict::Reject(RejectionReason::Repeated));
}

#[test]
fn a_partly_covered_block_leaves_speculative_shards_with_the_other_worker() {
    let (mut run, token, newer) = speculative_step();
    assert_eq!(submit(&mut run, W2, newer, 0, 1, 7), PartialVerdict::Accept);
    // Shard 2 is still outstanding on W2, but shards 0 and 3 are now unassigned.
    assert_eq!(submit(&mut run, W1, token, 2, 0, 7), PartialVerdict::PartlyCovered(vec![0..1, 3..4]));
    assert_eq!((run.outstanding_shards(W1), run.outstanding_shards(W2)), (0, 5));
    assert_eq!(run.revoke(W2), RevokedShards { outstanding: vec![2..3, 4..8], to_reassign: vec![2..3, 4..8] });
}

#[test]
fn revocation_does_not_reassign_shards_held_by_the_other_worker() {
    let (mut run, token, newer) = speculative_step();
    assert_eq!(run.record_failure(W2, newer, 1, NOW), Some(FailedAttempt { attempts: 1, needs_reassignment: false }));
    assert_eq!(run.revoke(W1), RevokedShards { outstanding: vec![0..4], to_reassign: vec![0..2, 3..4] });
    assert_eq!(submit(&mut run, W1, token, 0, 2, 7), PartialVerdict::Reject(RejectionReason::NotLeased));
    assert_eq!(submit(&mut run, W2, newer, 0, 2, 7), PartialVerdict::Accept);
    assert_eq!(run.outstanding_shards(W2), 4);
}

#[test]
fn returned_shards_are_no_longer_outstanding() {
    let (mut run, token, _) = step();
    assert_eq!(submit(&mut run, W1, token, 0, 1, 7), PartialVerdict::Accept);
    assert_eq!(run.return_shards(W1, token, &[0..3, 6..7, 7..99], NOW), vec![0..1, 2..3]);
    assert_eq!(run.return_shards(W1, token, &[0..3], NOW), Vec::<Range<u32>>::new());
    assert_eq!(run.outstanding_shards(W1), 1);
}
