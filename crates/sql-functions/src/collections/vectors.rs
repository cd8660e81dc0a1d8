//! Spark ML vectors, which are structs of `type` (0 for sparse, 1 for dense), `size`, `indices` and `values`.
//!
//! Spark has no SQL functions for them. `pyspark.ml` on Sheaf builds its operators from these.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int8Array, Int32Array, StructArray};
use arrow::datatypes::{DataType, Field, Fields, Float64Type, Int32Type};
use datafusion::common::{Result, exec_err};

use super::integer_at;
use crate::polymorphic::{CallTypes, FunctionEntry, ScalarKernel, VARIADIC, scalar};
use crate::values::lists::{ElementBudget, ListColumn};
use crate::values::types::list_of;

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("ml_dense(values)", 1..=1, resolve_dense, dense, ""),
    scalar("ml_sparse(size, indices, values)", 3..=3, resolve_sparse, sparse, ""),
    scalar("ml_assemble(vector, …)", 1..=VARIADIC, resolve_vectors, assemble, ""),
    scalar("ml_to_array(vector)", 1..=1, |call| resolve_vectors(call).map(|_| list_of(DataType::Float64)), to_array, ""),
];

/// The index and the value of an element.
type Entry = (usize, f64);

fn vector_fields() -> Fields {
    Fields::from(vec![
        Field::new("type", DataType::Int8, true),
        Field::new("size", DataType::Int32, true),
        Field::new("indices", list_of(DataType::Int32), true),
        Field::new("values", list_of(DataType::Float64), true),
    ])
}

fn coerce_elements(call: &mut CallTypes<'_>, index: usize, to: DataType) -> Result<()> {
    let element = call.element(index)?;
    if !element.is_numeric() && !element.is_null() {
        return call.reject(index, "an array of numbers");
    }
    call.types[index] = list_of(to);
    Ok(())
}

fn resolve_dense(call: &mut CallTypes<'_>) -> Result<DataType> {
    coerce_elements(call, 0, DataType::Float64)?;
    Ok(DataType::Struct(vector_fields()))
}

fn resolve_sparse(call: &mut CallTypes<'_>) -> Result<DataType> {
    call.coerce(0, DataType::Int64)?;
    coerce_elements(call, 1, DataType::Int32)?;
    coerce_elements(call, 2, DataType::Float64)?;
    Ok(DataType::Struct(vector_fields()))
}

fn resolve_vectors(call: &mut CallTypes<'_>) -> Result<DataType> {
    let expected = vector_fields();
    let has_names = |fields: &Fields| fields.iter().map(|field| field.name()).eq(expected.iter().map(|field| field.name()));
    let is_vector = |argument: &DataType| matches!(argument, DataType::Struct(fields) if has_names(fields));
    if let Some(index) = call.types.iter().position(|argument| !is_vector(argument)) {
        return call.reject(index, "a vector");
    }
    call.types.fill(DataType::Struct(vector_fields()));
    Ok(DataType::Struct(vector_fields()))
}

fn read_values(array: &ArrayRef) -> Result<ListColumn> {
    let values = ListColumn::new(array)?;
    if values.values.null_count() > 0 {
        return exec_err!("a vector cannot contain null; replace it with a number or NaN");
    }
    Ok(values)
}

/// The stored elements of a column of vectors. A row without indices is dense.
struct VectorColumn {
    sizes: Vec<Option<i64>>,
    indices: ListColumn,
    values: ListColumn,
}

impl VectorColumn {
    fn new(array: &ArrayRef) -> Result<Self> {
        let (_, columns) = array.as_struct().flatten();
        let sizes = columns[1].as_primitive::<Int32Type>().iter().map(|size| size.map(i64::from)).collect();
        Ok(Self { sizes, indices: ListColumn::new(&columns[2])?, values: read_values(&columns[3])? })
    }

    /// Appends the entries of a row with `offset` added to their indices, except those whose index is null. Returns the size
    /// of the vector, or `None` if it is null.
    fn read(&self, row: usize, offset: usize, entries: &mut Vec<Entry>) -> Result<Option<usize>> {
        let Some(range) = self.values.range(row) else { return Ok(None) };
        let values = &self.values.values.as_primitive::<Float64Type>().values()[range];
        let Some(positions) = self.indices.range(row) else {
            entries.extend((offset..).zip(values.iter().copied()));
            return Ok(Some(values.len()));
        };
        let Some(size) = self.sizes[row].filter(|size| *size >= 0 && positions.len() == values.len()) else {
            return exec_err!("a sparse vector needs a size of at least 0, and one value for each index");
        };
        let indices = self.indices.values.as_primitive::<Int32Type>();
        for (position, value) in positions.zip(values).filter(|(position, _)| indices.is_valid(*position)) {
            let index = i64::from(indices.value(position));
            if !(0..size).contains(&index) {
                return exec_err!("the index {index} is out of bounds for a vector of size {size}");
            }
            entries.push((offset + index as usize, *value));
        }
        Ok(Some(size as usize))
    }
}

