//! Tests of the linearizability checker, with histories that are linearizable and histories that are not.

use super::AliasOperation::{Read, Set, Swap};
use super::JobOperation::{Cancel, UnknownCancel, UnknownSubmit};
use super::JobStatus::{Active, Cancelled, Cancelling};
use super::*;
use crate::chaos::ChaosRng;

fn completed<O>(invoked: u64, returned: u64, operation: O) -> TimedOperation<O> {
    TimedOperation { returned: Some(Duration::from_millis(returned)), ..unknown(invoked, operation) }
}

fn unknown<O>(invoked: u64, operation: O) -> TimedOperation<O> {
    TimedOperation { invoked: Duration::from_millis(invoked), returned: None, operation }
}

fn is_valid_alias_history(history: &[TimedOperation<AliasOperation>]) -> bool {
    search::<AliasState>(history).is_ok()
}

/// Checks operations that run one after another.
fn is_valid_job_sequence(operations: &[JobOperation]) -> bool {
    let to_timed = |(time, operation): (u64, &JobOperation)| match operation {
        UnknownSubmit | UnknownCancel => unknown(2 * time, operation.clone()),
        _ => completed(2 * time, 2 * time + 1, operation.clone()),
    };
    search::<JobState>(&(0..).zip(operations).map(to_timed).collect::<Vec<_>>()).is_ok()
}

fn submit(job: &str, is_new: bool) -> JobOperation {
    JobOperation::Submit { job: job.to_owned(), is_new }
}

fn read_job(job: &str, status: JobStatus) -> JobOperation {
    JobOperation::Read(Some((job.to_owned(), status)))
}

#[test]
fn a_concurrent_read_may_see_either_value_but_reads_never_go_back() {
    let write = completed(0, 10, Set(1));
    assert!(is_valid_alias_history(&[]));
    assert!(is_valid_alias_history(&[write.clone(), completed(1, 2, Read(None)), completed(3, 4, Read(Some(1)))]));
    assert!(!is_valid_alias_history(&[write.clone(), completed(1, 2, Read(Some(1))), completed(3, 4, Read(None))]));
    assert!(!is_valid_alias_history(&[write, completed(11, 12, Read(None))]), "a stale read");
}

#[test]
fn only_one_of_two_swaps_from_the_same_version_succeeds() {
    let first = completed(0, 5, Swap { before: None, version: 1 });
    assert!(is_valid_alias_history(&[first.clone(), completed(0, 4, Swap { before: Some(1), version: 2 })]));
    assert!(!is_valid_alias_history(&[first, completed(0, 4, Swap { before: None, version: 2 })]));
}

#[test]
fn an_unknown_operation_takes_effect_at_most_once_and_not_before_its_invocation() {
    let mut history = vec![unknown(2, Set(1)), completed(3, 4, Set(2)), completed(5, 6, Read(Some(2)))];
    assert!(is_valid_alias_history(&history), "it may never take effect");
    history.push(completed(7, 8, Read(Some(1))));
    assert!(is_valid_alias_history(&history), "it may take effect late");
    history.extend([completed(9, 10, Set(2)), completed(11, 12, Read(Some(1)))]);
    assert!(!is_valid_alias_history(&history), "it took effect twice");
    assert!(!is_valid_alias_history(&[completed(0, 1, Read(Some(1))), unknown(2, Set(1))]));
}

#[test]
fn valid_job_histories_are_accepted() {
    let (absent, cancel) = (JobOperation::Read(None), Cancel { had_ended: false });
    assert!(is_valid_job_sequence(&[
        absent.clone(),
        submit("a", true),
        submit("a", false),
        read_job("a", Active),
        cancel,
        read_job("a", Cancelling),
        read_job("a", Cancelled),
        Cancel { had_ended: true },
        submit("a", false),
    ]));
    assert!(is_valid_job_sequence(&[UnknownSubmit, absent, read_job("a", Active), submit("a", false)]));
    assert!(is_valid_job_sequence(&[UnknownSubmit, submit("a", true), UnknownCancel, read_job("a", Active)]));
    assert!(is_valid_job_sequence(&[submit("a", false), UnknownCancel, read_job("a", Active), read_job("a", Cancelled)]));
}

