"""Pretrained models as whole folders of any size, and functions with their own device."""

import hashlib
import json
import os
import random
import re
import shutil
import signal
import time
from pathlib import Path

import pandas as pd
from mock_server import mock_server
from program import PROGRAM
from standing_cluster import FaultCase, StandingCluster, list_descendants

CODE = """\
import functools
import hashlib
import json
import os
from pathlib import Path


@functools.cache
def describe(folder):
    def digest(path):
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    return {str(path.relative_to(folder)): digest(path) for path in Path(folder).rglob("*") if path.is_file()}


def inspect(x: float, pretrained: str) -> str:
    return json.dumps({"folder": pretrained, "files": describe(pretrained)})


def scale(x: float, pretrained: str) -> float:
    return x * len(describe(pretrained))


def find_device(x: float) -> str:
    return f"<{os.environ.get('CUDA_VISIBLE_DEVICES', '')}>"


def add_device(batch: dict):
    return {"x": batch["x"], "decoded_on": [find_device(0.0)] * len(batch["x"])}
"""
MIB = 1 << 20


def describe_files(files):
    return {name: hashlib.sha256(content).hexdigest() for name, content in files.items()}


def read_peak_mib(process):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]) // 1024


class PretrainedCase(FaultCase):
    def setUp(self):
        super().setUp()
        self.write_files(self.directory, {"src/mine.py": CODE.encode()})
        pd.DataFrame({"x": [1.0, 2.0, 4.0], "y": [2.0, 4.0, 8.0]}).to_parquet(self.directory / "rows.parquet")
        self.cluster = self.enterContext(StandingCluster(self.directory))
        self.objects = self.cluster.root / "store/objects"

    def write_files(self, folder, files):
        for name, content in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_bytes(content)

    def write_job(self, **sections):
        job = {"version": 1, "name": "job", "python": {"code": "src"}, "tables": {"rows": "rows.parquet"}} | sections
        (self.directory / "job.yaml").write_text(json.dumps(job))

    def write_inspection(self, pretrained):
        functions = {"inspect": {"call": "mine:inspect", "returns": "utf8", "pretrained": str(pretrained)}}
        self.write_job(functions=functions, prepare="SELECT inspect(x) AS found FROM rows", write={"prepared": "out"})

    def submit(self, options=""):
        shutil.rmtree(self.directory / "out", ignore_errors=True)
        self.cluster.run(f"submit job.yaml --watch {options}")
        return pd.read_parquet(self.directory / "out")

    def inspect(self, options=""):
        return json.loads(self.submit(options).found[0])

    def list_large_parts(self):
        files = [path for path in self.objects.glob("*.json") if path.stat().st_size > MIB]
        return {path.name: path.stat().st_mtime_ns for path in files}


