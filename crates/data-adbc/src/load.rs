//! Loads: writes Parquet files to a table of PostgreSQL or SQLite, in one transaction that also records its run.

use adbc_core::options::{IngestMode, OptionStatement};
use adbc_core::{Optionable as _, Statement as _};
use arrow::array::{ArrayRef, AsArray as _, RecordBatch};
use arrow::compute::{CastOptions, cast, cast_with_options};
use arrow::datatypes::{DataType, Float64Type, TimeUnit};
use arrow::util::display::FormatOptions;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use sheaf_data_formats::database::load::LoadRequest;
use sheaf_data_formats::types;
use sheaf_table_spec::{JobParam, quote_identifier};

use crate::error::ExtractError;
use crate::parent::InputFiles;
use crate::session::{DatabaseSession, DriverKind};
use crate::statement::{quote_table, to_array};
use crate::{postgresql, sqlite};

/// The table of the runs that have committed, which is in the schema of the tables that they wrote.
const COMMITS_TABLE: &str = "sheaf_commits";
/// PostgreSQL's temporary table. COPY needs the exact types, and INSERT then converts them to those of the target.
const STAGING_TABLE: &str = "sheaf_load";
const MAX_NAME_BYTES: usize = 63;
const BATCH_ROWS: usize = 65_536;

/// A column of the rows.
struct LoadedColumn<'a> {
    name: &'a str,
    data_type: DataType,
    /// Its type in a new table.
    declared: String,
    /// The type in which the driver receives it.
    sent: DataType,
    /// Whether SQLite stores its values as numbers wherever they look like one.
    becomes_number: bool,
}

/// Runs a load. After an error, closing the connection rolls it back.
pub fn load(session: &mut DatabaseSession, request: &LoadRequest, files: &InputFiles) -> Result<(), ExtractError> {
    let is_sqlite = session.kind == DriverKind::Sqlite;
    match session.kind {
        DriverKind::Postgresql => postgresql::begin(session, "ISOLATION LEVEL READ COMMITTED")?,
        DriverKind::Sqlite => sqlite::wait_for_locks(session).and_then(|()| session.execute("BEGIN IMMEDIATE"))?,
        _ => {
            return Err(ExtractError::Invalid(format!(
                "Sheaf writes only to PostgreSQL and SQLite, and this is {}",
                session.driver
            )));
        }
    }
    // PostgreSQL would cut a longer name short, and so might mean another table.
    let mut names = request.table.split('.').chain(request.columns.iter().map(|column| column.name.as_str()));
    if let Some(name) = names.find(|name| !is_sqlite && name.len() > MAX_NAME_BYTES) {
        return Err(ExtractError::Invalid(format!("`{name}` is longer than the {MAX_NAME_BYTES} bytes of a name in PostgreSQL")));
    }
    let columns = request.columns.iter().map(|column| {
        let map = if is_sqlite { map_to_sqlite } else { map_to_postgresql };
        let mapped = types::parse(&column.kind).and_then(|data_type| Some((map(&data_type)?, data_type)));
        let problem = || {
            format!(
                "column `{}` has the type {}, which the database lacks; convert it, for example with to_json",
                column.name, column.kind
            )
        };
        mapped
            .map(|((declared, sent), data_type)| LoadedColumn {
                name: &column.name,
                data_type,
                declared,
                sent,
                becomes_number: false,
            })
            .ok_or_else(|| ExtractError::Invalid(problem()))
    });
    let mut columns = columns.collect::<Result<Vec<_>, _>>()?;

    if record_run(session, request)? && !columns.is_empty() {
        let targets = prepare_table(session, request, &columns)?;
        let names: Vec<String> = targets.iter().map(|target| quote_identifier(&target.name)).collect();
        let insertion = format!("INSERT INTO {} ({})", quote_table(&request.table), names.join(", "));
        if is_sqlite {
            for (column, target) in columns.iter_mut().zip(&targets) {
                let type_name = target.type_name.to_lowercase();
                // A column without a type would keep a decimal as text.
                if column.data_type.is_decimal() && type_name.is_empty() {
                    column.sent = DataType::Float64;
                }
                let keeps_text =
                    type_name.is_empty() || ["char", "clob", "text", "blob"].iter().any(|part| type_name.contains(part));
                column.becomes_number = !keeps_text || column.sent != DataType::Utf8;
            }
            let sql = format!("{insertion} VALUES ({})", vec!["?"; names.len()].join(", "));
            clear_table(session, request)?;
            send_batches(files, &columns, is_sqlite, |values| {
                Ok(session.create_statement(&sql, values)?.execute_update().map(drop)?)
            })?;
        } else {
            let select_list = stage_rows(session, files, &columns, &targets)?;
            clear_table(session, request)?;
            session.execute(&format!("{insertion} SELECT {select_list} FROM pg_temp.{STAGING_TABLE}"))?;
        }
    }
    session.execute(if request.is_dry_run { "ROLLBACK" } else { "COMMIT" })
}