#[derive(Default)]
struct VectorBuilder {
    sizes: Vec<Option<i32>>,
    indices: Vec<i32>,
    values: Vec<f64>,
    lengths: Vec<Option<usize>>,
}

impl VectorBuilder {
    fn push_null(&mut self) {
        self.sizes.push(None);
        self.lengths.push(None);
    }

    fn push_dense(&mut self, size: usize, entries: &[Entry]) {
        let start = self.values.len();
        self.values.resize(start + size, 0.0);
        for &(index, value) in entries {
            self.values[start + index] = value;
        }
        self.sizes.push(None);
        self.lengths.push(Some(size));
    }

    fn push_sparse(&mut self, size: usize, entries: &[Entry]) -> Result<()> {
        let Ok(size) = i32::try_from(size) else { return exec_err!("a vector cannot have {size} elements") };
        self.indices.extend(entries.iter().map(|entry| entry.0 as i32));
        self.values.extend(entries.iter().map(|entry| entry.1));
        self.sizes.push(Some(size));
        self.lengths.push(Some(entries.len()));
        Ok(())
    }

    fn finish(self) -> Result<ArrayRef> {
        let values = ListColumn::from_lengths(Arc::new(Float64Array::from(self.values)), &self.lengths);
        build_vectors(self.sizes, self.indices, values)
    }
}

/// Builds vectors that are sparse in the rows with a size. `indices` has the indices of those rows.
fn build_vectors(sizes: Vec<Option<i32>>, indices: Vec<i32>, values: ListColumn) -> Result<ArrayRef> {
    let types: Int8Array =
        sizes.iter().zip(values.ranges()).map(|(size, range)| range.map(|_| i8::from(size.is_none()))).collect();
    let lengths: Vec<Option<usize>> =
        sizes.iter().zip(values.ranges()).map(|(size, range)| size.and(range).map(|range| range.len())).collect();
    let indices = ListColumn::from_lengths(Arc::new(Int32Array::from(indices)), &lengths);
    let nulls = values.nulls.clone();
    let columns: Vec<ArrayRef> =
        vec![Arc::new(types), Arc::new(Int32Array::from(sizes)), indices.into_array()?, values.into_array()?];
    Ok(Arc::new(StructArray::try_new(vector_fields(), columns, nulls)?))
}

fn dense(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    build_vectors(vec![None; args[0].len()], Vec::new(), read_values(&args[0])?)
}

/// Builds sparse vectors from entries in any order. The values of a repeated index are added up.
fn sparse(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let sizes = (0..args[0].len()).map(|row| integer_at(&args[0], row)).collect();
    let column = VectorColumn { sizes, indices: ListColumn::new(&args[1])?, values: read_values(&args[2])? };
    let mut builder = VectorBuilder::default();
    let mut entries: Vec<Entry> = Vec::new();
    for row in 0..args[0].len() {
        entries.clear();
        let Some(size) = column.read(row, 0, &mut entries)?.filter(|_| args[1].is_valid(row)) else {
            builder.push_null();
            continue;
        };
        entries.sort_by_key(|entry| entry.0);
        entries.dedup_by(|later, first| {
            if later.0 == first.0 {
                first.1 += later.1;
            }
            later.0 == first.0
        });
        builder.push_sparse(size, &entries)?;
    }
    builder.finish()
}

/// Concatenates vectors, and chooses the smaller of the two forms by the rule of Spark's `Vector.compressed`.
fn assemble(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let columns = args.iter().map(VectorColumn::new).collect::<Result<Vec<_>>>()?;
    let mut builder = VectorBuilder::default();
    let mut entries: Vec<Entry> = Vec::new();
    for row in 0..args[0].len() {
        entries.clear();
        let mut total = Some(0_usize);
        for column in &columns {
            let Some(offset) = total else { break };
            total = column.read(row, offset, &mut entries)?.map(|size| offset + size);
        }
        entries.retain(|entry| entry.1 != 0.0);
        match total {
            None => builder.push_null(),
            Some(size) if 3 * entries.len() + 4 < 2 * size => builder.push_sparse(size, &entries)?,
            Some(size) => builder.push_dense(size, &entries),
        }
    }
    builder.finish()
}

fn to_array(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let column = VectorColumn::new(&args[0])?;
    if column.indices.ranges().all(|range| range.is_none()) {
        return column.values.into_array();
    }
    let mut builder = VectorBuilder::default();
    let mut budget = ElementBudget::default();
    let mut entries: Vec<Entry> = Vec::new();
    for row in 0..args[0].len() {
        entries.clear();
        match column.read(row, 0, &mut entries)? {
            None => builder.push_null(),
            Some(size) => {
                budget.reserve(size.saturating_sub(entries.len()) as u128, size_of::<f64>())?;
                builder.push_dense(size, &entries);
            }
        }
    }
    ListColumn::from_lengths(Arc::new(Float64Array::from(builder.values)), &builder.lengths).into_array()
}
