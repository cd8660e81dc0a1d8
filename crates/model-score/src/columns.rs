//! Conversion of the JSON, CSV or Arrow columns of a scoring request to Arrow arrays.
//!
//! Each column is converted by [`sheaf_data_formats::convert`] to the type that it had when the model was trained.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array, ListArray, RecordBatch, StringArray, UInt64Array,
};
use arrow::compute::{CastOptions, cast_with_options, interleave};
use arrow::datatypes::{DataType, Field, Float64Type, Int64Type};
use serde_json::Value;
use sheaf_data_features::score::flatten_structs;
use sheaf_data_formats::columns::nested;
use sheaf_data_formats::convert::{ConversionError, convert, convert_json_values};
use sheaf_data_formats::types;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_table_spec::CsvOptions;

use crate::json_document::{JsonDocument, JsonPosition, JsonToken};

/// The values of each column, as positions in a [`JsonDocument`]. All columns have the same length.
pub type JsonColumns = BTreeMap<String, Vec<JsonPosition>>;

/// The rows of a request.
pub enum RequestRows {
    /// JSON values. The fields of objects are columns too: `user.age` is `user_age`.
    Json(JsonDocument, JsonColumns),
    /// The fields of a CSV body, as strings, and its delimiter.
    Csv(JsonDocument, JsonColumns, u8),
    /// An Arrow batch. The fields of its structs are columns too.
    Arrow(RecordBatch),
}

/// The format of the table that a model was trained on.
pub(crate) struct TrainingFormat {
    /// The options for parsing values from strings.
    pub parse_options: CsvOptions,
    /// Whether the table was CSV with commas as delimiters.
    pub is_comma_separated: bool,
    /// Whether the table was JSON. In JSON, a null field may be left out, and a string column may hold numbers and
    /// booleans.
    pub is_json: bool,
    /// The columns that were lists, maps or structs. Their fields are not columns of their own.
    pub unflattened: HashSet<String>,
}

impl RequestRows {
    /// Returns the number of rows.
    pub fn num_rows(&self) -> usize {
        match self {
            RequestRows::Json(_, columns) | RequestRows::Csv(_, columns, _) => columns.values().next().map_or(0, Vec::len),
            RequestRows::Arrow(batch) => batch.num_rows(),
        }
    }

    /// Returns Arrow rows with their structs flattened as in training, or `None` if there is nothing to flatten.
    pub(crate) fn flatten(&self, format: &TrainingFormat) -> Result<Option<Self>, ExecutionError> {
        let RequestRows::Arrow(batch) = self else { return Ok(None) };
        if batch.columns().iter().all(|column| column.as_struct_opt().is_none()) {
            return Ok(None);
        }
        let batch = flatten_structs(batch, &format.unflattened)?;
        let (schema, mut names) = (batch.schema(), HashSet::new());
        for field in schema.fields() {
            if !names.insert(field.name().clone()) {
                return Err(ExecutionError::new(ExecutionErrorKind::Data, format!("duplicate column `{}`", field.name())));
            }
        }
        Ok(Some(RequestRows::Arrow(batch)))
    }

    pub(crate) fn has_column(&self, name: &str, format: &TrainingFormat) -> bool {
        match self {
            RequestRows::Json(document, columns) | RequestRows::Csv(document, columns, _) => {
                columns.contains_key(name) || !column_sources(document, columns, name, format).is_empty()
            }
            RequestRows::Arrow(batch) => batch.column_by_name(name).is_some(),
        }
    }

    /// Returns the names of the top-level columns.
    pub(crate) fn column_names(&self) -> Vec<&str> {
        match self {
            RequestRows::Json(_, columns) | RequestRows::Csv(_, columns, _) => columns.keys().map(String::as_str).collect(),
            RequestRows::Arrow(batch) => batch.schema_ref().fields().iter().map(|field| field.name().as_str()).collect(),
        }
    }

