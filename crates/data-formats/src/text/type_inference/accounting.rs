//! Negative amounts in accounting notation: `(3.5)` and `3.5-`. A column that has them stays text, because `(1)` is also how
//! footnotes and labels are written. The warning gives an expression that converts the column.

use serde::{Deserialize, Serialize};

/// Currency signs that may accompany an amount.
const CURRENCIES: [char; 5] = ['$', '€', '£', '¥', '₹'];

/// Counts the values of a column that are formatted amounts rather than plain numbers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct FormattedAmounts {
    count: u64,
    /// The first amount that is negative in accounting notation.
    #[serde(rename = "negative")]
    negative_example: Option<String>,
}

impl FormattedAmounts {
    /// Records a value that is not a plain number.
    pub(super) fn observe_value(&mut self, value: &str) {
        let value = trim_currency(value);
        let negated = value.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')).or_else(|| value.strip_suffix('-'));
        let digits = trim_currency(negated.unwrap_or(value));
        // An amount consists of digits and separators, ends with a digit, and is short enough to quote in the warning.
        let is_amount = digits.len() <= super::MAX_EXAMPLE_CHARS
            && digits.ends_with(|c: char| c.is_ascii_digit())
            && digits.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b','));
        if is_amount {
            self.count += 1;
            if negated.is_some() && self.negative_example.is_none() {
                self.negative_example = Some(value.to_owned());
            }
        }
    }

    /// Combines the counts of two consecutive parts of a column.
    pub(super) fn merge(self, next: Self) -> Self {
        Self { count: self.count + next.count, negative_example: self.negative_example.or(next.negative_example) }
    }

    /// Returns the warning for a column of `total` values, of which `numbers` are plain numbers. There is none unless most of
    /// the values are amounts and one of them is in accounting notation.
    pub(super) fn warning(&self, column: &str, numbers: u64, total: u64) -> Option<String> {
        let example = self.negative_example.as_deref().filter(|_| 2 * (numbers + self.count) > total)?;
        // The last separator is a decimal comma if a point precedes it, or if it is not followed by a group of three digits.
        let has_decimal_comma = example.rsplit_once(',').is_some_and(|(integer_part, rest)| {
            !rest.contains('.') && (integer_part.contains('.') || rest.bytes().take_while(u8::is_ascii_digit).count() != 3)
        });
        let currencies: String = CURRENCIES.iter().collect();
        let (separator_name, cleanup_sql) = match has_decimal_comma {
            true => ("comma", format!("replace(regexp_replace(\"{column}\", '[. {currencies}]', '', 'g'), ',', '.')")),
            false => ("point", format!("regexp_replace(\"{column}\", '[, {currencies}]', '', 'g')")),
        };
        // Rewrite `(x)` and `x-` as `-x` before casting.
        let cast_sql = format!(r"CAST(regexp_replace({cleanup_sql}, '^[(](.*)[)]$|^(.*)-$', '-\1\2') AS DOUBLE)");
        Some(format!(
            "column `{column}` is text: `{example}` looks like a negative number in accounting notation; if it is one, with a \
             decimal {separator_name}, write {cast_sql} in the query"
        ))
    }
}

fn trim_currency(value: &str) -> &str {
    value.trim_matches(|c: char| c == ' ' || CURRENCIES.contains(&c))
}
