#!/usr/bin/env bash
# Builds a release into dist/ or the given directory: the Python wheel, which includes the sheaf binary, and a copy of
# that binary for the container image and the bundle.
#
#   deploy/wheel.sh [--incremental] [DIR]
#
# `--incremental` is for tests: it compiles only what has changed since the last `deploy/build.sh`, and the result is not
# meant to be published. The script needs Rust, Python and, on Linux, objdump.
set -euo pipefail
cd "$(dirname "$0")/.."
glibc=2.28
# PyPI's default limit for a file.
max_megabytes=100

fail() { echo "deploy/wheel.sh: $*" >&2; exit 1; }

options=(--publish --wheel)
if [ "${1:-}" = --incremental ]; then
  options=(--wheel)
  shift
fi
[[ $# -le 1 && ${1:-} != -* ]] || fail "unexpected arguments \`$*\`; the usage is deploy/wheel.sh [--incremental] [DIR]"
[ "$(uname)" != Linux ] || command -v objdump >/dev/null || fail "objdump not found: install binutils"

mkdir -p "${1:-dist}"
out="$(cd "${1:-dist}" && pwd)"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
deploy/build.sh "${options[@]}" "$work" >&2

# The wheel stays in rejected/, for inspection, unless all checks pass.
built=$(echo "$work"/*.whl)
wheel="$out/rejected/${built##*/}"
mkdir -p "$out/rejected"
install -m 644 "$built" "$wheel"
size=$(wc -c <"$wheel")
[ "$size" -le $((max_megabytes * 1000000)) ] || fail "$wheel has $((size / 1000000)) MB, but PyPI accepts $max_megabytes MB"
python3 -m zipfile --extract "$wheel" "$work/files"
program=$(echo "$work"/files/*.data/scripts/sheaf)
[ "$(uname)" != Linux ] || deploy/check-glibc.sh "$program" "$glibc"
mv "$wheel" "$out"
[ -n "$(ls -A "$out/rejected")" ] || rmdir "$out/rejected"
install -m 755 "$program" "$out"
echo "$out/${wheel##*/}: $((size / 1000000)) MB"
echo "$out/sheaf"
