//! Default worker memory limit: a fraction of the machine's memory, or of the cgroup limit if that is lower.

use std::path::{Path, PathBuf};

/// The percentage of the memory that workers get. The rest is left to the page cache, the operating system and, in an embedded
/// cluster, the coordinator.
const WORKER_PERCENT: u64 = 70;
/// The memory of each worker, in bytes, if the system does not report its size.
const FALLBACK_BYTES: u64 = 1 << 30;

/// Returns the default memory in bytes for each of `workers` worker processes that share this machine.
pub(crate) fn default_worker_memory(workers: u32) -> u64 {
    let cgroup = cgroup_limit(|path| std::fs::read_to_string(path).ok());
    let total = physical_memory().into_iter().chain(cgroup).min();
    total.map_or(FALLBACK_BYTES, |bytes| bytes / 100 * WORKER_PERCENT / u64::from(workers.max(1)))
}

/// Returns the size of the machine's physical memory in bytes.
fn physical_memory() -> Option<u64> {
    // SAFETY: sysconf takes a constant and only returns a number.
    let read = |name| u64::try_from(unsafe { libc::sysconf(name) }).ok().filter(|value| *value > 0);
    read(libc::_SC_PHYS_PAGES)?.checked_mul(read(libc::_SC_PAGESIZE)?)
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors. `read` returns a file's text if it is readable.
fn cgroup_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let (process_cgroups, mounts) = (read(Path::new("/proc/self/cgroup"))?, read(Path::new("/proc/self/mountinfo"))?);
    let mut limits = Vec::new();
    for mount in mounts.lines().filter_map(CgroupMount::parse) {
        let Some(cgroup_dir) = mount.process_cgroup_directory(&process_cgroups) else { continue };
        let files: &[&str] = if mount.is_v2 { &["memory.max", "memory.high"] } else { &["memory.limit_in_bytes"] };
        for directory in cgroup_dir.ancestors().take_while(|directory| directory.starts_with(mount.mount_point)) {
            // Without a limit, cgroup v2 reports "max", and v1 reports a huge number.
            limits.extend(files.iter().filter_map(|file| read(&directory.join(file))?.trim().parse::<u64>().ok()));
        }
        // Version 1 also reports the limits of ancestors that a container cannot see.
        let statistics = read(&cgroup_dir.join("memory.stat")).unwrap_or_default();
        limits.extend(statistics.lines().filter_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse::<u64>().ok()));
    }
    limits.into_iter().min()
}

/// A mounted cgroup hierarchy that may have the memory controller.
struct CgroupMount<'a> {
    /// The cgroup that is mounted. In a container it may be the container's own.
    root: &'a str,
    /// The mount point.
    mount_point: &'a str,
    /// Whether the hierarchy uses cgroup version 2.
    is_v2: bool,
}

impl<'a> CgroupMount<'a> {
    /// Parses a line of `/proc/self/mountinfo`. Returns `None` for other mounts.
    fn parse(line: &'a str) -> Option<Self> {
        let (mount, filesystem) = line.split_once(" - ")?;
        let (mut mount, mut filesystem) = (mount.split(' '), filesystem.split(' '));
        // Fields 4 and 5 are the root and the mount point. After the separator come the filesystem type, the source and
        // the options.
        let (root, mount_point) = (mount.nth(3)?, mount.next()?);
        match (filesystem.next()?, filesystem.nth(1)?) {
            ("cgroup2", _) => Some(Self { root, mount_point, is_v2: true }),
            ("cgroup", options) if has_memory_controller(options) => Some(Self { root, mount_point, is_v2: false }),
            _ => None,
        }
    }

    /// Returns the directory of this process's cgroup, given the contents of `/proc/self/cgroup`.
    fn process_cgroup_directory(&self, process_cgroups: &str) -> Option<PathBuf> {
        let group = process_cgroups.lines().find_map(|line| {
            // Each line has the form `ID:CONTROLLERS:PATH`.
            let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
            let is_match = if self.is_v2 { controllers.is_empty() } else { has_memory_controller(controllers) };
            is_match.then_some(group)
        })?;
        Some(Path::new(self.mount_point).join(Path::new(group).strip_prefix(self.root).unwrap_or(Path::new(""))))
    }
}

fn has_memory_controller(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2_MOUNT: &str = "30 24 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    /// Returns the cgroup limit on a simulated system. `files` holds the path and content of each cgroup file.
    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let process = [("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)];
        cgroup_limit(|path| {
            process.iter().chain(files).find(|(name, _)| Path::new(name) == path).map(|(_, text)| text.to_string())
        })
    }

    #[test]
    fn version_2_takes_the_lowest_limit_of_all_ancestors() {
        let service = ("/sys/fs/cgroup/system.slice/sheaf.service/memory.max", "max\n");
        let parent = ("/sys/fs/cgroup/system.slice/memory.max", "8000\n");
        let high = ("/sys/fs/cgroup/system.slice/sheaf.service/memory.high", "6000\n");
        let groups = "0::/system.slice/sheaf.service\n";
        assert_eq!(limit(groups, V2_MOUNT, &[service]), None);
        assert_eq!(limit(groups, V2_MOUNT, &[service, parent]), Some(8000));
        assert_eq!(limit(groups, V2_MOUNT, &[service, parent, high]), Some(6000));
        assert_eq!(limit("0::/\n", V2_MOUNT, &[("/sys/fs/cgroup/memory.max", "4000\n")]), Some(4000));
    }

    #[test]
    fn version_1_is_found_on_hosts_and_in_containers() {
        let groups = "5:cpu,cpuacct:/other\n4:memory:/docker/abc\n0::/\n";
        let mounts = |root| {
            let cpu = "37 36 0:33 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct";
            format!("{cpu}\n40 36 0:36 {root} /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n")
        };
        let on_host = ("/sys/fs/cgroup/memory/docker/abc/memory.limit_in_bytes", "3000\n");
        let at_mount_root = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "5000\n");
        let hidden_ancestor = ("/sys/fs/cgroup/memory/memory.stat", "cache 1\nhierarchical_memory_limit 2000\n");
        assert_eq!(limit(groups, &mounts("/"), &[on_host, at_mount_root]), Some(3000));
        assert_eq!(limit(groups, &mounts("/docker/abc"), &[on_host, at_mount_root]), Some(5000));
        assert_eq!(limit(groups, &mounts("/docker/abc"), &[at_mount_root, hidden_ancestor]), Some(2000));
    }

    #[test]
    fn a_system_without_cgroups_has_no_limit() {
        assert_eq!(cgroup_limit(|_| None), None);
    }
}
