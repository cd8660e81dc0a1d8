//! PostgreSQL: runs a query in a read-only transaction, and maps its types.
//!
//! The driver streams a result with COPY, which takes no parameters; with bound ones it holds the whole result in memory. The
//! values are therefore bound to settings of the transaction, which the query reads with `current_setting`.
//!
//! Types are accepted by name, because the driver changes others silently: `money` arrives in cents, and `oid` with a sign.

use adbc_core::Statement as _;
use arrow::array::AsArray as _;
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Field, Int32Type};
use sheaf_data_formats::database::process::{DriverRequest, ExtractContent};
use sheaf_table_spec::JobParam;

use crate::error::ExtractError;
use crate::session::DatabaseSession;
use crate::statement::{limit_clause, render, to_text_array};
use crate::writer::ExtractWriter;

/// The keys of a field's metadata for the name and the modifier of its type.
const TYPE_KEY: &str = "POSTGRESQL:type";
const MODIFIER_KEY: &str = "POSTGRESQL:typmod";

/// The scale of a `numeric` that declares none, as in Spark.
const DEFAULT_SCALE: i8 = 18;

/// Extracts the rows of a request. The transaction is never committed.
pub fn extract(session: &mut DatabaseSession, request: &DriverRequest) -> Result<ExtractContent, ExtractError> {
    // `varchar` is not accepted wherever `text` is, as in `tags @> ARRAY[$tag]`. A failed statement would end the transaction.
    let (mut sql, values) = render(&request.query, read_setting);
    let (padded_sql, _) = render(&request.query, read_padded_setting);
    if padded_sql != sql && session.describe(&padded_sql, Vec::new()).is_ok() {
        sql = padded_sql;
    }

    for setup in ["BEGIN READ ONLY", "SET LOCAL TIME ZONE 'UTC'", "SET LOCAL client_encoding = 'UTF8'"] {
        session.create_statement(setup, Vec::new())?.execute_update()?;
    }
    for (index, value) in values.into_iter().enumerate() {
        session.fetch_text(&format!("SELECT set_config('sheaf.p{index}', $1, true)"), vec![to_text_array(value)?])?;
    }

    // This parses the query on its own, so it cannot close the parentheses that are put around it below.
    let schema = session.create_statement(&sql, Vec::new())?.execute_schema()?;
    let mut fields = Vec::new();
    let mut select_list = String::new();
    let mut shape_checks = String::new();
    for (index, field) in schema.fields().iter().enumerate() {
        let Some((data_type, cast)) = map_type(field) else { return Err(describe_unsupported(session, field)?) };
        select_list.push_str(&format!("c{index}{cast}, "));
        if matches!(data_type, DataType::List(_)) {
            shape_checks.push_str(&format!(" WHEN array_ndims(c{index}) > 1 OR array_lower(c{index}, 1) <> 1 THEN {index}"));
        }
        fields.push(Field::new(field.name(), data_type, true));
    }

    // The driver flattens arrays, so an additional column has the index of any that would lose its shape.
    let aliases: Vec<String> = (0..fields.len()).map(|index| format!("c{index}")).collect();
    let limit = limit_clause(request.row_limit);
    let sql =
        format!("SELECT {select_list}CASE WHEN false THEN 0{shape_checks} END FROM ({sql}\n) q({}){limit}", aliases.join(", "));
    let mut writer = ExtractWriter::new(fields)?;
    let mut cursor = session.query(&sql, Vec::new())?;
    for batch in &mut cursor.batches {
        let batch = batch?;
        let (misshapen, columns) = batch.columns().split_last().expect("the query adds a column");
        if let Some(index) = misshapen.as_primitive::<Int32Type>().iter().flatten().next() {
            let problem = "an array that has several dimensions or does not start at 1";
            return Err(ExtractError::column(schema.field(index as usize).name(), problem));
        }
        writer.write(columns)?;
    }
    writer.finish()
}

