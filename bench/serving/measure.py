"""`sheaf serve` beside MLflow's server, over the card-fraud trees.

    pip install mlflow onnx onnxruntime pandas pyarrow psutil
    python measure.py PROGRAM

MLflow serves the same trees as ONNX, with two workers, and gets finished features as JSON; Sheaf gets the rows
of the table. One row: 5,000 requests one after the other. Batches: 10,000 rows each from two connections.
The load runs on the same machine.
"""

import contextlib
import http.client
import io
import json
import os
import pathlib
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import mlflow.onnx
import numpy as np
import onnx
import psutil
import pyarrow as pa
import pyarrow.parquet as pq

MODEL = "card-fraud-trees"
JSON, ARROW = "application/json", "application/vnd.apache.arrow.stream"
ROWS, SINGLES, BATCHES = 10_000, 5_000, 30


class Server:
    def __init__(self, port: int, pid: int) -> None:
        self.port, self.processes = port, [psutil.Process(pid), *psutil.Process(pid).children(recursive=True)]

    def cpu(self) -> float:
        return float(sum(sum(process.cpu_times()[:2]) for process in self.processes))

    def ask(self, bodies: list[bytes], kind: str = JSON) -> tuple[list[float], bytes]:
        """Seconds of each request, and the last answer."""
        connection, seconds, said = http.client.HTTPConnection("127.0.0.1", self.port), [], b""
        for body in bodies:
            began = time.perf_counter()
            connection.request("POST", "/invocations", body, {"Content-Type": kind})
            answer = connection.getresponse()
            said = answer.read()
            seconds.append(time.perf_counter() - began)
            assert answer.status == 200, said
        return seconds, said

    def measure(self, name: str, singles: list[bytes], batches: dict[str, bytes]) -> None:
        self.ask(singles[:100])
        p50, p99 = np.quantile(self.ask(singles)[0], [0.5, 0.99]) * 1e3
        print(f"{name}: one row p50 {p50:.2f} ms, p99 {p99:.2f} ms")
        for kind, body in batches.items():
            cpu, began, rows = self.cpu(), time.perf_counter(), 2 * BATCHES * ROWS
            with ThreadPoolExecutor(2) as pool:
                list(pool.map(self.ask, [[body] * BATCHES] * 2, [kind] * 2))
            print(
                f"  {kind}: {rows / (time.perf_counter() - began):,.0f} rows/s, "
                f"{(self.cpu() - cpu) / rows * 1e6:.1f} CPU s a million"
            )
        print(f"  {sum(process.memory_info().rss for process in self.processes) / 2**20:.0f} MiB", flush=True)


@contextlib.contextmanager
def started(*command: str) -> Iterator[Server]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with subprocess.Popen([word.replace("PORT", str(port)) for word in command], stdout=subprocess.DEVNULL) as process:
        try:
            while not answers(port):
                assert process.poll() is None, command
                time.sleep(0.2)
            yield Server(port, process.pid)
        finally:
            for own in [*psutil.Process(process.pid).children(recursive=True), process]:
                own.terminate()


def answers(port: int) -> bool:
    with contextlib.suppress(OSError):
        connection = http.client.HTTPConnection("127.0.0.1", port)
        connection.request("GET", "/ping")
        return connection.getresponse().status == 200
    return False


def ours(program: str, table: pa.Table) -> list[float]:
    def split(rows: pa.Table) -> bytes:
        data = [list(row.values()) for row in rows.to_pylist()]
        return json.dumps({"dataframe_split": {"columns": rows.column_names, "data": data}}, default=str).encode()

    sink = io.BytesIO()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    singles = [split(table.slice(at, 1)) for at in range(SINGLES)]
    for watched in ("off", "on"):
        with started(program, "serve", MODEL, "--listen", "127.0.0.1:PORT", "--monitor", watched) as server:
            server.measure(f"Sheaf, --monitor {watched}", singles, {ARROW: sink.getvalue(), JSON: split(table)})
            answer = json.loads(server.ask([split(table)])[1])
    return [row["probability"] for row in answer["predictions"]]


def theirs(features: pa.Table) -> np.ndarray:
    model = onnx.load("model.onnx")
    described = json.loads(next(entry.value for entry in model.metadata_props if entry.key == "sheaf.features"))
    frame = features.select([column["name"] for column in described]).to_pandas()
    for column in (column for column in described if "values" in column):
        frame[column["name"]] = frame[column["name"]].map({value: code for code, value in enumerate(column["values"])})
    matrix = frame.to_numpy(dtype=float)
    given = model.graph.input[0]
    kind = onnx.helper.tensor_dtype_to_np_dtype(given.type.tensor_type.elem_type)
    # Numbers are rounded up to those of the model: docs/guides/onnx.md.
    near = matrix.astype(kind)
    matrix = np.where(near < matrix, np.nextafter(near, kind.type(np.inf)), near)
    signature = mlflow.models.infer_signature(matrix)
    mlflow.onnx.save_model(
        model,
        "flow",
        signature=signature,
        pip_requirements=[],
        onnx_execution_providers=["CPUExecutionProvider"],
        onnx_session_options={"intra_op_num_threads": 1},
    )
    bodies = [json.dumps({"inputs": rows.tolist()}).encode() for rows in [matrix, *matrix[:SINGLES, None]]]
    with started(
        "mlflow", "models", "serve", "-m", "flow", "-p", "PORT", "-w", "2", "--env-manager", "local"
    ) as server:
        server.measure(f"MLflow {mlflow.__version__}", bodies[1:], {JSON: bodies[0]})
        return np.array(json.loads(server.ask(bodies[:1])[1])["predictions"]["probabilities"])[:, 1]


def main() -> None:
    program, job = (
        os.path.abspath(sys.argv[1]),
        pathlib.Path(__file__).resolve().parents[2] / "examples/card-fraud/trees.yaml",
    )
    os.environ.update(PATH=f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}", MLFLOW_DISABLE_TELEMETRY="true")
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        shutil.copy(job, ".")
        for line in [
            "data generate card-fraud --rows 1000000 --out data/transactions --quiet",
            "run trees.yaml --set write.features=features --set monitor.min_rows=100 --quiet",
            f"models export {MODEL} --out model.onnx",
        ]:
            subprocess.run([program, *line.split()], check=True, stdout=subprocess.DEVNULL)
        table, features = (
            pq.read_table(name).sort_by("transaction_id").take(np.arange(ROWS) * 100)
            for name in ("data/transactions", "features")
        )
        apart = np.abs(np.array(ours(program, table.drop_columns("is_fraud"))) - theirs(features)).max()
        print(f"their probabilities differ by {apart:.1e} at most")


if __name__ == "__main__":
    main()
