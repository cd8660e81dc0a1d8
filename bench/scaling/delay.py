"""Added latency on the links of a virtual network, with VDE's `wirefilter`, because some kernels lack `tc netem`."""

import contextlib
import pathlib
import socket
import statistics
import subprocess
import tempfile
import time

from namespaces import SUBNET, VirtualNetwork, die_with_parent

# VDE does not forward jumbo frames.
MTU = 1500
# Large initial TCP windows, in packets, keep slow start from adding round trips.
WINDOW_PACKETS = 1000
TIMEOUT_SECONDS = 10


def delay_links(network: VirtualNetwork, milliseconds: float, cleanup: contextlib.ExitStack) -> None:
    """Delays both directions of every link. A round trip between two hosts takes four times this delay."""
    folder = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="sheaf-delay-")))

    def spawn(*command: str) -> None:
        # Both programs run until their standard input is closed.
        with network.switch.enter():
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, preexec_fn=die_with_parent
            )
        cleanup.enter_context(process)
        cleanup.callback(process.kill)

    for host in network.hosts:
        bridge, near, far = (f"{host.port}{suffix}" for suffix in ("br", "near", "far"))
        commands = [f"link add name {bridge} up type bridge", f"link set dev {host.port} master {bridge}"]
        for tap, master in [(near, bridge), (far, "lan")]:
            commands += [f"tuntap add dev {tap} mode tap", f"link set dev {tap} master {master} up"]
        network.switch.configure("ip", commands)
        route = f"route replace {SUBNET}.0/24 dev eth0 initcwnd {WINDOW_PACKETS} initrwnd {WINDOW_PACKETS}"
        host.configure("ip", [f"link set dev eth0 mtu {MTU}", route])
        hub = folder / host.port
        spawn("vde_switch", "--hub", "--tap", near, "--sock", str(hub))
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not (hub / "ctl").exists():
            if time.monotonic() > deadline:
                raise RuntimeError(f"vde_switch did not create {hub}")
            time.sleep(0.05)
        spawn("wirefilter", "-v", f"{hub}:tap://{far}", "-d", str(milliseconds))


def measure_round_trip(network: VirtualNetwork) -> float:
    """Returns the median seconds of a TCP handshake between a worker and the coordinator's host."""
    with network.coordinator.enter():
        server = socket.create_server((network.coordinator.address, 0))
    times = []
    with server, network.workers[0].enter():
        for _ in range(9):
            began = time.monotonic()
            socket.create_connection(server.getsockname(), TIMEOUT_SECONDS).close()
            times.append(time.monotonic() - began)
    return statistics.median(times)
