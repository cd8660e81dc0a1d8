//! The input of ALS: validates the training rows of a shard, and sends each to the block of its user.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::malformed_blob_error;
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_model_spec::matrix_side::MatrixSide;
use sheaf_numeric::partial::MergeablePartial;

use super::keys::{KeyColumn, find_block, hash_key};

/// The largest magnitude of a rating or a weight. Their product and the factors then fit in an `f32`.
const MAX_VALUE: f64 = 1e15;
/// The size of a row in a message without its keys: their two lengths, the rating and the weight.
const HEADER_BYTES: usize = 12;

/// The problems that [`RatingCounts::invalid_rows`] counts.
const PROBLEMS: [&str; 5] = [
    "no user; remove them in `prepare`",
    "no item; remove them in `prepare`",
    "a user or item of more than 65,535 bytes; replace it with its `md5` in `prepare`",
    "a target that is missing or beyond ±1e15; remove or rescale them in `prepare`",
    "a weight that is missing, negative or above 1e15; correct them in `prepare`",
];

/// The counts of the training rows.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct RatingCounts {
    /// The number of rows with a positive weight.
    pub rows: u64,
    /// The number of those with a positive target.
    pub positive_rows: u64,
    pub message_bytes: u64,
    invalid_rows: [u64; PROBLEMS.len()],
}

impl MergeablePartial for RatingCounts {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.positive_rows += right.positive_rows;
        self.message_bytes += right.message_bytes;
        self.invalid_rows.iter_mut().zip(right.invalid_rows).for_each(|(count, other)| *count += other);
    }
}

impl RatingCounts {
    pub fn check(&self) -> Result<(), LearnError> {
        match self.invalid_rows.iter().zip(PROBLEMS).find(|(rows, _)| **rows > 0) {
            Some((rows, problem)) => Err(LearnError::Data(format!("{rows} of the training rows have {problem}"))),
            None if self.rows == 0 => Err(LearnError::Data("there are no training rows with a positive weight".into())),
            None => Ok(()),
        }
    }
}

/// Calls `visit` with the keys, the rating and the weight of each training row.
fn for_each_row(shard: &EncodedShard, mut visit: impl FnMut([Option<&[u8]>; 2], f64, f64)) -> Result<(), LearnError> {
    let (users, items) = (KeyColumn::new(shard, MatrixSide::Users)?, KeyColumn::new(shard, MatrixSide::Items)?);
    let target = shard.target.as_deref().ok_or_else(|| LearnError::Data("there is no target; set `columns.target`".into()))?;
    let weights = shard.weight.as_deref();
    for row in shard.range(DataSplit::Train) {
        visit([users.get(row), items.get(row)], target[row], weights.map_or(1.0, |weights| weights[row]));
    }
    Ok(())
}

pub(super) fn count_ratings(shard: &EncodedShard) -> Result<RatingCounts, LearnError> {
    let mut counts = RatingCounts::default();
    for_each_row(shard, |[user, item], rating, weight| {
        let lengths = [user, item].map(|key| key.map_or(0, <[u8]>::len));
        let problems = [
            user.is_none(),
            item.is_none(),
            lengths[0].max(lengths[1]) > usize::from(u16::MAX),
            !(-MAX_VALUE..=MAX_VALUE).contains(&rating),
            !(0.0..=MAX_VALUE).contains(&weight),
        ];
        counts.invalid_rows.iter_mut().zip(problems).for_each(|(count, applies)| *count += u64::from(applies));
        if weight as f32 > 0.0 {
            counts.rows += 1;
            counts.positive_rows += u64::from(rating > 0.0);
            counts.message_bytes += (HEADER_BYTES + lengths[0] + lengths[1]) as u64;
        }
    })?;
    Ok(counts)
}

/// Encodes the valid training rows of a shard for each of the user blocks `receivers`.
pub(super) fn partition_rows(shard: &EncodedShard, blocks: u32, receivers: Range<u32>) -> Result<Vec<Vec<u8>>, LearnError> {
    let mut messages = vec![Vec::new(); receivers.len()];
    for_each_row(shard, |keys, rating, weight| {
        let [user, item] = keys.map(Option::unwrap_or_default);
        let block = find_block(hash_key(user), blocks);
        if weight as f32 > 0.0 && receivers.contains(&block) {
            let message = &mut messages[(block - receivers.start) as usize];
            let header = [user.len() as u32 | (item.len() as u32) << 16, (rating as f32).to_bits(), (weight as f32).to_bits()];
            message.extend_from_slice(header.map(u32::to_le_bytes).as_flattened());
            message.extend_from_slice(user);
            message.extend_from_slice(item);
        }
    })?;
    Ok(messages)
}

/// Calls `visit` with the keys, the rating and the weight of each row of a message.
pub(super) fn decode_rows(mut message: &[u8], mut visit: impl FnMut([&[u8]; 2], f32, f32)) -> Result<(), LearnError> {
    while let Some((header, rest)) = message.split_first_chunk::<HEADER_BYTES>() {
        let [lengths, rating, weight] = [0, 1, 2].map(|word| u32::from_le_bytes(header.as_chunks().0[word]));
        let (user, rest) = rest.split_at_checked(usize::from(lengths as u16)).ok_or_else(malformed_blob_error)?;
        let (item, rest) = rest.split_at_checked((lengths >> 16) as usize).ok_or_else(malformed_blob_error)?;
        visit([user, item], f32::from_bits(rating), f32::from_bits(weight));
        message = rest;
    }
    Ok(())
}
