#!/bin/sh
# Prints the boot script of a virtual machine that runs one worker, for gcp.sh and azure.sh:
#
#   boot-script.sh gcp|azure ARGUMENT...
#
# VM_FETCH_BUNDLE is a command that prints the archive of deploy/vm/bundle.sh on the machine, and VM_BUNDLE_SHA256 is
# its checksum. With VM_METADATA_URL, the worker drains on a spot notice, and not only at a shutdown.
set -euf
echo '#!/bin/sh'
printf 'set -eu --'
for word in "$VM_FETCH_BUNDLE" "$VM_BUNDLE_SHA256" "${VM_METADATA_URL:-}" "$SHEAF_JOIN_TOKEN" "$@"; do
  printf " '%s'" "$(printf %s "$word" | sed "s/'/'\\\\''/g")"
done
cat <<'END'

fetch=$1 checksum=$2 metadata_url=$3 token=$4 cloud=$5
shift 5
# The coordinator reads the console, and then deletes the machine. Without a coordinator, the machine powers off.
trap 'echo "sheaf-boot: exited with code $?"; sleep 900; systemctl poweroff' EXIT
folder=$(mktemp -d "${TMPDIR:-/var/tmp}/sheaf.XXXXXX")
chmod 755 "$folder"
cd "$folder"

# The network and the machine's identity may become available after this script starts.
for pause in 1 2 4 8 16 32 none; do
  sh -ec "$fetch" >bundle && break
  [ $pause != none ] || exit 1
  sleep $pause
done
echo "$checksum  bundle" | sha256sum --check
tar -xf bundle --no-same-owner --no-overwrite-dir
id sheaf >/dev/null 2>&1 || useradd --system --user-group sheaf
install -d -o sheaf -g sheaf home home/python
export SHEAF_PYTHON_CACHE="$folder/home/python"
END
printf '%s\n' "${SHEAF_WORKER_SETUP:-}"
cat <<'END'
cd home
install -m 600 /dev/null "$folder/log"
HOME=$PWD TMPDIR=$PWD SHEAF_JOIN_TOKEN=$token setpriv --reuid=sheaf --regid=sheaf --init-groups --no-new-privs \
  "$folder/sheaf" "$@" --listen=0.0.0.0:7435 >"$folder/log" 2>&1 &
worker=$!

# Google's spot notice is a shutdown, which closes this script's output and waits only for units. Stopping this unit
# drains the worker, with a single signal, while the network is still up.
echo "trap 'kill $worker' TERM; while kill -0 $worker 2>/dev/null; do sleep 0.2; done" >"$folder/drain"
mkdir -p /etc/systemd/system
cat >/etc/systemd/system/sheaf-drain.service <<UNIT
[Unit]
Description=Drain the Sheaf worker before a shutdown
After=network-online.target
Wants=network-online.target
[Service]
ExecStart=/bin/sh $folder/drain
KillMode=mixed
TimeoutStopSec=35s
UNIT
systemctl daemon-reload
systemctl restart sheaf-drain.service
if [ -n "$metadata_url" ]; then
  SHEAF_CLOUD=$cloud SHEAF_METADATA_URL=$metadata_url "$folder/sheaf-spot-watch" systemctl stop sheaf-drain.service &
fi
tail --lines=+1 --follow --pid=$worker "$folder/log"
wait $worker
END
