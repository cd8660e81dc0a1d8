#!/bin/sh
# Creates the archive for new hosts (the binary, the setup scripts, the watchers and the systemd units) and prints its
# SHA-256:
#
#   deploy/vm/bundle.sh dist/sheaf sheaf-host.tar.gz
#
# The binary must start on glibc 2.28, as that of deploy/wheel.sh does. If all your hosts have a newer glibc, set
# SHEAF_GLIBC to its version, or to `any` to skip the check.
set -eu
[ $# -eq 2 ] || { echo "usage: $0 PROGRAM ARCHIVE" >&2; exit 2; }
here=$(dirname "$0")
glibc=${SHEAF_GLIBC:-2.28}
if [ "$glibc" != any ] && ! "$here/../check-glibc.sh" "$1" "$glibc" >&2; then
  echo "bundle: no archive was created; if all your hosts have a newer glibc, set SHEAF_GLIBC to its version" >&2
  exit 1
fi
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

cp "$1" "$folder/sheaf"
for script in host.sh join.sh setup-coordinator.sh sheaf-health-watch sheaf-spot-watch; do
  cp "$here/$script" "$folder"
done
for unit in coordinator worker health-watch spot-watch; do
  cp "$here/../systemd/sheaf-$unit.service" "$folder"
done
# An entry for the directory itself would pass its mode to the one in which the archive is unpacked.
(cd "$folder" && tar -czf - ./*) >"$2"
sha256sum <"$2" | cut -d ' ' -f 1
