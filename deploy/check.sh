#!/usr/bin/env bash
# Checks the files in this directory with offline validators, without contacting a cloud or a cluster.
#
#   deploy/check.sh [TOOLS]
#
# Requires Debian or Ubuntu with micromamba. The first run installs the validators into TOOLS (1.6 GB, mostly
# Terraform's AWS provider).
set -euo pipefail
tools="$(realpath -m "${1:-${XDG_CACHE_HOME:-$HOME/.cache}/sheaf-ci/tools}")/deploy"
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
PATH="$tools/conda/bin:$tools/python/bin:$tools/debian/usr/bin:$PATH:/usr/sbin"

conda=(terraform=1.15.5 terraform-provider-aws=6.46.0 kustomize=5.8.1 shellcheck=0.11.0 docker-compose=5.5.1)
pypi=(kubernetes-validate==1.37.0)

step() { echo "-- $*"; }
fail() { echo "deploy/check.sh: $*" >&2; exit 1; }

install_tools() {
  command -v micromamba >/dev/null || fail "micromamba not found: it installs ${conda[*]} from conda-forge"
  command -v apt-get >/dev/null || fail "apt-get not found: it fetches promtool and the schema of cloud-init"
  [ ! -e "$tools" ] || [ -f "$tools/installed" ] || fail "$tools was not created by this script: choose another TOOLS"
  rm -rf "$tools/conda" "$tools/python" "$tools/debian"
  mkdir -p "$tools"
  : >"$tools/installed"
  micromamba create --quiet --yes --prefix "$tools/conda" -c conda-forge "${conda[@]}"
  python3 -m venv "$tools/python"
  "$tools/python/bin/pip" install --quiet --disable-pip-version-check "${pypi[@]}"
  # Only unpack these packages. Installing them would start a Prometheus server and run cloud-init at the next boot.
  [ "$EUID" -ne 0 ] || apt-get update -qq
  local promtool=prometheus
  [ -z "$(apt-cache madison promtool)" ] || promtool=promtool
  (cd "$work" && apt-get download -qq "$promtool" cloud-init)
  for package in "$work"/*.deb; do dpkg --extract "$package" "$tools/debian"; done
  echo "${conda[*]} ${pypi[*]}" >"$tools/installed"
  hash -r
}

if ! command -v systemd-analyze >/dev/null; then
  [ "$EUID" -eq 0 ] || fail "systemd-analyze not found: install systemd"
  apt-get update -qq && apt-get install -y --no-install-recommends systemd
fi
[ "$(cat "$tools/installed" 2>/dev/null)" = "${conda[*]} ${pypi[*]}" ] || install_tools

step systemd
mkdir "$work/units"
for unit in systemd/*; do
  # The binaries are not installed on this machine, so substitute /bin/true.
  sed -E 's#^ExecStart=/usr/local/bin/sheaf[a-z-]* #ExecStart=/bin/true #' "$unit" >"$work/units/${unit##*/}"
done
# systemd-analyze exits with 0 for unknown keys, so treat any output as a failure.
said=$(systemd-analyze verify --man=no --recursive-errors=no "$work"/units/* 2>&1) || fail "$said"
[ -z "$said" ] || fail "$said"

step terraform
export CHECKPOINT_DISABLE=1 TF_CLI_CONFIG_FILE="$work/terraformrc" TF_DATA_DIR="$work/terraform"
# With this provider override, `terraform validate` works without `init`, although it prints a warning.
printf 'provider_installation {\n dev_overrides {\n "hashicorp/aws" = "%s"\n }\n}\n' \
  "$tools"/conda/plugins/*/hashicorp/aws/*/* >"$TF_CLI_CONFIG_FILE"
terraform fmt -check -diff -recursive terraform
for module in terraform/*/; do
  said=$(terraform -chdir="$module" validate -no-color 2>&1) || fail "$said"
  said=$(terraform -chdir="$module" test -no-color 2>&1) || fail "$said"
done

step compose
# Compose only warns about an unset variable or an obsolete key, so treat any output as a failure.
said=$(docker-compose --file compose/compose.yaml --profile '*' config --quiet 2>&1) || fail "$said"
[ -z "$said" ] || fail "$said"

step kustomize
kustomize build kubernetes/base >"$work/base.yaml"
kustomize build kubernetes/example >"$work/example.yaml"

step cloud-init, references, names of metrics
python3 check.py "$work" "$tools/debian/usr/lib/python3/dist-packages/cloudinit/config/schemas/schema-cloud-config-v1.json"

step kubernetes
for version in 1.30 1.37; do
  # The validator only warns about an unknown resource kind, so treat any output as a failure.
  said=$(kubernetes-validate --strict --quiet -k "$version" "$work/base.yaml" "$work/built-in.yaml" 2>&1) || fail "$said"
  [ -z "$said" ] || fail "$said"
done

step scripts
shellcheck --external-sources ./*.sh providers/*.sh ../crates/cluster-providers/src/aws/boot*.sh \
  vm/*.sh vm/sheaf-*-watch vm/test/*.sh vm/test/*ctl "$work"/cloud-init*.sh

step prometheus
promtool check config --syntax-only monitoring/prometheus.yaml
promtool check config --agent kubernetes/example/agent.yaml
promtool check rules --lint-fatal monitoring/rules.yaml "$work/queries.yaml"
promtool test rules monitoring/rules.test.yaml
