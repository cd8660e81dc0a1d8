//! CPU throttling of a process by alternating SIGSTOP and SIGCONT. This needs no cgroups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// Slows down a process. When this guard is dropped, the process returns to full speed.
#[derive(Debug)]
pub struct ProcessThrottle {
    done: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl ProcessThrottle {
    /// Repeatedly lets `pid` run for `on` and stops it for `off`. For example, 10 ms and 90 ms give a tenth of the full
    /// speed.
    pub fn new(pid: u32, on: Duration, off: Duration) -> Self {
        let pid = Pid::from_raw(pid as i32).expect("a process ID is never zero");
        let done = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&done);
        let beat = std::thread::spawn(move || {
            while !stop_flag.load(Ordering::Relaxed) {
                // An error means that the process has exited.
                if kill_process(pid, Signal::STOP).is_err() {
                    return;
                }
                std::thread::sleep(off);
                if kill_process(pid, Signal::CONT).is_err() {
                    return;
                }
                std::thread::sleep(on);
            }
        });
        Self { done, thread: Some(beat) }
    }
}

impl Drop for ProcessThrottle {
    fn drop(&mut self) {
        self.done.store(true, Ordering::Relaxed);
        if let Some(beat) = self.thread.take() {
            // The thread's last signal is SIGCONT, unless the process has exited.
            let _ = beat.join();
        }
    }
}
