//! The smallest and largest values of columns in each file of a remote table, by which planning skips files.
//!
//! Planning has read every footer. Without these bounds, a task would fetch each again only to find that its filter excludes
//! the file.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, StringArray};
use arrow::compute::{cast, max, max_string, min, min_string};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::pruning::PruningStatistics;
use datafusion::common::{Column, ScalarValue};
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use serde::{Deserialize, Serialize};

use super::ParquetFile;
use crate::types::{self, ColumnSpec};

/// The number of leading columns that have bounds, as in a Delta table.
pub(super) const MAX_BOUNDED_COLUMNS: usize = 32;
/// The size of the longest string that is kept as a bound.
const MAX_BOUND_BYTES: usize = 64;

/// The bounds of one column in one file. Dates and times are integers in the unit of the column's type.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ColumnBounds {
    Integers([i64; 2]),
    Strings(Box<[String; 2]>),
}

impl ColumnBounds {
    /// Returns the bounds of a column with reliable statistics, if all row groups have them.
    pub(super) fn find(file: &ParquetFile, column: usize) -> Option<Self> {
        let field = file.schema().field(column);
        let data_type = types::parse(&file.column_type_name(column))?;
        let is_integer = |data_type: &DataType| {
            (data_type.is_integer() && *data_type != DataType::UInt64)
                || matches!(data_type, DataType::Date32 | DataType::Timestamp(..))
        };
        let stored = field.data_type();
        if !(is_integer(stored) && is_integer(&data_type) || stored.is_string() && data_type.is_string()) {
            return None;
        }
        let converter =
            StatisticsConverter::try_new(field.name(), file.schema(), file.metadata().file_metadata().schema_descr()).ok()?;
        let convert = |bounds: ArrayRef| {
            let common_type = if data_type.is_string() { DataType::Utf8 } else { DataType::Int64 };
            cast(&cast(&bounds, &data_type).ok()?, &common_type).ok().filter(|bounds| bounds.null_count() == 0)
        };
        let lower = convert(converter.row_group_mins(file.metadata().row_groups()).ok()?)?;
        let upper = convert(converter.row_group_maxes(file.metadata().row_groups()).ok()?)?;
        if !data_type.is_string() {
            return Some(Self::Integers([min(lower.as_primitive::<Int64Type>())?, max(upper.as_primitive::<Int64Type>())?]));
        }
        let bounds = [min_string(lower.as_string::<i32>())?, max_string(upper.as_string::<i32>())?];
        bounds.iter().all(|bound| bound.len() <= MAX_BOUND_BYTES).then(|| Self::Strings(Box::new(bounds.map(str::to_owned))))
    }
}

/// The bounds of a table's files. Each file is one container.
pub struct FileBounds<'a> {
    pub(super) table_columns: &'a [ColumnSpec],
    pub(super) file_columns: &'a [Arc<[ColumnSpec]>],
    pub(super) bounds: &'a [Vec<Option<ColumnBounds>>],
}

impl FileBounds<'_> {
    /// Returns the lower (0) or upper (1) bounds of a column. A file that stores it elsewhere or in another type has none.
    fn collect(&self, name: &Column, side: usize) -> Option<ArrayRef> {
        let (index, column) = self.table_columns.iter().enumerate().find(|(_, column)| column.name == name.name)?;
        let data_type = types::parse(&column.kind).filter(|_| !column.prefers_directory)?;
        let bounds = self.bounds.iter().zip(self.file_columns).map(|(bounds, columns)| {
            columns.get(index).filter(|own| own.name == column.name && own.kind == column.kind)?;
            bounds.get(index)?.as_ref()
        });
        let values: ArrayRef = if data_type.is_string() {
            let strings = bounds.map(|bounds| if let ColumnBounds::Strings(pair) = bounds? { Some(&pair[side]) } else { None });
            Arc::new(strings.collect::<StringArray>())
        } else {
            let integers = bounds.map(|bounds| if let ColumnBounds::Integers(pair) = bounds? { Some(pair[side]) } else { None });
            Arc::new(integers.collect::<Int64Array>())
        };
        cast(&values, &data_type).ok()
    }
}

impl PruningStatistics for FileBounds<'_> {
    fn min_values(&self, column: &Column) -> Option<ArrayRef> {
        self.collect(column, 0)
    }

    fn max_values(&self, column: &Column) -> Option<ArrayRef> {
        self.collect(column, 1)
    }

    fn num_containers(&self) -> usize {
        self.bounds.len()
    }

    fn null_counts(&self, _: &Column) -> Option<ArrayRef> {
        None
    }

    fn row_counts(&self) -> Option<ArrayRef> {
        None
    }

    fn contained(&self, _: &Column, _: &HashSet<ScalarValue>) -> Option<BooleanArray> {
        None
    }
}
