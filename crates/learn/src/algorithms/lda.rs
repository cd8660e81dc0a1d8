//! The latent Dirichlet allocation (LDA) learner, trained by batch variational Bayes.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::kernels::DesignStatistics;
use sheaf_learn_core::kernels::feature_rows::{FeatureTransform, add_scaled};
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::feature_shifts_and_scales;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_statistics::value_grid::ValueGrid;
use sheaf_learn_trees::params::seed;
use sheaf_model_spec::parameter::ParameterDefault::{Depends, Fixed};
use sheaf_model_spec::parameter::{COUNT, POSITIVE, ParameterRange, ParameterSpec, SEED, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::philox::RandomStream;
use sheaf_numeric::simd::SimdLevel;

use crate::model::topics::{DocumentPosterior, TopicModel};
use crate::model::{FitResult, Model};
use crate::registry_entry::{RegistryEntry, check_by_building};
use crate::summation::{NoPrelude, SumAlgorithm, SumRunner, TrainingRows, check_finite};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "lda",
    summary: "topic model of word counts: latent Dirichlet allocation (unsupervised)",
    aliases: &["LatentDirichletAllocation"],
    params: PARAMS,
    external_param_hints: &[
        ("optimizer", "remove it: training always uses batch variational Bayes"),
        ("learning_method", "remove it: training always uses batch variational Bayes"),
    ],
    tasks: &[PredictionTask::Topics],
    task: |_| Some(PredictionTask::Topics),
    build,
    check: |params| check_by_building(build, params),
    budget: Some("epochs"),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("k", ParameterRange::Integer(1, 1000), Fixed("10"), "number of topics").with_aliases(&["n_components", "num_topics", "topics"]),
    define_parameter("epochs", COUNT, Fixed("20"), "number of passes over the documents").with_aliases(&["max_iter", "max_iterations", "passes"]),
    define_parameter("doc_concentration", POSITIVE, Depends("1/k"), "Dirichlet prior of a document's topics; a smaller value gives fewer topics per document").with_aliases(&["alpha", "doc_topic_prior"]),
    define_parameter("topic_concentration", POSITIVE, Depends("1/k"), "Dirichlet prior of a topic's terms; a smaller value gives fewer terms per topic").with_aliases(&["eta", "topic_word_prior"]),
    SEED,
];

const MAX_WEIGHTS: usize = 1 << 24;

struct LdaLearner {
    topics: usize,
    epochs: u32,
    doc_concentration: f64,
    topic_concentration: f64,
    seed: u64,
    transform: FeatureTransform,
    schema: EncodedSchema,
}

#[derive(Serialize, Deserialize)]
struct LdaState {
    model: TopicModel,
    epochs: u32,
    /// Minus the documents' evidence lower bound per word.
    loss: Option<f64>,
}

impl SumAlgorithm for LdaLearner {
    type State = LdaState;
    type Input = Vec<f64>;
    type Cache = ();
    type Prelude = NoPrelude;

    fn schema(&self) -> &EncodedSchema {
        &self.schema
    }

    fn task(&self) -> PredictionTask {
        PredictionTask::Topics
    }

    fn start(&self, _: &DesignStatistics, _: Option<ValueGrid>) -> Result<LdaState, LearnError> {
        // Nearly uniform topics, with a standard deviation of 0.1 around 1.
        let stream = RandomStream::new(self.seed, "topics", 0, 0);
        let weights =
            (0..self.topics * self.schema.width()).map(|cell| 1.0 + 0.35 * (stream.uniform(cell as u128) - 0.5)).collect();
        Ok(LdaState {
            model: TopicModel { topics: self.topics, doc_concentration: self.doc_concentration, weights },
            epochs: 0,
            loss: None,
        })
    }

    fn input(&self, state: &LdaState) -> Vec<f64> {
        state.model.compute_geometric_means()
    }

    fn count_sums(&self, state: &LdaState) -> usize {
        state.model.weights.len() + 3
    }

    /// Returns the bound, the number of words, the number of rows with a negative count, and the expected counts.
    fn sum(&self, probabilities: &Vec<f64>, rows: &TrainingRows<'_>, (): &()) -> Vec<f64> {
        let mut sums = vec![0.0; 3 + probabilities.len()];
        let mut posterior = DocumentPosterior::new(probabilities, self.topics, self.doc_concentration);
        self.transform.for_each_row(&rows.design, |row, counts| {
            if counts.iter().any(|(_, count)| *count < 0.0) {
                return sums[2] += 1.0;
            }
            posterior.infer(counts);
            add_scaled(&mut sums, rows.weight(row), &posterior.compute_bound(counts));
            for (term, count) in counts {
                add_scaled(
                    &mut sums[3 + term * self.topics..],
                    rows.weight(row) * count / posterior.normalize(*term),
                    &posterior.proportions,
                );
            }
        });
        sums[3..].iter_mut().zip(probabilities).for_each(|(sum, probability)| *sum *= probability);
        sums
    }

    fn update(&self, state: &mut LdaState, sums: Vec<f64>) -> Result<AlgorithmProgress, LearnError> {
        if sums[2] > 0.0 {
            return Err(LearnError::Data(format!(
                "{} training rows have a negative feature, but LDA needs counts: use `count_words`, and drop the other columns",
                sums[2]
            )));
        }
        if sums[1] == 0.0 {
            return Err(LearnError::Data("the training rows contain no words: check the `count_words` step".into()));
        }
        check_finite(&sums)?;
        state.model.weights = sums[3..].iter().map(|count| count + self.topic_concentration).collect();
        (state.epochs, state.loss) = (state.epochs + 1, Some(-sums[0] / sums[1]));
        Ok(if state.epochs < self.epochs { AlgorithmProgress::Continue } else { AlgorithmProgress::Done })
    }

    fn loss(&self, state: &LdaState) -> Option<f64> {
        state.loss
    }

    fn finish(&self, state: LdaState) -> Result<FitResult, LearnError> {
        let others = self.schema.features.iter().filter(|feature| self.schema.is_sparse() && !feature.kind.is_sparse());
        let warning = super::glm::format_name_list(others.map(|feature| feature.name.as_str())).map(|names| {
            format!("these columns were treated as word counts; list them in `columns.ignore` if they are not: {names}")
        });
        Ok(FitResult { warnings: Vec::from_iter(warning), ..FitResult::new(Model::Topics(state.model), state.epochs) })
    }
}

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    let (topics, width) = (params.integer("k")? as usize, spec.schema.width());
    if topics * width > MAX_WEIGHTS {
        let error = LearnError::param("k", format!("{topics} topics are too many for {width} terms"));
        return Err(error.hint(format!("decrease `k`, or set `max_terms` to at most {}", MAX_WEIGHTS / topics)));
    }
    let learner = LdaLearner {
        topics,
        epochs: params.integer("epochs")?,
        doc_concentration: params.optional_number("doc_concentration")?.unwrap_or(1.0 / topics as f64),
        topic_concentration: params.optional_number("topic_concentration")?.unwrap_or(1.0 / topics as f64),
        seed: seed(&params)?,
        transform: feature_shifts_and_scales(&spec.schema).into(),
        schema: spec.schema.clone(),
    };
    Ok(SumRunner(learner, simd).into_program())
}
