# shellcheck shell=sh disable=SC2154
# The part of the user data that only coordinators have; see boot.sh.

start_role() {
  # After a change, the unit has been failing without its settings, and may have reached its start limit.
  if [ -e "/etc/systemd/system/$unit" ]; then
    systemctl stop "$unit"
    ! systemctl is-failed "$unit" >/dev/null || systemctl reset-failed "$unit"
  fi
  printf '%s\n' "$cluster_file" >/etc/sheaf/cluster.yaml
  fetch_parameter credential "$authority"
  sh "$folder/setup-coordinator.sh" "$folder/credential"
  echo "$boot_id" >/etc/sheaf/boot-id
}

# The instance keeps running, so that `up` can read its console and change its settings.
give_up() { :; }
