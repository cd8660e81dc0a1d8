//! Encodes manifests and manifest lists of Iceberg's format version 2 as Avro files.
//!
//! arrow-avro cannot write their field IDs and headers. A record is only its fields in order, so each function that encodes
//! one stands beside that of its schema. The numbers are the field IDs of the Iceberg specification.

use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use serde_json::{Value, json};

use super::layout::{IcebergLayout, LayoutField};
use super::manifests::{EntryStatus, ManifestEntry, ManifestReference, ManifestSummary, PackedBounds, PartitionRange};
use super::values::encode_binary;

/// The marker after the header and after each block. Readers use it only as a check.
const SYNC_MARKER: &[u8; 16] = b"sheaf.avro.block";
const BLOCK_RECORDS: usize = 1_000;

/// The bytes of Avro values.
#[derive(Default)]
struct AvroEncoder(Vec<u8>);

impl AvroEncoder {
    /// Adds an int or a long.
    fn long(&mut self, value: i64) {
        prost::encoding::encode_varint(((value << 1) ^ (value >> 63)) as u64, &mut self.0);
    }

    fn bytes(&mut self, value: &[u8]) {
        self.long(value.len() as i64);
        self.0.extend_from_slice(value);
    }

    /// Adds a union of null and one other type.
    fn optional<T>(&mut self, value: Option<T>, add: impl FnOnce(&mut Self, T)) {
        self.long(i64::from(value.is_some()));
        if let Some(value) = value {
            add(self, value);
        }
    }

    /// Adds an array or a map.
    fn list<T>(&mut self, items: impl ExactSizeIterator<Item = T>, mut add: impl FnMut(&mut Self, T)) {
        if items.len() > 0 {
            self.long(items.len() as i64);
            items.for_each(|item| add(self, item));
        }
        self.long(0);
    }
}

fn encode_file<T>(schema: &Value, properties: &[(&str, String)], records: &[T], add: impl Fn(&mut AvroEncoder, &T)) -> Vec<u8> {
    let mut header =
        vec![("avro.schema", schema.to_string()), ("avro.codec", "null".to_owned()), ("format-version", "2".to_owned())];
    header.extend_from_slice(properties);
    let mut file = AvroEncoder(b"Obj\x01".to_vec());
    file.list(header.iter(), |file, (key, value)| {
        [key.as_bytes(), value.as_bytes()].into_iter().for_each(|text| file.bytes(text))
    });
    file.0.extend_from_slice(SYNC_MARKER);

    for records in records.chunks(BLOCK_RECORDS) {
        let mut block = AvroEncoder::default();
        records.iter().for_each(|record| add(&mut block, record));
        file.long(records.len() as i64);
        file.bytes(&block.0);
        file.0.extend_from_slice(SYNC_MARKER);
    }
    file.0
}

fn required(id: i32, name: &str, data_type: impl Into<Value>) -> Value {
    json!({"name": name, "type": data_type.into(), "field-id": id})
}

fn optional(id: i32, name: &str, data_type: impl Into<Value>) -> Value {
    json!({"name": name, "type": ["null", data_type.into()], "default": null, "field-id": id})
}

fn record(name: &str, fields: Vec<Value>) -> Value {
    json!({"type": "record", "name": name, "fields": fields})
}

/// Returns a record that is named after the ID of its field, as in Iceberg's own files.
fn nested_record(id: u32, fields: Vec<Value>) -> Value {
    record(&format!("r{id}"), fields)
}

/// Returns the field of a map from field IDs to a statistic.
fn statistic(id: i32, name: &str, key_id: i32, value_type: &str) -> Value {
    let pair = vec![required(key_id, "key", "int"), required(key_id + 1, "value", value_type)];
    optional(
        id,
        name,
        json!({"type": "array", "logicalType": "map", "items": record(&format!("k{key_id}_v{}", key_id + 1), pair)}),
    )
}

