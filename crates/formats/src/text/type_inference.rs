//! Type inference for columns of text: finds the narrowest type that all values in all files can be parsed as.
//!
//! With `CsvOptions::lenient`, inference also recognizes missing-value markers such as `NA`, thousands and decimal
//! separators, and non-ISO dates. It also produces warnings for columns that fall back to strings.

mod accounting;
mod fast_paths;
mod hints;
mod literals;
mod locale;

use arrow::array::{Float64Array, StringArray};
use arrow::compute::kernels::cast_utils::string_to_datetime;
use arrow::datatypes::{DataType, TimeUnit};
use chrono::Utc;
use serde::{Deserialize, Serialize};
use sheaf_table_spec::{CsvOptions, DateOrder};

use super::value::{match_separators, parse_date, strip_zero_fraction};
use crate::types;
use accounting::FormattedAmounts;
use hints::{conversion_hint, is_totals_label};
use literals::{exceeds_nanosecond_range, is_code, is_iso_date, is_iso_timestamp, is_plain_float, is_plain_int};
pub(super) use locale::{infer_locale, thousands_point_warnings};

/// The fraction of numbers (or timestamps) in a string column at which the other values are probably errors, and cause
/// a warning.
const WARNING_FRACTION: f64 = 0.9;
/// The minimum count of numbers (or timestamps) at which a single other value, such as `Total` in the last row, causes
/// a warning.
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
    /// Whether any number has a fraction or an exponent, or is NaN or infinite.
    #[serde(rename = "fraction")]
    has_fraction: bool,
    /// Whether any integer does not fit in 64 bits.
    #[serde(rename = "long")]
    exceeds_i64: bool,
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
            date: true,
            timestamp: true,
            exceeds_nanoseconds: false,
            thousands_commas: commas,
            decimal_commas: commas,
            point_example: None,
            has_point_and_comma: false,
            dates: DateEvidence { dmy: true, mdy: true, has_year_last: false, has_time: false },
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
            self.timestamp = was_timestamp && (is_iso_date(value) || string_to_datetime(&Utc, value).is_ok());
        }
        // A number that is not an i64 is either a very large integer or has a fraction.
        if self.float && !self.int {
            let digits = value.strip_prefix(['-', '+']).unwrap_or(value);
            match digits.bytes().all(|b| b.is_ascii_digit()) {
                true => self.exceeds_i64 |= value.parse::<i64>().is_err(),
                false => self.has_fraction = true,
            }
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
            self.dates = match parse_date(value) {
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

    /// Returns a warning for a string column that was probably meant to be read differently.
    pub(super) fn warning(&self, column: &str) -> Option<String> {
        self.warning_for_format(column, /* has_csv_options */ true)
    }

    /// Like [`Self::warning`], but suggests the options of CSV files only if the table has them.
    pub(crate) fn warning_for_format(&self, column: &str, has_csv_options: bool) -> Option<String> {
        let totals_warning = self.totals_label.as_ref().and_then(Option::as_ref).map(|label| {
            format!(
                "the last value of column `{column}` is `{label}`; if that is a totals row, add WHERE \"{column}\" IS \
                 DISTINCT FROM '{label}' to the query"
            )
        });
        let padding_warning = (self.has_values && self.all_space_prefixed).then(|| {
            format!("every value of column `{column}` begins with a space; use trim(\"{column}\") in the query to remove it")
        });
        self.type_warning(column, has_csv_options).or(totals_warning).or(padding_warning)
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
            let remedy = choose_remedy("set `csv: {dates: dmy}` or `csv: {dates: mdy}` for the table");
            return Some(format!("{prefix}: the date `{example}` could be day-first or month-first; {remedy}"));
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
        let (percent, example) = dominant_percentage(
            self.datetime_count,
            self.number_count + self.non_number_count - self.datetime_count,
            self.unparsed_example.as_deref(),
        )?;
        Some(format!(
            "{prefix} because `{example}` is not a date or timestamp, although {percent}% of its values are; {}",
            remedy(example)
        ))
    }

    /// Returns the percentage of numeric values and an example of the others, if nearly all values are numbers.
    pub(crate) fn mostly_numeric(&self) -> Option<(f64, &str)> {
        dominant_percentage(self.number_count, self.non_number_count, self.non_number_example.as_deref())
    }
}

/// Returns the percentage of matching values and an example of the others, if at least [`WARNING_FRACTION`] of the
/// values match or there is a single outlier. Returns `None` if all match.
fn dominant_percentage(matching: u64, non_matching: u64, example: Option<&str>) -> Option<(f64, &str)> {
    let fraction = matching as f64 / (matching + non_matching).max(1) as f64;
    // Round down, so that the percentage is never shown as 100.
    let percent = (fraction * 1000.0).floor() / 10.0;
    let is_single_outlier = non_matching == 1 && matching >= MIN_VALUES_FOR_OUTLIER;
    (non_matching > 0 && (fraction >= WARNING_FRACTION || is_single_outlier)).then_some((percent, example?))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn totals_row_causes_a_type_warning() {
        let times = ["2026-01-01", "2026-01-02", "2026-01-03", "2026-01-04", "2026-01-05", "Total"];
        let (inference, _) = observe(&times, /* lenient */ true);
        let warning = inference.warning("day").unwrap();
        assert!(warning.contains("`Total` is not a date or timestamp, although 83.3% of its values are"), "{warning}");
        let (inference, _) = observe(&["1", "2", "3", "4", "5", "Total"], /* lenient */ true);
        assert!(inference.warning("id").unwrap().contains("`Total` is not a number"));
        let (inference, _) = observe(&["2026-01-01", "2026-01-02", "soon", "later"], /* lenient */ true);
        assert_eq!(inference.warning("day"), None, "a column of words");
    }

    #[test]
    fn suspicious_strings_cause_warnings() {
        let warning_for = |values: &[&str]| observe(values, /* lenient */ true).0.warning("c").unwrap_or_default();
        assert!(warning_for(&["north", "south", "Total"]).contains("the last value of column `c` is `Total`"));
        assert!(warning_for(&[" north", " south"]).contains("begins with a space"));
        for number in ["2\u{a0}944", "39.1 mm"] {
            assert!(warning_for(&[number]).contains("if it is meant as a number"), "{number}");
        }
        assert_eq!(warning_for(&["12 Elm", "total", " partial"]), "");
    }

    /// Splitting a column into parts and merging their states does not change any result.
    #[test]
    fn merged_states_match_a_single_pass() {
        const VALUES: [&str; 24] = [
            "1.5",
            "-0.25",
            "12.125",
            "3",
            "007",
            "1e5",
            "1,234",
            "1,5",
            "1.234,5",
            "NA",
            "",
            "x",
            "true",
            "2026-01-31",
            "31.01.2026",
            "01/02/2026",
            "2026-01-31 10:00:00",
            "9999-12-31",
            "12345678901234567890",
            " 4.5 ",
            "nan",
            "-",
            "1 234,5",
            "0.5",
        ];
        let results = |inference: &TypeInference, options: &CsvOptions| {
            let training_types =
                [DataType::Boolean, DataType::Int64, DataType::Float64, DataType::Date32, types::timestamp_utc()];
            let compatible_types: Vec<_> = training_types.iter().map(|kind| inference.compatible_type(kind, options)).collect();
            let outlier = inference.mostly_numeric().map(|(percent, example)| (percent, example.to_owned()));
            (inference.data_type(options), compatible_types, inference.warning("c"), outlier, inference.missing_count)
        };
        let mut rng_state = 7_u64;
        let mut random_below = |bound: usize| {
            // A linear congruential generator, with Knuth's MMIX constants.
            rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (rng_state >> 33) as usize % bound
        };
        for round in 0..4000 {
            // Use few distinct values per round, because a mix of all of them is always inferred as a string.
            let distinct_values: Vec<&str> = (0..1 + round % 4).map(|_| VALUES[random_below(VALUES.len())]).collect();
            let values: Vec<&str> = (0..12).map(|_| distinct_values[random_below(distinct_values.len())]).collect();
            let (single_pass, options) = observe(&values, /* lenient */ true);
            let cuts = [random_below(13), random_below(13)];
            let (first, last) = (cuts[0].min(cuts[1]), cuts[0].max(cuts[1]));
            let mut merged = observe(&values[..first], /* lenient */ true).0;
            merged.merge(observe(&values[first..last], /* lenient */ true).0);
            merged.merge(observe(&values[last..], /* lenient */ true).0);
            assert_eq!(
                infer_locale(&CsvOptions { lenient: true, ..CsvOptions::default() }, &names(), &[merged.clone()]),
                options,
                "{values:?}"
            );
            assert_eq!(results(&merged, &options), results(&single_pass, &options), "{values:?} in parts at {first} and {last}");
        }
    }

    fn names() -> [String; 1] {
        ["c".to_owned()]
    }

    fn observe(values: &[&str], lenient: bool) -> (TypeInference, CsvOptions) {
        let options = CsvOptions { lenient, ..CsvOptions::default() };
        let mut inference = TypeInference::default();
        let column: StringArray = values.iter().map(|value| Some(*value)).chain([None]).collect();
        inference.observe_batch(&column, &options);
        let options = infer_locale(&options, &names(), std::slice::from_ref(&inference));
        (inference, options)
    }

    fn infer_strict(values: &[&str]) -> DataType {
        let (inference, options) = observe(values, /* lenient */ false);
        inference.data_type(&options)
    }

    fn infer_lenient(values: &[&str]) -> DataType {
        let (inference, options) = observe(values, /* lenient */ true);
        inference.data_type(&options)
    }

    #[test]
    fn infers_the_narrowest_common_type() {
        for infer in [infer_strict, infer_lenient] {
            assert_eq!(infer(&["1", "-2"]), DataType::Int64);
            assert_eq!(infer(&["1", "2.5", "nan", "-inf", "1e-3"]), DataType::Float64);
            assert_eq!(infer(&["true", "False"]), DataType::Boolean);
            assert_eq!(infer(&["2026-01-31", "2026-02-01"]), DataType::Date32);
            assert_eq!(infer(&["2026-01-31", "2026-02-01T10:00:00Z"]), types::timestamp_utc());
            assert_eq!(infer(&["1", "x"]), DataType::Utf8);
            assert_eq!(infer(&["2026-01-31", "7"]), DataType::Utf8);
            assert_eq!(infer(&[]), DataType::Utf8);
            // Codes with leading zeros stay text.
            assert_eq!(infer(&["007", "123"]), DataType::Utf8);
            assert_eq!(infer(&["0", "0.5"]), DataType::Float64);
        }
    }

    #[test]
    fn lenient_inference_handles_common_formats() {
        assert_eq!(
            [infer_strict(&["1", "NA"]), infer_strict(&["1", " 2"]), infer_strict(&["18123456789012340001"])],
            [DataType::Utf8, DataType::Utf8, DataType::Float64]
        );
        let cases: [(&[&str], DataType); 19] = [
            (&["1", "NA", " 2 ", "-"], DataType::Int64),
            (&["1.5", "N/A", "?"], DataType::Float64),
            (&["true", "null"], DataType::Boolean),
            (&["NA", "NA"], DataType::Utf8),
            (&["NA", "DE"], DataType::Utf8),
            (&["18123456789012340001", "7"], DataType::Utf8),
            (&["1e30", "100000000000000000000"], DataType::Float64),
            (&["1,5", "2"], DataType::Float64),
            (&["0101.21", "2203.5"], DataType::Utf8),
            (&["0101,21", "2203,5"], DataType::Utf8),
            (&["+491701234567"], DataType::Utf8),
            (&["1e5", "3e123456"], DataType::Utf8),
            (&["nan", "+7"], DataType::Int64),
            (&["1,200,300", "2"], DataType::Float64),
            (&["1,200", "2"], DataType::Utf8),
            (&["2026/1/5", "None"], DataType::Date32),
            (&["05.01.2026", "6.1.2026"], DataType::Date32),
            (&["1/31/2026 9:30", "2/1/2026 10:00"], types::timestamp_utc()),
            (&["1/5/2026", "2/6/2026"], DataType::Utf8),
        ];
        for (values, expected) in cases {
            assert_eq!(infer_lenient(values), expected, "{values:?}");
        }
    }

    #[test]
    fn type_warnings_suggest_a_fix() {
        let warning_for = |values: &[&str]| observe(values, /* lenient */ true).0.warning("income");
        let mut incomes = vec!["12.5"; 24];
        assert_eq!(warning_for(&incomes), None);
        incomes.insert(7, "about 3");
        let text = warning_for(&incomes).unwrap_or_default();
        assert!(
            text.starts_with(
                "column `income` is read as text because `about 3` is not a number, although 96% of its values are numbers"
            ),
            "{text}"
        );
        assert_eq!((warning_for(&["1", "2", "a"]), warning_for(&["May Smith 12", "elm"])), (None, None));
        for (values, remedy) in [
            (["$12.50", "$3"], "replace(\"income\", '$', '')"),
            (["5 Mar 2026", "17 Apr 2026"], "to_date(\"income\", '%d %b %Y')"),
            (["1,200", "3,400"], "thousands: \",\""),
            (["1/5/2026", "2/6/2026"], "dates: dmy"),
            (["18123456789012340001", "7"], "too large for 64 bits"),
        ] {
            assert!(warning_for(&values).is_some_and(|text| text.contains(remedy)), "{values:?}: {:?}", warning_for(&values));
        }
    }

    #[test]
    fn training_types_apply_if_all_values_parse() {
        let cases: [(&[&str], DataType, Option<DataType>); 12] = [
            (&[], DataType::Float64, Some(DataType::Float64)),
            (&[], DataType::Boolean, Some(DataType::Boolean)),
            (&["10115"], DataType::Utf8, Some(DataType::Utf8)),
            (&["3.0", "4"], DataType::Int64, Some(DataType::Int64)),
            (&["3.0", "4.5"], DataType::Int64, None),
            (&["3."], DataType::Int64, None),
            (&["007"], DataType::Int64, None),
            (&["3"], DataType::Int32, Some(DataType::Int64)),
            (&["3"], DataType::Float32, Some(DataType::Float64)),
            (&["2026-01-31"], types::timestamp_utc(), Some(types::timestamp_utc())),
            (&["2026-01-31T10:00:00Z"], DataType::Date32, None),
            (&["1.5"], DataType::Decimal128(10, 2), None),
        ];
        for (values, training_type, expected) in cases {
            for lenient in [false, true] {
                let (inference, options) = observe(values, lenient);
                assert_eq!(inference.compatible_type(&training_type, &options), expected, "{values:?} for {training_type}");
            }
        }
    }
}
