//! Skip-gram training on one shard, and the rule that combines the updates of several shards.
//!
//! In each step, a shard runs stochastic gradient descent on local copies of the vectors that its documents touch.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Asked, State};
use crate::algorithm::Merge;
use crate::math;
use crate::philox::Stream;

/// The updates of one vector, summed over shards.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Moved {
    /// The sum of the shards' changes to the vector.
    by: Vec<f32>,
    /// The learning rate times the trace of the loss Hessian, summed over all gradient steps.
    curvature: f64,
    /// The sum of [`convergence_fraction`] over the shards.
    ways: f64,
}

/// Estimates the fraction of the distance to its optimum that a vector has covered, given its accumulated curvature.
///
/// Half of the trace is the smallest factor for which no direction of a quadratic loss diverges. The result is never 0.
fn way(curvature: f64) -> f64 {
    -math::expm1(-0.5 * curvature)
}

/// The initial curvature of a vector, which keeps it positive even if the vector is paired only with zero vectors.
const LEAST_CURVATURE: f64 = 1e-9;

impl Moved {
    /// Moves a vector about as far as training on the shards sequentially would have.
    ///
    /// This is the sum of the updates if each shard covered only a small part of the distance to the optimum (rare
    /// words), and their mean if each covered all of it (frequent words).
    pub(super) fn apply(&self, vector: &mut [f32]) {
        add(vector, (way(self.curvature) / self.ways) as f32, &self.by);
    }
}

impl Merge for Moved {
    fn merge(&mut self, right: Self) {
        self.curvature += right.curvature;
        self.ways += right.ways;
        if self.by.is_empty() {
            self.by = right.by;
        } else {
            add(&mut self.by, 1.0, &right.by);
        }
    }
}

/// A shard's local copy of a vector, with its accumulated curvature.
#[derive(Clone)]
struct Own {
    vector: Vec<f32>,
    curvature: f64,
}

/// Trains on the documents of one shard for one step.
pub(super) struct SkipGram<'a> {
    asked: &'a Asked,
    state: &'a State,
    rate: f64,
    /// The prior log odds against a true context word, which are subtracted as a fixed bias. If the vectors had to
    /// learn this bias, they would share one direction whose curvature would slow down all others.
    odds: f64,
    stream: Stream,
    draws: u128,
    copies: Vec<Option<Own>>,
    pull: Vec<f32>,
}

impl<'a> SkipGram<'a> {
    pub(super) fn new(asked: &'a Asked, state: &'a State, shard: u32, rate: f64) -> Self {
        let stream = Stream::new(asked.seed, "skip-gram", state.step as u64, u64::from(shard));
        let (odds, copies) = (math::ln(f64::from(asked.negative)), vec![None; 2 * state.words.len()]);
        Self { asked, state, rate, odds, stream, draws: 0, copies, pull: vec![0.0; asked.size] }
    }

    /// Trains on the in-vocabulary words of one document.
    pub(super) fn read(&mut self, words: &[usize]) {
        let words: Vec<usize> = words.iter().copied().filter(|word| self.draw() < self.state.kept[*word]).collect();
        for (at, neighbour) in words.iter().enumerate() {
            // A random window size gives near words more weight than distant ones.
            let reach = 1 + (self.draw() * f64::from(self.asked.window)) as usize;
            for word in words[at.saturating_sub(reach)..at].iter().chain(words[at + 1..].iter().take(reach)) {
                self.pair(*word, *neighbour);
            }
        }
    }

    /// Returns the updates of the vectors, by vector index.
    pub(super) fn moved(self) -> BTreeMap<usize, Moved> {
        let mut moved = BTreeMap::new();
        for (at, (own, before)) in self.copies.into_iter().zip(self.state.numbers.chunks_exact(self.asked.size)).enumerate() {
            if let Some(Own { vector: mut by, curvature }) = own {
                add(&mut by, -1.0, before);
                moved.insert(at, Moved { by, curvature, ways: way(curvature) });
            }
        }
        moved
    }

    /// Takes one gradient step on the logistic loss that distinguishes a true context word from negative samples.
    fn pair(&mut self, word: usize, neighbour: usize) {
        let mut own = self.take(word);
        let square = dot(&own.vector, &own.vector);
        self.pull.fill(0.0);
        for turn in 0..=self.asked.negative {
            let drawn = self.draw();
            let (other, truth) = if turn == 0 { (neighbour, 1.0_f64) } else { (self.state.noise.word(drawn), 0.0) };
            if turn > 0 && other == neighbour {
                continue;
            }
            let at = self.state.words.len() + other;
            let mut other = self.take(at);
            let likely = math::sigmoid((dot(&own.vector, &other.vector) - self.odds).clamp(-8.0, 8.0));
            let (slope, bend) = ((self.rate * (truth - likely)) as f32, self.rate * likely * (1.0 - likely));
            own.curvature += bend * dot(&other.vector, &other.vector);
            other.curvature += bend * square;
            add(&mut self.pull, slope, &other.vector);
            add(&mut other.vector, slope, &own.vector);
            self.copies[at] = Some(other);
        }
        add(&mut own.vector, 1.0, &self.pull);
        self.copies[word] = Some(own);
    }

    fn take(&mut self, at: usize) -> Own {
        let (state, size) = (self.state, self.asked.size);
        let fresh = || Own { vector: state.numbers[at * size..][..size].to_vec(), curvature: LEAST_CURVATURE };
        self.copies[at].take().unwrap_or_else(fresh)
    }

    fn draw(&mut self) -> f64 {
        self.draws += 1;
        self.stream.uniform(self.draws)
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

fn add(to: &mut [f32], factor: f32, vector: &[f32]) {
    to.iter_mut().zip(vector).for_each(|(to, x)| *to += factor * x);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_moves_add_up_and_whole_ones_are_averaged() {
        for (curvature, expected) in [(LEAST_CURVATURE, 4.0_f32), (100.0, 2.0)] {
            let (mut total, mut vector) = (Moved::default(), [0.0_f32]);
            for by in [1.0, 3.0] {
                total.merge(Moved { by: vec![by], curvature, ways: way(curvature) });
            }
            total.apply(&mut vector);
            assert_eq!(vector, [expected]);
        }
    }
}
