//! Statistical hypothesis tests as SQL aggregates: correlation, chi-squared, ANOVA and Kolmogorov-Smirnov.
//!
//! Each test has a function for its statistic and one, ending in `_p`, for its p-value. All rows of a group are
//! sorted, so the result does not depend on row order.

mod label;
mod statistics;

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, ListArray, StructArray};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Float64Type};
use datafusion::common::{Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, ReversedUDAF, Signature, Volatility};
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_numeric::association::HypothesisTestResult;
use sheaf_numeric::distributions::normal_cdf;
use sheaf_sql_spill::record_sort::RecordSorter;

use super::min_max_total_order::to_sort_key;
use label::CategoryLabel;

/// The statistic that a test computes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum TestStatistic {
    Pearson,
    Spearman,
    Kendall,
    ChiSquared,
    MutualInformation,
    Anova,
    KolmogorovSmirnov,
    ChiSquaredFit,
    KsNormal,
    KsUniform,
}

/// An aggregate that returns a test statistic or its p-value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct HypothesisTest {
    name: &'static str,
    statistic: TestStatistic,
    returns_p_value: bool,
}

const fn test(name: &'static str, statistic: TestStatistic, returns_p_value: bool) -> HypothesisTest {
    HypothesisTest { name, statistic, returns_p_value }
}

const TESTS: [HypothesisTest; 19] = [
    test("corr_p", TestStatistic::Pearson, true),
    test("spearman", TestStatistic::Spearman, false),
    test("spearman_p", TestStatistic::Spearman, true),
    test("kendall", TestStatistic::Kendall, false),
    test("kendall_p", TestStatistic::Kendall, true),
    test("chi_squared", TestStatistic::ChiSquared, false),
    test("chi_squared_p", TestStatistic::ChiSquared, true),
    test("mutual_information", TestStatistic::MutualInformation, false),
    test("mutual_information_p", TestStatistic::MutualInformation, true),
    test("anova", TestStatistic::Anova, false),
    test("anova_p", TestStatistic::Anova, true),
    test("ks", TestStatistic::KolmogorovSmirnov, false),
    test("ks_p", TestStatistic::KolmogorovSmirnov, true),
    test("chi_squared_fit", TestStatistic::ChiSquaredFit, false),
    test("chi_squared_fit_p", TestStatistic::ChiSquaredFit, true),
    test("ks_normal", TestStatistic::KsNormal, false),
    test("ks_normal_p", TestStatistic::KsNormal, true),
    test("ks_uniform", TestStatistic::KsUniform, false),
    test("ks_uniform_p", TestStatistic::KsUniform, true),
];

/// Returns the names of all test functions.
pub fn names() -> impl Iterator<Item = &'static str> {
    TESTS.iter().map(|test| test.name)
}

/// Returns all test functions.
pub fn all() -> impl Iterator<Item = Arc<AggregateUDF>> {
    TESTS.into_iter().map(|test| Arc::new(AggregateUDF::from(test)))
}

impl HypothesisTest {
    /// Returns the number of arguments, and the same in words for error messages. A single argument is stored in both
    /// columns.
    fn arity(self) -> (usize, &'static str) {
        if matches!(self.statistic, TestStatistic::KsNormal | TestStatistic::KsUniform) {
            (1, "one column")
        } else {
            (2, "two columns")
        }
    }

    /// Returns the types that the two arguments are cast to.
    fn argument_types(self) -> [DataType; 2] {
        match self.statistic {
            TestStatistic::Pearson
            | TestStatistic::Spearman
            | TestStatistic::Kendall
            | TestStatistic::ChiSquaredFit
            | TestStatistic::KsNormal
            | TestStatistic::KsUniform => [DataType::Float64, DataType::Float64],
            TestStatistic::ChiSquared | TestStatistic::MutualInformation => [DataType::Utf8, DataType::Utf8],
            TestStatistic::Anova | TestStatistic::KolmogorovSmirnov => [DataType::Utf8, DataType::Float64],
        }
    }

    fn fields(self) -> Fields {
        let [first, second] = self.argument_types();
        Fields::from(vec![Field::new("a", first, true), Field::new("b", second, true)])
    }

    /// Combines the arguments into structs, which are the elements of the partial state.
    pub fn pack_arguments(self, arguments: &[ArrayRef]) -> Result<ArrayRef> {
        let [first, second] = self.argument_types();
        let columns = vec![cast_strict(&arguments[0], &first)?, cast_strict(&arguments[self.arity().0 - 1], &second)?];
        Ok(Arc::new(StructArray::try_new(self.fields(), columns, None)?))
    }

    /// Runs the test on batches of packed arguments. Returns `None` if the statistic is undefined, as for an empty group.
    pub fn evaluate(self, sorter: &RecordSorter, batches: impl Iterator<Item = ArrayRef>) -> Result<Option<f64>> {
        let mut batches = batches.filter(|batch| !batch.is_empty()).peekable();
        let tested =
            if batches.peek().is_none() { statistics::UNDEFINED } else { run_test(self.statistic, sorter, &mut batches)? };
        let value = if self.returns_p_value { tested.p_value } else { tested.statistic };
        Ok((!value.is_nan()).then_some(value))
    }

    fn state_type(self) -> DataType {
        DataType::List(Arc::new(Field::new_list_field(DataType::Struct(self.fields()), true)))
    }
}

