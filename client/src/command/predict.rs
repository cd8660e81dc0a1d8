//! Batch prediction: `sheaf predict`.
//!
//! Scoring runs on an embedded cluster or in this process. Both use the same scoring code and give identical results.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use sheaf_coordinator::driver::chunks;
use sheaf_dataflow::microseconds;
use sheaf_dataflow::plan::plan;
use sheaf_dataflow::reader::Reader;
use sheaf_dataflow::rows::CompiledRows;
use sheaf_dataflow::score::{pipeline_features, set_input, training_spelling};
use sheaf_dataflow::scratch::Scratch;
use sheaf_dataflow::session::create_session;
use sheaf_dataflow::stores::{Stores, is_remote};
use sheaf_job::{CsvOptions, Details, LabelUse};
use sheaf_learn::algorithm::Merge as _;
use sheaf_learn::drift::Tally;
use sheaf_learn::tree::{Block, Merger};
use sheaf_records::artifact::Artifact;
use sheaf_records::exit::Exit;
use sheaf_records::fault::Fault;
use sheaf_records::job_result::{JobResult, PhaseDuration};
use sheaf_records::order::{Order, Predict, pin_now};
use sheaf_records::output::StagedFile;
use sheaf_records::registry::{Record, Registry};
use sheaf_score::chunk::{Place, write_chunk};
use sheaf_score::watcher::{self, Watcher};

use super::run::{Done, execute, finish};
use super::scored::{Given, prepared};
use super::{piped, print_result, setup};
use crate::cli::{PredictArgs, Switch};
use crate::failure::Failure;
use crate::render::Progress;
use crate::watch::interrupted;

/// Scores rows with a model and writes the predictions.
pub async fn predict(args: PredictArgs) -> Result<Exit, Failure> {
    let is_piped = piped::is_piped(&args)?;
    let store = setup::store(&args.local.store)?;
    let own = setup::stores(setup::store_options(&store, &[])?)?;
    let registry = Registry::new(own, &store);
    let record = registry.resolve(&args.model).await?;
    let details = details(&args, &record)?;
    let given = Given { table: &args.table, input: args.input.as_deref(), set: &args.set };
    let (mut job, mut roots) = given.job(&record)?;
    let features = pipeline_features(&Artifact::load(&registry.documents(), &record.artifact, &record.sha256).await?.pipeline);
    set_input(&mut job, &record.tables, &features, LabelUse::Optional);
    job.scoring.iter_mut().for_each(|input| input.keep.clone_from(&args.keep));
    roots.extend(args.allow_root.iter().cloned());
    let to = setup::absolute(&args.to)?;
    let order = Predict {
        job,
        model: record.sha256.clone(),
        artifact: record.artifact.clone(),
        reference: args.model.clone(),
        to,
        mode: args.mode.unwrap_or_default(),
        format: args.format,
        keep: args.keep.clone(),
        writer: None,
        details,
        watched: args.monitor.map_or(record.job.monitor.is_some() && !is_piped, Switch::is_on).then(|| record.pinned()),
    };
    if is_piped {
        return pass(&args, &order, training_spelling(&record.tables), &store).await;
    }
    roots.extend(written_root(&order.to)?);
    let options = setup::store_options(&store, &roots)?;
    let progress = if args.local.quiet { Progress::quiet() } else { Progress::stderr() };
    let Some(workers) = args.workers else {
        let scratch = Scratch::new(None, "sheaf-predict-");
        let scratch = scratch.map_err(|e| Failure::new(Exit::Failed, format!("failed to create a temporary directory: {e}")))?;
        let mut options = options;
        options.local_roots.push(scratch.path().to_owned());
        let stores = setup::stores(options)?;
        let registry = Registry::new(stores.clone(), &store);
        return tokio::select! {
                    result = local(&order, &registry, &stores, scratch.path(), &progress) => {
        let (result, broken) = result?;
        show(&args, &result).and(kept(broken))
        }
                    () = interrupted() => Err(Failure::new(Exit::Interrupted, "interrupted; nothing was written")),
                };
    };
    let options = setup::embedded(&args.local.cluster, workers, store, options);
    match execute(options, &Order::Predict(order), None, &progress).await? {
        Done::Refused(errors) => Err(Fault::job(errors).into()),
        Done::Interrupted => Err(Failure::new(Exit::Interrupted, "interrupted; nothing was written")),
        Done::Ended(ended) => {
            if let Some(result) = &ended.result {
                show(&args, result)?;
            }
            finish(ended, |error| Fault::from(error).into())
        }
    }
}

