"""Training-serving skew: every reader of the same text gives the same predictions, or a warning that says why not."""

import io
import warnings

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
from scoring_matrix import ScoringCase

import sheaf

# pandas reads all of these as null. Sheaf and polars read only the empty field so.
MARKERS = ["NA", "None", "NULL", "N/A", "nan"]
TABULAR = ["plan", "zip", "day", "member", "floor", "x"]
CATEGORIES = ["plan", "zip", "day", "member"]
# pandas turns these integers into floats, because some are missing.
FLOORS = {"categorize": "floor"}
NATIVE = {"features": [{"one_hot": "day"}]}
NUMERIC = {"features": [{"one_hot": CATEGORIES}, FLOORS]}
LINEAR = {"algorithm": "linear_regression", "l2": 1e-6}
TREES = {"algorithm": "gradient_boosting", "trees": 3, "min_samples_leaf": 2}
# For each task: its columns, their roles, and the other sections of its job.
TASKS = {
    "regression": ([*TABULAR, "y"], {"target": "y"}, NATIVE | {"train": TREES}),
    "binary": (
        [*TABULAR, "event"],
        {"target": "event"},
        {"features": [{"target_encode": CATEGORIES}, FLOORS], "train": {"algorithm": "logistic_regression", "l2": 0.1}},
    ),
    "multiclass": (
        [*TABULAR, "grade"],
        {"target": "grade"},
        {"features": [{"count_encode": CATEGORIES}, FLOORS], "train": TREES},
    ),
    "ranking": (
        [*TABULAR, "grade", "query"],
        {"target": "grade", "query": "query"},
        {"features": [{"ordinal": CATEGORIES}, FLOORS], "train": TREES},
    ),
    "anomaly": (TABULAR, {}, NATIVE | {"train": {"algorithm": "isolation_forest", "trees": 5}}),
    "cluster": (TABULAR, {}, NUMERIC | {"train": {"algorithm": "kmeans", "k": 2}}),
    "survival": (
        [*TABULAR, "y", "event"],
        {"target": "y", "event": "event"},
        NUMERIC | {"train": {"algorithm": "cox", "l2": 1}},
    ),
    "recommendation": (
        ["plan", "zip", "grade"],
        {"user": "plan", "item": "zip", "target": "grade"},
        {"train": {"algorithm": "als", "implicit": True, "rank": 2, "epochs": 1}},
    ),
    "topics": (
        ["plan"],
        {},
        {"features": [{"count_words": "plan"}], "train": {"algorithm": "lda", "k": 2, "epochs": 1}},
    ),
    "patterns": (["plan"], {"items": "plan"}, {"train": {"algorithm": "fp_growth", "min_support": 0.05}}),
    "graph_cluster": (
        ["plan", "zip"],
        {"source": "plan", "destination": "zip"},
        {"train": {"algorithm": "power_iteration_clustering", "k": 2, "max_iterations": 2}},
    ),
}


def generate_fields(rows, marker, random):
    """Returns the fields of a CSV file, as strings."""
    fields = pd.DataFrame(
        {
            "id": np.arange(rows),
            "plan": np.resize([marker, "gold", "basic"], rows),
            "zip": random.choice(["01067", "10115", "A7"], rows),
            "day": random.choice(["2026-03-01", "2026-03-02"], rows),
            "member": random.choice(["True", "False", ""], rows),
            "floor": random.choice(["1", "2", ""], rows),
            "x": random.integers(0, 100, rows) / 4,
            "query": np.arange(rows) // 10,
        }
    )
    is_marked = fields["plan"] == marker
    fields["y"] = 10 + 90 * is_marked + fields["x"]
    fields["event"] = (random.random(rows) < np.where(is_marked, 0.9, 0.3)).astype(int)
    fields["grade"] = np.where(is_marked, 2, random.integers(0, 2, rows))
    return fields.astype(str)


