//! Simulated clients. Each submits one job, retries until it gets a response, polls the job's status and may cancel it.
//! Some send duplicate submissions.

use sheaf_cluster::{JobId, JobState, Millis};

use super::agenda::{Happening, MS, Owner, SECOND};
use super::invariants::Fact;
use super::problem::{Work, problems};
use super::rng::Rng;
use super::world::World;

/// The effect of a poison shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PoisonKind {
    /// It crashes the worker that computes it.
    Kills,
    /// It cannot be read.
    Unreadable,
}

/// A shard that cannot be computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Poison {
    pub shard: u32,
    pub kind: PoisonKind,
}

impl Poison {
    /// Returns whether the poison affects a stage. It is in the data, so it affects every stage that reads shards.
    pub fn is_in(self, work: Work) -> bool {
        work.view().is_some()
    }
}

/// The definition of a simulated job.
#[derive(Debug, Clone)]
pub(super) struct JobSpec {
    /// The index of the training problem.
    pub problem: usize,
    /// Whether the prepare phase is a single task on one worker.
    pub writes: bool,
    pub poison: Option<Poison>,
}

/// A job submission.
#[derive(Debug, Clone)]
pub(super) struct Ticket {
    pub spec: JobSpec,
    pub key: Option<String>,
    pub namespace: String,
    pub priority: i32,
    pub deadline_ms: Option<u64>,
    /// The time at which the coordinator received the submission.
    pub accepted: Millis,
}

/// A request from a client.
#[derive(Debug, Clone)]
pub(super) enum Request {
    Submit(Ticket),
    Show(JobId),
    Cancel(JobId),
}

/// A response to a client.
#[derive(Debug, Clone)]
pub(super) enum Answer {
    Accepted,
    State(JobState),
    NotFound,
    Done,
}

/// The next action of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Errand {
    Submit,
    Look,
    Cancel,
    /// Checks whether the request with this number has timed out.
    Check(u64),
}

/// A client and its job.
#[derive(Debug)]
pub(super) struct Client {
    ticket: Ticket,
    /// The number of copies in which the first submission is sent.
    copies: u64,
    cancels_after: Option<u64>,
    cancelled: bool,
    pub job: Option<JobId>,
    pub ended: bool,
    /// Whether the client has stopped retrying.
    pub gave_up: bool,
    /// The number and action of the request that is awaiting a response.
    waits: Option<(u64, Errand)>,
    next: u64,
}

impl Client {
    pub fn new(number: usize, rng: &mut Rng, poison: u64, deadlines: u64) -> Self {
        let problem = rng.below(problems().len() as u64) as usize;
        let shards = problems()[problem].shards.len() as u64;
        let kind = if rng.chance(500) { PoisonKind::Kills } else { PoisonKind::Unreadable };
        let poison = rng.chance(poison).then(|| Poison { shard: rng.below(shards) as u32, kind });
        let key = (!rng.chance(100)).then(|| format!("key{number}"));
        let ticket = Ticket {
            spec: JobSpec { problem, writes: rng.chance(300), poison },
            key,
            namespace: format!("n{}", rng.below(3)),
            priority: rng.below(3) as i32 - 1,
            deadline_ms: rng.chance(deadlines).then(|| rng.between(2_000, 60_000)),
            accepted: Millis(0),
        };
        Self {
            copies: if rng.chance(300) { rng.between(2, 5) } else { 1 },
            cancels_after: rng.chance(120).then(|| rng.below(15 * SECOND)),
            cancelled: false,
            ticket,
            job: None,
            ended: false,
            gave_up: false,
            waits: None,
            next: 1,
        }
    }

    /// Returns whether the client has nothing left to do.
    pub fn is_done(&self) -> bool {
        self.ended || self.gave_up
    }
}

