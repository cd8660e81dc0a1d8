//! The fitted Gaussian mixture, and the kernel that computes the densities of its components.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::feature_rows::{FeatureTransform, add_scaled};
use sheaf_learn_core::kernels::{DesignColumn, DesignMatrix};
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::model_table::ModelTable;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::linalg::{CholeskyFactorization, SymmetricMatrix};
use sheaf_numeric::math::{exp, ln};
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::most_probable_class;
use super::row_reader::FeatureRowReader;

/// The number of rows that the kernels process together.
pub(crate) const BLOCK_ROWS: usize = 32;

/// One Gaussian, on the scale of the schema.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct MixtureComponent {
    pub weight: f64,
    pub mean: Vec<f64>,
    /// The packed upper triangle, or only the diagonal.
    pub covariance: Vec<f64>,
}

/// A component that is prepared for computing densities.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct WhitenedComponent {
    /// The logarithm of the weighted density at the mean.
    peak: f64,
    pub mean: Vec<f64>,
    /// The rows of the inverse Cholesky factor. Each ends at the diagonal, and leading zeros may be left out.
    whitening: Vec<Vec<f64>>,
}

impl MixtureComponent {
    /// Returns `None` unless the covariance is positive definite.
    pub fn whiten(&self) -> Option<WhitenedComponent> {
        let width = self.mean.len();
        let whitening: Vec<Vec<f64>> = match self.covariance.len() == width {
            true => self.covariance.iter().map(|variance| vec![1.0 / variance.sqrt()]).collect(),
            false => CholeskyFactorization::new(SymmetricMatrix::new(width, self.covariance.clone()), |_| 0.0).invert_lower()?,
        };
        let log_determinant: f64 = whitening.iter().map(|row| ln(row[row.len() - 1])).sum();
        let peak = ln(self.weight) + log_determinant - 0.5 * width as f64 * ln(std::f64::consts::TAU);
        peak.is_finite().then(|| WhitenedComponent { peak, mean: self.mean.clone(), whitening })
    }
}

/// Copies the rows from `first` into a block with one array per feature. Lanes after the last row are undefined.
#[inline(always)]
pub(crate) fn fill_block(design: &DesignMatrix<'_>, transform: &FeatureTransform, first: usize, block: &mut [[f64; BLOCK_ROWS]]) {
    for &(j, column) in &design.columns {
        let fill = |(out, x): (&mut f64, f64)| *out = (x - transform.shift[j]) * transform.scale[j];
        match column {
            DesignColumn::F32(values) => block[j].iter_mut().zip(values[first..].iter().copied().map(f64::from)).for_each(fill),
            DesignColumn::F64(values) => block[j].iter_mut().zip(values[first..].iter().copied()).for_each(fill),
            DesignColumn::Code { codes, width } => {
                for (category, lanes) in (0..).zip(&mut block[j..j + width]) {
                    lanes.iter_mut().zip(&codes[first..]).for_each(|(out, code)| *out = f64::from(*code == category));
                }
            }
            _ => unreachable!("a mixture has no sparse features"),
        }
    }
}

/// Computes the posterior probabilities of the rows by component, and the log-likelihood of each row.
pub(crate) struct PosteriorKernel<'a> {
    pub components: &'a [WhitenedComponent],
    pub design: &'a DesignMatrix<'a>,
    pub transform: &'a FeatureTransform,
}

impl SimdKernel for PosteriorKernel<'_> {
    type Output = (Vec<Vec<f64>>, Vec<f64>);

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Self::Output {
        let rows = self.design.rows;
        let mut block = vec![[0.0; BLOCK_ROWS]; self.design.width];
        let (mut deviations, mut scores) = (block.clone(), vec![vec![0.0; rows]; self.components.len()]);
        for first in (0..rows).step_by(BLOCK_ROWS) {
            fill_block(self.design, self.transform, first, &mut block);
            for (component, scores) in self.components.iter().zip(&mut scores) {
                let mut squares = [0.0; BLOCK_ROWS];
                for (i, factors) in component.whitening.iter().enumerate() {
                    let (mut whitened, mean) = ([0.0; BLOCK_ROWS], component.mean[i]);
                    deviations[i].iter_mut().zip(&block[i]).for_each(|(out, x)| *out = x - mean);
                    for (factor, lanes) in factors.iter().zip(&deviations[i + 1 - factors.len()..]) {
                        add_scaled(&mut whitened, *factor, lanes);
                    }
                    squares.iter_mut().zip(&whitened).for_each(|(sum, z)| *sum += z * z);
                }
                scores[first..].iter_mut().zip(&squares).for_each(|(out, square)| *out = component.peak - 0.5 * square);
            }
        }
        let (mut largest, mut totals) = (vec![f64::NEG_INFINITY; rows], vec![0.0; rows]);
        for scores in &scores {
            largest.iter_mut().zip(scores).for_each(|(largest, score)| *largest = largest.max(*score));
        }
        for scores in &mut scores {
            // The cutoff avoids slow arithmetic on subnormal numbers.
            for (score, largest) in scores.iter_mut().zip(&largest) {
                *score = exp((*score - largest).clamp(-300.0, 0.0));
            }
            add_scaled(&mut totals, 1.0, scores);
        }
        for scores in &mut scores {
            scores.iter_mut().zip(&totals).for_each(|(score, total)| *score /= total);
        }
        largest.iter_mut().zip(totals).for_each(|(largest, total)| *largest += ln(total));
        (scores, largest)
    }
}

