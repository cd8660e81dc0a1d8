"""Adaptive defaults of boosting, target statistics of categories, and explanations of ensembles."""

import itertools
import json

import lightgbm
import numpy as np
import onnxruntime
import pandas as pd
import pyarrow as pa
from numpy.testing import assert_allclose
from program import Case, stream

BOOSTING = {"algorithm": "gradient_boosting", "task": "regression"}
ENCODED = BOOSTING | {"trees": 12, "learning_rate": 0.3, "max_leaves": 8, "category_statistics": True}


def generate(size=2400):
    """Returns six training rows for each shop. The variances of the shop, `x` and the noise are 4, 1 and 0.25."""
    random = np.random.default_rng(72)
    shop, x = np.arange(size) // 8, random.integers(-6, 7, size) / 4
    y = random.normal(0, 2, size)[shop] + x + random.normal(0, 0.5, size)
    part = np.where(np.arange(size) % 4 == 0, "test", "train")
    return pd.DataFrame({"shop": [f"s{number}" for number in shop], "x": x, "y": y, "part": part})


ROWS = generate()
NEW = pd.concat([ROWS[::16], pd.DataFrame({"shop": [None, "new"], "x": 0.5})], ignore_index=True)[["shop", "x"]]


class Fits(Case):
    def fit(self, name, rows, train, **sections):
        sections = {"columns": {"target": "y"}, "split": {"by": "column", "column": "part"}} | sections
        return self.train(name, rows, train=train, **sections)

    def predict(self, name, rows, flags=""):
        output = self.sheaf(f"predict {name}@latest --input - --to - {flags}", given=stream(rows)).stdout
        return pa.ipc.open_stream(output).read_pandas()