impl World {
    pub fn client_acts(&mut self, number: usize, errand: Errand) {
        let client = &mut self.clients[number];
        if client.is_done() {
            return;
        }
        match errand {
            Errand::Submit if client.job.is_none() => {
                // Without an idempotency key, a duplicate submission would create a second job.
                let copies = if client.ticket.key.is_some() { std::mem::replace(&mut client.copies, 1) } else { 1 };
                let request = Request::Submit(client.ticket.clone());
                for copy in 0..copies {
                    if copy > 0 {
                        self.counts.fault("duplicate submit");
                    }
                    self.request(number, request.clone(), errand);
                }
            }
            Errand::Look => {
                if let Some(job) = client.job.clone() {
                    self.request(number, Request::Show(job), errand);
                }
            }
            Errand::Cancel if !client.cancelled => {
                if let Some(job) = client.job.clone() {
                    self.watch.book.cancelled(&job);
                    self.counts.fault("cancel");
                    self.request(number, Request::Cancel(job), errand);
                }
            }
            Errand::Check(asked) => self.check(number, asked),
            Errand::Submit | Errand::Cancel => {}
        }
    }

    fn request(&mut self, client: usize, request: Request, errand: Errand) {
        let number = self.clients[client].next;
        self.clients[client].next += 1;
        self.clients[client].waits = Some((number, errand));
        if self.coordinator.serving().is_some() {
            let at = self.now + self.network.delay();
            self.agenda.push(at, self.coordinator.owner(), Happening::Request { client, number, request });
        }
        let patience = 4 * SECOND + self.network.rng.below(2 * SECOND);
        self.agenda.push(self.now + patience, Owner::Nature, Happening::Client(client, Errand::Check(number)));
    }

    /// Retries a request that has had no response, if it is safe to repeat.
    fn check(&mut self, number: usize, asked: u64) {
        let client = &mut self.clients[number];
        let Some((_, errand)) = client.waits.filter(|(waited, _)| *waited == asked) else { return };
        client.waits = None;
        if errand == Errand::Submit && client.ticket.key.is_none() {
            // Without an idempotency key, a retry might create a second job.
            client.gave_up = true;
            return;
        }
        self.client_acts(number, errand);
    }

    pub fn client_hears(&mut self, number: usize, asked: u64, job: Option<JobId>, answer: Answer) {
        let client = &mut self.clients[number];
        let expected = client.waits.filter(|(waited, _)| *waited == asked).map(|(_, errand)| errand);
        if expected.is_some() {
            client.waits = None;
        }
        match answer {
            Answer::Accepted => self.accepted(number, job),
            Answer::State(state) => self.saw(number, job, state, expected.is_some()),
            Answer::NotFound => {
                let fact = Fact::NotFound { job: job.as_ref() };
                self.watch.see(&fact);
            }
            Answer::Done => {
                client.cancelled = true;
                self.agenda.push(self.now + SECOND, Owner::Nature, Happening::Client(number, Errand::Look));
            }
        }
    }

    fn accepted(&mut self, number: usize, job: Option<JobId>) {
        let Some(job) = job else { return };
        let client = &mut self.clients[number];
        let key = client.ticket.key.clone();
        note!(self, "client {number} receives the job ID {job}");
        self.watch.see(&Fact::Acknowledged { job: &job, key: key.as_deref() });
        let client = &mut self.clients[number];
        if client.job.is_none() {
            client.job = Some(job);
            let cancels = client.cancels_after;
            self.agenda.push(self.now + SECOND, Owner::Nature, Happening::Client(number, Errand::Look));
            if let Some(after) = cancels {
                self.agenda.push(self.now + after, Owner::Nature, Happening::Client(number, Errand::Cancel));
            }
        }
    }

    fn saw(&mut self, number: usize, job: Option<JobId>, state: JobState, asked: bool) {
        let Some(job) = job else { return };
        let client = &mut self.clients[number];
        if let JobState::Ended(outcome) = &state {
            let first = !std::mem::replace(&mut client.ended, true);
            if first {
                self.counts.ended(outcome, client.ticket.spec.poison.is_some());
                note!(self, "client {number} sees that {job} has ended");
            }
        } else if asked {
            let at = self.now + SECOND + self.network.rng.below(500 * MS);
            self.agenda.push(at, Owner::Nature, Happening::Client(number, Errand::Look));
        }
    }
}
