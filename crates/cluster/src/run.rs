//! Scheduling state of a running stage: its workers, the owner of each load unit, and the current step.
//!
//! ```text
//! (opened) ─ StepReady ─▶ step k: shards leased ─ all covered ─▶ complete ─ StepReady ─▶ step k+1 …
//!                           │ worker lost or shard failed: uncovered shards are reassigned at once
//!                           │ straggler: its outstanding shards are executed speculatively
//!                           └ worker joined: preloads its share, and takes it over in the next step
//! ```
//!
//! Leases stay the same from step to step unless the set of workers or their measured throughput changes.

mod exchanging;
mod joining;
mod spreading;
mod straggling;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use self::exchanging::ExchangeRun;
use crate::command::Command;
use crate::id::{Millis, Stage, Step, Token, WorkerId};
use crate::lease::{Lost, StepRun, Tokens};
use crate::membership::Workers;
use crate::note::{Note, Shards, What};
use crate::options::Options;
use crate::pace::Window;
use crate::placement::{Layout, Seats, fill, place, ranges};
use crate::stage::{StagePlan, StageProgress, only};

/// The parts of the scheduler's state that a stage needs in order to issue commands.
pub(crate) struct Context<'a> {
    pub workers: &'a Workers,
    pub tokens: &'a mut Tokens,
    pub options: &'a Options,
    /// Number of stages with a step in progress. A worker serves all of them, one after another.
    pub rivals: u32,
    pub now: Millis,
    pub out: &'a mut Vec<Command>,
}

/// A worker's state within one stage.
#[derive(Debug, Clone)]
struct Member {
    /// The token of the last `OpenStage` command sent to the worker.
    opened: Token,
    /// Whether the worker can be given shards in the next step.
    ready: bool,
    /// Whether the worker has responded to `OpenStage` with `Prepared`.
    answered: bool,
    /// The time at which `OpenStage` is sent again, after a failed attempt to prepare.
    again: Option<Millis>,
}

/// The scheduling state of one open stage.
#[derive(Debug, Clone)]
pub(crate) struct StageRun {
    stage: Stage,
    /// The display name of the stage.
    name: String,
    /// The first shard of each load unit, followed by the total number of shards.
    cuts: Vec<u32>,
    sticky: Option<u64>,
    max_workers: Option<u32>,
    members: BTreeMap<WorkerId, Member>,
    /// The current owner of each load unit. It may name a worker that has left.
    home: Vec<Option<WorkerId>>,
    /// The units that joining workers preload and will take over, with the future owner of each.
    promised: BTreeMap<usize, WorkerId>,
    /// The shard ranges of each worker as of the last placement. They are leased under `token`.
    layout: Layout,
    token: Token,
    /// The most recent token issued for this stage. A stage's tokens increase across all of its workers.
    latest: Token,
    /// Whether the layout is out of date.
    stale: bool,
    /// The workers that have units in this step that are not in their cache yet.
    cold: BTreeSet<WorkerId>,
    /// The workers whose shards were executed speculatively in this step.
    late: BTreeSet<WorkerId>,
    /// The worker that received the speculative lease for each unit in this step.
    helped: BTreeMap<usize, WorkerId>,
    /// Recent step timings, from which workers' throughput is estimated.
    window: Window,
    /// The median time that workers needed for the last step.
    usual: Option<Millis>,
    pub step: Option<StepRun>,
    /// Present during a reduce-scatter step.
    exchange: Option<ExchangeRun>,
    /// The workers that held partials in the last such step.
    last_holders: Vec<WorkerId>,
    /// Whether that step was completed.
    was_reduced: bool,
}

impl StageRun {
    /// Creates a stage without workers. `cuts` comes from the plan, and `home` holds the initial owner of each unit.
    pub fn new(stage: Stage, plan: &StagePlan, cuts: Vec<u32>, home: Vec<Option<WorkerId>>) -> Self {
        Self {
            name: plan.name(&stage),
            stage,
            cuts,
            sticky: plan.sticky,
            max_workers: plan.max_workers,
            members: BTreeMap::new(),
            home,
            promised: BTreeMap::new(),
            layout: BTreeMap::new(),
            token: Token::default(),
            latest: Token::default(),
            stale: true,
            cold: BTreeSet::new(),
            late: BTreeSet::new(),
            helped: BTreeMap::new(),
            window: Window::default(),
            usual: None,
            step: None,
            exchange: None,
            last_holders: Vec::new(),
            was_reduced: false,
        }
    }

