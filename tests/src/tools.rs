//! Optional tools: a test that lacks one is skipped with a message, or fails if `SHEAF_REQUIRE_TOOLS` is `1`.

use std::io::Write as _;
use std::process::Command;

/// Reports that the current test, or a part of it, does not run. `reason` names the missing tool and how to get it.
///
/// # Panics
/// If `SHEAF_REQUIRE_TOOLS` is `1`.
pub fn report_skip(reason: &str) {
    let is_required = std::env::var("SHEAF_REQUIRE_TOOLS").is_ok_and(|value| value == "1");
    assert!(!is_required, "SHEAF_REQUIRE_TOOLS=1 forbids skipping this test: {reason}");
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    // The test harness captures `eprintln!`, and hides it if the test passes.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}

/// Returns whether the shell script `probe` succeeds as root in the namespaces that these flags of `unshare` create, and
/// calls [`report_skip`] if it does not.
#[must_use]
pub fn probe_namespaces_or_skip(flags: &str, probe: &str, requirement: &str) -> bool {
    let user = if rustix::process::geteuid().is_root() { "" } else { "--map-root-user" };
    let script = format!("PATH=$PATH:/usr/sbin:/sbin; nsenter --version; unshare {user} {flags} sh -ec '{probe}'");
    let output = Command::new("sh").args(["-ec", &script]).output().unwrap();
    if !output.status.success() {
        report_skip(&format!("{requirement} [{}]", String::from_utf8_lossy(&output.stderr).trim()));
    }
    output.status.success()
}
