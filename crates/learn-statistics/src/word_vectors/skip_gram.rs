//! Skip-gram (word2vec) training on one shard, and the rule that combines the updates of several shards.
//!
//! In each step, a shard runs stochastic gradient descent on local copies of the vectors that its documents touch. It
//! also accumulates each vector's curvature: the learning rate times the trace of the loss Hessian, summed over the
//! gradient steps. The curvature estimates how far the vector has converged, and thus how the shards' updates are
//! combined.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_numeric::math;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::RandomStream;

use super::{State, Word2VecParams};

/// The updates of one vector, summed over shards.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct VectorUpdate {
    /// The sum of the shards' changes to the vector.
    #[serde(rename = "by")]
    delta: Vec<f32>,
    /// The learning rate times the trace of the loss Hessian, summed over all gradient steps.
    curvature: f64,
    /// The sum of [`convergence_fraction`] over the shards.
    #[serde(rename = "ways")]
    convergence_sum: f64,
}

/// Estimates the fraction of the distance to its optimum that a vector has covered, given its accumulated curvature.
///
/// On a quadratic loss, gradient descent covers the fraction `1 - exp(-c)` in a direction whose accumulated curvature is
/// `c`. Only the trace `t` over all directions is known, so this uses `c = f * t`. With many shards,
/// [`VectorUpdate::apply`] then moves a vector by up to `1 / f` times its distance to the optimum, if one direction has
/// all the curvature. A move of more than twice that distance would diverge, so `f` is 0.5. The result is never 0.
fn convergence_fraction(curvature: f64) -> f64 {
    -math::expm1(-0.5 * curvature)
}

/// The initial curvature of a vector, which keeps it positive even if the vector is paired only with zero vectors.
const MIN_CURVATURE: f64 = 1e-9;

impl VectorUpdate {
    /// Moves a vector about as far as training on the shards sequentially would have.
    ///
    /// This is the sum of the updates if each shard covered only a small part of the distance to the optimum (rare
    /// words), and their mean if each covered all of it (frequent words).
    pub(super) fn apply(&self, vector: &mut [f32]) {
        add_scaled(vector, (convergence_fraction(self.curvature) / self.convergence_sum) as f32, &self.delta);
    }
}

impl MergeablePartial for VectorUpdate {
    fn merge(&mut self, right: Self) {
        self.curvature += right.curvature;
        self.convergence_sum += right.convergence_sum;
        if self.delta.is_empty() {
            self.delta = right.delta;
        } else {
            add_scaled(&mut self.delta, 1.0, &right.delta);
        }
    }
}

/// A shard's local copy of a vector, with its accumulated curvature.
#[derive(Clone)]
struct LocalVector {
    vector: Vec<f32>,
    curvature: f64,
}

/// Trains on the documents of one shard for one step.
pub(super) struct SkipGram<'a> {
    params: &'a Word2VecParams,
    state: &'a State,
    learning_rate: f64,
    /// The prior log odds against a true context word, which are subtracted as a fixed bias. If the vectors had to
    /// learn this bias, they would share one direction whose curvature would slow down all others.
    prior_log_odds: f64,
    stream: RandomStream,
    random_counter: u128,
    /// The local copies of the word vectors, followed by those of the context vectors. Each is made on first use.
    local_vectors: Vec<Option<LocalVector>>,
    /// A scratch buffer that accumulates the change to the word vector in `train_pair`.
    word_update: Vec<f32>,
}

impl<'a> SkipGram<'a> {
    pub(super) fn new(params: &'a Word2VecParams, state: &'a State, shard: u32, learning_rate: f64) -> Self {
        let stream = RandomStream::new(params.seed, "skip-gram", state.step as u64, u64::from(shard));
        let (log_odds, local_vectors) = (math::ln(f64::from(params.negative)), vec![None; 2 * state.words.len()]);
        Self {
            params,
            state,
            learning_rate,
            prior_log_odds: log_odds,
            stream,
            random_counter: 0,
            local_vectors,
            word_update: vec![0.0; params.size],
        }
    }

    /// Trains on the in-vocabulary words of one document.
    pub(super) fn train_document(&mut self, words: &[usize]) {
        let words: Vec<usize> =
            words.iter().copied().filter(|word| self.next_uniform() < self.state.keep_probabilities[*word]).collect();
        for (position, context) in words.iter().enumerate() {
            // A random window size gives near words more weight than distant ones.
            let window = 1 + (self.next_uniform() * f64::from(self.params.window)) as usize;
            for word in words[position.saturating_sub(window)..position].iter().chain(words[position + 1..].iter().take(window)) {
                self.train_pair(*word, *context);
            }
        }
    }

