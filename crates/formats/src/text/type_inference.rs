//! Type inference for columns of text: finds the narrowest type that all values in all files can be parsed as.

mod accounting;
mod hints;
mod literals;
mod locale;

use arrow::array::StringArray;
use arrow::compute::kernels::cast_utils::string_to_datetime;
use arrow::datatypes::{DataType, TimeUnit};
use chrono::Utc;
use serde::{Deserialize, Serialize};
use sheaf_job::{CsvOptions, DateOrder};

use super::value::{match_separators, normalize_value, parse_date, strip_zero_fraction};
use crate::types;
use accounting::FormattedAmounts;
use hints::{conversion_hint, is_totals_label};
use literals::{
    exceeds_nanosecond_range, is_code, is_iso_date, is_iso_timestamp, is_plain_decimal, is_plain_float, is_plain_int,
};
pub(super) use locale::{infer_locale, thousands_point_warnings};

/// The share of numbers (or timestamps) in a string column at which the other values are probably errors, and cause a
/// warning.
const WARNING_SHARE: f64 = 0.9;
/// The number of numbers (or timestamps) at which a single other value, such as `Total` in the last row, causes a
/// warning.
const MIN_VALUES_FOR_OUTLIER: u64 = 5;
/// The maximum number of characters of a value that a message shows.
const MAX_EXAMPLE_CHARS: usize = 40;

/// The type inference state of one column. A flag that is named after a type is true while all values so far can be
/// parsed as that type.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TypeInference {
    /// Whether any value has been seen.
    seen: bool,
    bool: bool,
    int: bool,
    /// Whether all values are integers, possibly with a zero fraction as in `3.0`.
    pub(super) whole: bool,
    float: bool,
    /// Whether any number has a fraction or an exponent, or is NaN or infinite.
    fraction: bool,
    /// Whether any integer does not fit in 64 bits.
    long: bool,
    date: bool,
    timestamp: bool,
    /// Whether any date or timestamp is outside the range of nanosecond timestamps.
    far: bool,
    /// The evidence that commas are thousands separators.
    groups: CommaEvidence,
    /// The evidence that commas are decimal separators.
    decimals: CommaEvidence,
    /// The first number with a point that may be a thousands separator.
    pointed: Option<String>,
    /// Whether any number has both such a point and a decimal comma.
    both: bool,
    days: DateEvidence,
    /// The count of values that are numbers.
    numbers: u64,
    /// The count of values that are not numbers.
    others: u64,
    /// The first value that is not a number.
    example: Option<String>,
    /// The count of values that are dates or timestamps.
    times: u64,
    /// The first value that is neither a number nor a date or timestamp.
    neither: Option<String>,
    /// The values that are formatted amounts, such as `(1,200.50)`.
    amounts: FormattedAmounts,
    /// The count of missing-value markers, such as `NA`.
    pub(super) missing: u64,
    /// Whether every value begins with a space.
    padded: bool,
    /// `None` until a value has been seen. After that, it holds the last value if that is a label such as `Total`.
    sum: Option<Option<String>>,
}

/// The evidence for one interpretation of the commas in a column's numbers.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct CommaEvidence {
    /// Whether all values are valid numbers under this interpretation.
    all: bool,
    /// Whether some value rules out the other interpretation.
    is_sure: bool,
    /// Whether some value also cannot be a comma-separated list of integers.
    is_single: bool,
}

/// The evidence for a column of dates in any supported format.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct DateEvidence {
    /// Whether all values can be read with the day first.
    dmy: bool,
    /// Whether all values can be read with the month first.
    mdy: bool,
    /// Whether any date does not begin with its year.
    turned: bool,
    /// Whether any date has a time of day.
    timed: bool,
}

impl Default for TypeInference {
    fn default() -> Self {
        let commas = CommaEvidence { all: true, is_sure: false, is_single: false };
        Self {
            seen: false,
            bool: true,
            int: true,
            whole: true,
            float: true,
            fraction: false,
            long: false,
            date: true,
            timestamp: true,
            far: false,
            groups: commas,
            decimals: commas,
            pointed: None,
            both: false,
            days: DateEvidence { dmy: true, mdy: true, turned: false, timed: false },
            numbers: 0,
            others: 0,
            example: None,
            times: 0,
            neither: None,
            amounts: FormattedAmounts::default(),
            missing: 0,
            padded: true,
            sum: None,
        }
    }
}

