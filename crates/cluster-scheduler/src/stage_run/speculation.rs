//! Speculative execution and straggler detection.
//!
//! A straggler's outstanding (assigned but undelivered) shards are also leased to workers that are idle in the current
//! step. The timings of completed steps feed the estimate of each worker's throughput.
//!
//! A *unit* is a load unit, a range of shards that is read together. A worker is *cold* in a step if it has to read
//! units that are not in its cache.

use std::ops::Range;

use super::reassignment::{distribute_by_weight, group_by_worker};
use super::{SchedulingContext, StageRun};
use crate::command::SchedulerCommand;
use crate::id::{Millis, WorkerId};
use crate::lease::{StepRun, WorkerStepStats};
use crate::membership::WorkerMembership;
use crate::placement::WorkerWeights;
use crate::scheduling_note::{DisplayShards, SchedulingNoteKind};
use crate::stage::{count_shards, push_merged};
use crate::throughput::{FULL_THROUGHPUT, ThroughputVerdict, fixed_point_ratio};

/// Factor by which the straggler threshold is relaxed when few workers have finished, or when a worker has to read
/// uncached units and the others do not.
const GRACE_FACTOR: u64 = 2;
/// The largest factor by which a worker with more rows than the others may take longer. The time of a tiny share is
/// mostly overhead, and says little about that of a large one.
const MAX_LOAD_RATIO: u64 = 16;

impl StageRun {
    /// Leases the outstanding shards of stragglers to idle workers as well, if `SchedulingOptions::speculate` is set.
    ///
    /// A worker is a straggler if its last assignment is older than `straggler_threshold_percent` of its expected time,
    /// but at least `min_straggler_time`, multiplied by the number of concurrent stages. Its expected time is
    /// [`Self::baseline_time`], or proportionally more if its load is above the median. The threshold is doubled for a
    /// worker that has to read uncached units, unless all workers do.
    pub fn speculate_on_stragglers(&mut self, cx: &mut SchedulingContext) {
        let Some(step) = self.step.as_ref().filter(|step| !step.is_complete()) else { return };
        let stats: Vec<WorkerStepStats> = step.worker_stats().collect();
        let Some(baseline) = self.baseline_time(&stats) else { return };
        let threshold = |expected_millis: u64| {
            let limit = expected_millis * u64::from(cx.options.straggler_threshold_percent) / 100;
            limit.max(cx.options.min_straggler_time.0) * u64::from(cx.concurrent_stages)
        };
        // No worker can be late yet, so the loads are not needed.
        if cx.now.since(step.started_at).0 <= threshold(baseline.0) {
            return;
        }
        let median_load = self.median_load(&stats, cx.workers);
        let expected_millis = |worker: WorkerId| {
            baseline.0 * self.load(worker, cx.workers).clamp(median_load, MAX_LOAD_RATIO * median_load) / median_load
        };
        let is_isolating =
            |worker: &WorkerId| cx.workers.reserved().get(worker).is_some_and(|reservation| reservation.shard.is_some());
        let grace =
            |worker: &WorkerId| if self.cold_workers.contains(worker) && !self.all_cold(&stats) { GRACE_FACTOR } else { 1 };
        let is_straggler = |stat: &&WorkerStepStats| {
            stat.outstanding > 0
                && cx.now.since(stat.last_assigned).0 > threshold(expected_millis(stat.worker)) * grace(&stat.worker)
                && !is_isolating(&stat.worker)
        };
        let stragglers: Vec<WorkerStepStats> =
            stats.iter().filter(|_| cx.options.speculate).filter(is_straggler).copied().collect();
        // Deferred shards are those that no worker could take when they were due to be assigned.
        let are_deferred_overdue = step.has_deferred();
        if stragglers.is_empty() && !are_deferred_overdue {
            return;
        }
        let helpers = self.idle_weights(step, cx);
        if helpers.is_empty() {
            return;
        }
        if are_deferred_overdue {
            // The deferred shards are waiting for a worker that is reserved for a suspect shard, but other workers are
            // idle now.
            return self.lease_deferred(cx);
        }
        self.grant_speculative_leases(&stragglers, &helpers, cx);
    }