    /// Returns the column for a field in the field's type, or `None` if the request lacks it.
    pub(crate) fn column(&self, field: &Field, format: &TrainingFormat) -> Result<Option<ArrayRef>, ExecutionError> {
        let (name, target_type) = (field.name(), field.data_type());
        let converted = match self {
            RequestRows::Json(document, columns) => {
                let sources = column_sources(document, columns, name, format);
                let Some(values) = merge_sources(document, name, sources)? else { return Ok(None) };
                return convert_json(field, document, &values, format).map(Some);
            }
            RequestRows::Csv(document, columns, delimiter) => {
                let Some(fields) = columns.get(name) else { return Ok(None) };
                let is_value = |text: &&str| !format.parse_options.null.iter().any(|null| null == text);
                // Decimal commas come with another delimiter. In a comma-separated request, `1.500` means what it does in JSON.
                let has_new_delimiter = *delimiter == b',' && columns.len() > 1 && !format.is_comma_separated;
                if has_new_delimiter && format.parse_options.decimal == Some(',') && target_type.is_numeric() {
                    return convert_json(field, document, fields, format).map(Some);
                }
                let strings: StringArray = fields.iter().map(|field| document.text(*field).filter(is_value)).collect();
                convert(name, &(Arc::new(strings) as ArrayRef), target_type, &format.parse_options)
            }
            RequestRows::Arrow(batch) => {
                let Some(array) = batch.column_by_name(name) else { return Ok(None) };
                convert(name, array, target_type, &format.parse_options)
            }
        };
        converted.map(Some).map_err(|error| conversion_error(&error))
    }
}

fn conversion_error(error: &ConversionError) -> ExecutionError {
    ExecutionError::new(ExecutionErrorKind::Data, format!("row {}: {error}", error.row + 1))
}

/// Splits a column name at each underscore, into the name of an object and that of a field in it.
fn underscore_splits(name: &str) -> impl Iterator<Item = (&str, &str)> {
    name.match_indices('_').map(|(position, _)| (&name[..position], &name[position + 1..]))
}

/// Returns the value in an object that the JSON reader would put into the column `name`.
fn nested_value(document: &JsonDocument, record: JsonPosition, name: &str) -> Option<JsonPosition> {
    let find_in_field = |(outer, inner)| nested_value(document, document.get(record, outer)?, inner);
    document.get(record, name).or_else(|| underscore_splits(name).find_map(find_in_field))
}

/// The values of one column.
type ColumnValues<'a> = Cow<'a, [JsonPosition]>;

/// Returns the values of each request column that provides the column `name`, either directly or as a nested field.
fn column_sources<'a>(
    document: &JsonDocument,
    columns: &'a JsonColumns,
    name: &str,
    format: &TrainingFormat,
) -> Vec<ColumnValues<'a>> {
    let paths = underscore_splits(name).filter(|(outer, _)| !format.unflattened.contains(*outer));
    let nested = paths.filter_map(|(outer, inner)| {
        let values: Vec<_> = columns.get(outer)?.iter().map(|record| nested_value(document, *record, inner)).collect();
        values.iter().any(Option::is_some).then(|| values.into_iter().map(|value| value.unwrap_or(JsonPosition::NULL)).collect())
    });
    columns.get(name).map(Cow::from).into_iter().chain(nested).collect()
}

/// Merges the sources of a column. Each row may use any one of them.
fn merge_sources<'a>(
    document: &JsonDocument,
    name: &str,
    mut sources: Vec<ColumnValues<'a>>,
) -> Result<Option<ColumnValues<'a>>, ExecutionError> {
    let Some(mut merged) = sources.pop() else { return Ok(None) };
    let is_null = |value: JsonPosition| document.token(value) == JsonToken::Null;
    for (row, value) in sources.iter().flat_map(|other| other.iter().enumerate()).filter(|(_, value)| !is_null(**value)) {
        if !is_null(merged[row]) {
            return Err(ExecutionError::new(
                ExecutionErrorKind::Data,
                format!("row {}: two fields map to the column `{name}`; remove one", row + 1),
            ));
        }
        merged.to_mut()[row] = *value;
    }
    Ok(Some(merged))
}

