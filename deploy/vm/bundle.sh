#!/bin/sh
# Creates the archive for new worker hosts (the binary, join.sh, the spot watcher and the systemd units) and prints its
# SHA-256:
#
#   deploy/vm/bundle.sh target/release/sheaf sheaf-host.tar.gz
set -eu
[ $# -eq 2 ] || { echo "usage: $0 PROGRAM ARCHIVE" >&2; exit 2; }
here=$(dirname "$0")
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

cp "$1" "$folder/sheaf"
cp "$here/join.sh" "$here/sheaf-spot-watch" "$here/../systemd/sheaf-worker.service" "$here/../systemd/sheaf-spot-watch.service" "$folder"
tar -czf "$2" -C "$folder" .
sha256sum <"$2" | cut -d ' ' -f 1
