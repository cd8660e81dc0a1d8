//! Streaming prediction over pipes: `sheaf predict MODEL --to -`.
//!
//! Reads an Arrow IPC stream from standard input and writes the predictions to standard output, in the same order. No
//! rows are stored. A query that depends on other rows, such as a window function, runs after the whole stream has been
//! read into memory.

use std::io::{BufReader, IsTerminal as _, Read};
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use sheaf_dataflow::features::FitError;
use sheaf_dataflow::score::{Passing, Scorer, WholeTable};
use sheaf_dataflow::session::create_session;
use sheaf_dataflow::stores::Stores;
use sheaf_job::{CsvOptions, Job};
use sheaf_learn::drift::Tally;
use sheaf_records::exit::Exit;
use sheaf_records::fault::Fault;

use super::answer::{Answer, Outcome};
use super::setup;
use crate::cli::{PredictArgs, RowFormat};
use crate::failure::Failure;

/// The path that denotes standard input or output.
const PIPE: &str = "-";

/// Maximum number of rows that one thread scores at a time.
const PIECE_ROWS: usize = 1 << 15;

/// Returns true if the arguments request streaming through pipes.
///
/// # Errors
/// Fails if only the input or only the output is a pipe, or if another flag conflicts with streaming.
pub fn is_piped(args: &PredictArgs) -> Result<bool, Failure> {
    let given = args.input.iter().chain(args.table.iter().map(|(_, path)| path));
    let (from, to) = (given.filter(|path| *path == PIPE).count(), args.to == PIPE);
    if (from > 0) != to || from > 1 || (to && args.table.len() > 1) {
        let message = "streaming needs a pipe for both input and output: use `--input - --to -`, or `--table NAME=- --to -` with a single table";
        return Err(Failure::usage(message));
    }
    let from = from > 0;
    let others = [("--workers", args.workers.is_some()), ("--format", args.format.is_some())];
    match others.into_iter().find(|(_, given)| from && *given) {
        Some((name, _)) => Err(Failure::usage(format!("{name} cannot be used with `--to -`"))),
        None => Ok(from),
    }
}

/// Scores the rows on standard input, and returns the drift statistics if the scorer collects them.
///
/// With a `job`, the rows are those of its input table. Without one, they are already prepared. `runtime` runs the
/// async planning.
pub fn score(
    scorer: &Scorer,
    job: Option<&Job>,
    spelling: &CsvOptions,
    stores: &Stores,
    threads: usize,
    wait: &tokio::runtime::Handle,
) -> Result<Option<Tally>, Failure> {
    let input = std::io::stdin();
    if input.is_terminal() {
        return Err(Failure::usage("expected an Arrow IPC stream on standard input, but it is a terminal; to score a file, pass its path"));
    }
    let mut batches = StreamReader::try_new(BufReader::with_capacity(1 << 20, input.lock()), None).map_err(|e| not_arrow(&e))?;
    let (now_ns, schema) = (setup::now_ns(), batches.schema());
    let session = create_session(stores, now_ns);
    let passing = match job {
        None => Passing::prepared(scorer, &schema, spelling, &session),
        Some(job) => wait.block_on(Passing::of_table(scorer, job, &schema, &session, now_ns)),
    };
    let tally = scorer.watch.as_ref().map(|watch| Arc::new(Mutex::new(watch.tally())));
    let mut answer = Answer::new(RowFormat::Arrow, None)?;
    let began = std::time::Instant::now();
    let rows = match job {
        Some(job) if passing.is_err() && wait.block_on(WholeTable::is_needed(job, &schema, &session, now_ns)) => {
            let all = batches.collect::<Result<Vec<_>, _>>().and_then(|all| concat_batches(&schema, &all));
            let all = all.map_err(|e| not_arrow(&e))?;
            let table = wait.block_on(WholeTable::prepare(job, &all, &session, now_ns)).map_err(refused)?;
            let passing = Passing::prepared(scorer, table.schema(), spelling, &session).map_err(refused)?.counting(tally.clone());
            let scored = table.score(&passing).map_err(refused)?;
            answer.add(&scored)?;
            scored.num_rows() as u64
        }
        _ => stream(&passing.map_err(refused)?.counting(tally.clone()), &mut batches, &mut answer, threads)?,
    };
    answer.finish(&Outcome { rows, more: false, seconds: began.elapsed().as_secs_f64() })?;
    Ok(tally.map(|tally| tally.lock().unwrap_or_else(PoisonError::into_inner).clone()))
}

/// Scores the batches as they arrive, and returns the number of rows.
fn stream<R: Read>(
    passing: &Passing,
    batches: &mut StreamReader<R>,
    answer: &mut Answer,
    threads: usize,
) -> Result<u64, Failure> {
    answer.start(&passing.schema())?;
    let mut rows = 0;
    while !answer.is_unwanted() {
        let pieces = pieces(batches, threads)?;
        if pieces.is_empty() {
            break;
        }
        for scored in side_by_side(passing, &pieces, threads) {
            let scored = scored.map_err(refused)?;
            rows += scored.num_rows() as u64;
            answer.add(&scored)?;
        }
    }
    Ok(rows)
}

/// Reads batches and slices them until there is at least one chunk per thread, or the stream ends.
fn pieces<R: Read>(batches: &mut StreamReader<R>, threads: usize) -> Result<Vec<RecordBatch>, Failure> {
    let mut pieces = Vec::new();
    while pieces.len() < threads {
        let Some(batch) = batches.next().transpose().map_err(|e| not_arrow(&e))? else { break };
        let rows = batch.num_rows();
        pieces.extend((0..rows).step_by(PIECE_ROWS).map(|at| batch.slice(at, PIECE_ROWS.min(rows - at))));
    }
    Ok(pieces)
}

/// Scores chunks in parallel and returns the results in input order.
fn side_by_side(passing: &Passing, pieces: &[RecordBatch], threads: usize) -> Vec<Result<RecordBatch, FitError>> {
    let one = |piece: &RecordBatch| passing.score(piece);
    if pieces.len() <= 1 {
        return pieces.iter().map(one).collect();
    }
    let each = pieces.len().div_ceil(threads.max(1));
    std::thread::scope(|scope| {
        let share = |share: &'_ [RecordBatch]| share.iter().map(one).collect::<Vec<_>>();
        let running: Vec<_> = pieces.chunks(each).map(|part| scope.spawn(move || share(part))).collect();
        let ended = |thread: std::thread::ScopedJoinHandle<'_, Vec<_>>| match thread.join() {
            Ok(scored) => scored,
            Err(panic) => std::panic::resume_unwind(panic),
        };
        running.into_iter().flat_map(ended).collect()
    })
}

fn refused(error: FitError) -> Failure {
    Fault::from(error).into()
}

fn not_arrow(error: &ArrowError) -> Failure {
    Failure::new(
        Exit::Failed,
        format!("standard input is not a valid Arrow IPC stream, or it was truncated: {error}; write one with pyarrow.ipc.new_stream"),
    )
}
