#!/bin/sh
# The init process of a simulated host in tests/tests/cloud_deployment.rs. It sets up a minimal /etc and /usr/local/bin. The
# host shuts down when standard input closes.
set -eu
[ $$ -eq 1 ] || { echo "this script must run as PID 1 in private namespaces" >&2; exit 2; }
etc=$HOST_FOLDER/etc
mkdir -p "$etc" "$HOST_FOLDER/bin"
for needed in /etc/alternatives /etc/ld.so.cache; do
  [ ! -e $needed ] || cp -RP $needed "$etc"
done
# The user namespace maps only one user ID.
printf 'root:x:0:0::/:/bin/sh\nsheaf:x:0:0::/:/bin/sh\n' >"$etc/passwd"
printf 'root:x:0:\nsheaf:x:0:\n' >"$etc/group"
echo '127.0.0.1 localhost' >"$etc/hosts"
echo 'hosts: files' >"$etc/nsswitch.conf"
cp "$(dirname "$0")/systemctl" "$(dirname "$0")/journalctl" "$HOST_FOLDER/bin"
mount -n --bind "$HOST_FOLDER/bin" /usr/local/bin
mount -n --bind "$etc" /etc
# The scripts under test call `systemctl poweroff`, which must never reach the real one.
[ "$(command -v systemctl)" = /usr/local/bin/systemctl ] || { echo "the mock systemctl is not first on PATH" >&2; exit 2; }
hostname "$(basename "$HOST_FOLDER")"
ip link set lo up
echo up
exec cat
