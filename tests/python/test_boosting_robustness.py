"""Default boosting at its size thresholds, and with related rows, unseen categories and extreme weights.

The bounds follow from the formulas that generate the rows. Most fits have few trees, to keep them cheap.
"""

import json

import numpy as np
import onnxruntime
import pandas as pd
import pyarrow as pa
from numpy.testing import assert_allclose
from program import Case, stream


def name(codes):
    return [f"c{code}" for code in codes]


def generate_shops(shops, rows_per_shop, slope=0, level=0):
    """Each half has the given rows per shop. The noise is 1, and the shops' slopes and levels have these deviations."""
    random = np.random.default_rng(0)
    shop = np.tile(np.arange(shops), 2 * rows_per_shop)
    x = random.normal(size=len(shop))
    effect = random.permutation(np.linspace(-(3**0.5), 3**0.5, shops))[shop]
    noise = random.normal(size=(2, len(shop) // 2))
    noise /= noise.std(axis=1, keepdims=True)
    return pd.DataFrame({"shop": name(shop), "x": x, "y": effect * (slope * x + level) + noise.ravel()})


def generate_orders():
    """Returns five equal lines for each order. The noise is 1, and a constant has the RMSE 2.4."""
    random = np.random.default_rng(0)
    orders = pd.DataFrame(random.normal(size=(1200, 3))).add_prefix("x").assign(order_id=name(range(1200)))
    orders["y"] = 2 * orders["x0"] + orders["x1"] + random.normal(size=1200)
    return orders.loc[orders.index.repeat(5)]


class Fits(Case):
    def fit(self, rows, roles=None, split=None, model="fit", **params):
        """By default, the second half of the rows is the test split. A parameter that is `None` is left out."""
        if not split:
            rows = rows.assign(part=np.where(np.arange(len(rows)) < len(rows) / 2, "train", "test"))
        train = {"algorithm": "gradient_boosting", "task": "regression", "trees": 25} | params
        train = {key: value for key, value in train.items() if value is not None}
        columns = {"target": "y"} | (roles or {})
        return self.train(model, rows, columns=columns, split=split or {"column": "part"}, train=train)

    def measure(self, rows, **settings):
        metrics = self.fit(rows, **settings)["metrics"]["test"]
        return metrics.get("rmse", metrics.get("log_loss"))

    def predict(self, rows, flags=""):
        output = self.sheaf(f"predict fit@latest --input - --to - {flags}", given=stream(rows)).stdout
        return pa.ipc.open_stream(output).read_pandas()


class Thresholds(Fits):
    def assert_no_cliff(self, tables, bound, **settings):
        losses = [self.measure(rows, **settings) for rows in tables]
        self.assertLess(max(losses), min(bound, 1.1 * min(losses)), losses)

    def test_a_slope_for_each_category(self):
        for shops, rows_per_shop, trees in ((4, 200, None), (64, 120, 50), (255, 60, 50)):
            with self.subTest(shops):
                tables = [generate_shops(count, rows_per_shop, slope=3) for count in (shops, shops + 1)]
                self.assert_no_cliff(tables, 1.4, trees=trees)

    def test_rare_categories_around_64(self):
        self.assert_no_cliff([generate_shops(shops, 6, level=3) for shops in (64, 65)], 1.4)

    def test_rows_per_category(self):
        # Splits start at about 10 rows. Cross-fitting ends at about 14.
        for shops, sizes in ((60, (9, 10)), (70, (9, 12)), (70, (13, 16))):
            self.assert_no_cliff([generate_shops(shops, rows, level=3) for rows in sizes], 1.3)

    def test_a_hundredth_of_the_rows_in_rare_categories(self):
        rows = generate_shops(10, 100, level=3)
        position = rows.index % 1000
        self.assert_no_cliff(
            [rows.assign(shop=rows["shop"].mask(position < rare, name(10 + position % 20))) for rare in (10, 11)], 1.3
        )

    def test_categories_that_are_one_group(self):
        tables = [generate_shops(140, rows, level=3)[: 140 * rows] for rows in (9, 10)]
        new_shops = [rows.assign(owner=rows["shop"]).sort_values("shop") for rows in tables]
        self.assert_no_cliff(new_shops, 3.5, roles={"group": "owner"})

    def test_known_categories_that_are_one_group(self):
        tables = [generate_shops(shops, 30, level=3) for shops in (64, 65)]
        owned = [rows.assign(owner=rows["shop"]) for rows in tables]
        self.assert_no_cliff(owned, 1.4, roles={"group": "owner"}, trees=100)

    def test_categories_that_are_copies_of_one_row(self):
        rows = generate_shops(70, 1, level=3)[:70]
        tables = [pd.concat([rows] * 2 * copies, ignore_index=True) for copies in (99, 100)]
        # Only the test rows have noise, since the training rows must be copies.
        noisy = [t.assign(y=t["y"] + (t.index >= len(t) / 2) * (t.index // 70 % 2 * 2 - 1)) for t in tables]
        self.assert_no_cliff(noisy, 1.4, trees=100)

    def test_classes(self):
        # The shop determines the class of four rows in five, and a constant has the log loss 3.
        shop = np.arange(1680) % 140
        random = np.random.default_rng(0)
        label = np.where(random.random(1680) < 0.8, shop, random.integers(420, size=1680))
        tables = [pd.DataFrame({"shop": name(shop), "y": label % classes}) for classes in (20, 21)]
        self.assert_no_cliff(tables, 1.5, task="multiclass", trees=12)

    def test_the_budget_of_statistics(self):
        # With 255 classes, it ends at 4,096 shops. The shop determines one of four frequent classes: ln 4 is 1.39.
        def generate(shops):
            row = np.arange(10 * shops)
            return pd.DataFrame({"shop": name(row % shops), "y": np.where(row < 255, row, row % shops % 4)})

        self.assert_no_cliff([generate(4095), generate(4097)], 1, task="multiclass", trees=3)

    def test_the_number_of_categories_with_splits(self):
        self.assert_no_cliff([generate_shops(shops, 16, level=3) for shops in (4070, 4090)], 1.3)

    def test_features(self):
        random = np.random.default_rng(0)
        rows = pd.DataFrame(random.normal(size=(2000, 33))).add_prefix("x")
        y = 2 * rows["x0"] + random.normal(size=2000)
        self.assert_no_cliff([rows.iloc[:, :count].assign(y=y) for count in (31, 33)], 1.2)

    def test_rows(self):
        def plan(count):
            pd.DataFrame(np.zeros((count, 2), np.int8), columns=["x", "y"]).to_parquet(self.folder / "size.parquet")
            train = {"algorithm": "gradient_boosting", "task": "regression"}
            self.write("size", tables={"rows": "size.parquet"}, columns={"target": "y"}, train=train)
            return self.ask("plan size.yaml")["adaptive_defaults"]

        # The parameters for each size are tried on one small table, with a twentieth of their trees.
        rows = generate_shops(100, 6, level=3)
        for limit in (10_000, 100_000, 1_000_000, 5_000_000):
            with self.subTest(limit):
                plans = [plan(limit - 1), plan(limit + 1)]
                below, above = (self.measure(rows, **params | {"trees": params["trees"] // 20}) for params in plans)
                assert_allclose(above, below, rtol=0.01)


class RelatedRows(Fits):
    def assert_no_leak(self, result):
        self.assertLess(result["metrics"]["test"]["rmse"], 1.35)
        self.assertRegex(str(result["warnings"]), "held-out rows have a category of `order_id` that no training row")
        job = json.loads((self.folder / "fit.yaml").read_text())
        self.write(**job, shard_rows=1024)
        runs = [self.ask(f"run fit.yaml --workers {count} --set train.trees=3") for count in (1, 3)]
        self.assertEqual(runs[0]["model"]["sha256"], runs[1]["model"]["sha256"])
        self.assertIn("held-out rows", str(runs[1]["warnings"]))

    def test_order_ids_in_a_split_by_time(self):
        rows = generate_orders().assign(line=np.arange(6000) % 5 / 2)
        rows["day"] = pd.to_datetime(rows.index, unit="D")
        self.assert_no_leak(self.fit(rows, {"time": "day"}, {"by": "time", "test": 0.5}))

    def test_copies_of_rows(self):
        self.assert_no_leak(self.fit(generate_orders()))

    def test_groups_share_a_fold_and_other_columns_keep_their_statistics(self):
        random = np.random.default_rng(1)
        item = random.integers(500, size=6000)
        rows = generate_orders().assign(item=name(item))
        rows = rows.assign(customer=rows.index // 2, y=rows["y"] + random.normal(0, 3, 500)[item])
        # Without the item, the RMSE is above 3.
        self.assertLess(self.measure(rows, roles={"group": "customer"}), 1.9)

    def test_a_product_that_determines_its_attribute_and_price(self):
        random = np.random.default_rng(0)
        product = random.integers(300, size=4500)
        attribute, price = random.normal(size=(2, 300))[:, product]
        # A constant has the RMSE 3, and LightGBM about 1.9.
        rows = pd.DataFrame({"product": name(product), "x": attribute, "y": 3 * price})
        self.assertLess(self.measure(rows, trees=100), 1)

    def test_rows_that_are_equal_by_chance_are_not_copies(self):
        rows = generate_shops(200, 6, level=3)
        rows = rows.assign(x=np.sin(rows.index % 200), y=rows["y"].round())
        self.assertLess(self.measure(rows), 1.4)


class UnseenCategories(Fits):
    def generate(self, devices):
        random = np.random.default_rng(0)
        missing = random.random(6000) < 0.15
        device = pd.Series(name(random.integers(devices, size=6000))).mask(missing)
        return pd.DataFrame({"device": device, "y": random.random(6000) < np.where(missing, 0.9, 0.05)})

    def test_a_missing_device_is_not_a_new_device(self):
        new = pd.DataFrame({"device": [None, "new"]})
        forest = {"algorithm": "random_forest", "trees": 3}
        cases = [(4000, {}), (4000, {"category_statistics": False}), (1, {}), (3, forest)]
        for devices, params in [*cases, (1, forest | {"task": "multiclass"})]:
            with self.subTest(devices=devices, **params):
                self.assertLess(self.measure(self.generate(devices), **{"task": "binary"} | params), 0.28)
                assert_allclose(self.predict(new).iloc[:, -1], [0.9, 0.05], atol=0.05)

    def test_training_scoring_contributions_and_onnx_agree(self):
        rows = generate_shops(300, 14, slope=1, level=2).sample(frac=1, random_state=0, ignore_index=True)
        rows["shop"] = rows["shop"].mask(rows["y"] > 4).mask(rows.index % 50 == 0, name(-rows.index))
        result = self.fit(rows, split={"validation": 0.5}, monotone={"x": 1})
        assert_allclose(2 * result["training"]["validation_loss"][-1], result["metrics"]["validation"]["rmse"] ** 2)
        new = rows[["shop", "x"]][:400].astype({"x": np.float32}).astype({"x": float})
        scored = self.predict(new, "--explain")
        assert_allclose(scored[["contribution_shop", "contribution_x", "base_value"]].sum(axis=1), scored["prediction"])
        self.assertTrue((self.predict(new.assign(x=new["x"] + 0.5))["prediction"] >= scored["prediction"]).all())

        self.sheaf("models export fit@latest --format onnx --out fit.onnx")
        session = onnxruntime.InferenceSession(self.folder / "fit.onnx")
        shops = json.loads(session.get_modelmeta().custom_metadata_map["sheaf.features"])[0]["values"]
        self.assertLess(set(shops), set(rows["shop"]))
        features = new.assign(shop=np.where(new["shop"].isna(), np.nan, pd.Index(shops).get_indexer(new["shop"])))
        exported = session.run(None, {"features": features.to_numpy(np.float32)})[-1]
        assert_allclose(exported[:, 0], scored["prediction"], atol=1e-5)


class Settings(Fits):
    def test_a_warm_start_on_new_rows_does_no_harm(self):
        random = np.random.default_rng(0)
        x, shop = random.normal(size=(9000, 3)), random.integers(600, size=9000)
        y = random.random(9000) < 1 / (1 + np.exp(-x[:, 0] - 1.5 * random.normal(size=600)[shop]))
        rows = pd.DataFrame(x).add_prefix("x").assign(shop=name(shop), y=y)
        first = self.measure(pd.concat([rows[:3000], rows[6000:]]), model="warm", task="binary")
        self.assertLess(self.measure(rows[3000:], task="binary", trees=None, warm_start="warm@1"), first)

    def test_other_objectives_learn_rare_categories(self):
        self.assertLess(self.measure(generate_shops(200, 6, level=3), objective="absolute"), 1.4)

    def test_one_extreme_weight_does_not_hide_the_other_rows(self):
        x = np.tile([1.0, -1.0], 1000)
        rows = pd.DataFrame({"x": x, "y": x, "w": np.where(np.arange(2000) == 0, 1e6, 1)})
        for params in ({}, {"learning_rate": 0.3}):
            result = self.fit(rows, {"weight": "w"}, **params)
            self.assertLess(result["metrics"]["test"]["rmse"], 0.02)
            self.assertIn("check `columns.weight`", str(result["warnings"]))

    def test_auto_replaces_default_boosting_only_by_a_margin(self):
        def search(rows):
            auto = {"algorithm": "auto", "trees": None, "algorithms": ["gradient_boosting", "linear"], "trials": 3}
            return self.fit(rows, split={"column": "part", "validation": "validation"}, **auto)["tune"]

        x = np.tile([0.0, 1.0], 50)
        rows = pd.DataFrame({"x": x, "y": x, "part": np.repeat(["train", "validation"], 50)})
        # Only the linear model extrapolates. That is luck if one held-out row shows it, but not if half of them do.
        rows.loc[99, ["x", "y"]] = 3.0
        lucky = search(rows)
        first, second = (trial["metrics"][lucky["metric"]]["mean"] for trial in lucky["trials"][:2])
        self.assertGreater(first, second)
        self.assertEqual((lucky["best"], lucky["trials"][0]["settings"]), (1, {}))
        self.assertFalse(lucky["ensemble"]["selected"])
        rows.loc[75:, ["x", "y"]] = 3.0
        self.assertEqual(search(rows)["trials"][0]["algorithm"], "linear_regression")
