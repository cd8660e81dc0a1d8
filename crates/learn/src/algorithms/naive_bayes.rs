//! The naive Bayes learner. One pass sums the features by class, and the Gaussian model needs another for the variances.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::kernels::DesignStatistics;
use sheaf_learn_core::kernels::dense_rows::DenseRows;
use sheaf_learn_core::kernels::feature_rows::{FeatureTransform, add_scaled};
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::{ClassWeight, class_index, class_weight_factors, feature_shifts_and_scales};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_statistics::value_grid::ValueGrid;
use sheaf_model_spec::parameter::ParameterDefault::Fixed;
use sheaf_model_spec::parameter::{NON_NEGATIVE, POSITIVE, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::math::ln;
use sheaf_numeric::simd::SimdLevel;

use crate::model::bayes::{BayesLikelihood, BayesModel};
use crate::model::{FitResult, Model};
use crate::registry_entry::{RegistryEntry, check_by_building};
use crate::summation::{NoPrelude, SumAlgorithm, SumRunner, TrainingRows, check_finite, compute_moments};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "naive_bayes",
    summary: "naive Bayes classifier for counts (such as words), binary features or normally distributed features",
    external_estimators: &[
        ("MultinomialNB", "with `model_type: multinomial`"),
        ("BernoulliNB", "with `model_type: bernoulli`"),
        ("ComplementNB", "with `model_type: complement`"),
        ("GaussianNB", "with `model_type: gaussian`"),
    ],
    params: PARAMS,
    external_param_hints: &[("fit_prior", "use `prior: uniform` for `fit_prior=False`")],
    tasks: TASKS,
    task: |params| ParameterReader::new(params, PARAMS).ok()?.task(TASKS).ok(),
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

const TASKS: &[PredictionTask] = &[PredictionTask::Binary, PredictionTask::Multiclass];
/// The maximum product of the features and the classes.
const MAX_CELLS: usize = 1 << 24;

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("task", ParameterRange::OneOf(&["binary", "multiclass"]), Fixed("binary"), "binary or multiclass classification"),
    define_parameter("model_type", ParameterRange::OneOf(&["multinomial", "bernoulli", "complement", "gaussian"]), Fixed("multinomial"), "distribution of the features within a class").with_aliases(&["distribution"]),
    define_parameter("smoothing", POSITIVE, Fixed("1"), "count that is added to each feature in each class (Laplace smoothing)").with_aliases(&["alpha", "laplace"]),
    define_parameter("var_smoothing", POSITIVE, Fixed("1e-9"), "for gaussian, the fraction of the largest feature variance that is added to all variances"),
    define_parameter("binarize", NON_NEGATIVE, Fixed("0"), "for bernoulli, the value above which a feature counts as present"),
    define_parameter("prior", ParameterRange::OneOf(&["empirical", "smoothed", "uniform"]), Fixed("empirical"), "class priors: the class frequencies as in scikit-learn, the same with `smoothing` added as in Spark, or equal; complement uses none"),
];

struct NaiveBayes {
    task: PredictionTask,
    classes: usize,
    likelihood: BayesLikelihood,
    smoothing: f64,
    var_smoothing: f64,
    /// The prior of a class is proportional to its weight times the first value, plus the second.
    prior: (f64, f64),
    transform: FeatureTransform,
    simd: SimdLevel,
    schema: EncodedSchema,
}

/// The vectors over features and classes are stored feature by feature.
#[derive(Default, Serialize, Deserialize)]
struct BayesState {
    rows: u64,
    max_variance: f64,
    class_weights: Vec<f64>,
    sums: Vec<f64>,
    squared_deviations: Vec<f64>,
}

impl BayesState {
    fn divide_by_weights(&self, sums: &[f64]) -> Vec<f64> {
        sums.iter()
            .zip(self.class_weights.iter().cycle())
            .map(|(sum, weight)| if *weight > 0.0 { sum / weight } else { 0.0 })
            .collect()
    }
}

