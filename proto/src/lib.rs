//! The gRPC protocol: types generated from the `.proto` files, and conversions between them and the domain types.

pub mod convert;

/// Generated from `sheaf/v1/*.proto`.
#[expect(missing_docs, clippy::all, clippy::allow_attributes_without_reason, reason = "generated code")]
pub mod v1 {
    tonic::include_proto!("sheaf.v1");
}

/// The paths of all gRPC methods, such as `/sheaf.v1.JobService/SubmitJob`, generated from the descriptors.
pub const METHODS: &[&str] = include!(concat!(env!("OUT_DIR"), "/methods.rs"));

/// The maximum size of a gRPC message, in both directions.
pub const MAX_MESSAGE_BYTES: usize = 128 << 20;

/// The size of the pieces in which large payloads are transferred: documents, the inputs of training steps, and partial
/// results.
pub const PIECE_BYTES: usize = 32 << 20;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::v1::{BlockValue, PushBlocksRequest};
    use prost::Message as _;
    use prost::bytes::Bytes;

    #[test]
    fn partials_are_decoded_without_copying() {
        let block = BlockValue { present: true, value: Bytes::from(vec![7; 1 << 20]), ..BlockValue::default() };
        let sent = PushBlocksRequest { blocks: vec![block.clone(), block], ..PushBlocksRequest::default() };
        let received = Bytes::from(sent.encode_to_vec());
        let buffer_range = received.as_ptr_range();
        let decoded = PushBlocksRequest::decode(received).unwrap();
        assert_eq!(decoded, sent);
        assert!(decoded.blocks.iter().all(|block| buffer_range.contains(&block.value.as_ptr())));
    }
}