impl TypeInference {
    /// Updates the state with the values of a batch. Nulls are ignored.
    pub(crate) fn observe_batch(&mut self, values: &StringArray, options: &CsvOptions) {
        self.padded = self.padded && values.iter().flatten().all(|value| value.starts_with(' '));
        if let Some(last) = values.iter().flatten().next_back() {
            self.sum = Some(is_totals_label(last).then(|| last.to_owned()));
        }
        let mut only_fractions = options.lenient && self.is_float_only();
        for value in values.iter().flatten() {
            // Fast path: once only the float type remains, a plain decimal number just needs to be counted.
            if only_fractions && is_plain_decimal(value) {
                self.numbers += 1;
                continue;
            }
            match options.lenient {
                false => self.observe_value(value, false),
                true => match normalize_value(value) {
                    Some(value) => self.observe_lenient(&value),
                    None => self.missing += 1,
                },
            }
            only_fractions = options.lenient && self.is_float_only();
        }
    }

    /// Returns whether a plain decimal number can no longer change anything but the count of numbers.
    fn is_float_only(&self) -> bool {
        let others = self.bool || self.int || self.whole || self.date || self.timestamp || self.days.dmy || self.days.mdy;
        self.float && self.fraction && !others && !self.decimals.all
    }

    /// Merges the state of the values that follow. The result is the same as if they had been observed here.
    pub(crate) fn merge(&mut self, next: Self) {
        let commas = |own: CommaEvidence, next: CommaEvidence| CommaEvidence {
            all: own.all && next.all,
            is_sure: own.is_sure || next.is_sure,
            is_single: own.is_single || next.is_single,
        };
        *self = Self {
            seen: self.seen || next.seen,
            bool: self.bool && next.bool,
            int: self.int && next.int,
            whole: self.whole && next.whole,
            float: self.float && next.float,
            fraction: self.fraction || next.fraction,
            long: self.long || next.long,
            date: self.date && next.date,
            timestamp: self.timestamp && next.timestamp,
            far: self.far || next.far,
            groups: commas(self.groups, next.groups),
            decimals: commas(self.decimals, next.decimals),
            pointed: self.pointed.take().or(next.pointed),
            both: self.both || next.both,
            days: DateEvidence {
                dmy: self.days.dmy && next.days.dmy,
                mdy: self.days.mdy && next.days.mdy,
                turned: self.days.turned || next.days.turned,
                timed: self.days.timed || next.days.timed,
            },
            numbers: self.numbers + next.numbers,
            others: self.others + next.others,
            example: self.example.take().or(next.example),
            times: self.times + next.times,
            neither: self.neither.take().or(next.neither),
            amounts: std::mem::take(&mut self.amounts).merge(next.amounts),
            missing: self.missing + next.missing,
            padded: self.padded && next.padded,
            sum: next.sum.or(self.sum.take()),
        };
    }

