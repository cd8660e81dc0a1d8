#!/usr/bin/env bash
# Builds the optimized executable for benchmarks, end-to-end tests and the wheel, and prints its path.
#
#   deploy/build.sh                  target/optimized/sheaf, with symbols; Sheaf's crates compile incrementally
#   deploy/build.sh --dependencies   only the dependencies, so Sheaf's sources can be edited meanwhile
#   deploy/build.sh --publish        without symbols, and with each of Sheaf's crates compiled as one unit
#   deploy/build.sh --wheel DIR      also packages the executable as a wheel in DIR
#
# All forms share one build of the dependencies, in CARGO_TARGET_DIR if that is set. The script needs Rust and Python, and
# installs deploy/requirements.txt. On Linux, zig compiles C code and links for glibc 2.28, whichever glibc the machine has.
set -euo pipefail
glibc=2.28

fail() { echo "deploy/build.sh: $*" >&2; exit 1; }

only_dependencies=false
publish=false
wheel_directory=
while [ $# -gt 0 ]; do
  case $1 in
    --dependencies) only_dependencies=true ;;
    --publish) publish=true ;;
    --wheel)
      [ -n "${2:-}" ] || fail "--wheel needs a directory"
      wheel_directory=$(mkdir -p "$2" && cd "$2" && pwd)
      shift
      ;;
    -h | --help) sed -n '2,/^set /s/^# \{0,1\}//p' "$0" && exit ;;
    *) fail "unknown argument \`$1\`; the options are --dependencies, --publish and --wheel DIR" ;;
  esac
  shift
done
! $only_dependencies || [ -z "$wheel_directory" ] || fail "--dependencies builds no executable, so it cannot be used with --wheel"
command -v cargo >/dev/null || fail "cargo not found: install Rust (https://rustup.rs)"

root=$(cd "$(dirname "$0")/.." && pwd)
CARGO_TARGET_DIR=$(mkdir -p "${CARGO_TARGET_DIR:=$root/target}" && cd "$CARGO_TARGET_DIR" && pwd -P)
export CARGO_TARGET_DIR
cd "$root"
# These are meant for development builds, and each would make Cargo compile something again.
unset RUSTC_WORKSPACE_WRAPPER CARGO_INCREMENTAL

tools="$CARGO_TARGET_DIR/build-tools"
if ! cmp -s deploy/requirements.txt "$tools/requirements.txt"; then
  python3 -m venv --clear "$tools"
  "$tools/bin/pip" install --quiet --disable-pip-version-check --requirement deploy/requirements.txt
  cp deploy/requirements.txt "$tools/requirements.txt"
fi
export PATH="$tools/bin:$PATH"

# Panic messages contain source paths. Those of Sheaf's crates are relative, and all others get a neutral prefix.
cargo_home=${CARGO_HOME:-$HOME/.cargo}
separator=$'\x1f'
CARGO_ENCODED_RUSTFLAGS="--remap-path-prefix=$cargo_home=cargo"
CARGO_ENCODED_RUSTFLAGS+="$separator--remap-path-prefix=$(rustc --print sysroot)=rust"
CARGO_ENCODED_RUSTFLAGS+="$separator--remap-path-prefix=$CARGO_TARGET_DIR=target"
export CARGO_ENCODED_RUSTFLAGS

# `maturin build --zig` would choose these tools too, but only for its own runs of Cargo.
triple=$(rustc --print host-tuple)
wheel_options=()
if [ "$(uname)" = Linux ]; then
  printf '#!/usr/bin/env bash\nexec maturin zig cc -- -fno-sanitize=all -target %s.%s %q %q "$@"\n' "${triple/-unknown/}" "$glibc" \
    "-ffile-prefix-map=$cargo_home=cargo" "-ffile-prefix-map=$CARGO_TARGET_DIR=target" >"$tools/zig-cc.$$"
  printf '#!/bin/sh\nexec maturin zig ar -- "$@"\n' >"$tools/zig-ar.$$"
  # Another build may be running the tools, so each is replaced in one step.
  for tool in zig-cc zig-ar; do
    chmod +x "$tools/$tool.$$"
    mv "$tools/$tool.$$" "$tools/$tool"
  done
  name=${triple//-/_}
  export "CC_$name=$tools/zig-cc" "AR_$name=$tools/zig-ar" "CARGO_TARGET_${name^^}_LINKER=$tools/zig-cc"
  wheel_options=(--compatibility "manylinux_${glibc/./_}" --auditwheel check)
fi

options=(--release --locked --target "$triple")
$publish || options+=(--config "$root/.cargo/incremental.toml")

if $only_dependencies; then
  # Cargo has no such mode, and naming the dependencies would resolve other features. Instead, the compiler of Sheaf's own
  # crates answers Cargo's questions but compiles nothing, and Cargo goes on with everything that does not need them.
  # shellcheck disable=SC2016
  printf '#!/bin/sh\n[ -n "$CARGO_MANIFEST_DIR" ] || exec "$@"\nexit 86\n' >"$tools/skip-crate"
  chmod +x "$tools/skip-crate"
  log=$(mktemp)
  trap 'rm "$log"' EXIT
  RUSTC_WORKSPACE_WRAPPER="$tools/skip-crate" cargo build "${options[@]}" --keep-going --color never 2>&1 |
    tee "$log" | grep --line-buffered -E '^ +(Blocking|Downloading|Compiling [^(]*$)' >&2 || true
  if ! grep -q 'exit status: 86' "$log" || grep '^error' "$log" | grep -qv '^error: could not compile `sheaf-'; then
    cat "$log" >&2
    fail "the dependencies did not build"
  fi
  exit
fi

if [ -n "$wheel_directory" ]; then
  (cd python && maturin build "${options[@]}" ${wheel_options[@]+"${wheel_options[@]}"} --out "$wheel_directory")
else
  cargo build "${options[@]}"
fi

built="$CARGO_TARGET_DIR/$triple/release/sheaf"
for directory in "$cargo_home/registry" "$CARGO_TARGET_DIR/$triple" "$root/crates"; do
  ! grep -qF "$directory/" "$built" || fail "$built contains the path $directory; find it with \`strings\`"
done

# A copy is renamed into place, so that a benchmark that is running keeps its executable.
program="$CARGO_TARGET_DIR/optimized/sheaf"
mkdir -p "${program%/*}"
cp "$built" "$program.$$"
mv "$program.$$" "$program"
echo "$program"
