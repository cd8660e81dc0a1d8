//! Cron schedules in a time zone.

use chrono::DateTime;
use chrono_tz::Tz;
use croner::Cron;

/// The maximum number of missed occurrences that are skipped in one call.
const MAX_SKIPPED: u64 = 100_000;

/// A cron expression and its time zone.
pub struct CronSchedule(Cron, Tz);

impl CronSchedule {
    pub fn new(cron: &str, zone: &str) -> Result<Self, String> {
        let expression = cron.parse().map_err(|e| {
            format!(
                "invalid cron schedule `{cron}` ({e}); expected minute, hour, day, month and weekday, for example \"0 6 * \
                 * MON\""
            )
        })?;
        Ok(Self(
            expression,
            zone.parse().map_err(|_| format!("unknown time zone `{zone}`; use an IANA name such as Europe/Berlin"))?,
        ))
    }

    /// Returns the first occurrence after `ms`. Times are in milliseconds since the Unix epoch.
    pub fn next_after(&self, ms: i64) -> Option<i64> {
        let from = DateTime::from_timestamp(ms.div_euclid(1000), 0)?.with_timezone(&self.1);
        self.0.find_next_occurrence(&from, /* inclusive */ false).ok().map(|next| next.timestamp_millis())
    }

    /// Finds the last occurrence between `first` and `now`. Returns the number of occurrences before it, and its time.
    pub fn latest_occurrence(&self, first: i64, now: i64) -> (u64, i64) {
        let due = std::iter::successors(Some(first), |time| self.next_after(*time).filter(|next| *next <= now));
        (0..=MAX_SKIPPED).zip(due).last().unwrap_or((0, first))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn next_three_times(cron: &str, from: &str) -> Vec<String> {
        let (schedule, from) = (CronSchedule::new(cron, "Europe/Berlin").unwrap(), DateTime::parse_from_rfc3339(from).unwrap());
        let times = std::iter::successors(schedule.next_after(from.timestamp_millis()), |time| schedule.next_after(*time));
        times.take(3).map(|ms| sheaf_data_storage::timestamp::format_rfc3339(ms * 1_000_000)[5..16].to_owned()).collect()
    }

    #[test]
    fn daily_schedule_fires_once_on_daylight_saving_changes() {
        assert_eq!(next_three_times("30 2 * * *", "2026-03-28T00:00:00Z"), ["03-28T01:30", "03-29T01:00", "03-30T00:30"]);
        assert_eq!(next_three_times("30 2 * * *", "2026-10-24T00:00:00Z"), ["10-24T00:30", "10-25T00:30", "10-26T01:30"]);
    }

    #[test]
    fn six_fields_start_with_seconds() {
        assert_eq!(next_three_times("0 3 * * * *", "2026-01-05T00:00:00Z"), ["01-05T00:03", "01-05T01:03", "01-05T02:03"]);
        assert_eq!(next_three_times("0 0 3 * * *", "2026-01-05T00:00:00Z"), ["01-05T02:00", "01-06T02:00", "01-07T02:00"]);
    }

    #[test]
    fn hourly_schedule_fires_in_the_repeated_hour() {
        assert_eq!(next_three_times("0 * * * *", "2026-10-24T23:30:00Z"), ["10-25T00:00", "10-25T01:00", "10-25T02:00"]);
    }
}
