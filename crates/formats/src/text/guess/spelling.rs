//! How values are spelt: what is a number, a date or a code, looked at by itself.

/// Digits behind a plus from which on it is a telephone's.
const TELEPHONE: usize = 9;

/// Digits that tell things apart: `0101.21` of customs, `+491701234567` of telephones, a hash such as `3e123456`.
pub(super) fn is_code(value: &str) -> bool {
    let bytes = value.as_bytes();
    let is_padded = |digits: &[u8]| digits.len() > 1 && digits[0] == b'0' && digits[1].is_ascii_digit();
    match bytes {
        [b'+', digits @ ..] if digits.len() >= TELEPHONE && digits.iter().all(u8::is_ascii_digit) => true,
        [b'-' | b'+', digits @ ..] if is_padded(digits) => true,
        _ if is_padded(bytes) => true,
        [b'0'..=b'9', ..] if memchr::memchr2(b'e', b'E', bytes).is_some() => value.parse::<f64>().is_ok_and(f64::is_infinite),
        _ => false,
    }
}

/// A whole number without leading zeros: `007` is a code, not a quantity.
pub(super) fn plain_int(value: &str) -> bool {
    let digits = value.strip_prefix(['-', '+']).unwrap_or(value);
    (digits == "0" || !digits.starts_with('0')) && value.parse::<i64>().is_ok()
}

/// Digits, a point, digits: a number whatever they are.
pub(super) fn is_fraction(value: &str) -> bool {
    let digits = value.strip_prefix('-').unwrap_or(value).as_bytes();
    let whole = digits.iter().take_while(|b| b.is_ascii_digit()).count();
    let is_padded = whole > 1 && digits[0] == b'0';
    let behind = digits.get(whole + 1..).unwrap_or_default();
    whole > 0 && !is_padded && digits.get(whole) == Some(&b'.') && !behind.is_empty() && behind.iter().all(u8::is_ascii_digit)
}

pub(super) fn plain_float(value: &str) -> bool {
    let digits = value.strip_prefix(['-', '+']).unwrap_or(value);
    let code = digits.len() > 1 && digits.starts_with('0') && digits.bytes().all(|b| b.is_ascii_digit());
    let number = digits.starts_with(|c: char| c.is_ascii_digit() || c == '.');
    let word = || ["nan", "inf", "infinity"].iter().any(|word| word.eq_ignore_ascii_case(digits));
    !code && (number || word()) && value.parse::<f64>().is_ok()
}

pub(super) fn plain_date(value: &str) -> bool {
    value.len() == 10 && chrono::NaiveDate::parse_from_str(value, "%Y-%m-%d").is_ok()
}

/// Whether a date or time that begins with its year lies beyond those of nanoseconds.
pub(super) fn is_far(value: &str) -> bool {
    let year = value.get(..5).and_then(|year| year.strip_suffix('-')).filter(|_| value.len() >= 10);
    year.and_then(|year| year.parse::<u16>().ok()).is_some_and(|year| !(1678..=2261).contains(&year))
}

pub(super) fn plain_timestamp(value: &str) -> bool {
    value.len() > 10 && arrow::compute::kernels::cast_utils::string_to_timestamp_nanos(value).is_ok()
}
