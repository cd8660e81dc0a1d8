"""The runner package as a subprocess: its protocol, its supervision, and the conversions of functions."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import textwrap
import unittest
import uuid
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa

RUNNER = Path(__file__).resolve().parents[2] / "crates/python-host/runner"
sys.path.insert(0, str(RUNNER))
# Cargo watches the runner's directory, and would build the program again if it gained a `__pycache__`.
sys.dont_write_bytecode = True

from sheaf_runner.arrow_io import read_table, write_table  # noqa: E402
from sheaf_runner.frames import read_frame, write_frame  # noqa: E402

IMPORTS = "import os, random, re, subprocess, sys, numpy as np, pandas as pd, pyarrow as pa\n"


class RunnerError(Exception):
    pass


class Runner(contextlib.ExitStack):
    """The host's side of the protocol."""

    def __init__(self, flags=(), **variables):
        super().__init__()
        self.code = Path(self.enter_context(tempfile.TemporaryDirectory()))
        (requests, their_requests), (self.control, their_control) = socket.socketpair(), socket.socketpair()
        command = [sys.executable, *flags, "-uBc", "from sheaf_runner.server import main; main()"]
        with their_requests, their_control:
            streams = {"stdin": their_requests, "stdout": their_control, "stderr": subprocess.PIPE}
            self.process = subprocess.Popen(command, cwd=RUNNER, env=os.environ | variables, text=True, **streams)
        requests.settimeout(300)
        self.stream = requests.makefile("rwb")
        for resource in (self.process, requests, self.stream, self.control):
            self.enter_context(resource)
        self.send("system.start", "system.describe").receive()

    def send(self, handler, arguments, payloads=(), bundles=()):
        header = {"handler": handler, "arguments": arguments, "code": str(self.code), "bundles": bundles}
        header |= {"device": "cpu"}
        write_frame(self.stream, [json.dumps(header).encode(), *payloads])
        return self

    def receive(self):
        header, *payloads = read_frame(self.stream)
        header = json.loads(bytes(header))
        if header["error"] is not None:
            raise RunnerError(header["error"])
        return read_table(payloads[0]) if payloads else header["result"]

    def submit(self, source, rows, returns, **arguments):
        """Starts a call of the function `f` of `source`."""
        module = f"user_{uuid.uuid4().hex}"
        (self.code / f"{module}.py").write_text(IMPORTS + textwrap.dedent(source))
        # Python lists a directory again only if its time has changed.
        os.utime(self.code, (0, len(os.listdir(self.code))))
        handler = "functions.map_groups" if "by" in arguments else "functions.map_rows"
        payloads = [write_table(pa.table(rows)), write_table(pa.schema(returns).empty_table())]
        return self.send(handler, {"call": f"{module}:f", **arguments}, payloads)


