"""Compares the throughput of `embed_text` with that of a loop over onnxruntime, in texts per CPU second.

    python bench/python/embeddings.py --program target/optimized/sheaf [--model FOLDER]

Needs Linux, onnxruntime, tokenizers<1 and pyarrow, and huggingface_hub unless `--model` names a folder with
onnx/model.onnx and tokenizer.json. Both sides read and write Parquet, and their times include starting all processes.
"""

import argparse
import contextlib
import ctypes
import json
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import onnxruntime
import pyarrow as pa
import pyarrow.parquet as pq
from tokenizers import Tokenizer

MAX_TOKENS = 256
PR_SET_CHILD_SUBREAPER = 36


def run_peer(model, batch_size):
    tokenizer = Tokenizer.from_file(str(model / "tokenizer.json"))
    tokenizer.enable_padding()
    tokenizer.enable_truncation(MAX_TOKENS)
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    session = onnxruntime.InferenceSession(model / "onnx" / "model.onnx", options, ["CPUExecutionProvider"])
    texts, batches = pq.read_table("texts.parquet")["text"].to_pylist(), []
    for start in range(0, len(texts), batch_size):
        tokens = tokenizer.encode_batch(texts[start : start + batch_size])
        ids, mask = np.array([row.ids for row in tokens]), np.array([row.attention_mask for row in tokens])
        states = session.run(None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": ids * 0})[0]
        weights = mask[:, :, None].astype(np.float32)
        batches.append((states * weights).sum(axis=1) / weights.sum(axis=1))
    columns = {f"text_{index + 1}": column for index, column in enumerate(np.concatenate(batches).T)}
    pq.write_table(pa.table(columns), "peer.parquet")


def write_inputs(folder, model, rows):
    vocabulary = Tokenizer.from_file(str(model / "tokenizer.json")).get_vocab()
    words = np.array(sorted(word for word in vocabulary if word.isalpha() and word.isascii()))
    generator = np.random.default_rng(0)
    texts = [" ".join(generator.choice(words, length)) for length in generator.integers(10, 51, rows)]
    pq.write_table(pa.table({"id": range(rows), "text": texts}), folder / "texts.parquet")
    step = {"columns": "text", "model": str(model), "pooling": "mean", "normalize": False, "max_tokens": MAX_TOKENS}
    job = {
        "version": 1,
        "name": "embeddings",
        "tables": {"texts": "texts.parquet"},
        "columns": {"key": "id"},
        "features": [{"embed_text": step}],
        "write": {"features": "features/"},
    }
    (folder / "job.yaml").write_text(json.dumps(job))


def measure(command, folder):
    """Returns the CPU seconds of a command with all of its descendants, and its wall time."""
    variables = {"SHEAF_WORKER_PYTHON": sys.executable, "TOKENIZERS_PARALLELISM": "false", "OMP_NUM_THREADS": "1"}
    before, start = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
    subprocess.run(command, cwd=folder, env=os.environ | variables, check=True, stdout=subprocess.DEVNULL)
    wall = time.perf_counter() - start
    with contextlib.suppress(ChildProcessError):
        while True:
            os.wait()
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, wall


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", type=Path, default="target/optimized/sheaf")
    parser.add_argument("--model", type=Path)
    parser.add_argument("--rows", type=int, default=8192)
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--peer-batch", type=int, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.peer_batch:
        run_peer(args.model, args.peer_batch)
        return
    if args.model is None:
        from huggingface_hub import snapshot_download

        args.model = Path(snapshot_download("Xenova/all-MiniLM-L6-v2", allow_patterns=["*.json", "onnx/model.onnx"]))
    # Adopt descendants that outlive their parent, so that their CPU time is counted too.
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        sys.exit("cannot become a subreaper")
    peer = [sys.executable, Path(__file__).resolve(), "--model", args.model.resolve(), "--peer-batch"]
    commands = {
        "onnxruntime, one at a time": [*peer, "1"],
        "onnxruntime, batches of 32": [*peer, "32"],
        "sheaf": [args.program.resolve(), "run", "job.yaml", "--workers", "1"],
    }
    times = {name: [] for name in commands}
    for _ in range(args.repeats):
        with tempfile.TemporaryDirectory() as temporary:
            folder = Path(temporary)
            write_inputs(folder, args.model.resolve(), args.rows)
            for name, command in commands.items():
                times[name].append(measure(command, folder))
            expected, found = pq.read_table(folder / "peer.parquet"), pq.read_table(folder / "features").sort_by("id")
            for name in expected.column_names:
                np.testing.assert_allclose(found[name].to_numpy(), expected[name].to_numpy(), atol=1e-4)
    rates = {name: args.rows / statistics.median(cpu for cpu, _ in runs) for name, runs in times.items()}
    for name, runs in times.items():
        print(f"{name}: {rates[name]:.1f} texts per CPU second, {statistics.median(wall for _, wall in runs):.1f} s")
    print(f"sheaf / the faster peer: {rates.pop('sheaf') / max(rates.values()):.2f}")


if __name__ == "__main__":
    main()
