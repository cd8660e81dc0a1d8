"""Supervised feature steps and splits in jobs without `train`, compared with scikit-learn, SciPy and pandas."""

import re

import numpy as np
import pandas as pd
import pyarrow.dataset as ds
from program import Case
from scipy.stats import chi2_contingency
from sklearn.feature_selection import SelectKBest, f_classif, f_regression
from sklearn.metrics import mutual_info_score
from sklearn.preprocessing import TargetEncoder

NUMBERS = ["linear", "middle", "weak", "noise"]


def make_rows(count=600):
    """Returns rows whose best feature depends on whether `label` is read as classes or as a number."""
    random = np.random.default_rng(11)
    label = random.choice(3, count, p=[0.5, 0.3, 0.2])
    shop = random.integers(0, 6, count)
    return pd.DataFrame(
        {
            "id": np.arange(count),
            "label": label.astype("float64"),
            "linear": 0.6 * label + random.normal(size=count),
            "middle": 3.0 * (label == 1) - 0.8 * (label == 2) + random.normal(size=count),
            "weak": 0.3 * label + random.normal(size=count),
            "noise": random.normal(size=count),
            "shop": [f"s{code}" for code in shop],
            "tier": np.where(random.random(count) < 0.6, label, random.integers(0, 3, count)).astype(str),
            "bought": np.where(random.random(count) < 0.15 + 0.12 * shop, "yes", "no"),
            "amount": shop + random.normal(size=count),
        }
    )


