"""Models are compared on rows that none of them was trained on. scikit-learn computes the expected metrics."""

import numpy as np
import pandas as pd
from program import Case
from sklearn.metrics import mean_squared_error

# Fully grown trees reproduce the targets of their training rows.
FOREST = {"algorithm": "extra_trees", "task": "regression", "trees": 5, "min_samples_leaf": 1}
LINEAR = {"algorithm": "linear_regression", "l2": 0.001}
PROMOTE = {"promote": {"to": "production", "metric": "mse"}}
NOT_WORSE = {"metrics": ["mse"], "limits": {"test.mse": {"not_above": "production"}}}


def draw_rows(count, seed=0):
    random = np.random.default_rng(seed)
    x = random.normal(size=count)
    return pd.DataFrame(
        {
            "id": np.arange(count),
            "x": x,
            "town": random.choice(np.array(["north", "south", ""]), count),
            "part": np.where(np.arange(count) % 4 == 0, "test", "train"),
            "y": x + random.normal(size=count),
        }
    )


class ComparisonCase(Case):
    def fit(self, name, file, train, codes=(0,), **sections):
        sections = {"columns": {"target": "y", "ignore": ["id", "part"]}, "publish": {}, "shard_rows": 512, **sections}
        sections |= {"features": [{"one_hot": "town"}]} if train is LINEAR else {}
        self.write(name, tables={"rows": file}, train=train, **sections)
        return self.ask(f"run {name}.yaml --workers 1", codes)

    def challenge(self, name, file, train, codes=(0,), **sections):
        sections = {"columns": {"target": "y", "ignore": "id"}, "publish": PROMOTE, **sections}
        return self.fit(name, file, train, codes, split={"by": "column", "column": "part"}, **sections)

    def save(self, name, rows):
        rows.to_parquet(self.folder / f"{name}.parquet", index=False)
        return f"{name}.parquet"

    def compute_error(self, model, rows):
        rows.to_csv(self.folder / "scored.csv", index=False)
        self.sheaf(f"predict {model} --table rows=scored.csv --keep y --to out-{model} --mode overwrite --workers 1")
        scored = pd.read_parquet(self.folder / f"out-{model}")
        return mean_squared_error(scored["y"], scored["prediction"])


class GrownTable(ComparisonCase):
    """The champion has memorized the first 1,500 rows, and is worse than a linear model on the others."""

    rows = draw_rows(2000)

    def test_a_champion_is_judged_on_new_rows_in_another_order_and_format(self):
        self.fit("m", self.save("old", self.rows[:1500]), FOREST, publish={"alias": "production"})
        self.rows.sample(frac=1, random_state=0).to_csv(self.folder / "all.csv", index=False, float_format="%.14g")
        result = self.challenge("m", "all.csv", LINEAR, evaluate=NOT_WORSE)
        self.assertTrue(result["promotion"]["promoted"], result["promotion"]["text"])
        self.assertIn("m@1 was trained on some of the 500 test rows", result["promotion"]["text"])
        self.assertIn("only the 125", str(result["warnings"]))

        new = self.rows[1500:].query("part == 'test'")
        champion, challenger = (self.compute_error(model, new) for model in ("m@1", "m@2"))
        self.assertAlmostEqual(result["baselines"]["production"]["metrics"]["test"]["mse"], champion, 6)
        self.assertAlmostEqual(result["promotion"]["difference"]["difference"], challenger - champion, 6)
        (limit,) = result["limits"]
        self.assertAlmostEqual(limit["value"] - limit["max"], challenger - champion, 6)

        # The command and a job with `model` also leave out the rows that the second model was trained on.
        compared = self.ask("models compare m@1 m@2 --table rows=all.csv")
        self.assertEqual([model["rows"] for model in compared["models"]], [125, 125])
        np.testing.assert_allclose(
            [m["metrics"]["rmse"] ** 2 for m in compared["models"]], [champion, challenger], 1e-6
        )
        self.write("again", model="m@1", tables={"rows": "all.csv"}, evaluate=NOT_WORSE)
        (limit,) = self.ask("run again.yaml --workers 1", [8])["limits"]
        self.assertAlmostEqual(limit["value"] - limit["max"], champion - challenger, 6)

        self.assertEqual(
            self.ask(f"models compare m@1 m@2 --input {self.save('new', draw_rows(50, 1))}")["warnings"], []
        )
        biased = self.sheaf("models compare m@1 m@2 --table rows=old.parquet").stderr.decode()
        self.assertRegex(biased, "warning: the comparison is biased.*only 0 of 1500")

    def test_a_warm_start_inherits_the_training_rows_in_full_tier(self):
        trees = {"algorithm": "gradient_boosting", "task": "regression", "trees": 3}
        self.fit("warm", self.save("first", self.rows[:500]), trees)
        self.fit("warm", self.save("second", self.rows[500:1000]), trees | {"warm_start": "warm@1"})
        self.fit("other", self.save("third", draw_rows(100, 1)), LINEAR)
        compared = self.ask(f"models compare warm@2 other --table rows={self.save('all', self.rows)}")
        self.assertEqual(compared["models"][1]["rows"], 1000)

    def test_a_large_table_is_sampled_in_full_tier(self):
        rows = draw_rows(500_000)
        self.fit("large", self.save("large", rows[:400_000]), LINEAR, shard_rows=65536)
        self.fit("small", self.save("small", draw_rows(100, 1)), LINEAR, shard_rows=65536)
        self.assertLess(max(file.stat().st_size for file in (self.folder / ".sheaf/objects").iterdir()), 2.5e6)

        def compare(rows):
            return self.ask(f"models compare large small --replicates 0 --input {self.save('some', rows)}")

        self.assertAlmostEqual(compare(rows[390_000:410_000])["models"][0]["rows"], 2500, delta=150)
        fresh = compare(rows[400_000:420_000])
        self.assertEqual((fresh["models"][0]["rows"], fresh["warnings"]), (20_000, []))
        self.assertIn("cannot rule out", str(compare(rows[400_000:400_100])["warnings"]))


class RepeatedRows(ComparisonCase):
    """The table has few distinct rows apart from its key, so every new row equals a training row."""

    rows = draw_rows(1000).assign(x=lambda rows: np.sign(rows.x), y=lambda rows: np.sign(rows.y), town="north")

    def test_only_a_key_tells_them_apart(self):
        old, grown = self.save("old", self.rows[:600]), self.save("grown", self.rows)
        self.fit("plain", old, FOREST, publish={"alias": "production"})
        result = self.challenge("plain", grown, LINEAR, evaluate={"metrics": ["mse"]})
        self.assertRegex(str(result["warnings"]), "cannot tell whether plain@1 was trained on.*columns.key")
        expected = self.compute_error("plain@1", self.rows.query("part == 'test'"))
        self.assertAlmostEqual(result["baselines"]["production"]["metrics"]["test"]["mse"], expected)

        for train in (FOREST, LINEAR):
            self.fit("keyed", old, train, columns={"target": "y", "key": "id", "ignore": "part"})
        self.assertEqual(self.ask(f"models compare keyed@1 keyed@2 --table rows={grown}")["models"][0]["rows"], 400)
        evaluate = {"limits": {"test.rmse": {"not_above": "keyed@2"}}}
        self.write(
            "renamed",
            model="keyed@1",
            prepare="SELECT id AS n, x, town, y FROM rows",
            columns={"key": "n"},
            evaluate=evaluate,
        )
        self.assertIn("no column `id`", str(self.ask("run renamed.yaml --workers 1")["warnings"]))
