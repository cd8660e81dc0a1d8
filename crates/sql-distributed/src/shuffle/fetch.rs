//! Shuffle fetches: reads blocks from the local disk, from other workers, or from their replicas in the object store.
//!
//! Unread data fills the flow-control window of a connection, and would stall the other transfers on it. A small block
//! is therefore fetched completely, ahead of its reader. A large one is streamed over a connection of its own.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use arrow_flight::Action;
use arrow_flight::flight_service_client::FlightServiceClient;
use async_trait::async_trait;
use ballista_core::client::BlockDataStream;
use ballista_core::serde::protobuf;
use ballista_core::serde::scheduler::{Action as EngineAction, PartitionLocation, ShuffleFileKind};
use datafusion::common::{DataFusionError, Result};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use prost::Message;
use sheaf_data_storage::error::{DataError, is_store_outage};
use sheaf_sql_operators::shuffle::packing::{unpack_batch, unpack_schema};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::codegen::{Body as HttpBody, Bytes, StdError};
use tonic::{Status, Streaming};

use crate::message_limit::MAX_MESSAGE_BYTES;
use crate::shuffle::file::{ShuffleFileId, read_block};
use crate::shuffle::replication::ShuffleReplicas;

/// Time after which an unused connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The most blocks that one reader fetches at once.
const MAX_CONCURRENT_FETCHES: usize = 16;

/// The pieces of one block's IPC stream.
type Chunks = BoxStream<'static, Result<Bytes>>;
type Batches = BoxStream<'static, Result<RecordBatch>>;
/// A connection that is opened on first use, and reconnects by itself.
type Connection = Arc<OnceCell<Arc<dyn ShufflePeer>>>;

/// An Arrow Flight client for fetching shuffle data from another worker.
#[async_trait]
pub trait ShufflePeer: Send + Sync {
    /// Fetches shuffle data as raw bytes (Flight `DoAction`).
    async fn action(&self, action: Action) -> Result<Streaming<arrow_flight::Result>, Status>;
}

/// Opens connections to other workers.
#[async_trait]
pub trait ShufflePeerConnector: Send + Sync {
    /// Connects to a worker at `HOST:PORT`.
    async fn connect(&self, address: &str) -> Result<Arc<dyn ShufflePeer>, Status>;
}

/// Lets a closure open the connections, so that the code that knows about TLS need not depend on this crate.
#[async_trait]
impl<F, R> ShufflePeerConnector for F
where
    F: Fn(String) -> R + Send + Sync,
    R: Future<Output = Result<Arc<dyn ShufflePeer>, Status>> + Send,
{
    async fn connect(&self, address: &str) -> Result<Arc<dyn ShufflePeer>, Status> {
        self(address.to_owned()).await
    }
}

/// Creates a [`ShufflePeer`] that uses the given gRPC channel.
pub fn shuffle_peer<C>(channel: C) -> Arc<dyn ShufflePeer>
where
    C: tonic::client::GrpcService<Body> + Clone + Send + Sync + 'static,
    C::Error: Into<StdError>,
    C::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <C::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
    C::Future: Send,
{
    let client = FlightServiceClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    Arc::new(ChannelPeer(client))
}

/// A [`ShufflePeer`] over a gRPC channel.
struct ChannelPeer<C>(FlightServiceClient<C>);

#[async_trait]
impl<C> ShufflePeer for ChannelPeer<C>
where
    C: tonic::client::GrpcService<Body> + Clone + Send + Sync + 'static,
    C::Error: Into<StdError>,
    C::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <C::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
    C::Future: Send,
{
    async fn action(&self, action: Action) -> Result<Streaming<arrow_flight::Result>, Status> {
        Ok(self.0.clone().do_action(action).await?.into_inner())
    }
}

/// Reads shuffle blocks wherever they are. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BlockFetcher {
    peers: Arc<dyn ShufflePeerConnector>,
    replicas: ShuffleReplicas,
    /// The shuffle directory, if this process is a worker.
    work_dir: Option<PathBuf>,
    /// The runtime that drives connections, because they may outlive a task's own runtime.
    runtime: Handle,
    /// The shared connections and the times of their last use, by address.
    connections: Arc<Mutex<HashMap<String, (Connection, Instant)>>>,
}

impl fmt::Debug for BlockFetcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BlockFetcher")
    }
}

impl BlockFetcher {
    pub(crate) fn new(
        peers: Arc<dyn ShufflePeerConnector>,
        replicas: ShuffleReplicas,
        work_dir: Option<PathBuf>,
        runtime: Handle,
    ) -> Self {
        Self { peers, replicas, work_dir, runtime, connections: Arc::default() }
    }

