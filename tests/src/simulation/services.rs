//! The simulated gRPC services, through which a leader serves workers and clients. A deposed leader serves them too,
//! until it steps down.

use sheaf_cluster_scheduler::{ClusterLogEntry, JobId, LogEntryReply, Millis, SchedulerEvent, WorkerId};

use super::coverage::FailoverSituation;
use super::event_queue::{Continuation, EventOwner, JobRead, SimEvent};
use super::invariants::SimObservation;
use super::job::JobSubmission;
use super::messages::{CallRequest, CallResponse, ClientRequest, ClientResponse, CoordinatorFrame, WorkerCall, WorkerFrame};
use super::mutation::SimMutation;
use super::store::StoreWrite;
use super::world::SimWorld;

/// The worker service.
impl SimWorld {
    pub fn handle_worker_frame(&mut self, connection: u64, frame: WorkerFrame) {
        let Some(link) = self.network.connections.get(&connection) else { return };
        let machine = link.machine;
        match (link.id, frame) {
            (None, WorkerFrame::Hello { threads }) => self.handle_worker_hello(connection, machine, threads),
            (Some(worker), WorkerFrame::Heartbeat) => self.send_to_scheduler(SchedulerEvent::Heartbeat { worker }, None),
            (Some(worker), WorkerFrame::Draining) => self.send_to_scheduler(SchedulerEvent::DrainRequested { worker }, None),
            (Some(worker), WorkerFrame::Prepared { stage, token }) => {
                self.send_to_scheduler(SchedulerEvent::Prepared { worker, stage, token }, None);
            }
            (Some(worker), WorkerFrame::Failed { stage, token, shard, message }) => {
                self.send_to_scheduler(
                    SchedulerEvent::ShardFailed { worker, stage, token, shard, retry: true, is_worker_local: false, message },
                    None,
                );
            }
            (Some(worker), WorkerFrame::Returned { stage, token, shards }) => {
                self.send_to_scheduler(SchedulerEvent::ShardsReturned { worker, stage, token, ranges: shards }, None);
            }
            (Some(worker), WorkerFrame::LoopProgress { stage, step, token, is_finished }) => {
                self.handle_loop_progress(worker, stage, step, token, is_finished);
            }
            (id, frame) => self.report_violation("protocol", format!("worker {id:?} sent the unexpected frame {frame:?}")),
        }
    }

    fn handle_worker_hello(&mut self, connection: u64, machine: usize, threads: u32) {
        let term = self.coordinators[self.node].durable.term;
        let Some(leader) = self.leader() else { return };
        leader.last_worker += 1;
        let worker = WorkerId(leader.last_worker);
        leader.sessions.insert(worker, connection);
        if let Some(link) = self.network.connections.get_mut(&connection) {
            link.id = Some(worker);
        }
        note!(self, "machine {machine} joins coordinator {} as worker {worker}", self.node);
        self.send_down(connection, CoordinatorFrame::Welcome { worker, term });
        self.send_to_scheduler(SchedulerEvent::WorkerJoined { worker, threads }, None);
    }

    pub fn handle_stream_closed(&mut self, connection: u64) {
        let id = self.network.connections.get(&connection).and_then(|link| link.id);
        self.close_connection(connection, false, false);
        let (Some(worker), Some(leader)) = (id, self.leader()) else { return };
        leader.sessions.remove(&worker);
        self.send_to_scheduler(SchedulerEvent::WorkerLost { worker, reason: "its control stream broke".to_owned() }, None);
    }

    pub fn handle_worker_call(&mut self, call: WorkerCall) {
        match call.request.clone() {
            CallRequest::FetchStageSpec { work } => self.send_reply(&call, CallResponse::StageSpec(work)),
            CallRequest::FetchStepInput { stage, step } => {
                let entry = self.leader().and_then(|leader| leader.stages.get(&stage));
                let message = entry.filter(|entry| entry.step == step).map(|entry| entry.step_input.clone());
                self.send_reply(&call, CallResponse::StepInput(message));
            }
            CallRequest::PushState { stage, token, output } => {
                self.handle_loop_state(&stage, token, output);
                self.send_reply(&call, CallResponse::Pushed);
            }
            CallRequest::Push(blocks) => {
                self.handle_blocks(blocks);
                self.send_reply(&call, CallResponse::Pushed);
            }
        }
    }
}

