#!/usr/bin/env bash
# Builds the Python wheel, which includes the sheaf binary, into dist/ or the given directory:
#
#   deploy/wheel.sh [DIR]
#
# Requires Rust, a C compiler and maturin (pip install maturin). A Linux wheel needs a glibc at least as new as that of
# the build machine.
set -euo pipefail
cd "$(dirname "$0")/.."
mkdir -p "${1:-dist}"
out="$(cd "${1:-dist}" && pwd)"
most=$((60 * 1000 * 1000))

(cd python && maturin build --release --locked --out "$out")
for wheel in "$out"/*.whl; do
  size=$(wc -c <"$wheel")
  echo "$wheel: $((size / 1000000)) MB"
  if [ "$size" -gt "$most" ]; then
    echo "the wheel exceeds the size limit of 60 MB" >&2
    exit 1
  fi
done
