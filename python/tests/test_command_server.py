"""The command server that scores for the package. A new `sheaf` process gives the expected results and errors."""

from __future__ import annotations

import contextlib
import io
import multiprocessing
import os
import pickle
import shutil
import signal
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import pyarrow as pa
from order_data import orders, returns
from package_case import Case, is_running, until

import sheaf
from sheaf import _frames, _program, _subprocess
from sheaf._model import EmbeddedModel

ROWS = orders().head(20)


def in_new_processes():
    return mock.patch.object(_program, "run_in_server", _subprocess.run_in_new_process)


def count_launches():
    return mock.patch.object(subprocess, "Popen", wraps=subprocess.Popen)


def last_server() -> subprocess.Popen:
    return _subprocess._idle_servers[-1].popen


def observe(action) -> tuple:
    """Returns the result or the error of an action, and what it prints."""
    with contextlib.redirect_stderr(io.StringIO()) as printed:
        try:
            return action(), printed.getvalue()
        except sheaf.SheafError as error:
            return type(error), str(error), printed.getvalue()


def predict_in_child(model: sheaf.Model) -> tuple[pd.DataFrame, int]:
    return model.predict(ROWS), last_server().pid


class Scoring(Case):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.model = returns(orders()).run(quiet=True).model
        with in_new_processes():
            cls.expected = cls.model.predict(ROWS)

    def check(self, model: sheaf.Model | None = None) -> None:
        pd.testing.assert_frame_equal((model or self.model).predict(ROWS), self.expected, check_exact=True)

    def test_one_process_gives_the_results_and_errors_of_new_ones(self) -> None:
        table = pa.Table.from_pandas(ROWS, preserve_index=False)
        prepared = table.append_column("log_amount", table["amount"])
        actions = [
            lambda: self.model.predict(table),
            lambda: self.model.predict(table.select(table.column_names[::-1])),
            lambda: self.model.predict(table, explain=2),
            lambda: self.model.predict(table, keep=["country"]),
            lambda: self.model.predict(table, explain=0),
            lambda: self.model.predict(table.drop_columns("items")),
            lambda: self.model.scores(prepared),
            lambda: self.model.scores(prepared, margins=True),
            lambda: self.model.scores(prepared.slice(0, 0)),
            lambda: sheaf.model("absent@1"),
        ]
        with in_new_processes():
            expected = [observe(action) for action in actions]
        self.check()
        with count_launches() as launches:
            self.assertEqual([observe(action) for action in actions for _ in range(2)][1::2], expected)
        self.assertEqual(launches.call_count, 0)

    def test_streams_that_exceed_the_pipes(self) -> None:
        row = pa.table({"log_amount": [1.5], "items": [2], "country": ["DE"]})
        rows = pa.concat_tables([row.take(np.zeros(10_000, int))] * 4)
        self.assertEqual(self.model.scores(rows), self.model.scores(row).take(np.zeros(40_000, int)))
        with self.assertRaisesRegex(sheaf.SheafError, "items"):
            self.model.scores(rows.drop_columns("items"))
        self.check()

    def test_the_current_time_is_not_cached(self) -> None:
        job = sheaf.Job(
            tables={"t": orders()},
            prepare="SELECT items, returned, now() AS scored_at FROM t",
            columns={"target": "returned", "ignore": ["scored_at"]},
            train={"algorithm": "logistic_regression"},
        )
        model = job.run(quiet=True).model
        for _ in range(2):
            start = time.time_ns()
            self.assertGreaterEqual(model.predict(ROWS, keep=["scored_at"])["scored_at"].iloc[0].value, start)

    def test_a_moved_alias_and_a_changed_file_are_noticed(self) -> None:
        self.model.promote("live")
        live = sheaf.model("returns@live")
        self.check(live)
        other = returns(orders()).run({"train.l2": 5}, quiet=True).model.promote("live")
        self.assertFalse(live.predict(ROWS).equals(self.expected))
        self.assertEqual(live.record, other.record)
        artifact = Path(other.store, "objects", f"{other.record['artifact']}.json")
        artifact.write_bytes(artifact.read_bytes() + b" ")
        with self.assertRaisesRegex(sheaf.SheafError, "is corrupt"):
            live.predict(ROWS)

    def test_threads_forks_and_pickles(self) -> None:
        self.check(pickle.loads(pickle.dumps(EmbeddedModel(self.model._exported()))))
        with ThreadPoolExecutor(3) as threads:
            results = list(threads.map(lambda row: self.model.predict(ROWS.iloc[[row]]), range(len(ROWS))))
        pd.testing.assert_series_equal(pd.concat(results)["probability"], self.expected["probability"])
        servers = [server.popen.pid for server in _subprocess._idle_servers]
        with multiprocessing.get_context("fork").Pool(1) as pool:
            result, child_server = pool.apply(predict_in_child, [self.model])
        pd.testing.assert_frame_equal(result, self.expected)
        self.assertNotIn(child_server, servers)
        until(lambda: not is_running(child_server), "the server to end with the child that started it")
        self.check()
        self.assertEqual(last_server().pid, servers[-1])

    def test_a_server_that_is_killed_between_calls_is_replaced(self) -> None:
        self.check()
        server = last_server()
        server.kill()
        # The package may not see the exit before it sends the next command.
        with mock.patch.object(server, "poll", return_value=None):
            self.check()
        self.check()
        self.assertNotEqual(last_server().pid, server.pid)

    def test_a_signal_in_the_middle_of_a_call(self) -> None:
        # A shell starts its background jobs with SIGINT ignored.
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        row = pa.table({"log_amount": [1.5], "items": [2], "country": ["DE"]})
        pieces = list(_frames.stream(row.take(np.zeros(50_000, int)))())
        for is_python, error in [(True, KeyboardInterrupt), (False, sheaf.SheafError)]:
            self.check()
            server = last_server()

            def send_signal(is_python=is_python, server=server):
                # These exceed the capacity of the pipe, so the command has started.
                yield from pieces[:-1]
                os.kill(*((os.getpid(), signal.SIGINT) if is_python else (server.pid, signal.SIGKILL)))
                yield pieces[-1]

            with mock.patch("sheaf._model.stream", return_value=send_signal), self.assertRaises(error):
                self.model.scores(row)
            self.assertEqual(server.returncode, -signal.SIGKILL)
        self.check()

    def test_the_directory_environment_and_program_are_followed(self) -> None:
        relative = sheaf.Model(self.model.reference, store=".sheaf")
        self.check(relative)
        os.mkdir("elsewhere")
        with contextlib.chdir("elsewhere"), self.assertRaises(sheaf.NotFound):
            relative.predict(ROWS)
        self.check()
        with mock.patch.dict(os.environ, SHEAF_STORES="?"), self.assertRaisesRegex(sheaf.InvalidJob, "SHEAF_STORES"):
            self.model.predict(ROWS)
        with (
            mock.patch.dict(os.environ, SHEAF_PROGRAM=shutil.which("false")),
            self.assertRaisesRegex(sheaf.SheafError, "^sheaf predict exited with code 1$"),
        ):
            self.model.predict(ROWS)
        self.check()

    def test_no_process_or_file_outlives_python_in_full_tier(self) -> None:
        script = (
            "import sheaf, pyarrow\nrows = pyarrow.table({'log_amount': [1.5], 'items': [2], 'country': ['DE']})\n"
            "sheaf.model('returns@1').scores(rows)\nprint(*(one.popen.pid for one in sheaf._subprocess._processes))"
        )
        os.mkdir("temporary")
        env = os.environ | {"TMPDIR": os.path.abspath("temporary")}
        done = subprocess.run([sys.executable, "-X", "dev", "-c", script], env=env, capture_output=True, check=True)
        self.assertEqual((is_running(int(done.stdout)), done.stderr, os.listdir("temporary")), (False, b"", []))


