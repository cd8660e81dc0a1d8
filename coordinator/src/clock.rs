//! The coordinator's clock, which follows the system time but never goes backward.

use std::sync::{Mutex, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use sheaf_cluster_scheduler::id::Millis;

/// Returns the leader's time in milliseconds, as written to the log. It never goes backward within a process.
pub fn now() -> Millis {
    let wall_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64);
    let mut last = CLOCK_REFERENCE.lock().unwrap_or_else(PoisonError::into_inner);
    let instant = Instant::now();
    Millis(monotonic_time_ms(last.get_or_insert((wall_ms, instant)), wall_ms, instant))
}

/// Returns the later of the system time and the time extrapolated from `last` with the monotonic clock.
///
/// Extrapolating from a fixed reference point avoids accumulating rounding errors.
fn monotonic_time_ms(reference: &mut (u64, Instant), wall_ms: u64, instant: Instant) -> u64 {
    let extrapolated = reference.0 + instant.duration_since(reference.1).as_millis() as u64;
    if wall_ms > extrapolated {
        *reference = (wall_ms, instant);
    }
    wall_ms.max(extrapolated)
}

/// The last adopted system time, and the instant at which it was read.
///
/// If the system clock is set back, time continues from here. Otherwise deadlines and heartbeat timeouts would stall.
static CLOCK_REFERENCE: Mutex<Option<(u64, Instant)>> = Mutex::new(None);

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn time_keeps_advancing_when_the_system_clock_is_set_back() {
        let start = Instant::now();
        let mut reference = (5_000_000, start);
        let mut read_clock =
            |wall: u64, micros: u64| monotonic_time_ms(&mut reference, wall, start + Duration::from_micros(micros));
        for micros in (0..1_000_000).step_by(1_900) {
            assert_eq!(read_clock(1_400_000 + micros / 1_000, micros), 5_000_000 + micros / 1_000);
        }
        assert_eq!(read_clock(9_000_000, 1_000_000), 9_000_000, "set forward");
        assert_eq!(read_clock(0, 1_007_000), 9_000_007);
    }
}
