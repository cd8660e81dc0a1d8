//! The fitted topic model of latent Dirichlet allocation (LDA), and variational inference for one document.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::feature_rows::add_scaled;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::model_table::ModelTable;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard, FeatureKind};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::distributions::{digamma, ln_gamma};
use sheaf_numeric::math::{exp, ln};
use sheaf_numeric::simd::SimdLevel;

use super::most_probable_class;
use super::row_reader::FeatureRowReader;
use crate::optimizer::dot;

/// Inference stops after this many updates, or when the mean change of the document's parameters is below the tolerance.
const MAX_UPDATES: usize = 100;
const TOLERANCE: f64 = 1e-3;
/// The number of terms per topic in the `topics` table.
const LISTED_TERMS: usize = 20;

/// Topics as Dirichlet distributions over the terms.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TopicModel {
    pub(crate) topics: usize,
    pub(crate) doc_concentration: f64,
    /// The Dirichlet parameters, term by term.
    pub(crate) weights: Vec<f64>,
}

impl TopicModel {
    fn sum_by_topic(&self) -> Vec<f64> {
        let mut totals = vec![0.0; self.topics];
        self.weights.chunks_exact(self.topics).for_each(|weights| add_scaled(&mut totals, 1.0, weights));
        totals
    }

    /// Returns exp E[ln β], the geometric means of the term probabilities.
    pub(crate) fn compute_geometric_means(&self) -> Vec<f64> {
        let totals: Vec<f64> = self.sum_by_topic().into_iter().map(digamma).collect();
        self.weights
            .iter()
            .zip(totals.iter().cycle())
            .map(|(weight, total)| exp((digamma(*weight) - total).max(-200.0)))
            .collect()
    }

    fn compute_means(&self) -> Vec<f64> {
        self.weights.iter().zip(self.sum_by_topic().iter().cycle()).map(|(weight, total)| weight / total).collect()
    }
}

/// The variational posterior of a document's topic proportions θ (Blei, Ng and Jordan 2003).
pub(crate) struct DocumentPosterior<'a> {
    probabilities: &'a [f64],
    concentration: f64,
    /// The Dirichlet parameters.
    gamma: Vec<f64>,
    /// exp E[ln θ].
    pub proportions: Vec<f64>,
    sums: Vec<f64>,
}

impl<'a> DocumentPosterior<'a> {
    pub fn new(probabilities: &'a [f64], topics: usize, concentration: f64) -> Self {
        Self { probabilities, concentration, gamma: vec![0.0; topics], proportions: vec![0.0; topics], sums: vec![0.0; topics] }
    }

    /// Returns the sum over the topics that normalizes the responsibilities for a term.
    #[inline(always)]
    pub fn normalize(&self, term: usize) -> f64 {
        dot(&self.proportions, &self.probabilities[term * self.gamma.len()..])
    }

    /// Fits the posterior to the counts of a document.
    pub fn infer(&mut self, counts: &[(usize, f64)]) {
        let topics = self.gamma.len();
        let total = digamma(self.concentration * topics as f64 + counts.iter().map(|(_, count)| count).sum::<f64>());
        self.gamma.fill(f64::INFINITY);
        self.proportions.fill(1.0);
        for _ in 0..MAX_UPDATES {
            self.sums.fill(0.0);
            for (term, count) in counts.iter().filter(|(_, count)| *count > 0.0) {
                let factor = count / self.normalize(*term);
                add_scaled(&mut self.sums, factor, &self.probabilities[term * topics..]);
            }
            let mut change = 0.0;
            for ((gamma, proportion), sum) in self.gamma.iter_mut().zip(&self.proportions).zip(&self.sums) {
                let next = self.concentration + proportion * sum;
                change += (std::mem::replace(gamma, next) - next).abs();
            }
            for (proportion, gamma) in self.proportions.iter_mut().zip(&self.gamma) {
                *proportion = exp((digamma(*gamma) - total).max(-200.0));
            }
            if change < TOLERANCE * topics as f64 {
                break;
            }
        }
    }

