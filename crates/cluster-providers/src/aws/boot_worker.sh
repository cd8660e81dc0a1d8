# shellcheck shell=sh disable=SC2154,SC1091
# The part of the user data that only workers have; see boot.sh.

# The python3 of Amazon Linux 2023 is too old, and that of Debian and Ubuntu cannot create virtual environments.
install_python() {
  for name in python3 python3.13 python3.12 python3.11 python3.10; do
    if "$name" -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 10))' 2>/dev/null; then return; fi
  done
  # Another process may hold the package manager's lock during the first boot.
  for pause in 5 20 0; do
    if command -v dnf >/dev/null; then
      dnf install --quiet --assumeyes python3.11 && return
    else
      apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq python3-venv && return
    fi
    sleep "$pause"
  done
  echo "error: cannot install Python; install it with workers.setup, and set workers.python.interpreter"
  return 1
}

run_setup() (
  set -a
  HOME=/root
  . /etc/sheaf/custom.env
  # The worker can read this directory, but jobs cannot change it.
  export SHEAF_PYTHON_CACHE=/opt/sheaf/python
  set +a
  [ "$needs_python" = false ] || install_python
  eval "$setup"
  [ -z "${SHEAF_WORKER_PYTHON:-}" ] || printf 'SHEAF_WORKER_PYTHON="%s"\n' "$SHEAF_WORKER_PYTHON" >>/etc/sheaf/custom.env
)

start_role() {
  run_setup
  # A worker that has lost its cluster exits and stays down, so that the health watcher powers the machine off.
  printf '[Unit]\nOnFailure=sheaf-log.service\n[Service]\nRestart=no\n' >"$dropins/launched.conf"
  cat >/etc/systemd/system/sheaf-log.service <<UNIT
[Service]
StandardOutput=journal+console
ExecStart=/bin/sh -c "journalctl --quiet --unit=$unit --lines=20 --output=cat | sed 's/^/sheaf| /'"
UNIT
  printf '%s\n' "$join_token" >"$folder/credential"
  SHEAF_CLOUD=aws SHEAF_ON_UNHEALTHY=poweroff sh "$folder/join.sh" "$folder/credential"
}

# Powering off terminates the instance. The pause lets the last lines reach the console.
give_up() {
  sleep 5
  systemctl poweroff
}
