"""Added latency on the links of a virtual network, through TAP devices, because some kernels lack `tc netem`.

The links must not drop packets in a burst, or TCP's congestion window limits a run instead of the latency.
"""

import collections
import contextlib
import fcntl
import os
import select
import socket
import statistics
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from namespaces import MTU, SUBNET, VirtualNetwork

# Large initial TCP windows, in packets, keep slow start from adding round trips.
WINDOW_PACKETS = 1000
QUEUE_PACKETS = 10_000
MAX_FRAME_BYTES = 1 << 16
TIMEOUT_SECONDS = 10
# From linux/if_tun.h.
TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000


def forward_frames(peers: dict[int, int], delay_seconds: float, stop: threading.Event) -> None:
    """Writes each frame of a TAP device to the device's peer after the delay."""
    pending: collections.deque[tuple[float, int, bytes]] = collections.deque()
    while not stop.is_set():
        timeout = max(0.0, pending[0][0] - time.monotonic()) if pending else delay_seconds
        for tap in select.select(peers, [], [], timeout)[0]:
            pending.append((time.monotonic() + delay_seconds, peers[tap], os.read(tap, MAX_FRAME_BYTES)))
        while pending and pending[0][0] <= time.monotonic():
            os.write(*pending.popleft()[1:])


def delay_links(network: VirtualNetwork, milliseconds: float, cleanup: contextlib.ExitStack) -> None:
    """Delays both directions of every link. A round trip between two hosts takes four times this delay."""

    def open_tap(name: str, bridge: str) -> int:
        with network.switch.enter():
            tap = os.open("/dev/net/tun", os.O_RDWR)
            cleanup.callback(os.close, tap)
            fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
        network.switch.configure("ip", [f"link set dev {name} mtu {MTU} txqueuelen {QUEUE_PACKETS} master {bridge} up"])
        return tap

    peers: dict[int, int] = {}
    for host in network.hosts:
        bridge = f"{host.port}br"
        commands = [f"link add name {bridge} up type bridge", f"link set dev {host.port} master {bridge}"]
        network.switch.configure("ip", commands)
        near, far = open_tap(f"{host.port}near", bridge), open_tap(f"{host.port}far", "lan")
        peers |= {near: far, far: near}
        route = f"route replace {SUBNET}.0/24 dev eth0 initcwnd {WINDOW_PACKETS} initrwnd {WINDOW_PACKETS}"
        host.configure("ip", [route])
    stop = threading.Event()
    forwarding = cleanup.enter_context(ThreadPoolExecutor(1)).submit(forward_frames, peers, milliseconds / 1e3, stop)
    cleanup.callback(forwarding.result)
    cleanup.callback(stop.set)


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