    /// Returns the median time of the workers that have finished or, if fewer than half have, twice the median of the
    /// last step. Workers that had no work do not count. Returns `None` if there is no baseline yet.
    fn baseline_time(&self, stats: &[WorkerStepStats]) -> Option<Millis> {
        let working = || stats.iter().filter(|stat| !stat.had_no_work);
        let mut times: Vec<u64> = working().filter_map(completion_time).map(|time| time.0).collect();
        times.sort_unstable();
        let baseline = match times.len() {
            0 if working().count() == stats.len() => None,
            0 => Some(self.typical_step_time.unwrap_or_default().0 * GRACE_FACTOR),
            finished_count if finished_count * 2 >= working().count() => Some(times[(finished_count - 1) / 2]),
            _ => self.typical_step_time.map(|baseline| baseline.0 * GRACE_FACTOR),
        };
        baseline.map(Millis)
    }

    /// Returns the number of rows that the layout gives a worker, divided by the threads that its shards can occupy.
    fn load(&self, worker: WorkerId, workers: &WorkerMembership) -> u64 {
        let Some(ranges) = self.layout.get(&worker) else { return 0 };
        self.count_rows(ranges).div_ceil(count_shards(ranges).min(workers.threads(worker)).max(1).into())
    }

    /// Returns the median load of the workers that have work in this step, and at least 1.
    fn median_load(&self, stats: &[WorkerStepStats], workers: &WorkerMembership) -> u64 {
        let working = stats.iter().filter(|stat| !stat.had_no_work);
        let mut loads: Vec<u64> = working.map(|stat| self.load(stat.worker, workers)).filter(|load| *load > 0).collect();
        loads.sort_unstable();
        loads.get(loads.len().saturating_sub(1) / 2).copied().unwrap_or(1)
    }

    /// Returns whether every worker has to read uncached units, in which case their times are comparable.
    fn all_cold(&self, stats: &[WorkerStepStats]) -> bool {
        stats.iter().all(|stat| self.cold_workers.contains(&stat.worker))
    }

    /// Returns the weights of the ready members that have no outstanding shards in this step and are not reserved.
    fn idle_weights(&self, step: &StepRun, cx: &SchedulingContext) -> WorkerWeights {
        let members = self.members.iter().filter(|(id, member)| member.ready && step.outstanding_shards(**id) == 0);
        members.filter_map(|(id, _)| cx.workers.unreserved_weight(*id).map(|weight| (*id, weight))).collect()
    }

    /// Distributes the stragglers' outstanding shards among `helpers` as speculative leases.
    fn grant_speculative_leases(&mut self, stragglers: &[WorkerStepStats], helpers: &WorkerWeights, cx: &mut SchedulingContext) {
        let Some(step) = self.step.as_ref() else { return };
        let mut outstanding: Vec<(WorkerId, Range<u32>)> = Vec::new();
        let mut log_entries = Vec::new();
        for stat in stragglers {
            let exclusive_ranges = step.exclusively_outstanding(stat.worker);
            if exclusive_ranges.is_empty() {
                continue;
            }
            let elapsed = cx.now.since(stat.last_assigned);
            log_entries.push((stat.worker, exclusive_ranges.clone(), elapsed));
            outstanding.extend(exclusive_ranges.into_iter().map(|range| (stat.worker, range)));
        }
        if outstanding.is_empty() {
            return;
        }
        outstanding.sort_by_key(|(_, range)| range.start);
        let assignments = group_by_worker(distribute_by_weight(self.group_by_unit(outstanding), helpers));
        for (worker, shards, elapsed) in log_entries {
            self.stragglers.insert(worker);
            // Name at most eight workers, to keep the log line short.
            let helper_list = assignments.keys().take(8).map(ToString::to_string).collect::<Vec<_>>().join(", ");
            let text = format!(
                "worker {worker} has had {} outstanding for {elapsed} ms; running speculative copies on worker {helper_list}",
                DisplayShards(&shards)
            );
            self.emit_note(SchedulingNoteKind::Speculated, Some(worker), shards, text, cx);
        }
        let token = self.issue_token(cx);
        for (worker, units) in assignments {
            self.speculative_owners.extend(units.iter().map(|(unit, _)| (*unit, worker)));
            let ranges_by_straggler: Vec<(WorkerId, Range<u32>)> = units.into_iter().flat_map(|(_, ranges)| ranges).collect();
            let mut ranges = Vec::new();
            ranges_by_straggler.iter().for_each(|(_, range)| push_merged(&mut ranges, range.clone()));
            let Some(run) = self.step.as_mut() else { return };
            run.grant_speculative(worker, token, &ranges_by_straggler, cx.now);
            let (stage, step) = (self.stage.clone(), run.step);
            cx.out.push(SchedulerCommand::Compute { worker, stage, step, token, ranges });
        }
    }

