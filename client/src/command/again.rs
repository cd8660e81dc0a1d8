//! Model reproduction: `sheaf models reproduce` and `sheaf models publish`.
//!
//! Both rerun the job stored in a model's record, either as a whole or for one trial of its hyperparameter search.

use serde_json::{Value, json};
use sheaf_job::file::is_registry_name;
use sheaf_job::{Evaluate, Job, Publish, Write};
use sheaf_learn::algorithms::warm_start;
use sheaf_learn::search::Candidate;
use sheaf_records::artifact::Artifact;
use sheaf_records::documents::Documents;
use sheaf_records::exit::Exit;
use sheaf_records::fault::Fault;
use sheaf_records::job_result::PREPARED_ROWS;
use sheaf_records::order::Order;
use sheaf_records::registry::Record;
use sheaf_records::{NUMERIC_CHANGES, NUMERIC_VERSION};

use super::run::{Done, execute, finish};
use super::scored::replace_tables;
use super::{models, print, print_json, print_result, setup};
use crate::cli::{Format, PublishArgs, ReproduceArgs};
use crate::failure::Failure;
use crate::render::{Look, Progress, facts};
use crate::watch::Ended;

/// Retrains a model and compares the model hashes.
pub async fn reproduce(args: ReproduceArgs) -> Result<Exit, Failure> {
    let local = &args.embedded.local;
    let registry = models::registry(&local.store)?;
    let record = registry.resolve(&args.model).await?;
    let mut job = training_of(&record, &args.model)?;
    // Keep only the evaluation settings that affect the model itself.
    let Evaluate { own, calibrate, threshold, .. } = job.evaluate;
    job.evaluate = Evaluate { own, calibrate, threshold, ..Evaluate::default() };
    (job.publish, job.checks) = (None, Vec::new());
    // A search that was cut short by its time budget is not reproducible, so retrain only its best trial.
    if let Some(tune) = record.result.tune.as_ref().filter(|tune| !tune.reproducible) {
        only(&mut job, &record, tune.best as u64)?;
    }
    let ended = run(job, &args).await?;
    let id = ended.result.as_ref().and_then(|result| result.job.get()).cloned().unwrap_or_default();
    finish(ended, |error| Fault::from(error).into())?;
    let again = registry.resolve(&id).await?;
    let store = setup::store(&local.store)?;
    let documents = Documents::new(setup::stores(setup::store_options(&store, &[])?)?, &store);
    // In artifact format 1 the hash covers more than the pipeline and the model, so recompute it in the current format.
    let Artifact { pipeline, model, .. } = Artifact::load(&documents, &record.artifact, &record.sha256).await?;
    let expected = Artifact::new(pipeline, model).sha256()?;
    let (same, changes) = (expected == again.sha256, changes(&record, &again));
    match local.output {
        Format::Json => print_json(&json!({
            "model": args.model, "same": same, "sha256": record.sha256, "expected": expected, "found": again.sha256, "job": id, "changes": changes,
        }))?,
        Format::Table => {
            let hashes = [("expected", expected), ("found", again.sha256), ("job", id)].into_iter();
            let lines: Vec<_> = hashes
                .chain(changes.into_iter().map(|change| ("changed", change)))
                .map(|(name, said)| (name.to_owned(), said))
                .collect();
            let verdict = if same { "bit-for-bit identical to the original" } else { "differs from the original" };
            print(&format!("{} retrained: {verdict}\n{}", args.model, facts(&lines, &Look::stdout())))?
        }
    };
    Ok(if same { Exit::Done } else { Exit::Limit })
}

/// Describes the changes in numeric version and data between the original run and the new one.
fn changes(record: &Record, again: &Record) -> Vec<String> {
    let since = (1..).zip(NUMERIC_CHANGES).filter(|(version, _)| *version > record.numeric_version);
    let mut out: Vec<String> = since.map(|(version, change)| format!("numeric version {version}: {change}")).collect();
    if record.numeric_version > NUMERIC_VERSION {
        out.push(format!(
            "the model has numeric version {}, but this program has {NUMERIC_VERSION}; use version {}",
            record.numeric_version, record.code_version
        ));
    }
    if record.data_fingerprint != again.data_fingerprint {
        let [before, now] = [record, again].map(|record| json!(record.result.row_count(PREPARED_ROWS)));
        out.push(format!(
            "the data: files were moved or rewritten, or the SQL calls now(); {before} prepared rows originally, {now} now"
        ));
    }
    out
}

