//! The Gaussian mixture learner: expectation-maximization (EM), starting from the clusters of k-means.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::kernels::feature_rows::{FeatureTransform, add_scaled};
use sheaf_learn_core::kernels::weighted_gram::weighted_gram;
use sheaf_learn_core::kernels::{AffineTransform, DesignMatrix, DesignStatistics};
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::feature_shifts_and_scales;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_trees::params::seed;
use sheaf_model_spec::parameter::ParameterDefault::{Fixed, Required};
use sheaf_model_spec::parameter::{COUNT, NON_NEGATIVE, ParameterRange, ParameterSpec, SEED, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use crate::clusters::kmeans::KMeans;
use crate::model::mixture::{BLOCK_ROWS, MixtureComponent, MixtureModel, PosteriorKernel, WhitenedComponent, fill_block};
use crate::model::{FitResult, Model};
use crate::optimizer::StoppingCriteria;
use crate::registry_entry::{RegistryEntry, check_by_building};
use crate::summation::{SumAlgorithm, SumRunner, TrainingRows, check_finite};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "gaussian_mixture",
    summary: "Gaussian mixture model: clustering with probabilities, and density estimation (unsupervised)",
    aliases: &["gmm"],
    params: PARAMS,
    tasks: &[PredictionTask::Cluster],
    task: |_| Some(PredictionTask::Cluster),
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("k", ParameterRange::Integer(1, 256), Required, "number of components").with_aliases(&["n_components", "components"]),
    define_parameter("covariance", ParameterRange::OneOf(&["full", "tied", "diagonal", "spherical"]), Fixed("full"), "covariance of a component: its own matrix, a shared matrix, one variance per feature, or a single variance").with_aliases(&["covariance_type"]),
    define_parameter("regularization", NON_NEGATIVE, Fixed("1e-6"), "value that is added to each variance").with_aliases(&["reg_covar"]),
    define_parameter("max_iterations", COUNT, Fixed("100"), "maximum number of EM iterations").with_aliases(&["max_iter"]),
    define_parameter("tolerance", NON_NEGATIVE, Fixed("0.0001"), "training stops when the mean log-likelihood changes by less than this").with_aliases(&["tol"]),
    SEED,
];

const MAX_SUMS: usize = 1 << 23;

#[derive(Clone, Copy, PartialEq, Eq)]
enum CovarianceType {
    Full,
    Tied,
    Diagonal,
    Spherical,
}

struct MixtureLearner {
    covariance: CovarianceType,
    regularization: f64,
    stopping: StoppingCriteria,
    kmeans: KMeans,
    transform: FeatureTransform,
}

#[derive(Serialize, Deserialize)]
struct MixtureState {
    components: Vec<MixtureComponent>,
    whitened: Vec<WhitenedComponent>,
    steps: u32,
    log_likelihood: f64,
    converged: bool,
}

impl MixtureLearner {
    fn has_matrices(&self) -> bool {
        matches!(self.covariance, CovarianceType::Full | CovarianceType::Tied)
    }

    /// The sums of a component are its weight, and the first and second moments around its mean.
    fn stride(&self) -> usize {
        let width = self.schema().width();
        1 + width + if self.has_matrices() { width * (width + 1) / 2 } else { width }
    }

    /// Returns the row and column of each stored element of a covariance.
    fn list_cells(&self) -> impl Iterator<Item = (usize, usize)> {
        let width = self.schema().width();
        (0..width).flat_map(move |i| (i..if self.has_matrices() { width } else { i + 1 }).map(move |j| (i, j)))
    }

