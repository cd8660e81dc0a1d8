"""The files that the package stores: it replaces and removes only its own, and rejects newer formats."""

from __future__ import annotations

import os
import pickle
import signal
import tempfile
from pathlib import Path
from unittest import mock

import pyarrow.parquet as pq
from package_case import Case

import sheaf
from sheaf import _artifact, _cluster, _versions, estimators


def double(x: float) -> float:
    return 2 * x


class StoredFiles(Case):
    def test_a_saved_job_replaces_only_the_files_of_an_earlier_save(self):
        Path("job-code").mkdir()
        own = [Path("job-rows.parquet"), Path("job-code/notebook_0123456789ab.py")]
        for file in own:
            file.write_text("mine")
        for value in (1, 2):
            job = sheaf.Job(tables={"rows": {"x": [value]}}, functions={"twice": double})
            with self.assertWarnsRegex(UserWarning, "job-2-rows.parquet"):
                self.assertIn("code: job-2-code", job.save("job.yaml").read_text())
        with self.assertWarnsRegex(UserWarning, "job-3-rows.parquet"):
            sheaf.Job(tables={"rows": {"x": [3]}, "earlier": "job-2-rows.parquet"}).save("job.yaml")
        self.assertEqual(pq.read_table("job-2-rows.parquet").to_pydict(), {"x": [2]})
        self.assertEqual([file.read_text() for file in own], ["mine", "mine"])

    def test_relative_paths_start_at_the_working_directory(self):
        rows = {"x": [1.0, 2.0, 3.0], "y": [2.0, 4.0, 6.0]}
        job = sheaf.Job(tables={"rows": rows}, write={"prepared": "words"})
        job.run(quiet=True)
        job.run({"write.prepared": Path("changed")}, quiet=True)
        job = sheaf.Job(
            tables={"rows": "$source"}, params={"source": "words", "out": "a"}, write={"prepared": "$out/b"}
        )
        job.run(quiet=True)
        job.run({"out": os.path.abspath("absolute")}, quiet=True)
        for folder in ("words", "changed", "a/b", "absolute/b"):
            self.assertEqual(pq.read_table(folder).to_pydict(), rows, folder)

        sheaf.Job(
            tables={"shop.rows": rows},
            train={"algorithm": "linear_regression", "target": "y"},
            predict={"tables": {"shop.rows": {"path": "words"}}, "to": "scored/"},
            write={"features": "matrix"},
        ).run(quiet=True)
        self.assertEqual([pq.read_table(folder).num_rows for folder in ("scored", "matrix")], [3, 3])

    def test_a_path_in_place_of_a_table_name_does_not_delete_its_folder(self):
        Path("data").mkdir()
        with self.assertRaisesRegex(ValueError, "table name"):
            sheaf.sql("SELECT 1", **{os.path.abspath("data/orders"): {"x": [1]}})
        self.assertEqual(os.listdir("data"), [])

    def test_only_the_temporary_files_of_a_dead_process_are_removed(self):
        Path("temporary").mkdir()
        with mock.patch.object(tempfile, "tempdir", os.path.abspath("temporary")), _cluster.Session() as live:
            folder = live.make_folder()
            if (child := os.fork()) == 0:
                try:
                    live.close()
                    _cluster.Session().make_folder()
                finally:
                    os.kill(os.getpid(), signal.SIGKILL)
            os.waitpid(child, 0)
            self.assertEqual(len(os.listdir("temporary")), 2)
            with _cluster.Session() as later:
                later.make_folder()
            self.assertEqual(os.listdir("temporary"), [folder.parent.name])

    def test_newer_formats_are_rejected_by_name(self):
        for value in (estimators.KMeans(), sheaf.Job(tables={"rows": "rows.csv"})):
            self.assertEqual(vars(pickle.loads(pickle.dumps(value))), vars(value))
            with mock.patch.object(_versions, "_PICKLE_FORMAT", 2):
                newer = pickle.dumps(value)
            with self.assertRaisesRegex(sheaf.SheafError, f"{type(value).__name__} has format version 2"):
                pickle.loads(newer)
        with self.assertRaisesRegex(sheaf.SheafError, "exported model has format version 2"):
            _artifact.read_artifact(b'{"sheaf_model": 2}')
