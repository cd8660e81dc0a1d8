//! The query service: runs ad-hoc SQL queries and streams their rows to the client. A query is cancelled when its
//! client disconnects.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sheaf_dataflow::error::DataError;
use sheaf_dataflow::query::wire::{Encoder, slices};
use sheaf_dataflow::query::{QueryProgress, QueryRequest, QueryRows, RunQueries};
use sheaf_job::JobError;
use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::v1::{self, query_service_server::QueryService, run_query_response::Part};
use sheaf_records::fault::{Fault, Kind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::jobs::wire_error;
use crate::board::{Asking, Outcome, Owner, Posted};
use crate::context::{Context, now, stopping};

/// The maximum number of partitions that a client may request.
const MOST_PARTITIONS: usize = 1024;

/// The maximum number of concurrent queries.
const MOST: usize = 16;

/// The number of messages buffered for a slow client before backpressure applies.
const AHEAD: usize = 4;

/// The minimum time between two progress messages.
const TELL_EVERY: Duration = Duration::from_millis(200);

/// The maximum size of the rows in one message, which leaves space for its other fields.
const MOST_ROW_BYTES: usize = MAX_MESSAGE_BYTES - 4096;

/// Implements [`QueryService`] using the query engine.
pub struct Queries {
    context: Context,
    room: Arc<Semaphore>,
}

type Parts = mpsc::Sender<Result<v1::RunQueryResponse, Status>>;

impl Queries {
    /// Creates the service for a leader that has just started.
    pub fn new(context: Context) -> Self {
        Self { context, room: Arc::new(Semaphore::new(MOST)) }
    }
}

#[tonic::async_trait]
impl QueryService for Queries {
    type RunQueryStream = Pin<Box<dyn Stream<Item = Result<v1::RunQueryResponse, Status>> + Send>>;

    async fn run_query(&self, request: Request<v1::RunQueryRequest>) -> Result<Response<Self::RunQueryStream>, Status> {
        self.context.accepting()?;
        let asking = Asking::of(&request);
        let question = Question::decode(request.into_inner())?;
        let full = |_| Status::resource_exhausted(format!("the limit of {MOST} concurrent queries has been reached; try again later"));
        let room = Arc::clone(&self.room).try_acquire_owned().map_err(full)?;
        let (parts, stream) = mpsc::channel(AHEAD);
        let posted = self.context.board.post(Owner::Question(asking));
        tokio::spawn(answer(self.context.clone(), question, posted, parts, room));
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }
}

/// A query and the limits on its result.
struct Question {
    request: QueryRequest,
    max_rows: u64,
    max_bytes: u64,
    explain: bool,
}

impl Question {
    fn decode(request: v1::RunQueryRequest) -> Result<Self, Status> {
        let malformed = |what: &str, e: serde_json::Error| Status::invalid_argument(format!("malformed {what}: {e}"));
        let v1::RunQueryRequest { sql, tables, params, max_rows, max_bytes, explain, partitions, now_ns, user: _ } = request;
        let tables = serde_json::from_str(&tables).map_err(|e| malformed("tables", e))?;
        let params = match params.is_empty() {
            true => Default::default(),
            false => serde_json::from_str(&params).map_err(|e| malformed("parameters", e))?,
        };
        let asked_at = || i64::try_from(now().0.saturating_mul(1_000_000)).unwrap_or(i64::MAX);
        let now_ns = now_ns.unwrap_or_else(asked_at);
        // Compute one extra row, to detect whether the result was truncated.
        let stop_after = (max_rows > 0).then(|| max_rows.saturating_add(1));
        let partitions = (partitions > 0).then(|| (partitions as usize).min(MOST_PARTITIONS));
        let request = QueryRequest { sql, tables, params, now_ns, stop_after, partitions };
        let no_limit = |limit: u64| if limit == 0 { u64::MAX } else { limit };
        Ok(Self { request, max_rows: no_limit(max_rows), max_bytes: no_limit(max_bytes), explain })
    }
}

/// Runs a query until it completes, the client disconnects, it is cancelled, or the coordinator stops.
async fn answer(context: Context, question: Question, posted: Posted, parts: Parts, room: OwnedSemaphorePermit) {
    let queries = context.queries.seen_in(&posted.sight);
    let said = tokio::select! {
        biased;
        () = parts.closed() => return,
        () = context.closing.cancelled() => Err(stopping()),
        () = posted.cancel.cancelled() => {
            Err(Status::cancelled(format!("query {} was cancelled with `sheaf jobs cancel` or in `sheaf top`", posted.id)))
        }
        said = say(&queries, question, &parts) => said,
    };
    posted.end(said.clone().unwrap_or_else(|status| Outcome::Failed(status.message().to_owned())));
    // Release the permit first, because a client that is not reading may never receive the last message.
    drop(room);
    if let Err(status) = said {
        // The client may already have disconnected.
        let _ = parts.send(Err(status)).await;
    }
}

async fn say(queries: &dyn RunQueries, question: Question, parts: &Parts) -> Result<Outcome, Status> {
    let began = Instant::now();
    let end = match question.explain {
        true => queries.explain(question.request).await.map(|plan| (Some(Part::Plan(plan)), v1::QueryEnd::default())),
        false => say_rows(queries, question, parts).await.map(|end| (None, end)),
    };
    let (plan, end) = match end {
        Ok(said) => said,
        Err(DataError::Job(error)) => (None, wrong(&error)),
        Err(error) => return Err(status(error)),
    };
    if let Some(plan) = plan {
        send(parts, plan).await;
    }
    let outcome = end.error.as_ref().map_or(Outcome::Succeeded(end.rows), |error| Outcome::Failed(error.message.clone()));
    send(parts, Part::End(v1::QueryEnd { seconds: began.elapsed().as_secs_f64(), ..end })).await;
    Ok(outcome)
}

fn wrong(error: &JobError) -> v1::QueryEnd {
    v1::QueryEnd { error: Some(wire_error(error)), ..v1::QueryEnd::default() }
}

/// Sends one part of the response. A disconnected client is detected by [`serve_query`].
async fn send(parts: &Parts, part: Part) {
    let _ = parts.send(Ok(v1::RunQueryResponse { part: Some(part) })).await;
}

/// Runs the query, and sends its rows and progress updates.
async fn say_rows(queries: &dyn RunQueries, question: Question, parts: &Parts) -> Result<v1::QueryEnd, DataError> {
    let (progress, told) = watch::channel(QueryProgress::default());
    let Question { request, max_rows, max_bytes, .. } = question;
    let rows = async {
        let answer = queries.run(request, progress).await?;
        stream_rows(answer, max_rows, max_bytes, parts).await
    };
    tokio::select! {
        biased;
        end = rows => end,
        never = tell(told, parts) => match never {},
    }
}

/// Sends progress updates as they occur, until the future is dropped.
async fn tell(mut told: watch::Receiver<QueryProgress>, parts: &Parts) -> std::convert::Infallible {
    while told.changed().await.is_ok() {
        let QueryProgress { stages, stages_done, tasks, tasks_done } = *told.borrow_and_update();
        send(parts, Part::Progress(v1::QueryProgress { stages, stages_done, tasks, tasks_done })).await;
        tokio::time::sleep(TELL_EVERY).await;
    }
    std::future::pending().await
}

async fn stream_rows(mut answer: QueryRows, max_rows: u64, max_bytes: u64, parts: &Parts) -> Result<v1::QueryEnd, DataError> {
    let mut encoder = Encoder::new(&answer)?;
    let mut end = v1::QueryEnd { warnings: std::mem::take(&mut answer.warnings), ..v1::QueryEnd::default() };
    'rows: while let Some(batch) = answer.next().await? {
        let left = max_rows - end.rows;
        if batch.num_rows() as u64 > left {
            end.set_cut(v1::QueryCut::Rows);
        }
        let taken = usize::try_from(left).map_or(batch.num_rows(), |left| batch.num_rows().min(left));
        for slice in slices(&batch.slice(0, taken)) {
            let piece = encoder.encode(&slice)?;
            if piece.len() > MOST_ROW_BYTES {
                return Err(DataError::input(
                    "query",
                    format!("{} rows with a total of {} bytes exceed the maximum message size", slice.num_rows(), piece.len()),
                ));
            }
            if end.bytes + piece.len() as u64 > max_bytes {
                end.set_cut(v1::QueryCut::Bytes);
                break 'rows;
            }
            end.rows += slice.num_rows() as u64;
            end.bytes += piece.len() as u64;
            send(parts, Part::Rows(piece)).await;
        }
        if end.cut() == v1::QueryCut::Rows {
            break;
        }
    }
    send(parts, Part::Rows(encoder.finish()?)).await;
    Ok(end)
}

/// Converts an error that is not a mistake in the query text to a gRPC status.
fn status(error: DataError) -> Status {
    let fault = Fault::from(error);
    match fault.kind {
        Kind::Job => Status::invalid_argument(fault.message),
        Kind::Data => Status::aborted(fault.message),
        Kind::Limit | Kind::Deadline | Kind::Internal => Status::internal(fault.message),
    }
}
