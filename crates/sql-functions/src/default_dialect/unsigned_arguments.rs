//! Coercion of unsigned positions and counts.
//!
//! `cardinality`, `array_position` and `row_number` return `UInt64`, and arithmetic on that gives a decimal. DataFusion accepts
//! neither where it expects an `Int64`, as in `a[cardinality(a) - 1]`, so they are cast. A value that does not fit is an error.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::execution::SessionStateDefaults;
use datafusion::functions::unicode;
use datafusion::functions_nested::expr_fn::array_element;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawFieldAccessExpr};
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    ColumnarValue, Documentation, Expr, ExprSchemable, GetFieldAccess, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, TypeSignature, cast, lit,
};

/// The functions that take positions or counts, each with the index of the first such argument.
const COUNTING_FUNCTIONS: [(&str, usize); 17] = [
    ("array_element", 1),
    ("array_position", 2),
    ("array_remove_n", 2),
    ("array_repeat", 1),
    ("array_replace_n", 3),
    ("array_resize", 1),
    ("array_slice", 1),
    ("generate_series", 0),
    ("left", 1),
    ("lpad", 1),
    ("range", 0),
    ("repeat", 1),
    ("right", 1),
    ("rpad", 1),
    ("split_part", 2),
    ("substr", 1),
    ("substr_index", 2),
];

fn needs_cast(data_type: &DataType) -> bool {
    matches!(data_type, DataType::UInt8 | DataType::UInt16 | DataType::UInt32 | DataType::UInt64 | DataType::Decimal128(_, 0))
}

/// Adds the [`COUNTING_FUNCTIONS`] to Sheaf's `functions`. Each wraps Sheaf's function of that name, or else DataFusion's.
pub(super) fn wrap_counting_functions(mut functions: Vec<ScalarUDF>) -> Vec<ScalarUDF> {
    for default in SessionStateDefaults::default_scalar_functions() {
        let Some((name, first_count)) = COUNTING_FUNCTIONS.into_iter().find(|(name, _)| *name == default.name()) else {
            continue;
        };
        let position = functions.iter().position(|function| function.name() == name);
        let inner = position.map_or(default, |index| Arc::new(functions.remove(index)));
        functions.push(accept_unsigned(inner, first_count));
    }
    functions
}

/// Returns a function that also accepts unsigned integers from the argument `first_count` on.
fn accept_unsigned(inner: Arc<ScalarUDF>, first_count: usize) -> ScalarUDF {
    let signature = Signature { type_signature: TypeSignature::UserDefined, ..inner.signature().clone() };
    ScalarUDF::from(CountingFunc { inner, first_count, signature })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct CountingFunc {
    inner: Arc<ScalarUDF>,
    first_count: usize,
    signature: Signature,
}

impl ScalarUDFImpl for CountingFunc {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn aliases(&self) -> &[String] {
        self.inner.aliases()
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        self.inner.schema_name(args)
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let coerce = |first_cast: usize| {
            let to_field = |(index, data_type): (usize, &DataType)| {
                let is_cast = index >= first_cast && needs_cast(data_type);
                Arc::new(Field::new("", if is_cast { DataType::Int64 } else { data_type.clone() }, true))
            };
            fields_with_udf(&types.iter().enumerate().map(to_field).collect::<Vec<_>>(), self.inner.as_ref())
        };
        let fields = coerce(types.len()).or_else(|_| coerce(self.first_count));
        if fields.is_err() {
            // Planning a call gives the error that lists the accepted signatures.
            let nulls = types.iter().map(|data_type| cast(lit(ScalarValue::Null), data_type.clone())).collect();
            self.inner.call(nulls).get_type(&DFSchema::empty())?;
        }
        Ok(fields?.iter().map(|field| field.data_type().clone()).collect())
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.inner.return_type(types)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        self.inner.return_field_from_args(args)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.inner.invoke_with_args(args)
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.inner.documentation()
    }
}

/// Does the same for subscripts and SUBSTRING, which DataFusion plans without looking up a function.
#[derive(Debug)]
pub struct UnsignedPositionPlanner;

impl ExprPlanner for UnsignedPositionPlanner {
    fn plan_field_access(&self, mut access: RawFieldAccessExpr, schema: &DFSchema) -> Result<PlannerResult<RawFieldAccessExpr>> {
        // DataFusion plans a subscript of `array_agg` as `nth_value`, which fails for the position 0 instead of returning null.
        if let (Expr::AggregateFunction(call), GetFieldAccess::ListIndex { key }) = (&access.expr, &access.field_access)
            && call.func.name() == "array_agg"
            && **key == lit(0_i64)
        {
            return Ok(PlannerResult::Planned(array_element(access.expr, lit(0_i64))));
        }

        let positions = match &mut access.field_access {
            GetFieldAccess::NamedStructField { .. } => Vec::new(),
            GetFieldAccess::ListIndex { key } => vec![key],
            GetFieldAccess::ListRange { start, stop, stride } => vec![start, stop, stride],
        };
        for position in positions {
            if position.get_type(schema).is_ok_and(|data_type| needs_cast(&data_type))
                && !matches!(access.expr.get_type(schema), Ok(DataType::Map(..)))
            {
                **position = cast(std::mem::take(&mut **position), DataType::Int64);
            }
        }
        Ok(PlannerResult::Original(access))
    }

    fn plan_substring(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(accept_unsigned(unicode::substr(), 1).call(args)))
    }
}
