# shellcheck shell=sh disable=SC2154
# The end of the user data, after the variables and the functions `start_role` and `give_up`. Comment lines are not sent.
# It must also work with the bundle of Sheaf 0.4, to which a failed upgrade returns.
unit=sheaf-$role.service
dropins=/etc/systemd/system/$unit.d

# fetch FILE ARGUMENT...: the network and the instance's role may become available after this script starts.
fetch() {
  file=$1
  shift
  for pause in 1 2 4 8 16 32 0; do
    # The CLI reads this variable only from version 2.13.
    aws "$@" ${AWS_ENDPOINT_URL:+--endpoint-url "$AWS_ENDPOINT_URL"} >"$folder/$file" && return
    sleep "$pause"
  done
  echo "error: aws $* failed; check the routes of the subnet and the role of the instance"
  return 1
}

fetch_parameter() {
  fetch "$1" ssm get-parameter --name "$2" --with-decryption --query Parameter.Value --output text
}

finish() {
  status=$?
  set +e
  rm -rf "$folder"
  [ $status -eq 0 ] || journalctl --quiet --boot --unit="$unit" --lines=15 --output=cat
  echo "boot $boot_id ended with status $status"
  [ $status -eq 0 ] || give_up
}

boot() {
  set -eu
  umask 022
  # /tmp may be in memory.
  folder=$(mktemp -d -p "${TMPDIR:-/var/tmp}")
  trap finish EXIT
  echo "boot $boot_id started"
  command -v aws >/dev/null || { echo "error: the image lacks the AWS CLI; set another aws.image" && exit 2; }
  fetch bundle s3 cp "$bundle" -
  echo "$bundle_sha256  $folder/bundle" | sha256sum --check --quiet
  tar -xf "$folder/bundle" -C "$folder" --no-same-owner --no-overwrite-dir

  if [ -n "${connections_parameter:-}" ]; then
    fetch_parameter connections "$connections_parameter"
    SHEAF_CONNECTIONS=$(cat "$folder/connections")
    export SHEAF_CONNECTIONS
  fi

  mkdir -p /etc/sheaf "$dropins"
  (umask 077 && printf %s "$environment" >/etc/sheaf/custom.env)
  printf '[Service]\nEnvironmentFile=/etc/sheaf/custom.env\n' >"$dropins/environment.conf"
  start_role
}

# cloud-init copies the output to the console, where console.rs finds it by this prefix.
boot 2>&1 | sed -u 's/^/sheaf| /'
