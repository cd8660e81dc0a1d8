//! SQLite: runs a query on a file that is opened read-only, and derives the type of each column from all of its values.
//!
//! In SQLite, each value has its own type. The driver guesses a column's type from the first rows, so its result would depend
//! on their order. The query's result is therefore copied to a temporary table and examined, and then read behind one
//! additional row that shows the driver each type.
//!
//! A schema or a preview copies only the first rows, unless a later value could change a type.

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field};
use sheaf_data_formats::database::extraction::ExtractRequest;
use sheaf_data_formats::database::process::ExtractContent;
use sheaf_data_formats::database::query::DatabaseQuery;
use sheaf_data_formats::database::scan::{ColumnTest, DatabaseScan};
use sheaf_data_formats::types;
use sheaf_table_spec::{JobParam, quote_identifier};

use crate::error::ExtractError;
use crate::session::DatabaseSession;
use crate::statement::{limit_clause, quote_table, render, render_filter, to_array, to_text_array};
use crate::writer::ExtractWriter;

/// The longest wait for a writer's lock, in milliseconds.
const BUSY_TIMEOUT_MS: u32 = 60_000;
/// The magnitude up to which a float holds every integer.
const MAX_EXACT_INTEGER: i64 = 1 << 53;
/// The least number of rows that are examined.
const SAMPLE_ROWS: u64 = 1000;

/// A column of the temporary table.
struct CopiedColumn {
    field: Field,
    /// A literal of its type.
    literal: &'static str,
    /// Whether any further value has this type or is an error.
    is_final: bool,
}

/// Extracts the rows of a request.
pub fn extract(session: &mut DatabaseSession, request: &ExtractRequest) -> Result<ExtractContent, ExtractError> {
    wait_for_locks(session)?;
    let (mut sql, values) = render(&request.query, |_, _| "?".to_owned());
    let mut values = values.into_iter().map(bind_value).collect::<Result<Vec<_>, _>>()?;
    let mut row_limit = request.row_limit;
    if let DatabaseQuery::Table(name) = &request.query
        && request.scan.as_ref().is_some_and(|scan| scan.condition.is_some())
    {
        let affinities = list_affinities(session, name)?;
        let filter;
        (filter, row_limit) = render_filter(request, &mut values, |name, test, values| {
            render_test(name, &affinities.chunks(2).find(|column| column[0] == name)?[1], test, values)
        });
        sql += &filter;
    }

    let scan = request.scan.as_ref();
    let sample_rows = row_limit.map(|rows| rows.max(SAMPLE_ROWS));
    let mut columns = copy_rows(session, &sql, values.clone(), sample_rows, scan)?;
    if let Some(rows) = sample_rows
        && !columns.iter().all(|column| column.is_final)
        && session.fetch_text("SELECT CAST(count(*) AS TEXT) FROM temp.sheaf_extract", Vec::new())? == [rows.to_string()]
    {
        session.fetch_text("DROP TABLE temp.sheaf_extract", Vec::new())?;
        columns = copy_rows(session, &sql, values, None, scan)?;
    }

    let is_read: Vec<bool> = columns.iter().map(|column| scan.is_none_or(|scan| scan.needs(column.field.name()))).collect();
    let read_columns = columns.iter().zip(&is_read).filter(|(_, is_read)| **is_read);
    let (first_row, names): (String, String) = read_columns
        .map(|(column, _)| (format!("{}, ", column.literal), format!("{}, ", quote_identifier(column.field.name()))))
        .unzip();
    let limit = limit_clause(row_limit.map(|rows| rows + 1));
    let sql = format!("SELECT {first_row}0 UNION ALL SELECT {names}0 FROM temp.sheaf_extract{limit}");
    let mut writer = ExtractWriter::new(columns.into_iter().map(|column| column.field).collect())?;
    let mut cursor = session.query(&sql, Vec::new())?;
    for (index, batch) in (&mut cursor.batches).enumerate() {
        let batch = batch?;
        let skipped = usize::from(index == 0);
        let batch = batch.slice(skipped, batch.num_rows() - skipped);
        writer.write_some(batch.columns(), &is_read, batch.num_rows())?;
    }
    writer.finish()
}

/// Makes a statement wait for the lock of another writer.
pub fn wait_for_locks(session: &mut DatabaseSession) -> Result<(), ExtractError> {
    session.fetch_text(&format!("PRAGMA busy_timeout = {BUSY_TIMEOUT_MS}"), Vec::new()).map(drop)
}

/// Returns the name and the affinity of each column, if this is an ordinary table in UTF-8. The values of a view may have other
/// types than its columns.
fn list_affinities(session: &mut DatabaseSession, table: &str) -> Result<Vec<String>, ExtractError> {
    let check = "SELECT type FROM pragma_table_list(?), pragma_encoding WHERE encoding = 'UTF-8'";
    let name = table.strip_prefix("main.").unwrap_or(table).to_owned();
    if session.fetch_text(check, vec![to_array(&JobParam::Text(name))?])? != ["table"] {
        return Ok(Vec::new());
    }
    session.execute(&format!("CREATE TEMP TABLE sheaf_types AS SELECT * FROM {} LIMIT 0", quote_table(table)))?;
    session.fetch_text("SELECT name, type FROM pragma_table_info('sheaf_types', 'temp')", Vec::new())
}

