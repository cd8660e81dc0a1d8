//! One-vs-rest reduction: trains one binary classifier per class, all in the same passes over the rows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, ProgressMetric};
use sheaf_learn_core::kernels::feature_rows::add_scaled;
use sheaf_learn_core::program::elementwise::ElementwisePartial;
use sheaf_learn_core::program::integer_sums::with_integer_sums_if_wide;
use sheaf_learn_core::program::reduce_scatter::ErasedReduceScatter;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::{ClassWeight, class_index, class_weight_factors};
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_model_spec::parameter::ParameterSpec;
use sheaf_model_spec::parameter_reader::ParameterReader;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::SimdLevel;

use super::logistic_regression::{CLASS_WEIGHT, parse_class_weight};
use crate::model::one_vs_rest::OneVsRestModel;
use crate::model::{FitResult, Model};

/// The maximum number of coefficients of all classes together.
const MAX_COEFFICIENTS: usize = 1 << 24;
/// The size of the partials above which the remaining classes wait for a later step.
const MAX_STEP_BYTES: usize = 64 << 20;

type CreateBinary<A> = fn(&BTreeMap<String, Value>, &ProgramSpec, SimdLevel) -> Result<A, LearnError>;

/// Returns the multiclass program for a binary learner, which must keep no state per shard.
pub(super) fn train_one_vs_rest<A: ElementwisePartial>(
    create: CreateBinary<A>,
    mut params: BTreeMap<String, Value>,
    spec: &ProgramSpec,
    simd: SimdLevel,
) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let positive_weights = take_class_weights(&mut params, &spec.schema.classes)?;
    let count = spec.schema.classes.len() * spec.schema.width();
    if count > MAX_COEFFICIENTS {
        return Err(LearnError::Data(format!(
            "all classes together need {count} coefficients, more than {MAX_COEFFICIENTS}: use fewer features"
        )));
    }
    params.insert("task".into(), PredictionTask::Binary.name().into());
    let binary = ProgramSpec { schema: EncodedSchema { classes: Vec::new(), ..spec.schema.clone() }, ..spec.clone() };
    let learner = OneVsRest { binary: create(&params, &binary, simd)?, schema: spec.schema.clone(), positive_weights };
    Ok(with_integer_sums_if_wide(learner, &spec.schema, simd))
}

/// Takes a `class_weight` map out of `params`, and returns the weight of each class. Without a map, the result is empty.
fn take_class_weights(params: &mut BTreeMap<String, Value>, classes: &[String]) -> Result<Vec<f64>, LearnError> {
    const PARAMS: &[ParameterSpec] = &[CLASS_WEIGHT];
    let Some(map) = params.get_mut(CLASS_WEIGHT.name).filter(|value| value.is_object()) else { return Ok(Vec::new()) };
    // The key stays, so that a classifier without this parameter still rejects it.
    let values = BTreeMap::from([(CLASS_WEIGHT.name.to_owned(), std::mem::replace(map, "none".into()))]);
    match parse_class_weight(&ParameterReader::new(&values, PARAMS)?, classes)? {
        ClassWeight::Explicit(factors) => Ok(factors),
        ClassWeight::None | ClassWeight::Balanced => Ok(Vec::new()),
    }
}

struct OneVsRest<A> {
    binary: A,
    schema: EncodedSchema,
    /// The weight multiplier of each class in its own classifier. As in LIBLINEAR, the other rows keep their weights.
    positive_weights: Vec<f64>,
}

#[derive(Clone, Serialize, Deserialize)]
struct ClassPartials<P> {
    /// The number of rows of each class that have a weight, followed by the number of invalid targets.
    counts: Vec<f64>,
    partials: Vec<P>,
}

impl<P: MergeablePartial> MergeablePartial for ClassPartials<P> {
    fn merge(&mut self, right: Self) {
        add_scaled(&mut self.counts, 1.0, &right.counts);
        self.partials.iter_mut().zip(right.partials).for_each(|(left, right)| left.merge(right));
    }
}

impl<A: ElementwisePartial> OneVsRest<A> {
    /// Returns the positions of the classes that take part in the next step.
    fn find_active(&self, state: &[(usize, A::State, bool)]) -> Vec<usize> {
        let mut bytes = 0;
        let has_room = |index: &usize| {
            let before = bytes;
            bytes += self.binary.estimate_vector_bytes(&state[*index].1);
            before < MAX_STEP_BYTES
        };
        (0..state.len()).filter(|index| !state[*index].2).take_while(has_room).collect()
    }
}

impl<A: ElementwisePartial> DistributedAlgorithm for OneVsRest<A> {
    /// The classes that have training rows, each with its state and whether that is final. The first step finds them.
    type State = Vec<(usize, A::State, bool)>;
    type StepInput = Vec<(usize, A::StepInput)>;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = ClassPartials<A::Partial>;
    type Output = FitResult;