    fn sum_diagonal_moments(
        &self,
        design: &DesignMatrix<'_>,
        components: &[WhitenedComponent],
        weights: &[Vec<f64>],
    ) -> Vec<f64> {
        let (mut block, mut sums) = (vec![[0.0; BLOCK_ROWS]; design.width], vec![0.0; components.len() * self.stride()]);
        for first in (0..design.rows).step_by(BLOCK_ROWS) {
            fill_block(design, &self.transform, first, &mut block);
            for ((component, weights), sums) in components.iter().zip(weights).zip(sums.chunks_exact_mut(self.stride())) {
                sums[0] += weights[first..].iter().take(BLOCK_ROWS).sum::<f64>();
                for (j, (lanes, mean)) in block.iter().zip(&component.mean).enumerate() {
                    let add = |[a, b]: [f64; 2], (x, w): (&f64, &f64)| [a + w * (x - mean), b + w * (x - mean) * (x - mean)];
                    let [linear, squares] = lanes.iter().zip(&weights[first..]).fold([0.0; 2], add);
                    sums[1 + j] += linear;
                    sums[1 + design.width + j] += squares;
                }
            }
        }
        sums
    }
}

fn whiten_all(components: &[MixtureComponent]) -> Result<Vec<WhitenedComponent>, LearnError> {
    components.iter().map(MixtureComponent::whiten).collect::<Option<_>>().ok_or_else(|| {
        LearnError::Data(
            "the covariance of a component is singular: standardize the features, increase `regularization` or decrease `k`"
                .into(),
        )
    })
}

impl SumAlgorithm for MixtureLearner {
    type State = MixtureState;
    type Input = Vec<WhitenedComponent>;
    type Cache = ();
    type Prelude = KMeans;

    fn schema(&self) -> &EncodedSchema {
        &self.kmeans.schema
    }

    fn task(&self) -> PredictionTask {
        PredictionTask::Cluster
    }

    fn prelude(&self) -> Option<&KMeans> {
        Some(&self.kmeans)
    }

    fn start(
        &self,
        _: &DesignStatistics,
        clusters: Option<<KMeans as DistributedAlgorithm>::Output>,
    ) -> Result<MixtureState, LearnError> {
        let clusters = clusters.expect("the prelude has run");
        // With tiny variances, the first step assigns each row to its nearest center.
        let variance = 1e-12 * clusters.loss.unwrap_or_default() + 1e-100;
        let create = |mean: Vec<f64>| MixtureComponent { weight: 1.0, covariance: vec![variance; mean.len()], mean };
        let components: Vec<_> = clusters.model.0.centers.into_iter().map(create).collect();
        Ok(MixtureState { whitened: whiten_all(&components)?, components, steps: 0, log_likelihood: 0.0, converged: false })
    }

    fn input(&self, state: &MixtureState) -> Self::Input {
        state.whitened.clone()
    }

    fn count_sums(&self, _: &MixtureState) -> usize {
        1 + self.kmeans.k * self.stride()
    }

    fn sum(&self, components: &Self::Input, rows: &TrainingRows<'_>, (): &()) -> Vec<f64> {
        let (simd, design, FeatureTransform { shift, scale }) = (self.kmeans.simd_level, &rows.design, &self.transform);
        let (mut weights, likelihoods) = simd.run(PosteriorKernel { components, design, transform: &self.transform });
        for posteriors in &mut weights {
            posteriors.iter_mut().zip(rows.roles.weight.unwrap_or_default()).for_each(|(posterior, weight)| *posterior *= weight);
        }
        let mut sums = vec![likelihoods.iter().enumerate().map(|(row, likelihood)| rows.weight(row) * likelihood).sum()];
        if !self.has_matrices() {
            return [sums, self.sum_diagonal_moments(design, components, &weights)].concat();
        }
        for (component, weights) in components.iter().zip(&weights) {
            let to_stored = |(j, mean): (usize, &f64)| if scale[j] == 0.0 { shift[j] } else { shift[j] + mean / scale[j] };
            let shift: Vec<f64> = component.mean.iter().enumerate().map(to_stored).collect();
            sums.extend(weighted_gram(simd, design, AffineTransform { shift: &shift, scale }, weights));
        }
        sums
    }

