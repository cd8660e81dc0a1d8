# shellcheck shell=sh
# Host setup functions, which join.sh and setup-coordinator.sh source from the unpacked bundle.
here=$(dirname "$0")
admin=127.0.0.1:9433

say() { echo "$(basename "$0" .sh): $*" >&2; }
refuse() { say "$@"; exit 2; }

# Settings are written to the environment files in single quotes.
check_quotes() {
  case "$*" in
    *\'*) refuse "settings must not contain single quotes" ;;
  esac
}

# read_connections CREDENTIAL: user data must not contain passwords, so the credential can have a line with this setting.
read_connections() {
  : "${SHEAF_CONNECTIONS:=$(sed -n 's/^SHEAF_CONNECTIONS=//p' "$1")}"
}

print_credential() { sed '/^SHEAF_CONNECTIONS=/d' "$1"; }

# Prints the line for an environment file. JSON has an escape for the single quotes in a password.
print_connections() {
  [ -n "$SHEAF_CONNECTIONS" ] || return 0
  printf "SHEAF_CONNECTIONS='%s'\n" "$(printf %s "$SHEAF_CONNECTIONS" | tr '\n' ' ' | sed "s/'/\\\\u0027/g")"
}

install_files() {
  id sheaf >/dev/null 2>&1 || useradd --system --user-group --home-dir /var/lib/sheaf --shell /usr/sbin/nologin sheaf
  # Fail early, with a clear error, if the binary needs another CPU architecture or a newer glibc.
  install -m 755 "$here/sheaf" /usr/local/bin/sheaf.new
  /usr/local/bin/sheaf.new --version
  mv /usr/local/bin/sheaf.new /usr/local/bin/sheaf
  install -m 755 "$here/sheaf-health-watch" "$here/sheaf-spot-watch" /usr/local/bin/
  install -d -m 755 /etc/sheaf /etc/systemd/system
  install -m 644 "$here"/*.service /etc/systemd/system/
}

# Prints the option --allow for each location of a list that is separated by spaces.
allow_options() {
  for place in $1; do printf ' --allow %s' "$place"; done
}

# make_writable UNIT LOCATIONS: the units mount the file system read-only, so local directories need an exception.
make_writable() {
  dropins=/etc/systemd/system/$1.d
  folders=
  for place in $2; do
    case $place in /*) folders="$folders $place" ;; esac
  done
  install -d -m 755 "$dropins"
  {
    # An empty assignment would also remove the unit's own writable paths.
    [ -z "$folders" ] || printf '[Unit]\nRequiresMountsFor=%s\n[Service]\nReadWritePaths=%s\n' "$folders" "$folders"
  } >"$dropins/folders.conf"
  chmod 644 "$dropins/folders.conf"
}

start() {
  systemctl enable "$1"
  systemctl restart "$1"
}

# wait_until_ready ROLE: exits with 1 if the role's unit fails or a coordinator keeps crashing, and with 7 if it is not
# ready in time.
wait_until_ready() {
  deadline=$(($(date +%s) + ${SHEAF_JOIN_SECONDS:-300}))
  until reason=$(/usr/local/bin/sheaf health --admin $admin 2>&1); do
    restarts=$(systemctl show "sheaf-$1.service" --property=NRestarts --value)
    if systemctl is-failed "sheaf-$1.service" >/dev/null || { [ "$1" = coordinator ] && [ "${restarts:-0}" -ge 20 ]; }; then
      say "the $1 has exited; see journalctl -u sheaf-$1 for the reason"
      exit 1
    elif [ "$(date +%s)" -ge "$deadline" ]; then
      say "timed out, but the $1 is still trying to join the cluster: $reason"
      exit 7
    fi
    sleep 0.2
  done
}