class TransformJobs(Case):
    rows = make_rows()

    def transform(self, name, rows, codes=(0,), **sections):
        """Runs a job that writes its features, and returns the process."""
        rows.to_parquet(self.folder / f"{name}.parquet", index=False)
        self.write(name, tables={"rows": f"{name}.parquet"}, write={"features": name}, **sections)
        return self.sheaf(f"run {name}.yaml --workers 1", codes)

    def features(self, name):
        return ds.dataset(self.folder / name).to_table().to_pandas().sort_values("id", ignore_index=True)

    def test_select_matches_select_k_best(self):
        rows = self.rows[["id", "label", *NUMBERS]]
        selections = []
        for name, score, keys in [
            ("classes", f_classif, {"target_type": "categorical"}),
            ("numbers", f_regression, {}),
        ]:
            step = {"select": {"columns": "*", "top": 2, **keys}}
            done = self.transform(name, rows, columns={"key": "id", "target": "label"}, features=[step])
            expected = list(SelectKBest(score, k=2).fit(rows[NUMBERS], rows.label).get_feature_names_out())
            self.assertEqual(list(self.features(name).columns), ["id", "label", *expected])
            self.assertEqual(b"treats target `label` as continuous" in done.stderr, not keys)
            selections.append(expected)
        self.assertNotEqual(*selections)

    def test_select_reads_a_text_target_as_classes(self):
        rows = self.rows[["id", "bought", "shop", "tier"]]
        scores = {
            "test": lambda column: -chi2_contingency(pd.crosstab(rows[column], rows.bought)).pvalue,
            "mutual_information": lambda column: mutual_info_score(rows[column], rows.bought),
        }
        for by, score in scores.items():
            steps = [{"select": {"columns": "*", "top": 1, "by": by}}]
            done = self.transform(by, rows, columns={"key": "id", "target": "bought"}, features=steps)
            self.assertIn(f"dropped {min(['shop', 'tier'], key=score)}", done.stderr.decode())

    def test_target_encode_is_fitted_on_the_training_split(self):
        for target, roles, values in [
            ("amount", {}, self.rows.amount),
            ("bought", {"positive": "yes"}, self.rows.bought == "yes"),
        ]:
            self.transform(
                target,
                self.rows[["id", "shop", target]],
                columns={"key": "id", "target": target, **roles},
                split={"by": "random", "test": 0.3},
                features=[{"target_encode": {"columns": "shop", "smoothing": 5}}],
            )
            written = self.features(target)
            train = written.segment == "train"
            self.assertAlmostEqual(train.mean(), 0.7, delta=0.08)
            encoder = TargetEncoder(smooth=5.0).fit(self.rows[["shop"]][train], values[train])
            expected = encoder.transform(self.rows[["shop"]])[:, 0]
            np.testing.assert_allclose(written.shop[~train], expected[~train], rtol=1e-6)
            # Training rows are cross-fitted, so they differ from the encoding that all of them give.
            self.assertGreater(np.abs(written.shop[train] - expected[train]).max(), 1e-3)

    def test_woe_reads_a_numeric_target_as_two_classes(self):
        rows = self.rows[["id", "shop"]].assign(bought=(self.rows.bought == "yes").astype("float64"))
        steps = [{"woe": {"columns": "shop", "regularization": 0}}]
        roles = {"key": "id", "target": "bought"}
        self.transform("woe", rows, columns=roles, split={"by": "stratified", "test": 0.25}, features=steps)
        written = self.features("woe")
        train = written.segment == "train"
        shares = pd.crosstab(rows.shop[train], rows.bought[train], normalize="columns")
        expected = rows.shop.map(np.log(shares[1.0] / shares[0.0]))
        np.testing.assert_allclose(written.shop[~train], expected[~train], rtol=1e-6)

    def test_stratified_split_takes_floats_with_integer_values(self):
        segments = []
        for dtype in ["int64", "float32", "float64"]:
            rows = self.rows[["id", "label", "noise"]].astype({"label": dtype})
            split = {"by": "stratified", "test": 0.2}
            self.transform(dtype, rows, columns={"key": "id", "target": "label"}, split=split)
            written = self.features(dtype)
            tested = written[written.segment == "test"].label.value_counts()
            self.assertLessEqual((tested - 0.2 * rows.label.value_counts()).abs().max(), 1)
            segments.append(list(written.segment))
        self.assertEqual(segments[1:], [segments[0]] * 2)

        rows = self.rows[["id", "label", "noise"]].replace({"label": {2.0: 2.5}})
        done = self.transform("halves", rows, (1,), columns={"key": "id", "target": "label"}, split=split)
        self.assertIn("`label` has the value 2.5, but a stratified split needs class labels", done.stderr.decode())

    def test_time_split_reports_the_first_time_of_each_split(self):
        days = pd.date_range("2025-02-03", periods=50, freq="D")
        for name, times in [("dates", days.date), ("times", days + pd.Timedelta(hours=9))]:
            rows = pd.DataFrame({"id": range(50), "at": times, "x": np.arange(50.0)})
            split = {"by": "time", "test": "1w", "validation": "120h", "gap": "2880min"}
            done = self.transform(name, rows, columns={"key": "id", "time": "at"}, split=split)
            segment, at = self.features(name).segment, pd.to_datetime(rows["at"])
            told = re.search(
                r"training uses rows before (\S+), validation begins at (\S+), test begins at (\S+)",
                done.stderr.decode(),
            )
            end, validation, test = (pd.Timestamp(text.rstrip("Z")) for text in told.groups())
            self.assertEqual(list(segment == "train"), list(at < end))
            self.assertEqual(list(segment == "test"), list(at >= test))
            self.assertEqual(at[segment == "validation"].min(), at[at >= validation].min())
            self.assertEqual(segment.value_counts().to_dict(), {"train": 34, "test": 7, "validation": 5, "gap": 4})

    def test_text_only_jobs_count_the_rows_of_each_split(self):
        rows, roles = self.rows[["shop", "tier"]], {"target": "tier"}
        self.transform("text", rows, columns=roles, split={"test": 0.2}, features=[{"one_hot": "shop"}])
        counted = self.ask("run text.yaml --workers 1")["rows"]
        written = ds.dataset(self.folder / "text").to_table().to_pandas()
        self.assertEqual(counted, {"prepared": len(rows), **written.segment.value_counts()})

        done = self.transform("three", rows, (1,), columns=roles, features=[{"target_encode": "shop"}])
        self.assertIn("target `tier` has 3 classes, but the feature steps need two", done.stderr.decode())

    def test_unsuitable_jobs_are_rejected_at_planning(self):
        self.rows[["id", "label", "amount", *NUMBERS]].to_parquet(self.folder / "plain.parquet", index=False)
        select = {"columns": NUMBERS, "top": 1}
        target, regression = {"target": "amount"}, {"algorithm": "linear_regression"}
        for message, sections in [
            ("this step needs a target, and the job has none", {"features": [{"select": select}]}),
            (
                "kmeans does not use one",
                {"columns": target, "features": [{"select": select}], "train": {"algorithm": "kmeans", "k": 2}},
            ),
            (
                "mutual information needs class labels",
                {
                    "columns": target,
                    "features": [{"select": {**select, "by": "mutual_information"}}],
                    "train": regression,
                },
            ),
            (
                "target `amount` is continuous",
                {
                    "columns": target,
                    "features": [{"select": {**select, "target_type": "categorical"}}],
                    "train": regression,
                },
            ),
            ("`split` has no effect without `train`", {"split": {"test": 0.2}, "write": {"prepared": "unused"}}),
            ("`folds` requires a `train` section", {"split": {"folds": 3}, "write": {"features": "unused"}}),
        ]:
            with self.subTest(message):
                self.write("rejected", tables={"rows": "plain.parquet"}, **sections)
                self.assertIn(message, self.sheaf("plan rejected.yaml", (2,)).stderr.decode())
