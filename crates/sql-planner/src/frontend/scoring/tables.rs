//! Adapts a table that is being scored to the columns and types that the model's query saw in training.
//!
//! [`TableComparison`] compares the new table with the schema recorded in the model, and builds a view that converts or
//! fills in the columns that differ.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use sheaf_data_formats::convert::is_omitted_field;
use sheaf_data_formats::types;
use sheaf_sql_functions::default_dialect::as_trained;
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::column_names::is_same_ignoring_case;
use sheaf_table_spec::feature_type::FeatureType;
use sheaf_table_spec::{TableFormat, TrainingTable, quote_identifier};

use super::usage::QueryUsage;
use crate::frontend::{SqlTable, SqlView};

/// A new table compared with the table that it replaces.
pub(super) struct TableComparison<'a> {
    name: &'a str,
    training_table: &'a TrainingTable,
    /// The type of each column of the new table.
    actual_types: HashMap<&'a str, &'a DataType>,
    /// The columns that only the new table has.
    extra_columns: Vec<&'a Field>,
    /// The format of the table's files, or `None` for a stream.
    format: Option<TableFormat>,
}

impl<'a> TableComparison<'a> {
    pub fn new(training_table: &'a TrainingTable, table: &'a SqlTable, format: Option<TableFormat>) -> Self {
        let fields = || table.schema.fields().iter().map(Arc::as_ref);
        let names: HashSet<&String> = training_table.columns.iter().map(|(name, _)| name).collect();
        Self {
            name: &table.name,
            training_table,
            actual_types: fields().map(|field| (field.name().as_str(), field.data_type())).collect(),
            extra_columns: fields().filter(|field| !names.contains(field.name())).collect(),
            format,
        }
    }

    pub fn name(&self) -> &'a str {
        self.name
    }

    /// Returns whether a training column is absent or has another type.
    pub fn differs(&self) -> bool {
        self.training_table
            .columns
            .iter()
            .any(|(name, type_name)| self.actual_types.get(name.as_str()).copied() != types::parse(type_name).as_ref())
    }

    /// Returns the table and column name of each training column that the new table lacks.
    pub fn absent_columns(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let names = self.training_table.columns.iter().map(|(name, _)| name.as_str());
        names.filter(|name| !self.actual_types.contains_key(name)).map(|name| (self.name(), name))
    }

    /// Returns the absent columns whose names differ from that of an extra column only in case.
    fn find_absent_spellings(&self, extra: &'a Field) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.absent_columns().filter(move |(_, name)| is_same_ignoring_case(name, extra.name()))
    }

    /// Returns a table with the training columns and types, followed by the extra columns.
    pub fn with_training_schema(&self) -> SqlTable {
        let field =
            |(name, type_name): &(String, String)| Field::new(name, types::parse(type_name).unwrap_or(DataType::Null), true);
        let extra_columns = self.extra_columns.iter().filter(|field| self.find_absent_spellings(field).next().is_none());
        let fields = self.training_table.columns.iter().map(field).chain(extra_columns.copied().cloned());
        SqlTable { name: self.name().to_owned(), schema: Arc::new(Schema::new(fields.collect::<Vec<_>>())), provider: None }
    }

    /// Returns a warning for a numeric column that type inference has left as text, if its numbers could then be converted
    /// to other values than without the rows that made it text.
    fn text_conversion_warning(&self, column: &str) -> Option<String> {
        let options = self.training_table.csv_options.for_column(column);
        let rule = match options.null.iter().find(|marker| marker.parse::<f64>().is_ok_and(f64::is_finite)) {
            _ if !matches!(self.format?, TableFormat::Csv | TableFormat::Json | TableFormat::Excel) => return None,
            _ if options.decimal == Some(',') => "the decimal separator was a comma, and `1.250` meant 1250".to_owned(),
            marker => format!("`{}` meant null", marker?),
        };
        Some(format!(
            "tables.{}: column `{column}` is text, and is converted as in training, where {rule}; if that is wrong, write all \
             of its values as plain numbers",
            self.name()
        ))
    }

    /// Returns the view that takes the place of the table, or `None` if the table can be read as it is.
    ///
    /// With `add_placeholders`, absent columns that scoring does not need are added as nulls, so that the query can still
    /// name them. An absent column that is needed stays absent, and is reported when the query or the model reads it.
    pub fn build_view(&self, usage: &QueryUsage<'_>, add_placeholders: bool, warnings: &mut Vec<String>) -> Option<SqlView> {
        let actual_names: Vec<&str> = self.actual_types.keys().copied().collect();
        let training_names: Vec<&str> = self.training_table.columns.iter().map(|(name, _)| name.as_str()).collect();
        let (mut select_items, mut omitted_fields, mut is_changed) = (Vec::new(), Vec::new(), false);
        for (name, type_name) in &self.training_table.columns {
            let (column, training_type) = ((self.name(), name.as_str()), types::parse(type_name));
            let value = match self.actual_types.get(name.as_str()) {
                Some(actual_type)
                    if training_type.as_ref().is_some_and(|training_type| {
                        needs_conversion(actual_type, training_type, usage, column, self.format.is_some())
                    }) =>
                {
                    if **actual_type == DataType::Utf8 && training_type.as_ref().is_some_and(DataType::is_numeric) {
                        warnings.extend(self.text_conversion_warning(name));
                    }
                    quote_identifier(name)
                }
                Some(_) => {
                    select_items.push(quote_identifier(name));
                    continue;
                }
                None if add_placeholders
                    && !usage.required_columns.contains(&column)
                    && !usage.label_columns.contains(&column) =>
                {
                    "NULL".to_owned()
                }
                // JSON records may omit a field, which then reads as null.
                None if usage.required_columns.contains(&column)
                    && self.format == Some(TableFormat::Json)
                    && is_omitted_field(name, &actual_names, &training_names) =>
                {
                    omitted_fields.push(format!("`{name}`"));
                    "NULL".to_owned()
                }
                None => continue,
            };
            let value = if training_type.is_some() {
                as_trained::call(&value, name, type_name, &self.training_table.csv_options)
            } else {
                value
            };
            select_items.push(format!("{value} AS {}", quote_identifier(name)));
            is_changed = true;
        }
        let path = format!("tables.{}", self.name());
        if !omitted_fields.is_empty() {
            warnings.push(format!("{path}: no record has the field {}; it is null in every row", omitted_fields.join(" or ")));
        }
        for field in &self.extra_columns {
            // It was not read with the rules of the column that it resembles, so the query must not fall back to it.
            let is_hidden =
                add_placeholders && self.find_absent_spellings(field).any(|column| usage.required_columns.contains(&column));
            select_items.extend((!is_hidden).then(|| quote_identifier(field.name())));
            is_changed |= is_hidden;
        }
        let sql = SqlQuery::plain(format!("SELECT {} FROM {}", select_items.join(", "), quote_identifier(self.name())));
        (is_changed && !select_items.is_empty()).then(|| SqlView {
            name: self.name().to_owned(),
            sql,
            path,
            replaces_existing: true,
            python: None,
        })
    }
}

