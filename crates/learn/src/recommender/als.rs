//! Distributed alternating least squares (ALS), as a sequence of [block shuffles](sheaf_learn_core::program::block_shuffle).
//!
//! Two rounds group the ratings by user and by item. Each epoch then takes two rounds: the user blocks send their
//! factors to the item blocks, which solve for their own, and vice versa. The last epoch writes the model's blobs.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::ProgressMetric;
use sheaf_learn_core::blob::{BlobData, SharedBlobStore, decode_u32, encode_f32, pack_arrays, unpack_list};
use sheaf_learn_core::fit_result::{FitResult, TaggedModel};
use sheaf_learn_core::program::block_shuffle::{BlockAlgorithm, MessageSender, ShuffleRound};
use sheaf_learn_core::shard::EncodedShard;
use sheaf_model_spec::matrix_side::MatrixSide;
use sheaf_model_spec::matrix_side::MatrixSide::{Items, Users};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::RandomStream;
use sheaf_numeric::reproducible::ExactSums;
use sheaf_numeric::simd::SimdLevel;
use xxhash_rust::xxh3::xxh3_64;

use super::factor_table::{FactorBlockRef, encode_factor_block, encode_seen_block};
use super::keys::KeyTable;
use super::model::FactorModel;
use super::normal_equations::{AlsObjective, LeastSquaresTask, PaddedFactors};
use super::rating_blocks::{RatingBlock, RatingMatrix, build_item_block, build_user_block};
use super::rating_rows::{RatingCounts, count_ratings, partition_rows};

/// The maximum number of blocks per side.
pub(crate) const MAX_BLOCKS: u64 = 4_096;
/// By default, a block has at most this many ratings, and they refer to at most this many factor values.
const RATINGS_PER_BLOCK: u64 = 1 << 20;
const VALUES_PER_BLOCK: u64 = 1 << 25;
/// The largest size of a rating in a block: its column, value and weight.
const RATING_BYTES: u64 = 12;

/// The ALS learner.
pub(crate) struct AlternatingLeastSquares {
    pub objective: AlsObjective,
    pub epochs: u32,
    pub blocks: Option<u32>,
    pub seed: u64,
    pub simd: SimdLevel,
    /// The model without its factors.
    pub template: FactorModel,
}

/// A round, which computes the blocks of one side. Epoch 0 groups the ratings.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AlsRound {
    side: MatrixSide,
    epoch: u32,
    blocks: u32,
    /// For implicit feedback, the Gram matrix of the other side.
    gram: Vec<f64>,
    /// In the last epoch, the number of rows in each block of the other side.
    sender_rows: Vec<u32>,
}

/// The result of some blocks in a round. Each field is filled only in the rounds that produce it.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct AlsTotal {
    block_rows: BTreeMap<u32, u32>,
    /// The number of factor vectors that the blocks send in each epoch.
    routed_vectors: u64,
    /// The total weight and the weighted sum of the ratings.
    rating_sums: ExactSums,
    gram: ExactSums,
    loss: ExactSums,
    model_blocks: BTreeMap<u32, FactorBlockRef>,
}

impl MergeablePartial for AlsTotal {
    fn merge(&mut self, right: Self) {
        self.block_rows.extend(right.block_rows);
        self.routed_vectors += right.routed_vectors;
        self.rating_sums.merge(right.rating_sums);
        self.gram.merge(right.gram);
        self.loss.merge(right.loss);
        self.model_blocks.extend(right.model_blocks);
    }
}

/// The coordinator's state. Arrays are indexed by side.
#[derive(Serialize, Deserialize)]
pub(crate) struct AlsState {
    counts: RatingCounts,
    round: AlsRound,
    block_rows: [Vec<u32>; 2],
    routed_vectors: [u64; 2],
    total_weight: f64,
    mean_rating: f64,
    /// The loss, if the last round ended an epoch.
    loss: Option<f64>,
    model_blocks: [Vec<FactorBlockRef>; 2],
}

/// The intermediate results of one block in the store.
struct StoredBlock<'a> {
    store: &'a SharedBlobStore,
    side: MatrixSide,
    block: u32,
}

