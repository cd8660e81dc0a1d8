//! Learners in summation form (Chu et al. 2006): each step adds up one vector of floats over the training rows.
//!
//! A [`SumAlgorithm`] defines the sums and the update. [`SumRunner`] adds the validation of the rows, the merging along
//! the reduction tree, reduce-scatter for long vectors, and an optional *prelude*: another algorithm, such as k-means,
//! whose result is the starting point.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, ProgressMetric, WireValue};
use sheaf_learn_core::kernels::{DesignColumn, DesignMatrix, DesignStatistics, RowTargets, compute_statistics};
use sheaf_learn_core::program::elementwise::ElementwisePartial;
use sheaf_learn_core::program::integer_sums::with_integer_sums_if_wide;
use sheaf_learn_core::program::reduce_scatter::ErasedReduceScatter;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm};
use sheaf_learn_core::scaling::{ClassWeight, FeatureScaling, ScalingOptions, check_training_data};
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_learn_statistics::SinglePassAlgorithm;
use sheaf_learn_statistics::value_grid::GridPass;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::SimdLevel;

use crate::model::FitResult;

/// The training rows of a shard.
pub(crate) struct TrainingRows<'a> {
    pub design: DesignMatrix<'a>,
    /// The targets, weights and offsets. The targets of an unsupervised learner are 0.
    pub roles: RowTargets<'a>,
}

impl TrainingRows<'_> {
    /// Returns the weight of a row.
    #[inline(always)]
    pub fn weight(&self, row: usize) -> f64 {
        self.roles.weight.map_or(1.0, |weights| weights[row])
    }

    /// Returns a view of the first rows.
    pub fn head(&self, rows: usize) -> Self {
        let mut design = DesignMatrix { rows, ..self.design.clone() };
        for (_, column) in &mut design.columns {
            match column {
                DesignColumn::F32(values) => *values = &values[..rows],
                DesignColumn::F64(values) => *values = &values[..rows],
                DesignColumn::Code { codes, .. } => *codes = &codes[..rows],
                DesignColumn::Sparse { offsets, .. } | DesignColumn::Packed { offsets, .. } => *offsets = &offsets[..=rows],
            }
        }
        let [weight, offset] = [self.roles.weight, self.roles.offset].map(|values| values.map(|values| &values[..rows]));
        Self { design, roles: RowTargets { target: &self.roles.target[..rows], weight, offset, ..self.roles } }
    }
}

/// A learner whose steps are sums over rows.
pub(crate) trait SumAlgorithm: Send + Sync + 'static {
    type State: WireValue;
    type Input: WireValue;
    /// The values that a worker keeps for the rows of a shard, such as their bins.
    type Cache: Default + Send + 'static;
    type Prelude: DistributedAlgorithm<State: Clone, Partial: Clone>;

    fn schema(&self) -> &EncodedSchema;

    fn task(&self) -> PredictionTask;

    /// Returns the algorithm that runs after the rows are validated.
    fn prelude(&self) -> Option<&Self::Prelude> {
        None
    }

    /// Returns the first state, from validated statistics and the result of the prelude.
    fn start(
        &self,
        statistics: &DesignStatistics,
        prelude: Option<<Self::Prelude as DistributedAlgorithm>::Output>,
    ) -> Result<Self::State, LearnError>;

    fn input(&self, state: &Self::State) -> Self::Input;

    /// Returns the approximate number of sums in the next step.
    fn count_sums(&self, state: &Self::State) -> usize;

    /// Brings the cache up to date, from any earlier or later step. Returns its size in bytes.
    fn refresh_cache(&self, _input: &Self::Input, _rows: &TrainingRows<'_>, _cache: &mut Self::Cache) -> usize {
        0
    }

    /// Returns the sums of a shard. Their number must depend only on the input.
    fn sum(&self, input: &Self::Input, rows: &TrainingRows<'_>, cache: &Self::Cache) -> Vec<f64>;

    /// Updates the state. A sum that is not finite is positive infinity.
    fn update(&self, state: &mut Self::State, sums: Vec<f64>) -> Result<AlgorithmProgress, LearnError>;

    /// Returns the mean loss for the progress report.
    fn loss(&self, _state: &Self::State) -> Option<f64> {
        None
    }

    fn finish(&self, state: Self::State) -> Result<FitResult, LearnError>;
}

/// The prelude type of a learner that has none.
pub(crate) type NoPrelude = SinglePassAlgorithm<GridPass>;

/// Adapts a [`SumAlgorithm`] to the [`DistributedAlgorithm`] interface.
pub(crate) struct SumRunner<A>(pub A, pub SimdLevel);

