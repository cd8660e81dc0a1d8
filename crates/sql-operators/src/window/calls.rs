//! Window function calls: classifies DataFusion's window expressions by the algorithm that evaluates them.

use std::sync::Arc;

use arrow::datatypes::{DataType, SchemaRef};
use arrow::row::{RowConverter, SortField};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::Literal;
use datafusion::physical_expr::window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr, StandardWindowExpr, WindowExpr};
use datafusion::physical_plan::windows::WindowUDFExpr;
use sheaf_sql_functions::aggregates::exact::find_statistic;
use sheaf_sql_functions::aggregates::exact::statistic::AggregateStatistic;
use sheaf_sql_functions::aggregates::hypothesis_tests::HypothesisTest;
use sheaf_sql_functions::aggregates::spark::{AggregateCall, ItemSelection};
use sheaf_sql_functions::workarounds::window_ignore_nulls::FlaggedWindowFunc;

use super::column_groups::{ColumnGroup, intern};
use super::frames::{Frame, FrameEdge, RangeOrder};
use super::positional::{Ranking, ValueChoice};
use super::range_state::RangeSizes;

/// The window functions that one operator computes.
#[derive(Debug, Clone, Default)]
pub(super) struct WindowSpec {
    /// The `PARTITION BY` expressions. The rows of a partition are contiguous in the input.
    pub(super) partition_by: Vec<Arc<dyn PhysicalExpr>>,
    /// The `ORDER BY` column of the first call, if it has integer positions.
    pub(super) order: Option<RangeOrder>,
    /// The distinct column groups and frames, to which frames and calls refer by index.
    pub(super) groups: Vec<ColumnGroup>,
    pub(super) frames: Vec<Frame>,
    pub(super) calls: Vec<WindowCall>,
    /// The index of the Boolean input column that marks the rows to compute, or `None` for all rows.
    pub(super) marker_column: Option<usize>,
    /// Present if the input is one of several [ranges](super::ranges).
    pub(super) range_sizes: Option<Arc<RangeSizes>>,
}

#[derive(Debug, Clone)]
pub(super) struct WindowCall {
    /// The column group of the arguments.
    pub(super) arguments: usize,
    pub(super) frame: usize,
    pub(super) function: WindowFunction,
}

#[derive(Debug, Clone)]
pub(super) enum WindowFunction {
    /// A function of the place of the call's frame within a second frame, which starts with the partition.
    Ranking {
        ranking: Ranking,
        partition_frame: usize,
    },
    Value(ValueChoice),
    MinMax {
        is_min: bool,
    },
    Test(HypothesisTest),
    Incremental(Arc<WindowAggregate>),
}

/// An aggregate that is updated as rows enter and leave the frame.
#[derive(Debug)]
pub(super) struct WindowAggregate {
    pub(super) expr: AggregateFunctionExpr,
    pub(super) input: SchemaRef,
    pub(super) method: AggregateMethod,
    /// Whether rows leave the frame before the partition ends.
    pub(super) retracts: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AggregateMethod {
    Count,
    /// The sum of integers or decimals.
    IntegerSum,
    /// A statistic of exact float sums.
    Exact(AggregateStatistic),
    /// A quantile, mode or lowest item of the sorted values.
    OrderStatistic,
    /// The function's own accumulator.
    Accumulator,
}

impl WindowAggregate {
    /// Calls `create` with the description of this call that accumulators take.
    pub(super) fn with_args<T>(&self, create: impl FnOnce(AccumulatorArgs<'_>) -> Result<T>) -> Result<T> {
        let exprs = self.expr.expressions();
        let fields = exprs.iter().map(|expr| expr.return_field(&self.input)).collect::<Result<Vec<_>>>()?;
        create(AccumulatorArgs {
            return_field: self.expr.field(),
            schema: &self.input,
            ignore_nulls: self.expr.ignore_nulls(),
            order_bys: self.expr.order_bys(),
            is_reversed: self.expr.is_reversed(),
            name: self.expr.name(),
            is_distinct: self.expr.is_distinct(),
            exprs: &exprs,
            expr_fields: &fields,
        })
    }
}

impl WindowSpec {
    /// Returns `None` if a function is unknown or has invalid arguments. DataFusion's operator then runs or rejects it.
    pub(super) fn from_window_exprs(calls: &[Arc<dyn WindowExpr>], input: &SchemaRef) -> Option<Self> {
        let first = calls.first()?;
        let order = RangeOrder::from_sort_exprs(first.order_by(), input);
        let mut spec = Self { partition_by: first.partition_by().to_vec(), order, ..Self::default() };
        for call in calls {
            let mut arguments = call.expressions();
            let (function, frame) = match call.as_any().downcast_ref::<StandardWindowExpr>() {
                Some(call) => {
                    arguments.truncate(1);
                    spec.classify_function(call, input)?
                }
                None => {
                    let frame = Frame::from_call(call.as_ref(), input, &mut spec.groups)?;
                    (classify_aggregate(call.as_ref(), input, frame.start != FrameEdge::Unbounded)?, frame)
                }
            };
            let arguments = intern(&mut spec.groups, ColumnGroup::Values(arguments));
            spec.calls.push(WindowCall { arguments, frame: intern(&mut spec.frames, frame), function });
        }
        Some(spec)
    }

