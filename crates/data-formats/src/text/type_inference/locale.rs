//! Locale inference from all columns of a CSV table: the decimal separator, the thousands separator and the date order.
//!
//! It combines the per-column evidence in [`TypeInference`] and applies only to lenient parsing.

use sheaf_table_spec::{CsvOptions, DateOrder};

use super::super::SchemaHints;
use super::{CommaEvidence, DateEvidence, TypeInference};

/// Returns the options, completed with the separators and the date order where the columns together leave no ambiguity.
///
/// If the delimiter is a comma, a value with commas may also be a list, so stronger evidence is required.
pub(in crate::text) fn infer_locale(options: &CsvOptions, names: &[String], inferences: &[TypeInference]) -> CsvOptions {
    let mut resolved = options.clone();
    if !options.lenient {
        return resolved;
    }
    let may_be_list = options.delimiter == Some(',');
    let non_empty = || inferences.iter().filter(|inference| inference.has_values);
    // A column is conclusive if all its values are valid with the separator and one rules out the other readings.
    let is_conclusive =
        |commas: CommaEvidence| commas.all_valid && if may_be_list { commas.is_not_list } else { commas.is_unambiguous };
    let any_column_proves = |evidence: fn(&TypeInference) -> CommaEvidence| {
        non_empty().filter(|inference| !inference.float).any(|inference| is_conclusive(evidence(inference)))
    };
    let has_decimal_commas = any_column_proves(|inference| inference.decimal_commas);
    // A column with decimal points shows that commas are not the table's decimal separator.
    let has_decimal_points = non_empty().any(|inference| inference.float && !inference.decimal_commas.all_valid);
    match (options.decimal, options.thousands) {
        (None, None) if has_decimal_commas && !has_decimal_points => resolved.decimal = Some(','),
        (None | Some('.'), None) if any_column_proves(|inference| inference.thousands_commas) && !has_decimal_commas => {
            resolved.thousands = Some(',')
        }
        _ => {}
    }
    // Columns that use decimal points are recorded as exceptions to the table's decimal comma.
    if resolved.decimal == Some(',') && resolved.thousands.is_none() {
        let has_points =
            |inference: &TypeInference| inference.has_values && inference.float && !inference.decimal_commas.all_valid;
        let columns =
            names.iter().zip(inferences).filter(|(name, inference)| has_points(inference) && !resolved.points.contains(name));
        let columns: Vec<String> = columns.map(|(name, _)| name.clone()).collect();
        resolved.points.extend(columns);
    }
    resolved.dates = options.dates.or_else(|| infer_date_order(inferences));
    resolved
}

/// Returns the order of day and month if some column requires it and no column requires the opposite one.
pub(crate) fn infer_date_order<'a>(inferences: impl IntoIterator<Item = &'a TypeInference>) -> Option<DateOrder> {
    let mut required = inferences.into_iter().filter_map(|inference| match inference.dates {
        DateEvidence { dmy: true, mdy: false, .. } => Some(DateOrder::Dmy),
        DateEvidence { dmy: false, mdy: true, .. } => Some(DateOrder::Mdy),
        _ => None,
    });
    required.next().filter(|first| required.all(|order| order == *first))
}

/// Completes declared options with the number format and the date order of training.
pub(in crate::text) fn inherit_locale(declared: &CsvOptions, training: &CsvOptions) -> CsvOptions {
    let mut options = declared.clone();
    if declared.decimal.is_none() && (declared.thousands.is_none() || declared.thousands == training.thousands) {
        options.decimal = training.decimal;
    }
    if options.decimal == training.decimal {
        options.thousands = declared.thousands.or(training.thousands);
        options.points.extend(training.points.iter().filter(|name| !declared.points.contains(name)).cloned());
    }
    options.dates = declared.dates.or(training.dates);
    options
}

