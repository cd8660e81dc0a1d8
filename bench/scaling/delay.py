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
IDLE_SECONDS = 0.1
# From linux/if_tun.h.
TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000


def forward_frames(taps: list[int], delay_seconds: float, stop: threading.Event) -> None:
    """Acts as a learning Ethernet switch between TAP devices, which holds each frame for the delay."""
    tap_by_address: dict[bytes, int] = {}
    pending: collections.deque[tuple[float, int, bytes]] = collections.deque()
    while not stop.is_set():
        timeout = max(0.0, pending[0][0] - time.monotonic()) if pending else IDLE_SECONDS
        for source in select.select(taps, [], [], timeout)[0]:
            frame = os.read(source, MAX_FRAME_BYTES)
            due = time.monotonic() + delay_seconds

            # A frame begins with the MAC addresses of its destination and source. Broadcasts go to all other devices.
            tap_by_address[frame[6:12]] = source
            known = tap_by_address.get(frame[:6])
            destinations = [tap for tap in taps if tap != source] if known is None else [known]
            pending.extend((due, tap, frame) for tap in destinations)

        while pending and pending[0][0] <= time.monotonic():
            os.write(*pending.popleft()[1:])


def delay_links(network: VirtualNetwork, round_trip_ms: float, cleanup: contextlib.ExitStack) -> None:
    """Replaces the network's bridge with a thread that adds this time to a round trip between any two hosts."""
    taps = []
    for host in network.hosts:
        device = f"{host.port}tap"
        with network.switch.enter():
            tap = os.open("/dev/net/tun", os.O_RDWR)
            cleanup.callback(os.close, tap)
            fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", device.encode(), IFF_TAP | IFF_NO_PI))
        taps.append(tap)

        # A bridge of its own connects the host's port to the TAP device.
        bridge = f"{host.port}br"
        commands = [
            f"link add name {bridge} up type bridge",
            f"link set dev {host.port} master {bridge}",
            f"link set dev {device} mtu {MTU} txqueuelen {QUEUE_PACKETS} master {bridge} up",
        ]
        network.switch.configure("ip", commands)
        windows = f"initcwnd {WINDOW_PACKETS} initrwnd {WINDOW_PACKETS}"
        host.configure("ip", [f"route replace {SUBNET}.0/24 dev eth0 rto_min 5s {windows}"])

    stop = threading.Event()
    forwarding = cleanup.enter_context(ThreadPoolExecutor(1)).submit(forward_frames, taps, round_trip_ms / 2e3, stop)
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