impl StoredBlock<'_> {
    fn write(&self, part: &str, bytes: Vec<u8>) -> Result<(), LearnError> {
        self.store.write_temporary(&format!("{}-{}-{part}", self.side.name(), self.block), bytes)
    }

    fn read(&self, part: &str) -> Result<BlobData, LearnError> {
        self.store.read_temporary(&format!("{}-{}-{part}", self.side.name(), self.block))
    }

    fn write_ratings(&self, block: RatingBlock) -> Result<AlsTotal, LearnError> {
        self.write("keys", block.keys)?;
        self.write("ratings", block.ratings)?;
        self.write("routes", pack_arrays(&block.routes))?;
        let routed_vectors = block.routes.iter().map(|route| decode_u32(route).len() as u64).sum();
        Ok(AlsTotal { block_rows: [(self.block, block.rows)].into(), routed_vectors, ..AlsTotal::default() })
    }
}

impl AlternatingLeastSquares {
    /// Stores the factors of an epoch, and returns their Gram matrix if the other side needs it.
    fn write_factors(&self, stored: &StoredBlock<'_>, epoch: u32, factors: Vec<u8>) -> Result<ExactSums, LearnError> {
        let gram = self.objective.alpha.map(|_| self.simd.run(&PaddedFactors::decode(self.objective.rank, &[&factors])));
        stored.write(&format!("factors-{epoch}"), factors)?;
        Ok(ExactSums::new(&gram.unwrap_or_default()))
    }

    /// Returns random positive vectors, each of which depends only on the seed, its key and its ratings.
    fn initialize_factors(&self, keys: KeyTable<'_>, ratings: &RatingMatrix<'_>) -> Vec<u8> {
        let (stream, rank) = (&RandomStream::new(self.seed, "factors", 0, 0), self.objective.rank);
        encode_f32((0..keys.count()).flat_map(|row| {
            // Users and items are about equally long at the optimum, and ALS corrects an imbalance only slowly. A vector's
            // squared length therefore starts near the mean rating, or near 1 for implicit feedback.
            let total: f64 = ratings.positions(row).map(|position| f64::from(ratings.entry(position).rating.abs())).sum();
            let (offset, squared_scale) = match self.objective.alpha {
                Some(_) => (0.0, 3.0),
                None => (0.5, total / ratings.positions(row).len().max(1) as f64),
            };
            let (scale, hash) = ((squared_scale / rank as f64).sqrt(), u128::from(xxh3_64(keys.key(row))));
            let samples = (0..).flat_map(move |index: u128| stream.block(index << 64 | hash)).take(rank);
            samples.map(move |bits| ((offset + f64::from(bits) / f64::from(u32::MAX)) * scale) as f32)
        }))
    }

    fn group_by_user(&self, stored: &StoredBlock<'_>, blocks: u32, messages: Vec<Vec<u8>>) -> Result<AlsTotal, LearnError> {
        let (block, item_messages) = build_user_block(messages, blocks, self.objective.alpha.is_some())?;
        stored.write("transposed", pack_arrays(&item_messages))?;
        let (ratings, mut sums) = (RatingMatrix::open(&block.ratings)?, [0.0; 2]);
        let gram = self.write_factors(stored, 0, self.initialize_factors(KeyTable::open(&block.keys)?, &ratings))?;
        for entry in (0..ratings.columns.len()).map(|position| ratings.entry(position)) {
            sums = [sums[0] + f64::from(entry.weight), sums[1] + f64::from(entry.weight) * f64::from(entry.rating)];
        }
        Ok(AlsTotal { gram, rating_sums: ExactSums::new(&sums), ..stored.write_ratings(block)? })
    }

    /// Returns the factors that each receiver needs. In the last epoch, they are followed by their rows.
    fn route_factors(
        &self,
        stored: &StoredBlock<'_>,
        round: &AlsRound,
        receivers: Range<u32>,
    ) -> Result<Vec<Vec<u8>>, LearnError> {
        // An epoch solves for the items first, from the users of the previous one.
        let factors = stored.read(&format!("factors-{}", round.epoch - u32::from(stored.side == Users)))?;
        let (factors, routes, vector_bytes) =
            ((*factors).as_ref(), stored.read("routes")?, self.objective.rank * size_of::<f32>());
        let gather = |route: &&[u8]| {
            let mut message = Vec::with_capacity(route.len() * (self.objective.rank + 1));
            decode_u32(route).for_each(|row| message.extend_from_slice(&factors[row as usize * vector_bytes..][..vector_bytes]));
            message.extend_from_slice(if round.epoch == self.epochs { route } else { &[] });
            message
        };
        Ok(unpack_list((*routes).as_ref(), receivers.end as usize)?[receivers.start as usize..].iter().map(gather).collect())
    }