/// The Arrow type that holds a JSON value exactly.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JsonType {
    Boolean,
    Integer,
    /// An integer above `i64::MAX`.
    UnsignedInteger,
    Float,
    Text,
    /// A string with a number in JSON's own notation, for a numeric or boolean column.
    QuotedNumber,
    NumberList,
}

impl JsonType {
    /// Returns the type of `value`, or `None` for objects and for lists that hold anything but numbers.
    fn classify(document: &JsonDocument, value: JsonPosition, target_type: &DataType) -> Option<Self> {
        let is_number = |value| parse_number(document, value).is_some();
        Some(match document.token(value) {
            JsonToken::Boolean(_) => Self::Boolean,
            JsonToken::Integer(_) => Self::Integer,
            JsonToken::UnsignedInteger(_) => Self::UnsignedInteger,
            JsonToken::Float(_) | JsonToken::Null => Self::Float,
            JsonToken::Text(_) if (target_type.is_numeric() || *target_type == DataType::Boolean) && is_number(value) => {
                Self::QuotedNumber
            }
            JsonToken::Text(_) => Self::Text,
            JsonToken::Array(_)
                if document.items(value).all(|item| document.token(item) == JsonToken::Null || is_number(item)) =>
            {
                Self::NumberList
            }
            JsonToken::Array(_) | JsonToken::Object(_) => return None,
        })
    }

    /// Returns the values of this type as an array, with nulls in the other rows.
    fn select_values(self, document: &JsonDocument, values: &[JsonPosition], types: &[Self]) -> ArrayRef {
        let selected =
            values.iter().zip(types).map(|(value, selected)| if *selected == self { *value } else { JsonPosition::NULL });
        // Collects the content of the tokens of one kind.
        macro_rules! collect {
            ($kind:path, $array:ty) => {{
                let read = |value| if let $kind(content) = document.token(value) { Some(content) } else { None };
                Arc::new(selected.map(read).collect::<$array>())
            }};
        }
        match self {
            Self::Boolean => collect!(JsonToken::Boolean, BooleanArray),
            Self::Integer => collect!(JsonToken::Integer, Int64Array),
            Self::UnsignedInteger => collect!(JsonToken::UnsignedInteger, UInt64Array),
            Self::Float => collect!(JsonToken::Float, Float64Array),
            Self::Text | Self::QuotedNumber => Arc::new(selected.map(|value| document.text(value)).collect::<StringArray>()),
            Self::NumberList => {
                let read_list = |value| document.items(value).map(|item| parse_number(document, item));
                let lists = selected.map(|value| (value != JsonPosition::NULL).then(|| read_list(value)));
                Arc::new(ListArray::from_iter_primitive::<Float64Type, _, _>(lists))
            }
        }
    }
}

/// Returns the value of a JSON number, or of a string that holds one. Infinite values arrive as strings, because JSON
/// has no such numbers.
fn parse_number(document: &JsonDocument, value: JsonPosition) -> Option<f64> {
    match document.token(value) {
        JsonToken::Integer(integer) => Some(integer as f64),
        JsonToken::UnsignedInteger(integer) => Some(integer as f64),
        JsonToken::Float(float) => Some(float),
        _ => document.text(value)?.trim().parse().ok(),
    }
}

