//! Reconciliation of launch records with the provider's answers and the connected workers.
//!
//! Listings are eventually consistent, and a failed call may still create a machine. The absence of a machine therefore
//! counts only once it has been listed, or a while after its launch was answered. A launch without a machine is given up
//! after the boot time, so that it can be replaced, but counts toward the maximum until its machine can no longer appear.

use std::collections::BTreeSet;

use super::backoff::{HEALTHY_PERIOD, LaunchBackoff};
use super::diagnosis::DiagnosisProgress;
use super::launch::{LaunchOutcome, LaunchRecord, LaunchState};
use super::{AutoscaleCommand, AutoscalePolicy, AutoscalerStateMachine, ObservedWorker};
use crate::id::Millis;

/// The time that a disconnected worker has to rejoin or, after a drain, to finish its query tasks and exit.
const DISCONNECT_GRACE: Millis = Millis(60_000);

/// The least time that a new machine gets to appear in listings. It gets the boot time if that is longer, but
/// no more than the provider can take.
const MIN_LISTING_DELAY: Millis = Millis(10_000);

/// The time after which a failed termination is repeated.
const TERMINATION_RETRY_DELAY: Millis = Millis(10_000);

/// The time for which a machine may stay listed after an accepted termination, which is often asynchronous.
const DELETION_PERIOD: Millis = Millis(60_000);

/// A launch record, with what only the current leader knows about it.
#[derive(Debug, Default)]
pub(super) struct TrackedLaunch {
    pub record: LaunchRecord,
    /// The record in the log.
    pub logged: Option<LaunchRecord>,
    /// The time from which a listing is expected to show the machine. It is `None` until the launch is answered.
    visible_from: Option<Millis>,
    /// The time until which a machine that has never been seen may still appear.
    may_appear_until: Option<Millis>,
    /// Whether the last listing was expected to show the machine, and did not.
    is_absent: bool,
    /// Whether that listing also followed a termination, and the machine can no longer appear.
    is_gone: bool,
    /// The error of a launch call with an unknown outcome.
    call_error: Option<String>,
    last_connected: Millis,
    /// When the last termination was requested.
    pub last_terminated: Option<Millis>,
    /// The time from which that termination may be repeated. It is `None` while its call is queued or running.
    next_termination: Option<Millis>,
    pub diagnosis: DiagnosisProgress,
    pub is_failure_reported: bool,
}

fn listing_deadline(policy: &AutoscalePolicy, now: Millis) -> Option<Millis> {
    // A listing from the same millisecond may have been requested before the answer.
    Some(now.plus(policy.boot_time.max(MIN_LISTING_DELAY).min(policy.max_listing_delay.plus(Millis(1)))))
}

impl TrackedLaunch {
    pub fn request(reason: &str, now: Millis) -> Self {
        Self { record: LaunchRecord { reason: reason.to_owned(), requested: now, ..LaunchRecord::default() }, ..Self::default() }
    }

    pub fn inherit(record: LaunchRecord, policy: &AutoscalePolicy, now: Millis) -> Self {
        // The previous leader's call may still be under way, unless the machine is known to have been created.
        let answered = record.created.unwrap_or(now);
        let visible_from = listing_deadline(policy, answered);
        let may_appear_until = record.joined.is_none().then(|| answered.plus(policy.max_listing_delay));
        let mut launch = Self { visible_from, may_appear_until, last_connected: now, ..Self::default() };
        launch.is_failure_reported = record.has_failed;
        let lacks_diagnosis = record.has_failed && record.created.is_some() && record.log_tail.is_empty();
        launch.diagnosis.failed = (lacks_diagnosis && record.state != LaunchState::Ended).then_some(now);
        Self { logged: Some(record.clone()), record, ..launch }
    }

    /// Tracks a machine without a record, as after a restore from a backup. It is kept if its worker connects.
    fn adopt(now: Millis) -> Self {
        let mut launch = Self::request("the provider listed a machine that has no record", now);
        launch.record.state = LaunchState::Running;
        Self { visible_from: Some(now), last_connected: now, ..launch }
    }