    /// Records the timings of a completed step, and returns any resulting verdicts on the workers' throughput.
    pub fn record_step_timings(&mut self, cx: &mut SchedulingContext) -> Vec<(WorkerId, ThroughputVerdict)> {
        let Some(step) = self.step.as_ref() else { return Vec::new() };
        let (without_work, stats): (Vec<_>, Vec<_>) = step.worker_stats().partition(|stat| stat.had_no_work);
        let mut times: Vec<u64> = stats
            .iter()
            .filter(|stat| completed_single_assignment(stat))
            .filter_map(completion_time)
            .map(|time| time.0)
            .collect();
        times.sort_unstable();
        let median_time = times.get(times.len().saturating_sub(1) / 2).map(|time| Millis(*time));
        // Only workers without work finished, so a straggler was compared with an earlier step, which may have been shorter.
        let lacks_baseline = median_time.is_none() && !without_work.is_empty();
        if !lacks_baseline {
            self.typical_step_time = median_time;
        }
        if !cx.options.speculate {
            return Vec::new();
        }
        // A worker that read uncached units is comparable with the others only if all of them did.
        let all_cold = self.all_cold(&stats);
        let is_comparable = |stat: &&WorkerStepStats| all_cold || !self.cold_workers.contains(&stat.worker);
        let mut verdicts = Vec::new();
        for stat in stats.iter().filter(is_comparable) {
            let elapsed = cx.now.since(stat.first_assigned);
            let is_overtaken = self.stragglers.contains(&stat.worker) && stat.delivered < stat.granted;
            if is_overtaken && lacks_baseline {
                // This verdict takes effect only if it is repeated.
                verdicts.push((stat.worker, ThroughputVerdict::Late(FULL_THROUGHPUT / 2)));
            } else if is_overtaken {
                // The straggler's progress is unknown. Assume that it was at most half done, since other workers
                // overtook it.
                let typical_time = self.typical_step_time.unwrap_or_default();
                let relative_speed =
                    fixed_point_ratio(u128::from(typical_time.0 * u64::from(cx.concurrent_stages)), u128::from(elapsed.0)) / 2;
                // One verdict reduces the estimate to no less than a quarter.
                verdicts.push((
                    stat.worker,
                    ThroughputVerdict::Overtaken(relative_speed.clamp(FULL_THROUGHPUT / 4, FULL_THROUGHPUT)),
                ));
            } else if completed_single_assignment(stat)
                && let Some(time) = completion_time(stat)
                && let Some(ranges) = self.layout.get(&stat.worker).filter(|ranges| count_shards(ranges) == stat.granted)
            {
                self.throughput_window.add(stat.worker, self.count_rows(ranges), time);
            }
        }
        if self.throughput_window.record_step(cx.now.since(step.started_at), cx.concurrent_stages, cx.options.throughput_window) {
            verdicts.extend(self.throughput_window.evaluate(|worker| cx.workers.weight_and_throughput(worker)));
        }
        verdicts
    }

