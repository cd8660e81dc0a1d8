//! The internal window function `asof_value(value, is_left)`, which carries a column along the timeline of an ASOF join.
//!
//! For a left row, it returns the value of the last right row before it, even if that is null. For a right row, it is null.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::{Field, FieldRef};
use datafusion::common::Result;
use datafusion::common::utils::take_function_args;
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl};

/// The name of the function in plans.
pub const NAME: &str = "asof_value";

/// Returns the window function.
pub fn asof_value() -> WindowUDF {
    WindowUDF::from(AsofValue(Signature::any(2, Volatility::Immutable)))
}

/// Returns the index of each left row's partner. `timelines` are the consecutive ranges of rows with equal keys.
pub fn find_partners(is_left: &BooleanArray, timelines: impl IntoIterator<Item = Range<usize>>) -> UInt32Array {
    let mut partners = UInt32Array::builder(is_left.len());
    for timeline in timelines {
        let mut partner = None;
        for row in timeline {
            if is_left.value(row) {
                partners.append_option(partner);
            } else {
                partners.append_null();
                partner = Some(row as u32);
            }
        }
    }
    partners.finish()
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct AsofValue(Signature);

impl WindowUDFImpl for AsofValue {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(self.clone()))
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        let [value, _] = take_function_args(NAME, args.input_fields())?;
        Ok(Arc::new(Field::new(args.name(), value.data_type().clone(), true)))
    }
}

impl PartitionEvaluator for AsofValue {
    fn evaluate_all(&mut self, args: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        let [value, is_left] = take_function_args(NAME, args)?;
        Ok(take(value, &find_partners(is_left.as_boolean(), std::iter::once(0..rows)), None)?)
    }
}
