#!/bin/sh
# Runs each worker on an Azure virtual machine, for `provider: command`; see azure.yaml and boot-script.sh.
#
# VM_SUBSCRIPTION, VM_RESOURCE_GROUP and VM_SUBNET (an ID) are required, and VM_OPTIONS has further options of
# `az vm create`.
set -euf
action=$1
shift
: "${VM_SUBSCRIPTION:?}" "${VM_RESOURCE_GROUP:?}" "${VM_SUBNET:?}" "${VM_FETCH_BUNDLE:?}" "${VM_BUNDLE_SHA256:?}"
name=$SHEAF_CLUSTER_ID-${SHEAF_LAUNCH_ID:-}

azure() { az "$@" --subscription "$VM_SUBSCRIPTION" --resource-group "$VM_RESOURCE_GROUP" --only-show-errors; }

# Prints nothing if the launch has no machine.
provisioning_state() { azure vm list --query "[?name=='$name'].provisioningState" --output tsv; }

case $action in
  launch)
    script=$(mktemp)
    trap 'rm "$script"' EXIT
    sh "$(dirname "$0")/boot-script.sh" azure "$@" >"$script"
    # shellcheck disable=SC2086 # The options are split at spaces.
    if ! output=$(azure vm create --name "$name" ${VM_OPTIONS:-} --subnet "$VM_SUBNET" --public-ip-address '' --nsg '' \
      --os-disk-delete-option Delete --nic-delete-option Delete --custom-data "$script" \
      --tags "sheaf-cluster=$SHEAF_CLUSTER_ID" "sheaf-launch=$SHEAF_LAUNCH_ID" --output none 2>&1); then
      printf '%s\n' "$output" >&2
      # What a failed deployment leaves must not look like a booting machine. After 75, the coordinator removes it.
      case $output in
        *Allocation* | *SkuNotAvailable* | *[Qq]uota*) exit 75 ;;
        *) sh "$0" terminate; exit 1 ;;
      esac
    fi
    azure vm boot-diagnostics enable --name "$name" --output none
    echo "virtual machine $name"
    ;;
  # A machine's network interface has the same tags. It is created first and deleted last.
  list) azure network nic list --query "[?tags.\"sheaf-cluster\"=='$SHEAF_CLUSTER_ID'].tags.\"sheaf-launch\"" --output tsv ;;
  diagnose)
    state=$(provisioning_state)
    case $state in
      Failed)
        reason=$(azure vm get-instance-view --name "$name" --query 'instanceView.statuses[0].message' --output tsv)
        printf 'status: %s\n' "$reason"
        ;;
      Succeeded)
        # The log is one JSON string.
        log=$(azure vm boot-diagnostics get-boot-log --name "$name" --output json)
        log=$(printf '%s\n' "$log" | awk '{ gsub(/^"|"$|\\r/, ""); gsub(/\\n/, "\n"); gsub(/\\"/, "\""); print }')
        printf '%s\n' "$log" | sed -n 's/.*sheaf-boot: /status: the boot script /p' | tail -n 1
        printf '%s\n' "$log" | sed -n 's/.*cloud-init\[[0-9]*\]: //p' | tail -n 40
        ;;
    esac
    ;;
  terminate)
    state=$(provisioning_state)
    case $state in
      "") azure network nic delete --name "${name}VMNic" ;;
      Deleting) ;;
      *) azure vm delete --name "$name" --yes --no-wait ;;
    esac
    ;;
  *) echo "usage: $0 launch|list|diagnose|terminate" >&2; exit 2 ;;
esac
