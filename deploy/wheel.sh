#!/usr/bin/env bash
# Builds the Python wheel, which has the program in it, into dist/ (or the folder that is named):
#
#   deploy/wheel.sh [DIR]
#
# Needs Rust, a C compiler and maturin (pip install maturin). A wheel for Linux runs where glibc is as new as on the machine that built it.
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
    echo "larger than the 60 MB that a wheel may have" >&2
    exit 1
  fi
done
