//! Warnings about ambiguous values, such as `1.250` and `1/5/2026`, whose meaning comes from outside their file.
//!
//! A table has one locale, which all its files and a model's training determine together. That is only a guess about a file
//! that would be read differently on its own, so the two readings are compared.

use std::collections::HashMap;

use arrow::datatypes::DataType;
use sheaf_table_spec::CsvOptions;

use super::super::SchemaHints;
use super::super::value::normalize_for_cast;
use super::TypeInference;

/// The interpretation of each file of a table on its own, by column name.
#[derive(Default)]
pub(crate) struct FileReadings(HashMap<String, ColumnReadings>);

#[derive(Default)]
struct ColumnReadings {
    /// An example for each locale in which a file has only ambiguous values.
    ambiguous: Vec<AmbiguousValue>,
    /// The number of files in which the column has values, and the number in which they are text.
    files: usize,
    text_files: usize,
}

struct AmbiguousValue {
    path: String,
    value: String,
    /// The options that follow from the file alone.
    options: CsvOptions,
}

impl TypeInference {
    /// Returns a value whose meaning depends on the locale, if no value of the column shows the locale.
    pub(crate) fn ambiguous_value(&self) -> Option<&str> {
        if self.thousands_commas.all_valid && self.decimal_commas.all_valid {
            return self.point_example.as_deref().or(self.non_number_example.as_deref());
        }
        self.ambiguous_date.as_deref().filter(|_| self.dates.dmy && self.dates.mdy)
    }
}

impl FileReadings {
    /// Adds a column of the next file. `options` has the locale that is inferred from this file alone.
    pub(crate) fn add(&mut self, path: &str, name: &str, inference: &TypeInference, options: &CsvOptions) {
        if !inference.has_values {
            return;
        }
        let options = options.for_column(name);
        let column = self.0.entry(name.to_owned()).or_default();
        column.files += 1;
        column.text_files += usize::from(inference.data_type(&options) == DataType::Utf8);
        let Some(value) = inference.ambiguous_value() else { return };
        let key = |value: &str, options: &CsvOptions| (value.contains(','), options.decimal, options.thousands, options.dates);
        if column.ambiguous.iter().all(|known| key(&known.value, &known.options) != key(value, &options)) {
            column.ambiguous.push(AmbiguousValue {
                path: path.to_owned(),
                value: value.to_owned(),
                options: options.into_owned(),
            });
        }
    }

    /// Returns the warning about a column that is read as `data_type` with `options`. All text formats share it.
    pub(crate) fn warning(
        &self,
        (name, inference): (&str, &TypeInference),
        data_type: &DataType,
        options: &CsvOptions,
        hints: &SchemaHints,
    ) -> Option<String> {
        let options = &*options.for_column(name);
        if *data_type != DataType::Utf8 {
            let is_inferred = !hints.is_declared(name) && !hints.training_type_is_float(name);
            let rounding = inference.rounding_warning(name).filter(|_| *data_type == DataType::Float64 && is_inferred);
            return self
                .borrowed_locale_warning(name, data_type, options, hints)
                .or_else(|| changed_locale_warning((name, inference), data_type, options, hints))
                .or(rounding);
        }
        if hints.is_declared(name) {
            return None;
        }
        if inference.data_type(options) != DataType::Utf8 {
            return inference.layout_warning(name);
        }
        inference.warning_for_format(name, hints.has_csv_options).or_else(|| {
            self.0.get(name).filter(|column| column.files > 1 && column.text_files == 0)?;
            Some(format!(
                "column `{name}` is read as text because its files differ in their types, decimal separators or date orders; {}",
                super::super::SEPARATE_TABLES_HINT
            ))
        })
    }

    /// Returns a warning if a file's values are read differently than they would be without other files.
    fn borrowed_locale_warning(
        &self,
        name: &str,
        data_type: &DataType,
        options: &CsvOptions,
        hints: &SchemaHints,
    ) -> Option<String> {
        self.0.get(name)?.ambiguous.iter().find_map(|AmbiguousValue { path, value, options: own_options }| {
            let reading = normalize_for_cast(value, data_type, options)?;
            let source = if hints.is_scoring() { "the model's training data or other files" } else { "the table's other files" };
            (normalize_for_cast(value, data_type, own_options)? != reading).then(|| {
                let remedy = describe_remedy(data_type, hints);
                format!(
                    "column `{name}`: `{value}` in {path} is ambiguous, and is read as {reading} because of {source}; {remedy}"
                )
            })
        })
    }
}

/// Returns a warning if the files that a model scores are read in another locale than it was trained with. Some of their
/// rows then decide what the others mean.
fn changed_locale_warning(
    (name, inference): (&str, &TypeInference),
    data_type: &DataType,
    options: &CsvOptions,
    hints: &SchemaHints,
) -> Option<String> {
    if !hints.training_types.contains_key(name) {
        return None;
    }
    let expected = hints.expected_locale();
    let expected = expected.for_column(name);
    let has_decimal_comma = options.decimal == Some(',');
    let has_separators = inference.has_fraction || inference.point_example.is_some() || !inference.float;
    let has_other_separators =
        has_decimal_comma != (expected.decimal == Some(',')) || (!inference.float && options.thousands != expected.thousands);
    let reading = match (options.dates, &inference.ambiguous_date, inference.ambiguous_value()) {
        (Some(order), Some(date), _) if data_type.is_temporal() && expected.dates != Some(order) => {
            format!("dates such as `{date}` are read in the order {}, unlike in training", order.name())
        }
        _ if !data_type.is_numeric() => return None,
        _ if has_separators && has_other_separators => {
            let [decimal, thousands] = if has_decimal_comma { ["commas", "points"] } else { ["points", "commas"] };
            format!("numbers are read with decimal {decimal} and with {thousands} between thousands, unlike in training")
        }
        (_, _, Some(value)) if has_decimal_comma && inference.float && hints.has_new_comma_delimiter(options) => {
            format!("`{value}` is read as {} as in training, although the delimiter is now a comma", value.replace('.', ""))
        }
        _ => return None,
    };
    Some(format!("column `{name}`: {reading}; {}", describe_remedy(data_type, hints)))
}

fn describe_remedy(data_type: &DataType, hints: &SchemaHints) -> &'static str {
    match (data_type.is_numeric(), hints.has_csv_options) {
        (true, _) => "set `decimal` or `thousands` under `csv` to confirm it, or write all files with the same number format",
        (false, true) => "set `dates` under `csv` to confirm it, or write the dates with the year first",
        (false, false) => "if that is wrong, write the dates with the year first",
    }
}