/// Scores rows from standard input and writes the predictions to standard output.
async fn pass(args: &PredictArgs, order: &Predict, spelling: CsvOptions, store: &str) -> Result<Exit, Failure> {
    let stores = setup::stores(setup::store_options(store, &[])?)?;
    let registry = Registry::new(stores.clone(), store);
    let artifact = Artifact::load(&registry.documents(), &order.artifact, &order.model).await?;
    let watcher = Watcher::of_order(&registry, order, &artifact).await?;
    let mut scorer = sheaf_score::scorer(artifact, order);
    scorer.watch = watcher.as_ref().map(|watcher| Arc::clone(&watcher.watch));
    let threads = args.local.cluster.threads.map(|threads| threads as usize);
    let threads = threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let job = args.input.is_none().then(|| {
        let mut job = order.job.clone();
        pin_now(&mut job, setup::now_ns());
        job
    });
    let wait = tokio::runtime::Handle::current();
    // Reads and writes on the pipes block, so they run off the async threads.
    let scored = tokio::task::spawn_blocking(move || piped::score(&scorer, job.as_ref(), &spelling, &stores, threads, &wait));
    let tally = scored.await.map_err(|e| Failure::new(Exit::Failed, format!("scoring failed: {e}")))??;
    kept(observe(&registry, watcher, tally, &mut JobResult::default()).await?)
}

/// Stores the drift statistics as an observation and adds it to `result`. Returns a description of any violated
/// thresholds.
async fn observe(
    registry: &Registry,
    watcher: Option<Watcher>,
    tally: Option<Tally>,
    result: &mut JobResult,
) -> Result<Option<String>, Fault> {
    let seen = watcher
        .zip(tally)
        .map(|(watcher, tally)| watcher.observe(&tally, &ulid::Ulid::new().to_string(), "predict", setup::now_ns()));
    watcher::tell(registry, seen, result).await
}

/// Converts a description of violated thresholds into an error with exit code 8.
fn kept(broken: Option<String>) -> Result<Exit, Failure> {
    broken.map_or(Ok(Exit::Done), |broken| Err(Failure::new(Exit::Limit, broken)))
}

fn show(args: &PredictArgs, result: &JobResult) -> Result<Exit, Failure> {
    print_result(args.local.output, result)
}

/// Returns the requested extra outputs, after checking that the model's algorithm supports them.
fn details(args: &PredictArgs, record: &Record) -> Result<Details, Failure> {
    let details = args.details();
    match record.job.train.as_ref().and_then(|train| details.refused_by(&train.algorithm)) {
        None => Ok(details),
        Some(error) => {
            let option = error.path.trim_start_matches("predict.");
            Err(Failure::usage(format!("--{option}: {}\n  hint: {}", error.message, error.hint.unwrap_or_default())))
        }
    }
}

/// Returns the location that must be allowed for writing to `to`: the object store URL itself, or the parent directory,
/// which is created if necessary.
fn written_root(to: &str) -> Result<Option<PathBuf>, Failure> {
    if is_remote(to) {
        return Ok(Some(PathBuf::from(to)));
    }
    let path = Path::new(to.strip_prefix("file://").unwrap_or(to));
    let Some(parent) = path.parent().filter(|_| path.is_absolute()) else { return Ok(None) };
    std::fs::create_dir_all(parent).map_err(|e| Failure::new(Exit::Usage, format!("failed to create {}: {e}", parent.display())))?;
    Ok(Some(parent.to_owned()))
}

