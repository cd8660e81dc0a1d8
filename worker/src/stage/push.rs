//! Uploads partial results ("partials") and the results of reduce-scatter partitions to the coordinator.
//!
//! Uploads use the data connection and messages of bounded size, except that small ones use the control stream. A *block* is
//! an aligned subtree of the reduction tree over the shards; the protocol uses `BlockValue` for every uploaded value.

use std::ops::Range;

use bytes::Bytes;
use sheaf_cluster_scheduler::id::{FencingToken, StageId};
use sheaf_numeric::reduction_tree::covering_blocks;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_proto::v1::{self, BlockValue};
use tokio::sync::mpsc;

use crate::compute_result::ComputeResult;
use crate::control_client::{CoordinatorClient, wrap_report};
use crate::exchange::value_batches::batch_values;
use crate::resources::WorkerResources;

/// Values up to this total size are sent on the control stream. That saves a gRPC call, and hardly delays a heartbeat.
const MAX_CONTROL_STREAM_BYTES: usize = 8 << 10;

/// The two ways to the coordinator.
pub(crate) struct PushChannels<'a> {
    pub data_client: &'a mut CoordinatorClient,
    pub control_stream: &'a mpsc::Sender<v1::JoinClusterRequest>,
}

/// Identifies the worker, stage, step and lease that uploaded values belong to.
pub(crate) struct PushHeader {
    /// The sender.
    pub worker: u64,
    /// The stage.
    pub stage: StageId,
    /// The step of the stage.
    pub step: u64,
    /// The fencing token of the lease under which the values were computed.
    pub token: FencingToken,
}

/// Sends all partials of a result. The timings go with the first message.
pub(crate) async fn push_partials(
    channels: PushChannels<'_>,
    header: &PushHeader,
    result: ComputeResult,
    resources: &WorkerResources,
) -> Result<(), tonic::Status> {
    let timings = result.timings();
    // Hold the memory reservation until the last block is sent.
    let ComputeResult { blocks, shard_count, grant: _grant, .. } = result;
    let values = blocks.into_iter().map(|(range, value)| describe_partial(range, shard_count, value)).collect();
    send(channels, header, values, Some(timings), resources).await
}

/// Sends the result of a partition that this worker owns.
pub(crate) async fn push_result(
    channels: PushChannels<'_>,
    header: &PushHeader,
    partition: u32,
    result: Vec<u8>,
    timings: Option<v1::Spent>,
    resources: &WorkerResources,
) -> Result<(), tonic::Status> {
    let value = BlockValue { partition: Some(partition), present: true, value: result.into(), ..BlockValue::default() };
    send(channels, header, vec![value], timings, resources).await
}

/// Sends values in batches, with `timings` attached to the first one.
async fn send(
    channels: PushChannels<'_>,
    header: &PushHeader,
    values: Vec<BlockValue>,
    mut timings: Option<v1::Spent>,
    resources: &WorkerResources,
) -> Result<(), tonic::Status> {
    let batches = batch_values(values, resources.upload_bytes());
    let is_single_batch = batches.len() == 1;
    for blocks in batches {
        let (count, bytes) = (blocks.len(), blocks.iter().map(|block| block.value.len()).sum());
        let request = v1::PushBlocksRequest {
            worker: header.worker,
            stage: Some((&header.stage).into()),
            step: header.step,
            token: Some(header.token.into()),
            blocks,
            spent: timings.take(),
        };
        // Count before sending, because the last block of a stage closes the stage and cancels this task.
        resources.metrics.record_push(count, bytes);
        if is_single_batch && bytes <= MAX_CONTROL_STREAM_BYTES {
            let sent = channels.control_stream.send(wrap_report(Report::SmallBlocks(request))).await;
            sent.map_err(|_| tonic::Status::unavailable("the control stream is closed"))?;
        } else {
            channels.data_client.push_blocks(request).await?;
        }
    }
    Ok(())
}

/// Labels a partial with its block of the reduction tree, or with its range if it is an integer sum over several blocks.
fn describe_partial(range: Range<u32>, shard_count: u32, value: Option<Vec<u8>>) -> BlockValue {
    let value =
        BlockValue { present: value.is_some(), value: value.map(Bytes::from).unwrap_or_default(), ..BlockValue::default() };
    match covering_blocks(range.clone(), shard_count)[..] {
        [block] => BlockValue { block: Some(v1::Block { level: block.level, index: block.index }), ..value },
        _ => BlockValue { range: Some(v1::ShardRange { start: range.start, end: range.end }), ..value },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_blocks_are_batched_and_large_ones_are_split() {
        let sizes = [Some(3), None, Some(4), Some(5), Some(25), Some(1), Some(10)];
        let blocks = sizes.iter().zip(0..).map(|(size, i)| describe_partial(i..i + 1, 7, size.map(|size| (0..size).collect())));
        let sent = batch_values(blocks.collect(), 10);
        let shape: Vec<Vec<(usize, u64)>> = sent.iter().map(|m| m.iter().map(|b| (b.value.len(), b.more)).collect()).collect();
        let expected: [&[(usize, u64)]; 7] =
            [&[(3, 0), (0, 0), (4, 0)], &[(5, 0)], &[(10, 15)], &[(10, 5)], &[(5, 0)], &[(1, 0)], &[(10, 0)]];
        assert_eq!(shape, expected);
        let large: Vec<u8> = sent[2..5].iter().flat_map(|m| m[0].value.to_vec()).collect();
        assert_eq!(large, (0..25).collect::<Vec<u8>>());
    }

    #[test]
    fn a_range_is_labeled_as_a_block_only_if_it_is_one() {
        let labels = |range| describe_partial(range, 7, None);
        assert_eq!((labels(4..7).block, labels(4..7).range), (Some(v1::Block { level: 2, index: 1 }), None));
        assert_eq!((labels(3..7).block, labels(3..7).range), (None, Some(v1::ShardRange { start: 3, end: 7 })));
    }
}
