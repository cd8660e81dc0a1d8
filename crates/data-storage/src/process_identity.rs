//! Process identity, with which a later process on the same machine proves that the owner of some files has died.

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

/// Identifies a process among those of all machines, even after its ID has been reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessIdentity {
    /// The host, its boot and the namespaces, within which the other fields have a meaning.
    scope: String,
    pid: i32,
    start_ticks: u64,
}

impl ProcessIdentity {
    /// Returns the identity of this process, or `None` on a system without Linux's `/proc`.
    pub fn current() -> Option<Self> {
        let pid = std::process::id() as i32;
        // The mounted `/proc` may be that of another PID namespace.
        if std::fs::read_link("/proc/self").ok()?.to_str()? != pid.to_string() {
            return None;
        }
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let pids = std::fs::read_link("/proc/self/ns/pid").ok()?;
        // Older kernels have no time namespaces.
        let clocks = std::fs::read_link("/proc/self/ns/time").unwrap_or_default();
        let scope = format!("{} {} {} {}", host.trim(), boot.trim(), pids.display(), clocks.display());
        Some(Self { scope, pid, start_ticks: read_status(pid)?.1 })
    }

    /// Returns whether the process has ended, or `None` if this process cannot tell. A paused process has not.
    pub fn has_ended(&self) -> Option<bool> {
        if Self::current()?.scope != self.scope || self.pid <= 0 {
            return None;
        }
        match read_status(self.pid) {
            Some((is_zombie, start_ticks)) => Some(is_zombie || start_ticks != self.start_ticks),
            // `/proc` may hide the processes of other users. This call sends no signal.
            None => (test_kill_process(Pid::from_raw(self.pid)?) == Err(Errno::SRCH)).then_some(true),
        }
    }
}

/// Returns whether a process is a zombie, and its start time: the fields 3 and 22 in proc_pid_stat(5).
fn read_status(pid: i32) -> Option<(bool, u64)> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(')')?.1.split_whitespace();
    Some((fields.next()? == "Z", fields.nth(18)?.parse().ok()?))
}
