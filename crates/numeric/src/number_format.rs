//! Number formatting for messages and reports: counts, sizes and percentages, independent of the locale.

/// Formats a count with thousands separators: `1,234,567`.
pub fn count(n: u64) -> String {
    let digits = n.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a size in binary units with one decimal: `13.5 MiB`.
pub fn bytes(n: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if n < 1_024 {
        return format!("{n} B");
    }
    let mut value = n as f64 / 1_024.0;
    let mut unit = 0;
    // Switch to the next unit as soon as the value would be rounded to 1024.0.
    while value >= 1_023.95 && unit + 1 < UNITS.len() {
        value /= 1_024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

/// Formats a fraction as a percentage with about two significant digits: `0.32 %`, `3.0 %`, `47 %`.
pub fn percent(fraction: f64) -> String {
    let percentage = fraction * 100.0;
    // The thresholds are the points at which rounding would add a digit.
    match percentage.abs() {
        magnitude if magnitude == 0.0 || magnitude >= 9.95 => format!("{percentage:.0} %"),
        magnitude if magnitude >= 0.995 => format!("{percentage:.1} %"),
        magnitude if magnitude >= 0.01 => format!("{percentage:.2} %"),
        _ => format!("{percentage:.4} %"),
    }
}
