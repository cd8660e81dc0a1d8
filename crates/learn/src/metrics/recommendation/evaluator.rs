//! Distributed evaluation of top-k recommendations.
//!
//! One [block shuffle](sheaf_learn_core::program::block_shuffle) groups the held-out rows by user. Each block computes the
//! recommendations of its users once, and adds their metrics to every *case* that is requested: a data split, a slice or
//! a bootstrap replicate. The bootstrap resamples users.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::SharedBlobStore;
use sheaf_learn_core::model_kind::ModelKind;
use sheaf_learn_core::program::block_shuffle::{BlockAlgorithm, BlockShuffle, MessageSender, ShuffleRound};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, encode};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard};
use sheaf_model_spec::matrix_side::MatrixSide::{Items, Users};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::RandomStream;
use sheaf_numeric::reproducible::ExactSums;
use xxhash_rust::xxh3::xxh3_128;

use crate::metrics::MetricsOutput;
use crate::metrics::assessment_spec::{AssessmentResult, AssessmentSpec, CaseMetrics, MAX_SLICES, SliceValues, sample_poisson};
use crate::metrics::definition::{MetricComputation, MetricDefinition, TopKFormula};
use crate::metrics::scoring::SplitSelection;
use crate::model::Model;
use crate::recommender::keys::{KeyColumn, find_block, hash_key};
use crate::recommender::model::FactorModel;
use crate::recommender::top_k::{RankedIds, TopKSearch};

const ROWS_PER_BLOCK: u64 = 1 << 15;
const MAX_BLOCKS: u64 = 1_024;
/// The estimated size of a row in a message.
const ROW_BYTES: u64 = 64;
/// The number of users whose recommendations are held at a time.
const USERS_PER_SEARCH: usize = 4_096;
const NO_RELEVANT_ITEMS: &str = "no user has a relevant item that was not seen in training; hold out rows with `split`";

/// A row to evaluate. A null key is an unknown user or item.
#[derive(Serialize, Deserialize)]
struct HeldOutRow<'a> {
    #[serde(borrow)]
    user: Option<&'a [u8]>,
    #[serde(borrow)]
    item: Option<&'a [u8]>,
    split: DataSplit,
    /// The target, or `None` if the row has no weight.
    target: Option<f64>,
    slices: Vec<SliceValues>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum EvaluationCase {
    Split(DataSplit),
    Slice(usize, SliceValues),
    Replicate(u32),
}

/// For each case, the sums of its rows, of its users, and of each metric over these users.
#[derive(Default, Serialize, Deserialize)]
struct CaseSums(BTreeMap<EvaluationCase, ExactSums>);