/// The coordinator's state. The fields are set in this order.
#[derive(Serialize, Deserialize)]
pub(crate) struct SumState<P, S> {
    statistics: Option<DesignStatistics>,
    /// It is kept to the end, because it holds the broadcast variables.
    prelude: Option<P>,
    main: Option<S>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum SumStep<P, I> {
    Statistics,
    Prelude(P),
    /// The input and the approximate number of sums.
    Sums(I, usize),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum SumPartial<P> {
    Statistics(DesignStatistics),
    Prelude(P),
    Sums(Vec<f64>),
    Failed(String),
}

/// The bits of a NaN differ between CPUs, so partials must contain none.
fn replace_non_finite(sum: f64) -> f64 {
    if sum.is_finite() { sum } else { f64::INFINITY }
}

impl<P: MergeablePartial> MergeablePartial for SumPartial<P> {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (Self::Statistics(left), Self::Statistics(right)) => left.merge(right),
            (Self::Prelude(left), Self::Prelude(right)) => left.merge(right),
            (Self::Sums(left), Self::Sums(right)) if left.len() == right.len() => {
                left.iter_mut().zip(right).for_each(|(sum, other)| *sum = replace_non_finite(*sum + other));
            }
            (Self::Failed(_), _) => {}
            (left, right @ Self::Failed(_)) => *left = right,
            (left, _) => *left = Self::Failed("cannot merge partial results from different steps".into()),
        }
    }
}

/// Returns an error if one of the values has overflowed.
pub(crate) fn check_finite<'a>(values: impl IntoIterator<Item = &'a f64>) -> Result<(), LearnError> {
    match values.into_iter().all(|value| value.is_finite()) {
        true => Ok(()),
        false => Err(LearnError::Data("a sum overflows: scale the features, the target or the weights".into())),
    }
}

/// Returns the means of the stored features, and their inverse standard deviations as the factors.
pub(crate) fn compute_moments(schema: &EncodedSchema, statistics: &DesignStatistics) -> Result<FeatureScaling, LearnError> {
    let options =
        ScalingOptions { fit_intercept: true, standardization: Some(true), class_weight: &ClassWeight::None, l2: Some(0.0) };
    FeatureScaling::new(schema, statistics, options)
}

impl<A: SumAlgorithm> SumRunner<A> {
    /// Returns the learner as a program.
    pub fn into_program(self) -> Box<dyn DistributedProgram> {
        Box::new(ErasedAlgorithm(self))
    }

    /// Returns a learner of coefficients as a program, which uses integer sums if the model is wide.
    pub fn into_linear_program(self) -> Box<dyn DistributedProgram>
    where
        A: SumAlgorithm<Prelude = NoPrelude>,
    {
        let (schema, simd) = (self.0.schema().clone(), self.1);
        with_integer_sums_if_wide(self, &schema, simd)
    }

    fn with_rows<T>(&self, shard: &EncodedShard, action: impl FnOnce(&TrainingRows<'_>) -> T) -> Result<T, LearnError> {
        let range = shard.range(DataSplit::Train);
        let design = DesignMatrix::new(self.0.schema(), shard, range.clone())?;
        let roles = [&shard.target, &shard.weight, &shard.offset];
        if roles.into_iter().flatten().any(|values| values.len() != shard.rows) {
            return Err(LearnError::Data(format!("the columns of shard {} differ in length", shard.index)));
        }
        let [target, weight, offset] = roles.map(|values| values.as_ref().map(|values| &values[range.clone()]));
        let zeros = (!self.0.task().info().is_supervised).then(|| vec![0.0; range.len()]);
        let target = zeros.as_deref().or(target);
        let target = target.ok_or_else(|| LearnError::Data("there is no target: name the column in `columns.target`".into()))?;
        Ok(action(&TrainingRows { design, roles: RowTargets { target, weight, offset, class_weight: None } }))
    }
}

impl<A: SumAlgorithm<Prelude = P>, P: DistributedAlgorithm<State: Clone, Partial: Clone>> DistributedAlgorithm for SumRunner<A> {
    type State = SumState<P::State, A::State>;
    type StepInput = SumStep<P::StepInput, A::Input>;
    type BroadcastVariable = P::BroadcastVariable;
    /// The state of the prelude, the cache, and the size of the cache.
    type ShardState = (P::ShardState, A::Cache, usize);
    type Partial = SumPartial<P::Partial>;
    type Output = FitResult;

