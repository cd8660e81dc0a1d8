//! Heuristics for warnings about strings that were probably meant as numbers, dates or totals. They never change how a
//! value is read.

use super::literals::is_plain_float;

/// Returns whether a value is a label that spreadsheets put in a totals row.
pub(super) fn is_totals_label(value: &str) -> bool {
    const LABELS: [&str; 8] = ["total", "totals", "grand total", "sum", "summe", "gesamt", "totale", "totaal"];
    let word = value.trim().trim_end_matches(':');
    LABELS.iter().any(|label| label.eq_ignore_ascii_case(word))
}

/// Returns whether a value is a number with a space as its thousands separator, as in `2 944`, or with a unit, as in
/// `39.1 mm`.
fn is_spaced_number(value: &str) -> bool {
    let Some((number, rest)) = value.split_once(' ').filter(|(number, _)| is_plain_float(number)) else { return false };
    let is_thousands_group = number.len() <= 4 && rest.len() == 3 && rest.bytes().all(|b| b.is_ascii_digit());
    // Otherwise the suffix must look like a unit: a short word that starts with a lower-case letter.
    is_thousands_group || (rest.len() <= 3 && rest.starts_with(char::is_lowercase) && rest.chars().all(char::is_alphabetic))
}

/// Returns a hint with the SQL expression that converts a string to the number, date or timestamp that it looks like.
pub(super) fn conversion_hint(value: &str, column: &str) -> Option<String> {
    const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
    const UNIT_SYMBOLS: [char; 8] = ['$', '€', '£', '¥', '₹', '%', '‰', '°'];
    let number = value.trim_matches(|c: char| UNIT_SYMBOLS.contains(&c) || c.is_whitespace());
    if number.len() < value.trim().len() && is_plain_float(&number.replace(',', "")) {
        let sign = value.chars().find(|c| UNIT_SYMBOLS.contains(c))?;
        let mut cleanup_sql = format!("replace(\"{column}\", '{sign}', '')");
        if number.contains(',') {
            cleanup_sql = format!("replace({cleanup_sql}, ',', '')");
        }
        return Some(format!("if it is meant as a number, use CAST({cleanup_sql} AS DOUBLE) in the query"));
    }
    if is_spaced_number(value) {
        let cleanup_sql = format!("regexp_replace(\"{column}\", '[^0-9.-]', '', 'g')");
        return Some(format!("if it is meant as a number, use CAST({cleanup_sql} AS DOUBLE) in the query"));
    }
    let lower = value.to_ascii_lowercase();
    let tokens: Vec<&str> = lower.split(|c: char| !c.is_ascii_alphabetic()).filter(|word| !word.is_empty()).collect();
    // The longest month name has 9 letters.
    let has_month_name = tokens.iter().any(|word| MONTHS.iter().any(|month| word.starts_with(month) && word.len() <= 9));
    let is_date = has_month_name && tokens.len() <= 3 && lower.bytes().filter(u8::is_ascii_digit).count() >= 3;
    // `%b` also accepts full month names.
    let formats = ["%d %b %Y", "%d-%b-%Y", "%d/%b/%Y", "%d. %b %Y", "%d%b%Y", "%b %d, %Y", "%b %d %Y", "%Y-%b-%d", "%d %b, %Y"];
    let parses_with = |format: &&&str| chrono::NaiveDate::parse_from_str(value.trim(), format).is_ok();
    is_date.then(|| match formats.iter().find(parses_with) {
        Some(format) => format!("if it is meant as a date, use to_date(\"{column}\", '{format}') in the query"),
        None => format!(
            "if it is meant as a timestamp, use to_timestamp(\"{column}\", FORMAT) in the query, with a format such as \
             '%d %b %Y %H:%M'"
        ),
    })
}