/// A column of a table in the database.
struct TargetColumn {
    name: String,
    type_name: String,
    /// Whether it is of one of PostgreSQL's string types.
    is_text: bool,
}

/// Returns the columns of a table, or none if it is missing.
fn describe_table(session: &mut DatabaseSession, table: &str) -> Result<Vec<TargetColumn>, ExtractError> {
    let (sql, name) = match session.kind {
        DriverKind::Sqlite => {
            ("SELECT name, type, '' FROM pragma_table_info(?)", table.strip_prefix("main.").unwrap_or(table).to_owned())
        }
        _ => (
            "WITH RECURSIVE types(name, id, suffix) AS (\
               SELECT attname, atttypid, ''::text FROM pg_attribute \
               WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped \
               UNION ALL SELECT name, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, \
                 CASE typtype WHEN 'd' THEN suffix ELSE '[]' END \
               FROM types JOIN pg_type t ON t.oid = id WHERE typtype = 'd' OR typcategory = 'A') \
             SELECT name::text, format_type(id, -1) || suffix, typcategory::text || suffix \
             FROM types JOIN pg_type t ON t.oid = id WHERE typtype <> 'd' AND typcategory <> 'A'",
            quote_table(table),
        ),
    };
    let texts = session.fetch_text(sql, vec![to_array(&JobParam::Text(name))?])?;
    Ok(texts
        .chunks(3)
        .map(|row| TargetColumn { name: row[0].clone(), type_name: row[1].clone(), is_text: row[2] == "S" })
        .collect())
}

/// Creates a table unless it exists, and returns whether it did. Concurrent loads wait for the first.
fn create_table(session: &mut DatabaseSession, table: &str, definition: &str) -> Result<bool, ExtractError> {
    if !describe_table(session, table)?.is_empty() {
        return Ok(false);
    }
    if session.kind == DriverKind::Postgresql {
        session.execute(&format!("SELECT pg_advisory_xact_lock(hashtext('{COMMITS_TABLE}'))"))?;
    }
    session.execute(&format!("CREATE TABLE IF NOT EXISTS {} ({definition})", quote_table(table)))?;
    Ok(true)
}

/// Records the run, and returns whether it is new. The key makes a concurrent attempt of the same run wait for this one.
fn record_run(session: &mut DatabaseSession, request: &LoadRequest) -> Result<bool, ExtractError> {
    let commits = request
        .table
        .rsplit_once('.')
        .map_or_else(|| COMMITS_TABLE.to_owned(), |(schema, _)| format!("{schema}.{COMMITS_TABLE}"));
    let definition =
        "run text, target text, committed_at timestamp with time zone DEFAULT CURRENT_TIMESTAMP, PRIMARY KEY (run, target)";
    create_table(session, &commits, definition)?;

    let run = if request.is_dry_run { format!("check-{}", ulid::Ulid::generate()) } else { request.run.clone() };
    let values =
        [run, request.table.clone()].into_iter().map(|text| to_array(&JobParam::Text(text))).collect::<Result<_, _>>()?;
    let sql = format!("INSERT INTO {} (run, target) VALUES ($1, $2) ON CONFLICT DO NOTHING RETURNING run", quote_table(&commits));
    Ok(!session.fetch_text(&sql, values)?.is_empty())
}

