#!/bin/sh
# Creates the read-only root directory of a simulated container, on a host that boot.sh has started:
#
#   container.sh ROOT PROGRAM [SOURCE TARGET ro|rw]...
#
# Like the image, it has the system's programs and /usr/local/bin/sheaf. The remaining arguments are its volumes.
set -eu
# shellcheck disable=SC3013 # dash, bash and BusyBox all have -ef.
[ /etc -ef "${HOST_FOLDER:-}/etc" ] || { echo "this script must run in the mount namespace of a simulated host" >&2; exit 2; }
root=$1
mkdir -p "$root/etc"
mount -n --bind "$root" "$root"
# After the first container, this file is the program itself, which must stay unchanged.
[ -e /usr/local/bin/sheaf ] || touch /usr/local/bin/sheaf
mount -n --bind "$2" /usr/local/bin/sheaf
for folder in /bin /sbin /lib /lib64 /usr /dev /proc /sys; do
  if [ -L $folder ]; then
    cp -P $folder "$root"
  elif [ -d $folder ]; then
    mkdir "$root$folder"
    mount -n --rbind $folder "$root$folder"
  fi
done
cp /etc/passwd /etc/group /etc/hosts /etc/nsswitch.conf "$root/etc"
[ ! -e /etc/ld.so.cache ] || cp /etc/ld.so.cache "$root/etc"

shift 2
while [ $# -gt 0 ]; do
  mkdir -p "$1" "$root$2"
  mount -n --bind "$1" "$root$2"
  [ "$3" = rw ] || mount -n -o remount,bind,ro "$root$2"
  shift 3
done
mount -n -o remount,bind,ro "$root"