/// Scores in this process, with the same planning, reading and scoring functions that workers use.
async fn local(
    order: &Predict,
    registry: &Registry,
    stores: &Stores,
    scratch: &Path,
    progress: &Progress,
) -> Result<(JobResult, Option<String>), Failure> {
    let began = std::time::Instant::now();
    let artifact = Artifact::load(&registry.documents(), &order.artifact, &order.model).await?;
    let watcher = Watcher::of_order(registry, order, &artifact).await?;
    let now_ns = setup::now_ns();
    let mut job = order.job.clone();
    pin_now(&mut job, now_ns);
    let planned = plan(&job, stores, now_ns).await?;
    let token = format!("{}-{now_ns}", std::process::id());
    let target = order.target(token);
    target.check(stores).await?;
    let scored = sheaf_score::rows(artifact, order, watcher.as_ref(), &planned.schema);
    if target.is_delta_table(stores).await? {
        let columns =
            scored.compile(Arc::clone(&planned.schema), &create_session(stores, planned.now_ns)).map_err(Fault::from)?.schema();
        target.check_columns(stores, columns, true).await?;
    }
    let dataset = prepared(&planned, stores, scratch).await?;
    let reader = Reader::open(Arc::new(dataset.clone()), stores.clone(), scored.inputs()).await?;
    let mut compiled = scored.compile(reader.schema(), &create_session(stores, planned.now_ns)).map_err(Fault::from)?;
    let times = microseconds::deciding(&reader.schema(), &compiled.schema());
    // Write timestamps in microseconds if all their values fit that precision.
    if !times.is_empty() {
        let times = Reader::open(Arc::new(dataset.clone()), stores.clone(), Some(times)).await?;
        if microseconds::suffice(&times, 0..dataset.shards()).await? {
            compiled = CompiledRows::InMicroseconds(Box::new(compiled));
        }
    }
    let phase = progress.phase("score", Some(dataset.rows()), "rows");
    let mut output = target.open(stores).await?;
    let layout = output.plan_layout(compiled.schema()).await;
    let chunks = chunks(dataset.boundaries(), dataset.shards());
    // Merge the drift statistics along the same reduction tree as a cluster does, so that the results are identical.
    let mut tallies = Merger::new(chunks.len() as u32 - 1);
    let write = async || -> Result<Vec<StagedFile>, Fault> {
        let compiled = match layout? {
            Some(layout) => compiled.into_delta(layout)?,
            None => compiled,
        };
        let place = Place::open(stores, &output.staging())?;
        let mut files = Vec::new();
        for (index, pair) in chunks.windows(2).enumerate() {
            let (staged, (written, counted)) = write_chunk(&reader, &compiled, pair[0]..pair[1], &place, index as u32).await?;
            tallies.insert(Block { level: 0, index: index as u32 }, counted, &mut |mut left: Tally, right| {
                left.merge(right);
                Ok::<_, Fault>(left)
            })?;
            phase.advance(written);
            files.extend(staged);
        }
        Ok(files)
    };
    let files = match write().await {
        Ok(files) => files,
        Err(fault) => {
            output.discard().await;
            return Err(fault.into());
        }
    };
    phase.finish();
    let rows: u64 = files.iter().map(|file| file.rows).sum();
    let path = output.commit(files).await?;
    let mut result = JobResult {
        phases: Some(vec![PhaseDuration { name: "score".to_owned(), seconds: began.elapsed().as_secs_f64(), rows: None }]),
        warnings: Some(planned.warnings.clone()),
        ..JobResult::from_prediction(order, rows, path)
    };
    let broken = observe(registry, watcher, tallies.total().flatten(), &mut result).await?;
    Ok((result, broken))
}
