# shellcheck shell=sh
# set_up_python HASH INTERPRETER PACKAGE...: prints the path of an interpreter that has the packages.
set_up_python() {
  cache=${SHEAF_PYTHON_CACHE:-${HOME:-/var/tmp}/.cache/sheaf/python}
  link=$cache/cluster-$1
  python=$2
  shift 2
  # A requirements file or a wheel can change and keep its name.
  link=$link-$(for word; do
    for file in "${word#-[rc]}" "${word#*=}"; do [ ! -f "$file" ] || cat "$file"; done
  done | cksum | tr ' ' -)
  fail() { echo "error: workers.python: $1" >&2 && exit 1; }
  is_recent() { "$1" -c 'import sys; sys.exit(sys.version_info < (3, 10))' 2>/dev/null; }
  for name in python3 python3.13 python3.12 python3.11 python3.10; do
    if [ -z "$python" ] && is_recent "$name"; then python=$name; fi
  done
  is_recent "$python" || fail "${python:-python3} is missing or older than 3.10; install one with workers.setup"
  if [ $# -eq 0 ] && "$python" -c 'import numpy, pyarrow' 2>/dev/null; then
    command -v "$python"
    return
  fi
  if [ ! -x "$link/bin/python" ]; then
    # Workers may share the cache, so a link publishes the complete environment.
    { mkdir -p "$cache" && venv=$(mktemp -d "$link.XXXXXX"); } || fail "cannot write to $cache"
    trap 'rm -rf "$venv"' EXIT
    trap 'exit 1' TERM
    { chmod 755 "$venv" && "$python" -m venv --system-site-packages "$venv" &&
      "$venv/bin/python" -m pip install --quiet --disable-pip-version-check numpy pyarrow "$@"; } >&2 ||
      fail "cannot install the packages"
    if [ ! -x "$link/bin/python" ]; then ln -sfn "$venv" "$link" && trap - EXIT; fi
  fi
  echo "$link/bin/python"
}
