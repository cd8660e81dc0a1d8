//! Disk-full fault injection, using a small tmpfs in a private mount namespace.
//!
//! A sleeping process keeps the namespace alive. Processes that should see the disk are started inside the namespace.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::tools::probe_namespaces_or_skip;

/// The error message for a machine on which the disk cannot be created.
const REQUIREMENTS: &str = "this test needs `unshare` and `nsenter` (util-linux 2.38) and the right to mount a tmpfs in a mount \
    namespace of its own: run it as root, or allow unprivileged user namespaces \
    (sysctl kernel.apparmor_restrict_unprivileged_userns=0)";

/// A small file system that is only visible to processes started through [`SmallDisk::command`].
#[derive(Debug)]
pub struct SmallDisk {
    mount_point: PathBuf,
    /// The process that keeps the mount namespace alive.
    holder: Child,
    as_root: bool,
}

impl SmallDisk {
    /// Returns whether this user can create a disk, and reports the test as skipped if not.
    #[must_use]
    pub fn probe_or_skip() -> bool {
        probe_namespaces_or_skip("--mount", "mount -n -t tmpfs probe /tmp; nsenter --wdns=/ --version", REQUIREMENTS)
    }

    /// Mounts a disk of `size` bytes at `folder`, creating the directory if necessary.
    pub fn new(folder: &Path, size: u64) -> Self {
        std::fs::create_dir_all(folder).unwrap();
        let as_root = rustix::process::geteuid().is_root();
        let ready = folder.with_extension("mounted");
        let script = format!("mount -t tmpfs -o size={size} sheaf-test \"$0\" && : > \"$1\" && exec sleep 3600");
        let mut command = Command::new("unshare");
        command.arg("--mount").args((!as_root).then_some("--map-root-user"));
        command.args(["sh", "-c", &script]).arg(folder).arg(&ready).stdin(Stdio::null());
        let mut holder = command.spawn().unwrap_or_else(|e| panic!("{REQUIREMENTS}: {e}"));
        let began = Instant::now();
        while !ready.exists() {
            let exit_status = holder.try_wait().unwrap();
            assert!(exit_status.is_none(), "{REQUIREMENTS}: `unshare` exited with {exit_status:?}");
            assert!(began.elapsed() < Duration::from_secs(20), "{REQUIREMENTS}: the tmpfs was not mounted within 20 s");
            std::thread::sleep(Duration::from_millis(5));
        }
        Self { mount_point: folder.to_owned(), holder, as_root }
    }

    /// Returns a command that runs `program` inside the namespace, with `folder` as its working directory.
    ///
    /// `nsenter` replaces itself with the program, so signals to the child reach the program directly.
    pub fn command(&self, program: &Path, folder: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg("--target").arg(self.holder.id().to_string()).arg("--mount");
        command.args((!self.as_root).then_some(["--user", "--preserve-credentials"]).into_iter().flatten());
        command.arg(format!("--wdns={}", folder.display())).arg("--").arg(program);
        command
    }

    /// Fills all free space with one file.
    pub fn fill(&self) {
        // `cat` is expected to fail once the disk is full, so `df` checks the result instead.
        self.run_script(
            "cat /dev/zero > \"$0/filler\" 2>/dev/null; test \"$(df --output=avail \"$0\" | tail -n 1 | tr -d ' ')\" = 0",
        );
    }

    /// Frees the space that [`Self::fill`] used.
    pub fn free(&self) {
        self.run_script("rm -f \"$0/filler\"");
    }

    /// Lists the files on the disk.
    pub fn files(&self) -> Vec<String> {
        let listing = self.run_script("find \"$0\" -type f");
        listing.lines().map(str::to_owned).collect()
    }

    /// Runs a shell script inside the namespace, with the mount point as `$0`, and returns its output.
    fn run_script(&self, script: &str) -> String {
        let mut command = self.command(Path::new("sh"), Path::new("/"));
        let output = command.args(["-c", script]).arg(&self.mount_point).output().unwrap();
        assert!(output.status.success(), "`{script}` failed on the small disk: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // The namespace and its tmpfs disappear when the last process in it exits.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::SmallDisk;

    #[test]
    fn writes_fail_after_fill_and_succeed_after_free() {
        if !SmallDisk::probe_or_skip() {
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let mount_point = folder.path().join("small");
        let disk = SmallDisk::new(&mount_point, 256 << 10);
        let write = |name: &str| {
            let file = mount_point.join(name);
            let status = disk
                .command("sh".as_ref(), "/".as_ref())
                .args(["-c", "head -c 9000 /dev/zero > \"$0\" 2>/dev/null"])
                .arg(file)
                .status();
            status.unwrap().success()
        };
        assert!(write("a"));
        disk.fill();
        assert!(!write("b"));
        disk.free();
        assert!(write("c"));
        assert!(std::fs::read_dir(&mount_point).unwrap().next().is_none(), "the files should be invisible outside the namespace");
        assert!(disk.files().iter().any(|name| name.ends_with("/a")));
    }
}
