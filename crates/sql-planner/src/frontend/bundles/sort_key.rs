//! `tie_breaker(column, …)`: one binary sort key that orders rows as all its arguments do, ascending with nulls last.
//!
//! A [bundle](super), which is a struct that stands for many columns of a wide table, counts as the columns in it.
//! Sorting by the struct itself would differ: a null struct does not tie with a struct of nulls. The function also
//! replaces long lists of sort keys, which DataFusion plans in quadratic time.

use std::sync::{Arc, LazyLock};

use arrow::array::LargeBinaryArray;
use arrow::compute::SortOptions;
use arrow::datatypes::DataType;
use arrow::row::{RowConverter, SortField};
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use sheaf_sql_core::bundle_schema::{TIE_BREAKER, bundle_members, expand_array};

/// Returns the `tie_breaker` UDF.
pub(crate) fn tie_breaker() -> ScalarUDF {
    ScalarUDF::new_from_impl(TieBreaker)
}

/// Returns the arguments of `key` if it is a `tie_breaker` call, and otherwise `key` itself.
pub(in crate::frontend) fn compared_values(key: &Expr) -> &[Expr] {
    match key {
        Expr::ScalarFunction(call) if call.name() == TIE_BREAKER => &call.args,
        other => std::slice::from_ref(other),
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct TieBreaker;

impl ScalarUDFImpl for TieBreaker {
    fn name(&self) -> &str {
        TIE_BREAKER
    }

    fn signature(&self) -> &Signature {
        static ANY: LazyLock<Signature> = LazyLock::new(|| Signature::variadic_any(Volatility::Immutable));
        &ANY
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::LargeBinary)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let mut columns = Vec::new();
        for (value, field) in args.args.into_iter().zip(&args.arg_fields) {
            let array = value.into_array(args.number_rows)?;
            if bundle_members(field).is_some() {
                columns.extend(expand_array(&array)?);
            } else {
                columns.push(array);
            }
        }
        let options = SortOptions { descending: false, nulls_first: false };
        let fields = columns.iter().map(|column| SortField::new_with_options(column.data_type().clone(), options));
        let rows = RowConverter::new(fields.collect())?.convert_columns(&columns)?;
        Ok(ColumnarValue::Array(Arc::new(LargeBinaryArray::from_iter_values(rows.iter().map(|row| row.data())))))
    }
}
