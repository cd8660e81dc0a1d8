//! Rolling aggregates: counts, exact sums and the statistics based on them, DISTINCT, and an adapter for any accumulator.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Decimal128Builder, Float64Builder, Int64Builder};
use arrow::buffer::{NullBuffer, ScalarBuffer};
use arrow::datatypes::{DataType, Decimal128Type, Float64Type, Int64Type};
use bytes::Buf;
use datafusion::common::{Result, ScalarValue, internal_datafusion_err};
use datafusion::logical_expr::Accumulator;
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use sheaf_data_formats::columns::batches::canonical_values;
use sheaf_errors::ErrorCode;
use sheaf_sql_functions::aggregates::exact::statistic::{AccumulatorFactory, AccumulatorSums, AggregateStatistic, FinalizeFn};
use sheaf_sql_spill::measure::measure_rows;

use super::calls::{AggregateMethod, WindowAggregate};
use super::incremental::{FrameSide, IncrementalEvaluator, RollingAggregate};
use super::multiset::SpillingMultiset;
use super::order_statistics::{EncodedPage, RollingOrderStatistic};
use super::resources::{UNRESERVED_BYTES, WindowResources};

/// The most that an accumulator is assumed to need per row, besides the row's values.
const ROW_OVERHEAD_BYTES: usize = 128;

/// Creates the evaluator of an aggregate whose arguments are in the column group `group`.
pub(super) fn create_evaluator(
    call: &WindowAggregate,
    group: usize,
    resources: &WindowResources,
) -> Result<IncrementalEvaluator> {
    let name = call.expr.fun().name();
    let has_distinct_filter = call.expr.is_distinct()
        && match call.method {
            AggregateMethod::OrderStatistic => false,
            AggregateMethod::Accumulator => matches!(name, "sum" | "avg" | "bit_xor"),
            _ => true,
        };
    let mut aggregate: Box<dyn RollingAggregate> = match call.method {
        AggregateMethod::Count => Box::<RollingCount>::default(),
        AggregateMethod::IntegerSum => Box::new(RollingIntegerSum {
            pages: Default::default(),
            count: 0,
            sum: 0,
            results: Decimal128Builder::new(),
            result_type: call.expr.field().data_type().clone(),
        }),
        AggregateMethod::Exact(statistic) => statistic.dispatch(RollingStatisticFactory),
        AggregateMethod::OrderStatistic => Box::new(RollingOrderStatistic::new(call, resources)?),
        AggregateMethod::Accumulator if has_distinct_filter => {
            let builder = AggregateExprBuilder::new(Arc::new(call.expr.fun().clone()), call.expr.expressions());
            let expr = builder.schema(Arc::clone(&call.input)).alias(call.expr.name()).build()?;
            Box::new(RollingAccumulator::new(expr, call.retracts, resources))
        }
        AggregateMethod::Accumulator => Box::new(RollingAccumulator::new(call.expr.clone(), call.retracts, resources)),
    };
    if has_distinct_filter {
        let values = SpillingMultiset::new(name, resources.clone());
        aggregate = Box::new(DistinctFilter { pages: Default::default(), values, inner: aggregate });
    }
    let has_prefix_sums = match call.method {
        AggregateMethod::Count => call.expr.expressions()[0].data_type(&call.input)?.is_primitive(),
        AggregateMethod::IntegerSum => *call.expr.field().data_type() == DataType::Int64,
        method => matches!(method, AggregateMethod::Exact(AggregateStatistic::Sum | AggregateStatistic::Mean)),
    };
    let prefix_method = (has_prefix_sums && !has_distinct_filter).then_some(call.method);
    Ok(IncrementalEvaluator::new(aggregate, group, call.retracts, prefix_method))
}

fn describe_invalid_state(cause: impl std::fmt::Display) -> datafusion::error::DataFusionError {
    internal_datafusion_err!("the state of a window aggregate is invalid: {cause}")
}

