#!/bin/sh
# Fails if a Linux binary needs a newer glibc than the given version, and lists the symbols that are the reason:
#
#   deploy/check-glibc.sh dist/sheaf 2.28
set -eu
refuse() { echo "check-glibc: $*" >&2; exit 2; }

[ $# -eq 2 ] || refuse "usage: $0 PROGRAM VERSION"
echo "$2" | grep -Eqx '[0-9]+\.[0-9]+' || refuse "invalid glibc version \`$2\`; expected a version such as 2.28"
command -v objdump >/dev/null || refuse "objdump not found: install binutils"
headers=$(LC_ALL=C objdump -p "$1") || refuse "$1 is not a Linux binary"
# The dynamic loader checks these version references at startup.
required=$(echo "$headers" | sed -n '/^Version References:/,$s/.* GLIBC_//p' | sort -u)
[ -n "$required" ] || refuse "$1 is not a Linux binary that is linked with glibc"

# A name that is not a number, such as ABI_DT_RELR, stands for a feature of a recent loader and counts as too new.
too_new=$(echo "$required" | awk -F . -v major="${2%.*}" -v minor="${2#*.}" \
  '!/^[0-9]/ || $1 > major || ($1 == major && $2 > minor) { print "GLIBC_" $0 }')
if [ -n "$too_new" ]; then
  {
    echo "check-glibc: $1 does not start on glibc $2; build it with deploy/wheel.sh. It requires:"
    symbols=$(objdump -T "$1")
    for version in $too_new; do
      echo "  $version$(echo "$symbols" | grep -wF "$version" | awk '{ printf " %s", $NF }')"
    done
  } >&2
  exit 1
fi
echo "$1 requires glibc $(echo "$required" | sort -t . -k 1,1n -k 2,2n -k 3,3n | tail -n 1)"