    /// Returns the display name of the stage.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn shards(&self) -> u32 {
        self.cuts.last().copied().unwrap_or(0)
    }

    /// Returns whether a step has begun and is not complete.
    pub fn is_under_way(&self) -> bool {
        self.exchange.is_some() || self.step.as_ref().is_some_and(|step| !step.is_complete())
    }

    /// Returns the median time that workers needed for the last step.
    pub fn usual(&self) -> Option<Millis> {
        self.usual
    }

    pub fn members(&self) -> impl Iterator<Item = WorkerId> {
        self.members.keys().copied()
    }

    /// Returns the key of the encoded view and the current layout, if they are worth caching for later stages.
    pub fn memory(&self) -> Option<(u64, Layout)> {
        // A stage with a worker limit would leave the next stage unbalanced, and one that ran no step has cached no
        // shards.
        let key = self.sticky.filter(|_| !self.is_limited() && !self.layout.is_empty())?;
        Some((key, ranges(&self.cuts, self.home.iter().copied())))
    }

    pub fn owed(&self, worker: WorkerId) -> u32 {
        self.step.as_ref().map_or(0, |step| step.owed(worker))
    }

    pub fn progress(&self) -> StageProgress {
        let step = self.step.as_ref();
        StageProgress {
            stage: self.stage.clone(),
            step: step.map(|step| step.step),
            shards: self.shards(),
            covered: step.map_or(0, StepRun::covered),
            waiting: step.map_or(0, StepRun::waiting),
            busy: step.map_or(0, StepRun::busy),
            workers: self.members.len(),
            preparing: self.members.values().filter(|member| !member.answered).count(),
        }
    }

    /// Returns whether the stage limits its number of workers.
    pub fn is_limited(&self) -> bool {
        self.max_workers.is_some()
    }

    /// Returns the number of shards that each worker currently owns.
    fn held(&self) -> BTreeMap<WorkerId, u32> {
        let mut held = BTreeMap::new();
        for (worker, pair) in self.home.iter().zip(self.cuts.windows(2)) {
            if let Some(worker) = worker {
                *held.entry(*worker).or_default() += pair[1] - pair[0];
            }
        }
        held
    }

    /// Handles the start of a drain: the worker gets no new leases, but still delivers its outstanding shards.
    pub fn drained(&mut self, worker: WorkerId, cx: &mut Context) {
        if self.members.contains_key(&worker) {
            self.stale = true;
            self.promised.retain(|_, owner| *owner != worker);
            let owed = self.owed(worker);
            let text = format!("worker {worker} is draining: it finishes its {owed} outstanding shards and gets no new ones");
            self.note(What::Leaving, Some(worker), Vec::new(), text, cx);
        }
    }

    /// Removes a worker and revokes its leases. Returns `None` if it was not a member of the stage.
    pub fn remove(&mut self, worker: WorkerId) -> Option<Lost> {
        self.members.remove(&worker)?;
        self.lose_holder(worker);
        self.stale = true;
        self.promised.retain(|_, owner| *owner != worker);
        Some(self.step.as_mut().map(|step| step.revoke(worker)).unwrap_or_default())
    }

    /// Emits a note about the loss of a worker.
    pub fn note_loss(&self, worker: WorkerId, owed: &[Range<u32>], reason: &str, cx: &mut Context) {
        let between = self.between();
        let text = match owed {
            [] => format!("worker {worker} lost {between} with no shards outstanding: {reason}"),
            owed => format!("worker {worker} lost {between} with {} outstanding: {reason}", Shards(owed)),
        };
        self.note(What::Lost, Some(worker), owed.to_vec(), text, cx);
    }

    fn between(&self) -> String {
        match &self.step {
            Some(run) => format!("between steps {} and {}", run.step, run.step.next()),
            None => "before the first step".to_owned(),
        }
    }

    fn note(&self, what: What, worker: Option<WorkerId>, shards: Vec<Range<u32>>, text: String, cx: &mut Context) {
        let step = self.step.as_ref().map(|step| step.step);
        cx.out.push(Command::Note(Note { stage: self.stage.clone(), step, worker, shards, what, text }));
    }

    /// Begins a step and leases its shards. Does nothing if a step is in progress or `step` is not after the last one.
    pub fn begin(&mut self, step: Step, cx: &mut Context) {
        if self.is_under_way() || self.step.as_ref().is_some_and(|last| last.step >= step) {
            return;
        }
        (self.cold, self.late, self.helped) = Default::default();
        let mut run = StepRun::new(step, self.shards(), cx.now);
        if run.is_complete() {
            cx.out.push(Command::CompleteStep { stage: self.stage.clone(), step });
        } else if self.refresh(cx) {
            for (worker, ranges) in &self.layout {
                if cx.workers.reserved().contains_key(worker) {
                    // The worker is reserved for a suspect shard. Defer its share, so that a crash does not affect
                    // those shards too.
                    run.set_aside(ranges.clone());
                    continue;
                }
                run.grant(*worker, self.token, ranges.clone(), cx.now);
                let (stage, ranges) = (self.stage.clone(), ranges.clone());
                cx.out.push(Command::Compute { worker: *worker, stage, step, token: self.token, ranges });
            }
        } else {
            run.set_aside(only(0..self.shards()));
        }
        self.step = Some(run);
    }

    /// Returns the weights of the members that get a share of the stage.
    fn seats(&self, workers: &Workers) -> Seats {
        self.seats_by(|worker| workers.weight(worker))
    }

    /// Returns the weights of the members that can be given shards now, which excludes reserved workers.
    fn free_seats(&self, workers: &Workers) -> Seats {
        self.seats_by(|worker| workers.free_weight(worker))
    }

    /// Returns the weights of the ready members or, if none is ready, of all members.
    fn seats_by(&self, weight: impl Fn(WorkerId) -> Option<u64>) -> Seats {
        let seats = |ready: bool| -> Seats {
            let members = self.members.iter().filter(|(_, member)| member.ready || !ready);
            members.filter_map(|(id, _)| weight(*id).map(|weight| (*id, weight))).collect()
        };
        let ready = seats(true);
        if ready.is_empty() { seats(false) } else { ready }
    }

    /// Marks the layout as stale after a member's weight has changed, so that it is rebalanced before the next step.
    pub fn reweigh(&mut self, worker: WorkerId) {
        self.stale |= self.members.contains_key(&worker);
    }

    /// Recomputes the layout if it is stale. Returns false if no worker is available.
    fn refresh(&mut self, cx: &mut Context) -> bool {
        if self.stale {
            let seats = self.seats(cx.workers);
            if seats.is_empty() {
                return false;
            }
            let owners = self.owners(&seats, cx.workers);
            self.settle(owners, cx);
            self.promised.retain(|_, worker| !seats.contains_key(worker));
            self.stale = false;
            self.token = self.mint(cx);
        }
        if self.token < self.latest {
            self.token = self.mint(cx);
        }
        true
    }

    /// Returns the next owner of each unit. A unit that is promised to a worker that is not ready yet stays with its
    /// current owner.
    fn owners(&self, seats: &Seats, workers: &Workers) -> Vec<WorkerId> {
        if self.promised.is_empty() {
            return place(&self.cuts, &self.home, seats);
        }
        let target = self.target(&[], workers);
        let stays = |(unit, owner): (usize, WorkerId)| match seats.contains_key(&owner) {
            true => Some(owner),
            false => self.home[unit].filter(|home| seats.contains_key(home)),
        };
        let home: Vec<_> = target.into_iter().enumerate().map(stays).collect();
        fill(&self.cuts, &home, seats)
    }

    /// Applies a new placement, and emits a note if shards moved.
    fn settle(&mut self, owners: Vec<WorkerId>, cx: &mut Context) {
        let mut moved = BTreeMap::<WorkerId, Vec<Range<u32>>>::new();
        for (unit, owner) in owners.iter().enumerate() {
            if self.home[unit] != Some(*owner) {
                if self.promised.get(&unit) != Some(owner) {
                    self.cold.insert(*owner);
                }
                let range = self.cuts[unit]..self.cuts[unit + 1];
                crate::stage::push_joined(moved.entry(*owner).or_default(), range);
            }
        }
        let first = self.layout.is_empty();
        self.home = owners.into_iter().map(Some).collect();
        self.layout = ranges(&self.cuts, self.home.iter().copied());
        self.window = Window::default();
        if !first && !moved.is_empty() {
            let taken = moved.iter().take(8).map(|(worker, shards)| format!("worker {worker} takes {}", Shards(shards)));
            let rest = if moved.len() > 8 { format!("; and {} more workers take shards", moved.len() - 8) } else { String::new() };
            let text = format!("shards move {}: {}{rest}", self.between(), taken.collect::<Vec<_>>().join("; "));
            let mut shards: Vec<_> = moved.into_values().flatten().collect();
            shards.sort_by_key(|range| range.start);
            self.note(What::Moved, None, shards, text, cx);
        }
    }

    fn mint(&mut self, cx: &mut Context) -> Token {
        self.latest = cx.tokens.mint();
        self.latest
    }

    fn unit(&self, shard: u32) -> usize {
        self.cuts.partition_point(|cut| *cut <= shard) - 1
    }
}