    /// Transfers an overtaken straggler's units to the workers that ran them speculatively, except for its reduced
    /// share.
    pub fn transfer_straggler_units(&mut self, worker: WorkerId, workers: &WorkerMembership) {
        let member_weights = self.member_weights(workers);
        let weight = u128::from(member_weights.get(&worker).copied().unwrap_or(0));
        let total_weight: u128 = member_weights.values().map(|weight| u128::from(*weight)).sum();
        let share = u128::from(self.shards()) * weight / total_weight.max(1);
        let mut retained = 0;
        for unit in 0..self.unit_owners.len() {
            if self.unit_owners[unit] != Some(worker) {
                continue;
            }
            let size = u128::from(self.cuts[unit + 1] - self.cuts[unit]);
            match self.speculative_owners.get(&unit).filter(|helper| member_weights.contains_key(helper)) {
                // Transfer the unit if its midpoint lies beyond the straggler's reduced share.
                Some(helper) if retained + size / 2 >= share => self.unit_owners[unit] = Some(*helper),
                _ => retained += size,
            }
        }
        self.is_layout_stale = true;
    }

    /// Logs a change in a worker's share of shards to the job's log.
    pub fn log_throughput_change(&self, worker: WorkerId, relative_throughput: u32, cx: &mut SchedulingContext) {
        if self.members.contains_key(&worker) {
            let percent = (u64::from(relative_throughput) * 100).div_ceil(u64::from(FULL_THROUGHPUT));
            let text = format!("worker {worker} gets {percent}% of a full share of shards from the next step on");
            self.emit_note(SchedulingNoteKind::ThroughputChanged, Some(worker), Vec::new(), text, cx);
        }
    }
}

/// Returns the time from the worker's first assignment until it finished, or `None` if it has not.
fn completion_time(stats: &WorkerStepStats) -> Option<Millis> {
    stats.finished_at.map(|finished_at| finished_at.since(stats.first_assigned))
}