/// Returns a manifest of data files, and its entry in a manifest list. `properties` describe its schema and its spec.
pub(super) fn encode_manifest(
    layout: &IcebergLayout,
    properties: &[(&str, String)],
    entries: &[(EntryStatus, ManifestEntry)],
    (snapshot_id, sequence_number): (i64, i64),
) -> (Vec<u8>, ManifestReference) {
    let data_file = vec![
        required(134, "content", "int"),
        required(100, "file_path", "string"),
        required(101, "file_format", "string"),
        required(102, "partition", nested_record(102, layout.partition_fields.iter().map(describe_partition_field).collect())),
        required(103, "record_count", "long"),
        required(104, "file_size_in_bytes", "long"),
        statistic(108, "column_sizes", 117, "long"),
        statistic(109, "value_counts", 119, "long"),
        statistic(110, "null_value_counts", 121, "long"),
        statistic(137, "nan_value_counts", 138, "long"),
        statistic(125, "lower_bounds", 126, "bytes"),
        statistic(128, "upper_bounds", 129, "bytes"),
        optional(140, "sort_order_id", "int"),
    ];
    let fields = vec![
        required(0, "status", "int"),
        optional(1, "snapshot_id", "long"),
        optional(3, "sequence_number", "long"),
        optional(4, "file_sequence_number", "long"),
        required(2, "data_file", nested_record(2, data_file)),
    ];
    let content = encode_file(&record("manifest_entry", fields), properties, entries, |encoder, (status, entry)| {
        encoder.long(*status as i64);
        encoder.optional(Some(if *status == EntryStatus::Existing { entry.snapshot_id } else { snapshot_id }), AvroEncoder::long);
        // A new entry inherits its numbers from the manifest list.
        for number in [entry.sequence_number, entry.file_sequence_number] {
            encoder.optional((*status != EntryStatus::Added).then_some(number), AvroEncoder::long);
        }
        add_data_file(encoder, layout, entry);
    });

    let mut summary =
        ManifestSummary { bytes: content.len() as i64, min_sequence_number: sequence_number, snapshot_id, ..Default::default() };
    for (status, entry) in entries {
        summary.files[*status as usize] += 1;
        summary.rows[*status as usize] += entry.rows as i64;
        if *status == EntryStatus::Existing {
            summary.min_sequence_number = summary.min_sequence_number.min(entry.sequence_number);
        }
    }
    let partitions = layout.partition_fields.iter().map(|field| find_range(field, entries)).collect();
    let reference =
        ManifestReference { spec_id: layout.spec_id, sequence_number, partitions, summary: Some(summary), ..Default::default() };
    (content, reference)
}

fn add_data_file(encoder: &mut AvroEncoder, layout: &IcebergLayout, entry: &ManifestEntry) {
    encoder.long(0);
    encoder.bytes(entry.path.as_bytes());
    encoder.bytes(entry.format.as_bytes());
    for field in &layout.partition_fields {
        encoder.optional(field.find_value(entry), add_partition_value);
    }
    encoder.long(entry.rows as i64);
    encoder.long(entry.bytes as i64);

    let statistics = &entry.statistics;
    // The sizes of the columns are optional, but pyiceberg expects a map.
    for counts in [&Vec::new(), &statistics.value_counts, &statistics.null_counts, &statistics.nan_counts] {
        let add_pair = |encoder: &mut AvroEncoder, (id, count): &(i32, u64)| {
            [i64::from(*id), *count as i64].into_iter().for_each(|number| encoder.long(number))
        };
        encoder.optional(Some(counts), |encoder, counts| encoder.list(counts.iter(), add_pair));
    }
    for bounds in [&statistics.lower_bounds, &statistics.upper_bounds] {
        encoder.optional(Some(bounds), |encoder, bounds: &PackedBounds| {
            encoder.list(bounds.iter(), |encoder, (id, bound)| {
                encoder.long(id.into());
                encoder.bytes(bound);
            });
        });
    }
    encoder.optional(entry.sort_order_id, AvroEncoder::long);
}

/// Returns the number of bytes of a decimal, which is the least that holds all values of its precision.
fn measure_decimal(precision: u8) -> usize {
    (10_u128.pow(precision.into()).ilog2() as usize + 2).div_ceil(8)
}

fn describe_partition_field(field: &LayoutField) -> Value {
    let data_type = match field.result_type().0 {
        DataType::Boolean => json!("boolean"),
        DataType::Int32 => json!("int"),
        DataType::Int64 => json!("long"),
        DataType::Float32 => json!("float"),
        DataType::Float64 => json!("double"),
        DataType::Date32 => json!({"type": "int", "logicalType": "date"}),
        DataType::Timestamp(_, zone) => {
            json!({"type": "long", "logicalType": "timestamp-micros", "adjust-to-utc": zone.is_some()})
        }
        DataType::Decimal128(precision, scale) => json!({
            "type": "fixed", "name": format!("decimal_{}", field.id), "size": measure_decimal(precision),
            "logicalType": "decimal", "precision": precision, "scale": scale,
        }),
        DataType::Utf8 => json!("string"),
        _ => json!("bytes"),
    };
    // These are the replacements that Iceberg's own writers make in names.
    let escape = |(index, c): (usize, char)| match c {
        '0'..='9' if index == 0 => format!("_{c}"),
        _ if c.is_ascii_alphanumeric() || c == '_' => c.to_string(),
        _ => format!("_x{:X}", u32::from(c)),
    };
    optional(field.id, &field.name.chars().enumerate().map(escape).collect::<String>(), data_type)
}