impl MergeablePartial for CaseSums {
    fn merge(&mut self, right: Self) {
        right.0.into_iter().for_each(|(case, sums)| self.0.entry(case).or_default().merge(sums));
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct EvaluationRound {
    splits: Vec<DataSplit>,
    rows: u64,
    blocks: u32,
}

struct TopKEvaluator {
    model: FactorModel,
    metrics: Vec<(&'static str, usize, TopKFormula)>,
    splits: SplitSelection,
    /// The slices and replicates. With them, the result is an [`AssessmentResult`] instead of a [`MetricsOutput`].
    assessment: Option<AssessmentSpec>,
}

/// Builds the evaluation of one recommender, for the program `metrics` or, with an `assessment`, for `assess`.
pub(in crate::metrics) fn build(
    models: &[Model],
    metrics: &[&'static MetricDefinition],
    splits: SplitSelection,
    assessment: Option<&AssessmentSpec>,
) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let [Model::Factors(model)] = models else {
        let message = "top-k metrics cannot be computed from the scores of rows; evaluate the recommender in a job with `model:`";
        return Err(LearnError::Data(message.into()));
    };
    let metrics = metrics.iter().filter_map(|metric| match metric.computation {
        MetricComputation::TopK(k, formula) => Some((metric.name, k, formula)),
        _ => None,
    });
    let evaluator = TopKEvaluator { model: model.clone(), metrics: metrics.collect(), splits, assessment: assessment.cloned() };
    Ok(Box::new(ErasedAlgorithm(BlockShuffle::new(evaluator))))
}

impl TopKEvaluator {
    /// Returns one user's terms of the sums of each case that has rows of this user.
    fn evaluate_user(
        &self,
        search: &TopKSearch<'_>,
        user: Option<u32>,
        ranked: Option<&RankedIds>,
        rows: &[HeldOutRow<'_>],
    ) -> Vec<(EvaluationCase, Vec<f64>)> {
        let mut cases: BTreeMap<EvaluationCase, (f64, BTreeSet<&[u8]>)> = BTreeMap::new();
        for row in rows {
            // An unknown item is a miss, unless the model drops such rows. A seen item is not counted at all.
            let is_counted = |key: &&[u8]| match search.candidates.find(key) {
                Some(item) => user.is_none_or(|user| !search.is_excluded(user, item.id)),
                None => !self.model.skips_unscored_rows(),
            };
            let is_relevant = row.target.is_some_and(|target| self.model.min_relevant.map_or(target > 0.0, |min| target >= min));
            let item = row.item.filter(|_| is_relevant && row.user.is_some()).filter(is_counted);
            let slices = row.slices.iter().enumerate().map(|(slicing, values)| EvaluationCase::Slice(slicing, values.clone()));
            for case in slices.chain([EvaluationCase::Split(row.split)]) {
                let (row_count, relevant) = cases.entry(case).or_default();
                *row_count += 1.0;
                relevant.extend(item);
            }
        }
        let compute_terms = |(case, (row_count, relevant)): (EvaluationCase, (f64, BTreeSet<&[u8]>))| {
            let Some(ranked) = ranked.filter(|_| !relevant.is_empty()) else { return (case, vec![row_count]) };
            let hits = (1..).zip(ranked).filter(|(_, (id, _))| relevant.contains(search.candidates.key(*id)));
            let ranks: Vec<usize> = hits.map(|(rank, _)| rank).collect();
            let values = self
                .metrics
                .iter()
                .map(|&(_, k, formula)| formula(&ranks[..ranks.partition_point(|rank| *rank <= k)], relevant.len(), k));
            (case, [row_count, 1.0].into_iter().chain(values).collect())
        };
        cases.into_iter().map(compute_terms).collect()
    }

    fn compute_means(&self, sums: Option<&ExactSums>) -> CaseMetrics {
        let sums = sums.map_or_else(|| vec![0.0; 2 + self.metrics.len()], ExactSums::values);
        let mut means = CaseMetrics { rows: sums[0] as u64, ..CaseMetrics::default() };
        for ((name, ..), sum) in self.metrics.iter().zip(&sums[2..]) {
            means.metrics.insert((*name).into(), (sums[1] > 0.0).then(|| sum / sums[1]));
            means.undefined.extend((sums[1] == 0.0).then(|| ((*name).into(), NO_RELEVANT_ITEMS.into())));
        }
        means
    }

    /// Fails if the cases have more slices than all slicings together may have.
    fn check_slice_count<'a>(&self, cases: impl Iterator<Item = &'a EvaluationCase>) -> Result<(), LearnError> {
        let slicings = self.assessment.as_ref().map_or(0, |assessment| assessment.slices.len());
        if cases.filter(|case| matches!(case, EvaluationCase::Slice(..))).count() <= MAX_SLICES * slicings {
            return Ok(());
        }
        Err(LearnError::Data(format!("a column of `slices` has more than {MAX_SLICES} values: group them in `prepare`")))
    }
}

impl BlockAlgorithm for TopKEvaluator {
    type State = (EvaluationRound, Option<CaseSums>);
    /// The number of rows in each data split.
    type Summary = ExactSums;
    type RoundInput = EvaluationRound;
    type BlockCache = ();
    type RoundTotal = CaseSums;
    type Output = Value;

    fn summarize(&self, shard: &EncodedShard) -> Result<ExactSums, LearnError> {
        if shard.target.as_ref().is_none_or(|target| target.iter().any(|value| value.is_nan())) {
            return Err(LearnError::Data("some rows have no target; remove them in `prepare`".into()));
        }
        Ok(ExactSums::new(&DataSplit::ALL.map(|split| shard.range(split).len() as f64)))
    }

    fn start(&self, counts: ExactSums) -> Result<Self::State, LearnError> {
        let mut splits: Vec<(DataSplit, f64)> = DataSplit::ALL.into_iter().zip(counts.values()).collect();
        splits.retain(|(split, rows)| self.splits[*split as usize] && *rows > 0.0);
        // Training rows are never recommended, so they are evaluated only if there are no others.
        let has_held_out_rows = splits.len() > 1;
        splits.retain(|(split, _)| *split != DataSplit::Train || !has_held_out_rows);
        let rows: u64 = splits.iter().map(|(_, rows)| *rows as u64).sum();
        let blocks = rows.div_ceil(ROWS_PER_BLOCK).next_power_of_two().min(MAX_BLOCKS) as u32;
        let round = EvaluationRound { splits: splits.into_iter().map(|(split, _)| split).collect(), rows, blocks };
        Ok((round, (rows == 0).then(CaseSums::default)))
    }

    fn plan_round(&self, (round, sums): &Self::State) -> Option<ShuffleRound<EvaluationRound>> {
        let (blocks, bytes) = (round.blocks, round.rows * ROW_BYTES);
        sums.is_none().then(|| ShuffleRound { input: round.clone(), reads_shards: true, blocks, bytes, cache_bytes: 0 })
    }

    fn send(
        &self,
        _: &SharedBlobStore,
        round: &EvaluationRound,
        sender: MessageSender<'_>,
        receivers: Range<u32>,
    ) -> Result<Vec<Vec<u8>>, LearnError> {
        let MessageSender::Shard(shard) = sender else { unreachable!("the only round reads the shards") };
        let (users, items) = (KeyColumn::new(shard, Users)?, KeyColumn::new(shard, Items)?);
        let mut messages: Vec<Vec<HeldOutRow<'_>>> = receivers.clone().map(|_| Vec::new()).collect();
        for (split, row) in round.splits.iter().flat_map(|&split| shard.range(split).map(move |row| (split, row))) {
            let block = find_block(hash_key(users.get(row).unwrap_or_default()), round.blocks);
            let Some(message) = messages.get_mut(block.wrapping_sub(receivers.start) as usize) else { continue };
            let read_text = |column: &usize| match shard.columns.get(*column)? {
                EncodedColumn::Bytes { codes, values } => {
                    Some(String::from_utf8_lossy(values.get(codes[row] as usize)?).into_owned())
                }
                _ => None,
            };
            let slicings = self.assessment.iter().flat_map(|assessment| &assessment.slices);
            let slices = slicings.map(|columns| columns.iter().map(read_text).collect()).collect();
            let has_weight = shard.weight.as_ref().is_none_or(|weights| weights[row] > 0.0);
            let target = shard.target.as_ref().filter(|_| has_weight).map(|target| target[row]);
            message.push(HeldOutRow { user: users.get(row), item: items.get(row), split, target, slices });
        }
        Ok(messages.iter().map(encode).collect())
    }

    fn receive(
        &self,
        store: &SharedBlobStore,
        _: &EvaluationRound,
        _: u32,
        messages: Vec<Vec<u8>>,
        (): &mut (),
    ) -> Result<CaseSums, LearnError> {
        self.model.attach_blob_store(store);
        let (search, mut rows) = (TopKSearch::open(&self.model, Users, Items)?, Vec::<HeldOutRow<'_>>::new());
        for message in &messages {
            rows.append(
                &mut postcard::from_bytes(message).map_err(|source| LearnError::Malformed { subject: "message", source })?,
            );
        }
        rows.sort_by_key(|row| row.user);
        let (seed, replicates) = self.assessment.as_ref().map_or((0, 0), |assessment| (assessment.seed, assessment.replicates));
        let streams: Vec<_> =
            (0..replicates).map(|replicate| RandomStream::new(seed, "bootstrap", u64::from(replicate), 0)).collect();
        let (top, mut sums) = (self.metrics.iter().map(|(_, k, _)| *k).max().unwrap_or(1), BTreeMap::new());
        let mut add = |case: EvaluationCase, terms: &[f64], copies: usize| {
            let sums = sums.entry(case).or_insert_with(|| vec![0.0; 2 + self.metrics.len()]);
            sums.iter_mut().zip(terms).for_each(|(sum, term)| *sum += copies as f64 * term);
        };
        for users in rows.chunk_by(|a, b| a.user == b.user).collect::<Vec<_>>().chunks(USERS_PER_SEARCH) {
            let queries: Vec<_> = users.iter().map(|rows| search.queries.find(rows[0].user?)).collect();
            for ((rows, query), ranked) in users.iter().zip(&queries).zip(search.search(&queries, top)) {
                let sampling_key = xxh3_128(rows[0].user.unwrap_or_default());
                for (case, terms) in self.evaluate_user(&search, query.map(|user| user.id), ranked.as_ref(), rows) {
                    for (replicate, stream) in (0..).zip(&streams).filter(|_| matches!(case, EvaluationCase::Split(_))) {
                        add(EvaluationCase::Replicate(replicate), &terms, sample_poisson(*stream, sampling_key));
                    }
                    add(case, &terms, 1);
                }
            }
        }
        self.check_slice_count(sums.keys())?;
        Ok(CaseSums(sums.into_iter().map(|(case, sums)| (case, ExactSums::new(&sums))).collect()))
    }

    fn end_round(&self, (_, sums): &mut Self::State, total: CaseSums) -> Result<(), LearnError> {
        self.check_slice_count(sums.insert(total).0.keys())
    }

    fn finish(&self, (round, sums): Self::State) -> Result<Value, LearnError> {
        let CaseSums(sums) = sums.unwrap_or_default();
        let means = |case: EvaluationCase| self.compute_means(sums.get(&case));
        let Some(assessment) = &self.assessment else {
            let mut output = MetricsOutput::default();
            for split in round.splits {
                let CaseMetrics { rows, metrics, undefined } = means(EvaluationCase::Split(split));
                output.rows.insert(split.name().into(), rows);
                output.splits.insert(split.name().into(), metrics);
                output.undefined.extend((!undefined.is_empty()).then(|| (split.name().into(), undefined)));
            }
            return Ok(json!(output));
        };
        let mut slices = vec![Vec::new(); assessment.slices.len()];
        for case in sums.keys() {
            if let EvaluationCase::Slice(slicing, values) = case {
                slices[*slicing].push((values.clone(), means(case.clone())));
            }
        }
        let replicates = (0..assessment.replicates).map(|replicate| means(EvaluationCase::Replicate(replicate))).collect();
        Ok(json!(AssessmentResult {
            models: vec![means(EvaluationCase::Split(assessment.split))],
            slices,
            replicates,
            shuffled: Vec::new()
        }))
    }
}
