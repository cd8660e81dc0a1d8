"""Validation as the model will be used: the inner holdout, hidden categories, and seen and unseen rows."""

import numpy as np
import pandas as pd
from program import Case

BOOSTING = {"algorithm": "gradient_boosting", "task": "regression"}
BY_TIME = {"columns": {"target": "y", "time": "day"}, "split": {"by": "time", "test": 0.2}}


def generate_days(signal, size=2000):
    random = np.random.default_rng(0)
    x = random.normal(size=size)
    day = pd.Timestamp("2026-01-01") + pd.to_timedelta(np.arange(size) // 10, "D")
    return pd.DataFrame({"day": day, "x": x, "y": signal * x + random.normal(size=size)})


class InnerHoldout(Case):
    def test_it_chooses_few_trees_for_noise_unless_the_job_sets_them(self):
        result = self.train("noise", generate_days(0), train=BOOSTING, **BY_TIME)
        self.assertLess(result["training"]["adaptive_defaults"]["trees"], 100)
        self.assertEqual((result["rows"]["train"], result["rows"].get("validation", 0)), (1600, 0))
        own = self.train("own", generate_days(0), train=BOOSTING | {"trees": 120}, **BY_TIME)
        self.assertEqual(own["training"]["iterations"], 120)

    def test_it_calibrates_intervals_alike_on_any_cluster(self):
        result = self.train(
            "bands", generate_days(5), train=BOOSTING, evaluate={"prediction_intervals": 0.9}, **BY_TIME
        )
        self.assertAlmostEqual(result["metrics"]["test"]["interval_coverage"], 0.9, delta=0.07)
        self.assertEqual(self.ask("run bands.yaml --workers 3")["model"]["sha256"], result["model"]["sha256"])
        self.assertTrue(self.ask("models reproduce bands@1")["same"])

    def test_a_feature_that_leaves_its_training_range_is_named(self):
        rows = generate_days(1).assign(serial=np.arange(2000) * 1.5)
        warnings = self.train("range", rows, train=BOOSTING | {"trees": 5}, **BY_TIME)["warnings"]
        self.assertTrue(
            any("`serial` lie outside" in warning and "`x`" not in warning for warning in warnings), warnings
        )


class Entities(Case):
    def test_seen_and_unseen_entities_are_counted_as_pandas_does(self):
        random = np.random.default_rng(1)
        owner = random.integers(0, 900, 2400)
        rows = pd.DataFrame({"owner": [f"o{number}" for number in owner], "x": random.normal(size=2400)})
        rows = rows.assign(y=random.normal(0, 3, 900)[owner], part=np.where(np.arange(2400) % 3, "train", "test"))
        sections = {"columns": {"target": "y"}, "train": BOOSTING | {"trees": 40}}
        result = self.train("owners", rows, split={"by": "column", "column": "part"}, **sections)
        is_seen = rows[rows["part"] == "test"]["owner"].isin(rows[rows["part"] == "train"]["owner"])
        (found,) = [entry for entry in result["overlap"] if entry["entity"] == "owner"]
        self.assertEqual((found["seen_rows"], found["unseen_rows"]), (is_seen.sum(), (~is_seen).sum()))
        self.assertLess(found["seen"], 0.7 * found["unseen"])

        warnings = self.train("random", rows.drop(columns="part"), split={"test": 0.3}, **sections)["warnings"]
        self.assertTrue(any("`owner` that occurs in training" in warning for warning in warnings), warnings)

    def test_copies_are_reported_unless_few_combinations_of_values_explain_them(self):
        random = np.random.default_rng(3)
        sections = {"columns": {"target": "y", "key": "id"}, "split": {"test": 0.3}, "train": BOOSTING}
        for name, x in {"copies": random.normal(size=(700, 2)), "chance": random.integers(0, 25, (700, 2))}.items():
            rows = pd.DataFrame(x, columns=["a", "b"]).drop_duplicates()
            rows = pd.concat([rows.assign(y=random.normal(size=len(rows)))] * 2, ignore_index=True)
            warnings = self.train(name, rows.assign(id=rows.index), **sections)["warnings"]
            self.assertEqual("are copies of training rows" in str(warnings), name == "copies", warnings)

    def test_new_products_are_predicted_from_their_attributes(self):
        random = np.random.default_rng(2)
        product, size = np.arange(4000) // 20, random.normal(size=200)
        rows = pd.DataFrame({"product": [f"p{number}" for number in product], "size": size[product]})
        rows["y"] = 10 * rows["size"] + random.normal(size=200)[product] + random.normal(size=4000)
        rows["part"] = np.where(product % 5, "train", "test")
        result = self.train(
            "new", rows, columns={"target": "y"}, split={"by": "column", "column": "part"}, train=BOOSTING
        )
        # The noise is 1.4, and a constant has an error of 10.
        self.assertLess(result["metrics"]["test"]["rmse"], 3)
