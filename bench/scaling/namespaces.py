"""Private networks in Linux network namespaces: one loopback device, or hosts with links that `tc tbf` can shape.

The namespaces have no names, so they cannot collide with others. They exist only while a process or a file descriptor
refers to them, so the kernel removes them however the benchmark ends. The machine's own network is never changed.
"""

import contextlib
import ctypes
import os
import pathlib
import subprocess
from collections.abc import Iterator

CLONE_NEWNET = 0x40000000
# Jumbo frames, as in cloud networks, keep the CPU cost of shaping low.
MTU = 9000
# The bucket holds one frame, so that an idle link cannot save up bandwidth.
BURST_BYTES = 10_000
# The queues are long enough never to drop a packet.
QUEUE_BYTES = 64 << 20
# Reserved for documentation (RFC 5737). The hosts have no route to any other address.
SUBNET = "192.0.2"
# Every kernel has Reno. On links without loss, congestion control should not be what limits a transfer.
SYSCTLS = {
    "ipv4/tcp_congestion_control": "reno",
    "ipv4/tcp_slow_start_after_idle": "0",
    "ipv6/conf/default/disable_ipv6": "1",
}

LIBC = ctypes.CDLL(None, use_errno=True)


def check_status(status: int, action: str) -> None:
    if status != 0:
        reason = os.strerror(ctypes.get_errno())
        raise OSError(f"cannot {action}: {reason}; run as root, or under `unshare --map-root-user --net`")


def open_current_namespace() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


@contextlib.contextmanager
def restore_namespace() -> Iterator[None]:
    original = open_current_namespace()
    try:
        yield
    finally:
        status = LIBC.setns(original, CLONE_NEWNET)
        os.close(original)
        check_status(status, "return to the original network namespace")


class NetworkNamespace:
    def __init__(self) -> None:
        with restore_namespace():
            check_status(LIBC.unshare(CLONE_NEWNET), "create a network namespace")
            self.descriptor = open_current_namespace()
            for name, value in SYSCTLS.items():
                if (path := pathlib.Path("/proc/sys/net", name)).exists():
                    path.write_text(value)

    @contextlib.contextmanager
    def enter(self) -> Iterator[None]:
        """Moves this thread into the namespace. Processes and sockets that it creates meanwhile stay there."""
        with restore_namespace():
            check_status(LIBC.setns(self.descriptor, CLONE_NEWNET), "enter a network namespace")
            yield

    def configure(self, tool: str, commands: list[str]) -> None:
        """Runs commands of `ip` or `tc` in the namespace."""
        environment = {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin"}
        with self.enter():
            subprocess.run([tool, "-batch", "-"], input="\n".join(commands), text=True, check=True, env=environment)

    def close(self) -> None:
        os.close(self.descriptor)


class NetworkHost(NetworkNamespace):
    """A namespace whose processes communicate through one device."""

    def __init__(self, address: str, device: str) -> None:
        super().__init__()
        self.address = address
        self.device = device
        self.configure("ip", ["link set dev lo up"])

    def read_statistics(self, file: str) -> list[str]:
        with self.enter():
            return pathlib.Path("/proc/thread-self/net", file).read_text().splitlines()

    def count_bytes(self) -> tuple[int, int]:
        """Returns the bytes that the device has received and sent, with all headers."""
        line = next(line for line in self.read_statistics("dev") if line.strip().startswith(f"{self.device}:"))
        fields = line.partition(":")[2].split()
        return int(fields[0]), int(fields[8])

    def count_segments(self) -> int:
        """Returns the TCP segments sent, without pure acknowledgments and retransmissions."""
        names, values = (line.split() for line in self.read_statistics("netstat") if line.startswith("TcpExt:"))
        return int(values[names.index("TCPOrigDataSent")])


class VirtualHost(NetworkHost):
    """A namespace with one link, `eth0`, to a port of the bridge."""

    def __init__(self, switch: NetworkNamespace, number: int) -> None:
        super().__init__(f"{SUBNET}.{number}", "eth0")
        self.port = f"port{number}"
        peer = f"peer name eth0 netns /proc/{os.getpid()}/fd/{self.descriptor}"
        switch.configure(
            "ip", [f"link add name {self.port} type veth {peer}", f"link set dev {self.port} mtu {MTU} master lan up"]
        )
        self.configure(
            "ip",
            [
                # Without segmentation offload, the counters include the headers of every frame.
                f"link set dev eth0 mtu {MTU} gso_max_segs 1 up",
                f"address add {self.address}/24 dev eth0 noprefixroute",
                # A packet can wait in a slow link's queue for longer than the default retransmission timeout.
                f"route add {SUBNET}.0/24 dev eth0 rto_min 5s",
            ],
        )


class LoopbackNetwork:
    """One host for all processes. Nothing else uses its loopback device, so the counters have only their traffic."""

    def __init__(self, workers: int) -> None:
        self.coordinator = NetworkHost("127.0.0.1", "lo")
        self.workers = [self.coordinator] * workers
        self.hosts = [self.coordinator]

    def close(self) -> None:
        self.coordinator.close()


class VirtualNetwork:
    """One host for the coordinator or tracker and one for each worker. The bridge has a namespace of its own."""

    def __init__(self, workers: int) -> None:
        self.switch = NetworkNamespace()
        self.switch.configure("ip", ["link add name lan type bridge", "link set dev lan up"])
        self.hosts = [VirtualHost(self.switch, number) for number in range(1, workers + 2)]
        self.coordinator, *self.workers = self.hosts

    def shape(self, megabits: float) -> None:
        """Limits every link to this rate in each direction."""
        qdisc = f"root tbf rate {megabits}mbit burst {BURST_BYTES} limit {QUEUE_BYTES}"
        self.switch.configure("tc", [f"qdisc replace dev {host.port} {qdisc}" for host in self.hosts])
        for host in self.hosts:
            host.configure("tc", [f"qdisc replace dev eth0 {qdisc}"])

    def close(self) -> None:
        for namespace in [*self.hosts, self.switch]:
            namespace.close()