/// Creates a missing table, and returns the column that takes each of `columns`.
fn prepare_table(
    session: &mut DatabaseSession,
    request: &LoadRequest,
    columns: &[LoadedColumn<'_>],
) -> Result<Vec<TargetColumn>, ExtractError> {
    let table = &request.table;
    let definitions: Vec<String> =
        columns.iter().map(|column| format!("{} {}", quote_identifier(column.name), column.declared)).collect();
    if !create_table(session, table, &definitions.join(", "))? && request.must_be_new {
        return Err(ExtractError::Invalid(format!("the table `{table}` already exists; append to it, or overwrite its rows")));
    }
    let mut existing = describe_table(session, table)?;
    let find_target = |column: &LoadedColumn<'_>| {
        let exact = existing.iter().position(|target| target.name == column.name);
        let index = exact.or_else(|| existing.iter().position(|target| target.name.eq_ignore_ascii_case(column.name)));
        let missing =
            || format!("the table `{table}` has no column `{}`; add it there, or leave it out of the output", column.name);
        let target = existing.remove(index.ok_or_else(|| ExtractError::Invalid(missing()))?);
        if let Some(problem) = describe_loss(&column.data_type, &target.type_name, session.kind) {
            return Err(ExtractError::Invalid(format!("column `{}` of `{table}` holds {problem}", target.name)));
        }
        Ok(target)
    };
    columns.iter().map(find_target).collect()
}

/// Returns what a column holds and the remedy, if the database would change values of a type without an error.
fn describe_loss(values: &DataType, column_type: &str, kind: DriverKind) -> Option<&'static str> {
    let column_type = column_type.trim_end_matches("[]").to_lowercase();
    // SQLite takes a column's kind from such parts of its type's name, and stores any value in it.
    let has_part = |parts: &[&str]| kind == DriverKind::Sqlite && parts.iter().any(|part| column_type.contains(part));
    let holds_integers = ["smallint", "integer", "bigint"].contains(&column_type.as_str()) || has_part(&["int"]);
    match values {
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            describe_loss(item.data_type(), &column_type, kind)
        }
        DataType::Float16 | DataType::Float32 | DataType::Float64 | DataType::Decimal128(_, 1..) if holds_integers => {
            Some("integers; round the values, and cast them")
        }
        DataType::Timestamp(..) if column_type == "date" => Some("dates; cast the timestamps to DATE"),
        DataType::Timestamp(..) if column_type.starts_with("time with") => Some("times of day; format the timestamps as such"),
        DataType::Null | DataType::Boolean => None,
        _ if kind == DriverKind::Postgresql && ["name", "\"char\""].contains(&column_type.as_str()) => {
            Some("a type that cuts off long text; change it to text")
        }
        other => (!other.is_numeric() && has_part(&["int", "real", "floa", "doub", "numeric", "decimal"]))
            .then_some("numbers; cast the values"),
    }
}