    /// Returns the evidence lower bound of the document that was last inferred, and its number of words.
    pub fn compute_bound(&self, counts: &[(usize, f64)]) -> [f64; 2] {
        let (alpha, topics, total) = (self.concentration, self.gamma.len() as f64, self.gamma.iter().sum());
        let words: f64 =
            counts.iter().filter(|(_, count)| *count > 0.0).map(|(term, count)| count * ln(self.normalize(*term))).sum();
        let prior: f64 = self
            .gamma
            .iter()
            .zip(&self.proportions)
            .map(|(gamma, proportion)| (alpha - gamma) * ln(*proportion) + ln_gamma(*gamma))
            .sum();
        [
            words + prior - topics * ln_gamma(alpha) + ln_gamma(topics * alpha) - ln_gamma(total),
            counts.iter().map(|(_, count)| count).sum(),
        ]
    }
}

struct TopicScorer {
    topics: usize,
    concentration: f64,
    geometric_means: Vec<f64>,
    means: Vec<f64>,
    reader: FeatureRowReader,
}

impl ModelScorer for TopicScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let find_main_topic = |shares: &[f64]| if shares[0].is_nan() { f64::NAN } else { most_probable_class(shares) as f64 };
        self.predict_extra(shard, rows).chunks_exact(self.topics).map(find_main_topic).collect()
    }

    fn link(&self, _: &mut [f64]) {}

    fn predict_extra(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let mut posterior = DocumentPosterior::new(&self.geometric_means, self.topics, self.concentration);
        self.reader.map_rows(shard, rows, self.topics, |counts, out| {
            if counts.iter().all(|(_, count)| *count >= 0.0) {
                posterior.infer(counts);
                let total: f64 = posterior.gamma.iter().sum();
                out.iter_mut().zip(&posterior.gamma).for_each(|(out, gamma)| *out = gamma / total);
            }
        })
    }

    fn log_likelihoods(&self, shard: &EncodedShard, rows: Range<usize>) -> Option<Vec<[f64; 2]>> {
        let mut posterior = DocumentPosterior::new(&self.means, self.topics, self.concentration);
        let bounds = self.reader.map_rows(shard, rows, 2, |counts, out| {
            if counts.iter().all(|(_, count)| *count >= 0.0) {
                posterior.infer(counts);
                out.copy_from_slice(&posterior.compute_bound(counts));
            }
        });
        Some(bounds.as_chunks().0.to_vec())
    }
}

impl ModelKind for TopicModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Topics
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let is_positive = self.weights.iter().chain([&self.doc_concentration]).all(|weight| *weight > 0.0);
        check_shape(
            is_positive && !self.weights.is_empty() && Some(self.weights.len()) == self.topics.checked_mul(schema.width()),
        )
    }

    fn create_scorer(&self, _: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        Box::new(TopicScorer {
            topics: self.topics,
            concentration: self.doc_concentration,
            geometric_means: self.compute_geometric_means(),
            means: self.compute_means(),
            reader: FeatureRowReader::new(schema),
        })
    }

    fn extra_columns(&self) -> Vec<String> {
        (0..self.topics).map(|topic| format!("topic_{topic}")).collect()
    }

    fn tables<'a>(&'a self, schema: &'a EncodedSchema) -> Vec<ModelTable<'a>> {
        // The terms of a single text column need no prefix.
        let list_terms = move |topic: usize| {
            let names = match schema.features.iter().map(|feature| &feature.kind).collect::<Vec<_>>()[..] {
                [FeatureKind::BagOfWords { names }] => names.clone(),
                _ => schema.expanded_names(),
            };
            names.into_iter().zip(self.weights[topic..].iter().step_by(self.topics))
        };
        let top_terms = self.sum_by_topic().into_iter().enumerate().flat_map(move |(topic, total)| {
            let mut terms: Vec<_> = list_terms(topic).collect();
            terms.sort_by(|a, b| b.1.total_cmp(a.1));
            (1..=LISTED_TERMS).zip(terms).map(move |(rank, (term, weight))| json!([topic, rank, term, weight / total]))
        });
        let all_terms =
            (0..self.topics).flat_map(move |topic| list_terms(topic).map(move |(term, weight)| json!([topic, term, weight])));
        vec![
            ModelTable::new("topics", &["topic", "rank", "term", "probability"], top_terms),
            ModelTable::new("topic_terms", &["topic", "term", "weight"], all_terms),
        ]
    }
}
