//! Lightweight compression of shuffled columns: frame of reference for numbers and times, and dictionaries.
//!
//! A *packed batch* is an Arrow batch of one row, so that it travels in Arrow's IPC format like any other. For each
//! column it has a list with the values that are left as they are: all of them, the distinct ones, or none. Its last
//! column holds the row count, and then each column's [`PackedEncoding`] and integers.
//!
//! Integers are stored as their differences from the smallest one, with all first bytes before all second bytes. LZ4
//! then skips the random bytes quickly, and finds long runs in the high bytes of sorted columns.

use std::hash::Hash;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayData, ArrayRef, AsArray, BinaryArray, ListArray, RecordBatch, RecordBatchOptions, UInt32Array, make_array,
    new_empty_array,
};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer};
use arrow::compute::{TakeOptions, take};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use datafusion::common::{DataFusionError, HashMap, Result, exec_datafusion_err};

use super::partitioner::compact;

/// The key in the metadata of a schema that marks it as packed.
const PACKED_KEY: &str = "sheaf.packed";
/// The fewest rows for which packing saves more than its header takes.
const MIN_ROWS: usize = 16;
/// A dictionary is given up once it has this many values more than a quarter of the rows so far.
const DICTIONARY_ALLOWANCE: usize = 384;
/// The factors that are tried to turn floats, such as prices, into integers.
const DECIMAL_SCALES: [f64; 5] = [1.0, 1e1, 1e2, 1e3, 1e4];

/// The representation of a column in a packed batch.
#[derive(Debug, Clone, Copy)]
enum PackedEncoding {
    /// The list has all values.
    Plain,
    /// The list has the distinct values, and the integers are positions in it.
    Dictionary,
    /// The list is empty. The integers are the values, after the position of their decimal scale and a validity bitmap.
    Integers,
}

const ENCODINGS: [PackedEncoding; 3] = [PackedEncoding::Plain, PackedEncoding::Dictionary, PackedEncoding::Integers];

/// Returns the schema of the packed batches.
pub fn pack_schema(schema: &Schema) -> Schema {
    let lists = schema.fields().iter().map(|field| {
        let item = create_item_field(field.data_type());
        field.as_ref().clone().with_data_type(DataType::List(item))
    });
    let fields: Vec<Field> = lists.chain([Field::new(PACKED_KEY, DataType::Binary, false)]).collect();
    let mut packed = Schema::new_with_metadata(fields, schema.metadata().clone());
    packed.metadata.insert(PACKED_KEY.to_owned(), String::new());
    packed
}

/// Returns the original schema, or `None` if this one is not packed.
pub fn unpack_schema(packed: &Schema) -> Option<SchemaRef> {
    let mut metadata = packed.metadata().clone();
    metadata.remove(PACKED_KEY)?;
    let fields = packed.fields().iter().filter_map(|field| match field.data_type() {
        DataType::List(item) => Some(field.as_ref().clone().with_data_type(item.data_type().clone())),
        _ => None,
    });
    Some(Arc::new(Schema::new_with_metadata(fields.collect::<Vec<_>>(), metadata)))
}

fn create_item_field(data_type: &DataType) -> FieldRef {
    Arc::new(Field::new("", data_type.clone(), true))
}

/// Packs a batch. Only the columns of the result have a meaning; their schema is that of [`pack_schema`].
pub fn pack_batch(batch: &RecordBatch) -> Result<RecordBatch> {
    let mut bytes = (batch.num_rows() as u64).to_le_bytes().to_vec();
    let mut columns: Vec<ArrayRef> = Vec::with_capacity(batch.num_columns() + 1);
    for column in batch.columns() {
        let values = pack_column(column, &mut bytes)?;
        let offsets = OffsetBuffer::from_lengths([values.len()]);
        columns.push(Arc::new(ListArray::try_new(create_item_field(values.data_type()), offsets, values, None)?));
    }
    columns.push(Arc::new(BinaryArray::try_new(OffsetBuffer::from_lengths([bytes.len()]), Buffer::from_vec(bytes), None)?));
    Ok(RecordBatch::try_from_iter(columns.into_iter().map(|column| ("", column)))?)
}

