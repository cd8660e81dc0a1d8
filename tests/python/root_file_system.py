"""A fresh Debian 12 for simulated instances, and the packages that they install from a mock server.

It is built once, beside the Python environment. Building needs root, `debootstrap`, a Debian mirror and PyPI.
"""

import fcntl
import os
import shutil
import subprocess
import sys
import unittest
from pathlib import Path

from simulated_hosts import SEARCH_PATH

CACHE = Path(sys.prefix).with_name("root-file-system")
LOCK_FILE = Path(__file__).resolve().parents[1] / "requirements.lock"
# The AWS CLI and cloud-init depend on Python, but neither `venv` nor pip work until an instance installs them.
BUILD = """
debootstrap --variant=minbase bookworm root
printf '#!/bin/sh\\nexit 101\\n' | install /dev/stdin root/usr/sbin/policy-rc.d
DEBIAN_FRONTEND=noninteractive chroot root apt-get install --yes --no-install-recommends awscli cloud-init curl
mkdir packages
venv='python3-venv python3.11-venv python3-pip-whl python3-setuptools-whl python3-distutils python3-lib2to3'
chroot root sh -ec "cd /tmp; apt-get download $venv; apt-get clean"
chroot root apt-cache show $venv | sed 's|^Filename: .*/|Filename: |' >packages/Packages
mv root/tmp/*.deb packages
"$1" -m pip download --quiet --only-binary=:all: --python-version=3.11 --dest=packages --constraint="$2" \\
  numpy pyarrow inflection
"""


def ensure_root_file_system():
    if not shutil.which("debootstrap", path=SEARCH_PATH):
        raise unittest.SkipTest("this test needs debootstrap, and root or sudo")
    as_root = ["sudo", "-n"] if os.geteuid() else []
    stamp = CACHE / "built.txt"
    with CACHE.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if stamp.exists() and stamp.read_text() == BUILD:
            return
        subprocess.run([*as_root, "rm", "-rf", "--one-file-system", CACHE], check=True)
        CACHE.mkdir()
        # In a namespace, an interrupted build leaves no mounts that the next one would delete through.
        command = [
            "unshare",
            "--pid",
            "--mount-proc",
            "--kill-child",
            "sh",
            "-ec",
            BUILD,
            "sh",
            sys.executable,
            LOCK_FILE,
        ]
        subprocess.run(as_root + command, cwd=CACHE, check=True)
        stamp.write_text(BUILD)
