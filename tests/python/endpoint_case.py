"""A mock of a paid model endpoint on loopback, and jobs whose functions call it."""

import collections
import http.server
import json
import threading
import time

import pandas as pd
from standing_cluster import FaultCase, StandingCluster

CODE = """
import asyncio
import os
import random
import socket


def encode(prompt):
    return f"GET /{os.getppid()}/{prompt} HTTP/1.0\\r\\n\\r\\n".encode()


def decode(response):
    head, _, body = response.decode().partition("\\r\\n\\r\\n")
    if head.split()[1] != "200":
        raise OSError(f"status {head.split()[1]}")
    return body


async def ask(prompt: str, *, port, model=None):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(encode(prompt))
    response = await reader.read()
    writer.close()
    return decode(response)


def ask_blocking(prompt: str, *, port):
    with socket.create_connection(("127.0.0.1", port)) as connection, connection.makefile("rb") as reader:
        connection.sendall(encode(prompt))
        return decode(reader.read())


def ask_batch(batch: dict, *, port):
    return {"prompt": batch["prompt"], "answer": [ask_blocking(prompt, port=port) for prompt in batch["prompt"]]}


def ask_reversed(batch: dict, *, port):
    return ask_batch({"prompt": batch["prompt"][::-1]}, port=port)


def sort_by_length(batch: dict, *, port):
    order = sorted(range(len(batch["prompt"])), key=lambda row: -len(batch["prompt"][row]))
    return {"number": batch["id"][order], "answer": batch["prompt"][order] + "!"}


def mirror(batch: dict, *, port):
    return {"number": batch["id"], "answer": [str(number) for number in batch["id"][::-1]]}


class Client:
    def __init__(self, port):
        self.port, self.loop = port, asyncio.get_running_loop()

    async def __call__(self, prompt: str, unused: int = 0, *, language: str | None = None):
        assert self.loop is asyncio.get_running_loop() and (unused, language) == (0, "de")
        return await ask(prompt, port=self.port)


async def ask_in_parts(batch: dict, *, port):
    for prompt in batch["prompt"]:
        yield {"prompt": [prompt], "answer": [await ask(prompt, port=port)]}


class Sample:
    def __init__(self, port):
        asyncio.run(asyncio.sleep(0))

    async def __call__(self, prompt: str):
        return str(random.getrandbits(60))
"""

Call = collections.namedtuple("Call", "time worker prompt")


class Endpoint(http.server.ThreadingHTTPServer):
    """Answers `PROMPT:N` to its Nth request, so that no two answers are equal."""

    request_queue_size = 1024

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.lock, self.calls, self.in_flight, self.most_in_flight = threading.Lock(), [], 0, 0
        self.accepts = lambda prompt, number: True
        """Decides between an answer and the status 429. It may block."""

    def handle_error(self, *_):
        """A killed worker does not read its answer."""

    def take_prompts(self):
        with self.lock:
            calls, self.calls = self.calls, []
        return [call.prompt for call in calls]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        _, worker, prompt = self.path.split("/")
        server = self.server
        with server.lock:
            server.calls.append(Call(time.monotonic(), worker, prompt))
            number = len(server.calls)
            server.in_flight += 1
            server.most_in_flight = max(server.most_in_flight, server.in_flight)
        status = 200 if server.accepts(prompt, number) else 429
        with server.lock:
            server.in_flight -= 1
        self.wfile.write(f"HTTP/1.0 {status} Mock\r\n\r\n{prompt}:{number}".encode())


class EndpointCase(FaultCase):
    def setUp(self):
        super().setUp()
        self.endpoint = self.enterContext(Endpoint())
        threading.Thread(target=self.endpoint.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        self.addCleanup(self.endpoint.shutdown)
        (self.directory / "src").mkdir()
        (self.directory / "src/llm.py").write_text(CODE)

    def start_cluster(self, workers):
        self.cluster = self.enterContext(StandingCluster(self.directory))
        for _ in range(workers):
            self.cluster.add_worker()
        return self.cluster

    def write_prompts(self, numbers):
        self.prompts = [f"p{number}" for number in numbers]
        pd.DataFrame({"prompt": self.prompts}).to_parquet(self.directory / "prompts.parquet")

    def write_job(self, kind, call="ask", prepare=None, arguments=(), **settings):
        """Writes a job that asks through a "function" or a "table", and writes the columns `prompt` and `answer`."""
        settings = {"arguments": {"port": self.endpoint.server_port, **dict(arguments)}, **settings}
        job = {"version": 1, "name": "ask", "python": {"code": "src"}, "tables": {"prompts": "prompts.parquet"}}
        if kind == "function":
            job["functions"] = {"ask": {"call": f"llm:{call}", "returns": "utf8", "deterministic": False} | settings}
            job["tables"]["answers"] = {"sql": "SELECT prompt, ask(prompt) AS answer FROM prompts"}
        else:
            returns = {"prompt": "utf8", "answer": "utf8"}
            job["tables"]["answers"] = {"python": f"llm:{call}", "from": "prompts", "returns": returns} | settings
        job |= {"prepare": prepare or "SELECT * FROM answers", "write": {"prepared": "out"}}
        (self.directory / "ask.yaml").write_text(json.dumps(job))
        return "ask.yaml"

    def run_job(self, job_file, options="", code=0):
        return self.cluster.run(f"submit {job_file} --wait {options}", code)

    def read_answers(self):
        """Checks that each prompt has an answer of its own, and returns them by prompt."""
        rows = pd.read_parquet(self.directory / "out")
        self.assertCountEqual(rows.prompt, self.prompts)
        self.assertEqual([answer.split(":")[0] for answer in rows.answer], list(rows.prompt))
        return dict(zip(rows.prompt, rows.answer, strict=True))
