//! Type inference for columns of text: finds the narrowest type that all values in all files can be parsed as.
//!
//! With `CsvOptions::lenient`, inference also recognizes missing-value markers such as `NA`, thousands and decimal
//! separators, and non-ISO dates. It also produces warnings for columns that fall back to strings.

mod accounting;
mod ambiguity;
mod fast_paths;
mod hints;
mod literals;
mod locale;
#[cfg(test)]
mod tests;

use arrow::array::{Float64Array, StringArray};
use arrow::compute::kernels::cast_utils::string_to_datetime;
use arrow::datatypes::{DataType, TimeUnit};
use chrono::Utc;
use serde::{Deserialize, Serialize};
use sheaf_table_spec::{CsvOptions, DateOrder};

use super::value::{match_separators, parse_date, strip_zero_fraction};
use crate::types;
use accounting::FormattedAmounts;
pub(crate) use ambiguity::FileReadings;
use hints::{conversion_hint, is_totals_label};
pub(crate) use literals::is_long_integer;
use literals::{exceeds_nanosecond_range, is_code, is_iso_date, is_iso_timestamp, is_plain_float, is_plain_int, lacks_seconds};
pub(crate) use locale::infer_date_order;
pub(super) use locale::{infer_locale, inherit_locale, presume_training_locale};

/// The percentage of numbers in a string column at which the other values are probably errors, and cause a warning.
const WARNING_PERCENTAGE: f64 = 90.0;
/// The minimum count of numbers at which a single other value, such as `Total` in the last row, causes a warning.
const MIN_VALUES_FOR_OUTLIER: u64 = 5;
/// The maximum number of characters of a value that a message shows.
const MAX_EXAMPLE_CHARS: usize = 40;

/// The type inference state of one column. A flag that is named after a type is true while all values so far can be
/// parsed as that type.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TypeInference {
    /// Whether any value has been seen.
    #[serde(rename = "seen")]
    has_values: bool,
    bool: bool,
    int: bool,
    /// Whether all values are integers, possibly with a zero fraction as in `3.0`.
    #[serde(rename = "whole")]
    pub(super) integral: bool,
    float: bool,
    /// Whether any number has a fraction other than zero or an exponent, or is NaN or infinite.
    #[serde(rename = "fraction")]
    has_fraction: bool,
    /// Whether any integer does not fit in 64 bits.
    #[serde(rename = "long")]
    exceeds_i64: bool,
    /// The first integer beyond 2^53, where floats no longer keep all integers apart.
    long_integer: Option<String>,
    date: bool,
    timestamp: bool,
    /// Whether any date or timestamp is outside the range of nanosecond timestamps.
    #[serde(rename = "far")]
    exceeds_nanoseconds: bool,
    /// The evidence that commas are thousands separators.
    #[serde(rename = "groups")]
    thousands_commas: CommaEvidence,
    /// The evidence that commas are decimal separators.
    #[serde(rename = "decimals")]
    decimal_commas: CommaEvidence,
    /// The first number with a point that may be a thousands separator.
    #[serde(rename = "pointed")]
    point_example: Option<String>,
    /// Whether any number has both such a point and a decimal comma.
    #[serde(rename = "both")]
    has_point_and_comma: bool,
    /// The evidence for the order of day and month.
    #[serde(rename = "days")]
    dates: DateEvidence,
    /// The first date that is valid with the day first and with the month first.
    ambiguous_date: Option<String>,
    /// The count of values that are numbers.
    #[serde(rename = "numbers")]
    number_count: u64,
    /// The count of values that are not numbers.
    #[serde(rename = "others")]
    non_number_count: u64,
    /// The first value that is not a number.
    #[serde(rename = "example")]
    non_number_example: Option<String>,
    /// The count of values that are dates or timestamps.
    #[serde(rename = "times")]
    datetime_count: u64,
    /// The first value that is neither a number nor a date or timestamp.
    #[serde(rename = "neither")]
    unparsed_example: Option<String>,
    /// The values that are formatted amounts, such as `(1,200.50)`.
    amounts: FormattedAmounts,
    /// The count of missing-value markers, such as `NA`.
    #[serde(rename = "missing")]
    pub(super) missing_count: u64,
    /// Whether every value begins with a space.
    #[serde(rename = "padded")]
    all_space_prefixed: bool,
    /// `None` until a value has been seen. After that, it holds the last value if that is a label such as `Total`.
    #[serde(rename = "sum")]
    totals_label: Option<Option<String>>,
}