    /// Returns the updates of the vectors, by vector index.
    pub(super) fn into_updates(self) -> BTreeMap<usize, VectorUpdate> {
        let mut updates = BTreeMap::new();
        for (index, (local, initial_vector)) in
            self.local_vectors.into_iter().zip(self.state.components.chunks_exact(self.params.size)).enumerate()
        {
            if let Some(LocalVector { vector: mut delta, curvature }) = local {
                add_scaled(&mut delta, -1.0, initial_vector);
                updates.insert(index, VectorUpdate { delta, curvature, convergence_sum: convergence_fraction(curvature) });
            }
        }
        updates
    }

    /// Takes one gradient step on the logistic loss that distinguishes a true context word from negative samples.
    fn train_pair(&mut self, word: usize, context: usize) {
        let mut word_vector = self.take_local_vector(word);
        let squared_norm = dot(&word_vector.vector, &word_vector.vector);
        self.word_update.fill(0.0);
        // Sample 0 is the true context word, and the others are negative samples.
        for sample in 0..=self.params.negative {
            let uniform = self.next_uniform();
            let (other, label) =
                if sample == 0 { (context, 1.0_f64) } else { (self.state.negative_sampler.sample_word(uniform), 0.0) };
            if sample > 0 && other == context {
                continue;
            }
            // The context vectors follow the word vectors.
            let context_index = self.state.words.len() + other;
            let mut other = self.take_local_vector(context_index);
            let probability = math::sigmoid((dot(&word_vector.vector, &other.vector) - self.prior_log_odds).clamp(-8.0, 8.0));
            let (gradient_step, hessian_step) =
                ((self.learning_rate * (label - probability)) as f32, self.learning_rate * probability * (1.0 - probability));
            word_vector.curvature += hessian_step * dot(&other.vector, &other.vector);
            other.curvature += hessian_step * squared_norm;
            add_scaled(&mut self.word_update, gradient_step, &other.vector);
            add_scaled(&mut other.vector, gradient_step, &word_vector.vector);
            self.local_vectors[context_index] = Some(other);
        }
        add_scaled(&mut word_vector.vector, 1.0, &self.word_update);
        self.local_vectors[word] = Some(word_vector);
    }

    /// Takes the local copy of a vector, creating it on first use. The caller must put it back.
    fn take_local_vector(&mut self, index: usize) -> LocalVector {
        let (state, size) = (self.state, self.params.size);
        let copy_from_state =
            || LocalVector { vector: state.components[index * size..][..size].to_vec(), curvature: MIN_CURVATURE };
        self.local_vectors[index].take().unwrap_or_else(copy_from_state)
    }

    fn next_uniform(&mut self) -> f64 {
        self.random_counter += 1;
        self.stream.uniform(self.random_counter)
    }
}

/// Returns the dot product. It always uses eight lanes, so the result does not depend on the instruction set.
fn dot(a: &[f32], b: &[f32]) -> f64 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<8>(), b.as_chunks::<8>());
    let mut lanes = [0.0_f32; 8];
    for (a, b) in a.iter().zip(b) {
        lanes = std::array::from_fn(|lane| lanes[lane] + a[lane] * b[lane]);
    }
    let rest = a_rest.iter().zip(b_rest).fold(0.0_f32, |sum, (a, b)| sum + a * b);
    f64::from(lanes.iter().fold(rest, |sum, lane| sum + lane))
}

fn add_scaled(target: &mut [f32], factor: f32, vector: &[f32]) {
    target.iter_mut().zip(vector).for_each(|(target, x)| *target += factor * x);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_updates_are_summed_and_converged_updates_are_averaged() {
        for (curvature, expected) in [(MIN_CURVATURE, 4.0_f32), (100.0, 2.0)] {
            let (mut total, mut vector) = (VectorUpdate::default(), [0.0_f32]);
            for delta in [1.0, 3.0] {
                total.merge(VectorUpdate { delta: vec![delta], curvature, convergence_sum: convergence_fraction(curvature) });
            }
            total.apply(&mut vector);
            assert_eq!(vector, [expected]);
        }
    }
}
