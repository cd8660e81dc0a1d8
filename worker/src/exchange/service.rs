//! The gRPC service through which workers read from each other: pieces of partial results in a reduce-scatter step, the
//! messages of a step loop, and relayed pieces of large broadcasts.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::convert::DecodedStage;
use sheaf_proto::v1::peer_service_server::{PeerService, PeerServiceServer};
use sheaf_proto::v1::{self, BlockValue};
use tonic::{Request, Response, Status, Streaming};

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
    pub(crate) fn create_service(&self, metrics: WorkerMetrics, piece_bytes: usize) -> PeerServiceServer<ExchangeService> {
        let service = ExchangeService { endpoint: self.clone(), metrics, piece_bytes };
        PeerServiceServer::new(service).max_encoding_message_size(MAX_MESSAGE_BYTES)
    }
}

impl ExchangeService {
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
    type FollowLoopStream = BoxStream<'static, Result<v1::FollowLoopResponse, Status>>;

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

    async fn follow_loop(&self, request: Request<v1::FollowLoopRequest>) -> Result<Response<Self::FollowLoopStream>, Status> {
        let v1::FollowLoopRequest { stage, step, worker, position } = request.into_inner();
        let messages = self.find_stage(stage)?.wait_for_outbox(step).await?.follow(worker, position);
        let metrics = self.metrics.clone();
        let record = move |message: &v1::FollowLoopResponse| {
            metrics.record_peer_bytes(message.values.iter().map(|value| value.value.len()).sum());
        };
        Ok(Response::new(messages.inspect_ok(record).boxed()))
    }

    async fn relay_piece(&self, request: Request<v1::RelayPieceRequest>) -> Result<Response<v1::RelayPieceResponse>, Status> {
        let v1::RelayPieceRequest { key, offset } = request.into_inner();
        let piece = self.find_exchange()?.relay_piece(&key, offset).await?;
        self.metrics.record_peer_bytes(piece.len());
        Ok(Response::new(v1::RelayPieceResponse { piece }))
    }
}