/// The evidence for one interpretation of the commas in a column's numbers.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct CommaEvidence {
    /// Whether all values are valid numbers under this interpretation.
    #[serde(rename = "all")]
    all_valid: bool,
    /// Whether some value rules out the other interpretation.
    #[serde(rename = "is_sure")]
    is_unambiguous: bool,
    /// Whether some value also cannot be a comma-separated list of integers.
    #[serde(rename = "is_single")]
    is_not_list: bool,
}

/// The evidence for a column of dates in any supported format.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct DateEvidence {
    /// Whether all values can be read with the day first.
    dmy: bool,
    /// Whether all values can be read with the month first.
    mdy: bool,
    /// Whether any date does not begin with its year.
    #[serde(rename = "turned")]
    has_year_last: bool,
    /// Whether any date has a time of day.
    #[serde(rename = "timed")]
    has_time: bool,
}

impl Default for TypeInference {
    fn default() -> Self {
        let commas = CommaEvidence { all_valid: true, is_unambiguous: false, is_not_list: false };
        Self {
            has_values: false,
            bool: true,
            int: true,
            integral: true,
            float: true,
            has_fraction: false,
            exceeds_i64: false,
            long_integer: None,
            date: true,
            timestamp: true,
            exceeds_nanoseconds: false,
            thousands_commas: commas,
            decimal_commas: commas,
            point_example: None,
            has_point_and_comma: false,
            dates: DateEvidence { dmy: true, mdy: true, has_year_last: false, has_time: false },
            ambiguous_date: None,
            number_count: 0,
            non_number_count: 0,
            non_number_example: None,
            datetime_count: 0,
            unparsed_example: None,
            amounts: FormattedAmounts::default(),
            missing_count: 0,
            all_space_prefixed: true,
            totals_label: None,
        }
    }
}

impl TypeInference {
    /// Updates the state with the values of a batch. Nulls are ignored.
    pub(crate) fn observe_batch(&mut self, values: &StringArray, options: &CsvOptions) {
        self.observe_and_cast(values, options, /* casts_floats */ false);
    }

    /// Like [`Self::observe_batch`]. With `casts_floats`, a column of floats may be checked by casting it, and the result of
    /// the cast is then returned. Null values must be empty for that.
    pub(super) fn observe_and_cast(
        &mut self,
        values: &StringArray,
        options: &CsvOptions,
        casts_floats: bool,
    ) -> Option<Float64Array> {
        self.all_space_prefixed = self.all_space_prefixed && values.iter().flatten().all(|value| value.starts_with(' '));
        if let Some(last) = values.iter().flatten().next_back() {
            self.totals_label = Some(is_totals_label(last).then(|| last.to_owned()));
        }
        if options.lenient {
            return self.observe_lenient_values(values, casts_floats);
        }
        values.iter().flatten().for_each(|value| self.observe_value(value, /* is_code */ false));
        None
    }