class SmallFrames(unittest.TestCase):
    def test_columns_match_those_of_pyarrow(self) -> None:
        frame = pd.DataFrame(
            {
                "float": [0.5, np.nan],
                "half": np.array([1, np.nan], np.float16),
                "byte": np.array([1, 2], np.uint8),
                "flag": [True, False],
                "masked": pd.array([1, None], "Int32"),
                "text": ["a", None],
                "object": pd.Series(["a", np.nan], dtype=object),
                "none": [None, None],
                "list": [[1, 2], None],
                "category": pd.Categorical(["b", None], ["b", "a"], ordered=True),
                "time": pd.to_datetime(["2026-01-01", None]),
                "zoned": pd.to_datetime(["2026-01-01", None]).tz_localize("Asia/Tokyo"),
                "duration": pd.to_timedelta([1, None], "s"),
            }
        )
        for rows in (frame, frame.iloc[::-1], frame.iloc[:0]):
            self.assertEqual(_frames._from_small_pandas(rows), pa.Table.from_pandas(rows, preserve_index=False))
        self.assertEqual(_frames.to_table(frame.assign(mixed=[1, "a"]))["mixed"].to_pylist(), ["1", "a"])
        with self.assertRaisesRegex(TypeError, "Sparse pandas data"):
            _frames.to_table(frame.assign(sparse=pd.arrays.SparseArray([0, 1])))


if __name__ == "__main__":
    unittest.main()
