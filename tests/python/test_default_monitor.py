"""The default monitor is silent on held-out rows of the training table, and raises an alarm on drifted ones."""

import tarfile
from pathlib import Path

import numpy as np
import pandas as pd
from program import Case
from scipy import stats

BOOSTING = {"algorithm": "gradient_boosting", "trees": 30}
# Fully grown trees reproduce the targets of their training rows.
FOREST = {"algorithm": "extra_trees", "task": "binary", "trees": 10, "min_samples_leaf": 1}
TEST = {"test": 0.25}


def draw_rows(seed, count=2400):
    """Returns independent rows with the columns of every task. A customer's rows tend to have the same label."""
    random = np.random.default_rng(seed)
    customer = random.integers(count // 4, size=count)
    x, z = random.normal(size=(2, count))
    words = random.integers(8, size=(count, 6)) + 8 * (x > 0)[:, None]
    return pd.DataFrame(
        {
            "x": x,
            "z": z,
            "customer": [f"c{code}" for code in customer],
            "label": (random.random(count // 4) < 0.3)[customer] ^ (z > 1.5),
            "amount": x + random.normal(size=count),
            "grade": np.digitize(x + random.normal(size=count), [-0.5, 0.5]),
            "months": random.exponential(np.exp(x)),
            "ended": random.random(count) < 0.7,
            "search": np.arange(count) // 8,
            "person": random.integers(60, size=count),
            "movie": random.integers(80, size=count),
            "text": [" ".join(f"word{code}" for code in row) for row in words],
            "basket": [",".join(sorted({f"item{code}" for code in row})) for row in words],
        }
    )


def shift(rows):
    return rows.assign(x=rows.x + 2)


def rename_people(rows):
    return rows.assign(person=rows.person + 1000)


# Each task has its prepared columns, their roles, its other sections, and a change that is drift.
TASKS = {
    "binary": ("x, z, customer, label", {"target": "label"}, {"train": BOOSTING | {"task": "binary"}}, shift),
    "regression": ("x, z, amount", {"target": "amount"}, {"train": FOREST | {"task": "regression"}}, shift),
    "multiclass": ("x, z, grade", {"target": "grade"}, {"train": FOREST | {"task": "multiclass"}}, shift),
    "ranking": (
        "x, z, search, grade",
        {"target": "grade", "query": "search"},
        {"train": BOOSTING | {"task": "ranking"}},
        shift,
    ),
    "anomaly": ("x, z", {}, {"train": {"algorithm": "isolation_forest", "trees": 10}}, shift),
    "cluster": ("x, z", {}, {"train": {"algorithm": "kmeans", "k": 3}}, shift),
    "survival": ("x, z, months, ended", {"target": "months", "event": "ended"}, {"train": {"algorithm": "cox"}}, shift),
    "recommendation": (
        "person, movie, amount",
        {"target": "amount", "user": "person", "item": "movie"},
        {"train": {"algorithm": "als", "task": "recommendation", "rank": 8, "max_iterations": 3}},
        rename_people,
    ),
    "topics": (
        "text",
        {},
        {"features": [{"count_words": "text"}], "train": {"algorithm": "lda", "k": 2}},
        lambda rows: rows.assign(text="word1 word2"),
    ),
    "patterns": (
        "basket",
        {"items": "basket"},
        {"train": {"algorithm": "fp_growth", "min_support": 0.05, "min_confidence": 0.3}},
        lambda rows: rows.assign(basket="other"),
    ),
    "graph_cluster": (
        "person, movie",
        {"source": "person", "destination": "movie"},
        {"train": {"algorithm": "power_iteration_clustering", "k": 2}},
        rename_people,
    ),
}


class MonitorCase(Case):
    @classmethod
    def train(cls, name, rows, **sections):
        return super().train(name, rows, **{key: section for key, section in sections.items() if section})

    def observe(self, model, rows, code, command="monitor"):
        rows.to_parquet(self.folder / "observed.parquet", index=False)
        options = f"--to scored-{model} --mode overwrite" if command == "predict" else ""
        return self.ask(f"{command} {model} --table rows=observed.parquet --workers 1 {options}", [code])["monitor"]


class Tasks(MonitorCase):
    def check_tasks(self, seed, splits):
        rows = draw_rows(seed)
        old, new = rows[:1200], rows[1200:]
        for index, (task, (columns, roles, sections, change)) in enumerate(TASKS.items()):
            # Tasks without metrics have no split. A recommender needs one, because it has no monitored inputs.
            required = {"patterns": None, "graph_cluster": None, "recommendation": TEST}
            split = required.get(task, splits[index % len(splits)])
            with self.subTest(task=task, split=split):
                name, prepare = f"{task}{seed}", f"SELECT {columns} FROM rows"
                self.train(name, old, prepare=prepare, columns=roles, split=split, monitor=True, **sections)
                self.assertTrue(self.observe(name, new, 0)["limits"])
                self.observe(name, change(new), 8)

    def test_each_task_in_full_tier(self):
        self.check_tasks(0, [TEST, None])

    def test_each_task_with_and_without_a_split_in_full_tier(self):
        for seed in range(1, 7):
            self.check_tasks(seed, [TEST if seed % 2 else None])


class PredictionReference(MonitorCase):
    rows = draw_rows(10)[["x", "z", "label"]].assign(day=pd.date_range("2024-01-01", periods=2400, freq="h"))
    old, new = rows[:1200], rows[1200:]

    def fit(self, name, **sections):
        sections = {"columns": {"target": "label", "time": "day"}, "train": FOREST, "monitor": True, **sections}
        return self.train(name, self.old, **sections)

    def test_predictions_are_compared_with_those_for_the_test_rows(self):
        self.fit("split", split={"by": "time", "test": 0.25})
        self.rows.to_parquet(self.folder / "all.parquet", index=False)
        self.sheaf("predict split --table rows=all.parquet --keep day --to all --monitor off --workers 1")
        scores = pd.read_parquet(self.folder / "all").sort_values("day")["probability"]
        distance = stats.ks_2samp(scores[900:1200], scores[1200:]).statistic
        self.assertAlmostEqual(self.observe("split", self.new, 0)["figures"]["probability"]["ks"], distance)
        # Scoring the training table is not drift either.
        self.assertIn("like those for the training rows", str(self.observe("split", self.old, 0, "predict")["notes"]))

    def test_without_held_out_rows_an_alarm_needs_a_changed_input(self):
        self.fit("whole", monitor={"prediction": {"metric": "psi", "max": 0.2}})
        observation = self.observe("whole", self.new, 0)
        self.assertGreater(observation["figures"]["probability"]["psi"], 0.2)
        self.assertIn("the rows that the model was trained on", str(observation["notes"]))
        self.assertIn("probability.psi", self.observe("whole", self.new.assign(z=self.new.z + 2), 8)["raised"])

    def test_a_changed_correlation_shows_only_in_the_predictions(self):
        linear = {"algorithm": "linear_regression"}
        rows = self.old[["x", "z"]].assign(y=self.old.x - self.old.z)
        for name, train, split in (("linear", linear, None), ("trees", BOOSTING | {"task": "regression"}, TEST)):
            self.train(name, rows, columns={"target": "y"}, train=train, split=split, monitor=True)
            self.assertEqual(self.observe(name, self.new.assign(z=self.new.x), 8)["raised"], ["prediction.psi"])

    def test_rows_of_a_refit_are_not_held_out_in_full_tier(self):
        search = {"tune": {"space": {"train.trees": [8, 10]}, "refit": True}}
        auto = {"train": {"algorithm": "auto", "algorithms": ["extra_trees"], "trials": 2}}
        for index, (sections, is_held_out) in enumerate(
            [
                ({"split": {"validation": 0.25}}, True),
                ({"split": {"validation": 0.25}, **search}, False),
                ({"split": {"validation": 0.25, "test": 0.25}, **search}, True),
                ({"split": {"by": "stratified", "test": 0.25}}, True),
                ({"split": {"folds": 3}}, False),
                ({"split": {"test": 0.02}}, False),
                (auto, False),
                ({"split": TEST, **auto}, True),
            ]
        ):
            with self.subTest(sections):
                self.fit(f"refit{index}", **sections)
                notes = str(self.observe(f"refit{index}", self.new, 0)["notes"])
                self.assertEqual("has none for held-out rows" not in notes, is_held_out)


def draw_sales(days):
    """Returns stationary sales. Their other columns are unlike the whole history in any one week."""
    random = np.random.default_rng(0)
    day, shop = np.divmod(np.arange(100 * 20), 20)
    rows = pd.DataFrame(
        {
            "shop": shop,
            "day": pd.to_datetime(day, unit="D", origin="2024-01-01"),
            "units": 100 + 20 * np.sin(day * 2 * np.pi / 7) + random.normal(0, 5, len(day)),
            "price": random.normal(10, 1, len(day)),
            "temperature": 10 * np.sin(day / 8),
            "staff": random.normal(5, 1, len(day)),
        }
    )[: (days + 7) * 20]
    return rows.assign(units=rows.units.where(day[: len(rows)] < days))


class Forecasts(MonitorCase):
    def fit(self, name, rows, known):
        roles = {"target": "units", "time": "day", "group": "shop"}
        train = {"algorithm": "gradient_boosting", "task": "regression", "trees": 5}
        self.train(name, rows, columns=roles, forecast={"horizon": 7, "known": known}, train=train, monitor=True)

    def test_the_users_columns_and_the_backtest_error_are_monitored(self):
        rows, later = draw_sales(60), draw_sales(80)
        self.fit("sales", rows, ["price", "temperature"])
        self.observe("sales", rows, 0, "predict")
        names = {limit["name"].split(".")[0] for limit in self.observe("sales", later, 0)["limits"]}
        self.assertEqual(names, {"price", "temperature", "staff", "prediction", "mase"})

        is_recent = later.day >= later.day[later.units.notna()].max() - pd.Timedelta(days=6)
        dearer = later.assign(price=later.price + 5 * is_recent, units=later.units + 40 * is_recent)
        self.assertEqual(self.observe("sales", dearer, 8)["raised"], ["price.psi", "mase"])

    def test_a_trend_and_a_final_shock_in_the_training_table_are_no_drift_in_full_tier(self):
        rows = draw_sales(60)
        rows["age"] = np.arange(len(rows)) // 20
        rows["units"] += 100 * (rows.age >= 53)
        self.fit("shock", rows, ["price", "age"])
        for command in ("predict", "monitor"):
            self.observe("shock", rows, 0, command)


class EarlierRelease(MonitorCase):
    """The archive has two models of version 0.5: `sales` of `draw_sales(60)`, and a fully grown `forest`.

    That release has monitored `sales` once, and found its generated columns to drift.
    """

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        with tarfile.open(Path(__file__).parent / "released_records" / "monitored.tar.xz") as archive:
            archive.extractall(cls.folder, filter="data")

    def test_the_false_alarms_of_a_forecast_end(self):
        rows = draw_sales(60)
        observation = self.observe("sales", rows, 0)
        self.assertIn("forecast_age.psi", observation["cleared"])
        self.assertEqual(observation["standing"], {})
        self.assertEqual(self.observe("sales", rows.assign(price=3 * rows.price), 8)["raised"][:1], ["price.psi"])

    def test_a_forest_says_what_it_cannot_check(self):
        self.assertIn("has none for held-out rows", str(self.observe("forest", PredictionReference.new, 0)["notes"]))
        compared = self.ask("models compare forest forest --table rows=observed.parquet --replicates 0")
        self.assertIn("cannot check whether forest was trained on", str(compared["warnings"]))
