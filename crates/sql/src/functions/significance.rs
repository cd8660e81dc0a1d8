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
use sheaf_learn::association;
use sheaf_learn::distributions::normal_below;
use sheaf_learn::statistics::relations::Tested;

use crate::batches::cast_strict;

/// The statistic that a test computes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Measure {
    Pearson,
    Spearman,
    Kendall,
    ChiSquared,
    Information,
    Anova,
    KolmogorovSmirnov,
    Fit,
    Normal,
    Uniform,
}

/// An aggregate that returns a test statistic or its p-value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Test {
    name: &'static str,
    measure: Measure,
    p: bool,
}

const fn test(name: &'static str, measure: Measure, p: bool) -> Test {
    Test { name, measure, p }
}

const TESTS: [Test; 19] = [
    test("corr_p", Measure::Pearson, true),
    test("spearman", Measure::Spearman, false),
    test("spearman_p", Measure::Spearman, true),
    test("kendall", Measure::Kendall, false),
    test("kendall_p", Measure::Kendall, true),
    test("chi_squared", Measure::ChiSquared, false),
    test("chi_squared_p", Measure::ChiSquared, true),
    test("mutual_information", Measure::Information, false),
    test("mutual_information_p", Measure::Information, true),
    test("anova", Measure::Anova, false),
    test("anova_p", Measure::Anova, true),
    test("ks", Measure::KolmogorovSmirnov, false),
    test("ks_p", Measure::KolmogorovSmirnov, true),
    test("chi_squared_fit", Measure::Fit, false),
    test("chi_squared_fit_p", Measure::Fit, true),
    test("ks_normal", Measure::Normal, false),
    test("ks_normal_p", Measure::Normal, true),
    test("ks_uniform", Measure::Uniform, false),
    test("ks_uniform_p", Measure::Uniform, true),
];

/// Returns the names of all test functions.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    TESTS.iter().map(|test| test.name)
}

/// Returns all test functions.
pub(crate) fn all() -> impl Iterator<Item = Arc<AggregateUDF>> {
    TESTS.into_iter().map(|test| Arc::new(AggregateUDF::from(test)))
}

impl Test {
    /// Returns the number of arguments, and the same in words for error messages. A single argument is stored in both
    /// columns.
    fn takes(self) -> (usize, &'static str) {
        if matches!(self.measure, Measure::Normal | Measure::Uniform) { (1, "one column") } else { (2, "two columns") }
    }

    /// Returns the types that the two arguments are cast to.
    fn types(self) -> [DataType; 2] {
        match self.measure {
            Measure::Pearson | Measure::Spearman | Measure::Kendall | Measure::Fit | Measure::Normal | Measure::Uniform => {
                [DataType::Float64, DataType::Float64]
            }
            Measure::ChiSquared | Measure::Information => [DataType::Utf8, DataType::Utf8],
            Measure::Anova | Measure::KolmogorovSmirnov => [DataType::Utf8, DataType::Float64],
        }
    }

    fn fields(self) -> Fields {
        let [first, second] = self.types();
        Fields::from(vec![Field::new("a", first, true), Field::new("b", second, true)])
    }

    fn state(self) -> DataType {
        DataType::List(Arc::new(Field::new_list_field(DataType::Struct(self.fields()), true)))
    }
}

impl AggregateUDFImpl for Test {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        static TWO: LazyLock<Signature> = LazyLock::new(|| Signature::user_defined(Volatility::Immutable));
        &TWO
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        let wanted = self.types();
        let (count, columns) = self.takes();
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
        Ok(Box::new(Gathered { test: *self, rows: Vec::new() }))
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        Ok(vec![Arc::new(Field::new(format!("{}[rows]", args.name), self.state(), true))])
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
struct Gathered {
    test: Test,
    /// The buffered batches, each a struct array of both columns.
    rows: Vec<StructArray>,
}

impl Gathered {
    fn add(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let [first, second] = self.test.types();
        let columns = vec![cast_strict(&columns[0], &first)?, cast_strict(&columns[1], &second)?];
        self.rows.push(StructArray::try_new(self.test.fields(), columns, None)?);
        Ok(())
    }

    /// Returns the rows in which neither column is null, read with `a` and `b`.
    fn pairs<A: Ord, B>(&self, a: impl Fn(&ArrayRef, usize) -> A, b: impl Fn(&ArrayRef, usize) -> B) -> Vec<(A, B)> {
        let mut out = Vec::new();
        for rows in &self.rows {
            let (first, second) = (rows.column(0), rows.column(1));
            let whole = (0..rows.len()).filter(|row| first.is_valid(*row) && second.is_valid(*row));
            out.extend(whole.map(|row| (a(first, row), b(second, row))));
        }
        out
    }

    fn tested(&self) -> Tested {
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
        match self.test.measure {
            Measure::Pearson => association::pearson(&numbers()),
            Measure::Spearman => association::spearman(&numbers()),
            Measure::Kendall => association::kendall(&numbers()),
            Measure::ChiSquared => association::table(&self.pairs(text, text)).test(),
            Measure::Information => association::information(&self.pairs(text, text)),
            Measure::Anova => association::anova(&groups()),
            Measure::KolmogorovSmirnov => association::kolmogorov_smirnov(&groups()),
            Measure::Fit => association::chi_squared_fit(&numbers()),
            Measure::Normal => association::kolmogorov_smirnov_fit(numbers().iter().map(|(z, _)| normal_below(*z)).collect()),
            Measure::Uniform => association::kolmogorov_smirnov_fit(numbers().iter().map(|(u, _)| u.clamp(0.0, 1.0)).collect()),
        }
    }
}

impl Accumulator for Gathered {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        match values {
            [only] => self.add(&[Arc::clone(only), Arc::clone(only)]),
            [_, _] => self.add(values),
            _ => exec_err!("{} takes {}", self.test.name, self.test.takes().1),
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
        let tested = if rows == 0 { Tested { score: f64::NAN, p: f64::NAN } } else { self.tested() };
        let value = if self.test.p { tested.p } else { tested.score };
        Ok(ScalarValue::Float64((!value.is_nan()).then_some(value)))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let parts: Vec<&dyn Array> = self.rows.iter().map(|rows| rows as &dyn Array).collect();
        let all: ArrayRef = match parts.is_empty() {
            true => Arc::new(StructArray::new_null(self.test.fields(), 0)),
            false => arrow::compute::concat(&parts)?,
        };
        let DataType::List(field) = self.test.state() else { return exec_err!("{} has no state", self.test.name) };
        let lengths = arrow::buffer::OffsetBuffer::from_lengths([all.len()]);
        Ok(vec![ScalarValue::List(Arc::new(ListArray::try_new(field, lengths, all, None)?))])
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.rows.iter().map(Array::get_array_memory_size).sum::<usize>()
    }
}