/// Returns the expression for a parameter. A number has the type that its literal would have.
fn read_setting(index: usize, value: &JobParam) -> String {
    let type_name = match value {
        JobParam::Bool(_) => "bool",
        JobParam::Int(value) if i32::try_from(*value).is_ok() => "int4",
        JobParam::Int(_) => "int8",
        JobParam::Float(_) => "numeric",
        JobParam::Date(_) => "date",
        JobParam::Timestamp(_) => "timestamptz",
        JobParam::Text(_) => "text",
    };
    format!("(current_setting('sheaf.p{index}')::{type_name})")
}

/// Like [`read_setting`], but a string with trailing spaces is `varchar`. As for a literal, a comparison with `char(n)` then
/// ignores them.
fn read_padded_setting(index: usize, value: &JobParam) -> String {
    let setting = read_setting(index, value);
    if matches!(value, JobParam::Text(text) if text.ends_with(' ')) { format!("({setting}::varchar)") } else { setting }
}

/// Returns a column's type in the extract, and the cast that the server applies first.
fn map_type(field: &Field) -> Option<(DataType, String)> {
    let (data_type, cast) = match (field.metadata().get(TYPE_KEY)?.as_str(), field.data_type()) {
        (_, DataType::List(item)) => {
            let (item_type, cast) = map_type(item)?;
            return Some((DataType::new_list(item_type, true), if cast.is_empty() { cast } else { format!("{cast}[]") }));
        }
        ("numeric", _) => (map_numeric(field), "::text"),
        ("oid", _) => (DataType::Int64, "::int8"),
        // The cast removes the padding of `char(n)`, which PostgreSQL ignores in comparisons.
        ("uuid" | "time" | "char" | "bpchar", _) => (DataType::Utf8, "::text"),
        ("bool" | "int2" | "int4" | "int8" | "float4" | "float8" | "bytea" | "date" | "timestamp" | "timestamptz", data_type) => {
            (data_type.clone(), "")
        }
        // These are the text types, JSON and enums. An opaque string is a domain over `numeric`.
        (_, DataType::Utf8) if field.extension_type_name() != Some("arrow.opaque") => (DataType::Utf8, ""),
        _ => return None,
    };
    Some((data_type, cast.to_owned()))
}

/// Returns the decimal type that is closest to a `numeric`.
fn map_numeric(field: &Field) -> DataType {
    let modifier = field.metadata().get(MODIFIER_KEY).and_then(|text| text.parse::<u32>().ok()?.checked_sub(4));
    let Some(modifier) = modifier else { return DataType::Decimal128(DECIMAL128_MAX_PRECISION, DEFAULT_SCALE) };

    // The upper half is the precision, and the lowest 11 bits are the signed scale.
    let declared_scale = ((modifier << 21) as i32) >> 21;
    let integer_digits = ((modifier >> 16) as i32 - declared_scale).max(0);
    let max_digits = i32::from(DECIMAL128_MAX_PRECISION);
    let scale = declared_scale.clamp(0, max_digits);
    DataType::Decimal128((integer_digits + scale).min(max_digits) as u8, scale as i8)
}

fn describe_unsupported(session: &mut DatabaseSession, field: &Field) -> Result<ExtractError, ExtractError> {
    let Some(name) = field.metadata().get(TYPE_KEY) else {
        let remedy = "run `pip install 'adbc-driver-postgresql>=1.13'` on every worker";
        return Ok(ExtractError::Invalid(format!("the driver does not report the type of column `{}`; {remedy}", field.name())));
    };
    let oid = name.strip_prefix("unnamed<oid:").and_then(|rest| rest.strip_suffix('>')?.parse::<u32>().ok());
    let name = match oid {
        Some(oid) => session.fetch_text(&format!("SELECT format_type({oid}, NULL)"), Vec::new())?.concat(),
        None => name.strip_prefix('_').map_or_else(|| name.clone(), |item| format!("{item}[]")),
    };
    Ok(ExtractError::column(field.name(), format!("the unsupported type `{name}`")))
}