impl NaiveBayes {
    /// Returns the logarithms of the smoothed counts, normalized within each class.
    fn compute_log_frequencies(&self, counts: &[f64]) -> Vec<f64> {
        let mut totals = vec![self.smoothing * self.schema.width() as f64; self.classes];
        counts.chunks_exact(self.classes).for_each(|counts| add_scaled(&mut totals, 1.0, counts));
        counts.iter().zip(totals.iter().cycle()).map(|(count, total)| ln((count + self.smoothing) / total)).collect()
    }
}

impl SumAlgorithm for NaiveBayes {
    type State = BayesState;
    /// The means, which are empty in the first pass.
    type Input = Vec<f64>;
    type Cache = ();
    type Prelude = NoPrelude;

    fn schema(&self) -> &EncodedSchema {
        &self.schema
    }

    fn task(&self) -> PredictionTask {
        self.task
    }

    fn start(&self, statistics: &DesignStatistics, _: Option<ValueGrid>) -> Result<BayesState, LearnError> {
        let factors = compute_moments(&self.schema, statistics)?.factor;
        let deviations =
            factors.iter().zip(&self.transform.scale).filter(|(factor, _)| **factor > 0.0).map(|(factor, scale)| scale / factor);
        let max_variance = deviations.map(|deviation| deviation * deviation).reduce(f64::max).unwrap_or(1.0);
        Ok(BayesState { rows: statistics.rows, max_variance, ..BayesState::default() })
    }

    fn input(&self, state: &BayesState) -> Vec<f64> {
        state.divide_by_weights(&state.sums)
    }

    fn count_sums(&self, _: &BayesState) -> usize {
        (self.classes + 1) * (self.schema.width() + 1)
    }

    /// Returns the sums by feature and class, the negative values by feature, the class weights, and the invalid targets.
    fn sum(&self, means: &Vec<f64>, rows: &TrainingRows<'_>, (): &()) -> Vec<f64> {
        let (classes, width, dense) = (self.classes, rows.design.width, DenseRows::new(&rows.design));
        let (mut sums, mut negatives, mut weights) = (vec![0.0; classes * width], vec![0.0; width], vec![0.0; classes + 1]);
        let mean = |j: usize, class: usize| means.get(j * classes + class).copied().unwrap_or(0.0);
        let (likelihood, has_means) = (self.likelihood, !means.is_empty());
        let term = move |x: f64, center: f64, mean: f64| match likelihood {
            BayesLikelihood::Bernoulli(threshold) => f64::from(x > threshold),
            _ if has_means => (x - center) * (x - mean),
            _ => x,
        };
        let numeric_means: Vec<_> = (0..classes).map(|class| dense.gather(|j| mean(j, class))).collect();
        let (mut numeric_negatives, mut entries) = (vec![0.0; dense.indices().len()], Vec::new());
        let mut numeric_sums = vec![numeric_negatives.clone(); classes];
        dense.for_each(
            self.simd,
            self.transform.as_affine(),
            #[inline(always)]
            |row, numbers| {
                let Some(class) = class_index(rows.roles.target[row], classes) else { return weights[classes] += 1.0 };
                let (weight, term) = (rows.weight(row), term);
                if weight == 0.0 {
                    return;
                }
                weights[class] += weight;
                for ((sum, x), mean) in
                    numeric_sums[class].iter_mut().zip(numbers.as_flattened()).zip(numeric_means[class].as_flattened())
                {
                    *sum += weight * term(*x, *mean, *mean);
                }
                for (count, x) in numeric_negatives.iter_mut().zip(numbers.as_flattened()) {
                    *count += if *x < 0.0 { 1.0 } else { 0.0 };
                }
                self.transform.read_entries(&dense.others, row, &mut entries);
                for &(j, x) in &entries {
                    // With the center 0, this also sums to the squared deviations, and is 0 for the entries that are not stored.
                    sums[j * classes + class] += weight * term(x, 0.0, mean(j, class));
                    negatives[j] += f64::from(x < 0.0);
                }
            },
        );
        for (position, j) in dense.indices().enumerate() {
            negatives[j] = numeric_negatives[position];
            (0..classes).for_each(|class| sums[j * classes + class] = numeric_sums[class][position]);
        }
        [sums, negatives, weights].concat()
    }