    /// Returns the rows of the blocks in order. A block is large if it has more than `block_bytes`.
    pub(crate) fn read_blocks(&self, blocks: Vec<PartitionLocation>, block_bytes: usize) -> Batches {
        let largest = blocks.iter().map(count_block_bytes).filter(|bytes| *bytes <= block_bytes).fold(1, usize::max);
        let concurrency = (block_bytes / largest).clamp(1, MAX_CONCURRENT_FETCHES);
        let fetcher = self.clone();
        // Opening a small block starts its transfer, so stay that many blocks ahead.
        let mut unopened = blocks.into_iter().map(move |block| fetcher.clone().open(block, block_bytes));
        let mut opened: VecDeque<Batches> = VecDeque::new();
        let next_block = move || {
            let room = concurrency - opened.len();
            opened.extend(unopened.by_ref().take(room));
            opened.pop_front()
        };
        stream::iter(std::iter::from_fn(next_block)).flatten().boxed()
    }

    fn open(self, block: PartitionLocation, block_bytes: usize) -> Batches {
        let statistics: protobuf::PartitionStats = block.partition_stats.into();
        let partition = block.partition_id.partition_id;
        let local_path = self.work_dir.as_ref().map(|directory| ShuffleFileId::of(&block).path_in(directory));
        let chunks = if let Some(path) = local_path.filter(|path| path.exists()) {
            async move { read_file(&path, partition) }.try_flatten_stream().boxed()
        } else if count_block_bytes(&block) > block_bytes {
            tracing::debug!(worker = block.executor_meta.id, partition, "streaming a large shuffle block");
            self.fetch(block, /* is_streamed */ true).try_flatten_stream().boxed()
        } else {
            // The transfer is a task of its own, so that it continues while the reader is not polled.
            let transfer = AbortOnDropHandle::new(tokio::spawn(self.fetch(block, /* is_streamed */ false)));
            transfer.unwrap_or_else(|error| Err(fetch_error(error))).try_flatten_stream().boxed()
        };
        stream::try_unfold((decode_block(chunks), statistics.num_rows), count_rows).boxed()
    }

    /// Fetches a block from its worker, or else from its replica.
    async fn fetch(self, block: PartitionLocation, is_streamed: bool) -> Result<Chunks> {
        let cause = match self.fetch_from_worker(&block, is_streamed).await {
            Ok(chunks) => return Ok(chunks),
            Err(cause) => cause,
        };
        match self.replicas.download(&ShuffleFileId::of(&block)).await {
            Ok(Some(path)) => read_file(&path, block.partition_id.partition_id),
            Ok(None) => Err(fetch_error(cause.message())),
            // These keep their class, which decides where and when the task runs again.
            Err(error @ DataError::Spill { .. }) => Err(DataFusionError::External(Box::new(error))),
            Err(error) if is_store_outage(&error) => Err(DataFusionError::External(Box::new(error))),
            Err(error) => {
                Err(fetch_error(format!("{}; the replica of its shuffle data cannot be read either: {error}", cause.message())))
            }
        }
    }

    async fn fetch_from_worker(&self, block: &PartitionLocation, is_streamed: bool) -> Result<Chunks, Status> {
        let host = &block.executor_meta.host;
        let port = block.executor_meta.port;
        // An IPv6 address needs brackets.
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let connection = if is_streamed { Connection::default() } else { self.share_connection(&address, Instant::now()) };
        let peers = Arc::clone(&self.peers);
        let connecting = self.runtime.spawn(async move { connection.get_or_try_init(|| peers.connect(&address)).await.cloned() });
        let peer = AbortOnDropHandle::new(connecting).await.map_err(|error| Status::internal(error.to_string()))??;

        let mut messages = peer.action(encode_request(block)?).await?;
        if is_streamed {
            return Ok(Box::pin(messages.map(move |message| {
                let _connection_guard = &peer;
                message.map(|message| message.body).map_err(|status| fetch_error(status.message()))
            })));
        }
        let mut chunks: Vec<Result<Bytes>> = Vec::new();
        while let Some(message) = messages.message().await? {
            chunks.push(Ok(message.body));
        }
        Ok(stream::iter(chunks).boxed())
    }

    fn share_connection(&self, address: &str, now: Instant) -> Connection {
        let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        // Close idle connections, because replacement workers have new addresses.
        connections.retain(|_, (_, last_used)| now.duration_since(*last_used) < IDLE_TIMEOUT);
        let (connection, last_used) = connections.entry(address.to_owned()).or_insert_with(|| (Connection::default(), now));
        *last_used = now;
        Arc::clone(connection)
    }
}