/// A Gaussian mixture. A row belongs to the component with the highest posterior probability.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MixtureModel {
    /// The components by decreasing weight.
    pub(crate) components: Vec<MixtureComponent>,
}

struct MixtureScorer {
    components: Vec<WhitenedComponent>,
    distances: super::hierarchy::CenterDistances,
    reader: FeatureRowReader,
    simd: SimdLevel,
}

impl ModelScorer for MixtureScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let (posteriors, count) = (self.predict_extra(shard, rows.clone()), self.components.len());
        let mut scores = Vec::with_capacity(2 * rows.len());
        self.reader.transform.for_each_row(&self.reader.open(shard, rows), |row, features| {
            let posteriors = &posteriors[row * (count + 1)..][..count];
            let cluster = most_probable_class(posteriors);
            scores.extend(if posteriors[0].is_nan() {
                [f64::NAN; 2]
            } else {
                [cluster as f64, self.distances.measure(cluster, features)]
            });
        });
        scores
    }

    fn link(&self, _: &mut [f64]) {}

    fn predict_extra(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let design = &self.reader.open(shard, rows);
        let (mut columns, likelihoods) =
            self.simd.run(PosteriorKernel { components: &self.components, design, transform: &self.reader.transform });
        columns.push(likelihoods);
        (0..design.rows).flat_map(|row| columns.iter().map(move |column| column[row])).collect()
    }

    fn log_likelihoods(&self, shard: &EncodedShard, rows: Range<usize>) -> Option<Vec<[f64; 2]>> {
        let design = &self.reader.open(shard, rows);
        let (_, likelihoods) =
            self.simd.run(PosteriorKernel { components: &self.components, design, transform: &self.reader.transform });
        Some(likelihoods.into_iter().map(|likelihood| [likelihood, 1.0]).collect())
    }
}

impl ModelKind for MixtureModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Cluster
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let width = schema.width();
        let is_valid = |component: &MixtureComponent| {
            component.mean.len() == width
                && [width, width * (width + 1) / 2].contains(&component.covariance.len())
                && component.whiten().is_some()
        };
        check_shape(width > 0 && !schema.is_sparse() && !self.components.is_empty() && self.components.iter().all(is_valid))
    }

    fn create_scorer(&self, simd: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        let components = self.components.iter().filter_map(MixtureComponent::whiten).collect();
        let distances = super::hierarchy::CenterDistances::new(self.centers(schema), schema);
        Box::new(MixtureScorer { components, distances, reader: FeatureRowReader::new(schema), simd })
    }

    fn extra_columns(&self) -> Vec<String> {
        (0..self.components.len()).map(|index| format!("probability_{index}")).chain(["log_likelihood".into()]).collect()
    }

    fn centers(&self, _: &EncodedSchema) -> Vec<Vec<f64>> {
        self.components.iter().map(|component| component.mean.clone()).collect()
    }

    fn cluster_centers(&self, schema: &EncodedSchema) -> Option<Vec<BTreeMap<String, f64>>> {
        super::ClusterModel { centers: self.centers(schema) }.cluster_centers(schema)
    }

    fn tables<'a>(&'a self, schema: &'a EncodedSchema) -> Vec<ModelTable<'a>> {
        let (components, width) = (|| self.components.iter().enumerate(), schema.width());
        let means = components().flat_map(|(index, component)| {
            schema.expanded_names().into_iter().zip(&component.mean).map(move |(name, mean)| json!([index, name, mean]))
        });
        let covariances = components().flat_map(move |(index, MixtureComponent { covariance, .. })| {
            let (names, matrix) =
                (schema.expanded_names(), (covariance.len() > width).then(|| SymmetricMatrix::new(width, covariance.clone())));
            (0..width * width).map(move |cell| {
                let (i, j) = (cell / width, cell % width);
                let value = matrix.as_ref().map_or(if i == j { covariance[i] } else { 0.0 }, |matrix| matrix.get(i, j));
                json!([index, names[i], names[j], value])
            })
        });
        vec![
            ModelTable::new(
                "components",
                &["component", "weight"],
                components().map(|(index, component)| json!([index, component.weight])),
            ),
            ModelTable::new("means", &["component", "feature", "mean"], means),
            ModelTable::new("covariances", &["component", "feature", "other_feature", "covariance"], covariances),
        ]
    }
}