    fn update(&self, state: &mut MixtureState, sums: Vec<f64>) -> Result<AlgorithmProgress, LearnError> {
        check_finite(&sums)?;
        let (width, total) = (self.schema().width(), sums[1..].iter().step_by(self.stride()).sum::<f64>());
        let mut pooled = vec![0.0; self.stride() - 1 - width];
        for (component, sums) in state.components.iter_mut().zip(sums[1..].chunks_exact(self.stride())) {
            let weight = sums[0].max(1e-30 * total);
            let step: Vec<f64> = sums[1..=width].iter().map(|sum| sum / weight).collect();
            let estimate = |((i, j), sum): ((usize, usize), &f64)| {
                let covariance = sum / weight - step[i] * step[j];
                if i == j { covariance.max(0.0) + self.regularization } else { covariance }
            };
            (component.weight, component.covariance) =
                (weight / total, self.list_cells().zip(&sums[1 + width..]).map(estimate).collect());
            add_scaled(&mut component.mean, 1.0, &step);
            add_scaled(&mut pooled, component.weight, &component.covariance);
        }
        for MixtureComponent { covariance, .. } in &mut state.components {
            match self.covariance {
                CovarianceType::Tied => covariance.clone_from(&pooled),
                CovarianceType::Spherical => *covariance = vec![covariance.iter().sum::<f64>() / width as f64; width],
                CovarianceType::Full | CovarianceType::Diagonal => {}
            }
        }
        state.converged = state.steps >= 2 && (sums[0] / total - state.log_likelihood).abs() < self.stopping.tolerance;
        (state.whitened, state.log_likelihood, state.steps) = (whiten_all(&state.components)?, sums[0] / total, state.steps + 1);
        Ok(if state.converged || state.steps > self.stopping.max_iterations {
            AlgorithmProgress::Done
        } else {
            AlgorithmProgress::Continue
        })
    }

    fn loss(&self, state: &MixtureState) -> Option<f64> {
        (state.steps > 1).then_some(-state.log_likelihood)
    }

    fn finish(&self, MixtureState { mut components, steps, converged, .. }: MixtureState) -> Result<FitResult, LearnError> {
        components.sort_by(|a, b| b.weight.total_cmp(&a.weight));
        let iterations = steps.saturating_sub(1);
        let warning = (!converged)
            .then(|| format!("the mixture did not converge after {iterations} iterations; increase `max_iterations`"));
        Ok(FitResult {
            converged,
            warnings: Vec::from_iter(warning),
            ..FitResult::new(Model::Mixture(MixtureModel { components }), iterations)
        })
    }
}

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    use CovarianceType::{Diagonal, Full, Spherical, Tied};
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    let (k, schema) = (params.required_integer("k")? as usize, spec.schema.clone());
    if let Some(feature) = schema.features.iter().find(|feature| feature.kind.is_sparse()) {
        return Err(LearnError::Data(format!(
            "feature `{}` is sparse, which a Gaussian mixture does not support: use `word2vec` for text, or `kmeans`",
            feature.name
        )));
    }
    let learner = MixtureLearner {
        covariance: params.choice(
            "covariance",
            &[("full", Full), ("tied", Tied), ("diagonal", Diagonal), ("diag", Diagonal), ("spherical", Spherical)],
        )?,
        regularization: params.number("regularization")?,
        stopping: StoppingCriteria { max_iterations: params.integer("max_iterations")?, tolerance: params.number("tolerance")? },
        transform: feature_shifts_and_scales(&schema).into(),
        kmeans: KMeans {
            k,
            starts: 1,
            max_iterations: 30,
            tolerance: 1e-4,
            initial_centers: None,
            seed: seed(&params)?,
            simd_level: simd,
            schema,
        },
    };
    if k * learner.stride() > MAX_SUMS {
        let error = LearnError::param(
            "k",
            format!("{k} components in {} dimensions have more than {MAX_SUMS} parameters", spec.schema.width()),
        );
        return Err(error.hint("use `covariance: diagonal`, or reduce the features with `pca`"));
    }
    Ok(SumRunner(learner, simd).into_program())
}
