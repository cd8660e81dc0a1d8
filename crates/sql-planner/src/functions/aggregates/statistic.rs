//! Maps each aggregate statistic to the exact sums it needs and the function that computes its result.

use std::fmt::Debug;

use sheaf_numeric::reproducible::{CovarianceState, ExactAggregate, ProjectedState, RegressionState, SumState, VarianceState};

/// The statistic that an aggregate computes. Two-column statistics take their arguments in the order `(y, x)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum AggregateStatistic {
    Sum,
    Mean,
    /// The sample variance if `sample` is set, otherwise the population variance. `StdDev` and `Covariance` use the
    /// flag in the same way.
    Variance {
        sample: bool,
    },
    StdDev {
        sample: bool,
    },
    Covariance {
        sample: bool,
    },
    Correlation,
    /// The slope of the least-squares regression of `y` on `x` (`regr_slope`).
    Slope,
    /// The intercept of that regression (`regr_intercept`).
    Intercept,
    /// The coefficient of determination (`regr_r2`).
    RSquared,
    MeanX,
    MeanY,
    /// The sum of squared deviations of `x` (`regr_sxx`).
    SquaresX,
    /// The sum of squared deviations of `y` (`regr_syy`).
    SquaresY,
    /// The sum of products of the deviations of `x` and `y` (`regr_sxy`).
    Products,
}

/// Computes the final result from the accumulated sums. `None` is SQL `NULL`.
pub(crate) type FinalizeFn<S> = fn(&S) -> Option<f64>;

/// Exact sums that satisfy the trait bounds of a DataFusion accumulator.
pub(crate) trait AccumulatorSums<const C: usize>: ExactAggregate<C> + Debug + Send + Sync + 'static {}

impl<const C: usize, S: ExactAggregate<C> + Debug + Send + Sync + 'static> AccumulatorSums<C> for S {}

/// Creates an accumulator that is generic over the type of sums that a statistic needs.
pub(crate) trait AccumulatorFactory {
    /// The type of accumulator created.
    type Output;
    /// Creates an accumulator over one column.
    fn unary<S: AccumulatorSums<1>>(self, evaluate: FinalizeFn<S>) -> Self::Output;
    /// Creates an accumulator over two columns, `y` and `x`.
    fn binary<S: AccumulatorSums<2>>(self, evaluate: FinalizeFn<S>) -> Self::Output;
}

/// The column indices of `y` and `x` in a two-column aggregate.
const Y: usize = 0;
const X: usize = 1;

impl AggregateStatistic {
    /// Calls the factory with the type of sums and the finalizer for this statistic.
    pub fn dispatch<M: AccumulatorFactory>(self, factory: M) -> M::Output {
        match self {
            Self::Sum => factory.unary(SumState::sum),
            Self::Mean => factory.unary(SumState::mean),
            Self::Variance { sample: true } => factory.unary(|s: &VarianceState| s.variance(/* sample */ true)),
            Self::Variance { sample: false } => factory.unary(|s: &VarianceState| s.variance(/* sample */ false)),
            Self::StdDev { sample: true } => factory.unary(|s: &VarianceState| s.std_dev(/* sample */ true)),
            Self::StdDev { sample: false } => factory.unary(|s: &VarianceState| s.std_dev(/* sample */ false)),
            Self::Covariance { sample: true } => factory.binary(|s: &CovarianceState| s.covariance(/* sample */ true)),
            Self::Covariance { sample: false } => factory.binary(|s: &CovarianceState| s.covariance(/* sample */ false)),
            Self::Correlation => factory.binary(RegressionState::correlation),
            Self::Slope => factory.binary(RegressionState::slope),
            Self::Intercept => factory.binary(RegressionState::intercept),
            Self::RSquared => factory.binary(RegressionState::r_squared),
            Self::MeanX => factory.binary(|s: &ProjectedState<SumState, X>| s.0.mean()),
            Self::MeanY => factory.binary(|s: &ProjectedState<SumState, Y>| s.0.mean()),
            Self::SquaresX => factory.binary(|s: &ProjectedState<VarianceState, X>| s.0.sum_of_squared_deviations()),
            Self::SquaresY => factory.binary(|s: &ProjectedState<VarianceState, Y>| s.0.sum_of_squared_deviations()),
            Self::Products => factory.binary(CovarianceState::sum_of_cross_deviations),
        }
    }
}