class CategoryStatistics(Fits):
    def run_onnx(self, name):
        self.sheaf(f"models export {name}@latest --format onnx --out {name}.onnx")
        session = onnxruntime.InferenceSession(self.folder / f"{name}.onnx")
        shops = json.loads(session.get_modelmeta().custom_metadata_map["sheaf.features"])[0]["values"]
        features = NEW.assign(shop=NEW["shop"].map({shop: code for code, shop in enumerate(shops)}))
        return session.run(None, {"features": features.to_numpy(np.float32)})[-1]

    def test_rare_categories_are_learned_identically_on_one_and_three_workers(self):
        train = ENCODED | {"random_thresholds": 0.3, "noise_penalty": 1, "relative_l2": 3}
        result = self.fit("shops", ROWS, train, shard_rows=512)
        # The best possible RMSE is 0.5, and 2 without the shop.
        self.assertLess(result["metrics"]["test"]["rmse"], 0.85)
        self.assertEqual(result["warnings"], [])
        self.assertEqual([name for name, _ in result["features"]["largest"]], ["shop", "x"])
        self.assertEqual(self.ask("run shops.yaml --workers 3")["model"]["sha256"], result["model"]["sha256"])

    def test_a_rows_own_target_does_not_leak(self):
        rows = ROWS.assign(
            shop=[f"s{row // 2}" for row in ROWS.index], y=ROWS["y"].sample(frac=1, random_state=1).values
        )
        losses = self.fit("noise", rows, ENCODED)["training"]["loss"]
        # Means that include the row would explain two thirds of the variance.
        self.assertGreater(losses[-1], 0.85 * losses[0])

    def test_warm_starts_can_be_explained_and_exported_in_full_tier(self):
        rows = ROWS.assign(part=ROWS["part"].replace("test", "validation"))
        self.fit("warm", rows, ENCODED | {"trees": 2})
        self.fit("warm", rows, BOOSTING | {"trees": 1, "cat_smooth": 1, "warm_start": "warm@1"})
        result = self.fit("warm", rows[800:], ENCODED | {"warm_start": "warm@2"})
        # The loss comes from the bins of training, and the metric from the stored model.
        assert_allclose(2 * result["training"]["validation_loss"][-1], result["metrics"]["validation"]["rmse"] ** 2)
        scored = self.predict("warm", NEW, "--explain")
        assert_allclose(scored[["contribution_shop", "contribution_x", "base_value"]].sum(axis=1), scored["prediction"])
        self.assertGreater(scored["contribution_shop"].std(), scored["contribution_x"].std())
        assert_allclose(self.run_onnx("warm")[:, 0], scored["prediction"], atol=1e-5)

    def test_every_class_gets_a_statistic_whatever_the_unit_of_the_weights(self):
        rows = ROWS.assign(y=ROWS.index // 8 % 3)
        train = ENCODED | {"task": "multiclass", "trees": 3, "relative_l2": 3}
        self.assertEqual(self.fit("classes", rows, train)["metrics"]["test"]["accuracy"], 1)
        self.fit("weighted", rows.assign(w=1024.0), train, columns={"target": "y", "weight": "w"})
        assert_allclose(self.run_onnx("classes"), self.predict("weighted", NEW).filter(like="probability_"), atol=1e-5)

    def test_auto_finds_a_combination_of_categories_in_full_tier(self):
        # Every shop and every item has the mean 0, so only their pairs predict the target.
        shop, shift = np.arange(1760) // 16, np.arange(1760) // 8 % 2
        rows = pd.DataFrame({'The "shop"': [f"s{number}" for number in shop], "Item.id": (shop + shift) % 110})
        rows = rows.assign(y=2.0 * shift - 1, part=np.tile(["train"] * 6 + ["validation", "test"], 220))
        rows["y"] += np.random.default_rng(5).normal(0, 0.2, len(rows))
        train = {"algorithm": "auto", "algorithms": ["gradient_boosting"], "trials": 3}
        result = self.fit("pairs", rows, train, columns={"target": "y", "categorical": ["Item.id"]})
        self.assertLess(result["metrics"]["test"]["rmse"], 0.3)
        contributions = self.predict("pairs", rows[::40], "--explain").filter(like="contribution_")
        self.assertIn(" + ", contributions.std().idxmax())


class AdaptiveDefaults(Fits):
    def test_the_noise_penalty_is_proportional_to_the_number_of_features(self):
        def fit_losses(penalty, **columns):
            train = BOOSTING | {"trees": 3, "noise_penalty": penalty}
            return self.fit("narrow", ROWS.drop(columns="shop").assign(**columns), train)["training"]["loss"]

        with_copy = fit_losses(64, copy=ROWS["x"])
        assert_allclose(fit_losses(128), with_copy, rtol=1e-9)
        self.assertLess(fit_losses(64)[-1], with_copy[-1])

    def test_the_planned_defaults_are_used_and_beat_lightgbm_on_a_noisy_table(self):
        random = np.random.default_rng(3)
        rows = pd.DataFrame(random.normal(size=(1200, 4))).add_prefix("x")
        y = rows["x0"] + random.normal(0, 2, 1200)
        result = self.fit("noisy", rows.assign(y=y, part=np.repeat(["train", "test"], 600)), BOOSTING)
        peer = lightgbm.LGBMRegressor(verbose=-1, n_jobs=1).fit(rows[:600], y[:600]).predict(rows[600:])
        self.assertLess(result["metrics"]["test"]["rmse"] ** 2, np.mean((peer - y[600:]) ** 2))
        chosen = result["training"]["adaptive_defaults"]
        self.assertEqual(self.ask("plan noisy.yaml")["adaptive_defaults"], chosen)
        self.assertEqual(result["training"]["iterations"], chosen["trees"])
        self.assertEqual(self.ask("models show noisy@1")["parameters"], chosen | {"task": "regression"})

    def test_written_and_searched_parameters_take_precedence(self):
        ROWS.to_parquet(self.folder / "rows.parquet")

        def plan(params, **sections):
            sections = {"columns": {"target": "y"}, "split": {"validation": 0.2}} | sections
            self.write("plan", tables={"rows": "rows.parquet"}, train=BOOSTING | params, **sections)
            return self.ask("plan plan.yaml").get("adaptive_defaults", {})

        defaults = plan({})
        for params in ({"trees": 400}, {"learning_rate": 0.07}, {"objective": "huber"}, {"cat_l2": 1}):
            self.assertEqual(plan(params) | params, defaults | params)
        self.assertEqual(plan({}, columns={"target": "y", "group": "shop"}), defaults)
        self.assertEqual(plan({"n_estimators": 100})["learning_rate"], 0.14)
        self.assertEqual(plan({"learning_rate": 0.14})["trees"], 200)
        for params in ({"trees": 100, "learning_rate": 0.1}, {"boosting": "dart"}):
            self.assertEqual(plan(params), {"category_statistics": True}, params)
        names = defaults.keys()
        self.assertEqual(names - plan({}, tune={"space": {"train.learning_rate": [0.1, 0.2]}}), {"learning_rate"})
        self.assertEqual(names - plan({"l2": 1, "max_leaves": 255}), {"relative_l2", "max_leaves", "max_depth"})


class EnsembleExplanations(Fits):
    def test_a_column_changes_in_all_members_together(self):
        rows = ROWS[:160].assign(z=np.random.default_rng(4).normal(size=160))
        rows = rows.assign(y=rows["y"] + 2 * rows["z"])
        steps = [[{"drop": "z"}, {"one_hot": "shop"}], [{"drop": "shop"}, {"standardize": "x"}]]
        result = self.fit(
            "stack",
            rows,
            [{"algorithm": "linear_regression", "l2": 0.001, "features": features} for features in steps],
            split={"by": "column", "column": "part", "folds": 2},
            tune={"stack": True, "metric": "rmse"},
            evaluate={"explain": {"metric": "mse", "repeats": 20, "dependence": ["x", "shop"]}},
        )
        self.assertTrue(result["tune"]["ensemble"]["selected"])
        test = rows[rows["part"] == "test"]

        def predict_with(column, values):
            changed = pd.concat([test.assign(**{column: value}) for value in values], ignore_index=True)
            return self.predict("stack", changed)["prediction"].to_numpy().reshape(len(values), -1)

        explanation = result["explanation"]
        self.assertEqual([curve["feature"] for curve in explanation["dependence"]], ["x", "shop"])
        for curve in explanation["dependence"]:
            assert_allclose(curve["means"][0], predict_with(curve["feature"], curve["values"]).mean(axis=1), atol=1e-5)
        self.assertEqual({entry["feature"] for entry in explanation["importance"]}, {"shop", "x", "z"})
        for entry in explanation["importance"]:
            errors = (predict_with(entry["feature"], test[entry["feature"]]) - test["y"].to_numpy()) ** 2
            assert_allclose(entry["mean"], errors.mean() - errors.diagonal().mean(), atol=3 * entry["std"] / 20**0.5)

    def test_contributions_of_a_factorization_machine_are_shapley_values(self):
        x = pd.DataFrame(np.random.default_rng(6).normal(1, 2, (200, 3)), columns=["a", "b", "c"])
        train = {"algorithm": "factorization_machine", "task": "regression", "epochs": 10}
        self.train("fm", x.assign(y=x["a"] * (x["b"] - x["c"])), columns={"target": "y"}, train=train)
        # The features change from their means to the first row's values, in every order.
        ranks = np.array(list(itertools.permutations(range(3))))
        mixed = [x.iloc[0].where(rank < count, x.mean()) for rank in ranks for count in range(4)]
        scored = self.predict("fm", pd.DataFrame(mixed).reset_index(drop=True), "--explain")
        gains = np.diff(scored["prediction"].to_numpy().reshape(6, 4))
        expected = np.take_along_axis(gains, ranks, axis=1).mean(axis=0)
        assert_allclose(scored.filter(like="contribution_").iloc[-1], expected, atol=1e-5)
        assert_allclose(scored["base_value"], scored["prediction"][0], atol=1e-5)

    def test_contributions_of_different_learners_add_up_in_full_tier(self):
        x = pd.DataFrame(np.random.default_rng(7).normal(size=(900, 3)), columns=["a", "b", "c"])
        learners = [
            {"algorithm": "gradient_boosting", "trees": 20, "max_leaves": 4, "features": [{"keep": "a"}]},
            {"algorithm": "random_forest", "trees": 5, "max_leaves": 4, "features": [{"keep": "b"}]},
            {"algorithm": "factorization_machine", "epochs": 10, "features": [{"keep": "c"}]},
        ]
        cases = [
            ("multiclass", "log_loss", np.digitize(x.sum(axis=1), [-1, 1]), {}, "probability_2", "_2"),
            ("regression", "rmse", x.sum(axis=1) + 10, {"target_transform": "log"}, "prediction", ""),
        ]
        for task, metric, y, roles, output, suffix in cases:
            result = self.fit(
                task,
                x.assign(y=y),
                [learner | {"task": task} for learner in learners],
                columns={"target": "y"} | roles,
                split={"folds": 2},
                tune={"stack": True, "metric": metric},
                predict={"to": f"{task}/", "explain": True},
                shard_rows=256,
            )
            self.assertEqual(len(result["tune"]["ensemble"]["members"]), 3)
            scored = pd.read_parquet(self.folder / task)
            parts = scored[[*(f"contribution{suffix}_{name}" for name in x), f"base_value{suffix}"]]
            assert_allclose(parts.sum(axis=1), scored[output], atol=1e-8)
            self.ask(f"run {task}.yaml --workers 3 --set predict.to={task}-3/")
            pd.testing.assert_frame_equal(pd.read_parquet(self.folder / f"{task}-3"), scored, check_exact=True)