    /// Merges the state of the values that follow. The result is the same as if they had been observed here.
    pub(crate) fn merge(&mut self, next: Self) {
        let merge_evidence = |current: CommaEvidence, next: CommaEvidence| CommaEvidence {
            all_valid: current.all_valid && next.all_valid,
            is_unambiguous: current.is_unambiguous || next.is_unambiguous,
            is_not_list: current.is_not_list || next.is_not_list,
        };
        *self = Self {
            has_values: self.has_values || next.has_values,
            bool: self.bool && next.bool,
            int: self.int && next.int,
            integral: self.integral && next.integral,
            float: self.float && next.float,
            has_fraction: self.has_fraction || next.has_fraction,
            exceeds_i64: self.exceeds_i64 || next.exceeds_i64,
            long_integer: self.long_integer.take().or(next.long_integer),
            date: self.date && next.date,
            timestamp: self.timestamp && next.timestamp,
            exceeds_nanoseconds: self.exceeds_nanoseconds || next.exceeds_nanoseconds,
            thousands_commas: merge_evidence(self.thousands_commas, next.thousands_commas),
            decimal_commas: merge_evidence(self.decimal_commas, next.decimal_commas),
            point_example: self.point_example.take().or(next.point_example),
            has_point_and_comma: self.has_point_and_comma || next.has_point_and_comma,
            dates: DateEvidence {
                dmy: self.dates.dmy && next.dates.dmy,
                mdy: self.dates.mdy && next.dates.mdy,
                has_year_last: self.dates.has_year_last || next.dates.has_year_last,
                has_time: self.dates.has_time || next.dates.has_time,
            },
            ambiguous_date: self.ambiguous_date.take().or(next.ambiguous_date),
            number_count: self.number_count + next.number_count,
            non_number_count: self.non_number_count + next.non_number_count,
            non_number_example: self.non_number_example.take().or(next.non_number_example),
            datetime_count: self.datetime_count + next.datetime_count,
            unparsed_example: self.unparsed_example.take().or(next.unparsed_example),
            amounts: std::mem::take(&mut self.amounts).merge(next.amounts),
            missing_count: self.missing_count + next.missing_count,
            all_space_prefixed: self.all_space_prefixed && next.all_space_prefixed,
            totals_label: next.totals_label.or(self.totals_label.take()),
        };
    }

