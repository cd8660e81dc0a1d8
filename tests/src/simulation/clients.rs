//! Simulated clients. Each submits one job, retries until it gets a response, polls the job's status and may cancel it.
//! Some send duplicate submissions. A client stays with the leader that it has found, even a deposed one, until a
//! request times out.

use sheaf_cluster_scheduler::{JobId, JobState};

use super::event_queue::{ClientAction, EventOwner, SimEvent};
use super::invariants::SimObservation;
use super::messages::{ClientRequest, ClientResponse};
use super::time::{MS, SECOND};
use super::world::SimWorld;

impl SimWorld {
    pub fn run_client_action(&mut self, number: usize, action: ClientAction) {
        let client = &mut self.clients[number];
        if client.is_done() {
            return;
        }
        match action {
            ClientAction::Submit if client.job.is_none() => {
                // Without an idempotency key, a duplicate submission would create a second job.
                let copies = if client.submission.key.is_some() { std::mem::replace(&mut client.copies, 1) } else { 1 };
                let request = ClientRequest::Submit(client.submission.clone());
                for copy in 0..copies {
                    if copy > 0 {
                        self.counts.record_fault("duplicate submit");
                    }
                    self.send_request(number, request.clone(), action);
                }
            }
            ClientAction::PollStatus => {
                if let Some(job) = client.job.clone() {
                    self.send_request(number, ClientRequest::Show(job), action);
                }
            }
            ClientAction::Cancel if !client.cancelled => {
                if let Some(job) = client.job.clone() {
                    self.checker.reference.record_cancellation(&job);
                    self.counts.record_fault("cancel");
                    self.send_request(number, ClientRequest::Cancel(job), action);
                }
            }
            ClientAction::CheckTimeout(request_number) => self.handle_timeout(number, request_number),
            ClientAction::Submit | ClientAction::Cancel => {}
        }
    }

    /// Lets the client of a job whose training has just ended cancel it, if it is one of those that do.
    pub fn schedule_late_cancellation(&mut self, job: &JobId) {
        let Some(number) = self.clients.iter().position(|client| client.job.as_ref() == Some(job)) else { return };
        if let Some(delay) = self.clients[number].cancels_after_training.take() {
            self.queue.push(self.now + delay, EventOwner::Environment, SimEvent::Client(number, ClientAction::Cancel));
        }
    }

    fn send_request(&mut self, client: usize, request: ClientRequest, action: ClientAction) {
        let number = self.clients[client].next_request;
        self.clients[client].next_request += 1;
        self.clients[client].pending = Some((number, action));
        let leader = self.clients[client].leader.or_else(|| self.discover_leader());
        self.clients[client].leader = leader;
        let timeout = match leader {
            Some(leader) => {
                let at = self.now + self.network.delay();
                self.queue.push(at, leader, SimEvent::Request { client, number, request });
                4 * SECOND + self.network.rng.below(2 * SECOND)
            }
            None => SECOND,
        };
        self.queue.push(
            self.now + timeout,
            EventOwner::Environment,
            SimEvent::Client(client, ClientAction::CheckTimeout(number)),
        );
    }

    /// Retries a request that has had no response, if it is safe to repeat.
    fn handle_timeout(&mut self, number: usize, request_number: u64) {
        let client = &mut self.clients[number];
        let Some((_, action)) = client.pending.filter(|(pending_number, _)| *pending_number == request_number) else { return };
        client.pending = None;
        let was_sent = client.leader.take().is_some();
        if was_sent && action == ClientAction::Submit && client.submission.key.is_none() {
            // Without an idempotency key, a retry might create a second job.
            client.gave_up = true;
            return;
        }
        self.run_client_action(number, action);
    }

    pub fn handle_client_response(&mut self, number: usize, request_number: u64, job: Option<JobId>, response: ClientResponse) {
        let client = &mut self.clients[number];
        let expected = client.pending.filter(|(pending_number, _)| *pending_number == request_number).map(|(_, action)| action);
        if expected.is_some() {
            client.pending = None;
        }
        match response {
            ClientResponse::Accepted => self.handle_job_accepted(number, job),
            ClientResponse::State(state) => self.handle_job_state(number, job, state, expected.is_some()),
            ClientResponse::NotFound => {
                let fact = SimObservation::NotFound { job: job.as_ref() };
                self.checker.observe(self.node, &fact);
            }
            ClientResponse::Done => {
                client.cancelled = true;
                if let Some(job) = &job {
                    self.checker.observe(self.node, &SimObservation::CancelAcknowledged { job });
                }
                self.queue.push(self.now + SECOND, EventOwner::Environment, SimEvent::Client(number, ClientAction::PollStatus));
            }
        }
    }

    fn handle_job_accepted(&mut self, number: usize, job: Option<JobId>) {
        let Some(job) = job else { return };
        let client = &mut self.clients[number];
        let key = client.submission.key.clone();
        note!(self, "client {number} receives the job ID {job}");
        self.checker.observe(self.node, &SimObservation::Acknowledged { job: &job, key: key.as_deref() });
        let client = &mut self.clients[number];
        if client.job.is_none() {
            client.job = Some(job);
            let cancels = client.cancels_after;
            self.queue.push(self.now + SECOND, EventOwner::Environment, SimEvent::Client(number, ClientAction::PollStatus));
            if let Some(after) = cancels {
                self.queue.push(self.now + after, EventOwner::Environment, SimEvent::Client(number, ClientAction::Cancel));
            }
        }
    }

    fn handle_job_state(&mut self, number: usize, job: Option<JobId>, state: JobState, was_polled: bool) {
        let Some(job) = job else { return };
        let client = &mut self.clients[number];
        if let JobState::Ended(outcome) = &state {
            let first = !std::mem::replace(&mut client.ended, true);
            if first {
                self.counts.record_outcome(outcome, client.submission.spec.poison.is_some());
                note!(self, "client {number} sees that {job} has ended");
            }
        } else if was_polled {
            let at = self.now + SECOND + self.network.rng.below(500 * MS);
            self.queue.push(at, EventOwner::Environment, SimEvent::Client(number, ClientAction::PollStatus));
        }
    }
}
