#!/bin/sh
# Runs each worker on a Compute Engine instance, for `provider: command`; see gcp.yaml and boot-script.sh.
#
# VM_PROJECT and VM_ZONE are required, and VM_OPTIONS has further options of `gcloud compute instances create`.
set -euf
action=$1
shift
: "${VM_PROJECT:?}" "${VM_ZONE:?}" "${VM_FETCH_BUNDLE:?}" "${VM_BUNDLE_SHA256:?}"
name=$SHEAF_CLUSTER_ID-${SHEAF_LAUNCH_ID:-}
# By default, gcloud only warns when a listing is incomplete.
export CLOUDSDK_COMPUTE_ALLOW_PARTIAL_ERROR=false

instances() { gcloud compute instances "$@" --project="$VM_PROJECT" --quiet; }

# Prints the launch ID, zone and status of each instance. That includes stopped instances and those in other zones, so
# that they are deleted too. A filter with `=` can also match a part of a label.
list() {
  instances list --filter="labels.sheaf-cluster~^$SHEAF_CLUSTER_ID\$" --format='value(labels.sheaf-launch,zone.basename(),status)'
}

# Sets `zone` and `status`, or exits if the launch has no instance.
locate() {
  rows=$(list)
  row=$(printf '%s\n' "$rows" | awk -v id="$SHEAF_LAUNCH_ID" '$1 == id "" { print $2, $3 }')
  [ -n "$row" ] || exit 0
  zone=${row% *} status=${row#* }
}

case $action in
  launch)
    script=$(mktemp)
    trap 'rm "$script"' EXIT
    sh "$(dirname "$0")/boot-script.sh" gcp "$@" >"$script"
    # The join token works once, so the instance must not be restarted.
    # shellcheck disable=SC2086 # The options are split at spaces.
    if ! output=$(instances create "$name" ${VM_OPTIONS:-} --zone="$VM_ZONE" --no-restart-on-failure \
      --labels="sheaf-cluster=$SHEAF_CLUSTER_ID,sheaf-launch=$SHEAF_LAUNCH_ID" \
      --metadata-from-file="startup-script=$script" 2>&1); then
      printf '%s\n' "$output" >&2
      case $output in
        *RESOURCE_POOL_EXHAUSTED* | *"does not have enough resources"* | *"Quota '"*"' exceeded"*) exit 75 ;;
        *) exit 1 ;;
      esac
    fi
    echo "instance $name in $VM_ZONE"
    ;;
  list)
    # In a pipeline, a failure of gcloud would look like an empty list.
    rows=$(list)
    printf '%s\n' "$rows" | cut -f 1
    ;;
  diagnose)
    locate
    case $status in
      PENDING | PROVISIONING | STAGING) ;;
      RUNNING)
        log=$(instances get-serial-port-output "$name" --zone="$zone")
        printf '%s\n' "$log" | sed -n 's/.*sheaf-boot: /status: the boot script /p' | tail -n 1
        # The prefix of the script's lines depends on the version of the guest agent.
        printf '%s\n' "$log" | sed -n 's/.*startup-script[^:]*: //p' | tail -n 40
        ;;
      *) echo "status: the instance is $status" ;;
    esac
    ;;
  terminate)
    locate
    # This command has no --async, so it returns only when the instance is gone.
    instances delete "$name" --zone="$zone" || { locate && exit 1; }
    ;;
  *) echo "usage: $0 launch|list|diagnose|terminate" >&2; exit 2 ;;
esac
