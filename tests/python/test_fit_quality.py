"""A model is better than a constant prediction, or its job says that it is not. scikit-learn is the peer."""

import numpy as np
import pandas as pd
from program import Case
from sklearn.dummy import DummyClassifier, DummyRegressor
from sklearn.ensemble import HistGradientBoostingClassifier
from sklearn.metrics import log_loss, mean_squared_error

# These learners need other inputs than numeric columns, or predict a quantile.
SKIPPED = {"auto", "als", "isotonic_regression", "keras", "quantile_regression", "torch"}
SMALL = {"random_forest": {"trees": 10}, "extra_trees": {"trees": 10}, "mlp": {"epochs": 3}}


def generate(seed, task, size=2000, level=-4):
    """Returns a rare class or a heavy-tailed target, with a heavy-tailed column and one that is almost constant."""
    random = np.random.default_rng(seed)
    x, is_test = random.normal(size=(size, 2)), np.arange(size) % 2 == 1
    rare = np.where(random.random(size) < 0.004, np.where(is_test, 1, 0.01), 0)
    rows = pd.DataFrame({"a": x[:, 0], "b": x[:, 1], "tail": random.standard_t(1.5, size), "rare": rare})
    signal = x[:, 0] - 0.5 * x[:, 1]
    is_positive = random.random(size) < 1 / (1 + np.exp(-level - signal))
    targets = {
        "regression": signal + random.standard_t(2.5, size),
        "binary": is_positive.astype(int),
        "multiclass": np.where(is_positive, 2, signal + random.normal(size=size) > 0),
    }
    return rows.assign(y=targets[task], part=np.where(is_test, "test", "train"))


def compute_loss(model, rows, task):
    train, test = (rows[rows["part"] == part].drop(columns="part") for part in ("train", "test"))
    model.fit(train.drop(columns="y"), train["y"])
    if task == "regression":
        return mean_squared_error(test["y"], model.predict(test.drop(columns="y")))
    return log_loss(test["y"], model.predict_proba(test.drop(columns="y")))