/// Returns whether a column has to be converted before the query reads it.
fn needs_conversion(
    actual_type: &DataType,
    training_type: &DataType,
    usage: &QueryUsage<'_>,
    column: (&str, &str),
    is_file: bool,
) -> bool {
    // A column of an unsupported type has the type null while planning, and the planner reports it.
    if actual_type == training_type || actual_type.is_null() {
        return false;
    }
    // A wider integer type gives the same results, and new keys may need its range.
    let is_wider = actual_type.is_signed_integer()
        && training_type.is_signed_integer()
        && actual_type.primitive_width() > training_type.primitive_width();
    // The feature pipeline applies the same conversion to the columns that reach it with a compatible type.
    let is_compatible = FeatureType::from_arrow(training_type)
        .zip(FeatureType::from_arrow(actual_type))
        .is_some_and(|(training_type, actual_type)| training_type.accepts(actual_type));
    match (usage.required_columns.contains(&column), usage.computed_columns.contains(&column)) {
        (true, true) => {
            !is_wider && (!is_file || !query_can_read(actual_type, training_type, usage.integer_sensitive.contains(&column)))
        }
        (true, false) => !is_compatible,
        // Other columns are converted only as far as the query and the metrics need to read them at all.
        (false, is_computed) => {
            (is_computed || usage.label_columns.contains(&column)) && !(actual_type.is_numeric() && training_type.is_numeric())
        }
    }
}

/// Returns whether a query can compute with the type found in a file, which may hold values that the training type
/// cannot: fractions where training had integers, or numbers where it had strings.
fn query_can_read(actual_type: &DataType, training_type: &DataType, is_integer_sensitive: bool) -> bool {
    match training_type {
        DataType::Utf8 => true,
        _ => training_type.is_integer() && *actual_type == DataType::Float64 && !is_integer_sensitive,
    }
}
