//! Trial batching for hyperparameter search.
//!
//! Trials that differ only in their regularization penalties form one batch per fold, and are trained in shared passes.
//! Batches run concurrently. Features are fitted once for all batches with the same learner, feature steps and fold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sheaf_dataflow::pipeline::Pipeline;
use sheaf_dataflow::target::TargetSpec;
use sheaf_job::{Job, JobError, Train};
use sheaf_learn::algorithms::glm::path;
use sheaf_learn::algorithms::gradient_boosting::loss_at;
use sheaf_learn::registry;
use sheaf_learn::search::{Method, Round, Trial};
use sheaf_learn::trees::outlook;
use sheaf_records::fault::{Fault, Kind};
use tokio::sync::OnceCell;

use super::once;
use crate::account::Account;
use crate::driver::Driver;
use crate::driver::held_out::{HeldOut, Tested};
use crate::driver::lane::{AT_ONCE, Lane};
use crate::driver::measuring::Rows;

/// The maximum number of trials in a batch.
const TOGETHER: usize = 32;
/// The first stage number of a search. A search needs more numbers than a phase has, so it uses a range above those of
/// all phases.
const FIRST_STAGE: u32 = 1 << 30;
const STAGES_PER_LANE: u32 = 1 << 12;

/// The inputs shared by all trials.
pub struct Bench<'a> {
    pub driver: &'a Driver,
    pub job: &'a Job,
    pub rows: &'a Rows<'a>,
    pub target: Option<&'a TargetSpec>,
    pub metrics: Vec<String>,
}

/// The result or error of a trial on one fold, and its share of the batch's duration in seconds.
pub type Outcome = (Result<Tested, String>, f64);

/// A feature pipeline that is fitted, in its own lane, by the first batch that needs it.
struct Features {
    lane: u32,
    fitted: OnceCell<Result<Pipeline, Fault>>,
}

/// Trials that can be trained in the same passes.
struct Family {
    /// The job of the first trial.
    job: Job,
    trials: Vec<usize>,
    learners: Vec<Train>,
}

/// One family of trials on one fold.
struct Batch<'a> {
    lane: u32,
    fold: u32,
    family: &'a Family,
    features: Arc<Features>,
}

#[derive(Serialize, Deserialize)]
struct Done {
    tested: Result<Vec<Tested>, String>,
    seconds: f64,
    account: Account,
}

/// Runs the batches of a search, and holds the state that persists across rounds.
#[derive(Default)]
pub struct Batches {
    lanes: u32,
    features: BTreeMap<(String, u32), Arc<Features>>,
    pub account: Account,
}

impl Batches {
    /// Runs one round. Calls `on_result` for every trial and fold, with the folds of each trial in order.
    pub async fn run(
        &mut self,
        bench: &Bench<'_>,
        trials: &[Trial],
        round: &Round,
        mut take: impl FnMut(usize, u32, Outcome),
    ) -> Result<(), Fault> {
        let mut families: Vec<Family> = Vec::new();
        let best = trials.iter().filter_map(|trial| *trial.scores.first()?).max_by(f64::total_cmp);
        for number in &round.trials {
            match job_of(bench.job, &trials[*number]) {
                Ok((job, mut train)) => {
                    let bar = best.and_then(|score| bar(bench.job, &train, -score));
                    train.params.extend(bar.map(|loss| (outlook::NAME.to_owned(), json!(loss))));
                    join(&mut families, *number, job, train);
                }
                Err(error) => round.folds.clone().for_each(|fold| take(*number, fold, (Err(error.to_string()), 0.0))),
            }
        }
        let mut batches = Vec::new();
        for family in &families {
            batches.extend(round.folds.clone().map(|fold| self.batch(family, fold)));
        }
        let runs: Vec<_> = batches.iter().map(|batch| batch.run(bench)).collect();
        let mut results = futures::stream::iter(runs).buffered(AT_ONCE);
        while let Some((batch, done)) = results.next().await.transpose()? {
            self.account.add(&done.account);
            let seconds = done.seconds / batch.family.trials.len() as f64;
            for (at, number) in batch.family.trials.iter().enumerate() {
                take(*number, batch.fold, (done.tested.as_ref().map(|all| all[at].clone()).map_err(Clone::clone), seconds));
            }
        }
        Ok(())
    }

