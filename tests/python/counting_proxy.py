"""An HTTP proxy for an object store that counts requests, bytes and sequential rounds, and can delay each request.

The tests and `bench/suite` share it. It passes the `Host` header on unchanged, so signatures stay valid.
"""

import asyncio
import contextlib
import threading
import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Self
from urllib.parse import unquote, urlsplit

CHUNK_BYTES = 1 << 18


@dataclass
class ProxiedRequest:
    """One request. The bytes are those of the bodies, and `end` is infinite until the response has been passed on."""

    method: str
    target: str
    start: float
    end: float = float("inf")
    status: int = 0
    sent_bytes: int = 0
    received_bytes: int = 0


def count_rounds(requests: Iterable[ProxiedRequest]) -> int:
    """Returns the length of the longest chain of requests that do not overlap."""
    rounds = 0
    last_end = float("-inf")
    for request in sorted(requests, key=lambda request: request.end):
        if request.start >= last_end:
            rounds += 1
            last_end = request.end
    return rounds


def parse_head(head: bytes) -> tuple[list[str], dict[str, str]]:
    """Returns the words of the first line, and the headers in lower case."""
    first_line, *lines = head.decode("latin-1").strip().split("\r\n")
    return first_line.split(), dict(map(str.strip, line.lower().split(":", 1)) for line in lines)


async def copy_exactly(source: asyncio.StreamReader, sink: asyncio.StreamWriter, size: int) -> None:
    for offset in range(0, size, CHUNK_BYTES):
        await sink.drain()
        sink.write(await source.readexactly(min(CHUNK_BYTES, size - offset)))


async def copy_body(source: asyncio.StreamReader, sink: asyncio.StreamWriter, headers: dict[str, str]) -> int:
    """Copies a body, and returns its size."""
    if headers.get("transfer-encoding") != "chunked":
        size = int(headers.get("content-length", 0))
        await copy_exactly(source, sink, size)
        return size

    total = 0
    while True:
        line = await source.readline()
        sink.write(line)
        size = int(line, 16)
        await copy_exactly(source, sink, size + len("\r\n"))
        total += size
        if size == 0:
            return total


class CountingProxy:
    """A context manager that serves `url`, and forwards each request to `endpoint` after `delay` seconds.

    With `waits_for_silence`, the delay starts again whenever another request arrives. Requests that a client sends
    without waiting for each other then always overlap, so the rounds hardly depend on the speed of the machine.
    """

    def __init__(self, endpoint: str, delay: float = 0.0, *, waits_for_silence: bool = False) -> None:
        self.endpoint = urlsplit(endpoint)
        self.delay = delay
        self.waits_for_silence = waits_for_silence
        self.requests: list[ProxiedRequest] = []
        self.last_arrival = 0.0

    def __enter__(self) -> Self:
        listening = threading.Event()
        self.thread = threading.Thread(target=asyncio.run, args=(self.serve(listening),), daemon=True)
        self.thread.start()
        listening.wait()
        return self

    def __exit__(self, *_: object) -> None:
        self.loop.call_soon_threadsafe(self.stopped.set)
        self.thread.join()

    def take_requests(self) -> list[ProxiedRequest]:
        """Returns the requests that have arrived since the last call."""
        requests, self.requests = self.requests, []
        return requests

    async def serve(self, listening: threading.Event) -> None:
        self.loop = asyncio.get_running_loop()
        self.stopped = asyncio.Event()
        server = await asyncio.start_server(self.relay, "127.0.0.1", 0, backlog=1024)
        self.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        listening.set()
        await self.stopped.wait()
        server.close()

    async def relay(self, client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        """Forwards the requests of one connection, until either side closes it or the proxy stops."""
        with contextlib.closing(to_client), contextlib.suppress(EOFError, ConnectionError, asyncio.CancelledError):
            server, to_server = await asyncio.open_connection(self.endpoint.hostname, self.endpoint.port)
            with contextlib.closing(to_server):
                while True:
                    head = await client.readuntil(b"\r\n\r\n")
                    (method, target, _), headers = parse_head(head)
                    request = ProxiedRequest(method, unquote(target), time.monotonic())
                    self.requests.append(request)
                    await self.hold(request)

                    to_server.write(head)
                    if headers.get("expect") == "100-continue":
                        to_client.write(b"HTTP/1.1 100 Continue\r\n\r\n")
                    request.sent_bytes = await copy_body(client, to_server, headers)
                    await self.copy_response(request, server, to_client)

    async def hold(self, request: ProxiedRequest) -> None:
        self.last_arrival = request.start
        await asyncio.sleep(self.delay)
        while self.waits_for_silence and (remaining := self.last_arrival + self.delay - time.monotonic()) > 0:
            await asyncio.sleep(remaining)

    @staticmethod
    async def copy_response(request: ProxiedRequest, server: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        while request.status < 200:
            head = await server.readuntil(b"\r\n\r\n")
            words, headers = parse_head(head)
            request.status = int(words[1])
        sink.write(head)
        if request.method != "HEAD":
            request.received_bytes = await copy_body(server, sink, headers)
        request.end = time.monotonic()
