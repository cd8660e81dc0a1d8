"""A real PostgreSQL server on loopback, which requires a password, and a relay to it."""

import contextlib
import os
import signal
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from urllib.parse import urlsplit

from standing_cluster import find_free_addresses, wait_for

PASSWORD = "dummy-swordfish"


@contextlib.contextmanager
def start_postgresql():
    """Yields the URI of a new database."""
    programs = Path(sys.executable).parent
    # The server does not run as root, and another user may be unable to read the environment.
    user = ["unshare", "--map-user=65534"] if os.geteuid() == 0 else []
    host, port = find_free_addresses(1)[0].split(":")
    with tempfile.TemporaryDirectory() as folder:
        options = {"cwd": folder, "stdout": subprocess.DEVNULL}
        Path(folder, "password").write_text(PASSWORD)
        arguments = "--no-sync --no-locale --encoding UTF8 --username ml --auth password --pwfile password data"
        subprocess.run([*user, programs / "initdb", *arguments.split()], check=True, **options)
        Path(folder, "data/pg_hba.conf").write_text("host all all 127.0.0.0/8 password\n")

        settings = ["--fsync=off", "--timezone=Asia/Tokyo", "--log_min_messages=panic", "--unix_socket_directories="]
        address = ["-h", host, "-p", port]
        with subprocess.Popen([*user, programs / "postgres", "-D", "data", *address, *settings], **options) as server:

            def is_ready():
                assert server.poll() is None, "PostgreSQL has exited"
                return subprocess.run([programs / "pg_isready", "--quiet", *address]).returncode == 0

            try:
                wait_for(is_ready, "PostgreSQL")
                yield f"postgresql://ml:{PASSWORD}@{host}:{port}/postgres"
            finally:
                server.send_signal(signal.SIGINT)


class Relay(socketserver.ThreadingTCPServer):
    """Counts the bytes from the server, and disconnects in place of the next `lost_commits` replies to a COMMIT."""

    daemon_threads = True

    def __init__(self, uri):
        super().__init__(("127.0.0.1", 0), None)
        self.target = urlsplit(uri)
        self.uri = uri.replace(f"{self.target.hostname}:{self.target.port}", f"127.0.0.1:{self.server_address[1]}")
        self.received_bytes = self.lost_commits = 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def finish_request(self, client, _):
        def send_requests():
            with contextlib.suppress(OSError):
                while data := client.recv(1 << 16):
                    server.sendall(data)
                server.shutdown(socket.SHUT_RDWR)

        with socket.create_connection((self.target.hostname, self.target.port)) as server, contextlib.suppress(OSError):
            threading.Thread(target=send_requests, daemon=True).start()
            while data := server.recv(1 << 16):
                self.received_bytes += len(data)
                if self.lost_commits and b"COMMIT\0" in data:
                    self.lost_commits -= 1
                    return
                client.sendall(data)