/// Converts JSON values, whose types may differ from row to row.
fn convert_json(
    field: &Field,
    document: &JsonDocument,
    values: &[JsonPosition],
    format: &TrainingFormat,
) -> Result<ArrayRef, ExecutionError> {
    let (name, target_type) = (field.name(), field.data_type());
    if types::is_composite(target_type) {
        let trees: Vec<Value> = values.iter().map(|value| document.to_value(*value)).collect();
        return convert_json_values(name, &Vec::from_iter(&trees), target_type).map_err(|error| conversion_error(&error));
    }
    let to_json_text = |value: JsonPosition| document.to_value(value).to_string();
    let is_scalar = |value: &JsonPosition| !matches!(document.token(*value), JsonToken::Array(_) | JsonToken::Object(_));
    // The JSON reader gives a string column the JSON text of numbers and booleans, so do the same here.
    if format.is_json && *target_type == DataType::Utf8 && values.iter().all(is_scalar) {
        let text = |value: &JsonPosition| match document.token(*value) {
            JsonToken::Null => None,
            JsonToken::Text(_) => document.text(*value).map(Cow::Borrowed),
            _ => Some(Cow::Owned(to_json_text(*value))),
        };
        return Ok(Arc::new(values.iter().map(text).collect::<StringArray>()));
    }
    let mut types = Vec::with_capacity(values.len());
    let mut distinct_types = Vec::new();
    for (row, value) in values.iter().enumerate() {
        let Some(json_type) = JsonType::classify(document, *value, target_type) else {
            let error = ConversionError { column: name.clone(), row, value: to_json_text(*value), expected: target_type.clone() };
            return Err(conversion_error(&error));
        };
        types.push(json_type);
        if !distinct_types.contains(&json_type) {
            distinct_types.push(json_type);
        }
    }

    // Convert the values of each type separately, and then pick each row from the array of its type.
    // Clients send decimals as strings. "1.500" must not become 1500 because the training file had decimal commas.
    let json_number_options = CsvOptions { decimal: None, thousands: None, ..format.parse_options.clone() };
    let arrays_by_type = distinct_types.iter().map(|json_type| {
        let parse_options = if *json_type == JsonType::QuotedNumber { &json_number_options } else { &format.parse_options };
        convert(name, &json_type.select_values(document, values, &types), target_type, parse_options)
    });
    let arrays_by_type = arrays_by_type.collect::<Result<Vec<_>, _>>().map_err(|error| conversion_error(&error))?;
    if let [only] = &arrays_by_type[..] {
        return Ok(Arc::clone(only));
    }
    let find_array = |json_type: &JsonType| distinct_types.iter().take_while(|other| *other != json_type).count();
    let indices: Vec<(usize, usize)> = types.iter().map(find_array).zip(0..).collect();
    interleave(&arrays_by_type.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>(), &indices).map_err(ExecutionError::internal)
}

/// Returns a column of predictions as JSON values. Floats round-trip exactly.
pub fn to_json_values(array: &ArrayRef) -> Result<Vec<Value>, ExecutionError> {
    let strict = CastOptions { safe: false, ..CastOptions::default() };
    let as_type = |to| cast_with_options(array, &to, &strict).map_err(ExecutionError::internal);
    Ok(match array.data_type() {
        DataType::Boolean => array.as_boolean().iter().map(Value::from).collect(),
        DataType::List(_) => {
            let convert = |list: Option<ArrayRef>| list.map(|list| to_json_values(&list)).transpose().map(Value::from);
            array.as_list::<i32>().iter().map(convert).collect::<Result<_, _>>()?
        }
        DataType::Struct(_) | DataType::Map(..) => {
            let texts = nested::to_json_strings(array, /* explicit_nulls */ true).map_err(ExecutionError::internal)?;
            let values: Result<Vec<Value>, _> =
                texts.iter().map(|text| serde_json::from_str::<Value>(text.unwrap_or("null"))).collect();
            values.map_err(ExecutionError::internal)?
        }
        DataType::UInt64 => array.as_primitive::<arrow::datatypes::UInt64Type>().iter().map(Value::from).collect(),
        data_type if data_type.is_integer() => {
            as_type(DataType::Int64)?.as_primitive::<Int64Type>().iter().map(Value::from).collect()
        }
        data_type if data_type.is_floating() => {
            as_type(DataType::Float64)?.as_primitive::<Float64Type>().iter().map(Value::from).collect()
        }
        _ => as_type(DataType::Utf8)?.as_string::<i32>().iter().map(Value::from).collect(),
    })
}