impl AggregateUDFImpl for HypothesisTest {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        static TWO: LazyLock<Signature> = LazyLock::new(|| Signature::user_defined(Volatility::Immutable));
        &TWO
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        let wanted = self.argument_types();
        let (count, columns) = self.arity();
        if given.len() != count {
            return plan_err!("{} expects {}, got {}", self.name, columns, given.len());
        }
        for (given, wanted) in given.iter().zip(&wanted) {
            if *wanted == DataType::Float64 && !(given.is_numeric() || given.is_null() || *given == DataType::Boolean) {
                return plan_err!("{} expects a numeric argument, got {given}", self.name);
            }
        }
        Ok(wanted[..count].to_vec())
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(HypothesisTestAccumulator { test: *self, rows: Vec::new() }))
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        Ok(vec![Arc::new(Field::new(format!("{}[rows]", args.name), self.state_type(), true))])
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }
}

/// Buffers the rows of one group.
#[derive(Debug)]
struct HypothesisTestAccumulator {
    test: HypothesisTest,
    /// The buffered batches, each a struct array of both columns.
    rows: Vec<ArrayRef>,
}

/// Returns the rows that `read` accepts among those in which neither column is null.
fn read_rows<T>(batches: impl Iterator<Item = ArrayRef>, read: fn(&[ArrayRef], usize) -> Option<T>) -> impl Iterator<Item = T> {
    batches.flat_map(move |batch| {
        (0..batch.len()).filter_map(move |row| {
            let columns = batch.as_struct().columns();
            if columns.iter().all(|column| column.is_valid(row)) { read(columns, row) } else { None }
        })
    })
}

fn read_text(column: &ArrayRef, row: usize) -> CategoryLabel {
    CategoryLabel::new(column.as_string::<i32>().value(row).as_bytes())
}

fn read_finite(column: &ArrayRef, row: usize) -> Option<f64> {
    let value = column.as_primitive::<Float64Type>().value(row);
    value.is_finite().then_some(value)
}

fn run_test(
    statistic: TestStatistic,
    sorter: &RecordSorter,
    batches: &mut dyn Iterator<Item = ArrayRef>,
) -> Result<HypothesisTestResult> {
    let number = |columns: &[ArrayRef], row: usize| read_finite(&columns[0], row);
    let numbers = |columns: &[ArrayRef], row: usize| {
        Some((to_sort_key(read_finite(&columns[0], row)?), to_sort_key(read_finite(&columns[1], row)?)))
    };
    let labeled =
        |columns: &[ArrayRef], row: usize| Some((read_text(&columns[0], row), to_sort_key(read_finite(&columns[1], row)?)));
    let texts = |columns: &[ArrayRef], row: usize| Some((read_text(&columns[0], row), read_text(&columns[1], row)));
    Ok(match statistic {
        TestStatistic::Pearson => {
            statistics::pearson(sorter.sort(read_rows(batches, numbers))?.iter().map(statistics::decode_pair))
        }
        TestStatistic::Spearman => statistics::spearman(sorter, &sorter.sort(read_rows(batches, numbers))?)?,
        TestStatistic::Kendall => statistics::kendall(sorter, &sorter.sort(read_rows(batches, numbers))?)?,
        TestStatistic::ChiSquared => statistics::chi_squared(sorter, &sorter.sort(read_rows(batches, texts))?)?,
        TestStatistic::MutualInformation => statistics::mutual_information(sorter, &sorter.sort(read_rows(batches, texts))?)?,
        TestStatistic::Anova => statistics::anova(&sorter.sort(read_rows(batches, labeled))?),
        TestStatistic::KolmogorovSmirnov => statistics::kolmogorov_smirnov(sorter, &sorter.sort(read_rows(batches, labeled))?)?,
        TestStatistic::ChiSquaredFit => statistics::chi_squared_fit(&sorter.sort(read_rows(batches, numbers))?),
        TestStatistic::KsNormal | TestStatistic::KsUniform => {
            let cdf = |x: f64| if statistic == TestStatistic::KsNormal { normal_cdf(x) } else { x.clamp(0.0, 1.0) };
            statistics::kolmogorov_smirnov_fit(&sorter.sort(read_rows(batches, number).map(cdf).map(to_sort_key))?)
        }
    })
}

impl Accumulator for HypothesisTestAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.rows.push(self.test.pack_arguments(values)?);
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.rows.extend(states[0].as_list::<i32>().iter().flatten());
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        RecordSorter::run(None, |sorter| self.test.evaluate(sorter, self.rows.iter().cloned())).map(ScalarValue::Float64)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let parts: Vec<&dyn Array> = self.rows.iter().map(|rows| rows.as_ref()).collect();
        let all: ArrayRef = match parts.is_empty() {
            true => Arc::new(StructArray::new_null(self.test.fields(), 0)),
            false => arrow::compute::concat(&parts)?,
        };
        let DataType::List(field) = self.test.state_type() else { return exec_err!("{} has no state", self.test.name) };
        let lengths = arrow::buffer::OffsetBuffer::from_lengths([all.len()]);
        Ok(vec![ScalarValue::List(Arc::new(ListArray::try_new(field, lengths, all, None)?))])
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.rows.iter().map(Array::get_array_memory_size).sum::<usize>()
    }
}