    pub fn is_unanswered(&self) -> bool {
        self.visible_from.is_none()
    }

    pub fn has_stopped(&self) -> bool {
        self.record.state == LaunchState::Ended || (self.record.state == LaunchState::Terminating && self.is_absent)
    }

    /// Returns whether the launch has been given up, but its machine may still appear.
    pub fn is_in_doubt(&self) -> bool {
        self.record.state == LaunchState::Terminating && self.is_absent && self.may_appear_until.is_some()
    }

    /// Stops a launch on purpose. A connected worker is drained first.
    pub fn retire(&mut self, is_connected: bool, reason: &str) {
        if self.record.state <= LaunchState::Running {
            self.record.stop(if is_connected { LaunchState::Draining } else { LaunchState::Terminating }, reason);
        }
    }

    /// Updates the state from the launch's worker, the last listing and the timeouts.
    pub fn advance(
        &mut self,
        id: &str,
        worker: Option<&ObservedWorker>,
        policy: &AutoscalePolicy,
        backoff: &mut LaunchBackoff,
        now: Millis,
    ) {
        let (state, reason) = match (self.record.state, worker) {
            (LaunchState::Terminating, None) if self.is_gone => {
                self.record.state = LaunchState::Ended;
                self.record.ended = Some(now);
                return;
            }
            (LaunchState::Terminating | LaunchState::Ended, _) => return,
            (_, Some(worker)) => {
                self.record_connection(worker, backoff, now);
                if !worker.is_draining {
                    return;
                }
                (LaunchState::Draining, "a shutdown notice drained the worker")
            }
            (LaunchState::Starting, None) => return self.check_startup(id, policy, backoff, now),
            (_, None) if self.is_absent => (LaunchState::Terminating, "the machine stopped or was reclaimed"),
            (_, None) if now.since(self.last_connected) >= DISCONNECT_GRACE => {
                (LaunchState::Terminating, "the worker was lost and did not reconnect")
            }
            (_, None) => return,
        };

        // Nobody has asked a running worker to stop.
        if self.record.state == LaunchState::Running {
            self.diagnosis.failed = Some(now);
            if self.record.joined.is_some_and(|time| self.last_connected.since(time) < HEALTHY_PERIOD) {
                self.record.has_failed = true;
                self.record.stop(state, "the worker stopped within a minute of joining");
                backoff.record_crash(id, &self.record, now);
            }
        }
        self.record.stop(state, reason);
    }

    fn record_connection(&mut self, worker: &ObservedWorker, backoff: &mut LaunchBackoff, now: Millis) {
        self.last_connected = now;
        self.may_appear_until = None;
        self.record.created.get_or_insert(now);
        let joined = *self.record.joined.get_or_insert(now);
        self.record.size = Some(worker.size);
        if self.record.state == LaunchState::Starting {
            self.record.state = LaunchState::Running;
            self.record.provider_status.clear();
            self.record.log_tail.clear();
            backoff.record_join();
        }
        if now.since(joined) >= HEALTHY_PERIOD {
            backoff.record_health(&self.record);
        }
    }

    fn check_startup(&mut self, id: &str, policy: &AutoscalePolicy, backoff: &mut LaunchBackoff, now: Millis) {
        if self.is_absent && self.record.created.is_none() {
            self.record.has_failed = self.call_error.is_some();
            let reason = self.call_error.as_deref().unwrap_or("the leader changed before the machine was created");
            return self.record.stop(LaunchState::Terminating, reason);
        }
        let problem = if self.is_absent {
            "the machine stopped before its worker joined"
        } else if now.since(self.record.requested) >= policy.join_timeout {
            "the worker did not join within `join_timeout`"
        } else {
            return;
        };
        self.record.stop(LaunchState::Terminating, problem);
        self.record.has_failed = true;
        self.diagnosis.failed = Some(now);
        backoff.record_failure(id, problem, now);
        backoff.is_probing = true;
    }