    fn update(&self, state: &mut BayesState, mut sums: Vec<f64>) -> Result<AlgorithmProgress, LearnError> {
        check_finite(&sums)?;
        let rest = sums.split_off(self.classes * self.schema.width());
        let (negatives, weights) = rest.split_at(self.schema.width());
        if !state.class_weights.is_empty() {
            state.squared_deviations = sums;
            return Ok(AlgorithmProgress::Done);
        }
        let needs_counts = matches!(self.likelihood, BayesLikelihood::Multinomial | BayesLikelihood::Complement);
        if let Some(j) = negatives.iter().position(|count| needs_counts && *count > 0.0) {
            return Err(LearnError::Data(format!(
                "feature `{}` is negative in {} training rows, but this `model_type` needs counts: use `model_type: gaussian`, \
                 or steps that give no negative values, such as `min_max` or `count_words`",
                self.schema.expanded_names()[j],
                negatives[j]
            )));
        }
        class_weight_factors(
            &self.schema,
            state.rows,
            (&weights[..self.classes], weights[self.classes] as u64),
            &ClassWeight::None,
        )?;
        (state.sums, state.class_weights) = (sums, weights[..self.classes].to_vec());
        Ok(if self.likelihood == BayesLikelihood::Gaussian { AlgorithmProgress::Continue } else { AlgorithmProgress::Done })
    }

    fn finish(&self, state: BayesState) -> Result<FitResult, LearnError> {
        let (factor, addend) = if self.likelihood == BayesLikelihood::Complement { (0.0, 1.0) } else { self.prior };
        let priors: Vec<f64> =
            state.class_weights.iter().map(|weight| if *weight > 0.0 { weight * factor + addend } else { 0.0 }).collect();
        let total: f64 = priors.iter().sum();
        let values = match self.likelihood {
            BayesLikelihood::Multinomial => self.compute_log_frequencies(&state.sums),
            BayesLikelihood::Complement => {
                let complements = state.sums.chunks_exact(self.classes).flat_map(|counts| {
                    let total: f64 = counts.iter().sum();
                    counts.iter().map(move |count| total - count)
                });
                self.compute_log_frequencies(&complements.collect::<Vec<_>>()).into_iter().map(|log| -log).collect()
            }
            BayesLikelihood::Bernoulli(_) => {
                let log_odds =
                    |(count, weight): (&f64, &f64)| ln((count + self.smoothing) / ((weight - count).max(0.0) + self.smoothing));
                state.sums.iter().zip(state.class_weights.iter().cycle()).map(log_odds).collect()
            }
            BayesLikelihood::Gaussian => state.divide_by_weights(&state.sums),
        };
        let floor = (self.var_smoothing * state.max_variance).max(f64::MIN_POSITIVE);
        let variances: Vec<f64> =
            state.divide_by_weights(&state.squared_deviations).into_iter().map(|variance| variance.max(0.0) + floor).collect();
        check_finite(values.iter().chain(&variances))?;
        let priors = priors.into_iter().map(|prior| prior / total).collect();
        Ok(FitResult::new(
            Model::Bayes(BayesModel { task: self.task, likelihood: self.likelihood, priors, values, variances }),
            1,
        ))
    }
}

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    use BayesLikelihood::{Bernoulli, Complement, Gaussian, Multinomial};
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    let (classes, width, smoothing) = (spec.schema.classes.len().max(2), spec.schema.width(), params.number("smoothing")?);
    if classes * width > MAX_CELLS {
        return Err(LearnError::Data(format!(
            "{width} features are too many for {classes} classes: use at most {}",
            MAX_CELLS / classes
        )));
    }
    let likelihoods = [
        ("multinomial", Multinomial),
        ("bernoulli", Bernoulli(params.number("binarize")?)),
        ("complement", Complement),
        ("gaussian", Gaussian),
    ];
    let learner = NaiveBayes {
        task: params.task(TASKS)?,
        classes,
        likelihood: params.choice("model_type", &likelihoods)?,
        smoothing,
        var_smoothing: params.number("var_smoothing")?,
        prior: params.choice("prior", &[("empirical", (1.0, 0.0)), ("smoothed", (1.0, smoothing)), ("uniform", (0.0, 1.0))])?,
        transform: feature_shifts_and_scales(&spec.schema).into(),
        simd,
        schema: spec.schema.clone(),
    };
    Ok(SumRunner(learner, simd).into_program())
}