    /// Updates the type flags with one value. `is_code` marks an identifier that only looks like a number.
    fn observe_value(&mut self, value: &str, is_code: bool) {
        self.seen = true;
        self.bool = self.bool && (value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false"));
        self.int = self.int && !is_code && is_plain_int(value);
        self.whole = self.int || (self.whole && !is_code && is_plain_int(strip_zero_fraction(value)));
        self.float = self.float && !is_code && is_plain_float(value);
        self.date = self.date && is_iso_date(value);
        self.timestamp = self.timestamp && (is_iso_date(value) || is_iso_timestamp(value));
        if self.float || (!is_code && is_plain_float(value.trim())) {
            self.numbers += 1;
        } else {
            self.others += 1;
            self.example.get_or_insert_with(|| value.chars().take(MAX_EXAMPLE_CHARS).collect());
        }
    }

    /// Updates the state with a normalized value, also considering separators in numbers and non-ISO dates.
    fn observe_lenient(&mut self, value: &str) {
        let (was_timestamp, is_code) = (self.timestamp, is_code(value));
        self.observe_value(value, is_code);
        if exceeds_nanosecond_range(value) {
            self.far = true;
            self.timestamp = was_timestamp && (is_iso_date(value) || string_to_datetime(&Utc, value).is_ok());
        }
        if self.float && !self.int {
            let digits = value.strip_prefix(['-', '+']).unwrap_or(value);
            match digits.bytes().all(|b| b.is_ascii_digit()) {
                true => self.long |= value.parse::<i64>().is_err(),
                false => self.fraction = true,
            }
        }
        if !self.float && !is_plain_float(value) {
            self.amounts.observe_value(value);
            match value.starts_with(|c: char| c.is_ascii_digit()) && parse_date(value).is_some() {
                true => self.times += 1,
                false => drop(self.neither.get_or_insert_with(|| value.chars().take(MAX_EXAMPLE_CHARS).collect())),
            }
        }
        match is_code {
            true => (self.groups.all, self.decimals.all) = (false, false),
            false => self.observe_separators(value),
        }
        if self.days.dmy || self.days.mdy {
            self.days = match parse_date(value) {
                None => DateEvidence { dmy: false, mdy: false, ..self.days },
                Some(moment) => DateEvidence {
                    dmy: self.days.dmy && moment.dmy,
                    mdy: self.days.mdy && moment.mdy,
                    turned: self.days.turned || !moment.is_year_first,
                    timed: self.days.timed || moment.time.is_some(),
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
        for (commas, group, point, is_known) in
            [(&mut self.groups, ',', '.', is_number), (&mut self.decimals, '.', ',', is_number && !has_point)]
        {
            if commas.all && !is_known {
                let signs = match_separators(value, group, point);
                *commas = CommaEvidence {
                    all: signs.fits,
                    is_sure: commas.is_sure || (signs.is_unambiguous && has_comma),
                    is_single: commas.is_single || (signs.is_not_list && has_comma),
                };
            }
        }
        if has_point && self.decimals.all {
            self.both |= has_comma;
            self.pointed.get_or_insert_with(|| value.chars().take(MAX_EXAMPLE_CHARS).collect());
        }
    }

    /// Returns the inferred type of the column under the given options.
    pub(super) fn data_type(&self, options: &CsvOptions) -> DataType {
        match self {
            TypeInference { seen: false, .. } => DataType::Utf8,
            TypeInference { bool: true, .. } => DataType::Boolean,
            TypeInference { int: true, .. } => DataType::Int64,
            // Integers beyond 64 bits stay strings, because different ones could become the same float.
            TypeInference { float: true, long: true, fraction: false, .. } => DataType::Utf8,
            TypeInference { float: true, .. } => DataType::Float64,
            TypeInference { date: true, .. } => DataType::Date32,
            TypeInference { timestamp: true, .. } => self.timestamp_type(),
            _ if self.matches_separators(options) => DataType::Float64,
            _ if self.matches_date_order(options) => match self.days.timed {
                false => DataType::Date32,
                true => self.timestamp_type(),
            },
            _ => DataType::Utf8,
        }
    }

    /// Returns the timestamp type: nanoseconds, or microseconds if any value is outside the nanosecond range.
    fn timestamp_type(&self) -> DataType {
        match self.far {
            false => types::timestamp_utc(),
            true => DataType::Timestamp(TimeUnit::Microsecond, Some(types::UTC.into())),
        }
    }

    /// Returns whether all values are numbers with the table's decimal or thousands comma.
    fn matches_separators(&self, options: &CsvOptions) -> bool {
        (options.decimal == Some(',') && self.decimals.all) || (options.thousands == Some(',') && self.groups.all)
    }

    /// Returns whether all values are dates in the table's order of day and month.
    fn matches_date_order(&self, options: &CsvOptions) -> bool {
        let DateEvidence { dmy, mdy, turned, .. } = self.days;
        match options.dates {
            _ if !options.lenient => false,
            Some(DateOrder::Dmy) => dmy,
            Some(DateOrder::Mdy) => mdy,
            None => (dmy || mdy) && !turned,
        }
    }

    /// Returns the CSV type that corresponds to `preferred`, a declared or training type, if all values can be parsed
    /// as that type. A column without values fits every such type.
    pub(super) fn compatible_type(&self, preferred: &DataType, options: &CsvOptions) -> Option<DataType> {
        let has_separators = self.matches_separators(options);
        let (fits, to) = match preferred {
            DataType::Utf8 => (true, DataType::Utf8),
            DataType::Boolean => (self.bool, DataType::Boolean),
            kind if kind.is_integer() => (self.whole, DataType::Int64),
            kind if kind.is_floating() => (self.float || has_separators, DataType::Float64),
            DataType::Date32 => (self.date || (self.matches_date_order(options) && !self.days.timed), DataType::Date32),
            DataType::Timestamp(_, _) => (self.timestamp || self.matches_date_order(options), self.timestamp_type()),
            _ => (false, DataType::Utf8),
        };
        fits.then_some(to)
    }

    /// Returns a warning for a string column that was probably meant to be read differently.
    pub(super) fn warning(&self, column: &str) -> Option<String> {
        let sum = self.sum.as_ref().and_then(Option::as_ref).map(|word| {
            format!(
                "the last value of column `{column}` is `{word}`; if that is a totals row, add WHERE \"{column}\" IS \
                 DISTINCT FROM '{word}' to the query"
            )
        });
        let padded = (self.seen && self.padded).then(|| {
            format!("every value of column `{column}` begins with a space; use trim(\"{column}\") in the query to remove it")
        });
        self.type_warning(column).or(sum).or(padded)
    }

    /// Returns a warning that explains why a column that looks like numbers or dates is read as strings.
    fn type_warning(&self, column: &str) -> Option<String> {
        let example = self.example.as_deref().unwrap_or_default();
        let subject = format!("column `{column}` is read as text");
        if self.float && self.long && !self.fraction {
            return Some(format!("{subject}: its integers are too large for 64 bits and would lose precision as floats"));
        }
        if self.seen && self.groups.all && self.decimals.all && example.contains(',') {
            let both = "set `csv: {thousands: \",\"}` or `csv: {decimal: \",\"}` for the table";
            return Some(format!(
                "{subject}: the comma in `{example}` could be a thousands separator or a decimal separator; {both}"
            ));
        }
        if self.seen && example.contains(',') && (self.groups.all || self.decimals.all) {
            let option = if self.groups.all { "thousands" } else { "decimal" };
            return Some(format!(
                "{subject}: `{example}` may be a list; if it is a number, set `csv: {{{option}: \",\"}}` for the table"
            ));
        }
        if self.days.dmy && self.days.mdy && self.days.turned {
            return Some(format!(
                "{subject}: the date `{example}` could be day-first or month-first; set `csv: {{dates: dmy}}` or `csv: \
                 {{dates: mdy}}` for the table"
            ));
        }
        if let Some(warning) = self.amounts.warning(column, self.numbers, self.numbers + self.others) {
            return Some(warning);
        }
        if let Some(remedy) = conversion_hint(example, column) {
            return Some(format!("{subject} because of values such as `{example}`; {remedy}"));
        }
        let remedy =
            |example: &str| format!("if it represents a missing value, set `csv: {{null: \"{example}\"}}` for the table");
        if let Some((percent, example)) = self.mostly_numeric() {
            let remedy = remedy(example);
            return Some(format!(
                "{subject} because `{example}` is not a number, although {percent}% of its values are numbers; {remedy}"
            ));
        }
        let (percent, example) = nearly_all(self.times, self.numbers + self.others - self.times, self.neither.as_deref())?;
        Some(format!(
            "{subject} because `{example}` is not a date or timestamp, although {percent}% of its values are; {}",
            remedy(example)
        ))
    }

    /// Returns the percentage of numeric values and an example of the others, if nearly all values are numbers.
    pub(crate) fn mostly_numeric(&self) -> Option<(f64, &str)> {
        nearly_all(self.numbers, self.others, self.example.as_deref())
    }
}

/// Returns the percentage of matching values and an example of the others, if at least [`WARNING_SHARE`] of the values
/// match or there is a single outlier. Returns `None` if all match.
fn nearly_all(matching: u64, others: u64, example: Option<&str>) -> Option<(f64, &str)> {
    let share = matching as f64 / (matching + others).max(1) as f64;
    // Round down, so that the percentage is never shown as 100.
    let percent = (share * 1000.0).floor() / 10.0;
    let is_single_outlier = others == 1 && matching >= MIN_VALUES_FOR_OUTLIER;
    (others > 0 && (share >= WARNING_SHARE || is_single_outlier)).then_some((percent, example?))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn totals_row_causes_a_type_warning() {
        let times = ["2026-01-01", "2026-01-02", "2026-01-03", "2026-01-04", "2026-01-05", "Total"];
        let (guess, _) = observe(&times, true);
        let warning = guess.warning("day").unwrap();
        assert!(warning.contains("`Total` is not a date or timestamp, although 83.3% of its values are"), "{warning}");
        let (guess, _) = observe(&["1", "2", "3", "4", "5", "Total"], true);
        assert!(guess.warning("id").unwrap().contains("`Total` is not a number"));
        let (guess, _) = observe(&["2026-01-01", "2026-01-02", "soon", "later"], true);
        assert_eq!(guess.warning("day"), None, "a column of words");
    }

    #[test]
    fn suspicious_strings_cause_warnings() {
        let warning_for = |values: &[&str]| observe(values, true).0.warning("c").unwrap_or_default();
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
        let results = |guess: &TypeInference, options: &CsvOptions| {
            let found = [DataType::Boolean, DataType::Int64, DataType::Float64, DataType::Date32, types::timestamp_utc()];
            let remembered: Vec<_> = found.iter().map(|kind| guess.compatible_type(kind, options)).collect();
            let odd = guess.mostly_numeric().map(|(percent, example)| (percent, example.to_owned()));
            (guess.data_type(options), remembered, guess.warning("c"), odd, guess.missing)
        };
        let mut rng_state = 7_u64;
        let mut random_below = |below: usize| {
            rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (rng_state >> 33) as usize % below
        };
        for round in 0..4000 {
            // Use few distinct values per round, because a mix of all of them is always inferred as a string.
            let kinds: Vec<&str> = (0..1 + round % 4).map(|_| VALUES[random_below(VALUES.len())]).collect();
            let values: Vec<&str> = (0..12).map(|_| kinds[random_below(kinds.len())]).collect();
            let (whole, options) = observe(&values, true);
            let cuts = [random_below(13), random_below(13)];
            let (first, last) = (cuts[0].min(cuts[1]), cuts[0].max(cuts[1]));
            let mut parts = observe(&values[..first], true).0;
            parts.merge(observe(&values[first..last], true).0);
            parts.merge(observe(&values[last..], true).0);
            assert_eq!(
                infer_locale(&CsvOptions { lenient: true, ..CsvOptions::default() }, &names(), &[parts.clone()]),
                options,
                "{values:?}"
            );
            assert_eq!(results(&parts, &options), results(&whole, &options), "{values:?} in parts at {first} and {last}");
        }
    }

    fn names() -> [String; 1] {
        ["c".to_owned()]
    }

    fn observe(values: &[&str], lenient: bool) -> (TypeInference, CsvOptions) {
        let options = CsvOptions { lenient, ..CsvOptions::default() };
        let mut guess = TypeInference::default();
        let column: StringArray = values.iter().map(|value| Some(*value)).chain([None]).collect();
        guess.observe_batch(&column, &options);
        let options = infer_locale(&options, &names(), std::slice::from_ref(&guess));
        (guess, options)
    }

    fn infer_strict(values: &[&str]) -> DataType {
        let (guess, options) = observe(values, false);
        guess.data_type(&options)
    }

    fn infer_lenient(values: &[&str]) -> DataType {
        let (guess, options) = observe(values, true);
        guess.data_type(&options)
    }

    #[test]
    fn infers_the_narrowest_common_type() {
        for of in [infer_strict, infer_lenient] {
            assert_eq!(of(&["1", "-2"]), DataType::Int64);
            assert_eq!(of(&["1", "2.5", "nan", "-inf", "1e-3"]), DataType::Float64);
            assert_eq!(of(&["true", "False"]), DataType::Boolean);
            assert_eq!(of(&["2026-01-31", "2026-02-01"]), DataType::Date32);
            assert_eq!(of(&["2026-01-31", "2026-02-01T10:00:00Z"]), types::timestamp_utc());
            assert_eq!(of(&["1", "x"]), DataType::Utf8);
            assert_eq!(of(&["2026-01-31", "7"]), DataType::Utf8);
            assert_eq!(of(&[]), DataType::Utf8);
            // Codes with leading zeros stay text.
            assert_eq!(of(&["007", "123"]), DataType::Utf8);
            assert_eq!(of(&["0", "0.5"]), DataType::Float64);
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
        let warning_for = |values: &[&str]| observe(values, true).0.warning("income");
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
        for (values, found, expected) in cases {
            for lenient in [false, true] {
                let (guess, options) = observe(values, lenient);
                assert_eq!(guess.compatible_type(&found, &options), expected, "{values:?} for {found}");
            }
        }
    }
}