class SkewCase(ScoringCase):
    """Each way of scoring returns the predictions and the warnings."""

    def score_frame(self, model, frame):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            scored = sheaf.Model(model, store=str(self.folder / ".sheaf")).predict(frame)
        return pd.DataFrame(pa.table(scored).to_pylist()), [str(warning.message) for warning in caught]

    def score_file(self, model, file, options=""):
        folder = f"scored{next(self.folders)}"
        result = self.ask(f"predict {model} --table rows={file} --to {folder} {options}")
        return pd.read_parquet(self.folder / folder).sort_values("id").drop(columns="id"), result["warnings"]

    def score_request(self, url, model, body, content_type):
        answer = self.post(f"{url}/models/{model}/invocations", data=body, headers={"Content-Type": content_type})
        messages = answer.json().get("warnings", [])
        self.assertEqual(answer.headers.get("sheaf-warning", ""), ", ".join(messages))
        rows = [row if isinstance(row, dict) else {"prediction": row} for row in answer.json()["predictions"]]
        return pd.DataFrame(rows), messages

    def train_on(self, name, file, **sections):
        table = sections.pop("table", {})
        self.write(name, tables={"rows": {"path": file, **table}}, publish={}, **sections)
        self.sheaf(f"run {name}.yaml --workers 1")


class Tasks(SkewCase):
    def check_tasks(self, seed):
        """The seed chooses the values, and for each task whether pandas or Sheaf reads its training file."""
        random = np.random.default_rng(seed)
        models = []
        for number, (task, (columns, roles, sections)) in enumerate(TASKS.items()):
            name, marker = f"{task}{seed}", str(random.choice(MARKERS))
            fields = generate_fields(120, marker, random)[["id", *columns]]
            fields.to_csv(self.folder / f"{name}.csv", index=False)
            frame = pd.read_csv(self.folder / f"{name}.csv")
            # These learners reject training rows without a key.
            keys = ["plan"] if task in ("graph_cluster", "recommendation") else []
            frame.dropna(subset=keys).to_parquet(self.folder / f"{name}.parquet")

            reader = ["csv", "parquet"][(number + seed) % 2]
            train = sections["train"] | ({"task": task} if sections["train"] is TREES else {})
            self.train_on(name, f"{name}.{reader}", columns={"key": "id", **roles}, **sections | {"train": train})
            models.append((name, reader, marker, fields))

        with self.served(" ".join(name for name, *_ in models)) as url:
            for model in models:
                self.check_readers(url, *model)

    def check_readers(self, url, name, training_reader, marker, fields):
        text = fields.to_csv(index=False)
        frame = pd.read_csv(io.StringIO(text))
        found = {
            "csv": self.score_file(name, f"{name}.csv"),
            "polars": self.score_frame(name, pl.read_csv(io.StringIO(text))),
            "csv request": self.score_request(url, name, text, "text/csv"),
            "pandas": self.score_frame(name, frame),
            "json request": self.score_request(url, name, frame.to_json(orient="records"), "application/json"),
        }
        frame.to_parquet(self.folder / "new.parquet")
        found["parquet"] = self.score_file(name, "new.parquet")

        def list_rows(scored):
            # pandas makes floats of an integer column that has nulls.
            scored = scored.astype(dict.fromkeys(scored.select_dtypes("number"), float))
            return [repr(list(row)) for row in scored[sorted(scored)].astype(object).where(scored.notna(), None).values]

        expected = np.array(list_rows(found[training_reader][0]))
        is_plain = (fields["plan"] != marker).to_numpy()
        for reader, (scored, messages) in found.items():
            with self.subTest(name, trained_on=training_reader, reader=reader):
                is_equal = np.array(list_rows(scored)) == expected
                self.assertTrue(is_equal[is_plain].all())
                if not is_equal.all():
                    self.assertRegex(" ".join(messages), "column `plan` .* in 40 rows")
                self.assertTrue(all("`plan`" in message for message in messages), messages)
        with self.subTest(name, reader="rows without a marker"):
            self.assertEqual(self.score_frame(name, frame[is_plain])[1], [])

    def test_every_task_in_full_tier(self):
        self.check_tasks(seed=1)

    def test_every_task_with_the_other_reader_in_full_tier(self):
        self.check_tasks(seed=2)


