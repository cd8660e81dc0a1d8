//! Simulation reports: the statistics and outcome of one run, and a summary over many seeds.

use std::collections::BTreeMap;
use std::fmt;

use sheaf_cluster_scheduler::{FailKind, JobOutcome};

use super::coverage::FailoverSituation;
use super::mutation::SimMutation;

/// The number of failures per invariant that a summary keeps.
const MAX_FAILURES_PER_INVARIANT: usize = 3;

/// The counters of one run, or their sums over many runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SimulationCounts {
    /// The number of simulation events.
    pub events: u64,
    /// The number of events that the scheduler processed.
    pub scheduler_events: u64,
    /// The number of completed steps.
    pub steps: u64,
    /// The number of rejected blocks.
    pub rejected_blocks: u64,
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
    pub outcomes: BTreeMap<&'static str, u64>,
    situations: BTreeMap<FailoverSituation, u64>,
}

impl SimulationCounts {
    /// Returns the number of times that a situation occurred.
    pub fn occurrences(&self, situation: FailoverSituation) -> u64 {
        self.situations.get(&situation).copied().unwrap_or(0)
    }

    /// Counts a situation.
    pub(super) fn record_situation(&mut self, situation: FailoverSituation) {
        *self.situations.entry(situation).or_default() += 1;
    }

    /// Counts a fault.
    pub(super) fn record_fault(&mut self, kind: &'static str) {
        *self.faults.entry(kind).or_default() += 1;
    }

    /// Counts the outcome of a job. `poisoned` is whether the job had a poison shard.
    pub(super) fn record_outcome(&mut self, outcome: &JobOutcome, poisoned: bool) {
        let kind = match outcome {
            JobOutcome::Succeeded { .. } => "succeeded",
            JobOutcome::Cancelled => "cancelled",
            JobOutcome::Failed { kind: FailKind::Deadline, .. } => "failed: deadline exceeded",
            JobOutcome::Failed { kind: FailKind::Data, .. } if poisoned => "failed: poison shard",
            JobOutcome::Failed { kind: FailKind::Data, .. } => "failed: spill disk full",
            JobOutcome::Failed { .. } => "failed: other reason",
        };
        *self.outcomes.entry(kind).or_default() += 1;
    }

    fn add(&mut self, other: &SimulationCounts) {
        self.events += other.events;
        self.scheduler_events += other.scheduler_events;
        self.steps += other.steps;
        self.rejected_blocks += other.rejected_blocks;
        self.checkpoints += other.checkpoints;
        self.resumed += other.resumed;
        self.coordinator_restarts += other.coordinator_restarts;
        self.simulated += other.simulated;
        for (kind, count) in &other.faults {
            *self.faults.entry(kind).or_default() += count;
        }
        for (kind, count) in &other.outcomes {
            *self.outcomes.entry(kind).or_default() += count;
        }
        for (situation, count) in &other.situations {
            *self.situations.entry(*situation).or_default() += count;
        }
    }
}

/// The result of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimulationResult {
    /// The seed.
    pub seed: u64,
    /// The name of the run's profile.
    pub profile: &'static str,
    /// The hash of the whole trace.
    pub hash: u64,
    /// The number of lines in the trace.
    pub lines: u64,
    /// The run's counters.
    pub counts: SimulationCounts,
    /// The first invariant violation, if any.
    pub failure: Option<SimulationFailure>,
}

/// An invariant violation, with the information needed to replay it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimulationFailure {
    /// The seed.
    pub seed: u64,
    /// The name of the run's profile.
    pub profile: &'static str,
    /// The name of the violated invariant.
    pub invariant: &'static str,
    /// A description of the violation.
    pub description: String,
    /// The simulated time of the violation, in microseconds.
    pub at: u64,
    /// The deliberate bug that was injected, if any.
    pub mutation: Option<SimMutation>,
    /// The last lines of the trace.
    pub trace_tail: Vec<String>,
}

impl fmt::Display for SimulationFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.trace_tail {
            writeln!(f, "{line}")?;
        }
        let seconds = self.at as f64 / 1e6;
        writeln!(
            f,
            "seed {} ({}) violates `{}` after {seconds:.3} s: {}",
            self.seed, self.profile, self.invariant, self.description
        )?;
        let mutation = self.mutation.map_or_else(String::new, |mutation| format!(" --mutation {}", mutation.name()));
        write!(f, "replay: cargo run -p sheaf-tests --features tools --bin simulate -- --seed {}{mutation} --trace", self.seed)
    }
}

/// The aggregated results of many runs.
#[derive(Debug, Clone, Default)]
pub struct SimulationSummary {
    /// The number of runs.
    pub runs: u64,
    /// The number of runs, by profile.
    pub profiles: BTreeMap<&'static str, u64>,
    /// The sums of the runs' counters.
    pub counts: SimulationCounts,
    /// The simulated time of the longest run, in microseconds.
    pub longest: u64,
    /// The number of failed runs, by invariant.
    pub failed: BTreeMap<&'static str, u64>,
    /// The first few failures of each invariant, sorted by seed.
    pub failures: Vec<SimulationFailure>,
}

impl SimulationSummary {
    pub(super) fn add(&mut self, result: SimulationResult) {
        self.runs += 1;
        *self.profiles.entry(result.profile).or_default() += 1;
        self.counts.add(&result.counts);
        self.longest = self.longest.max(result.counts.simulated);
        if let Some(failure) = result.failure {
            *self.failed.entry(failure.invariant).or_default() += 1;
            self.failures.push(failure);
            self.failures.sort_by_key(|failure| failure.seed);
            let mut seen: BTreeMap<&'static str, usize> = BTreeMap::new();
            self.failures.retain(|failure| {
                let count = seen.entry(failure.invariant).or_default();
                *count += 1;
                *count <= MAX_FAILURES_PER_INVARIANT
            });
        }
    }
}

impl fmt::Display for SimulationSummary {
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
        line("scheduler events", counts.scheduler_events.to_string())?;
        line("steps completed", counts.steps.to_string())?;
        line("blocks rejected", counts.rejected_blocks.to_string())?;
        line("checkpoints committed", counts.checkpoints.to_string())?;
        line("jobs resumed from a checkpoint", counts.resumed.to_string())?;
        line("coordinator restarts", counts.coordinator_restarts.to_string())?;
        for situation in FailoverSituation::ALL {
            line(situation.name(), counts.occurrences(*situation).to_string())?;
        }
        line("simulated time, hours", format!("{hours:.1}"))?;
        line("longest run, simulated seconds", format!("{:.1}", self.longest as f64 / 1e6))?;
        line("faults injected", counts.faults.values().sum::<u64>().to_string())?;
        for (kind, count) in &counts.faults {
            line(&format!("  {kind}"), count.to_string())?;
        }
        line("jobs ended", counts.outcomes.values().sum::<u64>().to_string())?;
        for (kind, count) in &counts.outcomes {
            line(&format!("  {kind}"), count.to_string())?;
        }
        for (kind, count) in &self.profiles {
            line(&format!("runs with profile {kind}"), count.to_string())?;
        }
        Ok(())
    }
}
