//! Memory limits through Linux control groups (cgroups), version 1 or 2.
//!
//! The kernel kills a process that exceeds the limit. Creating a cgroup requires root.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

/// A cgroup with a memory limit. It is removed when dropped; its processes must have exited by then.
#[derive(Debug)]
pub struct MemoryCgroup {
    directory: PathBuf,
}

impl MemoryCgroup {
    /// Creates a cgroup whose processes may use at most `bytes` in total, including the page cache.
    pub fn new(bytes: u64) -> Self {
        static NUMBER: AtomicUsize = AtomicUsize::new(0);
        let name = format!("sheaf-{}-{}", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
        let (root, limit) = match Path::new("/sys/fs/cgroup/memory").is_dir() {
            true => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            false => ("/sys/fs/cgroup", "memory.max"),
        };
        let folder = Path::new(root).join(name);
        let requirement = "creating a memory cgroup requires root and the `memory` controller";
        std::fs::create_dir(&folder).unwrap_or_else(|e| panic!("{requirement}: {}: {e}", folder.display()));
        let cgroup = Self { directory: folder };
        std::fs::write(cgroup.directory.join(limit), bytes.to_string()).unwrap_or_else(|e| panic!("{requirement}: {limit}: {e}"));
        cgroup
    }

    /// Returns the path of `cgroup.procs`. A process joins the cgroup by writing its ID to this file.
    pub fn procs_file(&self) -> PathBuf {
        self.directory.join("cgroup.procs")
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        // The kernel does not remove a cgroup until its last process has fully exited.
        for _ in 0..200 {
            if std::fs::remove_dir(&self.directory).is_ok() {
                return;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        eprintln!("failed to remove the cgroup {}", self.directory.display());
    }
}
