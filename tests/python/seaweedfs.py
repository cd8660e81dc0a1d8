"""SeaweedFS on loopback, as an S3 server. The tests and `bench/suite` share it."""

import contextlib
import http.client
import json
import os
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

PORTS = [f"{service}.port{kind}" for service in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]


@contextlib.contextmanager
def start_server(directory, create_bucket, options=()):
    """Yields the addresses of S3 and of the Iceberg catalog, once `create_bucket` has accepted them."""
    # On 127.0.0.1, another process could take a port before the server does.
    host = f"127.{os.getpid() >> 8 & 255 or 1}.{os.getpid() & 255}.1"
    with contextlib.ExitStack() as stack:
        names = [*PORTS, "s3.port.iceberg"]
        ports = {name: stack.enter_context(socket.create_server((host, 0))).getsockname()[1] for name in names}
    addresses = f"{host}:{ports['s3.port']}", f"{host}:{ports['s3.port.iceberg']}"

    program = shutil.which("weed", path=os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]))
    assert program, "weed not found; install the package seaweedfs from conda-forge"
    command = [program, "server", "-dir=.", f"-ip={host}", f"-ip.bind={host}", "-s3", *options]
    command += ["-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=50"]
    command += ["-master.peers=none", "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
    # By default, writes hang once less than 1 % of the disk is free, which can be many gigabytes.
    command += ["-volume.minFreeSpace=64MiB", *(f"-{name}={port}" for name, port in ports.items())]

    with (
        (directory / "log").open("w") as log,
        subprocess.Popen(command, cwd=directory, stdout=log, stderr=log) as server,
    ):
        try:
            deadline = time.monotonic() + 120
            while True:
                assert server.poll() is None and time.monotonic() < deadline, (directory / "log").read_text()
                with contextlib.suppress(OSError):
                    if create_bucket(*addresses):
                        break
                time.sleep(0.2)
            yield addresses
        finally:
            server.kill()


@contextlib.contextmanager
def start_plain_server(directory):
    """Yields the URL of a server with the bucket `lake`, which accepts the access key `a` and unsigned requests."""

    def create_bucket(address, _):
        with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as connection:
            connection.request("PUT", "/lake")
            connection.getresponse().read()
            # Concurrent writes can fail until the first one has allocated the volumes of the bucket.
            connection.request("PUT", "/lake/first", b"first")
            return connection.getresponse().status == 200

    directory.mkdir()
    signed = {"name": "a", "credentials": [{"accessKey": "a", "secretKey": "b"}], "actions": ["Admin"]}
    identities = [signed, {"name": "anonymous", "actions": ["Admin"]}]
    (directory / "s3.json").write_text(json.dumps({"identities": identities}))
    with start_server(directory, create_bucket, ["-s3.config=s3.json"]) as (address, _):
        yield f"http://{address}"