/// Returns whether the worker received a single assignment and delivered all of it itself.
fn completed_single_assignment(stats: &WorkerStepStats) -> bool {
    stats.outstanding == 0 && stats.delivered == stats.granted && stats.first_assigned == stats.last_assigned
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::coverage::ShardBlock;
    use crate::id::{FencingToken, StageId, Step, Term};
    use crate::lease::{EMPTY_PARTIAL_DIGEST, PartialVerdict, TokenIssuer};
    use crate::options::SchedulingOptions;
    use crate::stage::StagePlan;
    use crate::stage_run::StageMember;
    use crate::throughput::ThroughputEstimate;

    /// A stage whose workers have two shards each, in a step that began at time 0.
    struct Fixture {
        workers: WorkerMembership,
        tokens: TokenIssuer,
        options: SchedulingOptions,
        concurrent_stages: u32,
        run: StageRun,
    }

    impl Fixture {
        fn new(workers: u64) -> Self {
            let stage = StageId { job: "a".into(), number: 0 };
            let plan = StagePlan::tasks(2 * workers as u32);
            let cuts = plan.cuts().expect("tasks can be spread");
            let unit_owners = vec![None; cuts.len() - 1];
            let (tokens, options, run) =
                (TokenIssuer::new(Term(1)), SchedulingOptions::default(), StageRun::new(stage, &plan, cuts, unit_owners));
            let mut fixture = Self { workers: WorkerMembership::default(), tokens, options, concurrent_stages: 1, run };
            for worker in (1..=workers).map(WorkerId) {
                fixture.workers.join(worker, 1, Millis(0));
                let member = StageMember { open_token: FencingToken::default(), ready: true, acknowledged: true, retry_at: None };
                fixture.run.members.insert(worker, member);
            }
            fixture.run_at(0, |run, cx| run.begin_step(Step(0), cx));
            fixture
        }

        /// Runs `act` at time `now`, and returns the resulting `Compute` commands as `worker: ranges`.
        fn run_at<T>(&mut self, now: u64, act: impl FnOnce(&mut StageRun, &mut SchedulingContext) -> T) -> Vec<String> {
            let (mut out, now) = (Vec::new(), Millis(now));
            let Self { workers, tokens, options, concurrent_stages, run } = self;
            act(
                run,
                &mut SchedulingContext { workers, tokens, options, concurrent_stages: *concurrent_stages, now, out: &mut out },
            );
            let format_compute = |command: &SchedulerCommand| match command {
                SchedulerCommand::Compute { worker, ranges, .. } => Some(format!("{worker}: {ranges:?}")),
                _ => None,
            };
            out.iter().filter_map(format_compute).collect()
        }

        /// Delivers both shards of a worker at time `now`.
        fn deliver(&mut self, worker: u64, now: u64) {
            self.deliver_digest(worker, now, 5);
        }

        fn deliver_digest(&mut self, worker: u64, now: u64, digest: u64) {
            let (token, step) = (self.run.layout_token, self.run.step.as_mut().expect("a step is under way"));
            let block = ShardBlock { level: 1, index: worker as u32 - 1 };
            let verdict = step.submit_block((WorkerId(worker), token), Term(1), block, digest, Millis(now));
            assert!(matches!(verdict, PartialVerdict::Accept), "{verdict:?}");
        }

        /// Asserts the speculative leases that are granted at time `now`.
        #[track_caller]
        fn check(&mut self, now: u64, expected: &[&str]) {
            assert_eq!(self.run_at(now, StageRun::speculate_on_stragglers), expected, "at {now} ms");
        }
    }

    /// Returns a stage with four workers, of which the first three finished after 400, 500 and 900 ms.
    fn with_one_unfinished_worker() -> Fixture {
        let mut fixture = Fixture::new(4);
        [(1, 400), (2, 500), (3, 900)].into_iter().for_each(|(worker, now)| fixture.deliver(worker, now));
        fixture
    }

    #[test]
    fn speculation_starts_once_at_twice_the_median_time() {
        let mut fixture = with_one_unfinished_worker();
        fixture.check(1_000, &[]);
        fixture.check(1_001, &["1: [6..7]", "3: [7..8]"]);
        fixture.check(9_000, &[]);
    }

    /// Returns a stage with two workers. The first has 131,072 rows, and the second finished its rows after 200 ms.
    fn with_a_smaller_last_share(rows: u64) -> Fixture {
        let mut fixture = Fixture::new(2);
        fixture.run.row_offsets = vec![0, 65_536, 131_072, 131_072 + rows / 2, 131_072 + rows];
        fixture.deliver(2, 200);
        fixture
    }

    #[test]
    fn a_worker_with_more_rows_gets_proportionally_more_time() {
        let mut fixture = with_a_smaller_last_share(32_768);
        fixture.check(1_600, &[]);
        fixture.check(1_601, &["2: [0..2]"]);
    }

    #[test]
    fn a_tiny_share_does_not_prevent_speculation() {
        let mut fixture = with_a_smaller_last_share(2);
        fixture.check(6_400, &[]);
        fixture.check(6_401, &["2: [0..2]"]);
    }

    #[test]
    fn a_worker_with_more_rows_is_not_judged_slow() {
        let mut fixture = with_a_smaller_last_share(32_768);
        fixture.deliver(1, 800);
        let steady = [1, 2].map(|worker| (WorkerId(worker), ThroughputVerdict::Steady));
        fixture.run_at(60_000, |run, cx| assert_eq!(run.record_step_timings(cx), steady));
    }

    #[test]
    fn speculation_does_not_start_before_the_floor() {
        let mut fixture = Fixture::new(2);
        fixture.deliver(1, 3);
        fixture.check(250, &[]);
        fixture.check(251, &["1: [2..4]"]);
    }

    #[test]
    fn workers_outside_the_mini_batch_are_no_baseline_for_speculation() {
        let mut fixture = Fixture::new(4);
        fixture.run.typical_step_time = Some(Millis(300));
        [1, 2].into_iter().for_each(|worker| fixture.deliver_digest(worker, 3, EMPTY_PARTIAL_DIGEST));
        fixture.check(499, &[]);
        fixture.deliver(3, 500);
        fixture.check(1_000, &[]);
        fixture.check(1_001, &["1: [6..7]", "3: [7..8]"]);
    }

    #[test]
    fn the_only_worker_with_work_is_compared_with_the_last_step() {
        let mut fixture = Fixture::new(2);
        fixture.run.typical_step_time = Some(Millis(300));
        fixture.deliver_digest(1, 3, EMPTY_PARTIAL_DIGEST);
        fixture.check(1_200, &[]);
        fixture.check(1_201, &["1: [2..4]"]);
    }

    #[test]
    fn the_only_worker_with_work_is_not_judged_slow() {
        let mut fixture = Fixture::new(2);
        fixture.deliver_digest(1, 3, EMPTY_PARTIAL_DIGEST);
        fixture.deliver(2, 600);
        fixture.run_at(600, |run, cx| assert_eq!(run.record_step_timings(cx), []));
        assert_eq!(fixture.run.typical_step_time, Some(Millis(600)));
    }

    #[test]
    fn the_only_worker_with_work_loses_shards_after_it_is_overtaken_twice() {
        let mut fixture = Fixture::new(2);
        fixture.deliver_digest(1, 3, EMPTY_PARTIAL_DIGEST);
        fixture.check(251, &["1: [2..4]"]);
        fixture.run_at(600, |run, cx| {
            let (sender, block) = ((WorkerId(1), run.latest_token), ShardBlock { level: 1, index: 1 });
            let step = run.step.as_mut().expect("a step is under way");
            assert!(matches!(step.submit_block(sender, Term(1), block, 5, cx.now), PartialVerdict::Accept));
            let verdicts = run.record_step_timings(cx);
            let [(WorkerId(2), verdict)] = verdicts[..] else { panic!("{verdicts:?}") };
            let mut estimate = ThroughputEstimate::new(Millis(0));
            assert!(!estimate.apply_verdict(verdict, cx.now));
            assert!(estimate.apply_verdict(verdict, cx.now));
        });
    }

    #[test]
    fn the_baseline_is_twice_the_last_step_when_few_workers_are_done() {
        let mut fixture = Fixture::new(4);
        fixture.deliver(1, 100);
        fixture.check(9_000, &[]);
        fixture.run.typical_step_time = Some(Millis(100));
        fixture.check(400, &[]);
        fixture.check(401, &["1: [2..8]"]);
    }

    #[test]
    fn a_cold_cache_doubles_the_threshold_unless_all_caches_are_cold() {
        let mut fixture = with_one_unfinished_worker();
        fixture.run.cold_workers = BTreeSet::from([WorkerId(4)]);
        fixture.check(2_000, &[]);
        fixture.check(2_001, &["1: [6..7]", "3: [7..8]"]);
        let mut fixture = with_one_unfinished_worker();
        fixture.run.cold_workers = (1..=4).map(WorkerId).collect();
        fixture.check(1_001, &["1: [6..7]", "3: [7..8]"]);
    }

    #[test]
    fn two_concurrent_stages_double_the_threshold() {
        let mut fixture = Fixture { concurrent_stages: 2, ..with_one_unfinished_worker() };
        fixture.check(2_000, &[]);
        fixture.check(2_001, &["1: [6..7]", "3: [7..8]"]);
    }

    #[test]
    fn draining_reserved_and_unready_workers_get_no_speculative_leases() {
        let mut fixture = with_one_unfinished_worker();
        fixture.workers.drain(WorkerId(1));
        fixture.workers.reserve(WorkerId(2), fixture.run.stage.clone(), None);
        fixture.check(1_001, &["3: [6..8]"]);
        let mut fixture = with_one_unfinished_worker();
        fixture.run.members.values_mut().for_each(|member| member.ready = false);
        fixture.check(9_000, &[]);
    }

    #[test]
    fn an_isolated_suspect_shard_is_never_run_speculatively() {
        let mut fixture = with_one_unfinished_worker();
        fixture.workers.reserve(WorkerId(4), fixture.run.stage.clone(), Some(6));
        fixture.check(9_000, &[]);
    }
}