    fn start(&self) -> Result<Self::State, LearnError> {
        Ok(SumState { statistics: None, prelude: None, main: None })
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn step_input(&self, state: &Self::State) -> Self::StepInput {
        match (&state.main, self.0.prelude().zip(state.prelude.as_ref())) {
            (Some(main), _) => SumStep::Sums(self.0.input(main), self.0.count_sums(main)),
            (None, Some((prelude, state))) => SumStep::Prelude(prelude.step_input(state)),
            (None, None) => SumStep::Statistics,
        }
    }

    fn broadcast_variable(&self, state: &Self::State, index: usize) -> Option<P::BroadcastVariable> {
        self.0.prelude()?.broadcast_variable(state.prelude.as_ref()?, index)
    }

    fn advance_shard_state(
        &self,
        step: &Self::StepInput,
        broadcasts: &[P::BroadcastVariable],
        shard: &EncodedShard,
        (prelude_state, cache, bytes): &mut Self::ShardState,
    ) {
        match (step, self.0.prelude()) {
            (SumStep::Prelude(input), Some(prelude)) => prelude.advance_shard_state(input, broadcasts, shard, prelude_state),
            (SumStep::Sums(input, _), _) => {
                *prelude_state = Default::default();
                // An invalid shard is reported by `partial`.
                *bytes = self.with_rows(shard, |rows| self.0.refresh_cache(input, rows, cache)).unwrap_or(0);
            }
            _ => {}
        }
    }

    fn shard_state_bytes(&self, (prelude_state, _, bytes): &Self::ShardState) -> usize {
        bytes + self.0.prelude().map_or(0, |prelude| prelude.shard_state_bytes(prelude_state))
    }

    fn partial(
        &self,
        step: &Self::StepInput,
        broadcasts: &[P::BroadcastVariable],
        shard: &EncodedShard,
        (prelude_state, cache, _): &Self::ShardState,
    ) -> Option<Self::Partial> {
        if shard.range(DataSplit::Train).is_empty() {
            return None;
        }
        let is_binary = self.0.task() == PredictionTask::Binary;
        let partial = match step {
            SumStep::Statistics => self.with_rows(shard, |rows| {
                SumPartial::Statistics(compute_statistics(
                    self.1,
                    1 + usize::from(is_binary),
                    is_binary,
                    &rows.design,
                    rows.roles,
                ))
            }),
            SumStep::Prelude(input) => {
                Ok(SumPartial::Prelude(self.0.prelude()?.partial(input, broadcasts, shard, prelude_state)?))
            }
            SumStep::Sums(input, _) => self.with_rows(shard, |rows| {
                SumPartial::Sums(self.0.sum(input, rows, cache).into_iter().map(replace_non_finite).collect())
            }),
        };
        Some(partial.unwrap_or_else(|error| SumPartial::Failed(error.to_string())))
    }

    fn estimate_total_bytes(&self, step: &Self::StepInput) -> usize {
        size_of::<f64>() * if let SumStep::Sums(_, count) = step { *count } else { 4 * self.0.schema().width() }
    }

    fn update(&self, state: &mut Self::State, total: Option<Self::Partial>) -> Result<AlgorithmProgress, LearnError> {
        let total = total.ok_or_else(|| LearnError::Data("there are no training rows".into()))?;
        match (total, self.0.prelude().zip(state.prelude.as_mut()).zip(state.statistics.as_ref()), &mut state.main) {
            (SumPartial::Failed(message), ..) => return Err(LearnError::Data(message)),
            (SumPartial::Statistics(statistics), None, None) => {
                check_training_data(self.0.schema(), &statistics)?;
                let weight: f64 = statistics.classes.iter().map(|class| class.weight).sum();
                check_finite(&[weight, 1.0 / weight])?;
                match self.0.prelude() {
                    Some(prelude) => (state.statistics, state.prelude) = (Some(statistics), Some(prelude.start()?)),
                    None => state.main = Some(self.0.start(&statistics, None)?),
                }
            }
            (SumPartial::Prelude(total), Some(((prelude, prelude_state), statistics)), None) => {
                if prelude.update(prelude_state, Some(total))? == AlgorithmProgress::Done {
                    state.main = Some(self.0.start(statistics, Some(prelude.finish(prelude_state.clone())?))?);
                }
            }
            (SumPartial::Sums(sums), _, Some(main)) => return self.0.update(main, sums),
            _ => return Err(LearnError::Data("partial result does not match the current step".into())),
        }
        Ok(AlgorithmProgress::Continue)
    }

    fn report(&self, state: &Self::State) -> Vec<ProgressMetric> {
        let loss = state.main.as_ref().and_then(|main| self.0.loss(main)).filter(|loss| loss.is_finite());
        loss.map(|value| ProgressMetric { name: "loss".into(), value }).into_iter().collect()
    }

    fn finish(&self, state: Self::State) -> Result<FitResult, LearnError> {
        let main = state.main.ok_or_else(|| LearnError::Data("training has not started".into()))?;
        let result = FitResult { loss: self.0.loss(&main), ..self.0.finish(main)? };
        check_finite(result.loss.iter().chain(&result.mean_contributions))?;
        Ok(result)
    }
}

impl<A: SumAlgorithm> ElementwisePartial for SumRunner<A> {
    fn estimate_vector_bytes(&self, state: &Self::State) -> usize {
        let statistics_sums = if state.prelude.is_none() { 2 * self.0.schema().width() } else { 0 };
        size_of::<f64>() * state.main.as_ref().map_or(statistics_sums, |main| self.0.count_sums(main))
    }

    fn select_vectors(partial: &mut Self::Partial) -> Vec<&mut Vec<f64>> {
        match partial {
            SumPartial::Statistics(statistics) => statistics.select_sparse_sums(),
            SumPartial::Sums(sums) => vec![sums],
            SumPartial::Prelude(_) | SumPartial::Failed(_) => Vec::new(),
        }
    }
}