/// Restores a batch whose schema is `schema`.
pub fn unpack_batch(packed: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let (last, lists) = packed.columns().split_last().ok_or_else(report_damage)?;
    let mut bytes = last.as_binary_opt::<i32>().ok_or_else(report_damage)?.value_data();
    let rows = u64::from_le_bytes(read_array(&mut bytes)?) as usize;

    let mut columns = Vec::with_capacity(lists.len());
    for list in lists {
        let values = list.as_list_opt::<i32>().ok_or_else(report_damage)?.values();
        columns.push(unpack_column(values, rows, &mut bytes)?);
    }
    Ok(RecordBatch::try_new_with_options(Arc::clone(schema), columns, &RecordBatchOptions::new().with_row_count(Some(rows)))?)
}

/// Appends the packed part of a column to `bytes`, and returns the values for its list.
fn pack_column(column: &ArrayRef, bytes: &mut Vec<u8>) -> Result<ArrayRef> {
    let dictionary = match column.data_type() {
        _ if column.len() < MIN_ROWS => None,
        DataType::Utf8 => build_dictionary(column.as_string::<i32>().iter()),
        DataType::LargeUtf8 => build_dictionary(column.as_string::<i64>().iter()),
        // Short strings lie within their views, which are quicker to compare.
        DataType::Utf8View if column.as_string_view().data_buffers().is_empty() => {
            build_dictionary(mask_nulls(column.as_string_view().views(), column.nulls()))
        }
        DataType::Utf8View => build_dictionary(column.as_string_view().iter()),
        _ => match IntegerColumn::convert(column) {
            Some(integers) => {
                let range = IntegerRange::measure(&integers.values);
                // The positions in a dictionary take up to two bytes themselves.
                let dictionary =
                    (range.width > 2).then(|| build_dictionary(mask_nulls(&integers.values, column.nulls()))).flatten();
                if dictionary.is_none() && 4 * range.width <= 3 * integers.value_bytes.min(size_of::<i64>()) {
                    integers.write(range, column.nulls(), bytes);
                    return Ok(new_empty_array(column.data_type()));
                }
                dictionary
            }
            None => None,
        },
    };

    let Some((first_rows, positions)) = dictionary else {
        bytes.push(PackedEncoding::Plain as u8);
        return Ok(Arc::clone(column));
    };
    bytes.push(PackedEncoding::Dictionary as u8);
    IntegerRange::measure(&positions).write(&positions, bytes);
    compact(take(column, &first_rows, None)?)
}

fn unpack_column(values: &ArrayRef, rows: usize, bytes: &mut &[u8]) -> Result<ArrayRef> {
    let [encoding] = read_array(bytes)?;
    match ENCODINGS.get(usize::from(encoding)).ok_or_else(report_damage)? {
        PackedEncoding::Plain => Ok(Arc::clone(values)),
        PackedEncoding::Dictionary => {
            let positions =
                UInt32Array::from_iter_values(read_integers(rows, bytes)?.into_iter().map(|position| position as u32));
            Ok(take(values, &positions, Some(TakeOptions { check_bounds: true }))?)
        }
        PackedEncoding::Integers => IntegerColumn::read(values.data_type(), rows, bytes),
    }
}

fn mask_nulls<'a, T: Copy>(values: &'a [T], nulls: Option<&'a NullBuffer>) -> impl ExactSizeIterator<Item = Option<T>> + 'a {
    values.iter().enumerate().map(move |(row, value)| nulls.is_none_or(|nulls| nulls.is_valid(row)).then_some(*value))
}

/// Returns the first row of each distinct value, and each row's position among those, if the values repeat often enough.
fn build_dictionary<T: Hash + Eq>(values: impl ExactSizeIterator<Item = T>) -> Option<(UInt32Array, Vec<i64>)> {
    let rows = values.len();
    let mut known: HashMap<T, u32> = HashMap::with_capacity(rows.min(2 * DICTIONARY_ALLOWANCE));
    let mut first_rows: Vec<u32> = Vec::new();
    let mut positions = Vec::with_capacity(rows);
    for (row, value) in values.enumerate() {
        let position = *known.entry(value).or_insert_with(|| {
            first_rows.push(row as u32);
            first_rows.len() as u32 - 1
        });
        if first_rows.len() > (rows / 2).min(DICTIONARY_ALLOWANCE + row / 4) {
            return None;
        }
        positions.push(i64::from(position));
    }
    Some((first_rows.into(), positions))
}

