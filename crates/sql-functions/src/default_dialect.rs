//! Deterministic SQL functions, most of which override DataFusion built-ins of the same name.
//!
//! They make a query's result bit-for-bit identical on every machine and at any time:
//!
//! * Math functions use Sheaf's own implementations instead of the platform's C library.
//! * `now()` and the other clock functions return the job's fixed timestamp.
//! * Floating-point aggregates use exact sums or a total order.
//! * Nondeterministic functions, such as `random()`, are rejected during planning.

pub mod arithmetic;
pub mod as_trained;
pub mod catalog;
mod dates;
pub mod from_text;
mod hash_random;
mod history;
pub mod interval_length;
pub mod interval_product;
pub mod normalize_floats;
pub mod scalar_subquery;
mod similarity;
mod size_limits;
mod stable_results;
pub mod time_in_range;
mod tokens;
pub mod unsigned_arguments;
mod whole_days;

use arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue, internal_err, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature, Volatility,
};
use sheaf_data_formats::types;

use crate::polymorphic::default_dialect_functions;
use crate::scalar::ieee_math::MathFunc;

/// Nondeterministic functions, which return a different value on every call.
const RANDOM_FUNCTIONS: [&str; 3] = ["random", "rand", "uuid"];
/// Functions that read the current time. [`scalar_functions`] fixes their value.
pub const CLOCK_FUNCTIONS: [&str; 7] =
    ["now", "current_timestamp", "localtimestamp", "current_date", "today", "current_time", "localtime"];

/// Returns all of Sheaf's scalar functions, with `now()` fixed at `now_ns` nanoseconds since the Unix epoch.
pub fn scalar_functions(now_ns: i64) -> Vec<ScalarUDF> {
    let math = MathFunc::list_all().into_iter().map(ScalarUDF::from);
    let random = RANDOM_FUNCTIONS.map(|name| ScalarUDF::from(RejectedFunc { name }));
    let sheaf_functions = [
        ScalarUDF::from(arithmetic::CalculateFunc),
        ScalarUDF::from(as_trained::AsTrainedFunc),
        ScalarUDF::from(from_text::FromTextFunc),
        ScalarUDF::from(hash_random::HashRandomFunc),
        ScalarUDF::from(time_in_range::TimeInRange),
        ScalarUDF::from(interval_length::IntervalLength),
        ScalarUDF::from(interval_product::IntervalProduct),
        ScalarUDF::from(crate::workarounds::array_has::GuardedArrayHas::default()),
        ScalarUDF::from(crate::workarounds::keep_cast::KeepCast),
        ScalarUDF::from(crate::workarounds::null_fields::NullFields),
        ScalarUDF::from(normalize_floats::NormalizeFloats),
        ScalarUDF::from(scalar_subquery::OnlyValue),
        ScalarUDF::from(whole_days::WholeDays),
    ];
    let tables = [dates::DATE_FUNCTIONS, similarity::SIMILARITY_FUNCTIONS, tokens::TOKEN_FUNCTIONS];
    let functions = math.chain(clock_functions(now_ns)).chain(random).chain(sheaf_functions);
    let functions = functions.chain(tables.into_iter().flat_map(default_dialect_functions));
    let functions = functions.chain(size_limits::wrap_generators().map(ScalarUDF::from));
    let functions = functions.chain(stable_results::wrappers()).chain(history::HISTORY_FUNCTIONS.map(ScalarUDF::from));
    unsigned_arguments::wrap_counting_functions(functions.collect())
}

/// Returns those of [`scalar_functions`] that depend on `now_ns`.
pub fn clock_functions(now_ns: i64) -> [ScalarUDF; 3] {
    [ClockKind::Now, ClockKind::Date, ClockKind::Time].map(|kind| ScalarUDF::from(FixedClockFunc { kind, now_ns }))
}

/// The part of the fixed timestamp that a clock function returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum ClockKind {
    Now,
    Date,
    Time,
}

/// Implements `now()`, `current_date` and `current_time` with a fixed timestamp.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct FixedClockFunc {
    kind: ClockKind,
    now_ns: i64,
}

const NANOSECONDS_PER_DAY: i64 = 86_400_000_000_000;

impl FixedClockFunc {
    fn value(&self) -> Result<ScalarValue> {
        Ok(match self.kind {
            ClockKind::Now => ScalarValue::TimestampNanosecond(Some(self.now_ns), Some(types::UTC.into())),
            ClockKind::Date => ScalarValue::Date32(i32::try_from(self.now_ns.div_euclid(NANOSECONDS_PER_DAY)).ok()),
            ClockKind::Time => ScalarValue::Time64Nanosecond(Some(self.now_ns.rem_euclid(NANOSECONDS_PER_DAY))),
        })
    }
}

impl ScalarUDFImpl for FixedClockFunc {
    fn name(&self) -> &str {
        match self.kind {
            ClockKind::Now => "now",
            ClockKind::Date => "current_date",
            ClockKind::Time => "current_time",
        }
    }

    fn aliases(&self) -> &[String] {
        use std::sync::LazyLock;
        static NOW: LazyLock<Vec<String>> = LazyLock::new(|| vec!["current_timestamp".to_owned(), "localtimestamp".to_owned()]);
        static DATE: LazyLock<Vec<String>> = LazyLock::new(|| vec!["today".to_owned()]);
        static TIME: LazyLock<Vec<String>> = LazyLock::new(|| vec!["localtime".to_owned()]);
        match self.kind {
            ClockKind::Now => &NOW,
            ClockKind::Date => &DATE,
            ClockKind::Time => &TIME,
        }
    }

    fn signature(&self) -> &Signature {
        static NULLARY: std::sync::LazyLock<Signature> = std::sync::LazyLock::new(|| Signature::nullary(Volatility::Immutable));
        &NULLARY
    }

    fn return_type(&self, _args: &[DataType]) -> Result<DataType> {
        Ok(self.value()?.data_type())
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(ColumnarValue::Scalar(self.value()?))
    }
}

/// A placeholder for a nondeterministic function. Planning a call to it fails with an explanation.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct RejectedFunc {
    name: &'static str,
}

impl ScalarUDFImpl for RejectedFunc {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        static ANY: std::sync::LazyLock<Signature> = std::sync::LazyLock::new(|| {
            Signature::one_of(vec![TypeSignature::Nullary, TypeSignature::VariadicAny], Volatility::Immutable)
        });
        &ANY
    }

    fn return_type(&self, _args: &[DataType]) -> Result<DataType> {
        plan_err!("{}() is nondeterministic; use hash_random(seed, key, …), which depends only on its arguments", self.name)
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("{} should have been rejected during planning", self.name)
    }
}
