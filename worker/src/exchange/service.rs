//! The gRPC service through which workers read from each other: pieces of partial results in a reduce-scatter step, and
//! relayed pieces of large broadcasts.

use std::sync::Arc;

use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::convert::DecodedStage;
use sheaf_proto::v1::peer_service_server::{PeerService, PeerServiceServer};
use sheaf_proto::v1::{self, BlockValue};
use tonic::{Request, Response, Status};

use super::{ExchangeEndpoint, WorkerExchange, lock};
use crate::metrics::WorkerMetrics;
use crate::value_batches::batch_values;

/// Serves the current [`WorkerExchange`].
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
}

#[tonic::async_trait]
impl PeerService for ExchangeService {
    type FetchPartialsStream = tokio_stream::Iter<std::vec::IntoIter<Result<v1::FetchPartialsResponse, Status>>>;

    async fn fetch_partials(
        &self,
        request: Request<v1::FetchPartialsRequest>,
    ) -> Result<Response<Self::FetchPartialsStream>, Status> {
        let v1::FetchPartialsRequest { stage, step, partition, ranges } = request.into_inner();
        let DecodedStage(stage) = stage.try_into()?;
        let held_partials = lock(&self.find_exchange()?.stages).get(&stage).cloned();
        let held_partials = held_partials.ok_or_else(|| Status::not_found(format!("the worker has closed stage {stage}")))?;
        let mut values = Vec::with_capacity(ranges.len());
        for range in ranges {
            let piece = held_partials.wait_for_piece(step, &(range.start..range.end), partition).await?;
            values.push(BlockValue { present: piece.is_some(), value: piece.unwrap_or_default(), ..BlockValue::default() });
        }
        self.metrics.record_peer_bytes(values.iter().map(|value| value.value.len()).sum());
        let batches = batch_values(values, self.piece_bytes).into_iter().map(|values| Ok(v1::FetchPartialsResponse { values }));
        Ok(Response::new(tokio_stream::iter(batches.collect::<Vec<_>>())))
    }

    async fn relay_piece(&self, request: Request<v1::RelayPieceRequest>) -> Result<Response<v1::RelayPieceResponse>, Status> {
        let v1::RelayPieceRequest { key, offset } = request.into_inner();
        let piece = self.find_exchange()?.relay_piece(&key, offset).await?;
        self.metrics.record_peer_bytes(piece.len());
        Ok(Response::new(v1::RelayPieceResponse { piece }))
    }
}