/// The values of a fixed-width column as integers, from which their bits can be restored.
struct IntegerColumn {
    /// A null has the value of another row, so that it does not widen the range.
    values: Vec<i64>,
    /// The size of a value in the column.
    value_bytes: usize,
    /// The position in [`DECIMAL_SCALES`] of the factor by which floats were multiplied. Otherwise the integers are bits.
    scale: Option<u8>,
}

impl IntegerColumn {
    fn convert(column: &ArrayRef) -> Option<Self> {
        let value_bytes = column.data_type().primitive_width()?;
        let data = column.to_data();
        let rows = column.len();
        let mut values: Vec<i64> = match column.data_type() {
            // Intervals are structs, whose buffers are less aligned than those of integers of their size.
            DataType::Interval(_) => return None,
            _ if value_bytes == 4 => data.buffer::<i32>(0)[..rows].iter().copied().map(i64::from).collect(),
            _ if value_bytes == 8 => data.buffer::<i64>(0)[..rows].to_vec(),
            _ if value_bytes == 16 => try_map(&data.buffer::<i128>(0)[..rows], |value| i64::try_from(value).ok())?,
            _ => return None,
        };
        if let Some(nulls) = column.nulls() {
            let filler = nulls.valid_indices().next().map_or(0, |row| values[row]);
            values.iter_mut().zip(nulls).filter(|(_, is_valid)| !is_valid).for_each(|(value, _)| *value = filler);
        }

        if *column.data_type() == DataType::Float64 {
            for (factor, scale) in DECIMAL_SCALES.into_iter().zip(0..) {
                if let Some(values) = try_map(&values, |bits| scale_float(f64::from_bits(bits as u64), factor)) {
                    return Some(Self { values, value_bytes, scale: Some(scale) });
                }
            }
        }
        Some(Self { values, value_bytes, scale: None })
    }

    fn write(&self, range: IntegerRange, nulls: Option<&NullBuffer>, bytes: &mut Vec<u8>) {
        let nulls = nulls.filter(|nulls| nulls.null_count() > 0);
        bytes.extend([PackedEncoding::Integers as u8, self.scale.unwrap_or(u8::MAX), u8::from(nulls.is_some())]);
        if let Some(nulls) = nulls {
            bytes.extend_from_slice(&nulls.inner().sliced()[..nulls.len().div_ceil(8)]);
        }
        range.write(&self.values, bytes);
    }

    fn read(data_type: &DataType, rows: usize, bytes: &mut &[u8]) -> Result<ArrayRef> {
        let [scale, has_nulls] = read_array(bytes)?;
        let bitmap = (has_nulls != 0).then(|| bytes.split_off(..rows.div_ceil(8)).ok_or_else(report_damage)).transpose()?;
        let nulls = bitmap.map(|bitmap| NullBuffer::new(BooleanBuffer::new(Buffer::from_slice_ref(bitmap), 0, rows)));

        let values = read_integers(rows, bytes)?;
        let buffer = match (DECIMAL_SCALES.get(usize::from(scale)), data_type.primitive_width()) {
            (Some(factor), _) => Buffer::from_vec(values.into_iter().map(|value| value as f64 / factor).collect()),
            (None, Some(4)) => Buffer::from_vec(values.iter().map(|value| *value as i32).collect()),
            (None, Some(16)) => Buffer::from_vec(values.into_iter().map(i128::from).collect()),
            (None, _) => Buffer::from_vec(values),
        };
        Ok(make_array(ArrayData::builder(data_type.clone()).len(rows).add_buffer(buffer).nulls(nulls).build()?))
    }
}

/// Returns the integer whose quotient by `factor` has exactly the bits of `value`.
fn scale_float(value: f64, factor: f64) -> Option<i64> {
    let integer = (value * factor + 0.5_f64.copysign(value)) as i64;
    ((integer as f64 / factor).to_bits() == value.to_bits()).then_some(integer)
}

/// Converts all values, or none. Unlike `collect`, it allocates once.
fn try_map<T: Copy>(values: &[T], convert: impl Fn(T) -> Option<i64>) -> Option<Vec<i64>> {
    let mut converted = Vec::with_capacity(values.len());
    for value in values {
        converted.push(convert(*value)?);
    }
    Some(converted)
}

/// The frame of reference of some integers.
#[derive(Debug, Clone, Copy)]
struct IntegerRange {
    min: i64,
    /// The number of bytes in the largest difference from `min`.
    width: usize,
}

