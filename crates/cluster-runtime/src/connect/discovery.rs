//! Leader discovery: probes the members of a group of coordinators until one of them answers as the leader.
//!
//! Each candidate is probed on its own schedule, so a member that is paused or behind a partition delays nobody. A
//! leader hint adds a candidate, which is dialed with the same checks as a configured address. A shared secret
//! therefore never follows a hint to another machine.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sheaf_errors::ExponentialBackoff;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::address_list::{parse_address, split_addresses};
use super::{ClusterChannel, ConnectError};
use crate::leader::{is_not_leader, leader_hint};

/// The delay before a candidate is probed for the second time. It doubles up to [`MAX_PROBE_DELAY`].
const INITIAL_PROBE_DELAY: Duration = Duration::from_millis(50);
/// The longest delay between two probes of a candidate, which bounds how late a new leader is noticed.
const MAX_PROBE_DELAY: Duration = Duration::from_millis(250);
/// The number of addresses from leader hints that are remembered. The oldest one is forgotten first.
const MAX_HINTED_CANDIDATES: usize = 8;

/// Returns the backoff between two attempts to reach a leader.
pub(super) fn create_probe_backoff() -> ExponentialBackoff {
    ExponentialBackoff::new(INITIAL_PROBE_DELAY, MAX_PROBE_DELAY)
}

/// A way to ask a coordinator whether it is the leader.
#[tonic::async_trait]
pub(super) trait LeaderProbe: Clone + Send + Sync + 'static {
    /// The leader's response.
    type Answer: Send + 'static;

    /// Opens a connection to a candidate.
    async fn open(&self, address: &str) -> Result<ClusterChannel, ConnectError>;

    /// Returns the leader's response, or the status with which any other coordinator declines.
    async fn ask(&self, channel: ClusterChannel) -> Result<Self::Answer, Status>;

    /// Returns whether a candidate's refusal also holds for all others, so that the search can end.
    fn is_conclusive(&self, _status: &Status) -> bool {
        false
    }
}

/// The coordinator that answered a probe as the leader.
pub(super) struct DiscoveredLeader<T> {
    pub(super) address: String,
    pub(super) channel: ClusterChannel,
    pub(super) answer: T,
}

/// The addresses at which the leader may be, with the last answer from each.
#[derive(Debug)]
pub(super) struct CandidateList {
    /// The configured addresses come first, followed by those from hints.
    candidates: Mutex<Vec<Candidate>>,
    configured_count: usize,
}

#[derive(Debug)]
struct Candidate {
    address: String,
    last_answer: String,
}

impl Candidate {
    fn new(address: String) -> Self {
        Self { address, last_answer: "no answer".to_owned() }
    }
}

impl CandidateList {
    /// Parses a comma-separated list of addresses.
    pub(super) fn parse(list: &str) -> Result<Self, ConnectError> {
        let candidates: Vec<Candidate> = split_addresses(list)?.into_iter().map(Candidate::new).collect();
        Ok(Self { configured_count: candidates.len(), candidates: Mutex::new(candidates) })
    }

    /// Returns the only known address, or `None` if there are several.
    pub(super) fn single_address(&self) -> Option<String> {
        match &self.lock()[..] {
            [candidate] => Some(candidate.address.clone()),
            _ => None,
        }
    }

    /// Records the status with which a call to `address` failed, and the leader that it names.
    pub(super) fn record_status(&self, address: &str, status: &Status) {
        self.record_answer(address, status.message());
        let Some(hint) = leader_hint(status).filter(|hint| parse_address(hint).is_ok()) else { return };
        let mut candidates = self.lock();
        if !candidates.iter().any(|candidate| candidate.address == hint) {
            if candidates.len() == self.configured_count + MAX_HINTED_CANDIDATES {
                candidates.remove(self.configured_count);
            }
            candidates.push(Candidate::new(hint));
        }
    }

    /// Records the reason why no connection to `address` could be opened.
    pub(super) fn record_connect_error(&self, address: &str, error: &ConnectError) {
        match error {
            ConnectError::Unreachable { reason, .. } => self.record_answer(address, &format!("cannot be reached: {reason}")),
            other => self.record_answer(address, &other.to_string()),
        }
    }

    fn record_answer(&self, address: &str, answer: &str) {
        if let Some(candidate) = self.lock().iter_mut().find(|candidate| candidate.address == address) {
            answer.clone_into(&mut candidate.last_answer);
        }
    }

