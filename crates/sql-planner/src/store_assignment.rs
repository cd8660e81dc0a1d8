//! Store assignment: the implicit casts of the values that `INSERT`, `UPDATE` and `MERGE` write to a column.

use arrow::datatypes::DataType;
use sheaf_sql_functions::values::types::{canonical_type, map_types, type_name};
use sheaf_table_spec::{SqlDialect, quote_literal};

/// Returns whether a type is converted. Text never becomes a number, and only Spark's dialect drops a fraction.
pub fn can_assign(from: &DataType, to: &DataType, dialect: SqlDialect) -> bool {
    use DataType as T;
    let [from, to] = [from, to].map(canonical_type);
    match (&from, &to) {
        (T::Null, _) | (T::Utf8 | T::Date32 | T::Timestamp(..), T::Date32 | T::Timestamp(..)) => true,
        (T::List(from), T::List(to)) | (T::Map(from, _), T::Map(to, _)) => can_assign(from.data_type(), to.data_type(), dialect),
        // Casts go by position, so a field may not have the name of another one.
        (T::Struct(from), T::Struct(to)) => {
            from.len() == to.len()
                && from.iter().zip(to).enumerate().all(|(index, (from, to))| {
                    let is_unnamed = dialect == SqlDialect::Spark && *from.name() == format!("col{}", index + 1);
                    (is_unnamed || from.name() == to.name()) && can_assign(from.data_type(), to.data_type(), dialect)
                })
        }
        (_, T::Utf8) => !from.is_nested(),
        _ if from.is_numeric() && to.is_numeric() => dialect == SqlDialect::Spark || from.is_integer() || !to.is_integer(),
        _ => from == to,
    }
}

/// Like [`can_assign`], for a Delta table. In Spark's dialect, Delta Lake also casts text and booleans, and fails for a value that
/// it cannot cast.
pub fn can_assign_to_delta(from: &DataType, to: &DataType, dialect: SqlDialect) -> bool {
    let is_scalar = |side: &DataType| side.is_numeric() || *side == DataType::Boolean;
    let is_cast = is_scalar(to) && (is_scalar(from) || canonical_type(from) == DataType::Utf8);
    (dialect == SqlDialect::Spark && is_cast) || can_assign(from, to, dialect)
}

/// Returns the SQL that converts a value whose type [`can_assign`] accepts.
pub fn assign_sql(value: &str, from: &DataType, to: &DataType, dialect: SqlDialect) -> String {
    let cast = cast_sql(value, to, dialect);
    if dialect == SqlDialect::Sheaf && *from == DataType::Float64 && *to == DataType::Float32 {
        // The cast rounds these finite values to infinity. That of the text fails, and shows it.
        let overflows = format!("abs({value}) BETWEEN 3.4028235677973366e38 AND {:e}", f64::MAX);
        return format!("coalesce(CAST(CASE WHEN {overflows} THEN concat({value}, ' (out of range)') END AS FLOAT), {cast})");
    }
    // The literal 1234567.89 is a float in the default dialect. Its text has no binary error, but may have an exponent.
    match dialect == SqlDialect::Sheaf && from.is_floating() && matches!(to, DataType::Decimal128(..)) {
        true => format!("coalesce(TRY_CAST(CAST({value} AS VARCHAR) AS {}), {cast})", spark_type_sql(to)),
        false => cast,
    }
}

/// Returns the SQL that casts a value, and fails if it does not fit.
pub fn cast_sql(value: &str, to: &DataType, dialect: SqlDialect) -> String {
    match dialect {
        SqlDialect::Spark => format!("CAST({value} AS {})", spark_type_sql(to)),
        SqlDialect::Sheaf => format!("arrow_cast({value}, {})", quote_literal(&to.to_string())),
    }
}

/// Returns the name of a type in Spark's SQL.
pub fn spark_type_sql(data_type: &DataType) -> String {
    match (data_type, map_types(data_type)) {
        (_, Some((key, value))) => format!("map<{}, {}>", spark_type_sql(key), spark_type_sql(value)),
        (DataType::List(item), _) => format!("array<{}>", spark_type_sql(item.data_type())),
        (DataType::Struct(fields), _) => {
            let fields =
                fields.iter().map(|f| format!("{}: {}", SqlDialect::Spark.quote(f.name()), spark_type_sql(f.data_type())));
            format!("struct<{}>", fields.collect::<Vec<_>>().join(", "))
        }
        _ => type_name(data_type),
    }
}
