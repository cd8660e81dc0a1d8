//! Chunked downloads from the coordinator, for values that may exceed the gRPC message size limit.
//!
//! A *document* is a value that is addressed by its content hash, such as a stage specification. A request selects a
//! piece by its offset (`from`) and its maximum length (`most`).

use bytes::{Bytes, BytesMut};
use sheaf_cluster_runtime::broadcast::matches_key;
use sheaf_cluster_scheduler::id::StageId;
use sheaf_proto::v1;
use tonic::Status;

use crate::control_client::CoordinatorClient;

/// Fetches a document by its hash, in pieces of `piece_bytes` bytes, and verifies it.
pub(crate) async fn document(client: &CoordinatorClient, hash: &str, piece_bytes: usize) -> Result<Bytes, Status> {
    verify(fetch_all_pieces(piece_bytes, |piece| document_piece(client, hash, piece)).await?, hash)
}

/// Returns a piece of a document and the document's total size.
pub(crate) async fn document_piece(client: &CoordinatorClient, hash: &str, piece: v1::Piece) -> Result<(Bytes, u64), Status> {
    let request = v1::FetchDocumentRequest { hash: hash.to_owned(), piece: Some(piece) };
    let response = client.clone().fetch_document(request).await?.into_inner();
    Ok((response.document, response.size))
}

/// Checks a document against its hash.
pub(crate) fn verify(document: Bytes, hash: &str) -> Result<Bytes, Status> {
    match matches_key(&document, hash) {
        true => Ok(document),
        false => Err(Status::data_loss(format!("document {hash} is damaged: its content does not match its hash"))),
    }
}

/// Fetches the input of a step, in pieces of `piece_bytes` bytes.
pub(crate) async fn step_input(
    client: &CoordinatorClient,
    stage: &StageId,
    step: u64,
    piece_bytes: usize,
) -> Result<Bytes, Status> {
    fetch_all_pieces(piece_bytes, |piece| async move {
        // The protocol calls the step input a message.
        let request = v1::FetchMessageRequest { stage: Some(stage.into()), step, piece: Some(piece) };
        let response = client.clone().fetch_message(request).await?.into_inner();
        Ok((response.message, response.size))
    })
    .await
}

/// Requests pieces until the announced size is reached, and concatenates them. An older coordinator without chunking
/// announces the size 0 and sends the complete value.
async fn fetch_all_pieces<F>(piece_bytes: usize, fetch_piece: impl Fn(v1::Piece) -> F) -> Result<Bytes, Status>
where
    F: Future<Output = Result<(Bytes, u64), Status>>,
{
    let fetch_from = |from: usize| fetch_piece(v1::Piece { from: from as u64, most: piece_bytes as u64 });
    let (first_piece, size) = fetch_from(0).await?;
    if first_piece.len() as u64 >= size {
        return Ok(first_piece);
    }
    let mut buffer = BytesMut::from(first_piece);
    while (buffer.len() as u64) < size {
        let (next_piece, _) = fetch_from(buffer.len()).await?;
        if next_piece.is_empty() {
            return Err(Status::data_loss(format!("received only {} of {size} bytes", buffer.len())));
        }
        buffer.extend_from_slice(&next_piece);
    }
    Ok(buffer.freeze())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pieces_are_reassembled() {
        let text = &Bytes::from_static(b"documents of any size");
        for piece_bytes in [1, 4, text.len(), 100] {
            let fetch_piece = |piece: v1::Piece| {
                let from = piece.from as usize;
                let part = text.slice(from..text.len().min(from + piece.most as usize));
                async move { Ok((part, text.len() as u64)) }
            };
            assert_eq!(fetch_all_pieces(piece_bytes, fetch_piece).await.unwrap(), *text);
        }
        let unchunked = |_| async { Ok((text.clone(), 0)) };
        assert_eq!(fetch_all_pieces(4, unchunked).await.unwrap(), *text);
        let truncated = |piece: v1::Piece| async move { Ok((if piece.from == 0 { text.clone() } else { Bytes::new() }, 30)) };
        assert!(fetch_all_pieces(100, truncated).await.is_err());
    }
}
