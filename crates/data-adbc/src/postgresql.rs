//! PostgreSQL: runs a query in a read-only transaction, and maps its types.
//!
//! The driver streams a result with COPY, which takes no parameters; with bound ones it holds the whole result in memory. The
//! values are therefore bound to settings of the transaction, which the query reads with `current_setting`.
//!
//! Types are accepted by name, because the driver changes others silently: `money` arrives in cents, and `oid` with a sign.

use adbc_core::Statement as _;
use arrow::array::AsArray as _;
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Field, Int32Type};
use sheaf_data_formats::database::extraction::ExtractRequest;
use sheaf_data_formats::database::process::ExtractContent;
use sheaf_data_formats::database::scan::{ColumnTest, Comparison};
use sheaf_table_spec::JobParam;

use crate::error::ExtractError;
use crate::session::DatabaseSession;
use crate::statement::{limit_clause, render, render_filter, to_text_array};
use crate::writer::ExtractWriter;

/// The keys of a field's metadata for the name and the modifier of its type.
const TYPE_KEY: &str = "POSTGRESQL:type";
const MODIFIER_KEY: &str = "POSTGRESQL:typmod";

/// The scale of a `numeric` that declares none, as in Spark.
const DEFAULT_SCALE: i8 = 18;

/// Extracts the rows of a request. The transaction is never committed.
pub fn extract(session: &mut DatabaseSession, request: &ExtractRequest) -> Result<ExtractContent, ExtractError> {
    // `varchar` is not accepted wherever `text` is, as in `tags @> ARRAY[$tag]`. A failed statement would end the transaction.
    let (mut sql, values) = render(&request.query, read_setting);
    let (padded_sql, _) = render(&request.query, read_padded_setting);
    if padded_sql != sql && session.describe(&padded_sql, Vec::new()).is_ok() {
        sql = padded_sql;
    }

    begin(session, "READ ONLY")?;
    let is_utf8 = session.fetch_text("SELECT current_setting('server_encoding')", Vec::new())? == ["UTF8"];

    // This parses the query on its own, so it cannot close the parentheses that are put around it below.
    let schema = session.create_statement(&sql, Vec::new())?.execute_schema()?;
    let mut fields = Vec::new();
    let mut is_read = Vec::new();
    let mut select_list = String::new();
    let mut shape_checks = String::new();
    for (index, field) in schema.fields().iter().enumerate() {
        is_read.push(request.scan.as_ref().is_none_or(|scan| scan.needs(field.name())));
        if !is_read[index] {
            fields.push(Field::new(field.name(), map_type(field).map_or(DataType::Utf8, |(data_type, _)| data_type), true));
            continue;
        }
        let Some((data_type, cast)) = map_type(field) else { return Err(describe_unsupported(session, field)?) };
        select_list.push_str(&format!("c{index}{cast}, "));
        if matches!(data_type, DataType::List(_)) {
            shape_checks.push_str(&format!(" WHEN array_ndims(c{index}) > 1 OR array_lower(c{index}, 1) <> 1 THEN {index}"));
        }
        fields.push(Field::new(field.name(), data_type, true));
    }

    let mut values: Vec<JobParam> = values.into_iter().cloned().collect();
    let (filter, row_limit) = render_filter(request, &mut values, |name, test, values| {
        let (index, field) = schema.column_with_name(name)?;
        render_test(&format!("c{index}"), field, test, is_utf8, values)
    });
    for (index, value) in values.iter().enumerate() {
        session.fetch_text(&format!("SELECT set_config('sheaf.p{index}', $1, true)"), vec![to_text_array(value)?])?;
    }

    // The driver flattens arrays, so an additional column has the index of any that would lose its shape.
    let aliases: Vec<String> = (0..fields.len()).map(|index| format!("c{index}")).collect();
    let source = format!("({sql}\n) q({}){filter}{}", aliases.join(", "), limit_clause(row_limit));
    let sql = format!("SELECT {select_list}CASE WHEN false THEN 0{shape_checks} END FROM {source}");
    let mut writer = ExtractWriter::new(fields)?;
    let mut cursor = session.query(&sql, Vec::new())?;
    for batch in &mut cursor.batches {
        let batch = batch?;
        let (misshapen, columns) = batch.columns().split_last().expect("the query adds a column");
        if let Some(index) = misshapen.as_primitive::<Int32Type>().iter().flatten().next() {
            let problem = "an array that has several dimensions or does not start at 1";
            return Err(ExtractError::column(schema.field(index as usize).name(), problem));
        }
        writer.write_some(columns, &is_read, batch.num_rows())?;
    }
    writer.finish()
}

/// Starts a transaction with the settings on which the conversion of values depends.
pub fn begin(session: &mut DatabaseSession, mode: &str) -> Result<(), ExtractError> {
    [&format!("BEGIN {mode}"), "SET LOCAL TIME ZONE 'UTC'", "SET LOCAL client_encoding = 'UTF8'"]
        .into_iter()
        .try_for_each(|sql| session.execute(sql))
}

/// Returns the SQL of a test, if it is true for the same values as in Sheaf.
fn render_test(column: &str, field: &Field, test: &ColumnTest, is_utf8: bool, values: &mut Vec<JobParam>) -> Option<String> {
    let (comparison, text) = match test {
        ColumnTest::IsNull => return Some(format!("{column} IS NULL")),
        ColumnTest::IsNotNull => return Some(format!("{column} IS NOT NULL")),
        ColumnTest::Compare(comparison, text) => (*comparison, text),
    };
    let value = format!("current_setting('sheaf.p{}')", values.len());
    values.push(JobParam::Text(text.clone()));
    let operator = comparison.symbol();
    match field.metadata().get(TYPE_KEY)?.as_str() {
        "int2" | "int4" | "int8" => Some(format!("{column} {operator} {value}::int8")),
        name @ ("bool" | "float4" | "float8" | "numeric" | "date" | "timestamp" | "timestamptz") => {
            Some(format!("{column} {operator} {value}::{name}"))
        }
        name @ ("text" | "varchar" | "bpchar" | "uuid") if is_utf8 => {
            // Sheaf compares bytes. The column's own equality admits at least those rows, and can use an index.
            let is_valid = name != "uuid" || is_uuid(text);
            let lookup = (comparison == Comparison::Equal && is_valid).then(|| format!("{column} = {value}::{name} AND "));
            Some(format!("{}{column}::text COLLATE \"C\" {operator} {value}", lookup.unwrap_or_default()))
        }
        _ => None,
    }
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && text.chars().all(|c| c == '-' || c.is_ascii_hexdigit())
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