class Folders(PretrainedCase):
    def test_a_whole_folder_is_stored_and_fetched_once(self):
        worker = self.cluster.add_worker()
        files = {
            "a.yaml": b"a",
            "model.gguf": random.Random(1).randbytes(9 * MIB),
            "sub/modeling.py": b"",
            "README": b"r",
        }
        self.write_files(self.directory / "model", files | {".git/config": b"", "sub/.token": b""})
        self.write_inspection("model")
        first, parts = self.inspect(), self.list_large_parts()
        self.assertEqual(first["files"], describe_files(files))

        # The folder outlasts the subprocesses that have used it.
        subprocesses = list_descendants(worker.pid)
        for pid in subprocesses:
            os.kill(pid, signal.SIGKILL)
        self.cluster.wait_for_exit(subprocesses)
        self.assertEqual(self.inspect(), first)

        # A file before the weights grows, and the weights get another name.
        (self.directory / "model/model.gguf").unlink()
        files |= {"a.yaml": b"a" * 2000, "renamed.gguf": files.pop("model.gguf")}
        self.write_files(self.directory / "model", files)
        self.assertEqual(self.inspect()["files"], describe_files(files))
        self.assertEqual((len(parts), self.list_large_parts()), (1, parts))

    def test_garbage_collection_keeps_a_part_that_was_just_reused(self):
        self.write_files(self.directory, {"model.bin": bytes(9 * MIB)})
        self.write_inspection("model.bin")
        collect = f"store clean --store {self.objects.parent}"

        def age_files():
            for path in self.objects.iterdir():
                os.utime(path, (time.time() - 10**7,) * 2)

        self.cluster.run("plan job.yaml --remote")
        age_files()
        self.cluster.run("plan job.yaml --remote")
        self.cluster.run(collect)
        self.assertEqual(len(self.list_large_parts()), 1)
        age_files()
        for _ in range(2):
            self.cluster.run(collect)
        self.assertEqual(list(self.objects.iterdir()), [])

    def test_a_folder_without_weights_is_uploaded_only_from_an_allowed_directory(self):
        outside = self.cluster.root / "outside"
        self.write_files(outside, {"notes.txt": b"private", "old/model.bin": b""})
        self.write_inspection(outside)
        self.assertIn("--allow-root", self.cluster.run("plan job.yaml --remote", code=2).stderr)
        self.assertEqual(list(self.objects.glob("*")), [])
        self.cluster.run(f"plan job.yaml --remote --allow-root {outside}")
        self.write_inspection(outside / "old")
        self.cluster.run("plan job.yaml --remote")

    def test_a_hub_revision_has_its_weights_in_one_format(self):
        kept = {"model.safetensors": b"1", "modeling.py": b"2", "source.spm": b"3", "1_Pooling/config.json": b"4"}
        files = kept | dict.fromkeys([".gitattributes", "pytorch_model.bin", "onnx/model.onnx", "tf_model.h5"], b"5")
        commit = "a" * 40
        replies = {f"/acme/net/resolve/{commit}/{name}": content for name, content in files.items()}
        listing = {"sha": commit, "siblings": [{"rfilename": name} for name in files]}
        replies[f"/api/models/acme/net/revision/{commit}"] = json.dumps(listing).encode()
        self.cluster.add_worker()
        self.write_inspection(f"acme/net@{commit}")
        with mock_server(lambda request: (200, {}, replies[request.path])) as (url, received):
            settings = {"HF_ENDPOINT": url, "HF_TOKEN": "test", "HF_HUB_OFFLINE": "0", "NO_PROXY": "*"}
            self.cluster.environment |= settings | {"XDG_CACHE_HOME": str(self.cluster.root / "cache")}
            self.assertEqual(self.inspect()["files"], describe_files(kept))
            self.cluster.run("plan job.yaml --remote")
        self.assertEqual(len(received), 1 + len(kept))

    def test_a_model_above_two_gib_needs_little_memory_in_full_tier(self):
        def run_within(limit_mib, line):
            environment = self.cluster.environment
            _, status, usage = os.wait4(os.posix_spawn(PROGRAM, [PROGRAM, *line.split()], environment), 0)
            self.assertEqual(status, 0, line)
            self.assertLess(usage.ru_maxrss // 1024, limit_mib, line)

        # The first parts differ from each other, and exceed the limit of one upload. The others are equal.
        self.write_files(self.directory, {"model/config.json": b"{}"})
        with (self.directory / "model/model.safetensors").open("wb") as file:
            for index in range(10):
                file.seek(index * 32 * MIB)
                file.write(b"%d" % index)
            file.truncate(2100 * MIB)
        self.write_job(
            functions={"scale": {"call": "mine:scale", "returns": "float64", "pretrained": "model"}},
            prepare="SELECT scale(x) AS z, y FROM rows",
            columns={"target": "y"},
            train={"algorithm": "linear_regression", "l2": 0},
            publish={"alias": "production"},
        )
        worker, exported = self.cluster.add_worker(), self.directory / "job.sheaf"
        run_within(500, f"submit {self.directory}/job.yaml --watch --quiet")
        self.assertLess(read_peak_mib(worker), 500)
        self.cluster.kill(worker)
        for folder in [self.directory / "model", *self.cluster.root.glob("sheaf-user-code-*")]:
            shutil.rmtree(folder)

        run_within(500, f"models export job --remote --format sheaf --out {exported}")
        for name in self.list_large_parts():
            (self.objects / name).unlink()
        run_within(500, f"models import {exported} --remote --name copy")
        exported.unlink()
        self.assertLess(read_peak_mib(self.cluster.coordinators[1]), 500)
        self.cluster.add_worker()
        self.cluster.run("predict copy --remote --allow-python --table rows=rows.parquet --to scored")
        self.assertEqual(sorted(pd.read_parquet(self.directory / "scored").prediction.round(3)), [2, 4, 8])


class Devices(PretrainedCase):
    def test_only_the_functions_that_need_a_gpu_get_one(self):
        self.cluster.add_worker()
        for default, decoding, inference in [("cpu", {}, {"device": "cuda"}), ("cuda", {"device": "cpu"}, {})]:
            returns = {"x": "float64", "decoded_on": "utf8"}
            decoded = {"python": "mine:add_device", "from": "rows", "returns": returns} | decoding
            self.write_job(
                python={"code": "src", "device": default},
                tables={"rows": "rows.parquet", "decoded": decoded},
                functions={"infer": {"call": "mine:find_device", "returns": "utf8"} | inference},
                prepare="SELECT decoded_on, infer(x) AS inferred_on FROM decoded",
                write={"prepared": "out"},
            )
            if default == "cpu":
                self.assertIn(
                    "`--gpus`", self.cluster.run("sql 'SELECT infer(x) FROM rows' --job job.yaml", None).stderr
                )
                self.cluster.add_worker("--allow-python --gpus 5")
            self.assertEqual(self.submit().to_numpy().tolist(), [["<>", "<5>"]] * 3)
        self.write_job(python={"device": "gpu"}, write={"prepared": "out"})
        self.assertIn("write `cuda`", self.cluster.run("plan job.yaml", code=2).stderr)
