#cloud-config
# Makes a new machine a worker. A template: Terraform or you fill in the names in braces (docs/operations/cloud.md).
# Every user of a machine can read its user data, so the credential is fetched and does not stand here.
runcmd:
  - |
    set -eu
    export SHEAF_JOIN='${join}'
    export SHEAF_ALLOW='${allow}'
    export SHEAF_STORES='${stores}'
    export SHEAF_CLOUD='${cloud}'
    export SHEAF_METADATA_URL='${metadata_url}'
    bundle() { ${fetch_bundle}; }
    credential() { ${fetch_credential}; }

    # The network and the machine's role can come a little later than this script.
    fetch() {
      for pause in 1 2 4 8 16 32 0; do
        "$1" >"$folder/$1" && return
        sleep "$pause"
      done
      echo "cannot fetch the $1" >&2
      return 1
    }
    folder=$(mktemp -d)
    trap 'rm -rf "$folder"' EXIT
    fetch bundle
    echo "${bundle_sha256}  $folder/bundle" | sha256sum --check
    tar -xzf "$folder/bundle" -C "$folder" --no-same-owner --no-overwrite-dir
    fetch credential
    sh "$folder/join.sh" "$folder/credential"