#[test]
fn lost_duplicated_and_revived_jobs_are_rejected() {
    let cancel = Cancel { had_ended: false };
    for (anomaly, operations) in [
        ("a lost job", vec![JobOperation::Read(None)]),
        ("two jobs for one key", vec![submit("b", false)]),
        ("a job that was created twice", vec![submit("a", true)]),
        ("a lost cancellation", vec![cancel.clone(), read_job("a", Active)]),
        ("a cancellation that nobody requested", vec![read_job("a", Cancelled)]),
        ("a revived job", vec![cancel.clone(), read_job("a", Cancelled), read_job("a", Cancelling)]),
        ("a job that ended twice", vec![cancel.clone(), read_job("a", Cancelled), cancel.clone()]),
    ] {
        assert!(!is_valid_job_sequence(&[vec![submit("a", true)], operations].concat()), "{anomaly} was accepted");
    }
    assert!(!is_valid_job_sequence(&[UnknownSubmit, read_job("a", Active), JobOperation::Read(None)]));
    assert!(!is_valid_job_sequence(&[UnknownSubmit, UnknownSubmit, read_job("a", Active), read_job("b", Active)]));
}

#[test]
fn a_violation_names_its_object_and_operation() {
    let histories = ObjectHistories::from([
        ("candidate".to_owned(), vec![completed(0, 1, Set(1)), completed(2, 3, Read(Some(1)))]),
        ("production".to_owned(), vec![completed(0, 1, Set(2)), completed(2, 3, Read(Some(1))), completed(4, 5, Set(3))]),
    ]);
    let violation = check_histories::<AliasState>(&histories).unwrap_err();
    assert_eq!(violation.object, "production");
    assert!(violation.description.lines().next().unwrap().contains("Read(Some(1))"), "{violation}");
}

/// Applies the definition of linearizability directly, by trying every order.
fn try_every_order(state: AliasState, remaining: &[TimedOperation<AliasOperation>]) -> bool {
    let can_be_next = |index: usize| {
        let mut others = remaining.to_vec();
        let next = others.remove(index);
        others.iter().all(|other| other.returned.is_none_or(|returned| returned >= next.invoked))
            && state.apply(&next.operation).is_some_and(|state| try_every_order(state, &others))
    };
    remaining.iter().all(|operation| operation.returned.is_none()) || (0..remaining.len()).any(can_be_next)
}

#[test]
fn the_search_agrees_with_exhaustive_enumeration_on_random_histories() {
    let mut rng = ChaosRng::new(5);
    let mut random_operation = || {
        let [invoked, duration, kind, version, before] = [12, 6, 5, 3, 3].map(|bound| rng.next_below(bound) as u64);
        match kind {
            0 => unknown(invoked, Set(version)),
            1 | 2 => completed(invoked, invoked + duration, Set(version)),
            3 => completed(invoked, invoked + duration, Swap { before: Some(before), version }),
            _ => completed(invoked, invoked + duration, Read(Some(version))),
        }
    };
    let mut accepted = 0;
    for _ in 0..2000 {
        let history: Vec<_> = (0..6).map(|_| random_operation()).collect();
        let expected = try_every_order(AliasState::default(), &history);
        assert_eq!(is_valid_alias_history(&history), expected, "{history:#?}");
        accepted += usize::from(expected);
    }
    assert!((200..1800).contains(&accepted), "{accepted} of 2000 histories are linearizable, so one outcome is hardly tested");
}

#[test]
fn a_long_history_with_overlapping_operations_is_checked() {
    // Each operation overlaps its neighbors, and each write is followed by a read of its value.
    let operation = |time: u64| if time.is_multiple_of(2) { Set(time / 2) } else { Read(Some(time / 2)) };
    let mut history: Vec<_> = (0..1000).map(|time| completed(time, time + 3, operation(time))).collect();
    assert!(is_valid_alias_history(&history));
    history.push(completed(900, 901, Read(Some(7))));
    assert!(!is_valid_alias_history(&history));
}
