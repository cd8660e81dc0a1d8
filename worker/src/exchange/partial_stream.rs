//! A long-lived gRPC stream on which an owner fetches partial results from one other worker.
//!
//! A reduce-scatter step has one request per owner and holder, and most are small. Starting a gRPC call for each would cost
//! more than sending its data, so the requests share one stream and carry an ID.

use std::collections::HashMap;

use bytes::Bytes;
use sheaf_cluster_runtime::connect::ClusterChannel;
use sheaf_proto::v1;
use sheaf_proto::v1::peer_service_client::PeerServiceClient;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status};

use crate::exchange::value_batches::ValueAssembler;

/// One piece per requested range, which is `None` if the partition is empty.
pub(crate) type FetchedPieces = Vec<Option<Bytes>>;

type PiecesReply = oneshot::Sender<Result<FetchedPieces, Status>>;

/// A handle to the stream, which closes when the last clone is dropped.
#[derive(Clone)]
pub(super) struct PartialStream(mpsc::UnboundedSender<(v1::FetchPartialsRequest, PiecesReply)>);

/// A request whose response is not complete yet.
struct PendingFetch {
    reply: PiecesReply,
    pieces: ValueAssembler,
}

impl PartialStream {
    /// Opens the stream in a task on the current runtime.
    pub(super) fn open(client: PeerServiceClient<ClusterChannel>) -> Self {
        let (sender, mut queue) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut pending = HashMap::new();
            let Err(status) = exchange_messages(client, &mut queue, &mut pending).await else { return };
            queue.close();
            let queued = std::iter::from_fn(|| queue.try_recv().ok()).map(|(_, reply)| reply);
            for reply in pending.into_values().map(|fetch| fetch.reply).chain(queued) {
                // The requester is gone if its step has ended.
                let _ = reply.send(Err(status.clone()));
            }
        });
        Self(sender)
    }

    /// Returns whether the stream has failed, so that a new one is needed.
    pub(super) fn is_broken(&self) -> bool {
        self.0.is_closed()
    }

    /// Sends a request and waits for its pieces.
    pub(super) async fn fetch(&self, request: v1::FetchPartialsRequest) -> Result<FetchedPieces, Status> {
        let (reply, pieces) = oneshot::channel();
        self.0.send((request, reply)).map_err(|_| closed_status())?;
        pieces.await.map_err(|_| closed_status())?
    }
}

/// Sends the queued requests and delivers their responses, until the queue is closed or the stream fails.
async fn exchange_messages(
    mut client: PeerServiceClient<ClusterChannel>,
    queue: &mut mpsc::UnboundedReceiver<(v1::FetchPartialsRequest, PiecesReply)>,
    pending: &mut HashMap<u64, PendingFetch>,
) -> Result<(), Status> {
    let (requests, outgoing) = mpsc::unbounded_channel();
    let mut responses = client.fetch_partials(UnboundedReceiverStream::new(outgoing)).await?.into_inner();
    let mut id = 0;
    loop {
        tokio::select! {
            queued = queue.recv() => {
                let Some((request, reply)) = queued else { return Ok(()) };
                id += 1;
                pending.insert(id, PendingFetch { reply, pieces: ValueAssembler::default() });
                requests.send(v1::FetchPartialsRequest { id, ..request }).map_err(|_| closed_status())?;
            }
            response = responses.message() => receive_response(response?.ok_or_else(closed_status)?, pending)?,
        }
    }
}

/// Adds the values of a response to their request, and completes the request if the response is its last.
fn receive_response(response: v1::FetchPartialsResponse, pending: &mut HashMap<u64, PendingFetch>) -> Result<(), Status> {
    let v1::FetchPartialsResponse { id, values, has_more, error_code, error_message } = response;
    let mut fetch = pending.remove(&id).ok_or_else(|| Status::data_loss("the worker answered an unknown request"))?;
    fetch.pieces.extend(values);
    if has_more {
        pending.insert(id, fetch);
        return Ok(());
    }
    let result = match Code::from(error_code) {
        Code::Ok => Ok(fetch.pieces.finish().into_iter().map(|piece| piece.present.then_some(piece.value)).collect()),
        code => Err(Status::new(code, error_message)),
    };
    // The requester is gone if its step has ended.
    let _ = fetch.reply.send(result);
    Ok(())
}

fn closed_status() -> Status {
    Status::unavailable("the stream to the worker was closed")
}