impl IntegerRange {
    fn measure(values: &[i64]) -> Self {
        let (min, max) = values.iter().fold((i64::MAX, i64::MIN), |(min, max), value| (min.min(*value), max.max(*value)));
        let bits = u64::BITS - max.abs_diff(min).leading_zeros();
        Self { min, width: bits.div_ceil(8) as usize }
    }

    fn write(self, values: &[i64], bytes: &mut Vec<u8>) {
        bytes.extend(self.min.to_le_bytes());
        bytes.push(self.width as u8);
        for shift in (0..self.width).map(|byte| 8 * byte) {
            bytes.extend(values.iter().map(|value| (value.wrapping_sub(self.min) as u64 >> shift) as u8));
        }
    }
}

fn read_integers(rows: usize, bytes: &mut &[u8]) -> Result<Vec<i64>> {
    let min = i64::from_le_bytes(read_array(bytes)?);
    let [width] = read_array(bytes)?;
    let mut values = vec![min; rows];
    for shift in (0..u64::BITS).step_by(8).take(usize::from(width)) {
        let plane = bytes.split_off(..rows).ok_or_else(report_damage)?;
        for (value, byte) in values.iter_mut().zip(plane) {
            *value = value.wrapping_add(i64::from(*byte) << shift);
        }
    }
    Ok(values)
}

fn read_array<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk().ok_or_else(report_damage)?;
    *bytes = rest;
    Ok(*first)
}