    /// Returns whether each result is independent of the rows for which results were computed before.
    pub(super) fn can_skip_rows(&self) -> bool {
        self.calls.iter().all(|call| match &call.function {
            WindowFunction::Ranking { ranking, .. } => *ranking != Ranking::DenseRank,
            WindowFunction::Incremental(aggregate) => aggregate.method != AggregateMethod::Accumulator,
            WindowFunction::Value(_) | WindowFunction::MinMax { .. } | WindowFunction::Test(_) => true,
        })
    }

    fn classify_function(&mut self, call: &StandardWindowExpr, input: &SchemaRef) -> Option<(WindowFunction, Frame)> {
        let function = call.get_standard_func_expr().as_any().downcast_ref::<WindowUDFExpr>()?;
        let mut peers = || FrameEdge::peers(call.order_by().iter().map(|key| &key.expr), 0, &mut self.groups);
        let current = || FrameEdge::Rows(0);
        let (ranking, start, end) = match function.fun().name() {
            "row_number" => (Ranking::Rank, current(), current()),
            "rank" => (Ranking::Rank, peers(), current()),
            "dense_rank" => (Ranking::DenseRank, peers(), current()),
            "percent_rank" => (Ranking::PercentRank, peers(), current()),
            "cume_dist" => (Ranking::CumulativeDistribution, current(), peers()),
            "ntile" => (Ranking::Tile(usize::try_from(read_integer(function.args().first()?)?).ok()?), current(), current()),
            _ => return self.classify_value_function(call, function, input),
        };
        let needs_size = !matches!(ranking, Ranking::Rank | Ranking::DenseRank);
        let partition = Frame { start: FrameEdge::Unbounded, end: if needs_size { FrameEdge::Unbounded } else { current() } };
        Some((WindowFunction::Ranking { ranking, partition_frame: intern(&mut self.frames, partition) }, Frame { start, end }))
    }

