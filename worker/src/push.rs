//! Upload of partials and partition results to the coordinator, on the data connection and in messages of bounded size.

use std::ops::Range;

use bytes::Bytes;
use sheaf_cluster::id::{Stage, Token};
use sheaf_learn::tree::cover;
use sheaf_proto::v1::{self, BlockValue};

use crate::control_client::Client;
use crate::stage::{Answer, Bench};

/// Identifies the worker, stage, step and lease that uploaded values belong to.
pub(crate) struct Address {
    /// The sender.
    pub worker: u64,
    /// The stage.
    pub stage: Stage,
    /// The step of the stage.
    pub step: u64,
    /// The fencing token of the lease under which the values were computed.
    pub token: Token,
}

/// Sends all partials of a result. The timings go with the first message.
pub(crate) async fn push(client: &mut Client, address: &Address, answer: Answer, bench: &Bench) -> Result<(), tonic::Status> {
    let spent = v1::Spent {
        read_ns: answer.read_ns,
        compute_ns: answer.compute_ns,
        merge_ns: answer.merge_ns,
        rows: answer.rows,
        bytes_read: answer.bytes_read,
        fetch_ns: answer.fetch_ns,
    };
    // Hold the memory reservation until the last block is sent.
    let Answer { blocks, shards, grant: _grant, .. } = answer;
    let values = blocks.into_iter().map(|(range, value)| describe_partial(range, shards, value)).collect();
    send(client, address, values, Some(spent), bench).await
}

/// Sends the result of a partition that this worker owns.
pub(crate) async fn push_result(
    client: &mut Client,
    address: &Address,
    partition: u32,
    result: Vec<u8>,
    bench: &Bench,
) -> Result<(), tonic::Status> {
    let value = BlockValue { partition: Some(partition), present: true, value: result.into(), ..BlockValue::default() };
    send(client, address, vec![value], None, bench).await
}

async fn send(
    client: &mut Client,
    address: &Address,
    values: Vec<BlockValue>,
    mut spent: Option<v1::Spent>,
    bench: &Bench,
) -> Result<(), tonic::Status> {
    for blocks in batch_values(values, bench.upload_bytes()) {
        let (count, bytes) = (blocks.len(), blocks.iter().map(|block| block.value.len()).sum());
        let request = v1::PushBlocksRequest {
            worker: address.worker,
            stage: Some((&address.stage).into()),
            step: address.step,
            token: Some(address.token.into()),
            blocks,
            spent: spent.take(),
        };
        // Count before sending, because the last block of a stage closes the stage and cancels this task.
        bench.metrics.pushed(count, bytes);
        client.push_blocks(request).await?;
    }
    Ok(())
}

/// Labels a partial with its block of the reduction tree, or with its range if it is an integer sum over several blocks.
fn describe_partial(range: Range<u32>, shards: u32, value: Option<Vec<u8>>) -> BlockValue {
    let value =
        BlockValue { present: value.is_some(), value: value.map(Bytes::from).unwrap_or_default(), ..BlockValue::default() };
    match cover(range.clone(), shards)[..] {
        [block] => BlockValue { block: Some(v1::Block { level: block.level, index: block.index }), ..value },
        _ => BlockValue { range: Some(v1::ShardRange { start: range.start, end: range.end }), ..value },
    }
}

/// Groups values into messages of about `max_bytes` bytes. A larger value is split across several messages of its own.
pub(crate) fn batch_values(values: Vec<BlockValue>, most: usize) -> Vec<Vec<BlockValue>> {
    let mut out: Vec<Vec<BlockValue>> = Vec::new();
    let mut room = 0;
    for mut whole in values {
        if whole.value.len() > most {
            let mut rest = std::mem::take(&mut whole.value);
            while !rest.is_empty() {
                let value = rest.split_to(rest.len().min(most));
                out.push(vec![BlockValue { value, more: rest.len() as u64, ..whole.clone() }]);
            }
            room = 0;
            continue;
        }
        if room < whole.value.len().max(1) {
            out.push(Vec::new());
            room = most;
        }
        room -= whole.value.len();
        if let Some(last) = out.last_mut() {
            last.push(whole);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_share_messages_and_large_ones_are_cut() {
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
    fn a_range_is_labelled_as_a_block_only_if_it_is_one() {
        let labels = |range| describe_partial(range, 7, None);
        assert_eq!((labels(4..7).block, labels(4..7).range), (Some(v1::Block { level: 2, index: 1 }), None));
        assert_eq!((labels(3..7).block, labels(3..7).range), (None, Some(v1::ShardRange { start: 3, end: 7 })));
    }
}