/// Applies the locale of training to new files, unless their own values or their delimiter contradict it.
pub(in crate::text) fn presume_training_locale(
    options: &CsvOptions,
    hints: &SchemaHints,
    names: &[String],
    inferences: &[TypeInference],
) -> CsvOptions {
    let own = infer_locale(options, names, inferences);
    let presumed = inherit_locale(options, &hints.training_csv);
    let dates = own.dates.or(presumed.dates);

    let has_commas = inferences.iter().any(|inference| !inference.float && inference.decimal_commas.all_valid);
    // Decimal commas come with another delimiter. A file of one column shows none.
    let suggests_points = hints.has_new_comma_delimiter(options) && inferences.len() > 1 && !has_commas;
    let is_contradicted = match presumed.decimal {
        Some(',') => suggests_points || own.thousands == Some(','),
        _ => own.decimal == Some(','),
    };
    CsvOptions { dates, ..if is_contradicted { options.clone() } else { presumed } }
}

impl TypeInference {
    /// Returns whether all values are numbers whose points could separate either fractions or thousands.
    pub(in crate::text) fn has_ambiguous_points(&self) -> bool {
        self.float && self.ambiguous_value().is_some()
    }

    /// Returns whether a value such as `1.234,5` shows that points separate thousands.
    pub(in crate::text) fn proves_thousands_points(&self) -> bool {
        self.decimal_commas.all_valid && self.has_point_and_comma
    }

    /// Returns a warning if the column's points are read as thousands separators because the table uses decimal commas.
    pub(in crate::text) fn thousands_point_warning(&self, name: &str, options: &CsvOptions) -> Option<String> {
        let is_affected = self.decimal_commas.all_valid && options.for_column(name).decimal == Some(',');
        let example = self.point_example.as_ref().filter(|example| is_affected && example.parse::<f64>().is_ok())?;
        let remedy = match self.float {
            true => format!("if the point is a decimal point, set `csv: {{decimal_point_columns: {name}}}`"),
            false => "set `csv: {decimal: \",\"}` to confirm it, or write all rows with the same number format".to_owned(),
        };
        let parsed = example.replace('.', "");
        Some(format!("column `{name}`: `{example}` is read as {parsed} because the table uses decimal commas; {remedy}"))
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::StringArray;
    use arrow::datatypes::DataType;

    use super::*;

    fn names() -> [String; 1] {
        ["c".to_owned()]
    }

    /// In a comma-delimited file, a comma inside a field may separate the items of a list.
    #[test]
    fn ambiguous_lists_in_comma_delimited_files_stay_strings() {
        let comma_delimited = CsvOptions { lenient: true, delimiter: Some(','), ..CsvOptions::default() };
        for (values, expected) in [
            (["3,7", "1,2"], DataType::Utf8),
            (["101,202,303", "404"], DataType::Utf8),
            (["1,234,567", "404"], DataType::Float64),
            (["1,234.50", "4"], DataType::Float64),
            (["1.234,50", "4"], DataType::Float64),
        ] {
            let mut inference = TypeInference::default();
            inference.observe_batch(&StringArray::from(values.to_vec()), &comma_delimited);
            let options = infer_locale(&comma_delimited, &names(), std::slice::from_ref(&inference));
            assert_eq!(inference.data_type(&options), expected, "{values:?}");
        }
    }

    #[test]
    fn unambiguous_points_stay_decimal_with_decimal_commas() {
        let decimal_comma = CsvOptions { lenient: true, decimal: Some(','), ..CsvOptions::default() };
        let count_points_and_warnings = |value: &str| {
            let mut inference = TypeInference::default();
            inference.observe_batch(&StringArray::from(vec![value]), &decimal_comma);
            let options = infer_locale(&decimal_comma, &names(), std::slice::from_ref(&inference));
            (options.points.len(), usize::from(inference.thousands_point_warning("c", &options).is_some()))
        };
        // Each pair counts the columns that are recorded as using decimal points, and the warnings.
        assert_eq!(
            [
                count_points_and_warnings("48.13"),
                count_points_and_warnings("48.137"),
                count_points_and_warnings("48"),
                count_points_and_warnings("1.234,5")
            ],
            [(1, 0), (0, 1), (0, 0), (0, 0)]
        );
    }
}