/// Deletes the rows that the load replaces. Readers see them until it commits, and other writers wait.
fn clear_table(session: &mut DatabaseSession, request: &LoadRequest) -> Result<(), ExtractError> {
    let table = quote_table(&request.table);
    if request.replaces_rows && session.kind == DriverKind::Postgresql {
        let sql = "WITH RECURSIVE parts(id) AS (\
                     SELECT to_regclass($1)::oid UNION SELECT inhrelid FROM pg_inherits JOIN parts ON inhparent = id) \
                   SELECT format('`%s` through a foreign key', conrelid::regclass) FROM pg_constraint \
                   WHERE confrelid IN (TABLE parts) AND conrelid NOT IN (TABLE parts) AND confdeltype IN ('c', 'n', 'd') \
                   UNION ALL SELECT 'the tables behind this view' FROM pg_class WHERE oid IN (TABLE parts) AND relkind = 'v'";
        if let Some(other) = session.fetch_text(sql, vec![to_array(&JobParam::Text(table.clone()))?])?.first() {
            let problem = format!("replacing the rows of `{}` would change {other}", request.table);
            return Err(ExtractError::Invalid(format!("{problem}; write to another table, and merge it in the database")));
        }
    }
    match (request.replaces_rows, request.is_dry_run, session.kind) {
        (false, ..) => Ok(()),
        (_, true, _) => session.execute(&format!("DELETE FROM {table} WHERE false")),
        (_, _, DriverKind::Sqlite) => session.execute(&format!("DELETE FROM {table}")),
        _ => [format!("LOCK TABLE {table} IN EXCLUSIVE MODE"), format!("DELETE FROM {table}")]
            .iter()
            .try_for_each(|sql| session.execute(sql)),
    }
}