fn add_partition_value(encoder: &mut AvroEncoder, value: ScalarValue) {
    use ScalarValue as V;
    match value {
        V::Int32(Some(number)) | V::Date32(Some(number)) => encoder.long(number.into()),
        V::Int64(Some(number)) | V::TimestampMicrosecond(Some(number), _) => encoder.long(number),
        V::Decimal128(Some(number), precision, _) => {
            encoder.0.extend_from_slice(&number.to_be_bytes()[size_of::<i128>() - measure_decimal(precision)..]);
        }
        V::Boolean(_) | V::Float32(_) | V::Float64(_) => encoder.0.extend(encode_binary(&value).unwrap_or_default()),
        _ => encoder.bytes(&encode_binary(&value).unwrap_or_default()),
    }
}

fn find_range(field: &LayoutField, entries: &[(EntryStatus, ManifestEntry)]) -> PartitionRange {
    let values: Vec<ScalarValue> = entries.iter().filter_map(|(_, entry)| field.find_value(entry)).collect();
    let is_nan = |value: &ScalarValue| match value {
        ScalarValue::Float32(Some(number)) => number.is_nan(),
        ScalarValue::Float64(Some(number)) => number.is_nan(),
        _ => false,
    };
    let find_extreme = |exceeds: fn(&ScalarValue, &ScalarValue) -> bool| {
        encode_binary(
            values.iter().filter(|value| !is_nan(value)).reduce(|best, value| if exceeds(value, best) { value } else { best })?,
        )
    };
    PartitionRange {
        may_have_null: values.len() < entries.len(),
        may_have_nan: values.iter().any(is_nan),
        lower: find_extreme(ScalarValue::lt),
        upper: find_extreme(ScalarValue::gt),
    }
}

/// Returns the manifest list of a snapshot.
pub(super) fn encode_manifest_list(properties: &[(&str, String)], manifests: &[(ManifestReference, ManifestSummary)]) -> Vec<u8> {
    let range = vec![
        required(509, "contains_null", "boolean"),
        optional(518, "contains_nan", "boolean"),
        optional(510, "lower_bound", "bytes"),
        optional(511, "upper_bound", "bytes"),
    ];
    let fields = vec![
        required(500, "manifest_path", "string"),
        required(501, "manifest_length", "long"),
        required(502, "partition_spec_id", "int"),
        required(517, "content", "int"),
        required(515, "sequence_number", "long"),
        required(516, "min_sequence_number", "long"),
        required(503, "added_snapshot_id", "long"),
        required(504, "added_files_count", "int"),
        required(505, "existing_files_count", "int"),
        required(506, "deleted_files_count", "int"),
        required(512, "added_rows_count", "long"),
        required(513, "existing_rows_count", "long"),
        required(514, "deleted_rows_count", "long"),
        optional(507, "partitions", json!({"type": "array", "items": nested_record(508, range), "element-id": 508})),
    ];
    encode_file(&record("manifest_file", fields), properties, manifests, |encoder, (manifest, summary)| {
        encoder.bytes(manifest.path.as_bytes());
        let numbers =
            [manifest.spec_id.into(), manifest.lists_deletes.into(), manifest.sequence_number, summary.min_sequence_number];
        [summary.bytes].into_iter().chain(numbers).chain([summary.snapshot_id]).for_each(|number| encoder.long(number));
        for counts in [summary.files, summary.rows] {
            [EntryStatus::Added, EntryStatus::Existing, EntryStatus::Deleted]
                .into_iter()
                .for_each(|status| encoder.long(counts[status as usize]));
        }
        encoder.optional(Some(&manifest.partitions), |encoder, ranges| {
            encoder.list(ranges.iter(), |encoder, range| {
                encoder.0.push(range.may_have_null.into());
                encoder.optional(Some(range.may_have_nan), |encoder, flag| encoder.0.push(flag.into()));
                [&range.lower, &range.upper].into_iter().for_each(|bound| encoder.optional(bound.as_deref(), AvroEncoder::bytes));
            });
        });
    })
}
