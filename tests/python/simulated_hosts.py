"""Machines in Linux namespaces, on a network that has no route to anything else.

A host's `systemctl` is the mock in `deploy/vm/test`, whose `poweroff` only creates a file.
"""

import contextlib
import ctypes
import os
import socket
import subprocess
import sys
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from managed_cluster import ROOT

HUB_ADDRESS = "172.31.0.1"
SCRIPTS = ROOT / "deploy/vm/test"
SEARCH_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
MARKER = "SHEAF_TEST_IS_ISOLATED"
PROBE = "nsenter --version; curl --aws-sigv4 probe --version; ip link add type veth"
REQUIREMENTS = (
    "this test needs util-linux, iproute2, curl and the right to make network namespaces: run it as root, or allow "
    "unprivileged user namespaces (sysctl kernel.apparmor_restrict_unprivileged_userns=0)"
)


def isolate_this_process(needs_real_root=False):
    """Restarts the test run in new namespaces, whose processes all end with it, or skips it if that fails."""
    if MARKER in os.environ:
        return
    setup = f"""mount -n -t tmpfs tmpfs /run; hostname localhost; ip link set lo up
        ip link add lan address 02:00:00:00:00:01 type bridge; ip addr add {HUB_ADDRESS}/16 dev lan; ip link set lan up
        "$@"; exit"""
    unshare = ["unshare", "--net", "--uts", "--pid", "--mount-proc", "--kill-child"]
    prefixes = ("SHEAF_", "PYTHON", "TEST_PROCESS_MARKER_")
    kept = [f"{name}={value}" for name, value in os.environ.items() if name.startswith(prefixes)]
    command = ["env", "-i"]
    if os.geteuid() and needs_real_root:
        command = ["sudo", "-n", *command, "PYTHONDONTWRITEBYTECODE=1"]
    elif os.geteuid():
        unshare.append("--map-root-user")
    command += [*kept, f"{MARKER}=1", f"PATH={SEARCH_PATH}", "HOME=/run", *unshare, "sh", "-ec", setup, "sh"]
    probe = subprocess.run([*command, "sh", "-ec", PROBE], capture_output=True, text=True)
    if probe.returncode:
        raise unittest.SkipTest(f"{REQUIREMENTS} [{probe.stderr.strip()}]")
    os.execvp(command[0], [*command, sys.executable, *sys.orig_argv[1:]])


def start_thread(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


@contextlib.contextmanager
def repeating(function):
    """Calls a function twice a second in a thread, and raises its exception at the end."""
    stopped = threading.Event()

    def loop():
        while not stopped.wait(0.5):
            function()

    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(loop)
        try:
            yield
        finally:
            stopped.set()
            future.result()


def relay(listener, target):
    """Forwards the connections of a listening socket until it is shut down."""

    def copy(source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def serve(client):
        with contextlib.suppress(OSError), client, socket.create_connection(target) as server:
            start_thread(copy, client, server)
            copy(server, client)

    with contextlib.suppress(OSError), listener:
        while True:
            start_thread(serve, listener.accept()[0])


class SimulatedHost:
    """A machine on whose loopback address `service_port` leads to the same port of the test."""

    def __init__(self, folder, address, service_port):
        assert MARKER in os.environ
        self.folder = folder
        self.environment = {"PATH": SEARCH_PATH, "HOST_FOLDER": str(folder), "TMPDIR": str(folder)}
        self.processes = []
        self.listeners = []
        boot = ["unshare", "--net", "--mount", "--uts", "--pid", "--fork", SCRIPTS / "boot.sh"]
        self.init = subprocess.Popen(boot, env=self.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.init.stdout.readline() == b"up\n"
        pid = self.init.pid
        # A replacement has the same MAC address, which its neighbors have cached.
        mac = f"02:00:{socket.inet_aton(address).hex(':')}"
        link = f"ip link add port{pid} type veth peer name eth0 address {mac} netns {pid}"
        subprocess.run(["sh", "-ec", f"{link}; ip link set port{pid} master lan up"], check=True)
        assert self.start("sh", "-ec", f"ip addr add {address}/16 dev eth0; ip link set eth0 up").wait() == 0
        with ThreadPoolExecutor(1) as thread:
            self.forward(thread.submit(self.listen_inside, service_port).result(), ("127.0.0.1", service_port))

    def listen_inside(self, port):
        """Moves the calling thread into the host's network, and returns a socket that listens there."""
        with open(f"/proc/{self.init.pid}/ns/net") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
        return socket.create_server(("127.0.0.1", port))

    def forward(self, listener, target):
        self.listeners.append(listener)
        start_thread(relay, listener, target)

    def start(self, *command):
        pid = self.init.pid
        enter = ["nsenter", f"--target={pid}", "--net", "--mount", "--uts", f"--pid=/proc/{pid}/ns/pid_for_children"]
        with (self.folder / "console.log").open("a") as log:
            self.processes.append(subprocess.Popen([*enter, *command], env=self.environment, stdout=log, stderr=log))
        return self.processes[-1]

    def destroy(self):
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
        subprocess.run(["ip", "link", "delete", f"port{self.init.pid}"], check=True)
        self.init.communicate()
        for process in self.processes:
            process.wait()
