//! Fast decimal arithmetic in projections and in the arguments of aggregates.
//!
//! Arrow scales and combines every pair of values with checked 128-bit multiplications. If the values of a batch fit in 64
//! bits, each takes one instruction and cannot overflow.

use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, AsArray, Decimal128Array, RecordBatch};
use arrow::buffer::{NullBuffer, ScalarBuffer};
use arrow::compute::kernels::numeric::{add, mul, sub};
use arrow::datatypes::{DataType, Decimal128Type, FieldRef, Schema};
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, Operator};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::BinaryExpr;

/// Replaces the decimal additions, subtractions and multiplications at the root of `expr`.
pub(crate) fn substitute_decimal_arithmetic(expr: &Arc<dyn PhysicalExpr>, schema: &Schema) -> Result<Arc<dyn PhysicalExpr>> {
    let is_arithmetic = |binary: &&BinaryExpr| matches!(binary.op(), Operator::Plus | Operator::Minus | Operator::Multiply);
    let Some(binary) = expr.downcast_ref::<BinaryExpr>().filter(is_arithmetic) else { return Ok(Arc::clone(expr)) };
    let field = expr.return_field(schema)?;
    if !matches!(field.data_type(), DataType::Decimal128(..)) {
        return Ok(Arc::clone(expr));
    }
    let left = substitute_decimal_arithmetic(binary.left(), schema)?;
    let right = substitute_decimal_arithmetic(binary.right(), schema)?;
    Ok(Arc::new(DecimalArithmetic { binary: BinaryExpr::new(left, *binary.op(), right), field }))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct DecimalArithmetic {
    binary: BinaryExpr,
    field: FieldRef,
}

impl DecimalArithmetic {
    /// Returns `None` if a value or a scale factor needs more than 64 bits.
    fn evaluate_narrow(&self, left: &dyn Array, right: &dyn Array) -> Option<Decimal128Array> {
        let left = left.as_primitive_opt::<Decimal128Type>()?;
        let right = right.as_primitive_opt::<Decimal128Type>()?;
        let mut is_narrow = true;
        let pairs = left.values().iter().zip(right.values().iter()).map(|(left, right)| {
            let narrow = (i128::from(*left as i64), i128::from(*right as i64));
            is_narrow &= narrow == (*left, *right);
            narrow
        });
        let values: ScalarBuffer<i128> = if *self.binary.op() == Operator::Multiply {
            pairs.map(|(left, right)| left * right).collect()
        } else {
            let factor = |scale: i8| 10_i64.checked_pow(left.scale().max(right.scale()).abs_diff(scale).into());
            let left_factor = factor(left.scale())?;
            let right_factor = factor(right.scale())? * if *self.binary.op() == Operator::Minus { -1 } else { 1 };
            pairs.map(|(left, right)| left * i128::from(left_factor) + right * i128::from(right_factor)).collect()
        };
        let nulls = NullBuffer::union(left.nulls(), right.nulls());
        is_narrow.then(|| Decimal128Array::new(values, nulls).with_data_type(self.field.data_type().clone()))
    }
}

impl fmt::Display for DecimalArithmetic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({})", self.binary)
    }
}

impl PhysicalExpr for DecimalArithmetic {
    fn return_field(&self, _: &Schema) -> Result<FieldRef> {
        Ok(Arc::clone(&self.field))
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let left = self.binary.left().evaluate(batch)?.into_array(batch.num_rows())?;
        let right = self.binary.right().evaluate(batch)?.into_array(batch.num_rows())?;
        Ok(ColumnarValue::Array(match (self.evaluate_narrow(&left, &right), self.binary.op()) {
            (Some(results), _) => Arc::new(results),
            (None, Operator::Plus) => add(&left, &right)?,
            (None, Operator::Minus) => sub(&left, &right)?,
            (None, _) => mul(&left, &right)?,
        }))
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        self.binary.children()
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        let binary = BinaryExpr::new(Arc::clone(&children[0]), *self.binary.op(), Arc::clone(&children[1]));
        Ok(Arc::new(Self { binary, field: Arc::clone(&self.field) }))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.binary.fmt_sql(f)
    }
}
