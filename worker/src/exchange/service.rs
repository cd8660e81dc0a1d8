//! The service through which workers read from each other. Pieces of partial results in a reduce-scatter step and relayed
//! pieces of large broadcasts use gRPC, and the messages of a step loop a direct connection.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use prost::Message as _;
use sheaf_cluster_runtime::connect::direct::DirectConnection;
use sheaf_cluster_runtime::listen::AcceptedConnection;
use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::convert::DecodedStage;
use sheaf_proto::v1::peer_service_server::{PeerService, PeerServiceServer};
use sheaf_proto::v1::{self, BlockValue, FollowLoopResponse, LoopSignal};
use tokio::time::MissedTickBehavior;
use tonic::{Request, Response, Status, Streaming};

use super::loop_stream::HEARTBEAT_INTERVAL;
use super::{ExchangeEndpoint, HeldPartials, WorkerExchange, lock};
use crate::exchange::value_batches::batch_values;
use crate::metrics::WorkerMetrics;

/// Serves the current [`WorkerExchange`].
#[derive(Clone)]
pub(crate) struct ExchangeService {
    endpoint: ExchangeEndpoint,
    metrics: WorkerMetrics,
    /// The approximate maximum size of a response message, in bytes.
    piece_bytes: usize,
}

impl ExchangeEndpoint {
    /// Returns the service for the worker's port.
    pub(crate) fn create_service(&self, metrics: WorkerMetrics, piece_bytes: usize) -> ExchangeService {
        ExchangeService { endpoint: self.clone(), metrics, piece_bytes }
    }
}

impl ExchangeService {
    pub(crate) fn to_grpc_server(&self) -> PeerServiceServer<Self> {
        PeerServiceServer::new(self.clone()).max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Pushes the messages of the loop that the other worker has last asked for, until the connection breaks.
    pub(crate) async fn serve_loops(self, mut connection: DirectConnection<AcceptedConnection>) {
        let signal = |signal: LoopSignal| FollowLoopResponse { signal: signal.into(), ..Default::default() };
        let mut messages: BoxStream<Result<FollowLoopResponse, Status>> = stream::pending().boxed();
        let mut heartbeats = tokio::time::interval(HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut buffer = BytesMut::new();
        let error = loop {
            let response = tokio::select! {
                biased;
                Some(message) = messages.next() => message.unwrap_or_else(|status| {
                    messages = stream::pending().boxed();
                    let (error_code, error_message) = (status.code().into(), status.message().to_owned());
                    FollowLoopResponse { error_code, error_message, ..Default::default() }
                }),
                request = connection.receive() => {
                    let request = match request {
                        Ok(request) => request,
                        Err(error) => break error,
                    };
                    messages = stream::once(self.clone().follow_loop(request)).try_flatten().boxed();
                    signal(LoopSignal::Start)
                }
                _ = heartbeats.tick() => signal(LoopSignal::Heartbeat),
            };
            self.metrics.record_peer_bytes(response.values.iter().map(|value| value.value.len()).sum());
            buffer.reserve(response.encoded_len());
            response.encode(&mut buffer).expect("the buffer can grow");
            if let Err(error) = connection.send(buffer.split().freeze()).await {
                break error;
            }
        };
        tracing::debug!(%error, "the direct connection from another worker has ended");
    }

    async fn follow_loop(self, request: Bytes) -> Result<BoxStream<'static, Result<FollowLoopResponse, Status>>, Status> {
        let request = v1::FollowLoopRequest::decode(request).map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(self.find_stage(request.stage)?.wait_for_outbox(request.step).await?.follow(request.worker, request.position))
    }

    fn find_exchange(&self) -> Result<Arc<WorkerExchange>, Status> {
        lock(&self.endpoint.0).upgrade().ok_or_else(|| Status::unavailable("the worker is not in the cluster"))
    }

    fn find_stage(&self, stage: Option<v1::Stage>) -> Result<Arc<HeldPartials>, Status> {
        let DecodedStage(stage) = stage.try_into()?;
        let held_partials = lock(&self.find_exchange()?.stages).get(&stage).cloned();
        held_partials.ok_or_else(|| Status::not_found(format!("the worker has closed stage {stage}")))
    }

    /// Returns the response messages for one request, once the partials exist.
    async fn answer_request(&self, request: v1::FetchPartialsRequest) -> Vec<v1::FetchPartialsResponse> {
        let response = v1::FetchPartialsResponse { id: request.id, ..Default::default() };
        let values = match self.wait_for_pieces(request).await {
            Ok(values) => values,
            Err(status) => {
                let (error_code, error_message) = (status.code().into(), status.message().to_owned());
                return vec![v1::FetchPartialsResponse { error_code, error_message, ..response }];
            }
        };
        self.metrics.record_peer_bytes(values.iter().map(|value| value.value.len()).sum());
        let mut batches = batch_values(values, self.piece_bytes);
        let last = v1::FetchPartialsResponse { values: batches.pop().unwrap_or_default(), ..response.clone() };
        let earlier = batches.into_iter().map(|values| v1::FetchPartialsResponse { values, has_more: true, ..response.clone() });
        earlier.chain([last]).collect()
    }

    async fn wait_for_pieces(&self, request: v1::FetchPartialsRequest) -> Result<Vec<BlockValue>, Status> {
        let held_partials = self.find_stage(request.stage.clone())?;
        let to_value = |piece: Option<Bytes>| BlockValue {
            present: piece.is_some(),
            value: piece.unwrap_or_default(),
            ..BlockValue::default()
        };
        Ok(held_partials.wait_for(&request).await?.into_iter().map(to_value).collect())
    }
}

#[tonic::async_trait]
impl PeerService for ExchangeService {
    type FetchPartialsStream = BoxStream<'static, Result<v1::FetchPartialsResponse, Status>>;

    async fn fetch_partials(
        &self,
        requests: Request<Streaming<v1::FetchPartialsRequest>>,
    ) -> Result<Response<Self::FetchPartialsStream>, Status> {
        let service = Arc::new(self.clone());
        let answers = requests.into_inner().map_ok(move |request| {
            let service = Arc::clone(&service);
            async move { Ok::<_, Status>(stream::iter(service.answer_request(request).await).map(Ok::<_, Status>)) }
        });
        // There is no limit, because a request that waits for its partials must not hold up those of other stages.
        Ok(Response::new(answers.try_buffer_unordered(usize::MAX).try_flatten().boxed()))
    }

    async fn relay_piece(&self, request: Request<v1::RelayPieceRequest>) -> Result<Response<v1::RelayPieceResponse>, Status> {
        let v1::RelayPieceRequest { key, offset } = request.into_inner();
        let piece = self.find_exchange()?.relay_piece(&key, offset).await?;
        self.metrics.record_peer_bytes(piece.len());
        Ok(Response::new(v1::RelayPieceResponse { piece }))
    }
}
