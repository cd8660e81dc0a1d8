//! `min` and `max` of lists, maps and structs, compared in Arrow's row format.
//!
//! DataFusion treats a null struct field as equal to any value, so its result depends on row order. It also cannot
//! compare lists whose elements are nested.

use std::collections::BTreeMap;

use arrow::array::{Array, ArrayRef};
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::DataType;
use arrow::row::{OwnedRow, RowConverter, SortField};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::Accumulator;

/// Returns the order in which `min` and `max` compare values. A null is the smallest value within a struct, as in Spark, and
/// the greatest within a list, as in PostgreSQL. The outermost type decides.
pub fn comparison_field(data_type: &DataType) -> SortField {
    let options = SortOptions { descending: false, nulls_first: matches!(data_type, DataType::Struct(_)) };
    SortField::new_with_options(data_type.clone(), options)
}

/// Finds the smallest or the greatest non-null value.
#[derive(Debug)]
pub(super) struct NestedMinMax {
    data_type: DataType,
    converter: RowConverter,
    is_max: bool,
    is_sliding: bool,
    /// The values of a sliding frame with their counts. Otherwise it has only the best value.
    candidates: BTreeMap<OwnedRow, usize>,
}

impl NestedMinMax {
    pub(super) fn create(data_type: &DataType, is_max: bool, is_sliding: bool) -> Result<Box<dyn Accumulator>> {
        let converter = RowConverter::new(vec![comparison_field(data_type)])?;
        Ok(Box::new(Self { data_type: data_type.clone(), converter, is_max, is_sliding, candidates: BTreeMap::new() }))
    }
}

impl Accumulator for NestedMinMax {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let encoded = self.converter.convert_columns(&values[..1])?;
        let rows = (0..encoded.num_rows()).filter(|row| values[0].is_valid(*row)).map(|row| encoded.row(row));
        if self.is_sliding {
            rows.for_each(|row| *self.candidates.entry(row.owned()).or_default() += 1);
            return Ok(());
        }
        let rows = rows.chain(self.candidates.keys().map(OwnedRow::row));
        let best = if self.is_max { rows.max() } else { rows.min() };
        let best = best.map(|row| (row.owned(), 1));
        self.candidates = best.into_iter().collect();
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let encoded = self.converter.convert_columns(&values[..1])?;
        for row in (0..encoded.num_rows()).filter(|row| values[0].is_valid(*row)) {
            let value = encoded.row(row).owned();
            let Some(count) = self.candidates.get_mut(&value) else {
                return internal_err!("a retracted value is not in the frame");
            };
            *count -= 1;
            if *count == 0 {
                self.candidates.remove(&value);
            }
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        self.is_sliding
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let best = if self.is_max { self.candidates.last_key_value() } else { self.candidates.first_key_value() };
        let Some((best, _)) = best else { return ScalarValue::try_from(&self.data_type) };
        // The row format decodes dictionaries as plain values.
        let decoded = self.converter.convert_rows([best.row()])?;
        ScalarValue::try_from_array(&cast(&decoded[0], &self.data_type)?, 0)
    }

    fn size(&self) -> usize {
        let values: usize = self.candidates.keys().map(|value| size_of::<OwnedRow>() + value.row().data().len()).sum();
        size_of::<Self>() + self.converter.size() + values
    }
}