fn skip_nulls(rows: Range<usize>, nulls: Option<&NullBuffer>) -> impl Iterator<Item = usize> {
    rows.filter(move |row| nulls.is_none_or(|nulls| nulls.is_valid(*row)))
}

#[derive(Default)]
struct RollingCount {
    nulls: [Option<NullBuffer>; 2],
    count: i64,
    results: Int64Builder,
}

impl RollingAggregate for RollingCount {
    fn load(&mut self, side: FrameSide, arguments: &[ArrayRef]) -> Result<()> {
        self.nulls[side as usize] = arguments[0].logical_nulls();
        Ok(())
    }

    fn update(&mut self, side: FrameSide, rows: Range<usize>) -> Result<()> {
        self.count += side.sign() * skip_nulls(rows, self.nulls[side as usize].as_ref()).count() as i64;
        Ok(())
    }

    fn clear(&mut self) -> Result<()> {
        self.count = 0;
        Ok(())
    }

    fn emit(&mut self) -> Result<usize> {
        self.results.append_value(self.count);
        Ok(0)
    }

    fn write_state(&self) -> Result<Vec<u8>> {
        Ok(self.count.to_be_bytes().into())
    }

    fn merge_state(&mut self, mut state: &[u8]) -> Result<()> {
        self.count += state.try_get_i64().map_err(describe_invalid_state)?;
        Ok(())
    }

    fn finish(&mut self) -> Result<ArrayRef> {
        Ok(Arc::new(self.results.finish()))
    }
}

/// The sum of integers or decimals, in 128 bits.
struct RollingIntegerSum {
    pages: [(Vec<i128>, Option<NullBuffer>); 2],
    count: i64,
    sum: i128,
    results: Decimal128Builder,
    result_type: DataType,
}

impl RollingAggregate for RollingIntegerSum {
    fn load(&mut self, side: FrameSide, arguments: &[ArrayRef]) -> Result<()> {
        let values = match arguments[0].as_primitive_opt::<Int64Type>() {
            Some(integers) => integers.values().iter().map(|value| i128::from(*value)).collect(),
            None => arguments[0].as_primitive::<Decimal128Type>().values().to_vec(),
        };
        self.pages[side as usize] = (values, arguments[0].logical_nulls());
        Ok(())
    }

    fn update(&mut self, side: FrameSide, rows: Range<usize>) -> Result<()> {
        let (values, nulls) = &self.pages[side as usize];
        for row in skip_nulls(rows, nulls.as_ref()) {
            self.count += side.sign();
            self.sum = self.sum.wrapping_add(values[row].wrapping_mul(i128::from(side.sign())));
        }
        Ok(())
    }

    fn clear(&mut self) -> Result<()> {
        self.count = 0;
        self.sum = 0;
        Ok(())
    }

    fn emit(&mut self) -> Result<usize> {
        self.results.append_option((self.count > 0).then_some(self.sum));
        Ok(0)
    }

    fn write_state(&self) -> Result<Vec<u8>> {
        Ok([&self.count.to_be_bytes()[..], &self.sum.to_be_bytes()].concat())
    }

    fn merge_state(&mut self, mut state: &[u8]) -> Result<()> {
        self.count += state.try_get_i64().map_err(describe_invalid_state)?;
        self.sum = self.sum.wrapping_add(state.try_get_i128().map_err(describe_invalid_state)?);
        Ok(())
    }

    fn finish(&mut self) -> Result<ArrayRef> {
        let sums = self.results.finish();
        if self.result_type != DataType::Int64 {
            return Ok(Arc::new(sums.with_data_type(self.result_type.clone())));
        }
        match sums.try_unary::<_, Int64Type, _>(i64::try_from) {
            Ok(sums) => Ok(Arc::new(sums)),
            Err(_) => Err(ErrorCode::ArithmeticError
                .to_error("overflow: the sum is out of range for type Int64; use sum(CAST(… AS DECIMAL(38, 0)))")),
        }
    }
}

struct RollingStatisticFactory;

