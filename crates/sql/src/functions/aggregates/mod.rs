//! Reproducible aggregate functions (`sum`, `avg`, `var`, `corr`, `regr_*` and others).
//!
//! They keep DataFusion's names and signatures but accumulate floats with the exact sums of
//! [`sheaf_learn::reproducible`]. The result is the same for any row order, partitioning or merge order, and a window
//! frame gives the same result as aggregating its rows directly.
//!
//! Integer sums use DataFusion's decimal accumulator to detect overflow ([`integers`]). Decimals, durations, intervals
//! and `regr_count` use DataFusion's implementations, which are exact in any order.
//!
//! The partial state of a float aggregate is one `LargeBinary` column in a canonical, machine-independent encoding.

mod accumulator;
mod distinct;
mod groups;
mod integers;
mod rows;
mod sliding_distinct;
mod statistic;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{DataFusionError, Result, ScalarValue, not_impl_err};
use datafusion::functions_aggregate::{average, correlation, covariance, regr, stddev, sum, variance};
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::function::{AccumulatorArgs, AggregateFunctionSimplification, StateFieldsArgs};
use datafusion::logical_expr::utils::{AggregateOrderSensitivity, format_state_name};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Documentation, Expr, GroupsAccumulator, Operator, ReversedUDAF, Signature,
    StatisticsArgs,
};
use sheaf_learn::reproducible::StateError;

use accumulator::NewAccumulator;
use distinct::NewDistinct;
use groups::NewGroups;
use integers::integers;
use sliding_distinct::SlidingDistinct;
use statistic::Statistic;

/// Returns the reproducible aggregates, each with the name and aliases of the built-in that it overrides.
pub(crate) fn aggregates() -> Vec<Arc<AggregateUDF>> {
    let functions = [
        (sum::sum_udaf(), Statistic::Sum),
        (average::avg_udaf(), Statistic::Mean),
        (variance::var_samp_udaf(), Statistic::Variance { sample: true }),
        (variance::var_pop_udaf(), Statistic::Variance { sample: false }),
        (stddev::stddev_udaf(), Statistic::Deviation { sample: true }),
        (stddev::stddev_pop_udaf(), Statistic::Deviation { sample: false }),
        (covariance::covar_samp_udaf(), Statistic::Covariance { sample: true }),
        (covariance::covar_pop_udaf(), Statistic::Covariance { sample: false }),
        (correlation::corr_udaf(), Statistic::Correlation),
        (regr::regr_slope_udaf(), Statistic::Slope),
        (regr::regr_intercept_udaf(), Statistic::Intercept),
        (regr::regr_r2_udaf(), Statistic::Determination),
        (regr::regr_avgx_udaf(), Statistic::MeanX),
        (regr::regr_avgy_udaf(), Statistic::MeanY),
        (regr::regr_sxx_udaf(), Statistic::SquaresX),
        (regr::regr_syy_udaf(), Statistic::SquaresY),
        (regr::regr_sxy_udaf(), Statistic::Products),
    ];
    functions.into_iter().map(|(own, statistic)| Arc::new(AggregateUDF::from(Reproducible { own, statistic }))).collect()
}

/// Wraps a DataFusion aggregate and replaces its floating-point arithmetic with exact sums.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Reproducible {
    /// The DataFusion function, to which everything except floating-point arithmetic is delegated.
    own: Arc<AggregateUDF>,
    statistic: Statistic,
}

/// Returns whether all arguments are floats. DataFusion's signatures coerce every float type to `Float64`.
fn floats(arguments: &[FieldRef]) -> bool {
    arguments.iter().all(|a| *a.data_type() == DataType::Float64)
}

impl Reproducible {
    /// Returns whether this is a `sum` of integers.
    fn counts(&self, arguments: &[FieldRef]) -> bool {
        self.statistic == Statistic::Sum && integers(arguments)
    }
}

/// Converts an error from decoding a partial state into a DataFusion error.
fn damaged(error: StateError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

impl AggregateUDFImpl for Reproducible {
    fn name(&self) -> &str {
        self.own.name()
    }

    fn aliases(&self) -> &[String] {
        self.own.aliases()
    }

    fn signature(&self) -> &Signature {
        self.own.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.own.return_type(arguments)
    }

    fn is_nullable(&self) -> bool {
        self.own.is_nullable()
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if self.counts(args.expr_fields) {
            return integers::accumulator(args, |args| self.own.accumulator(args));
        }
        if !floats(args.expr_fields) {
            return self.own.accumulator(args);
        }
        if !args.is_distinct {
            return Ok(self.statistic.dispatch(NewAccumulator));
        }
        match self.statistic.dispatch(NewDistinct) {
            Some(accumulator) => Ok(accumulator),
            None => not_impl_err!("{}(DISTINCT y, x) is not supported; select the distinct rows in a subquery", self.name()),
        }
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.is_distinct && !floats(args.expr_fields) {
            let inner = self.create_sliding_accumulator(AccumulatorArgs { is_distinct: false, ..args })?;
            return Ok(Box::new(SlidingDistinct::new(inner)));
        }
        if self.counts(args.expr_fields) {
            return integers::accumulator(args, |args| self.own.create_sliding_accumulator(args));
        }
        if floats(args.expr_fields) { self.accumulator(args) } else { self.own.create_sliding_accumulator(args) }
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        if self.counts(args.input_fields) {
            return integers::state_fields(&self.own, args);
        }
        if !floats(args.input_fields) {
            return self.own.state_fields(args);
        }
        let field = if args.is_distinct {
            let item = Field::new_list_field(DataType::Float64, true);
            Field::new_list(format_state_name(args.name, "distinct"), item, false)
        } else {
            Field::new(format_state_name(args.name, "exact"), DataType::LargeBinary, false)
        };
        Ok(vec![Arc::new(field)])
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        if floats(args.expr_fields) { !args.is_distinct } else { self.own.groups_accumulator_supported(args) }
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        if self.counts(args.expr_fields) {
            return integers::groups(&self.own, args);
        }
        if floats(args.expr_fields) { Ok(self.statistic.dispatch(NewGroups)) } else { self.own.create_groups_accumulator(args) }
    }

    /// None of these functions depends on row order, for any input type.
    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }

    fn simplify(&self) -> Option<AggregateFunctionSimplification> {
        self.own.simplify()
    }

    /// Allows the rewrite `sum(x + c) = sum(x) + c * count(x)` for integers and decimals only. With floats it changes
    /// the rounding.
    fn simplify_expr_op_literal(
        &self,
        function: &AggregateFunction,
        argument: &Expr,
        operator: Operator,
        literal: &Expr,
        argument_is_left: bool,
    ) -> Result<Option<Expr>> {
        match literal {
            Expr::Literal(value, _) if !value.data_type().is_floating() => {
                self.own.simplify_expr_op_literal(function, argument, operator, literal, argument_is_left)
            }
            _ => Ok(None),
        }
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.own.coerce_types(arguments)
    }

    /// Ignores file statistics for floats, because it is unknown how the file's writer computed them.
    fn value_from_stats(&self, args: &StatisticsArgs) -> Option<ScalarValue> {
        if args.return_type.is_floating() { None } else { self.own.value_from_stats(args) }
    }

    fn default_value(&self, data_type: &DataType) -> Result<ScalarValue> {
        self.own.default_value(data_type)
    }

    fn supports_null_handling_clause(&self) -> bool {
        self.own.supports_null_handling_clause()
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.own.documentation()
    }
}
