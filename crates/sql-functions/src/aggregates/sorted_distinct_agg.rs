//! Sorted versions of `array_agg(DISTINCT x)` and `string_agg(DISTINCT x, ',')`: ascending, with nulls last.
//!
//! DataFusion does not accept an `ORDER BY` for these aggregates in a window, and would return the values in hash table
//! order.

use std::sync::Arc;

use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::functions_aggregate::array_agg::array_agg_udaf;
use datafusion::functions_aggregate::string_agg::string_agg_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature};
use datafusion::physical_expr::PhysicalSortExpr;

/// Wraps a DataFusion aggregate and orders its distinct inputs by value.
#[derive(Debug, PartialEq, Eq, Hash)]
struct SortedDistinctAgg {
    name: &'static str,
    builtin: Arc<AggregateUDF>,
}

/// Returns the replacement for `array_agg(DISTINCT x)`.
pub fn sorted_array_agg() -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::from(SortedDistinctAgg { name: "ascending_array", builtin: array_agg_udaf() }))
}

/// Returns the replacement for `string_agg(DISTINCT x, separator)`.
pub fn sorted_string_agg() -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::from(SortedDistinctAgg { name: "ascending_string", builtin: string_agg_udaf() }))
}

impl AggregateUDFImpl for SortedDistinctAgg {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        self.builtin.signature()
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        self.builtin.return_type(args)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.builtin.state_fields(StateFieldsArgs { is_distinct: true, ..args })
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let options = SortOptions { descending: false, nulls_first: false };
        let order = args.exprs.first().map(|value| PhysicalSortExpr::new(Arc::clone(value), options));
        self.builtin.accumulator(AccumulatorArgs { order_bys: order.as_slice(), is_distinct: true, ..args })
    }
}
