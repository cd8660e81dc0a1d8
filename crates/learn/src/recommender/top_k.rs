//! Exact top-k search over factors: recommendations by dot product, and similar users or items by cosine similarity.
//!
//! Every candidate is scored, by a matrix product for many queries at a time. The candidates are selected in `f32`, and
//! their scores are then recomputed as `predict` computes them. Ties go to the lower id.

use std::cmp::Reverse;

use sheaf_errors::LearnError;
use sheaf_learn_core::blob::{BlobData, Word, decode_f32, read_range};
use sheaf_learn_core::kernels::gemm::{MatrixView, PackedMatrix, gemm};
use sheaf_learn_core::parallel::map_in_pool;
use sheaf_model_spec::matrix_side::MatrixSide;
use sheaf_numeric::simd::SimdLevel;

use super::factor_table::{FactorRow, FactorTable};
use super::model::FactorModel;

/// The maximum number of results per query.
pub const MAX_TOP: usize = 1_000;
/// The shape of one matrix product, whose scores fit in the L1 cache.
const TILE_QUERIES: usize = 128;
const TILE_CANDIDATES: usize = 48;
/// The number of queries whose scores are compared with their thresholds at once.
const COMPARED_QUERIES: usize = 16;

/// The ids and scores of a query's results, best first. A result that was chosen for its popularity has the score NaN.
pub type RankedIds = Vec<(u32, f64)>;

/// A search of one side for the keys of the other side, or of the same one.
pub struct TopKSearch<'a> {
    /// The side of the query keys.
    pub queries: &'a FactorTable,
    /// The side of the results.
    pub candidates: &'a FactorTable,
    /// The seen ids of the queries. It is `None` in a similarity search.
    seen: Option<&'a [BlobData]>,
    /// The results for an unknown key.
    fallback: Option<&'a [u32]>,
}

impl<'a> TopKSearch<'a> {
    /// Loads the blobs that a search needs.
    pub fn open(model: &'a FactorModel, query_side: MatrixSide, result_side: MatrixSide) -> Result<Self, LearnError> {
        let (queries, candidates) = (model.load_table(query_side)?, model.load_table(result_side)?);
        let seen = if query_side == result_side { None } else { Some(model.load_seen(query_side)?.as_slice()) };
        let popular_ids =
            || model.loaded.popular_ids[result_side as usize].get_or_init(|| find_popular_ids(candidates)).as_slice();
        Ok(Self { queries, candidates, seen, fallback: (seen.is_some() && model.default_prediction.is_some()).then(popular_ids) })
    }

    /// Returns whether a candidate is never a result of a query, because it was seen in training or is the query itself.
    pub(crate) fn is_excluded(&self, query: u32, candidate: u32) -> bool {
        let contains = |ids: &[Word]| ids.binary_search_by_key(&candidate, |id| u32::from_le_bytes(*id)).is_ok();
        self.seen.map_or(query == candidate, |seen| contains(self.queries.seen_ids(seen, query)))
    }

