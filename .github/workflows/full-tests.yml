# Runs the release check, with both test tiers, every night. `.ci/run` runs only the default tier.
name: full tests
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds the previous release.
          fetch-depth: 0
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      # Some tests create network and mount namespaces, which Ubuntu 24.04 denies to unprivileged users by default.
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      # The network partition tests drop packets with nftables.
      - run: sudo apt-get update && sudo apt-get install -y nftables
      # The examples of the provider `command` run against Slurm and an SSH server.
      - run: sudo apt-get install -y slurmctld slurmd slurm-client openssh-server debootstrap debian-archive-keyring
      # Other tests install SeaweedFS and Kubernetes from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      # Workers install the lock files of jobs with uv.
      - run: pip install uv
      - run: deploy/check_release.py
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: release-check
          path: target/release-check/*/results.jsonl