/// Retrains one trial of a hyperparameter search and publishes it.
pub async fn publish(PublishArgs { trial, name, alias, again: args }: PublishArgs) -> Result<Exit, Failure> {
    let is_version = |alias: &&String| *alias == "latest" || alias.parse::<u32>().is_ok();
    if let Some(wrong) = name.iter().chain(&alias).find(|word| !is_registry_name(word)).or(alias.iter().find(is_version)) {
        return Err(Failure::usage(format!(
            "`{wrong}` is not a valid model name or alias\n  hint: use only a-z, 0-9, `.`, `_` and `-`"
        )));
    }
    let record = models::registry(&args.embedded.local.store)?.resolve(&args.model).await?;
    let mut job = training_of(&record, &args.model)?;
    only(&mut job, &record, trial)?;
    job.evaluate.contest = None;
    let before = job.publish.take().unwrap_or_default();
    job.publish = Some(Publish { model: name.or(before.model), alias, export: before.export });
    let ended = run(job, &args).await?;
    if let Some(result) = &ended.result {
        print_result(args.embedded.local.output, result)?;
    }
    finish(ended, |error| Fault::from(error).into())
}

/// Returns the job of a model record without its `predict` and `write` sections. `$now` keeps its original value.
fn training_of(record: &Record, reference: &str) -> Result<Job, Failure> {
    let mut job = Job { predict: None, write: Write::default(), ..record.job.clone() };
    let train = job
        .train
        .as_mut()
        .ok_or_else(|| Failure::usage(format!("{reference} is an imported model, so it has no training job to rerun")))?;
    train.params.extend(record.warm_start.as_ref().map(|earlier| (warm_start::NAME.to_owned(), Value::from(earlier.pinned()))));
    Ok(job)
}

/// Restricts the job's hyperparameter search to one of the trials in the record.
fn only(job: &mut Job, record: &Record, number: u64) -> Result<(), Failure> {
    let (Some(tune), Some(trials)) = (&mut job.tune, record.result.tune.as_ref().map(|tune| &tune.trials)) else {
        return Err(Failure::usage("the model has no trials because it was not trained with a hyperparameter search"));
    };
    let trial = trials.iter().find(|trial| trial.trial as u64 == number);
    let trial = trial
        .ok_or_else(|| Failure::new(Exit::NotFound, format!("trial {number} not found; the trials are numbered 1 to {}", trials.len())))?;
    let candidate = Candidate { learner: trial.learner, settings: trial.settings.clone() };
    (tune.only, tune.budget_s) = (Some(candidate), None);
    Ok(())
}

/// Runs the job on an embedded cluster, with the table locations given in `args`.
async fn run(mut job: Job, args: &ReproduceArgs) -> Result<Ended, Failure> {
    let local = &args.embedded.local;
    let roots =
        [vec![setup::absolute(".")?.into()], args.roots.allow_root.clone(), replace_tables(&mut job, &args.table)?].concat();
    let store = setup::store(&local.store)?;
    let stores = setup::store_options(&store, &roots)?;
    let progress = if local.quiet { Progress::quiet() } else { Progress::stderr() };
    match execute(setup::embedded(&local.cluster, args.embedded.workers, store, stores), &Order::Run { job }, None, &progress)
        .await?
    {
        Done::Refused(errors) => {
            Err(Failure::usage(format!("{}\n  hint: if a table has moved, give its location with --table NAME=PATH", Fault::job(errors))))
        }
        Done::Interrupted => Err(Failure::new(Exit::Interrupted, "interrupted; the job was cancelled")),
        Done::Ended(ended) => Ok(ended),
    }
}