class Warnings(SkewCase):
    def train_means(self, name, means, features, **sections):
        """Trains a model that predicts the given number for each value of `plan`."""
        rows = pd.DataFrame({"plan": list(means) * 20, "y": list(means.values()) * 20}).rename_axis("id").reset_index()
        rows.to_parquet(self.folder / f"{name}.parquet")
        rows.to_csv(self.folder / f"{name}.csv", index=False)
        file = f"{name}.csv" if "table" in sections else f"{name}.parquet"
        columns = {"key": "id", "target": "y"}
        self.train_on(name, file, columns=columns, features=features, train=LINEAR, **sections)

    def assert_warns(self, model, values, pattern):
        messages = self.score_frame(model, pd.DataFrame({"plan": values}))[1]
        self.assertEqual(len(messages), 1 if pattern else 0, messages)
        self.assertRegex("".join(messages), pattern or "^$")

    def test_a_marker_that_pandas_read_as_null_in_training(self):
        fill = {"impute": {"columns": "plan", "strategy": "constant", "fill_value": "absent"}}
        self.train_means("filled", {None: 100, "gold": 10, "basic": 20}, [fill, {"one_hot": "plan"}])
        (self.folder / "new.csv").write_text("id,plan\n0,NA\n1,gold\n2,platinum\n3,None\n")
        expected = 'column `plan` has a missing-value marker such as "NA" in 2 rows'
        for options in ("", "--workers 2"):
            self.assertIn(expected, "".join(self.score_file("filled", "new.csv", options)[1]))
        printed = self.sheaf("predict filled --table rows=new.csv --to printed")
        self.assertIn(f"warning: {expected}", printed.stderr.decode())

        scored, messages = self.score_file("filled", "new.csv", "--null NA --null None")
        np.testing.assert_allclose(scored["prediction"].iloc[[0, 1, 3]], [100, 10, 100], atol=0.01)
        self.assertEqual(messages, [])
        self.assert_warns("filled", ["", "gold"], 'such as "" in 1 row,')

    def test_categories_that_a_reader_changes(self):
        means = {"": 1, "01067": 2, "3": 3, "true": 4, "2026-03-01": 5}
        self.train_means("codes", means, [{"one_hot": "plan"}])
        self.assertRegex("".join(self.score_file("codes", "codes.csv")[1]), 'null in 20 rows and never ""')
        self.assert_warns("codes", [*means, None, "99999"], None)
        for scored, trained in [
            ("1067", "01067"),
            ("3.0", "3"),
            ("True", "true"),
            ("2026-03-01 00:00:00", "2026-03-01"),
        ]:
            self.assert_warns(
                "codes", [scored, trained], f'in 1 row, such as "{scored}" where training had "{trained}"'
            )

    def test_a_hashed_column(self):
        self.train_means("hashed", {None: 100, "None": 50, "gold": 10}, [{"hash": {"columns": "plan", "size": 64}}])
        self.assert_warns("hashed", ["NA", "None"], 'such as "NA" in 1 row')
        self.assert_warns("hashed", [None, "gold"], 'null in 1 row and never "None"')
        self.assert_warns("hashed", [None, "None", "platinum"], None)

    def test_a_marker_that_the_training_table_declares(self):
        impute = [{"impute": {"columns": "plan", "strategy": "mean"}}]
        self.train_means("declared", {-999: 15, 1: 10, 2: 20}, impute, table={"csv": {"null": ["-999"]}})
        self.assertEqual(self.score_file("declared", "declared.csv")[1], [])
        self.assert_warns("declared", [-999, 1], 'such as "-999" in 1 row')

    def test_a_forecast_does_not_depend_on_the_name_of_a_series(self):
        days = pd.date_range("2026-01-01", periods=40).strftime("%Y-%m-%d")
        lines = [
            f"{region},{day},{level + n % 3}\n"
            for region, level in [("NA", 100), ("EU", 10)]
            for n, day in enumerate(days)
        ]
        (self.folder / "sales.csv").write_text("region,day,units\n" + "".join(lines))
        columns = {"target": "units", "time": "day", "group": "region"}
        sections = {"columns": columns, "forecast": {"horizon": 2}, "train": TREES | {"task": "regression"}}
        self.write("sales", tables={"sales": "sales.csv"}, publish={}, **sections)
        self.sheaf("run sales.yaml --workers 1")
        model = sheaf.Model("sales", store=str(self.folder / ".sheaf"))
        expected = model.predict(sales=self.folder / "sales.csv")["prediction"].to_pylist()
        for read in (pd.read_csv, pl.read_csv):
            self.assertCountEqual(list(model.predict(sales=read(self.folder / "sales.csv"))["prediction"]), expected)
