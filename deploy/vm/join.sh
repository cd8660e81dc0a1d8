#!/bin/sh
# Sets up this host as a worker, and exits with 0 once it has joined the cluster. Run it as root in the unpacked bundle:
#
#   SHEAF_JOIN=c1.example.net:7433 SHEAF_ALLOW='s3://lake/data s3://lake/sheaf' SHEAF_CLOUD=none sh join.sh CREDENTIAL
#
# CREDENTIAL is a file with a join token (for one host) or the output of `cat ca.pem NAME.pem NAME.key` (for a group).
# See docs/operations/cloud.md for the settings. Running the script again updates the settings and the binary, and
# restarts the worker.
set -eu
here=$(dirname "$0")
admin=127.0.0.1:9433

refuse() { echo "join: $*" >&2; exit 2; }

check_settings() {
  [ -n "${SHEAF_JOIN:-}" ] || refuse "set SHEAF_JOIN to the coordinator's HOST:PORT"
  [ -n "${SHEAF_ALLOW:-}" ] || refuse "set SHEAF_ALLOW to the locations of the store and the data, separated by spaces"
  case ${SHEAF_CLOUD:-} in
    aws | gcp | azure) [ -n "${SHEAF_METADATA_URL:-}" ] || refuse "set SHEAF_METADATA_URL to the cloud's metadata service" ;;
    none) ;;
    *) refuse "set SHEAF_CLOUD to aws, gcp, azure or none" ;;
  esac
  case "$SHEAF_JOIN$SHEAF_ALLOW${SHEAF_STORES:-}${SHEAF_OPTIONS:-}${SHEAF_METADATA_URL:-}" in
    *\'*) refuse "settings must not contain single quotes" ;;
  esac
  command -v curl >/dev/null || refuse "install curl"
}

install_files() {
  id sheaf >/dev/null 2>&1 || useradd --system --user-group --home-dir /var/lib/sheaf --shell /usr/sbin/nologin sheaf
  install -d -m 755 /etc/sheaf /etc/systemd/system/sheaf-worker.service.d
  install -m 755 "$here/sheaf" "$here/sheaf-spot-watch" /usr/local/bin/
  install -m 644 "$here"/*.service /etc/systemd/system/
  # Fail early, with a clear error, if the binary needs another CPU architecture or a newer glibc.
  /usr/local/bin/sheaf --version
}

# Installs the credential, and sets `trust` to the worker options that use it.
install_credential() {
  if grep -q -e '-----BEGIN' "$1"; then
    grep -q -e 'PRIVATE KEY-----' "$1" || refuse "$1 contains no private key; create it with cat ca.pem NAME.pem NAME.key"
    awk '/-----BEGIN/ { name = /PRIVATE KEY/ ? "worker.key" : (seen++ ? "worker.pem" : "ca.pem") }
         name { print > ("/etc/sheaf/" name) }' "$1"
    chown sheaf: /etc/sheaf/ca.pem /etc/sheaf/worker.pem /etc/sheaf/worker.key
    trust="--tls-ca /etc/sheaf/ca.pem --tls-cert /etc/sheaf/worker.pem --tls-key /etc/sheaf/worker.key"
  else
    install -m 600 -o sheaf -g sheaf "$1" /etc/sheaf/join.token
    trust="--token-file /etc/sheaf/join.token"
  fi
}

write_settings() {
  # The default of 70% stays below the unit's MemoryHigh of 80%, at which the kernel throttles the process.
  memory=${SHEAF_MEMORY:-$(awk '/^MemTotal:/ { printf "%dMiB", $2 * 0.7 / 1024 }' /proc/meminfo)}
  options="--join $SHEAF_JOIN $trust --memory $memory --admin $admin --listen 0.0.0.0:7435"
  folders=
  for place in $SHEAF_ALLOW; do
    options="$options --allow $place"
    case $place in /*) folders="$folders $place" ;; esac
  done
  {
    printf "SHEAF_WORKER_OPTIONS='%s'\n" "$options ${SHEAF_OPTIONS:-}"
    [ -z "${SHEAF_STORES:-}" ] || printf "SHEAF_STORES='%s'\n" "$SHEAF_STORES"
  } >/etc/sheaf/worker.env
  printf "SHEAF_CLOUD='%s'\nSHEAF_METADATA_URL='%s'\n" "$SHEAF_CLOUD" "${SHEAF_METADATA_URL:-}" >/etc/sheaf/spot.env
  # The unit mounts the file system read-only, so the allowed directories must be made writable.
  dropin=/etc/systemd/system/sheaf-worker.service.d/folders.conf
  printf '[Unit]\nRequiresMountsFor=%s\n[Service]\nReadWritePaths=%s\n' "$folders" "$folders" >"$dropin"
  chmod 644 "$dropin"
}

start() {
  systemctl enable "$1"
  systemctl restart "$1"
}

wait_until_joined() {
  deadline=$(($(date +%s) + ${SHEAF_JOIN_SECONDS:-300}))
  until curl -q --silent --fail --noproxy '*' --max-time 5 --output /dev/null "http://$admin/readyz"; do
    if systemctl is-failed sheaf-worker.service >/dev/null; then
      echo "join: the worker has exited; see journalctl -u sheaf-worker for the reason" >&2
      exit 1
    elif [ "$(date +%s)" -ge "$deadline" ]; then
      echo "join: timed out waiting to join $SHEAF_JOIN; the worker is still trying" >&2
      exit 7
    fi
    sleep 0.2
  done
  echo "join: this host is now a worker of $SHEAF_JOIN"
}

[ -s "${1:-}" ] || refuse "pass a file that contains a join token or a worker certificate"
check_settings
umask 077
install_files
install_credential "$1"
write_settings
systemctl daemon-reload
start sheaf-worker.service
if [ "$SHEAF_CLOUD" = none ]; then
  systemctl disable --now sheaf-spot-watch.service
else
  start sheaf-spot-watch.service
fi
wait_until_joined