    /// Returns the command that a launch which is being stopped needs now. Even an absent machine is terminated once, so
    /// that the provider can remove what is left of it. A worker is drained even if the provider does not know it.
    pub fn request_stop(&mut self, id: &str, worker: Option<&ObservedWorker>, now: Millis) -> Option<AutoscaleCommand> {
        let is_due = self.last_terminated.is_none() || (!self.is_absent && self.next_termination.is_some_and(|time| now >= time));
        match self.record.state {
            LaunchState::Starting | LaunchState::Running => None,
            LaunchState::Terminating if is_due && !self.is_unanswered() && !self.diagnosis.is_awaited(now) => {
                self.last_terminated = Some(now);
                self.next_termination = None;
                Some(AutoscaleCommand::Terminate(id.to_owned()))
            }
            _ => worker.filter(|worker| !worker.is_draining).map(|worker| AutoscaleCommand::Drain(worker.id)),
        }
    }

    fn record_presence(&mut self, now: Millis) {
        self.visible_from = self.visible_from.map(|time| time.min(now));
        self.may_appear_until = None;
        self.record.created.get_or_insert(now);
        if self.record.ended.take().is_some() {
            self.record.state = LaunchState::Terminating;
        }
    }
}

impl AutoscalerStateMachine {
    /// Records the answer to [`AutoscaleCommand::Launch`].
    pub fn record_launch(&mut self, id: &str, outcome: LaunchOutcome, now: Millis) {
        let Some(launch) = self.launches.get_mut(id) else { return };
        launch.visible_from = listing_deadline(&self.policy, now);
        launch.may_appear_until = launch.record.created.is_none().then(|| now.plus(self.policy.max_listing_delay));
        match outcome {
            LaunchOutcome::Created { machine, price_per_hour } => {
                launch.record.machine = machine;
                launch.record.price_per_hour = price_per_hour;
                launch.record.created.get_or_insert(now);
                self.backoff.record_creation(now);
            }
            LaunchOutcome::Refused(error) => {
                launch.visible_from = Some(now);
                launch.may_appear_until = None;
                launch.record.stop(LaunchState::Terminating, &error);
                launch.record.has_failed = true;
                self.backoff.record_failure(id, &error, now);
            }
            LaunchOutcome::Unknown(error) => {
                self.backoff.record_failure(id, &error, now);
                launch.call_error = Some(error);
            }
        }
    }

    /// Records the answer to [`AutoscaleCommand::Terminate`].
    pub fn record_termination(&mut self, id: &str, is_accepted: bool, now: Millis) {
        if let Some(launch) = self.launches.get_mut(id) {
            launch.next_termination = Some(now.plus(if is_accepted { DELETION_PERIOD } else { TERMINATION_RETRY_DELAY }));
        }
    }

    /// Records that an operator drains the worker of this name, whose exit is then no failure.
    pub fn record_drain(&mut self, name: &str) {
        if let Some(launch) = self.launches.get_mut(name) {
            launch.retire(/* is_connected */ true, "an operator drained the worker");
        }
    }

    /// Records the answer to [`AutoscaleCommand::List`]: the launch IDs of the live machines, or an error.
    pub fn record_listing(&mut self, listing: Result<BTreeSet<String>, String>, now: Millis) {
        self.is_listing = false;
        self.last_listing = Some(listing.as_ref().map(|_| ()).map_err(String::clone));
        let (Ok(listed), Some(requested)) = (listing, self.list_requested) else { return };
        for id in &listed {
            self.launches.entry(id.clone()).or_insert_with(|| TrackedLaunch::adopt(now)).record_presence(now);
        }
        for (id, launch) in &mut self.launches {
            launch.is_absent = !listed.contains(id) && launch.visible_from.is_some_and(|time| time <= requested);
            launch.may_appear_until = launch.may_appear_until.filter(|time| *time > requested);
            let follows_termination = launch.last_terminated.is_some_and(|time| time <= requested);
            launch.is_gone = launch.is_absent && follows_termination && launch.may_appear_until.is_none();
        }
    }
}