    fn batch<'a>(&mut self, family: &'a Family, fold: u32) -> Batch<'a> {
        let lane = self.lanes;
        // Reserve two lanes: one for training, and one for fitting the features.
        self.lanes += 2;
        let fresh = || Arc::new(Features { lane: lane + 1, fitted: OnceCell::new() });
        // The key includes the algorithm, because a learner that accepts raw strings gets different features.
        let steps = json!([family.learners[0].algorithm, family.job.features]).to_string();
        Batch { lane, fold, family, features: Arc::clone(self.features.entry((steps, fold)).or_insert_with(fresh)) }
    }
}

/// Returns the loss that a trial must reach to beat the `best` metric value so far, if the trial can be pruned during
/// training.
///
/// This applies only without folds or successive halving, which provide their own pruning points.
pub fn bar(job: &Job, train: &Train, best: f64) -> Option<f64> {
    let tune = job.tune.as_ref().filter(|tune| tune.prune && !tune.maximize && tune.search != Method::Halving)?;
    // With a target transform, the learner's loss and the metric are on different scales.
    let is_comparable = job.folds().is_none() && job.columns.target_transform.is_none();
    loss_at(&train.algorithm, &train.params, &tune.metric, best).filter(|_| is_comparable)
}

/// Returns the job of a trial, and its learner with the trees or epochs reduced to the trial's successive halving
/// budget.
fn job_of(job: &Job, trial: &Trial) -> Result<(Job, Train), JobError> {
    let job = job.of_candidate(&trial.candidate)?;
    let mut train = job.train.clone().ok_or_else(|| JobError::at("tune", "`tune` requires `train`"))?;
    if let Some(effort) = registry::learner(&train.algorithm).map_err(JobError::of_learner)?.effort().filter(|_| trial.parts > 1)
    {
        let whole = train.params.get(effort.name).cloned().or_else(|| effort.unsaid.value());
        let part = whole.as_ref().and_then(Value::as_u64).map(|whole| whole.div_ceil(trial.parts.into()));
        train.params.extend(part.map(|part| (effort.name.to_owned(), json!(part))));
    }
    Ok((job, train))
}

/// Adds a trial to a compatible family that is not full, or starts a new family.
fn join(families: &mut Vec<Family>, trial: usize, job: Job, train: Train) {
    let kin = |train: &Train| path::family(&train.algorithm, &train.params).map(|params| (train.algorithm.clone(), params));
    let own = kin(&train);
    let takes = |family: &&mut Family| {
        own.is_some() && family.trials.len() < TOGETHER && family.job.features == job.features && kin(&family.learners[0]) == own
    };
    match families.iter_mut().find(takes) {
        Some(family) => {
            family.trials.push(trial);
            family.learners.push(train);
        }
        None => families.push(Family { job, trials: vec![trial], learners: vec![train] }),
    }
}

impl Batch<'_> {
    async fn run(&self, bench: &Bench<'_>) -> Result<(&Self, Done), Fault> {
        Ok((self, once(bench.driver, &format!("trials-{}", self.lane), Box::pin(self.test(bench))).await?))
    }

    /// Trains and evaluates the batch. Parameter and data errors fail only its trials; any other error fails the job.
    async fn test(&self, bench: &Bench<'_>) -> Result<Done, Fault> {
        let (began, held_out) = (Instant::now(), HeldOut::new(&self.family.job, self.fold));
        let lane_of = |number: u32| Lane::new(bench.driver, bench.rows.dataset, FIRST_STAGE + number * STAGES_PER_LANE, 1);
        let (mut fitting, mut lane) = (lane_of(self.features.lane), lane_of(self.lane));
        let tested = match self.features.fitted.get_or_init(|| held_out.features(&mut fitting, bench.rows, bench.target)).await {
            Ok(pipeline) => held_out.test(&mut lane, bench.rows, pipeline, &self.family.learners, &bench.metrics).await,
            Err(fault) => Err(fault.clone()),
        };
        lane.account.add(&fitting.account);
        let tested = match tested {
            Err(fault) if !matches!(fault.kind, Kind::Job | Kind::Data) => return Err(fault),
            tested => tested.map_err(|fault| fault.message),
        };
        Ok(Done { tested, seconds: began.elapsed().as_secs_f64(), account: lane.account })
    }
}
