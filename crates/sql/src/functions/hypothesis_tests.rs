//! Statistical hypothesis tests as SQL aggregates: correlation, chi-squared, ANOVA and Kolmogorov-Smirnov.
//!
//! Each test has a function for its statistic and one, ending in `_p`, for its p-value. All rows of a group are
//! buffered and put into a canonical order, so the result does not depend on row order.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, ListArray, StructArray};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Float64Type};
use datafusion::common::{Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, ReversedUDAF, Signature, Volatility};
use sheaf_formats::batches::cast_strict;
use sheaf_numeric::association::{self, HypothesisTestResult};
use sheaf_numeric::distributions::normal_cdf;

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
struct HypothesisTest {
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
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    TESTS.iter().map(|test| test.name)
}

/// Returns all test functions.
pub(crate) fn all() -> impl Iterator<Item = Arc<AggregateUDF>> {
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
    rows: Vec<StructArray>,
}

impl HypothesisTestAccumulator {
    fn add(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let [first, second] = self.test.argument_types();
        let columns = vec![cast_strict(&columns[0], &first)?, cast_strict(&columns[1], &second)?];
        self.rows.push(StructArray::try_new(self.test.fields(), columns, None)?);
        Ok(())
    }

    /// Returns the rows in which neither column is null, read with `a` and `b`.
    fn pairs<A: Ord, B>(&self, a: impl Fn(&ArrayRef, usize) -> A, b: impl Fn(&ArrayRef, usize) -> B) -> Vec<(A, B)> {
        let mut out = Vec::new();
        for rows in &self.rows {
            let (first, second) = (rows.column(0), rows.column(1));
            let complete_rows = (0..rows.len()).filter(|row| first.is_valid(*row) && second.is_valid(*row));
            out.extend(complete_rows.map(|row| (a(first, row), b(second, row))));
        }
        out
    }

    fn run_test(&self) -> HypothesisTestResult {
        let text = |column: &ArrayRef, row: usize| column.as_string::<i32>().value(row).to_owned();
        let number = |column: &ArrayRef, row: usize| column.as_primitive::<Float64Type>().value(row);
        let numbers = || {
            // `pairs` requires `Ord`, which `f64` lacks, so the first column is passed as bits.
            let pairs = self.pairs(|column, row| number(column, row).to_bits(), number);
            let mut pairs: Vec<(f64, f64)> = pairs.into_iter().map(|(x, y)| (f64::from_bits(x), y)).collect();
            pairs.retain(|(x, y)| x.is_finite() && y.is_finite());
            pairs.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.total_cmp(&b.1)));
            pairs
        };
        let groups = || {
            let mut groups: BTreeMap<String, Vec<f64>> = BTreeMap::new();
            for (group, x) in self.pairs(text, number).into_iter().filter(|(_, x)| x.is_finite()) {
                groups.entry(group).or_default().push(x);
            }
            groups.values_mut().for_each(|values| values.sort_by(f64::total_cmp));
            groups
        };
        match self.test.statistic {
            TestStatistic::Pearson => association::pearson(&numbers()),
            TestStatistic::Spearman => association::spearman(&numbers()),
            TestStatistic::Kendall => association::kendall(&numbers()),
            TestStatistic::ChiSquared => association::contingency_table(&self.pairs(text, text)).test(),
            TestStatistic::MutualInformation => association::mutual_information(&self.pairs(text, text)),
            TestStatistic::Anova => association::anova(&groups()),
            TestStatistic::KolmogorovSmirnov => association::kolmogorov_smirnov(&groups()),
            TestStatistic::ChiSquaredFit => association::chi_squared_fit(&numbers()),
            TestStatistic::KsNormal => {
                association::kolmogorov_smirnov_fit(numbers().iter().map(|(z, _)| normal_cdf(*z)).collect())
            }
            TestStatistic::KsUniform => {
                association::kolmogorov_smirnov_fit(numbers().iter().map(|(u, _)| u.clamp(0.0, 1.0)).collect())
            }
        }
    }
}

impl Accumulator for HypothesisTestAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        match values {
            [only] => self.add(&[Arc::clone(only), Arc::clone(only)]),
            [_, _] => self.add(values),
            _ => exec_err!("{} takes {}", self.test.name, self.test.arity().1),
        }
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for rows in states[0].as_list::<i32>().iter().flatten() {
            self.rows.push(rows.as_struct().clone());
        }
        Ok(())
    }

    /// Returns null if the statistic is undefined, for example for an empty group.
    fn evaluate(&mut self) -> Result<ScalarValue> {
        let rows: usize = self.rows.iter().map(Array::len).sum();
        let tested = if rows == 0 { HypothesisTestResult { statistic: f64::NAN, p_value: f64::NAN } } else { self.run_test() };
        let value = if self.test.returns_p_value { tested.p_value } else { tested.statistic };
        Ok(ScalarValue::Float64((!value.is_nan()).then_some(value)))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let parts: Vec<&dyn Array> = self.rows.iter().map(|rows| rows as &dyn Array).collect();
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
