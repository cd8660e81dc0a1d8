//! Presents a new table to a model's query with the columns and types that it had in training.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use sheaf_formats::convert::is_omitted_field;
use sheaf_formats::types;
use sheaf_job::features::FeatureType;
use sheaf_job::{TableFormat, TrainingTable};

use super::quote;
use super::usage::QueryUsage;
use crate::functions::as_trained;
use crate::sql::{SqlTable, SqlView};

/// A new table compared with the table that it replaces.
pub(super) struct TableComparison<'a> {
    trained: &'a TrainingTable,
    /// The type of each column of the new table.
    given: HashMap<&'a str, &'a DataType>,
    /// The columns that only the new table has.
    extra: Vec<&'a Field>,
    /// The format of the table's files, or `None` for a stream.
    format: Option<TableFormat>,
}

impl<'a> TableComparison<'a> {
    pub fn new(trained: &'a TrainingTable, table: &'a SqlTable, format: Option<TableFormat>) -> Self {
        let fields = || table.schema.fields().iter().map(Arc::as_ref);
        let names: HashSet<&String> = trained.columns.iter().map(|(name, _)| name).collect();
        Self {
            trained,
            given: fields().map(|field| (field.name().as_str(), field.data_type())).collect(),
            extra: fields().filter(|field| !names.contains(field.name())).collect(),
            format,
        }
    }

    pub fn name(&self) -> &'a str {
        &self.trained.name
    }

    /// Returns whether a training column is absent or has another type.
    pub fn differs(&self) -> bool {
        self.trained.columns.iter().any(|(name, kind)| self.given.get(name.as_str()).copied() != types::parse(kind).as_ref())
    }

    /// Returns the table and column name of each training column that the new table lacks.
    pub fn absent_columns(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let names = self.trained.columns.iter().map(|(name, _)| name.as_str());
        names.filter(|name| !self.given.contains_key(name)).map(|name| (self.name(), name))
    }

    /// Returns the table as training saw it, followed by the extra columns.
    pub fn training_shape(&self) -> SqlTable {
        let field = |(name, kind): &(String, String)| Field::new(name, types::parse(kind).unwrap_or(DataType::Null), true);
        let fields = self.trained.columns.iter().map(field).chain(self.extra.iter().copied().cloned());
        SqlTable { name: self.name().to_owned(), schema: Arc::new(Schema::new(fields.collect::<Vec<_>>())), provider: None }
    }

    /// Returns the view that takes the place of the table, or `None` if the table can be read as it is.
    ///
    /// With `add_placeholders`, absent columns that scoring does not need are added as nulls, so that the query can still
    /// name them. An absent column that is needed stays absent, and is reported when the query or the model reads it.
    pub fn build_view(&self, usage: &QueryUsage<'_>, add_placeholders: bool, warnings: &mut Vec<String>) -> Option<SqlView> {
        let given_names: Vec<&str> = self.given.keys().copied().collect();
        let trained_names: Vec<&str> = self.trained.columns.iter().map(|(name, _)| name.as_str()).collect();
        let (mut items, mut omitted, mut is_changed) = (Vec::new(), Vec::new(), false);
        for (name, kind) in &self.trained.columns {
            let (column, trained) = ((self.name(), name.as_str()), types::parse(kind));
            let value = match self.given.get(name.as_str()) {
                Some(given)
                    if trained
                        .as_ref()
                        .is_some_and(|trained| needs_conversion(given, trained, usage, column, self.format.is_some())) =>
                {
                    quote(name)
                }
                Some(_) => {
                    items.push(quote(name));
                    continue;
                }
                None if add_placeholders && !usage.needed.contains(&column) && !usage.label.contains(&column) => {
                    "NULL".to_owned()
                }
                None if usage.needed.contains(&column)
                    && self.format == Some(TableFormat::Json)
                    && is_omitted_field(name, &given_names, &trained_names) =>
                {
                    omitted.push(format!("`{name}`"));
                    "NULL".to_owned()
                }
                None => continue,
            };
            let value = if trained.is_some() { as_trained::call(&value, name, kind, &self.trained.text) } else { value };
            items.push(format!("{value} AS {}", quote(name)));
            is_changed = true;
        }
        let path = format!("tables.{}", self.name());
        if !omitted.is_empty() {
            warnings.push(format!("{path}: no record has the field {}; it is null in every row", omitted.join(" or ")));
        }
        items.extend(self.extra.iter().map(|field| quote(field.name())));
        let sql = format!("SELECT {} FROM {}", items.join(", "), quote(self.name()));
        is_changed.then(|| SqlView { name: self.name().to_owned(), sql, path, replaces_existing: true })
    }
}

/// Returns whether a column has to be converted before the query reads it.
fn needs_conversion(given: &DataType, trained: &DataType, usage: &QueryUsage<'_>, column: (&str, &str), is_file: bool) -> bool {
    // A column of an unsupported type has the type null while planning, and the planner reports it.
    if given == trained || given.is_null() {
        return false;
    }
    // A wider integer type gives the same results, and new keys may need its range.
    let is_wider =
        given.is_signed_integer() && trained.is_signed_integer() && given.primitive_width() > trained.primitive_width();
    // The feature pipeline applies the same conversion to the columns that reach it with a compatible type.
    let is_compatible = FeatureType::from_arrow(trained)
        .zip(FeatureType::from_arrow(given))
        .is_some_and(|(trained, given)| trained.accepts(given));
    match (usage.needed.contains(&column), usage.computed.contains(&column)) {
        (true, true) => !is_wider && (!is_file || !query_can_read(given, trained, usage.integer_sensitive.contains(&column))),
        (true, false) => !is_compatible,
        // Other columns are converted only as far as the query and the metrics need to read them at all.
        (false, is_computed) => (is_computed || usage.label.contains(&column)) && !(given.is_numeric() && trained.is_numeric()),
    }
}

/// Returns whether a query can compute with a file's own type, which may hold values that the training type cannot:
/// fractions where training had integers, or numbers where it had strings.
fn query_can_read(given: &DataType, trained: &DataType, is_integer_sensitive: bool) -> bool {
    match trained {
        DataType::Utf8 => true,
        _ => trained.is_integer() && *given == DataType::Float64 && !is_integer_sensitive,
    }
}