    /// Lists each address with its last answer.
    pub(super) fn describe_answers(&self) -> String {
        let describe = |candidate: &Candidate| format!("{} ({})", candidate.address, candidate.last_answer);
        self.lock().iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    /// Returns the error for a search that was abandoned after `waited`.
    pub(super) fn no_leader_error(&self, waited: Duration) -> ConnectError {
        ConnectError::NoLeader { waited, answers: self.describe_answers() }
    }

    /// Probes all candidates except `excluded` until one answers as the leader. The caller limits the time.
    ///
    /// It fails if no candidate is worth another attempt. If only one address is known, it fails as soon as that
    /// address does, and leaves it to the caller whether to wait.
    pub(super) async fn search<P: LeaderProbe>(
        &self,
        probe: &P,
        excluded: Option<&str>,
    ) -> Result<DiscoveredLeader<P::Answer>, ConnectError> {
        let mut started: BTreeSet<String> = excluded.map(str::to_owned).into_iter().collect();
        let (mut attempts, mut permanent_error) = (JoinSet::new(), None);
        loop {
            let addresses: Vec<String> = self.lock().iter().map(|candidate| candidate.address.clone()).collect();
            for address in addresses.into_iter().filter(|address| started.insert(address.clone())) {
                let attempt = ProbeAttempt { address, channel: None, backoff: create_probe_backoff() };
                attempts.spawn(attempt.run(probe.clone(), Duration::ZERO));
            }
            let (mut attempt, outcome) = match attempts.join_next().await {
                Some(Ok(finished)) => finished,
                Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // A task is only cancelled when the runtime shuts down.
                Some(Err(_)) | None => return Err(permanent_error.unwrap_or_else(|| self.no_leader_error(Duration::ZERO))),
            };
            let is_conclusive = matches!(&outcome, Err(ProbeFailure::Declined(status)) if probe.is_conclusive(status));
            let error = match outcome {
                Ok(leader) => return Ok(leader),
                Err(failure) => self.record_failure(&attempt.address, failure),
            };
            if is_conclusive || self.single_address().is_some() {
                return Err(error);
            }
            if error.is_retryable() {
                let delay = attempt.backoff.next_delay();
                attempts.spawn(attempt.run(probe.clone(), delay));
            } else {
                permanent_error.get_or_insert(error);
            }
        }
    }

    /// Records a failed probe, and returns it as an error that tells whether to probe the candidate again.
    fn record_failure(&self, address: &str, failure: ProbeFailure) -> ConnectError {
        match failure {
            ProbeFailure::Connect(error) => {
                self.record_connect_error(address, &error);
                error
            }
            ProbeFailure::Declined(status) => {
                self.record_status(address, &status);
                let (address, reason) = (address.to_owned(), status.message().to_owned());
                match status.code() {
                    Code::Unauthenticated | Code::PermissionDenied => ConnectError::Refused { address, reason },
                    _ => ConnectError::Unreachable { address, reason },
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Candidate>> {
        // The list is valid after every single change, so a poisoned lock is safe to use.
        self.candidates.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state that successive probes of one candidate share.
struct ProbeAttempt {
    address: String,
    /// The connection of the previous probe, if the candidate answered on it.
    channel: Option<ClusterChannel>,
    backoff: ExponentialBackoff,
}

enum ProbeFailure {
    Connect(ConnectError),
    Declined(Status),
}

impl ProbeAttempt {
    /// Probes the candidate after `delay`, and returns the state for the next probe with the outcome.
    async fn run<P: LeaderProbe>(
        mut self,
        probe: P,
        delay: Duration,
    ) -> (Self, Result<DiscoveredLeader<P::Answer>, ProbeFailure>) {
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let channel = match self.channel.take() {
            Some(channel) => channel,
            None => match probe.open(&self.address).await {
                Ok(channel) => channel,
                Err(error) => return (self, Err(ProbeFailure::Connect(error))),
            },
        };
        let outcome = match probe.ask(channel.clone()).await {
            Ok(answer) => Ok(DiscoveredLeader { address: self.address.clone(), channel, answer }),
            Err(status) => {
                // After any other failure the connection may be broken without either side knowing it.
                self.channel = is_not_leader(&status).then_some(channel);
                Err(ProbeFailure::Declined(status))
            }
        };
        (self, outcome)
    }
}