    fn solve_block(
        &self,
        stored: &StoredBlock<'_>,
        round: &AlsRound,
        messages: &[Vec<u8>],
        ratings: RatingMatrix<'_>,
    ) -> Result<AlsTotal, LearnError> {
        let (objective, is_last) = (self.objective, round.epoch == self.epochs);
        let factor_bytes = |message: &[u8]| message.len() / (objective.rank + usize::from(is_last)) * objective.rank;
        let (factors, routes): (Vec<&[u8]>, Vec<&[u8]>) =
            messages.iter().map(|message| message.split_at(factor_bytes(message))).unzip();
        let fixed_factors = &PaddedFactors::decode(objective.rank, &factors);
        let task = LeastSquaresTask { objective, ratings, fixed_factors, gram: &round.gram, rows: 0..ratings.rows() };
        let (factors, loss) = task.solve(self.simd);
        let loss = if factors.iter().all(|value| value.is_finite()) { loss } else { f64::NAN };
        let (factors, mut total) = (encode_f32(factors), AlsTotal { loss: ExactSums::new(&[loss]), ..AlsTotal::default() });
        if is_last {
            let (mut column_ids, mut first_id) = (Vec::new(), 0);
            for (route, rows) in routes.iter().zip(&round.sender_rows) {
                column_ids.extend(decode_u32(route).map(|row| first_id + row));
                first_id += rows;
            }
            let block = FactorBlockRef {
                rows: ratings.rows() as u32,
                factors: stored.store.write_model_part(encode_factor_block(
                    (*stored.read("keys")?).as_ref(),
                    ratings,
                    &factors,
                ))?,
                seen: stored.store.write_model_part(encode_seen_block(ratings, &column_ids))?,
            };
            total.model_blocks.insert(stored.block, block);
        }
        if !is_last || stored.side == Items {
            total.gram = self.write_factors(stored, round.epoch, factors)?;
        }
        Ok(total)
    }
}

impl BlockAlgorithm for AlternatingLeastSquares {
    type State = AlsState;
    type Summary = RatingCounts;
    type RoundInput = AlsRound;
    /// The ratings of each side.
    type BlockCache = [Option<BlobData>; 2];
    type RoundTotal = AlsTotal;
    type Output = FitResult<TaggedModel<FactorModel>>;

    fn summarize(&self, shard: &EncodedShard) -> Result<RatingCounts, LearnError> {
        count_ratings(shard)
    }

    fn start(&self, counts: RatingCounts) -> Result<AlsState, LearnError> {
        counts.check()?;
        if counts.positive_rows == 0 && (self.objective.alpha.is_some() || self.objective.is_nonnegative) {
            let message =
                "no training row has a positive target, which `implicit` and `nonnegative` need; check `columns.target`";
            return Err(LearnError::Data(message.into()));
        }
        let block_ratings = RATINGS_PER_BLOCK.min(VALUES_PER_BLOCK / self.objective.rank as u64);
        let blocks = self.blocks.unwrap_or(counts.rows.div_ceil(block_ratings).next_power_of_two().min(MAX_BLOCKS) as u32);
        Ok(AlsState {
            counts,
            round: AlsRound { side: Users, epoch: 0, blocks, gram: Vec::new(), sender_rows: Vec::new() },
            block_rows: Default::default(),
            routed_vectors: [0; 2],
            total_weight: 0.0,
            mean_rating: 0.0,
            loss: None,
            model_blocks: Default::default(),
        })
    }

    fn plan_round(&self, state: &AlsState) -> Option<ShuffleRound<AlsRound>> {
        let AlsRound { side, epoch, blocks, .. } = state.round;
        let solved_vectors: u64 = state.block_rows[side as usize].iter().copied().map(u64::from).sum();
        let vectors = state.routed_vectors[side.opposite() as usize] + solved_vectors;
        let (factor_bytes, rating_bytes) =
            (vectors * (self.objective.rank * size_of::<f32>()) as u64, state.counts.rows * RATING_BYTES);
        (epoch <= self.epochs).then(|| ShuffleRound {
            input: state.round.clone(),
            reads_shards: (side, epoch) == (Users, 0),
            blocks,
            bytes: if epoch == 0 { state.counts.message_bytes } else { factor_bytes + rating_bytes },
            cache_bytes: 2 * rating_bytes,
        })
    }

