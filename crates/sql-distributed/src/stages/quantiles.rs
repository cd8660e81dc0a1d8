//! A median or percentile of all rows, from [ranges](super::range_sort) of its values.
//!
//! The measured sizes of the ranges tell which of them have the one or two values around the percentile. Only those
//! ranges are read. The function itself then interpolates between the two values.

use std::sync::Arc;

use ballista_core::execution_plans::ShuffleReaderExec;
use datafusion::common::{Result, ScalarValue};
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::expressions::{Literal, is_not_null, lit};
use datafusion::physical_expr::{LexOrdering, PhysicalExprRef, PhysicalSortExpr};
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy};
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::limit::GlobalLimitExec;

use super::adaptive::{measure, regroup};
use super::operators::{PlanRef, column, project, sort_partitions};

/// An aggregation without GROUP BY whose only call is a quantile.
#[derive(Clone)]
pub(super) struct GlobalQuantile {
    call: Arc<AggregateFunctionExpr>,
    /// The percentile, or `None` for the median.
    fraction: Option<f64>,
    /// The only column of the values.
    value: PhysicalExprRef,
}

impl GlobalQuantile {
    /// Returns the quantile that a final aggregation computes, and the plan of its non-null values.
    pub(super) fn find(node: &PlanRef) -> Result<Option<(Self, PlanRef)>> {
        let partial = Some(node)
            .filter(|node| node.downcast_ref::<AggregateExec>().is_some_and(|last| *last.mode() == AggregateMode::Final))
            .and_then(|node| node.children()[0].downcast_ref::<CoalescePartitionsExec>())
            .and_then(|gather| gather.input().downcast_ref::<AggregateExec>())
            .filter(|partial| *partial.mode() == AggregateMode::Partial && partial.group_expr().is_true_no_grouping());
        let Some(partial) = partial else { return Ok(None) };
        let ([call], [None]) = (partial.aggr_expr(), partial.filter_expr()) else { return Ok(None) };
        let arguments = call.expressions();
        let constant = arguments.get(1).and_then(|second| second.downcast_ref::<Literal>());
        let fraction = match (call.fun().name(), constant.map(Literal::value)) {
            ("median", None) => None,
            ("percentile_cont", Some(ScalarValue::Float64(Some(fraction @ 0.0..=1.0)))) => Some(*fraction),
            _ => return Ok(None),
        };
        if call.is_distinct() || !arguments[0].data_type(&partial.input().schema())?.is_numeric() {
            return Ok(None);
        }
        let values = project(Arc::clone(partial.input()), 0, &arguments[..1])?;
        let value = column(&values, 0);
        let values = Arc::new(FilterExec::try_new(is_not_null(Arc::clone(&value))?, values)?.with_default_selectivity(100)?);
        Ok(Some((Self { call: Arc::clone(call), fraction, value }, values)))
    }

    pub(super) fn order(&self) -> LexOrdering {
        [PhysicalSortExpr::new_default(Arc::clone(&self.value))].into()
    }

    /// Returns the plan that computes the quantile of `values` in one task.
    pub(super) fn aggregate_all(&self, values: PlanRef) -> Result<PlanRef> {
        self.aggregate(Arc::new(CoalescePartitionsExec::new(values)), self.fraction)
    }

    pub(super) fn select_from_ranges(&self, ranges: &ShuffleReaderExec) -> Result<PlanRef> {
        let last = measure(ranges.partition.iter().flatten())?.rows - 1;
        let rank = self.fraction.unwrap_or(0.5) * last as f64;
        let is_descending = self.call.order_bys().first().is_some_and(|order| order.options.descending);
        let start = if is_descending { last - rank.ceil() as usize } else { rank as usize };
        let count = 1 + usize::from(rank.fract() > 0.0);

        let mut selected = Vec::new();
        let (mut skipped_rows, mut range_end) = (0, 0);
        for blocks in &ranges.partition {
            let range_start = range_end;
            range_end += measure(blocks)?.rows;
            if range_end <= start {
                skipped_rows = range_end;
            } else if range_start < start + count {
                selected.extend_from_slice(blocks);
            }
        }
        let sorted = sort_partitions(project(regroup(ranges, vec![selected])?, 1, &[])?, self.order());
        let neighbors = Arc::new(GlobalLimitExec::new(sorted, start - skipped_rows, Some(count)));
        self.aggregate(neighbors, self.fraction.map(|_| rank.fract()))
    }

    fn aggregate(&self, values: PlanRef, fraction: Option<f64>) -> Result<PlanRef> {
        let arguments = [Arc::clone(&self.value)].into_iter().chain(fraction.map(lit)).collect();
        let order = self.call.order_bys().iter().map(|order| PhysicalSortExpr::new(Arc::clone(&self.value), order.options));
        let schema = values.schema();
        let call = AggregateExprBuilder::new(Arc::new(self.call.fun().clone()), arguments)
            .schema(Arc::clone(&schema))
            .order_by(order.collect())
            .alias(self.call.name())
            .build()?;
        let no_keys = PhysicalGroupBy::new_single(Vec::new());
        Ok(Arc::new(AggregateExec::try_new(AggregateMode::Single, no_keys, vec![Arc::new(call)], vec![None], values, schema)?))
    }
}