/// The job service.
impl SimWorld {
    pub fn handle_client_request(&mut self, client: usize, number: u64, request: ClientRequest) {
        if self.is_deposed() {
            self.counts.record_situation(FailoverSituation::DeposedLeaderRequest);
        }
        let (job, cancels) = match request {
            ClientRequest::Submit(submission) => {
                let submission = JobSubmission { accepted: self.clock(), ..submission };
                let write = StoreWrite::PutDocument(format!("client {client}"));
                return self.write_store(write, Some(Continuation::SpecStored { client, number, submission }));
            }
            ClientRequest::Show(job) => (job, false),
            ClientRequest::Cancel(job) => (job, true),
        };
        let read = JobRead { client, number, job, cancels, committed_before: self.committed_entries };
        match self.mutation {
            Some(SimMutation::ReadWithoutQuorum) => self.read_job(read),
            _ => self.confirm_leadership(Continuation::ReadJob(read)),
        }
    }

    /// Reads a job's record from the local replica, and then reports the job's state or proposes its cancellation.
    pub fn read_job(&mut self, read: JobRead) {
        let JobRead { client, number, job, cancels, committed_before } = read;
        let machine = &mut self.coordinators[self.node];
        self.checker.observe(self.node, &SimObservation::StateRead { applied: machine.applied, committed_before });
        let (Some(leader), Some(record)) = (machine.leader.as_mut(), machine.durable.jobs.get(&job)) else {
            return self.send_response(client, number, Some(job), ClientResponse::NotFound);
        };
        if !cancels {
            leader.watchers.insert((job.clone(), client));
            let response = ClientResponse::State(record.state.clone());
            self.send_response(client, number, Some(job), response);
        } else if record.has_ended() {
            self.send_response(client, number, Some(job), ClientResponse::Done);
        } else {
            let entry = ClusterLogEntry::CancelRequested { job: job.clone(), now: self.clock() };
            self.propose(entry, Continuation::Cancelled { client, number, job });
        }
    }

    pub fn propose_job(&mut self, client: usize, number: u64, submission: JobSubmission) {
        let job = JobId(format!("J{:04}", self.next_job));
        self.next_job += 1;
        let (accepted, key) = (submission.accepted, submission.key.clone());
        self.checker.reference.record_submission(&job, submission.spec.clone());
        if self.mutation == Some(SimMutation::AcknowledgeBeforeSync) {
            self.send_response(client, number, Some(job.clone()), ClientResponse::Accepted);
        }
        let entry = ClusterLogEntry::JobSubmitted {
            job,
            key,
            spec: format!("client {client}"),
            priority: submission.priority,
            namespace: submission.namespace.clone(),
            deadline: submission.deadline_ms.map(|span| accepted.plus(Millis(span))),
            now: accepted,
        };
        self.propose(entry, Continuation::Submitted { client, number, submission });
    }

    pub fn handle_job_logged(&mut self, client: usize, number: u64, submission: JobSubmission, reply: Option<LogEntryReply>) {
        let Some(LogEntryReply::Submitted { job, is_new }) = reply else {
            return self.report_violation("protocol", format!("unexpected reply to a submission: {reply:?}"));
        };
        if is_new {
            let deadline = submission.deadline_ms.map(|span| submission.accepted.plus(Millis(span)));
            let (namespace, priority, submitted) = (submission.namespace, submission.priority, submission.accepted);
            self.send_to_scheduler(
                SchedulerEvent::JobQueued { job: job.clone(), namespace, priority, deadline, submitted },
                None,
            );
        }
        self.send_response(client, number, Some(job), ClientResponse::Accepted);
    }

    pub fn send_response(&mut self, client: usize, number: u64, job: Option<JobId>, response: ClientResponse) {
        if let (Some(job), ClientResponse::State(state)) = (&job, &response) {
            self.checker.observe(self.node, &SimObservation::StateReported { job, state });
        }
        let at = self.now + self.network.delay();
        self.queue.push(at, EventOwner::Environment, SimEvent::Response { client, number, job, response });
    }
}