    /// Returns the best `top` candidates for each query. `None` stands for an unknown key, and for no result.
    pub fn search(&self, queries: &[Option<FactorRow<'a>>], top: usize) -> Vec<Option<RankedIds>> {
        let known: Vec<FactorRow<'a>> = queries.iter().flatten().copied().collect();
        let results = map_in_pool(known.chunks(TILE_QUERIES).collect(), true, |tile| self.search_tile(tile, top));
        let mut results = results.into_iter().flatten();
        let fallback = || Some(self.fallback?.iter().take(top).map(|id| (*id, f64::NAN)).collect());
        queries.iter().map(|query| if query.is_some() { results.next() } else { fallback() }).collect()
    }

    fn search_tile(&self, queries: &[FactorRow<'a>], top: usize) -> Vec<RankedIds> {
        // The queries are padded with ones whose threshold no candidate reaches.
        let (rank, width) = (self.queries.rank, queries.len().next_multiple_of(COMPARED_QUERIES));
        let mut vectors: Vec<f32> = queries.iter().flat_map(FactorRow::factors).collect();
        vectors.resize(width * rank, 0.0);
        let packed = PackedMatrix::new(SimdLevel::detect(), MatrixView::row_major(&vectors, rank).transposed(), rank, width);
        let mut thresholds = vec![f32::NEG_INFINITY; queries.len()];
        thresholds.resize(width, f32::INFINITY);
        let (mut best, mut scores) = (vec![RankedIds::new(); queries.len()], Vec::new());
        for block in self.candidates.blocks() {
            let mut candidate = block.first_id;
            for tile in block.factors.chunks(TILE_CANDIDATES * rank * size_of::<f32>()) {
                vectors.clear();
                vectors.extend(decode_f32(tile));
                if self.seen.is_none() {
                    vectors.chunks_exact_mut(rank).for_each(normalize);
                }
                scores.clear();
                scores.resize(vectors.len() / rank * width, 0.0);
                gemm(MatrixView::row_major(&vectors, rank), &packed, vectors.len() / rank, &mut scores);
                for scores in scores.chunks_exact(width) {
                    for_each_above(scores, &mut thresholds, |query, score, threshold| {
                        if !self.is_excluded(queries[query].id, candidate) {
                            best[query].push((candidate, f64::from(score)));
                        }
                        if best[query].len() == 2 * top {
                            keep_best(&mut best[query], top);
                            *threshold = best[query][top - 1].1 as f32;
                        }
                    });
                    candidate += 1;
                }
            }
        }
        for (query, results) in queries.iter().zip(&mut best) {
            results.iter_mut().for_each(|(id, score)| *score = self.score(query, &self.candidates.row(*id)));
            keep_best(results, top);
        }
        best
    }

    fn score(&self, query: &FactorRow<'a>, candidate: &FactorRow<'a>) -> f64 {
        let dot = query.dot(candidate);
        if self.seen.is_some() || dot == 0.0 { dot } else { dot / (query.dot(query) * candidate.dot(candidate)).sqrt() }
    }
}

/// Calls `visit` with the position, score and threshold of each score that exceeds its threshold. That is rare.
#[inline(always)]
fn for_each_above(scores: &[f32], thresholds: &mut [f32], mut visit: impl FnMut(usize, f32, &mut f32)) {
    let groups = scores.as_chunks::<COMPARED_QUERIES>().0.iter().zip(thresholds.as_chunks_mut::<COMPARED_QUERIES>().0);
    for (group, (scores, thresholds)) in groups.enumerate() {
        // A fold without early exit is vectorized.
        if scores.iter().zip(&*thresholds).fold(0, |any, (score, threshold)| any | u32::from(score > threshold)) != 0 {
            for (lane, (score, threshold)) in
                scores.iter().zip(thresholds).enumerate().filter(|(_, (score, threshold))| **score > **threshold)
            {
                visit(group * COMPARED_QUERIES + lane, *score, threshold);
            }
        }
    }
}

fn keep_best(results: &mut RankedIds, top: usize) {
    results.sort_unstable_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
    results.truncate(top);
}

fn normalize(vector: &mut [f32]) {
    let norm = vector.iter().map(|value| f64::from(*value) * f64::from(*value)).sum::<f64>().sqrt();
    let scale = if norm > 0.0 { 1.0 / norm } else { 0.0 };
    vector.iter_mut().for_each(|value| *value = (f64::from(*value) * scale) as f32);
}

/// Returns the [`MAX_TOP`] ids with the most training ratings.
fn find_popular_ids(table: &FactorTable) -> Vec<u32> {
    let mut popular = Vec::new();
    for block in table.blocks() {
        let count_ratings = |row: usize| (Reverse(read_range(block.rating_offsets, row).len()), block.first_id + row as u32);
        popular.extend((0..block.keys.count()).map(count_ratings));
        popular.sort_unstable();
        popular.truncate(MAX_TOP);
    }
    popular.into_iter().map(|(_, id)| id).collect()
}