    fn start(&self) -> Result<Self::State, LearnError> {
        Ok(Vec::new())
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn step_input(&self, state: &Self::State) -> Self::StepInput {
        self.find_active(state).into_iter().map(|index| (state[index].0, self.binary.step_input(&state[index].1))).collect()
    }

    fn partial(&self, inputs: &Self::StepInput, _: &[()], shard: &EncodedShard, (): &()) -> Option<Self::Partial> {
        let (rows, classes) = (Some(shard.range(DataSplit::Train)).filter(|rows| !rows.is_empty())?, self.schema.classes.len());
        let mut counts = vec![0.0; if inputs.is_empty() { classes + 1 } else { 0 }];
        for row in rows
            .take_while(|_| inputs.is_empty())
            .filter(|row| shard.weight.as_ref().is_none_or(|weights| weights.get(*row) != Some(&0.0)))
        {
            counts[shard.target.as_ref().and_then(|target| class_index(*target.get(row)?, classes)).unwrap_or(classes)] += 1.0;
        }
        let compute = |(class, input): &(usize, A::StepInput)| {
            let target = shard.target.as_ref().map(|target| target.iter().map(|y| f64::from(*y == *class as f64)).collect());
            let mut binary_shard = EncodedShard { target, ..shard.clone() };
            if let (Some(factor), Some(target)) = (self.positive_weights.get(*class), &shard.target) {
                let weigh = |(row, y): (usize, &f64)| {
                    let weight = shard.weight.as_ref().and_then(|weights| weights.get(row)).copied().unwrap_or(1.0);
                    if *y == *class as f64 { weight * factor } else { weight }
                };
                binary_shard.weight = Some(target.iter().enumerate().map(weigh).collect());
            }
            self.binary.partial(input, &[], &binary_shard, &Default::default())
        };
        Some(ClassPartials { counts, partials: inputs.iter().map(compute).collect::<Option<_>>()? })
    }

    fn estimate_total_bytes(&self, inputs: &Self::StepInput) -> usize {
        inputs.iter().map(|(_, input)| self.binary.estimate_total_bytes(input)).sum()
    }

    fn update(&self, state: &mut Self::State, total: Option<Self::Partial>) -> Result<AlgorithmProgress, LearnError> {
        let total = total.ok_or_else(|| LearnError::Data("there are no training rows".into()))?;
        if let Some((invalid, counts)) = total.counts.split_last() {
            class_weight_factors(
                &self.schema,
                total.counts.iter().sum::<f64>() as u64,
                (counts, *invalid as u64),
                &ClassWeight::None,
            )?;
            for class in (0..counts.len()).filter(|class| counts[*class] > 0.0) {
                state.push((class, self.binary.start()?, false));
            }
            if state.is_empty() {
                return Err(LearnError::Data("the weights of all training rows are 0".into()));
            }
        }
        for (index, partial) in self.find_active(state).into_iter().zip(total.partials) {
            state[index].2 = self.binary.update(&mut state[index].1, Some(partial))? == AlgorithmProgress::Done;
        }
        Ok(if state.iter().all(|(.., is_done)| *is_done) { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
    }

    fn report(&self, state: &Self::State) -> Vec<ProgressMetric> {
        let losses = state.iter().map(|(_, state, _)| Some(self.binary.report(state).first()?.value));
        let mean = losses.sum::<Option<f64>>().map(|sum| sum / state.len() as f64);
        mean.filter(|mean| mean.is_finite()).map(|value| ProgressMetric { name: "loss".into(), value }).into_iter().collect()
    }

    fn finish(&self, state: Self::State) -> Result<FitResult, LearnError> {
        let (mut members, mut warnings, mut iterations, mut converged) =
            (Vec::new(), BTreeMap::<String, Vec<&str>>::new(), 0, true);
        let (features, loss) = (self.schema.features.len(), self.report(&state).first().map(|metric| metric.value));
        let mut mean_contributions = vec![0.0; self.schema.classes.len() * features];
        for (class, state, _) in state {
            let fit: FitResult = serde_json::to_value(self.binary.finish(state)?)
                .and_then(|fit| FitResult::deserialize(&fit))
                .map_err(|error| LearnError::Data(format!("cannot read a binary classifier: {error}")))?;
            fit.warnings.into_iter().for_each(|warning| warnings.entry(warning).or_default().push(&self.schema.classes[class]));
            add_scaled(&mut mean_contributions[class * features..], 1.0, &fit.mean_contributions);
            (iterations, converged) = (iterations.max(fit.iterations), converged && fit.converged);
            members.push((class, fit.model));
        }
        let describe = |(warning, classes): (String, Vec<&str>)| {
            format!("for the classes {}: {warning}", super::glm::format_name_list(classes.into_iter()).unwrap_or_default())
        };
        let warnings = warnings.into_iter().map(describe).collect();
        let model = Model::OneVsRest(OneVsRestModel::new(members, &self.schema));
        Ok(FitResult { model, iterations, converged, loss, warnings, mean_contributions })
    }
}

impl<A: ElementwisePartial> ElementwisePartial for OneVsRest<A> {
    fn estimate_vector_bytes(&self, state: &Self::State) -> usize {
        self.find_active(state).into_iter().map(|index| self.binary.estimate_vector_bytes(&state[index].1)).sum()
    }

    fn select_vectors(partial: &mut Self::Partial) -> Vec<&mut Vec<f64>> {
        partial.partials.iter_mut().flat_map(A::select_vectors).collect()
    }
}
