#!/bin/sh
# Checks that `sheaf-learn` gives bit-for-bit identical results on x86-64 and on 64-bit Arm, emulated by QEMU. It
# compares the hashes that conformance/fingerprints.rs prints. On Debian or Ubuntu for x86-64:
#
#   sudo apt-get install gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
#   rustup target add aarch64-unknown-linux-gnu
#   crates/learn/tests/check-arm.sh
#
# Arguments, such as --release, are passed to `cargo test`.
set -eu
fail() { echo "check-arm: $*" >&2; exit 1; }
cd "$(dirname "$0")/../../.."

linker=${CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER:-aarch64-linux-gnu-gcc}
[ "$(uname -sm)" = "Linux x86_64" ] || fail "this system is $(uname -sm); run the check on Linux for x86-64"
command -v "$linker" >/dev/null || fail "$linker not found: install gcc-aarch64-linux-gnu"
command -v qemu-aarch64 >/dev/null || fail "qemu-aarch64 not found: install qemu-user"
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER="$linker"
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER=qemu-aarch64
export QEMU_LD_PREFIX="${QEMU_LD_PREFIX:-/usr/aarch64-linux-gnu}"

output=$(mktemp -d)
trap 'rm -r "$output"' EXIT

# Writes the fingerprints to the file named by the first argument. The other arguments go to `cargo test`.
write_fingerprints() {
  architecture=$1
  shift
  if ! cargo test -p sheaf-learn-tests --test learn "$@" fingerprints:: -- --include-ignored --show-output >"$output/log"; then
    cat "$output/log"
    fail "the build or the test failed for $architecture"
  fi
  grep '^fingerprint: ' "$output/log" >"$output/$architecture" || fail "the test printed no fingerprints on $architecture"
}

write_fingerprints aarch64 --target aarch64-unknown-linux-gnu "$@"
write_fingerprints x86-64 "$@"
diff -U 0 "$output/x86-64" "$output/aarch64" || fail "the fingerprints above differ between x86-64 and Arm"
echo "all $(wc -l <"$output/aarch64") fingerprints are identical on x86-64 and Arm"