class FitQuality(Case):
    def fit(self, rows, train, **sections):
        sections = {"columns": {"target": "y"}, "split": {"by": "column", "column": "part"}} | sections
        return self.train("fit", rows, train=train, **sections)

    def check_every_learner(self, task):
        rows, metric = generate(70, task), "mse" if task == "regression" else "log_loss"
        constant = compute_loss(DummyRegressor() if task == "regression" else DummyClassifier(), rows, task)
        listed = self.ask("algorithms")
        learners = [entry for entry in listed if task in entry["tasks"] and entry["name"] not in SKIPPED]
        self.assertGreater(len(learners), 5)
        for entry in learners:
            with self.subTest(entry["name"]):
                train = {"algorithm": entry["name"], **SMALL.get(entry["name"], {})}
                if any(param["name"] == "task" for param in entry["parameters"]):
                    train["task"] = task
                if entry["name"] == "naive_bayes":
                    train["model_type"] = "gaussian"
                if entry["name"] == "generalized_linear_model":
                    train["family"] = "gaussian" if task == "regression" else "binomial"
                result = self.fit(rows, train, evaluate={"metrics": [metric]})
                loss = result["metrics"]["test"][metric]
                is_reported = any("worse than a constant" in warning for warning in result["warnings"])
                self.assertTrue(loss > constant if is_reported else loss < 1.1 * constant, (loss, constant))
                self.assertFalse(is_reported and result["training"]["converged"])

    def test_every_regressor(self):
        self.check_every_learner("regression")

    def test_every_binary_classifier(self):
        self.check_every_learner("binary")

    def test_every_multiclass_classifier_in_full_tier(self):
        self.check_every_learner("multiclass")

    def test_boosting_of_a_rare_class_does_not_diverge_whatever_the_unit_of_the_weights(self):
        rows = generate(71, "binary", 20_000, -7)
        train = {"algorithm": "gradient_boosting", "task": "binary", "trees": 100, "learning_rate": 0.1}
        peer = compute_loss(HistGradientBoostingClassifier(l2_regularization=10, early_stopping=False), rows, "binary")
        result = self.fit(rows, train)
        self.assertLess(result["metrics"]["test"]["log_loss"], 1.05 * peer)
        self.assertEqual(max(result["training"]["loss"]), result["training"]["loss"][0])
        weighted = self.fit(
            rows.assign(w=2.0**-10), train | {"min_child_weight": 0}, columns={"target": "y", "weight": "w"}
        )
        self.assertLess(weighted["training"]["loss"][-1], 1.1 * result["training"]["loss"][-1])
        unbounded = self.fit(rows, train | {"l2": 0, "max_delta_step": 0, "learning_rate": 0.5, "trees": 20})
        self.assertIn("training diverged", str(unbounded["warnings"]))
        self.assertFalse(unbounded["training"]["converged"])

    def test_categories_that_trees_ignore_are_reported(self):
        rows = generate(72, "regression").assign(postcode=[f"p{row // 6}" for row in range(2000)])
        train = {"algorithm": "gradient_boosting", "task": "regression", "trees": 2, "category_statistics": False}
        result = self.fit(rows, train)
        self.assertIn("1000 of 1000 training rows have a category of `postcode`", str(result["warnings"]))

    def test_a_factorization_machine_does_not_inflate_rare_values(self):
        rows = generate(73, "regression", 600).drop(columns="tail")
        for column in range(30):
            rows[f"pixel{column}"] = np.select([rows.index == 2 * column, rows.index == 2 * column + 1], [0.3, 1], 0)
        constant = compute_loss(DummyRegressor(), rows, "regression")
        # The test values are far outside the training range. Standardizing them gave three times the constant's loss.
        for options, limit in (({}, 2 * constant), ({"standardization": False}, constant)):
            train = {"algorithm": "factorization_machine", "task": "regression", **options}
            result = self.fit(rows.drop(columns="rare"), train, evaluate={"metrics": ["mse"]})
            self.assertLess(result["metrics"]["test"]["mse"], limit, options)

    def test_an_unpenalized_factorization_machine_does_not_prefer_rare_features(self):
        random, shape = np.random.default_rng(75), (200, 300)
        rows = pd.DataFrame((random.random(shape) < np.geomspace(0.01, 0.5, 300)) * random.random(shape)).add_prefix(
            "p"
        )
        rows["y"] = rows.iloc[:, -10:].sum(axis=1) + random.normal(0, 0.3, 200)
        rows["part"] = np.where(rows.index < 100, "train", "test")
        train = {"algorithm": "factorization_machine", "task": "regression", "epochs": 30, "init_std": 0.01}
        train |= {"l2": 0, "factor_l2": 0, "standardization": False}
        found = self.fit(rows, train, evaluate={"metrics": ["mse"]})["metrics"]["test"]["mse"]
        self.assertLess(found, compute_loss(DummyRegressor(), rows, "regression"))

    def test_constant_columns_get_one_warning_and_the_inner_classifier_accepts_aliases(self):
        rows = generate(74, "multiclass").assign(**{f"blank{column}": 0.0 for column in range(9)})
        train = {"algorithm": "one_vs_rest", "classifier": {"algorithm": "logistic_regression", "fitIntercept": True}}
        warnings = self.fit(rows, train, features=[{"min_max": "*"}])["warnings"]
        (warning,) = [warning for warning in warnings if "scaled to 0" in warning]
        self.assertIn("`blank2` and 6 more", warning)

    def test_a_penalized_fit_has_deviances_but_no_standard_errors(self):
        rows = generate(75, "regression")
        result = self.fit(rows, {"algorithm": "linear_regression", "l2": 0.3, "summary": True})
        y, summary = rows["y"][rows["part"] == "train"], result["summary"]
        self.assertAlmostEqual(summary["null_deviance"] / ((y - y.mean()) ** 2).sum(), 1)
        self.assertAlmostEqual(summary["deviance"] / len(y), result["metrics"]["train"]["rmse"] ** 2, 5)
        self.assertEqual({term["standard_error"] for term in summary["terms"]}, {None})