impl AccumulatorFactory for RollingStatisticFactory {
    type Output = Box<dyn RollingAggregate>;

    fn unary<S: AccumulatorSums<1>>(self, evaluate: FinalizeFn<S>) -> Self::Output {
        Box::new(RollingStatistic::<S, 1> {
            pages: Default::default(),
            sums: S::default(),
            evaluate,
            results: Float64Builder::new(),
        })
    }

    fn binary<S: AccumulatorSums<2>>(self, evaluate: FinalizeFn<S>) -> Self::Output {
        Box::new(RollingStatistic::<S, 2> {
            pages: Default::default(),
            sums: S::default(),
            evaluate,
            results: Float64Builder::new(),
        })
    }
}

/// A statistic of exact sums over `C` float columns.
struct RollingStatistic<S, const C: usize> {
    pages: [(Vec<ScalarBuffer<f64>>, Option<NullBuffer>); 2],
    sums: S,
    evaluate: FinalizeFn<S>,
    results: Float64Builder,
}

impl<S: AccumulatorSums<C>, const C: usize> RollingAggregate for RollingStatistic<S, C> {
    fn load(&mut self, side: FrameSide, arguments: &[ArrayRef]) -> Result<()> {
        let columns = arguments.iter().map(|column| column.as_primitive::<Float64Type>().values().clone()).collect();
        self.pages[side as usize] = (columns, NullBuffer::union(arguments[0].nulls(), arguments[C - 1].nulls()));
        Ok(())
    }

    fn update(&mut self, side: FrameSide, rows: Range<usize>) -> Result<()> {
        let (columns, nulls) = &self.pages[side as usize];
        for row in skip_nulls(rows, nulls.as_ref()) {
            let values: [f64; C] = std::array::from_fn(|column| columns[column][row]);
            match side {
                FrameSide::Entering => self.sums.add(values),
                FrameSide::Leaving => self.sums.retract(values),
            };
        }
        Ok(())
    }

    fn clear(&mut self) -> Result<()> {
        self.sums = S::default();
        Ok(())
    }

    fn emit(&mut self) -> Result<usize> {
        self.results.append_option((self.evaluate)(&self.sums));
        Ok(0)
    }

    fn write_state(&self) -> Result<Vec<u8>> {
        let mut state = Vec::new();
        self.sums.write(&mut state);
        Ok(state)
    }

    fn merge_state(&mut self, state: &[u8]) -> Result<()> {
        self.sums.merge_bytes(state).map(drop).map_err(describe_invalid_state)
    }

    fn finish(&mut self) -> Result<ArrayRef> {
        Ok(Arc::new(self.results.finish()))
    }
}

/// Passes a value to an aggregate when its first row enters the frame, and when its last row leaves.
struct DistinctFilter {
    pages: [EncodedPage; 2],
    values: SpillingMultiset,
    inner: Box<dyn RollingAggregate>,
}

impl RollingAggregate for DistinctFilter {
    fn load(&mut self, side: FrameSide, arguments: &[ArrayRef]) -> Result<()> {
        let values = canonical_values(&arguments[0]);
        self.pages[side as usize] = EncodedPage::from_column(&values)?;
        self.inner.load(side, &[values])
    }

    fn update(&mut self, side: FrameSide, rows: Range<usize>) -> Result<()> {
        let mut items = self.pages[side as usize].items(rows).peekable();
        while let Some((row, item, _)) = items.next() {
            // Neighboring rows often have the same value, as the lines of an order do.
            let repeats = std::iter::from_fn(|| items.next_if(|next| next.1 == item)).count() as i64;
            if self.values.toggles(item, (1 + repeats) * side.sign())? {
                self.inner.update(side, row..row + 1)?;
            }
        }
        Ok(())
    }

    fn clear(&mut self) -> Result<()> {
        self.values.clear()?;
        self.inner.clear()
    }

    fn emit(&mut self) -> Result<usize> {
        self.inner.emit()
    }