class Functions(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.runner = cls.enterClassContext(Runner())

    def apply(self, source, values=(1, 2, 3, 4), returns="int64", **arguments):
        return self.runner.submit(source, {"x": values}, {"y": returns}, **arguments).receive()["y"].to_pylist()

    def test_every_annotation_preserves_values_and_nulls(self):
        columns = [pa.array([value, None, None, None]) for value in (2**62 + 1, 0.1, "é", b"\0", True)]
        columns += [pa.array([1, None], kind) for kind in (pa.date32(), pa.timestamp("us", "UTC"), pa.int32())]
        columns += [pa.array([2**64 - 1, None], pa.uint64()), pa.array([[0.5, 1.0], None]), pa.array([], pa.int64())]
        for annotation in ("pa.Array", "pa.ChunkedArray", "pd.Series", "'pd.Series'", "list[int]", "int | None"):
            for column in columns:
                with self.subTest(annotation=annotation, type=column.type):
                    result = self.apply(f"def f(x: {annotation}): return x", column, column.type)
                    self.assertEqual(result, column.to_pylist())

    def test_numpy_arrays_are_copies_and_never_round_integers(self):
        self.assertEqual(self.apply("def f(x: np.ndarray): x += 1; return x"), [2, 3, 4, 5])
        self.assertEqual(self.apply("def f(x: np.ndarray): return x", [1, None]), [1, None])
        with self.assertRaisesRegex(RunnerError, "both nulls and integers"):
            self.apply("def f(x: np.ndarray): return x", [2**62 + 1, None])

    def test_pandas_results_are_aligned_by_their_index(self):
        source = "def f(x: pd.Series): return pd.concat([x[x % 2 == 0] * 10, x[x % 2 == 1]])"
        self.assertEqual(self.apply(source), [1, 20, 3, 40])
        source = "def f(rows: pd.DataFrame): return {'x': rows['x'], 'y': rows['x'].sort_values().cumsum()}"
        group = {"rows": {"x": [5, 1, 3]}, "returns": {"x": "int64", "y": "int64"}, "by": [], "offsets": [0, 3]}
        self.assertEqual(self.runner.submit(source, **group).receive().to_pydict(), {"x": [5, 1, 3], "y": [9, 1, 4]})
        with self.assertRaisesRegex(RunnerError, "different indexes"):
            source = "def f(rows: pd.DataFrame): return {'x': rows['x'][:2], 'y': rows['x'][1:]}"
            self.runner.submit(source, **group).receive()

    def test_a_null_must_not_change_the_results_of_other_rows(self):
        with self.assertRaisesRegex(RunnerError, "a null changes the dtype"):
            self.apply("def f(x: np.ndarray): return x.astype(str)", [None, 1, 2, None], "string")

    def test_a_group_function_must_not_use_an_unseeded_generator(self):
        with self.assertRaisesRegex(RunnerError, "not deterministic"):
            self.apply("def f(rows): return {'y': random.Random().getrandbits(60)}", by=[], offsets=[0, 4])

    def test_a_stored_batch_is_computed_once(self):
        source = "import itertools\ncalls = itertools.count()\ndef f(rows): return {'y': next(calls)}"
        result = self.runner.submit(source, {"x": [1, 2]}, {"y": "int64"}, by=[], offsets=[0, 1, 2], is_stored=True)
        self.assertEqual(result.receive()["y"].to_pylist(), [0, 1])

    def test_an_asynchronous_function_awaits_sixteen_rows_at_a_time(self):
        source = """
            import asyncio
            waiting = set()
            async def f(x: int):
                waiting.add(x)
                await asyncio.sleep(0.001 * (x % 3))
                assert len(waiting) <= 16 and x != 77, "refused"
                assert x != 0 or 15 in waiting
                waiting.remove(x)
                return 2 * x
        """
        result = self.runner.submit(source, {"x": range(50)}, {"y": "int64"}).receive()
        self.assertEqual(result["y"].to_pylist(), list(range(0, 100, 2)))
        with self.assertRaisesRegex(RunnerError, "refused\nfor the input 77"):
            self.runner.submit(source, {"x": range(100)}, {"y": "int64"}).receive()
        table = self.runner.submit("async def f(rows): return rows", {"y": [3]}, {"y": "int64"}, by=[], offsets=[0, 1])
        self.assertEqual(table.receive()["y"].to_pylist(), [3])

    def test_an_array_of_images_fills_a_nested_list(self):
        source = "def f(x: np.ndarray): return x[:, None, None] + np.arange(6).reshape(2, 3)"
        result = self.runner.submit(source, {"x": [0, 10]}, {"y": pa.list_(pa.list_(pa.int64()))}).receive()
        self.assertEqual(result["y"].to_pylist(), [[[0, 1, 2], [3, 4, 5]], [[10, 11, 12], [13, 14, 15]]])

    def test_several_outputs_and_vectors(self):
        for source in (
            "def f(a: int, b: int): return b, a",
            "def f(a: int, b: int): return {'q': a, 'p': b}",
            "def f(*columns: np.ndarray): return np.column_stack(columns[::-1])",
            "def f(rows: pd.DataFrame): return rows.rename(columns={'a': 'q', 'b': 'p'})",
        ):
            result = self.runner.submit(source, {"a": [1, 2], "b": [3, 4]}, {"p": "int64", "q": "float64"}).receive()
            self.assertEqual(result.to_pydict(), {"p": [3, 4], "q": [1, 2]})
        for kind in (pa.list_(pa.float64()), pa.list_(pa.float32(), 2)):
            self.assertEqual(self.apply("def f(x): return np.outer(x, [1, 2])", [1, 2], kind), [[1, 2], [2, 4]])

    def test_the_signatures_of_spark_and_ray(self):
        for source, keys in (
            ("def f(batches: 'Iterator[pd.Series]'): yield from (x * 2 for x in batches)", {}),
            ("def f(batch: dict[str, np.ndarray]): return {'y': batch['x'] * 2}", {}),
            ("def f(batch: dict): yield from ({'y': x * 2} for x in np.split(batch['x'], 2))", {"by": []}),
            ("def f(batches: 'Iterator[pd.DataFrame]'): return ({'y': rows.x * 2} for rows in batches)", {"by": []}),
        ):
            self.assertEqual(self.apply(source, offsets=[0, 4], **keys), [2, 4, 6, 8], source)
        source = "def f(pairs: 'Iterator[Tuple[pd.Series, pd.Series]]'): yield from (a - b for a, b in pairs)"
        result = self.runner.submit(source, {"a": [5, 7], "b": [1, 2]}, {"y": "int64"}).receive()
        self.assertEqual(result["y"].to_pylist(), [4, 5])

    def test_an_iterator_function_loads_its_model_once(self):
        source = """
            loads = []
            def f(batches: 'Iterator[pd.DataFrame]', factor=10):
                loads.append(factor)
                for rows in batches:
                    yield {'y': rows.x * sum(loads)}
        """
        self.assertEqual(self.apply(source), [10, 20, 30, 40])
        self.assertEqual(self.apply(source, by=[], offsets=[0, 1, 3, 4]), [10, 20, 30, 40])

    def test_an_iterator_function_neither_loses_rows_nor_mixes_batches(self):
        loop = "def f(batches: 'Iterator[dict]'):\n total = 0\n for rows in batches:\n  total += rows['x'].sum()\n"
        self.assertEqual(self.apply(loop + " yield {'y': total}", by=[], offsets=[0, 2, 4]), [3, 7])
        self.assertEqual(self.apply(loop + "  yield {'y': total}", by=["x"], offsets=[0, 1, 2]), [1, 2])
        with self.assertRaisesRegex(RunnerError, "keep no state"):
            self.apply(loop + "  yield {'y': total}", by=[], offsets=[0, 2, 4])

    def test_an_iterator_function_starts_again_after_a_failed_row(self):
        source = """
            def f(batches: 'Iterator[dict]', weights):
                weight = int(weights)
                for rows in batches:
                    for x in rows['x'].tolist():
                        yield {'y': weight // x}
        """
        call = (source, {"x": [1, 0, 3]}, {"y": "int64", "error": "string"})
        options = {"by": [], "offsets": [0, 3], "keeps_errors": True}
        result = self.runner.submit(*call, arguments={"weights": "6"}, **options).receive()
        self.assertEqual(result["y"].to_pylist(), [6, None, 2])
        with self.assertRaisesRegex(RunnerError, "invalid literal"):
            self.runner.submit(*call, arguments={"weights": "corrupt"}, **options).receive()

    def test_failed_rows_keep_their_inputs_and_errors(self):
        source = """
            def f(rows: pd.DataFrame):
                assert rows.x.all(), object()
                return rows.assign(y=6 // rows.x)
        """
        returns = {"x": "int64", "y": "int64", "error": "string"}
        call = self.runner.submit(source, {"x": [1, 0, 3]}, returns, by=[], offsets=[0, 3], keeps_errors=True)
        expected = {"x": [1, 0, 3], "y": [6, None, 2], "error": [None, "AssertionError: <object object>", None]}
        self.assertEqual(call.receive().to_pydict(), expected)

    def test_nested_results(self):
        pair = pa.struct({"a": pa.int32(), "b": pa.string()})
        counts = pa.map_(pa.string(), pa.int8())
        for value, kind, expected in (
            ("{'b': 'é', 'a': x}", pair, {"a": 2, "b": "é"}),
            ("(x, None)", pair, {"a": 2, "b": None}),
            ("[None, (x, '')]", pa.list_(pair), [None, {"a": 2, "b": ""}]),
            ("{'k': x, 'l': None}", counts, [("k", 2), ("l", None)]),
            ("{'y': {}}", pa.struct({"y": counts}), {"y": []}),
            ("[['a'], []]", pa.list_(pa.list_(pa.string())), [["a"], []]),
        ):
            with self.subTest(value):
                result = self.apply(f"def f(x: int): return {value} if x else None", [0, 2, 0, 2], kind)
                self.assertEqual(result, [None, expected] * 2)
        for source in (
            "def f(x: pd.Series): return pd.DataFrame({'b': x.astype(str), 'a': x}).iloc[::-1]",
            "def f(x): return pa.StructArray.from_arrays([x.cast('string'), x], ['b', 'a'])",
        ):
            self.assertEqual(self.apply(source, [1, 2], pair), [{"a": 1, "b": "1"}, {"a": 2, "b": "2"}])
        result = self.apply("def f(x: int): return {'a': float('nan')}", returns=pa.struct({"a": pa.float64()}))
        self.assertEqual(repr(result[0]), "{'a': nan}")
        for value, kind in (
            ("(1.5, 'b')", pair),
            ("{'a': 1, 'c': 'b'}", pair),
            ("'ab'", pair),
            ("{'k': 300}", counts),
            ("{None: 1}", counts),
            ("[('k', 1), ('k', 2)]", counts),
        ):
            with self.subTest(value), self.assertRaisesRegex(RunnerError, "does not have the declared type"):
                self.apply(f"def f(x: int): return {value}", returns=kind)

    def test_a_class_is_constructed_with_its_arguments(self):
        source = """
            class f:
                def __init__(self, files, step): self.step = step + files.is_dir()
                def __call__(self, x: int): return x + self.step
        """
        self.assertEqual(self.apply(source, arguments={"step": 9}), [11, 12, 13, 14])

    def test_invalid_functions_and_results_are_errors(self):
        for source, message in {
            "def f(x): return x[1:]": "3 values for 4 rows",
            "def f(x: int): return 1.5": "declared type int64",
            "def f(x: int): return '1'": "it is utf8",
            "def f(x: int): return float(2**53 + 1)": "rounded integers",
            "def f(x): pass": "NoneType",
            "def f(x): return {'z': x}": "`returns` declares",
            "def f(x, z): pass": "missing a required argument",
            "def f(x: set): pass": "unsupported annotation",
            "def g(x): pass": "does not define `f`",
            "def f(x) pass": "SyntaxError",
            "import absent": "`absent` is not installed",
            "def f(x): sys.exit(3)": "SystemExit: 3",
            "def f(x): input()": "EOFError",
            "def f(x: pd.Series): return x - x.min()": "depends on the other rows",
            "def f(x: int): return random.getrandbits(60)": "not deterministic",
            "def f(x: int): return 1 // (x - 3)": r'(?s)last\):\n  File "user_\w+.py", line 2.*for the input 3',
        }.items():
            with self.subTest(source), self.assertRaisesRegex(RunnerError, message):
                self.apply(source)

    def test_only_an_exact_probe_rejects_rounding(self):
        source = "def f(x: np.ndarray): return x + 1e-12 * len(x)"
        self.apply(source, returns="float64")
        with self.assertRaisesRegex(RunnerError, "rounding"):
            self.apply(source, returns="float64", exact=True)

    def test_groups_equal_pandas(self):
        rows = pd.DataFrame({"k": np.repeat(["a", "b", "c"], [1, 4, 2]), "x": np.arange(7.0) ** 2})
        for body in ("pd.Series({'y': rows.x.std()})", "pd.DataFrame({'y': rows.x.cumsum()[rows.x > 1]})"):
            expected = rows.groupby("k").apply(eval(f"lambda rows: {body}")).reset_index()[["k", "y"]]
            source, returns = f"def f(key, rows: pd.DataFrame): return {body}", {"k": "utf8", "y": "float64"}
            result = self.runner.submit(source, rows, returns, by=["k"], offsets=[0, 1, 5, 7]).receive()
            pd.testing.assert_frame_equal(result.to_pandas(), expected)

    def test_a_group_does_not_depend_on_its_neighbors(self):
        source = "def f(rows: pd.DataFrame): return {'y': f'{rows.x.dtype} {rows.index} {np.random.rand()}'}"
        alone = self.apply(source, [5], "utf8", by=["x"], offsets=[0, 1])
        for neighbor in (None, 1):
            self.assertEqual(self.apply(source, [neighbor, 5], "utf8", by=["x"], offsets=[0, 1, 2])[1:], alone)

    def test_an_error_names_its_group(self):
        with self.assertRaisesRegex(RunnerError, "(?s)ZeroDivisionError.*in the group x=0"):
            self.apply("def f(key, rows): return {'y': 1 // key[0]}", [1, 0], by=["x"], offsets=[0, 1, 2])

    def test_package_versions_are_described(self):
        self.assertEqual(self.runner.send("system.describe", None).receive()["packages"]["pyarrow"], pa.__version__)


class Supervision(unittest.TestCase):
    """The output ends only when every process has ended, so reading all of it shows that none is left."""

    def start_hanging_call(self):
        runner = self.enterContext(Runner())
        source = "def f(x): subprocess.Popen(['sleep', '300']); print('started'); sum(range(10**11))"
        runner.submit(source, {"x": [1]}, {"y": "int64"})
        self.assertEqual(runner.process.stderr.readline(), "started\n")
        return runner

    def test_closing_the_control_socket_ends_code_that_holds_the_gil(self):
        runner = self.start_hanging_call()
        runner.control.close()
        self.assertEqual(runner.process.communicate(timeout=30)[1], "")

    def test_a_timeout_prints_the_stack(self):
        runner = self.start_hanging_call()
        runner.control.send(b"?")
        self.assertIn("line 2 in f", runner.process.communicate(timeout=30)[1])

    def test_a_crash_prints_the_stack_and_the_signal(self):
        runner = self.enterContext(Runner())
        self.assertRaises(EOFError, runner.submit("def f(x): os.abort()", {"x": [1]}, {"y": "int64"}).receive)
        self.assertRegex(runner.process.communicate(timeout=30)[1], "(?s)line 2 in f.*killed by SIGABRT")

    def test_missing_pyarrow_is_explained(self):
        with Runner(["-S"]) as runner, self.assertRaisesRegex(RunnerError, "`pyarrow` is not installed"):
            runner.send("system.start", "functions.map_rows").receive()