/// Returns the decoded size of a block.
pub(crate) fn count_block_bytes(block: &PartitionLocation) -> usize {
    block.partition_stats.num_bytes().map_or(usize::MAX, |bytes| bytes as usize)
}

fn read_file(path: &Path, partition: usize) -> Result<Chunks> {
    Ok(stream::iter(read_block(path, partition, Vec::new()).map_err(fetch_error)?).map_err(fetch_error).boxed())
}

/// A failure to read a block, after which the task runs again.
#[derive(Debug)]
pub(crate) struct FetchError(String);

impl fmt::Display for FetchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "failed to fetch shuffle data: {}", self.0)
    }
}

impl std::error::Error for FetchError {}

pub(crate) fn fetch_error(cause: impl fmt::Display) -> DataFusionError {
    DataFusionError::External(Box::new(FetchError(cause.to_string())))
}

/// Decodes a block. Ballista's decoder would turn a failure of its input into text, so that failure bypasses it.
fn decode_block(chunks: Chunks) -> Batches {
    let (failures, received) = std::sync::mpsc::channel();
    let chunks = chunks.map_err(move |error| match failures.send(error) {
        Ok(()) => fetch_error("the transfer has ended"),
        Err(unsent) => unsent.0,
    });
    let unpack = |batches: BlockDataStream<_>| match unpack_schema(&batches.schema) {
        Some(schema) => batches.map(move |packed| unpack_batch(&packed?, &schema)).boxed(),
        None => batches.boxed(),
    };
    let batches = BlockDataStream::try_new(chunks).map_ok(unpack).try_flatten_stream();
    batches.map_err(move |error| received.try_recv().unwrap_or(error)).boxed()
}

/// Returns Ballista's request for the raw bytes of a block.
fn encode_request(block: &PartitionLocation) -> Result<Action, Status> {
    let action = EngineAction::FetchPartition {
        job_id: block.partition_id.job_id.clone(),
        stage_id: block.partition_id.stage_id,
        partition_id: block.partition_id.partition_id,
        host: block.executor_meta.host.clone(),
        port: block.executor_meta.port,
        file_id: block.file_id,
        layout: block.layout(),
        file_kind: ShuffleFileKind::Data,
        byte_ranges: Vec::new(),
    };
    let action = TryInto::<protobuf::Action>::try_into(action).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Action { r#type: "IO_BLOCK_TRANSPORT".to_owned(), body: action.encode_to_vec().into() })
}

/// Returns the next batch of a block. At its end, checks that it had as many rows as its task reported.
async fn count_rows((mut batches, missing_rows): (Batches, i64)) -> Result<Option<(RecordBatch, (Batches, i64))>> {
    match batches.try_next().await? {
        Some(batch) => {
            let missing_rows = missing_rows - batch.num_rows() as i64;
            Ok(Some((batch, (batches, missing_rows))))
        }
        None if missing_rows == 0 => Ok(None),
        None => Err(fetch_error(format!("a block lacks {missing_rows} rows"))),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};

    use super::*;

    struct UnreachablePeers;

    #[async_trait]
    impl ShufflePeerConnector for UnreachablePeers {
        async fn connect(&self, address: &str) -> Result<Arc<dyn ShufflePeer>, Status> {
            Err(Status::unavailable(address))
        }
    }

    /// Regression test: a store outage during the read of a replica failed the query.
    #[tokio::test]
    async fn the_failure_of_a_transfer_keeps_its_type() {
        let outage = DataFusionError::External(Box::new(DataError::Outage("no answer".to_owned())));
        let error = decode_block(stream::iter([Err(outage)]).boxed()).try_next().await.unwrap_err();
        assert!(is_store_outage(&error), "{error:?}");
    }

    /// Regression test: each departed worker used to leak file descriptors.
    #[tokio::test]
    async fn idle_connections_are_closed() {
        let replicas = ShuffleReplicas::new(StoreRegistry::new(StoreOptions::default()).unwrap(), PathBuf::new());
        let fetcher = BlockFetcher::new(Arc::new(UnreachablePeers), replicas, None, Handle::current());
        let start = Instant::now();
        let [used, idle] = ["a:1", "b:1"].map(|address| Arc::downgrade(&fetcher.share_connection(address, start)));
        fetcher.share_connection("a:1", start + IDLE_TIMEOUT / 2);
        assert_eq!([used.strong_count(), idle.strong_count()], [1, 1]);
        fetcher.share_connection("c:1", start + IDLE_TIMEOUT);
        assert_eq!([used.strong_count(), idle.strong_count()], [1, 0]);
    }
}
