//! Transaction times of the `card-fraud` demo dataset, with daily and weekly seasonality over a fixed six-month period.
//!
//! The generator maps a row's position in the table to a quantile of [`TimeDistribution`], so rows are in time order.

/// 2026-01-01T00:00:00Z, a Thursday, in microseconds since the Unix epoch.
const START_US: i64 = 1_767_225_600_000_000;
/// Days from 2026-01-01 to 2026-06-30.
const DAYS: usize = 181;
const HOUR_US: f64 = 3_600_000_000.0;

/// Relative transaction volume for each hour of the day (UTC).
const HOURLY_VOLUME: [f64; 24] = [
    0.35, 0.25, 0.20, 0.18, 0.20, 0.35, 0.70, 1.10, 1.40, 1.50, 1.60, 1.80, 2.10, 1.90, 1.60, 1.60, 1.80, 2.10, 2.20, 1.90, 1.50,
    1.10, 0.80, 0.55,
];
/// Relative transaction volume for each day of the week, starting with Monday.
const WEEKDAY_VOLUME: [f64; 7] = [0.92, 0.94, 0.97, 1.02, 1.15, 1.12, 0.88];

/// The cumulative distribution of transaction times, evaluated at the end of each hour.
pub struct TimeDistribution {
    cumulative: Vec<f64>,
}

impl TimeDistribution {
    /// Builds the distribution, which is the same for every seed.
    pub fn new() -> Self {
        let mut sum = 0.0;
        let mut cumulative: Vec<f64> = (0..DAYS * 24)
            .map(|hour| {
                // The period starts on a Thursday, which is weekday 3.
                sum += HOURLY_VOLUME[hour % 24] * WEEKDAY_VOLUME[(hour / 24 + 3) % 7];
                sum
            })
            .collect();
        cumulative.iter_mut().for_each(|c| *c /= sum);
        Self { cumulative }
    }

    /// Returns the `p`-quantile of the transaction times for `p` in [0, 1), in microseconds since the Unix epoch.
    pub fn quantile(&self, p: f64) -> i64 {
        let hour = self.cumulative.partition_point(|c| *c <= p).min(self.cumulative.len() - 1);
        // Interpolate linearly within the hour.
        let cumulative_before = if hour == 0 { 0.0 } else { self.cumulative[hour - 1] };
        let fraction_of_hour = (p - cumulative_before) / (self.cumulative[hour] - cumulative_before);
        START_US + ((hour as f64 + fraction_of_hour.clamp(0.0, 1.0)) * HOUR_US) as i64
    }
}

/// Returns the UTC hour (0 to 23) of a timestamp in microseconds since the Unix epoch.
pub fn hour_of_day(at_us: i64) -> u32 {
    (at_us.rem_euclid(86_400_000_000) / 3_600_000_000) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn covers_the_half_year_in_order() {
        let distribution = TimeDistribution::new();
        let timestamps: Vec<i64> = (0..10_000).map(|i| distribution.quantile(f64::from(i) / 10_000.0)).collect();
        assert!(timestamps.is_sorted());
        assert_eq!(timestamps[0], START_US);
        let end = START_US + 181 * 86_400_000_000;
        assert!(distribution.quantile(1.0 - 1e-12) <= end && timestamps[9_999] > end - 86_400_000_000);
    }

    #[test]
    fn nights_are_quiet_and_fridays_are_busier_than_sundays() {
        let distribution = TimeDistribution::new();
        let timestamps: Vec<i64> = (0..100_000).map(|i| distribution.quantile(f64::from(i) / 100_000.0)).collect();
        let night = timestamps.iter().filter(|at| hour_of_day(**at) < 6).count();
        assert!((4_000..7_000).contains(&night), "{night} of 100000 at night");
        // 1970-01-01 was a Thursday: Friday is day 1 modulo 7.
        let count = |day: i64| timestamps.iter().filter(|at| at.div_euclid(86_400_000_000).rem_euclid(7) == day).count();
        assert!(count(1) > count(3), "Fridays are busier than Sundays");
    }
}
