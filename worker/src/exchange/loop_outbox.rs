//! The outbox of a step loop: the messages that this member pushes to each other member, in order.
//!
//! A message is kept until the loop knows that it has arrived, so a receiver can resume a broken stream at its position.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use futures::stream::{self, BoxStream, StreamExt as _};
use sheaf_proto::v1::FollowLoopResponse;
use tokio::sync::watch;
use tonic::Status;

use super::lock;
use crate::exchange::value_batches::batch_values;

/// The queue of each receiver. Dropping the outbox ends their streams.
#[derive(Default)]
pub(crate) struct LoopOutbox(Mutex<BTreeMap<u64, watch::Sender<MessageQueue>>>);

#[derive(Default)]
struct MessageQueue {
    /// The position of the first message that is still kept.
    start: u64,
    messages: VecDeque<FollowLoopResponse>,
}

impl LoopOutbox {
    /// Sends a message, in parts of about `max_bytes` bytes.
    pub(crate) fn send(&self, receiver: u64, message: FollowLoopResponse, max_bytes: usize) {
        let FollowLoopResponse { values, phase, time_used, .. } = message;
        let mut batches = batch_values(values, max_bytes);
        let last_batch = batches.pop().unwrap_or_default();
        let to_part = |values, has_more| FollowLoopResponse { values, has_more, phase, time_used, ..Default::default() };
        let parts = batches.into_iter().map(|values| to_part(values, true)).chain([to_part(last_batch, false)]);
        lock(&self.0).entry(receiver).or_default().send_modify(|queue| queue.messages.extend(parts));
    }

    /// Drops the messages of all earlier phases.
    pub(crate) fn release_before(&self, phase: u64) {
        for queue in lock(&self.0).values() {
            queue.send_if_modified(|queue| {
                while queue.messages.pop_front_if(|message| message.phase < phase).is_some() {
                    queue.start += 1;
                }
                // The stream has nothing new to send, so it need not wake up.
                false
            });
        }
    }

    /// Returns the present and future messages for a receiver, without the first `position` ones.
    pub(super) fn follow(&self, receiver: u64, position: u64) -> BoxStream<'static, Result<FollowLoopResponse, Status>> {
        let updates = lock(&self.0).entry(receiver).or_default().subscribe();
        let next = |(mut updates, position): (watch::Receiver<MessageQueue>, u64)| async move {
            let queue = updates.wait_for(|queue| position < queue.start + queue.messages.len() as u64).await;
            let message = queue.ok().and_then(|queue| queue.messages.get(position.checked_sub(queue.start)? as usize).cloned());
            let message = message.ok_or_else(|| Status::not_found("the worker no longer holds the messages of the step loop"))?;
            Ok(Some((message, (updates, position + 1))))
        };
        stream::try_unfold((updates, position), next).boxed()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use futures::FutureExt as _;
    use sheaf_proto::v1::BlockValue;

    use super::*;
    use crate::exchange::value_batches::ValueAssembler;

    #[test]
    fn a_stream_resumes_at_any_message_that_is_not_released() {
        let outbox = LoopOutbox::default();
        let values = vec![BlockValue { present: true, value: vec![1, 2, 3].into(), partition: Some(4), ..Default::default() }];
        for phase in 0..2 {
            outbox.send(7, FollowLoopResponse { values: values.clone(), phase, ..Default::default() }, 2);
        }
        outbox.release_before(1);
        let read = |receiver, position| outbox.follow(receiver, position).next().now_or_never().flatten();
        assert!(read(7, 1).unwrap().is_err() && read(7, 4).is_none() && read(8, 0).is_none());
        let mut assembler = ValueAssembler::default();
        for position in 2..4 {
            let part = read(7, position).unwrap().unwrap();
            assert_eq!((part.phase, part.has_more), (1, position == 2));
            assembler.extend(part.values);
        }
        assert_eq!(assembler.finish(), values);
        let mut waiting = outbox.follow(7, 4);
        drop(outbox);
        assert!(waiting.next().now_or_never().flatten().unwrap().is_err());
    }
}
