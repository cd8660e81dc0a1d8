"""Where predictions go: text files, directories, and the caller's hands even if the rows have drifted."""

import io

import numpy as np
import pandas as pd
import pyarrow as pa
from program import Case, stream

import sheaf

LINE = {"columns": {"target": "y", "key": "id"}, "train": {"algorithm": "linear_regression"}}


class Outputs(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.rows = pd.DataFrame({"id": np.arange(300), "x": np.arange(300.0), "y": 2 * np.arange(300.0)})
        cls.train("line", cls.rows, monitor=True, **LINE)
        cls.drifted = cls.rows.assign(x=cls.rows.x + 1000)
        cls.drifted.to_csv(cls.folder / "drifted.csv", index=False)

    def predict(self, options, table="line.parquet", codes=(0,)):
        return self.ask(f"predict line --table rows={table} {options}", codes)

    def assert_scores(self, scored, rows):
        self.assertEqual(list(scored["id"]), list(rows["id"]))
        np.testing.assert_allclose(scored["prediction"], 2 * rows["x"], atol=1e-6)

    def test_the_extension_selects_a_text_file(self):
        for options in ("", "--workers 2", "--mode overwrite"):
            result = self.predict(f"--to text/scores.csv {options}")
            self.assertEqual(
                (result["outputs"], result["warnings"]), ([f"{self.folder.resolve()}/text/scores.csv"], [])
            )
            self.assert_scores(pd.read_csv(self.folder / "text/scores.csv"), self.rows)
            (self.folder / "text/scores.csv").write_text("the previous content")
        self.predict("--to text/scores.JSONL")
        self.assert_scores(pd.read_json(self.folder / "text/scores.JSONL", lines=True), self.rows)
        self.assertEqual(sorted(path.name for path in (self.folder / "text").iterdir()), ["scores.JSONL", "scores.csv"])

    def test_other_outputs_are_directories(self):
        for name, options, warning in [
            ("a.parquet", "", "^$"),
            ("b.csv/", "", "^$"),
            ("c.csv", "--format parquet", "^$"),
            ("c.csv", "", "already exists as one"),
            ("d.csv", "--mode append", "cannot be appended to"),
            ("e.csv.gz", "", "only .csv, .json"),
        ]:
            with self.subTest(name, options=options):
                self.assertRegex("".join(self.predict(f"--to {name} {options}")["warnings"]), warning)
                self.assertTrue((self.folder / name).is_dir())
                self.assert_scores(pd.read_parquet(self.folder / name), self.rows)

    def test_a_text_file_is_neither_appended_to_nor_the_input(self):
        content = (self.folder / "drifted.csv").read_bytes()
        for options, message in [
            ("--table rows=drifted.csv", b"has the rows to score"),
            ("--table rows=drift*.csv --workers 1", b"has the rows to score"),
            ("--table rows=line.parquet --mode append", b"can only be replaced as a whole"),
        ]:
            self.assertIn(message, self.sheaf(f"predict line {options} --to drifted.csv", codes=(2,)).stderr)
        self.assertEqual((self.folder / "drifted.csv").read_bytes(), content)

    def test_commands_and_jobs_write_drifted_rows(self):
        self.predict("--to command.csv", "drifted.csv", codes=(8,))
        self.assert_scores(pd.read_csv(self.folder / "command.csv"), self.drifted)
        piped = self.sheaf("predict line --table rows=- --to - --monitor on --keep id", (8,), stream(self.drifted))
        self.assert_scores(pa.ipc.open_stream(io.BytesIO(piped.stdout)).read_pandas(), self.drifted)

        section = {"tables": {"rows": "drifted.csv"}, "to": "job.csv"}
        self.write("both", tables={"rows": "line.parquet"}, monitor=True, publish={}, predict=section, **LINE)
        self.write("later", model="line", tables={"rows": "drifted.csv"}, monitor=True, predict={"to": "job.csv"})
        for job in ("both", "later"):
            self.sheaf(f"run {job}.yaml --workers 1", codes=(8,))
            self.assert_scores(pd.read_csv(self.folder / "job.csv"), self.drifted)
            (self.folder / "job.csv").write_text("the previous content")

    def test_python_returns_drifted_rows(self):
        self.write("named", tables={"t": "line.parquet"}, monitor=True, publish={}, **LINE)
        self.sheaf("run named.yaml --workers 1")
        model = sheaf.Model("named", store=str(self.folder / ".sheaf"))
        with self.assertWarnsRegex(UserWarning, r"x\.psi"):
            self.assert_scores(model.predict(t=self.drifted), self.drifted)
        with self.assertWarnsRegex(UserWarning, r"x\.psi"):
            self.assert_scores(model.predict(t=self.folder / "drifted.csv").to_pandas(), self.drifted)
        self.assert_scores(model.predict(self.drifted, keep=["id"]), self.drifted)
