#!/bin/sh
# First process of a host of tests/tests/new_host.rs: a bare /etc and /usr/local/bin. The host ends with standard input.
set -eu
[ $$ -eq 1 ] || { echo "this runs in namespaces of its own only" >&2; exit 2; }
etc=$HOST_FOLDER/etc
mkdir -p "$etc" "$HOST_FOLDER/bin"
for needed in /etc/alternatives /etc/ld.so.cache; do
  [ ! -e $needed ] || cp -RP $needed "$etc"
done
# A user namespace has one user.
printf 'root:x:0:0::/:/bin/sh\nsheaf:x:0:0::/:/bin/sh\n' >"$etc/passwd"
printf 'root:x:0:\nsheaf:x:0:\n' >"$etc/group"
printf '127.0.0.1 localhost\n192.0.2.1 sheaf-coordinator\n' >"$etc/hosts"
echo 'hosts: files' >"$etc/nsswitch.conf"
cp "$(dirname "$0")/systemctl" "$HOST_FOLDER/bin"
mount -n --bind "$HOST_FOLDER/bin" /usr/local/bin
mount -n --bind "$etc" /etc
hostname "$(basename "$HOST_FOLDER")"
ip link set lo up
echo up
exec cat