    /// Updates the type flags with one value. `is_code` marks an identifier that only looks like a number.
    fn observe_value(&mut self, value: &str, is_code: bool) {
        self.has_values = true;
        self.bool = self.bool && (value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false"));
        self.int = self.int && !is_code && is_plain_int(value);
        self.integral = self.int || (self.integral && !is_code && is_plain_int(strip_zero_fraction(value)));
        self.float = self.float && !is_code && is_plain_float(value);
        self.date = self.date && is_iso_date(value);
        self.timestamp = self.timestamp && (is_iso_date(value) || is_iso_timestamp(value));
        if self.float || (!is_code && is_plain_float(value.trim())) {
            self.number_count += 1;
        } else {
            self.non_number_count += 1;
            self.non_number_example.get_or_insert_with(|| value.chars().take(MAX_EXAMPLE_CHARS).collect());
        }
    }

    /// Updates the state with a normalized value, also considering separators in numbers and non-ISO dates.
    fn observe_lenient(&mut self, value: &str) {
        let (was_timestamp, is_code) = (self.timestamp, is_code(value));
        self.observe_value(value, is_code);
        // A value outside the nanosecond range is still a valid timestamp at microsecond precision.
        if exceeds_nanosecond_range(value) {
            self.exceeds_nanoseconds = true;
            self.timestamp =
                was_timestamp && !lacks_seconds(value) && (is_iso_date(value) || string_to_datetime(&Utc, value).is_ok());
        }
        // A number that is not an i64 is either a very large integer or has a fraction.
        if self.float && !self.int {
            let number = strip_zero_fraction(value);
            let digits = number.strip_prefix(['-', '+']).unwrap_or(number);
            match digits.bytes().all(|b| b.is_ascii_digit()) {
                true => self.exceeds_i64 |= number.len() == value.len() && value.parse::<i64>().is_err(),
                false => self.has_fraction = true,
            }
        }
        if self.long_integer.is_none() && is_long_integer(value) {
            self.long_integer = Some(value.chars().take(MAX_EXAMPLE_CHARS).collect());
        }
        // Collect the evidence for warnings about values that are not numbers.
        if !self.float && !is_plain_float(value) {
            self.amounts.observe_value(value);
            match value.starts_with(|c: char| c.is_ascii_digit()) && parse_date(value).is_some() {
                true => self.datetime_count += 1,
                false => drop(self.unparsed_example.get_or_insert_with(|| value.chars().take(MAX_EXAMPLE_CHARS).collect())),
            }
        }
        match is_code {
            true => (self.thousands_commas.all_valid, self.decimal_commas.all_valid) = (false, false),
            false => self.observe_separators(value),
        }
        // Narrow down the possible orders of day and month.
        if self.dates.dmy || self.dates.mdy {
            let candidate = parse_date(value);
            if candidate.is_some_and(|date| date.dmy && date.mdy && !date.is_year_first) {
                self.ambiguous_date.get_or_insert_with(|| value.to_owned());
            }
            self.dates = match candidate {
                None => DateEvidence { dmy: false, mdy: false, ..self.dates },
                Some(candidate) => DateEvidence {
                    dmy: self.dates.dmy && candidate.dmy,
                    mdy: self.dates.mdy && candidate.mdy,
                    has_year_last: self.dates.has_year_last || !candidate.is_year_first,
                    has_time: self.dates.has_time || candidate.time.is_some(),
                },
            };
        }
    }

    /// Updates the evidence for thousands and decimal separators with one value.
    fn observe_separators(&mut self, value: &str) {
        let is_plain = |b: u8| b.is_ascii_digit() || matches!(b, b'.' | b'-' | b'+');
        let (has_comma, has_point) = (value.contains(','), value.contains('.'));
        // A plain number always fits commas as thousands separators. It fits decimal commas if it also has no point.
        let is_number = self.float && !has_comma && value.bytes().all(is_plain);
        for (commas, thousands_separator, decimal_separator, is_known_valid) in
            [(&mut self.thousands_commas, ',', '.', is_number), (&mut self.decimal_commas, '.', ',', is_number && !has_point)]
        {
            if commas.all_valid && !is_known_valid {
                let separators = match_separators(value, thousands_separator, decimal_separator);
                *commas = CommaEvidence {
                    all_valid: separators.is_valid,
                    is_unambiguous: commas.is_unambiguous || (separators.is_unambiguous && has_comma),
                    is_not_list: commas.is_not_list || (separators.is_not_list && has_comma),
                };
            }
        }
        if has_point && self.decimal_commas.all_valid {
            self.has_point_and_comma |= has_comma;
            self.point_example.get_or_insert_with(|| value.chars().take(MAX_EXAMPLE_CHARS).collect());
        }
    }

    /// Returns the inferred type of the column under the given options.
    pub(super) fn data_type(&self, options: &CsvOptions) -> DataType {
        match self {
            TypeInference { has_values: false, .. } => DataType::Utf8,
            TypeInference { bool: true, .. } => DataType::Boolean,
            TypeInference { int: true, .. } => DataType::Int64,
            // One `5.0` must not round the IDs around it.
            TypeInference { integral: true, long_integer: Some(_), .. } => DataType::Int64,
            // Integers beyond 64 bits stay strings, because different ones could become the same float.
            TypeInference { float: true, exceeds_i64: true, has_fraction: false, .. } => DataType::Utf8,
            TypeInference { float: true, .. } => DataType::Float64,
            TypeInference { date: true, .. } => DataType::Date32,
            TypeInference { timestamp: true, .. } => self.timestamp_type(),
            _ if self.matches_separators(options) => DataType::Float64,
            _ if self.matches_date_order(options) => match self.dates.has_time {
                false => DataType::Date32,
                true => self.timestamp_type(),
            },
            _ => DataType::Utf8,
        }
    }

    /// Returns the timestamp type: nanoseconds, or microseconds if any value is outside the nanosecond range.
    fn timestamp_type(&self) -> DataType {
        match self.exceeds_nanoseconds {
            false => types::timestamp_utc(),
            true => DataType::Timestamp(TimeUnit::Microsecond, Some(types::UTC.into())),
        }
    }

    /// Returns whether all values are numbers with the table's decimal or thousands comma.
    fn matches_separators(&self, options: &CsvOptions) -> bool {
        (options.decimal == Some(',') && self.decimal_commas.all_valid)
            || (options.thousands == Some(',') && self.thousands_commas.all_valid)
    }

    /// Returns whether all values are dates in the table's order of day and month.
    fn matches_date_order(&self, options: &CsvOptions) -> bool {
        let DateEvidence { dmy, mdy, has_year_last, .. } = self.dates;
        match options.dates {
            _ if !options.lenient => false,
            Some(DateOrder::Dmy) => dmy,
            Some(DateOrder::Mdy) => mdy,
            None => (dmy || mdy) && !has_year_last,
        }
    }

    /// Returns the CSV type that corresponds to `preferred`, a declared or training type, if all values can be parsed
    /// as that type. A column without values fits every such type.
    pub(super) fn compatible_type(&self, preferred: &DataType, options: &CsvOptions) -> Option<DataType> {
        let has_separators = self.matches_separators(options);
        let (fits, data_type) = match preferred {
            DataType::Utf8 => (true, DataType::Utf8),
            DataType::Boolean => (self.bool, DataType::Boolean),
            data_type_of_column if data_type_of_column.is_integer() => (self.integral, DataType::Int64),
            data_type_of_column if data_type_of_column.is_floating() => (self.float || has_separators, DataType::Float64),
            DataType::Date32 => (self.date || (self.matches_date_order(options) && !self.dates.has_time), DataType::Date32),
            DataType::Timestamp(_, _) => (self.timestamp || self.matches_date_order(options), self.timestamp_type()),
            _ => (false, DataType::Utf8),
        };
        fits.then_some(data_type)
    }

    /// Returns whether all values are numbers without separators.
    pub(crate) fn is_numeric(&self) -> bool {
        self.float
    }

    /// Returns a warning for a column of floats that has integers which floats cannot keep apart.
    fn rounding_warning(&self, column: &str) -> Option<String> {
        let example = self.long_integer.as_ref()?;
        Some(format!(
            "column `{column}` is read as floats because not all of its values are integers, so long integers such as `{example}` \
             may be rounded; declare `schema: {{{column}: utf8}}` for the table to keep their digits"
        ))
    }

    /// Returns a warning for a string column that was probably meant to be read differently. It suggests the options of CSV
    /// files only if the table has them.
    fn warning_for_format(&self, column: &str, has_csv_options: bool) -> Option<String> {
        self.type_warning(column, has_csv_options).or_else(|| self.layout_warning(column))
    }

    /// Returns a warning about a totals row or padded values in a string column.
    fn layout_warning(&self, column: &str) -> Option<String> {
        let totals_warning = self.totals_label.as_ref().and_then(Option::as_ref).map(|label| {
            format!(
                "the last value of column `{column}` is `{label}`; if that is a totals row, add WHERE \"{column}\" IS \
                 DISTINCT FROM '{label}' to the query"
            )
        });
        let padding_warning = (self.has_values && self.all_space_prefixed).then(|| {
            format!("every value of column `{column}` begins with a space; use trim(\"{column}\") in the query to remove it")
        });
        totals_warning.or(padding_warning)
    }

    /// Returns a warning that explains why a column that looks like numbers or dates is read as strings.
    fn type_warning(&self, column: &str, has_csv_options: bool) -> Option<String> {
        let choose_remedy =
            |csv_remedy: &str| if has_csv_options { csv_remedy } else { "convert the column in the query" }.to_owned();
        let example = self.non_number_example.as_deref().unwrap_or_default();
        let prefix = format!("column `{column}` is read as text");
        if self.float && self.exceeds_i64 && !self.has_fraction {
            return Some(format!("{prefix}: its integers are too large for 64 bits and would lose precision as floats"));
        }
        if self.has_values && self.thousands_commas.all_valid && self.decimal_commas.all_valid && example.contains(',') {
            let choices = choose_remedy("set `csv: {thousands: \",\"}` or `csv: {decimal: \",\"}` for the table");
            return Some(format!(
                "{prefix}: the comma in `{example}` could be a thousands separator or a decimal separator; {choices}"
            ));
        }
        if self.has_values && example.contains(',') && (self.thousands_commas.all_valid || self.decimal_commas.all_valid) {
            let option = if self.thousands_commas.all_valid { "thousands" } else { "decimal" };
            let remedy = choose_remedy(&format!("set `csv: {{{option}: \",\"}}` for the table"));
            return Some(format!("{prefix}: `{example}` may be a list; if it is a number, {remedy}"));
        }
        if self.dates.dmy && self.dates.mdy && self.dates.has_year_last {
            // The column can also have ISO dates.
            let example = self.ambiguous_date.as_deref().unwrap_or(example);
            let remedy = choose_remedy("set `csv: {dates: dmy}` or `csv: {dates: mdy}` for the table");
            return Some(format!("{prefix}: the date `{example}` could be day-first or month-first; {remedy}"));
        }
        let non_dates = self.number_count + self.non_number_count - self.datetime_count;
        if self.datetime_count > 0 && non_dates == 0 {
            return Some(format!(
                "{prefix}: the table has day-first and month-first dates, such as `{example}`; convert the column with to_date in \
                 the query"
            ));
        }
        if let Some(warning) = self.amounts.warning(column, self.number_count, self.number_count + self.non_number_count) {
            return Some(warning);
        }
        if let Some(remedy) = conversion_hint(example, column) {
            return Some(format!("{prefix} because of values such as `{example}`; {remedy}"));
        }
        let remedy = |example: &str| match has_csv_options {
            true => format!("if it represents a missing value, set `csv: {{null: \"{example}\"}}` for the table"),
            false => format!("use NULLIF(\"{column}\", '{example}') in the query to make it null"),
        };
        if let Some((percent, example)) = self.mostly_numeric() {
            let remedy = remedy(example);
            return Some(format!(
                "{prefix} because `{example}` is not a number, although {percent}% of its values are numbers; {remedy}"
            ));
        }
        if self.datetime_count <= non_dates {
            return None;
        }
        let percent = percentage(self.datetime_count, non_dates);
        let Some(example) = &self.unparsed_example else {
            return Some(format!(
                "{prefix} because it has numbers, although {percent}% of its values are dates or timestamps; use TRY_CAST in the \
                 query to make the numbers null"
            ));
        };
        Some(format!(
            "{prefix} because `{example}` is not a date or timestamp, although {percent}% of its values are; {}",
            remedy(example)
        ))
    }

    /// Returns the percentage of numeric values and an example of the others, if nearly all values are numbers.
    fn mostly_numeric(&self) -> Option<(f64, &str)> {
        let percent = percentage(self.number_count, self.non_number_count);
        let is_single_outlier = self.non_number_count == 1 && self.number_count >= MIN_VALUES_FOR_OUTLIER;
        (percent >= WARNING_PERCENTAGE || is_single_outlier).then_some((percent, self.non_number_example.as_deref()?))
    }
}

/// Returns the percentage of matching values. It is rounded down, so that it is shown as 100 only if all match.
fn percentage(matching: u64, non_matching: u64) -> f64 {
    (matching as f64 / (matching + non_matching).max(1) as f64 * 1000.0).floor() / 10.0
}