    fn finish(&mut self) -> Result<ArrayRef> {
        self.inner.finish()
    }
}

/// Runs a function's own accumulator, whose state cannot spill.
struct RollingAccumulator {
    expr: AggregateFunctionExpr,
    retracts: bool,
    pages: [Vec<ArrayRef>; 2],
    accumulator: Option<Box<dyn Accumulator>>,
    /// The most memory that the rows of the frame can need. It is zero only for an empty frame.
    frame_bytes: usize,
    /// The value of `frame_bytes` when the accumulator was last measured.
    measured_at: usize,
    resources: WindowResources,
    /// The result for the current frame, once it is known.
    value: Option<ScalarValue>,
    results: Vec<ScalarValue>,
}

impl RollingAccumulator {
    fn new(expr: AggregateFunctionExpr, retracts: bool, resources: &WindowResources) -> Self {
        Self {
            expr,
            retracts,
            pages: Default::default(),
            accumulator: None,
            frame_bytes: 0,
            measured_at: 0,
            resources: resources.clone(),
            value: None,
            results: Vec::new(),
        }
    }
}

impl RollingAggregate for RollingAccumulator {
    fn load(&mut self, side: FrameSide, arguments: &[ArrayRef]) -> Result<()> {
        self.pages[side as usize] = arguments.to_vec();
        Ok(())
    }

    fn update(&mut self, side: FrameSide, rows: Range<usize>) -> Result<()> {
        let accumulator = match self.accumulator.take() {
            Some(accumulator) => accumulator,
            None if self.retracts => self.expr.create_sliding_accumulator()?,
            None => self.expr.create_accumulator()?,
        };
        let accumulator = self.accumulator.insert(accumulator);
        let arguments: Vec<_> = self.pages[side as usize].iter().map(|column| column.slice(rows.start, rows.len())).collect();
        let value_bytes: usize = arguments.iter().map(|column| measure_rows(column.as_ref(), 0..rows.len())).sum();
        let bytes = value_bytes + rows.len() * ROW_OVERHEAD_BYTES;
        self.value = None;
        if side == FrameSide::Leaving {
            self.frame_bytes = self.frame_bytes.saturating_sub(bytes);
            return accumulator.retract_batch(&arguments);
        }

        accumulator.update_batch(&arguments)?;
        self.frame_bytes += bytes;
        if self.frame_bytes > self.measured_at + UNRESERVED_BYTES {
            self.measured_at = self.frame_bytes;
            // Some accumulators count a whole page for each slice of it.
            let state_bytes = accumulator.size().min(self.frame_bytes);
            if !self.resources.try_hold(state_bytes) {
                self.resources.check_unspillable(to_public_name(self.expr.fun().name()), state_bytes)?;
            }
        }
        Ok(())
    }

    fn clear(&mut self) -> Result<()> {
        self.accumulator = None;
        self.value = None;
        self.frame_bytes = 0;
        self.measured_at = 0;
        self.resources.try_hold(0);
        Ok(())
    }

    fn emit(&mut self) -> Result<usize> {
        let value = match (self.value.take(), &mut self.accumulator) {
            (Some(value), _) => value,
            (None, Some(accumulator)) if self.frame_bytes > 0 => accumulator.evaluate()?,
            (None, _) => self.expr.default_value(self.expr.field().data_type())?,
        };
        let bytes = match &value {
            ScalarValue::List(list) => measure_rows(list.as_ref(), 0..1),
            other => other.size(),
        };
        self.results.push(value.clone());
        self.value = Some(value);
        Ok(bytes)
    }

    fn finish(&mut self) -> Result<ArrayRef> {
        ScalarValue::iter_to_array(std::mem::take(&mut self.results))
    }
}

/// Returns the name under which a query calls a function that the planner has replaced.
fn to_public_name(function: &str) -> &str {
    match function.trim_start_matches("spark_") {
        "ordered_list" => "collect_list",
        "ordered_listagg" => "listagg",
        name => name,
    }
}
