//! Maps each aggregate statistic to the exact sums it needs and the function that computes its result.

use std::fmt::Debug;

use sheaf_numeric::reproducible::{CovarianceState, ExactAggregate, ProjectedState, RegressionState, SumState, VarianceState};

/// The statistic that an aggregate computes. Two-column statistics take their arguments in the order `(y, x)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AggregateStatistic {
    /// The sum.
    Sum,
    /// The arithmetic mean.
    Mean,
    /// The variance.
    Variance {
        /// Whether the divisor is `n - 1` instead of `n`.
        sample: bool,
    },
    /// The standard deviation.
    StdDev {
        /// Whether the divisor is `n - 1` instead of `n`.
        sample: bool,
    },
    /// The covariance.
    Covariance {
        /// Whether the divisor is `n - 1` instead of `n`.
        sample: bool,
    },
    /// Pearson's correlation coefficient.
    Correlation,
    /// The slope of the least-squares regression of `y` on `x` (`regr_slope`).
    Slope,
    /// The intercept of that regression (`regr_intercept`).
    Intercept,
    /// The coefficient of determination (`regr_r2`).
    RSquared,
    /// The mean of `x` (`regr_avgx`).
    MeanX,
    /// The mean of `y` (`regr_avgy`).
    MeanY,
    /// The sum of squared deviations of `x` (`regr_sxx`).
    SquaresX,
    /// The sum of squared deviations of `y` (`regr_syy`).
    SquaresY,
    /// The sum of products of the deviations of `x` and `y` (`regr_sxy`).
    Products,
}

/// Computes the final result from the accumulated sums. `None` is SQL `NULL`.
pub type FinalizeFn<S> = fn(&S) -> Option<f64>;

/// Exact sums that satisfy the trait bounds of a DataFusion accumulator.
pub trait AccumulatorSums<const C: usize>: ExactAggregate<C> + Debug + Send + Sync + 'static {}

impl<const C: usize, S: ExactAggregate<C> + Debug + Send + Sync + 'static> AccumulatorSums<C> for S {}

/// Creates an accumulator that is generic over the type of sums that a statistic needs.
pub trait AccumulatorFactory {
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