fn report_damage() -> DataFusionError {
    exec_datafusion_err!("a batch of shuffle data is damaged")
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use arrow::array::{Float64Array, Int64Array, NullArray, StringArray, StructArray};
    use arrow::compute::{cast, nullif};
    use arrow::datatypes::{IntervalUnit, TimeUnit};
    use arrow::ipc::reader::StreamReader;
    use arrow::ipc::writer::{IpcWriteOptions, StreamWriter};
    use arrow::ipc::{CompressionType, MetadataVersion};

    use super::*;

    const ROWS: usize = 4096;

    /// Returns pseudorandom integers below a limit.
    fn draw(limit: u64) -> impl Iterator<Item = i64> {
        let mix = |value: u64| (value ^ (value >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (1..=ROWS as u64).map(move |row| ((mix(mix(mix(row))) >> 1) % limit) as i64)
    }

    fn to_column(values: impl Iterator<Item = i64>, data_type: &DataType) -> ArrayRef {
        cast(&Int64Array::from_iter_values(values), data_type).unwrap()
    }

    fn to_floats(values: impl Iterator<Item = f64>) -> ArrayRef {
        Arc::new(Float64Array::from_iter_values(values))
    }

    fn to_strings(prefix: &str, limit: u64, data_type: &DataType) -> ArrayRef {
        cast(&StringArray::from_iter_values(draw(limit).map(|value| format!("{prefix}{value}"))), data_type).unwrap()
    }

    fn encode(schema: &Schema, batch: &RecordBatch) -> Vec<u8> {
        let options = IpcWriteOptions::try_new(16, false, MetadataVersion::V5).unwrap();
        let options = options.try_with_compression(Some(CompressionType::LZ4_FRAME)).unwrap();
        let mut writer = StreamWriter::try_new_with_options(Vec::new(), schema, options).unwrap();
        writer.write(batch).unwrap();
        writer.into_inner().unwrap()
    }

    /// Checks that a batch survives packing and the IPC format, and returns its size.
    fn check_round_trip(batch: &RecordBatch) -> usize {
        let bytes = encode(&pack_schema(&batch.schema()), &pack_batch(batch).unwrap());
        let packed = StreamReader::try_new(bytes.as_slice(), None).unwrap().next().unwrap().unwrap();
        let schema = unpack_schema(&packed.schema()).unwrap();
        // Arrow compares floats by their bits.
        assert_eq!(&unpack_batch(&packed, &schema).unwrap(), batch);
        bytes.len()
    }

    #[test]
    fn every_value_keeps_its_bits() {
        let zoned = DataType::Timestamp(TimeUnit::Nanosecond, Some("+00:00".into()));
        let mut columns: Vec<ArrayRef> = vec![Arc::new(NullArray::new(ROWS))];
        for limit in [1, 2, 256, 257, 70_000, 1 << 31, 1 << 47, u64::MAX] {
            use DataType as T;
            let types =
                [T::Int8, T::Int32, T::UInt32, T::Int64, T::UInt64, T::Float32, T::Float64, T::Boolean, T::Decimal128(38, 2)];
            for data_type in types.iter().chain([&zoned, &T::Decimal256(60, 2)]) {
                columns.push(to_column(draw(limit), data_type));
                columns.push(to_column(draw(limit).map(|value| value - (limit / 2) as i64), data_type));
            }
            columns.push(to_column(draw(limit).map(|value| value.wrapping_mul(0x0123_4567_89ab_cdef)), &T::Int64));
            columns.extend([3.0, 100.0, -1e4, 1e-300].map(|divisor| to_floats(draw(limit).map(|value| value as f64 / divisor))));
            let dictionary = T::Dictionary(Box::new(T::Int32), Box::new(T::Utf8));
            for data_type in [T::Utf8, T::LargeUtf8, T::Utf8View, T::Binary, dictionary] {
                columns.extend(["", "é", "a prefix that no view can hold "].map(|prefix| to_strings(prefix, limit, &data_type)));
            }
        }
        for special in [-0.0, f64::NAN, -f64::NAN, f64::INFINITY, f64::MAX, f64::MIN_POSITIVE, 2f64.powi(63), -(2f64.powi(63))] {
            columns.push(to_floats(draw(900).map(|value| if value == 7 { special } else { value as f64 })));
        }
        columns.push(to_column(draw(2).map(|value| if value == 0 { i64::MIN } else { i64::MAX }), &DataType::Int64));
        let durations = to_column(draw(5), &DataType::Duration(TimeUnit::Second));
        columns.push(cast(&durations, &DataType::Interval(IntervalUnit::MonthDayNano)).unwrap());
        columns.push(cast(&columns[7], &DataType::new_list(columns[7].data_type().clone(), true)).unwrap());
        columns.push(Arc::new(StructArray::try_from(vec![("a", Arc::clone(&columns[7]))]).unwrap()));

        // No nulls, some nulls, and only nulls.
        for limit in [None, Some(5), Some(1)] {
            let mask = draw(limit.unwrap_or(1)).map(|value| Some(limit.is_some() && value == 0)).collect();
            let masked = columns.iter().map(|column| match column.data_type() {
                DataType::Null => Arc::clone(column),
                _ => nullif(column, &mask).unwrap(),
            });
            let batch =
                RecordBatch::try_from_iter(masked.enumerate().map(|(index, column)| (index.to_string(), column))).unwrap();
            for (offset, rows) in [(0, ROWS), (3, 1001), (9, MIN_ROWS), (1, 1)] {
                check_round_trip(&batch.slice(offset, rows));
            }
        }
    }

    #[test]
    fn a_batch_without_columns_keeps_its_rows() {
        let options = RecordBatchOptions::new().with_row_count(Some(77));
        check_round_trip(&RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options).unwrap());
        assert_eq!(unpack_schema(&Schema::empty()), None);
    }

    #[test]
    fn usual_columns_take_fewer_bytes_than_with_lz4_alone() {
        let time = DataType::Timestamp(TimeUnit::Microsecond, None);
        let day = 86_400_000_000;
        let cases = [
            ("keys", to_column(draw(8_000_000), &DataType::Int64)),
            ("sorted keys", to_column(draw(32).zip(0..).map(|(noise, row)| 32 * row + noise), &DataType::Int64)),
            ("quantities", to_column(draw(20), &DataType::Int64)),
            ("times", to_column(draw(day as u64).map(|value| 20_000 * day + value), &time)),
            ("days", to_column(draw(90).map(|value| (20_000 + value) * day), &time)),
            ("prices", to_floats(draw(100_000).map(|value| value as f64 / 100.0))),
            ("decimals", to_column(draw(500), &DataType::Decimal128(15, 2))),
            ("countries", to_strings("C", 40, &DataType::Utf8View)),
            ("categories", to_strings("a longer category ", 300, &DataType::Utf8)),
        ];
        for (name, column) in cases {
            let batch = RecordBatch::try_from_iter([(name, column)]).unwrap();
            let unpacked_bytes = encode(&batch.schema(), &batch).len();
            let packed_bytes = check_round_trip(&batch);
            assert!(packed_bytes < unpacked_bytes, "{name}: {packed_bytes} bytes instead of {unpacked_bytes}");
        }
    }
}