/// Returns the SQL of a test, if it is true for the same values as in Sheaf.
fn render_test(name: &str, affinity: &str, test: &ColumnTest, values: &mut Vec<ArrayRef>) -> Option<String> {
    let column = quote_identifier(name);
    let (comparison, text) = match test {
        ColumnTest::IsNull => return Some(format!("{column} IS NULL")),
        ColumnTest::IsNotNull => return Some(format!("{column} IS NOT NULL")),
        ColumnTest::Compare(comparison, text) => (comparison, text),
    };
    let (value, collation) = match affinity {
        "INT" => (JobParam::Int(text.parse().ok()?), ""),
        "REAL" => (JobParam::Float(text.parse().ok()?), ""),
        "TEXT" => (JobParam::Text(text.clone()), " COLLATE BINARY"),
        _ => return None,
    };
    values.push(to_array(&value).ok()?);
    Some(format!("{column}{collation} {} ?", comparison.symbol()))
}

/// Copies the result of a query to the temporary table, and examines its columns.
fn copy_rows(
    session: &mut DatabaseSession,
    sql: &str,
    values: Vec<ArrayRef>,
    row_limit: Option<u64>,
    scan: Option<&DatabaseScan>,
) -> Result<Vec<CopiedColumn>, ExtractError> {
    let limit = limit_clause(row_limit.or(Some(0)));
    session.fetch_text(&format!("CREATE TEMP TABLE sheaf_extract AS SELECT * FROM ({sql}\n){limit}"), values.clone())?;
    let declared = session.fetch_text("SELECT name, type FROM pragma_table_info('sheaf_extract', 'temp')", Vec::new())?;
    if row_limit.is_none() {
        // A subquery or a REAL column would round the large integers that a UNION puts among floats.
        let declare = |column: &[String]| format!("{} {}", quote_identifier(&column[0]), column[1].replace("REAL", ""));
        let columns: Vec<String> = declared.chunks(2).map(declare).collect();
        session.fetch_text("DROP TABLE temp.sheaf_extract", Vec::new())?;
        session.fetch_text(&format!("CREATE TEMP TABLE sheaf_extract ({})", columns.join(", ")), Vec::new())?;
        session.fetch_text(&format!("INSERT INTO temp.sheaf_extract {sql}"), values)?;
    }

    let summaries: Vec<String> = declared.iter().step_by(2).map(|name| list_value_types(name.as_str())).collect();
    let value_types = session.fetch_text(&format!("SELECT {} FROM temp.sheaf_extract", summaries.join(", ")), Vec::new())?;
    let examine = |(column, types): (&[String], &String)| {
        let (name, affinity) = (&column[0], &column[1]);
        let Some(scan) = scan else { return choose_type(name, affinity, types) };
        // A scan has the types of all rows, which those that meet its condition may not show.
        let known = scan.columns.iter().find(|(column, _)| column.name == *name).map(|(column, _)| types::parse(&column.kind));
        let affinity = match known {
            Some(Some(DataType::Int64)) => "INT",
            Some(Some(DataType::Float64)) => "REAL",
            Some(Some(DataType::Binary)) => "BLOB",
            Some(_) => "TEXT",
            None => affinity,
        };
        choose_type(name, affinity, types)
            .or_else(|error| if scan.needs(name) { Err(error) } else { choose_type(name, affinity, "null") })
    };
    declared.chunks(2).zip(&value_types).map(examine).collect()
}

/// Dates and times are text, as SQLite's own functions write them.
fn bind_value(value: &JobParam) -> Result<ArrayRef, ExtractError> {
    match value {
        JobParam::Date(_) | JobParam::Timestamp(_) => to_text_array(value),
        _ => to_array(value),
    }
}

/// Returns the aggregate that lists the types of a column's values.
fn list_value_types(name: &str) -> String {
    let column = quote_identifier(name);
    let is_large = format!("typeof({column}) = 'integer' AND {column} NOT BETWEEN -{MAX_EXACT_INTEGER} AND {MAX_EXACT_INTEGER}");
    format!("coalesce(group_concat(DISTINCT CASE WHEN {is_large} THEN 'large integer' ELSE typeof({column}) END), 'null')")
}

/// Chooses the type of a column from its values. A declared type counts as one of them, and INT admits no floats.
fn choose_type(name: &str, affinity: &str, value_types: &str) -> Result<CopiedColumn, ExtractError> {
    let declared_type = match affinity {
        "INT" => "integer",
        "REAL" => "real",
        "TEXT" => "text",
        "BLOB" => "blob",
        _ => "null",
    };
    let mut types: Vec<&str> = value_types.split(',').chain([declared_type]).filter(|name| *name != "null").collect();
    types.sort_unstable();
    types.dedup();

    let (data_type, literal, is_final) = match types.as_slice() {
        ["integer" | "large integer"] | ["integer", "large integer"] => (DataType::Int64, "0", affinity == "INT"),
        ["real"] | ["integer", "real"] if affinity != "INT" => (DataType::Float64, "0.5", true),
        ["text"] | [] => (DataType::Utf8, "''", !types.is_empty()),
        ["blob"] => (DataType::Binary, "x'00'", true),
        _ => {
            let problem = format!("several types in its declaration and values ({})", types.join(", "));
            let cast = if types == ["integer", "real"] { "real" } else { "text" };
            return Err(ExtractError::Column { name: name.to_owned(), problem, cast });
        }
    };
    Ok(CopiedColumn { field: Field::new(name, data_type, true), literal, is_final })
}
