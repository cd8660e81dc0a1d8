//! Locale-independent formatting of counts, sizes, durations, percentages and rates.

pub use sheaf_numeric::number_format::{bytes, count, percent};

/// Formats a duration given in seconds: `340 µs`, `12 ms`, `4.2 s`, `3 min 05 s`, `2 h 10 min`.
pub fn seconds(seconds: f64) -> String {
    // Each bound is the point at which rounding would reach the next unit.
    match seconds {
        seconds if !seconds.is_finite() || seconds < 0.0 => "-".to_owned(),
        0.0 => "0 s".to_owned(),
        seconds if seconds < 0.000_999_5 => format!("{:.0} µs", seconds * 1e6),
        seconds if seconds < 0.999_5 => format!("{:.0} ms", seconds * 1e3),
        seconds if seconds < 59.95 => format!("{seconds:.1} s"),
        seconds if seconds < 3_599.5 => format!("{} min {:02} s", seconds.round() as u64 / 60, seconds.round() as u64 % 60),
        seconds => format!("{} h {:02} min", (seconds / 60.0).round() as u64 / 60, (seconds / 60.0).round() as u64 % 60),
    }
}

/// Formats a metric value with four or five decimals, or fewer from 100 upward. Very large and very small values use
/// scientific notation.
pub fn number(x: f64) -> String {
    match x.abs() {
        magnitude if !magnitude.is_finite() => x.to_string(),
        0.0 => "0".to_owned(),
        magnitude if !(0.000_1..1e7).contains(&magnitude) => format!("{x:.3e}"),
        magnitude if magnitude < 0.1 => format!("{x:.5}"),
        magnitude if magnitude < 100.0 => format!("{x:.4}"),
        magnitude if magnitude < 10_000.0 => format!("{x:.2}"),
        _ => format!("{x:.1}"),
    }
}

/// Formats a rate per second: `476,190 rows/s`, `0.8 shards/s`. Returns an empty string if no time has passed.
pub fn rate(n: u64, elapsed_seconds: f64, unit: &str) -> String {
    match n as f64 / elapsed_seconds {
        per_second if !per_second.is_finite() => String::new(),
        per_second if per_second < 9.95 => format!("{per_second:.1} {unit}/s"),
        per_second => format!("{} {unit}/s", count(per_second.round() as u64)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_counts() {
        let texts: Vec<String> = [0, 999, 1_000, 1_234_567, u64::MAX].map(count).into();
        assert_eq!(texts, ["0", "999", "1,000", "1,234,567", "18,446,744,073,709,551,615"]);
    }

    #[test]
    fn formats_sizes() {
        let texts: Vec<String> = [0, 1_023, 1_024, 14_155_776, 1_048_575, u64::MAX].map(bytes).into();
        assert_eq!(texts, ["0 B", "1023 B", "1.0 KiB", "13.5 MiB", "1.0 MiB", "16.0 EiB"]);
    }

    #[test]
    fn formats_durations() {
        let texts: Vec<String> =
            [0.0, 0.00034, 0.0124, 0.9999, 4.23, 59.96, 185.2, 3_599.6, 7_830.0, f64::NAN].map(seconds).into();
        assert_eq!(
            texts,
            ["0 s", "340 µs", "12 ms", "1.0 s", "4.2 s", "1 min 00 s", "3 min 05 s", "1 h 00 min", "2 h 11 min", "-"]
        );
    }

    #[test]
    fn formats_percentages_numbers_and_rates() {
        let texts: Vec<String> = [0.0, 0.0032, 0.03, 0.474, 1.0, 0.000_001].map(percent).into();
        assert_eq!(texts, ["0 %", "0.32 %", "3.0 %", "47 %", "100 %", "0.0001 %"]);
        let texts: Vec<String> = [0.0, 0.956_12, -10.0, 0.0123, 1_234.567, 54_321.05, 1e-9, 2.5e9].map(number).into();
        assert_eq!(texts, ["0", "0.9561", "-10.0000", "0.01230", "1234.57", "54321.1", "1.000e-9", "2.500e9"]);
        assert_eq!(rate(1_000_000, 2.1, "rows"), "476,190 rows/s");
        assert_eq!(rate(4, 5.0, "shards"), "0.8 shards/s");
        assert_eq!(rate(1, 0.0, "rows"), "");
    }
}