    fn send(
        &self,
        store: &SharedBlobStore,
        round: &AlsRound,
        sender: MessageSender<'_>,
        receivers: Range<u32>,
    ) -> Result<Vec<Vec<u8>>, LearnError> {
        let stored = match sender {
            MessageSender::Shard(shard) => return partition_rows(shard, round.blocks, receivers),
            MessageSender::Block(block) => StoredBlock { store, side: round.side.opposite(), block },
        };
        if round.epoch > 0 {
            return self.route_factors(&stored, round, receivers);
        }
        let transposed = stored.read("transposed")?;
        let messages = unpack_list((*transposed).as_ref(), receivers.end as usize)?;
        Ok(messages[receivers.start as usize..].iter().map(|message| message.to_vec()).collect())
    }

    fn receive(
        &self,
        store: &SharedBlobStore,
        round: &AlsRound,
        block: u32,
        messages: Vec<Vec<u8>>,
        cache: &mut Self::BlockCache,
    ) -> Result<AlsTotal, LearnError> {
        let stored = StoredBlock { store, side: round.side, block };
        match (round.side, round.epoch) {
            (Users, 0) => self.group_by_user(&stored, round.blocks, messages),
            (Items, 0) => stored.write_ratings(build_item_block(messages)?),
            (side, _) => {
                let ratings = match &mut cache[side as usize] {
                    Some(ratings) => ratings,
                    empty => empty.insert(stored.read("ratings")?),
                };
                self.solve_block(&stored, round, &messages, RatingMatrix::open((**ratings).as_ref())?)
            }
        }
    }

    fn end_round(&self, state: &mut AlsState, total: AlsTotal) -> Result<(), LearnError> {
        let AlsRound { side, epoch, .. } = state.round;
        if epoch == 0 {
            if total.block_rows.values().try_fold(0u32, |sum, rows| sum.checked_add(*rows)).is_none() {
                return Err(LearnError::Data(format!("there are more than {} {}; remove the rare ones", u32::MAX, side.name())));
            }
            state.block_rows[side as usize] = total.block_rows.into_values().collect();
            state.routed_vectors[side as usize] = total.routed_vectors;
        }
        if let [weight, sum] = total.rating_sums.values()[..] {
            (state.total_weight, state.mean_rating) = (weight, sum / weight);
        }
        let loss = total.loss.values().pop();
        if loss.is_some_and(|loss| !loss.is_finite()) {
            return Err(LearnError::Data("the factors overflowed; raise `l2`, or scale the target down".into()));
        }
        // Rounding can make the error of a perfect fit slightly negative.
        state.loss = loss.filter(|_| side == Users).map(|loss| loss.abs() / state.total_weight);
        state.model_blocks[side as usize] = total.model_blocks.into_values().collect();
        let round = &mut state.round;
        if (side, epoch) != (Items, 0) {
            round.gram = total.gram.values();
        }
        (round.side, round.epoch) = match (side, epoch) {
            (Users, 0) => (Items, 0),
            (Items, 0) | (Users, _) => (Items, epoch + 1),
            (Items, _) => (Users, epoch),
        };
        if round.epoch == self.epochs {
            round.sender_rows.clone_from(&state.block_rows[round.side.opposite() as usize]);
        }
        Ok(())
    }

    fn report(&self, state: &AlsState) -> Vec<ProgressMetric> {
        state.loss.map(|value| ProgressMetric { name: "loss".into(), value }).into_iter().collect()
    }

    fn finish(&self, state: AlsState) -> Result<Self::Output, LearnError> {
        let [users, items] = state.model_blocks;
        let default_prediction =
            self.template.default_prediction.map(|_| self.objective.alpha.map_or(state.mean_rating, |_| 0.0));
        Ok(FitResult {
            model: TaggedModel(FactorModel { users, items, default_prediction, ..self.template.clone() }),
            iterations: self.epochs,
            converged: true,
            loss: state.loss,
            warnings: Vec::new(),
            mean_contributions: Vec::new(),
        })
    }
}