/// Copies the rows to PostgreSQL's temporary table, and returns the select list that reads them for the target.
fn stage_rows(
    session: &mut DatabaseSession,
    files: &InputFiles,
    columns: &[LoadedColumn<'_>],
    targets: &[TargetColumn],
) -> Result<String, ExtractError> {
    let mut definitions = Vec::new();
    let mut select_list = Vec::new();
    for (index, (column, target)) in columns.iter().zip(targets).enumerate() {
        let staged = map_to_postgresql(&column.sent).map_or_else(|| column.declared.clone(), |(name, _)| name);
        definitions.push(format!("\"{index}\" {staged}"));
        // Text is parsed as a UUID, JSON or an enum only on request. Any other conversion is that of an assignment.
        let is_parsed = column.declared == "text" && !target.is_text;
        // Assigning a float to a decimal would keep only 6 or 15 digits.
        let is_float = ["real", "double"].iter().any(|name| column.declared.starts_with(name));
        select_list.push(match is_parsed || (is_float && target.type_name.starts_with("numeric")) {
            true => format!("\"{index}\"::text::{}", target.type_name),
            false => format!("\"{index}\"::{}", column.declared),
        });
    }
    session.execute(&format!("CREATE TEMP TABLE {STAGING_TABLE} ({}) ON COMMIT DROP", definitions.join(", ")))?;
    send_batches(files, columns, /* is_sqlite */ false, |values| {
        let mut statement = session.start_statement()?;
        statement.set_option(OptionStatement::TargetTable, STAGING_TABLE.into())?;
        statement.set_option(OptionStatement::Temporary, "true".into())?;
        statement.set_option(OptionStatement::IngestMode, IngestMode::Append.into())?;
        statement.bind(RecordBatch::try_from_iter(
            values.into_iter().enumerate().map(|(index, values)| (index.to_string(), values)),
        )?)?;
        Ok(statement.execute_update().map(drop)?)
    })?;
    Ok(select_list.join(", "))
}

fn send_batches(
    files: &InputFiles,
    columns: &[LoadedColumn<'_>],
    is_sqlite: bool,
    mut send: impl FnMut(Vec<ArrayRef>) -> Result<(), ExtractError>,
) -> Result<(), ExtractError> {
    // SQLite's own functions write a time with a space, and in UTC.
    let format = Some("%Y-%m-%d %H:%M:%S%.f");
    let options = CastOptions {
        safe: false,
        format_options: FormatOptions::new().with_timestamp_format(format).with_timestamp_tz_format(format),
    };
    while let Some(file) = files.fetch()? {
        for batch in ParquetRecordBatchReaderBuilder::try_new(file)?.with_batch_size(BATCH_ROWS).build()? {
            let batch = batch?;
            let convert = |column: &LoadedColumn<'_>| {
                let values = batch.column(batch.schema().index_of(column.name)?);
                if column.becomes_number {
                    check_numerals(column.name, values)?;
                }
                let values = cast_with_options(values, &column.sent, &options)?;
                if is_sqlite
                    && values.as_primitive_opt::<Float64Type>().is_some_and(|floats| floats.iter().flatten().any(f64::is_nan))
                {
                    return Err(ExtractError::Invalid(format!(
                        "column `{}` has NaN, which SQLite lacks; replace it with nanvl",
                        column.name
                    )));
                }
                Ok(values)
            };
            send(columns.iter().map(convert).collect::<Result<_, _>>()?)?;
        }
    }
    Ok(())
}

/// Fails if SQLite would turn a text into a number, or round a decimal to a float.
fn check_numerals(name: &str, values: &ArrayRef) -> Result<(), ExtractError> {
    let is_decimal = values.data_type().is_decimal();
    if !is_decimal && !values.data_type().is_string() {
        return Ok(());
    }
    let is_changed = |text: &&str| match is_decimal {
        true => text.parse::<i64>().is_err() && text.replace(['-', '.'], "").trim_matches('0').len() > f64::DIGITS as usize,
        false => text.trim().parse::<f64>().is_ok() && text.contains(|c: char| c.is_ascii_digit()),
    };
    match cast(values, &DataType::Utf8)?.as_string::<i32>().iter().flatten().find(is_changed) {
        Some(text) => Err(ExtractError::Invalid(format!(
            "SQLite would change the value `{text}` of column `{name}` to a float or an integer; declare the column as TEXT"
        ))),
        None => Ok(()),
    }
}

/// Returns the type of a new column, and the type in which its values are sent.
fn map_to_postgresql(data_type: &DataType) -> Option<(String, DataType)> {
    use DataType as T;
    let (name, sent) = match data_type {
        T::Boolean => ("boolean", T::Boolean),
        T::Int8 | T::UInt8 | T::Int16 => ("smallint", T::Int16),
        T::UInt16 | T::Int32 => ("integer", T::Int32),
        T::UInt32 | T::Int64 => ("bigint", T::Int64),
        T::UInt64 => ("numeric(20, 0)", T::Utf8),
        T::Float16 | T::Float32 => ("real", T::Float32),
        T::Float64 => ("double precision", T::Float64),
        T::Decimal128(precision, scale) => return Some((format!("numeric({precision}, {scale})"), T::Utf8)),
        T::Null | T::Utf8 | T::LargeUtf8 | T::Utf8View => ("text", T::Utf8),
        T::Binary | T::LargeBinary | T::BinaryView => ("bytea", T::Binary),
        T::Date32 => ("date", T::Date32),
        T::Timestamp(_, zone) => {
            (if zone.is_some() { "timestamptz" } else { "timestamp" }, T::Timestamp(TimeUnit::Microsecond, zone.clone()))
        }
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) if !item.data_type().is_nested() => {
            let (name, sent) = map_to_postgresql(item.data_type())?;
            return Some((format!("{name}[]"), T::new_list(sent, true)));
        }
        _ => return None,
    };
    Some((name.to_owned(), sent))
}

/// Like [`map_to_postgresql`]. SQLite has neither times nor exact fractions, so they are text.
fn map_to_sqlite(data_type: &DataType) -> Option<(String, DataType)> {
    let (name, sent) = match data_type {
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => ("blob", DataType::Binary),
        other if other.is_integer() || *other == DataType::Boolean => ("integer", DataType::Int64),
        other if other.is_floating() => ("real", DataType::Float64),
        other if !other.is_nested() => ("text", DataType::Utf8),
        _ => return None,
    };
    Some((name.to_owned(), sent))
}
