"""Large steps on four workers: the workers merge the partials, and the model is that of one worker."""

import json

import numpy as np
import pandas as pd
from program import Case


class ReduceScatter(Case):
    def train_on_one_and_four(self, rows, **sections):
        """Returns the training phase of a run on four workers, after comparing its model with that of one worker."""
        rows.to_parquet(self.folder / "rows.parquet", index=False, row_group_size=len(rows) // 12)
        self.write(
            "job",
            tables={"rows": "rows.parquet"},
            columns={"target": "y"},
            evaluate={"metrics": ["log_loss"]},
            **sections,
        )
        one, four = (self.ask(f"run job.yaml --workers {count} --threads 1 --speculation off") for count in (1, 4))
        self.assertEqual(four["model"]["sha256"], one["model"]["sha256"])
        training = next(phase for phase in four["work"] if phase["phase"] == "train")
        self.assertEqual(len(training["shards"]), 4)
        return training

    def test_the_coordinator_receives_each_gradient_once(self):
        rng, slots = np.random.default_rng(1), 1 << 17
        rows = pd.DataFrame({"a": rng.integers(0, 5000, 12_000), "b": rng.integers(0, 90, 12_000)})
        rows["y"] = (np.sin(rows.a) + np.cos(rows.b) + rng.normal(size=len(rows)) > 0).astype("int8")
        features = [{"hash": {"columns": ["a", "b"], "size": slots}}]
        train = {"algorithm": "logistic_regression", "max_iterations": 2}
        training = self.train_on_one_and_four(rows, shard_rows=1000, features=features, train=train)
        # The first step has two vectors. Four workers that sent their own partials would send at least four per step.
        self.assertLess(training["bytes_sent"], 1.1 * 8 * slots * (training["steps"]["count"] + 1))
        # Each of them sends at least a bit per slot to the three other owners.
        self.assertGreater(training["peer_bytes"], 3 * slots / 8)

    def test_the_forest_workload_sends_at_most_five_times_its_bins_in_full_tier(self):
        rng = np.random.default_rng(4)
        rows = pd.DataFrame(rng.normal(size=(400_000, 28)).astype("float32")).add_prefix("x")
        bin_bytes = rows.size
        rows["y"] = (rows.sum(axis=1) / 4 + rng.logistic(size=len(rows)) > 0).astype("int8")
        rows.to_parquet(self.folder / "rows.parquet", index=False, row_group_size=65_536)
        train = {"algorithm": "random_forest", "task": "binary", "trees": 30, "max_depth": 14}
        train |= {"max_bins": 255, "min_samples_leaf": 1, "colsample_bynode": 5 / 28}
        self.write("forest", tables={"rows": "rows.parquet"}, columns={"target": "y"}, train=train)
        work = self.ask("run forest.yaml --workers 2 --threads 1 --speculation off")["work"]
        training = next(phase for phase in work if phase["phase"] == "train")
        self.assertGreater(training["peer_bytes"], bin_bytes / 2)
        self.assertLessEqual(sum(phase["peer_bytes"] + phase["bytes_sent"] for phase in work), 5 * bin_bytes)

    def test_the_coordinator_receives_splits_instead_of_histograms_in_full_tier(self):
        rng = np.random.default_rng(2)
        rows = pd.DataFrame(rng.normal(size=(48_000, 90)).astype("float32")).add_prefix("x")
        rows["y"] = (rows.x0 * rows.x1 + rows.x77 + rng.normal(size=len(rows)) > 0).astype("int8")
        train = {"algorithm": "gradient_boosting", "task": "binary", "trees": 2}
        training = self.train_on_one_and_four(rows, shard_rows=4000, train=train)
        # The sample for the bins alone has more than one byte per value.
        self.assertLess(training["bytes_sent"], rows.size / 4)

    def test_the_coordinator_receives_profiles_instead_of_sampled_rows_in_full_tier(self):
        # The columns make two steps, and both are large enough for the exchange.
        rng = np.random.default_rng(3)
        rows = pd.DataFrame(rng.normal(size=(8_000, 125))).add_prefix("x")
        rows["x3"], rows["x100"] = rows.x3.round(), rows.x100.where(rows.x100 > -1)
        rows["y"] = rows.x0 + rng.normal(size=len(rows))
        rows.to_parquet(self.folder / "wide.parquet", index=False, row_group_size=1000)
        train = {"algorithm": "linear_regression", "solver": "lbfgs", "max_iterations": 1}
        sections = {"columns": {"target": "y"}, "shard_rows": 1000, "train": train, "publish": {"model": "wide"}}
        self.write("wide", tables={"rows": "wide.parquet"}, features=[{"impute": "x100"}], **sections)
        profiles, sent = [], []
        for count in (1, 4):
            result = self.ask(f"run wide.yaml --workers {count} --threads 1 --speculation off --store store{count}")
            store = self.folder / f"store{count}"
            record = json.loads((store / "models/wide/000001.json").read_text())
            profiles.append(json.loads((store / f"objects/{record['training_profile']}.json").read_text()))
            sent.append(next(phase["bytes_sent"] for phase in result["work"] if phase["phase"] == "profile"))
        self.assertEqual(profiles[0], profiles[1])
        self.assertLess(sent[1], sent[0] / 4)
        columns = {column["name"]: column for column in profiles[1]["columns"]}
        for name in ("x0", "x3", "x63", "x64", "x100", "x124"):
            found, values = columns[name], rows[name]
            self.assertEqual((found["missing"], found["distinct"]), (values.isna().sum(), values.nunique()), name)
            self.assertAlmostEqual(found["numbers"]["mean"], values.mean(), places=6)
            self.assertAlmostEqual(found["numbers"]["quantiles"][10], values.median(), places=6)
