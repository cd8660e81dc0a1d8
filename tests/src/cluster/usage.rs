//! CPU and memory usage of a process, read from `/proc`. Both are zero for a process that no longer exists.

use std::time::Duration;

/// The number of clock ticks per second in `/proc`.
const TICKS_PER_SECOND: u64 = 100;

/// Returns the user and system CPU time of a process so far.
pub fn cpu_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The process name is in parentheses and may contain any character, so skip past the last `)`.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks: u64 = fields.iter().skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND)
}

/// Returns the resident memory of a process that is not backed by a file, in bytes.
pub fn anonymous_memory(pid: u32) -> u64 {
    read_status_bytes(pid, "RssAnon:")
}

/// Reads a size from `/proc/PID/status` and converts it from KiB to bytes.
fn read_status_bytes(pid: u32, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let size = line.and_then(|line| line.split_whitespace().next()).and_then(|size| size.parse::<u64>().ok());
    size.unwrap_or(0) << 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_positive_for_this_process_and_zero_for_a_missing_one() {
        let (pid, before) = (std::process::id(), cpu_time(std::process::id()));
        let mut sum = 0u64;
        while cpu_time(pid) == before {
            sum = std::hint::black_box(sum + 1);
        }
        assert!(anonymous_memory(pid) > 100_000);
        assert_eq!((cpu_time(u32::MAX - 1), anonymous_memory(u32::MAX - 1)), (Duration::ZERO, 0));
    }
}
