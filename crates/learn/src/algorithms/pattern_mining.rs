//! Level-wise mining of frequent patterns (Apriori and GSP), with one pass per pattern length.
//!
//! Only candidates and their counts are exchanged. The result equals that of FP-growth or PrefixSpan, which would shuffle
//! projections of the rows instead. A first pass counts hashes of the items, so that most rare items are never sent.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, MergeStrategy};
use sheaf_learn_core::fit_result::{FitResult, TaggedModel};
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_learn_statistics::{SortedRuns, merge_runs};
use sheaf_numeric::partial::MergeablePartial;
use xxhash_rust::xxh3::xxh3_64;

use crate::patterns::model::PatternModel;
use crate::patterns::{PatternList, PatternSyntax, index_items, remove_item};

const HASH_BUCKETS: usize = 1 << 16;
const MAX_PATTERNS: usize = 1_000_000;
/// The maximum total length of the candidates of one pass.
const MAX_CANDIDATE_TOKENS: usize = 1 << 25;
/// The number of rows whose bitmaps are intersected at a time.
const BITMAP_ROWS: usize = 8192;

/// The learner for itemsets and for sequences.
pub(crate) struct PatternMiner {
    pub syntax: PatternSyntax,
    pub min_support: f64,
    pub min_confidence: f64,
    pub max_length: usize,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum MiningStep {
    /// Counts the rows in each hash bucket, followed by all rows.
    Buckets,
    /// Counts the items of these buckets.
    Items(Vec<u32>),
    Candidates(PatternList),
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct PatternCounts {
    counts: Vec<u64>,
    /// The smallest items, up to one more than the limit.
    items: SortedRuns<String, u64>,
}

impl MergeablePartial for PatternCounts {
    fn merge(&mut self, right: Self) {
        self.counts.iter_mut().zip(right.counts).for_each(|(count, other)| *count += other);
        merge_runs(&mut self.items, right.items);
        self.items.truncate(MAX_PATTERNS + 1);
    }
}

fn find_bucket(item: &str) -> u32 {
    (xxh3_64(item.as_bytes()) % HASH_BUCKETS as u64) as u32
}

fn too_many_error(what: &str, limit: usize) -> LearnError {
    LearnError::param("min_support", format!("there are more than {limit} {what}"))
        .hint("increase `min_support`, or decrease `max_length`")
}

/// Counts itemsets by intersecting bitmaps of the rows. Consecutive candidates share the bitmaps of their prefixes.
fn count_by_bitmaps(candidates: &PatternList, items: usize, rows: impl Iterator<Item = Vec<(u32, u32)>>, counts: &mut [u64]) {
    let mut rows = rows.filter(|row| row.len() >= candidates.length).peekable();
    while rows.peek().is_some() {
        let batch: Vec<_> = rows.by_ref().take(BITMAP_ROWS).collect();
        let words = batch.len().div_ceil(64);
        let (mut bitmaps, mut prefixes) = (vec![0u64; items * words], vec![u64::MAX; (candidates.length + 1) * words]);
        for (row, pairs) in batch.iter().enumerate() {
            pairs.iter().for_each(|(item, _)| bitmaps[*item as usize * words + row / 64] |= 1 << (row % 64));
        }
        let mut previous: &[u32] = &[];
        for (pattern, count) in candidates.tokens.chunks_exact(candidates.length).zip(&mut *counts) {
            for (depth, token) in pattern.iter().enumerate().skip_while(|(depth, token)| previous.get(*depth) == Some(token)) {
                let (shorter, longer) = prefixes[depth * words..].split_at_mut(words);
                longer
                    .iter_mut()
                    .zip(shorter)
                    .zip(&bitmaps[*token as usize / 2 * words..])
                    .for_each(|((out, a), b)| *out = *a & b);
            }
            *count += prefixes[candidates.length * words..].iter().map(|word| u64::from(word.count_ones())).sum::<u64>();
            previous = pattern;
        }
    }
}

impl PatternMiner {
    /// Returns the patterns that are one item longer and whose subpatterns are all frequent.
    fn generate_candidates(&self, frequent: &PatternList) -> Result<PatternList, LearnError> {
        let (length, mut tokens) = (frequent.length + 1, Vec::new());
        for pattern in frequent.tokens.chunks_exact(frequent.length).take_while(|_| length <= self.max_length) {
            for last in frequent.find(&remove_item(pattern, 0)).map(|index| frequent.get(index)[length - 2]) {
                // The second item can join the itemset of the first, or start its own.
                let joined = (length == 2 && last > pattern[0]).then(|| last - 1);
                for token in joined.into_iter().chain((length > 2 || self.syntax.is_sequential()).then_some(last)) {
                    let candidate = [pattern, &[token]].concat();
                    if (1..length - 1).all(|position| !frequent.find(&remove_item(&candidate, position)).is_empty()) {
                        tokens.extend(candidate);
                    }
                }
            }
            if tokens.len() > MAX_CANDIDATE_TOKENS {
                return Err(too_many_error(&format!("candidates with {length} items"), MAX_CANDIDATE_TOKENS / length));
            }
        }
        Ok(PatternList { length, tokens })
    }
}

impl DistributedAlgorithm for PatternMiner {
    type State = (PatternModel, MiningStep);
    type StepInput = MiningStep;
    /// The frequent items.
    type BroadcastVariable = Vec<String>;
    type ShardState = ();
    type Partial = PatternCounts;
    type Output = FitResult<TaggedModel<PatternModel>>;

    fn start(&self) -> Result<Self::State, LearnError> {
        let model = PatternModel {
            syntax: self.syntax.clone(),
            min_confidence: self.min_confidence,
            rows: 0,
            items: Vec::new(),
            levels: Vec::new(),
        };
        Ok((model, MiningStep::Buckets))
    }

    fn merge_strategy(&self) -> MergeStrategy {
        MergeStrategy::Sum
    }

    fn step_input(&self, (_, step): &Self::State) -> MiningStep {
        step.clone()
    }

    fn broadcast_variable(&self, (model, _): &Self::State, index: usize) -> Option<Vec<String>> {
        (index == 0 && !model.levels.is_empty()).then(|| model.items.clone())
    }

    fn estimate_total_bytes(&self, step: &MiningStep) -> usize {
        size_of::<u64>() * if let MiningStep::Candidates(candidates) = step { candidates.count() } else { HASH_BUCKETS }
    }

    fn partial(&self, step: &MiningStep, items: &[Vec<String>], shard: &EncodedShard, (): &()) -> Option<PatternCounts> {
        let (column, mut total) = (shard.columns.first()?, PatternCounts::default());
        let mut rows = shard.range(DataSplit::Train).filter_map(|row| column.byte_value(row)).peekable();
        rows.peek()?;
        match step {
            MiningStep::Buckets => {
                total.counts = vec![0; HASH_BUCKETS + 1];
                for row in rows {
                    let buckets = self.syntax.parse(row, |item| Some(find_bucket(item)));
                    buckets.chunk_by(|a, b| a.0 == b.0).for_each(|same| total.counts[same[0].0 as usize] += 1);
                    total.counts[HASH_BUCKETS] += 1;
                }
            }
            MiningStep::Items(buckets) => {
                let mut counts = BTreeMap::new();
                for row in rows {
                    let mut items =
                        self.syntax.parse(row, |item| buckets.binary_search(&find_bucket(item)).ok().map(|_| item.to_owned()));
                    items.dedup_by(|a, b| a.0 == b.0);
                    items.into_iter().for_each(|(item, _)| *counts.entry(item).or_default() += 1);
                }
                total.items = counts.into_iter().take(MAX_PATTERNS + 1).collect();
            }
            MiningStep::Candidates(candidates) => {
                let index = index_items(&items[0]);
                let rows = rows.map(|row| self.syntax.parse(row, |item| index.find(item.as_bytes())));
                total.counts = vec![0; candidates.count()];
                // Most pairs of many items occur in no row, so it is cheaper to visit the pairs of each row.
                if self.syntax.is_sequential() || (candidates.length == 2 && items[0].len() > 500) {
                    rows.for_each(|row| candidates.for_each_match(&row, &mut |pattern| total.counts[pattern] += 1));
                } else {
                    count_by_bitmaps(candidates, items[0].len(), rows, &mut total.counts);
                }
            }
        }
        Some(total)
    }

    fn update(&self, (model, step): &mut Self::State, total: Option<PatternCounts>) -> Result<AlgorithmProgress, LearnError> {
        let PatternCounts { mut counts, items } = total.ok_or_else(|| LearnError::Data("there are no training rows".into()))?;
        if let MiningStep::Buckets = step {
            model.rows = counts.pop().unwrap_or_default();
        }
        // The product can exceed an exact integer by a rounding error, as 0.07 × 100 does.
        let min_count = (self.min_support * model.rows as f64 * (1.0 - 4.0 * f64::EPSILON)).ceil() as u64;
        let frequent = || (0..counts.len()).filter(|index| counts[*index] >= min_count);
        let (patterns, counts) = match step {
            MiningStep::Buckets => {
                *step = MiningStep::Items(frequent().map(|bucket| bucket as u32).collect());
                return Ok(AlgorithmProgress::Continue);
            }
            MiningStep::Items(_) if items.len() > MAX_PATTERNS => return Err(too_many_error("candidate items", MAX_PATTERNS)),
            MiningStep::Items(_) => {
                let counts: Vec<u64>;
                (model.items, counts) = items.into_iter().filter(|(_, count)| *count >= min_count).unzip();
                (PatternList { length: 1, tokens: (0..counts.len() as u32).map(|item| 2 * item + 1).collect() }, counts)
            }
            MiningStep::Candidates(candidates) => {
                let tokens = frequent().flat_map(|index| candidates.get(index)).copied().collect();
                (PatternList { length: candidates.length, tokens }, frequent().map(|index| counts[index]).collect())
            }
        };
        if counts.len() + model.levels.iter().map(|(_, counts)| counts.len()).sum::<usize>() > MAX_PATTERNS {
            return Err(too_many_error("frequent patterns", MAX_PATTERNS));
        }
        let candidates = self.generate_candidates(&patterns)?;
        let progress = if candidates.tokens.is_empty() { AlgorithmProgress::Done } else { AlgorithmProgress::Continue };
        model.levels.push((patterns, counts));
        *step = MiningStep::Candidates(candidates);
        Ok(progress)
    }

    fn finish(&self, (model, _): Self::State) -> Result<Self::Output, LearnError> {
        let is_trivial = model.levels.get(self.max_length.min(2) - 1).is_none_or(|(_, counts)| counts.is_empty());
        let warning = is_trivial.then(|| {
            format!(
                "{} items are frequent, and no combination of them; decrease `min_support`, or check `separator`",
                model.items.len()
            )
        });
        let iterations = model.levels.len() as u32;
        Ok(FitResult { warnings: Vec::from_iter(warning), ..FitResult::new(TaggedModel(model), iterations) })
    }
}
