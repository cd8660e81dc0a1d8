//! Simulation reports: the statistics and outcome of one run, and a summary over many seeds.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use sheaf_cluster::{FailKind, Outcome};

use super::mutation::Mutation;
use super::world::run;

/// The number of failures per invariant that a summary keeps.
const KEEP: usize = 3;

/// The counters of one run, or their sums over many runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of simulation events.
    pub events: u64,
    /// The number of events that the scheduler processed.
    pub decisions: u64,
    /// The number of completed steps.
    pub steps: u64,
    /// The number of rejected blocks.
    pub refused: u64,
    /// The number of committed checkpoints.
    pub checkpoints: u64,
    /// The number of jobs that resumed from a checkpoint.
    pub resumed: u64,
    /// The number of coordinator crashes and restarts.
    pub coordinator_restarts: u64,
    /// The simulated time in microseconds.
    pub simulated: u64,
    /// The number of injected faults, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// The number of ended jobs, by outcome.
    pub ends: BTreeMap<&'static str, u64>,
}

impl Counts {
    /// Counts a fault.
    pub(super) fn fault(&mut self, kind: &'static str) {
        *self.faults.entry(kind).or_default() += 1;
    }

    /// Counts the outcome of a job. `poisoned` is whether the job had a poison shard.
    pub(super) fn ended(&mut self, outcome: &Outcome, poisoned: bool) {
        let kind = match outcome {
            Outcome::Succeeded { .. } => "succeeded",
            Outcome::Cancelled => "cancelled",
            Outcome::Failed { kind: FailKind::Deadline, .. } => "failed: deadline exceeded",
            Outcome::Failed { kind: FailKind::Data, .. } if poisoned => "failed: poison shard",
            Outcome::Failed { kind: FailKind::Data, message, .. } if message.contains("ended") => "failed: shard wrongly suspected",
            Outcome::Failed { kind: FailKind::Data, .. } => "failed: spill disk full",
            Outcome::Failed { .. } => "failed: other reason",
        };
        *self.ends.entry(kind).or_default() += 1;
    }

    fn add(&mut self, other: &Counts) {
        self.events += other.events;
        self.decisions += other.decisions;
        self.steps += other.steps;
        self.refused += other.refused;
        self.checkpoints += other.checkpoints;
        self.resumed += other.resumed;
        self.coordinator_restarts += other.coordinator_restarts;
        self.simulated += other.simulated;
        for (kind, count) in &other.faults {
            *self.faults.entry(kind).or_default() += count;
        }
        for (kind, count) in &other.ends {
            *self.ends.entry(kind).or_default() += count;
        }
    }
}

/// The result of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// The seed.
    pub seed: u64,
    /// The name of the run's profile.
    pub character: &'static str,
    /// The hash of the whole trace.
    pub hash: u64,
    /// The number of lines in the trace.
    pub lines: u64,
    /// The run's counters.
    pub counts: Counts,
    /// The first invariant violation, if any.
    pub failure: Option<Failure>,
}

/// An invariant violation, with the information needed to replay it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The name of the run's profile.
    pub character: &'static str,
    /// The name of the violated invariant.
    pub invariant: &'static str,
    /// A description of the violation.
    pub what: String,
    /// The simulated time of the violation, in microseconds.
    pub at: u64,
    /// The deliberate bug that was injected, if any.
    pub mutation: Option<Mutation>,
    /// The last lines of the trace.
    pub last: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.last {
            writeln!(f, "{line}")?;
        }
        let seconds = self.at as f64 / 1e6;
        writeln!(f, "seed {} ({}) violates `{}` after {seconds:.3} s: {}", self.seed, self.character, self.invariant, self.what)?;
        let mutation = self.mutation.map_or_else(String::new, |mutation| format!(" --mutation {}", mutation.name()));
        write!(f, "replay: cargo run -p sheaf-tests --features tools --bin simulate -- --seed {}{mutation} --trace", self.seed)
    }
}

/// The aggregated results of many runs.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    /// The number of runs.
    pub runs: u64,
    /// The number of runs, by profile.
    pub characters: BTreeMap<&'static str, u64>,
    /// The sums of the runs' counters.
    pub counts: Counts,
    /// The simulated time of the longest run, in microseconds.
    pub longest: u64,
    /// The number of failed runs, by invariant.
    pub failed: BTreeMap<&'static str, u64>,
    /// The first few failures of each invariant, sorted by seed.
    pub failures: Vec<Failure>,
}

impl Summary {
    fn add(&mut self, verdict: Verdict) {
        self.runs += 1;
        *self.characters.entry(verdict.character).or_default() += 1;
        self.counts.add(&verdict.counts);
        self.longest = self.longest.max(verdict.counts.simulated);
        if let Some(failure) = verdict.failure {
            *self.failed.entry(failure.invariant).or_default() += 1;
            self.failures.push(failure);
            self.failures.sort_by_key(|failure| failure.seed);
            let mut kept: BTreeMap<&'static str, usize> = BTreeMap::new();
            self.failures.retain(|failure| {
                let count = kept.entry(failure.invariant).or_default();
                *count += 1;
                *count <= KEEP
            });
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = &self.counts;
        let hours = counts.simulated as f64 / 3.6e9;
        let mut line = |name: &str, value: String| writeln!(f, "  {name:<40} {value:>14}");
        line("runs", self.runs.to_string())?;
        line("failed runs", self.failed.values().sum::<u64>().to_string())?;
        for (invariant, count) in &self.failed {
            line(&format!("  violating `{invariant}`"), count.to_string())?;
        }
        line("events", counts.events.to_string())?;
        line("scheduler events", counts.decisions.to_string())?;
        line("steps completed", counts.steps.to_string())?;
        line("blocks rejected", counts.refused.to_string())?;
        line("checkpoints committed", counts.checkpoints.to_string())?;
        line("jobs resumed from a checkpoint", counts.resumed.to_string())?;
        line("coordinator restarts", counts.coordinator_restarts.to_string())?;
        line("simulated time, hours", format!("{hours:.1}"))?;
        line("longest run, simulated seconds", format!("{:.1}", self.longest as f64 / 1e6))?;
        line("faults injected", counts.faults.values().sum::<u64>().to_string())?;
        for (kind, count) in &counts.faults {
            line(&format!("  {kind}"), count.to_string())?;
        }
        line("jobs ended", counts.ends.values().sum::<u64>().to_string())?;
        for (kind, count) in &counts.ends {
            line(&format!("  {kind}"), count.to_string())?;
        }
        for (kind, count) in &self.characters {
            line(&format!("runs with profile {kind}"), count.to_string())?;
        }
        Ok(())
    }
}

/// Runs `runs` consecutive seeds, starting at `first`, on a pool of threads. If `until_failure` is set, it stops after
/// the first failure.
pub fn many(first: u64, runs: u64, threads: usize, mutation: Option<Mutation>, until_failure: bool) -> Summary {
    let (next, stop) = (AtomicU64::new(first), AtomicBool::new(false));
    let summary = Mutex::new(Summary::default());
    let work = || {
        while !stop.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + runs {
                return;
            }
            let verdict = run(seed, mutation, false);
            stop.fetch_or(until_failure && verdict.failure.is_some(), Ordering::Relaxed);
            summary.lock().unwrap_or_else(std::sync::PoisonError::into_inner).add(verdict);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(work);
        }
    });
    summary.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner)
}