    /// Expresses a function as the n-th value of a frame.
    fn classify_value_function(
        &mut self,
        call: &StandardWindowExpr,
        function: &WindowUDFExpr,
        input: &SchemaRef,
    ) -> Option<(WindowFunction, Frame)> {
        let flags = function.fun().inner().downcast_ref::<FlaggedWindowFunc>()?.flags();
        let (_, options) = function.args().split_first()?;
        let mut default = &ScalarValue::Null;
        let mut ignores_nulls = flags.ignore_nulls;
        let (position, frame) = match (function.fun().name(), options) {
            ("first_value", _) => (1, Frame::from_call(call, input, &mut self.groups)?),
            ("last_value", _) => (-1, Frame::from_call(call, input, &mut self.groups)?),
            ("nth_value", [position]) => {
                let position = read_integer(position)?;
                (if flags.reversed { -position } else { position }, Frame::from_call(call, input, &mut self.groups)?)
            }
            (name @ ("lag" | "lead"), _) => {
                default = options.get(1).map_or(Some(default), read_constant)?;
                let distance = options.first().map_or(Some(1), read_integer)?;
                let offset = if (name == "lag") == flags.reversed { distance } else { distance.saturating_neg() };
                // An offset of zero is the current row, even if it is null.
                ignores_nulls &= offset != 0;
                match offset {
                    ..=-1 => (offset, Frame { start: FrameEdge::Unbounded, end: FrameEdge::Rows(-1) }),
                    1.. if flags.ignore_nulls => (offset, Frame { start: FrameEdge::Rows(1), end: FrameEdge::Unbounded }),
                    _ => (1, Frame { start: FrameEdge::Rows(offset), end: FrameEdge::Rows(offset) }),
                }
            }
            ("spark_op_range_value", [position, starts_at_peers, ends_at_peers, keys @ ..]) => {
                let mut edge = |at_peers: &ScalarValue| match at_peers {
                    ScalarValue::Boolean(Some(true)) => FrameEdge::peers(keys.iter(), 0, &mut self.groups),
                    _ => FrameEdge::Unbounded,
                };
                let frame = Frame { start: edge(read_constant(starts_at_peers)?), end: edge(read_constant(ends_at_peers)?) };
                let position = read_integer(position)?;
                (if position == 0 { -1 } else { position }, frame)
            }
            _ => return None,
        };
        let data_type = call.field().ok()?.data_type().clone();
        let default = if default.is_null() { None } else { Some(default.cast_to(&data_type).ok()?) };
        Some((WindowFunction::Value(ValueChoice { position, ignores_nulls, default, data_type }), frame))
    }
}

fn read_constant(expr: &Arc<dyn PhysicalExpr>) -> Option<&ScalarValue> {
    expr.downcast_ref::<Literal>().map(Literal::value)
}

/// Reads a constant integer. As in DataFusion, null counts as zero.
fn read_integer(expr: &Arc<dyn PhysicalExpr>) -> Option<i64> {
    match read_constant(expr)?.cast_to(&DataType::Int64) {
        Ok(ScalarValue::Int64(value)) => Some(value.unwrap_or(0)),
        _ => None,
    }
}

/// Classifies an aggregate. The SQL rules have already folded its FILTER clause into an argument.
fn classify_aggregate(call: &dyn WindowExpr, input: &SchemaRef, retracts: bool) -> Option<WindowFunction> {
    let plain = call.as_any().downcast_ref::<PlainAggregateWindowExpr>().map(PlainAggregateWindowExpr::get_aggregate_expr);
    let sliding = call.as_any().downcast_ref::<SlidingAggregateWindowExpr>().map(SlidingAggregateWindowExpr::get_aggregate_expr);
    let expr = plain.or(sliding)?;
    if let Some(test) = expr.fun().inner().downcast_ref::<HypothesisTest>() {
        return Some(WindowFunction::Test(*test));
    }
    let name = expr.fun().name();
    let types = expr.expressions().iter().map(|argument| argument.data_type(input).ok()).collect::<Option<Vec<_>>>()?;
    let is_sortable = RowConverter::supports_fields(&[SortField::new(types.first()?.clone())]);
    let has_floats = types.iter().all(|data_type| *data_type == DataType::Float64) && (types.len() == 1 || !expr.is_distinct());

    let aggregate =
        WindowAggregate { expr: expr.clone(), input: Arc::clone(input), method: AggregateMethod::Accumulator, retracts };
    let method = match (name, &types[..], find_statistic(expr.fun())) {
        ("min" | "max", [data_type], _) if is_sortable && data_type == expr.field().data_type() => {
            return Some(WindowFunction::MinMax { is_min: name == "min" });
        }
        ("count", [_], _) if is_sortable => AggregateMethod::Count,
        ("sum", [DataType::Int64 | DataType::Decimal128(..)], _) => AggregateMethod::IntegerSum,
        (_, _, Some(statistic)) if has_floats => AggregateMethod::Exact(statistic),
        ("median" | "percentile_cont", [data_type, ..], _) if data_type.is_numeric() => AggregateMethod::OrderStatistic,
        _ => match aggregate.with_args(|args| AggregateCall::with_selection(name, &args)).ok()? {
            // The accumulator then keeps a single item.
            Some((_, ItemSelection::Lowest)) if !retracts => AggregateMethod::Accumulator,
            Some(_) => AggregateMethod::OrderStatistic,
            None => AggregateMethod::Accumulator,
        },
    };
    Some(WindowFunction::Incremental(Arc::new(WindowAggregate { method, ..aggregate })))
}
