"""Spark's examples of classification, regression and model selection, as training jobs.

Convex models must agree to 1e-6. Most examples stop after ten iterations, so their estimators are fitted again until
they converge. Other models must predict the example's test rows as well as the reference implementations do.
"""

import numpy as np
import pandas as pd
from pyspark.ml.linalg import Vectors
from sklearn import ensemble, tree
from sklearn.datasets import load_svmlight_file
from sklearn.feature_extraction.text import HashingVectorizer
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.metrics import roc_auc_score, root_mean_squared_error
from sklearn.multiclass import OneVsRestClassifier
from sklearn.svm import SVC
from spark_example_case import SPARK_HOME, SparkExampleCase, assert_close, collect, collect_matrix, expand

BINARY, MULTICLASS, REGRESSION = ({"task": task} for task in ("binary", "multiclass", "regression"))
BOOSTING = {"trees": 10, "learning_rate": 0.1, "max_depth": 5, "growth": "depth_wise", "min_samples_leaf": 1}
SPARK_FM_DEFAULTS = {"init_std": 0.01, "l2": 0, "factor_l2": 0}


def converge(estimator):
    return estimator.copy().setMaxIter(1_000).setTol(0)


def convert_penalty(estimator, count):
    """Returns `l1` and `l2` for Spark's logistic regression, which scales by the sample standard deviation."""
    strength, ratio, correction = estimator.getRegParam(), estimator.getElasticNetParam(), count / (count - 1)
    return {"l1": strength * ratio * correction**0.5, "l2": strength * (1 - ratio) * correction}


def convert_regression_penalty(estimator, rows):
    strength, ratio = estimator.getRegParam(), estimator.getElasticNetParam()
    return {"l1": strength * ratio, "l2": strength * (1 - ratio) / rows["label"].std(ddof=0)}


def select_features(rows):
    return rows.filter(regex=r"^x\d")


def load_regression_rows():
    x, y = load_svmlight_file(str(SPARK_HOME / "data/mllib/sample_linear_regression_data.txt"))
    return pd.DataFrame(x.toarray()).rename(columns="x{:03}".format).assign(label=y)


class Supervised(SparkExampleCase):
    def to_spark(self, rows):
        vectors = map(Vectors.dense, select_features(rows).to_numpy())
        return self.spark.createDataFrame(zip(vectors, rows["label"].tolist(), strict=True), ["features", "label"])

    def assert_coefficients(self, result, coefficients, intercept):
        model = self.show(result)
        assert_close([*pd.Series(model["coefficients"]).sort_index(), model["intercept"]], [*coefficients, intercept])

    def assert_probabilities(self, result, rows, output, column="probability"):
        found = self.predict(result, rows)
        probabilities = found.filter(like="probability")
        assert_close(probabilities, collect_matrix(output, column)[:, -probabilities.shape[1] :])
        assert_close(found[["prediction"]], collect(output.select("prediction")))

    # Convex models

    def test_linear_regression_with_elastic_net(self):
        spark = self.run_example()
        rows, model = expand(spark.training), converge(spark.lr).fit(spark.training)
        result = self.fit(rows, "linear_regression", convert_regression_penalty(spark.lr, rows))
        self.assert_coefficients(result, model.coefficients, model.intercept)
        metrics, summary = result["metrics"]["train"], model.summary
        assert_close([metrics["rmse"], metrics["r2"]], [summary.rootMeanSquaredError, summary.r2])
        assert_close(rows["label"] - self.predict(result, rows)["prediction"], collect(summary.residuals)["residuals"])

    def test_generalized_linear_regression_example(self):
        spark = self.run_example()
        rows = expand(spark.dataset)
        result = self.fit(rows, "generalized_linear_model", {"l2": 0.3 / rows["label"].std(ddof=0)})
        self.assert_coefficients(result, spark.model.coefficients, spark.model.intercept)
        # Sheaf has a summary only for unpenalized fits.
        found = self.fit(rows, "generalized_linear_model", {})["summary"]
        model = spark.glr.copy().setRegParam(0).fit(spark.dataset)
        peer, terms = model.summary, pd.DataFrame(found["terms"])
        # Spark lists the intercept last.
        terms = np.roll(terms[["standard_error", "statistic", "p_value"]], -1, axis=0)
        assert_close(terms.T, [peer.coefficientStandardErrors, peer.tValues, peer.pValues])
        np.testing.assert_allclose(
            [found[key] for key in ("dispersion", "deviance", "null_deviance", "residual_df", "aic")],
            [peer.dispersion, peer.deviance, peer.nullDeviance, peer.residualDegreeOfFreedom, peer.aic],
            rtol=1e-6,
        )

    def assert_logistic_regression(self, estimator, frame, task, **sections):
        """Compares the coefficients and probabilities, and returns the job result and Spark's model."""
        rows, model = expand(frame), converge(estimator).fit(frame)
        result = self.fit(rows, "logistic_regression", task | convert_penalty(estimator, len(rows)), **sections)
        if task == BINARY:
            self.assert_coefficients(result, model.coefficients, model.intercept)
        else:
            found, names = self.show(result)["coefficients"], [*select_features(rows), "intercept"]
            found = np.array([[found[f"{name} ({label})"] for name in names] for label in range(model.numClasses)])
            # Shifting all intercepts does not change a softmax. Spark centers them.
            found[:, -1] -= found[:, -1].mean()
            assert_close(found, np.column_stack([model.coefficientMatrix.toArray(), model.interceptVector]))
        self.assert_probabilities(result, rows, model.transform(frame), model.getProbabilityCol())
        return result, model

    def test_logistic_regression_with_elastic_net(self):
        spark = self.run_example()
        for estimator, task in ((spark.lr, BINARY), (spark.mlr, MULTICLASS)):
            with self.subTest(task):
                self.assert_logistic_regression(estimator, spark.training, task)

    def test_logistic_regression_summary_example(self):
        spark = self.run_example()
        rows, model = expand(spark.training), converge(spark.lr).fit(spark.training)
        train = convert_penalty(spark.lr, len(rows))
        # Spark selects the threshold on the training rows, and Sheaf on the validation rows.
        result = self.fit(
            pd.concat([rows.assign(part="train"), rows.assign(part="validation")]),
            "logistic_regression",
            train,
            split={"column": "part"},
            evaluate={"metrics": ["auc", "f1"], "threshold": {"maximize": "f1"}},
        )
        metrics, peer = result["metrics"]["train"], model.summary
        # Spark's objective includes the penalty, and Sheaf's loss curve does not.
        scaled = pd.Series(self.show(result)["coefficients"]) * select_features(rows).std(ddof=0)
        penalty = train["l1"] * scaled.abs().sum() + train["l2"] / 2 * (scaled**2).sum()
        assert_close(
            [result["training"]["loss"][-1] + penalty, metrics["auc"], metrics["f1"]],
            [peer.objectiveHistory[-1], peer.areaUnderROC, collect(peer.fMeasureByThreshold)["F-Measure"].max()],
        )

    def test_multiclass_logistic_regression_with_elastic_net(self):
        spark, names = self.run_example(), ["accuracy", "precision_weighted", "recall_weighted", "f1_weighted"]
        result, model = self.assert_logistic_regression(
            spark.lr, spark.training, MULTICLASS, evaluate={"metrics": names}
        )
        peer, classes = model.summary, pd.DataFrame(result["classes"]["train"])[["precision", "recall", "f1"]]
        assert_close(classes.T, [peer.precisionByLabel, peer.recallByLabel, peer.fMeasureByLabel()])
        expected = [peer.accuracy, peer.weightedPrecision, peer.weightedRecall, peer.weightedFMeasure()]
        assert_close([result["metrics"]["train"][name] for name in names], expected)

    def test_estimator_transformer_param_example(self):
        spark = self.run_example()
        for estimator in (spark.lr, spark.lr.copy(spark.paramMapCombined)):
            evaluate = {"threshold": estimator.getThreshold()}
            result, model = self.assert_logistic_regression(estimator, spark.training, BINARY, evaluate=evaluate)
            output = model.transform(spark.test)
            self.assert_probabilities(result, expand(spark.test), output, model.getProbabilityCol())

    def test_pipeline_example(self):
        spark = self.run_example()
        rows = collect(spark.training).drop(columns="id")
        model = spark.pipeline.fit(spark.training, {spark.lr.maxIter: 1_000, spark.lr.tol: 0})
        train = convert_penalty(spark.lr, len(rows)) | {"standardization": True, "tolerance": 1e-10}
        result = self.fit(rows, "logistic_regression", train, features=[{"hash_words": "text"}])
        self.assert_probabilities(result, collect(spark.test), model.transform(spark.test))

    def test_one_vs_rest_example(self):
        spark = self.run_example()
        rows, test = expand(spark.train), expand(spark.test)
        # One class is linearly separable, so only a penalized fit has an optimum.
        classifier = converge(spark.lr).setRegParam(0.01)
        output = spark.ovr.copy().setClassifier(classifier).fit(spark.train).transform(spark.test)
        expected = collect(output)
        train = {"classifier": {"algorithm": "logistic_regression"} | convert_penalty(classifier, len(rows))}
        found = self.predict(self.fit(rows, "one_vs_rest", train), test, "--margins")
        assert_close(found.filter(like="margin"), np.stack(expected["rawPrediction"]))
        assert_close(found["prediction"], expected["prediction"])
        # Without a penalty, as in the example, only the classes can be compared.
        peer = OneVsRestClassifier(LogisticRegression(C=np.inf, tol=1e-10, max_iter=1_000))
        classes = peer.fit(select_features(rows), rows["label"]).predict(select_features(test))
        assert_close(self.predict(self.fit(rows, "one_vs_rest", {}), test)["prediction"], classes)

    def test_linearsvc(self):
        """Spark's quasi-Newton solver is not exact for the hinge loss, so LIBSVM gives the optimum."""
        spark = self.run_example()
        rows, strength = expand(spark.training), spark.lsvc.getRegParam()
        x, count = select_features(rows), len(rows)
        scale = x.std().replace(0, 1)
        peer = SVC(kernel="linear", C=1 / (strength * count), tol=1e-12).fit((x - x.mean()) / scale, rows["label"])
        coefficients = peer.coef_[0] / scale
        intercept = peer.intercept_[0] - x.mean() @ coefficients

        def compute_objective(coefficients, intercept):
            hinge = np.maximum(0, 1 - (2 * rows["label"] - 1) * (x @ coefficients + intercept))
            return hinge.mean() + strength / 2 * np.sum((coefficients * scale) ** 2)

        # LIBSVM and Spark minimize the same objective.
        model = spark.lsvcModel
        reached = model.summary().objectiveHistory[-1]
        assert_close(compute_objective(model.coefficients.toArray(), model.intercept), reached)
        self.assertLessEqual(compute_objective(coefficients, intercept), reached)
        result = self.fit(rows, "linear_svm", {"l2": strength * count / (count - 1)})
        self.assert_coefficients(result, coefficients, intercept)
        assert_close(self.predict(result, rows, "--margins")["margin"], x @ coefficients + intercept)

    def test_naive_bayes_example(self):
        spark = self.run_example()
        result = self.fit(expand(spark.train), "naive_bayes", {"prior": "smoothed"})
        assert_close(np.log(self.read_table(result, "classes")["prior"]), spark.model.pi)
        found = self.read_table(result, "features").pivot(index="class", columns="feature", values="log_probability")
        assert_close(found, spark.model.theta.toArray())
        self.assert_probabilities(result, expand(spark.test), spark.predictions)

    def test_isotonic_regression_example(self):
        spark = self.run_example()
        result = self.fit(expand(spark.dataset), "isotonic_regression", {})
        knots = self.read_table(result, "knots")
        assert_close(knots[["boundary", "prediction"]].T, [spark.model.boundaries, spark.model.predictions])
        grid = pd.DataFrame({"x000": np.linspace(-0.1, 1.1, 241)})
        assert_close(self.predict(result, grid)["prediction"], grid["x000"].map(spark.model.predict))

    def test_aft_survival_regression(self):
        spark = self.run_example()
        rows, model = expand(spark.training), converge(spark.aft).fit(spark.training)
        columns = {"target": "label", "event": "censor"}
        result = self.fit(rows, "aft", {"quantiles": spark.quantileProbabilities}, columns=columns)
        found = self.read_table(result, "coefficients").set_index("term")["coefficient"]
        expected = [*model.coefficients, model.intercept, np.log(model.scale)]
        assert_close(found[["x000", "x001", "(intercept)", "(log scale)"]], expected)
        np.testing.assert_allclose(
            self.predict(result, rows)[["time_quantile_0.3", "time_quantile_0.6", "predicted_time"]],
            expand(model.transform(spark.training).select("quantiles", "prediction"), "quantiles"),
            rtol=1e-6,
        )

    # Model selection

    def test_train_validation_split(self):
        """Compares all twelve trials on the same validation rows, and the refitted winner."""
        spark = self.run_example()
        rows = expand(spark.train)
        rows["part"] = np.where(rows.index % 5, "train", "validation")
        train, validation = (rows[rows["part"] == part] for part in ("train", "validation"))
        frame, estimators = self.to_spark(train).cache(), [converge(spark.lr.copy(cell)) for cell in spark.paramGrid]
        errors, learners = [], []
        for estimator in estimators:
            model = estimator.fit(frame)
            predictions = select_features(validation) @ model.coefficients.toArray() + model.intercept
            errors.append(root_mean_squared_error(validation["label"], predictions))
            learner = {"algorithm": "linear_regression", "fit_intercept": estimator.getFitIntercept()}
            learners.append(learner | convert_regression_penalty(estimator, train))
        sections = {"columns": {"target": "label"}, "split": {"column": "part"}, "tune": {"metric": "rmse"}}
        result = self.run_job({"t": rows}, train=learners, publish={}, **sections)
        trials = sorted(result["tune"]["trials"], key=lambda trial: trial["learner"])
        assert_close([trial["metrics"]["rmse"]["mean"] for trial in trials], errors)
        model = estimators[np.argmin(errors)].fit(spark.train)
        self.assert_coefficients(result, model.coefficients, model.intercept)

    def test_cross_validator(self):
        """Sheaf's hash collisions are scikit-learn's, so that gives the scores. Spark gives the predicted classes."""
        spark = self.run_example()
        rows, test = collect(spark.training), collect(spark.test)
        rows["fold"] = rows.pop("id") // 6
        space = {"features.hash_words.size": [10, 100, 1000], "train.l2": [0.1, 0.01]}
        result = self.fit(
            rows,
            "logistic_regression",
            {"tolerance": 1e-10},
            columns={"target": "label", "group": "fold"},
            features=[{"hash_words": {"columns": "text", "signed": False}}],
            tune={"folds": 2, "metric": "auc", "space": space},
        )

        def predict_with_peer(trial, train, new):
            size, l2 = map(trial["settings"].get, space)
            encode = HashingVectorizer(n_features=size, token_pattern=r"\S+", alternate_sign=False, norm=None).transform
            peer = LogisticRegression(C=1 / (l2 * len(train)), solver="newton-cg", tol=1e-12)
            return peer.fit(encode(train["text"]), train["label"]).predict_proba(encode(new["text"]))[:, 1]

        trials, folds = result["tune"]["trials"], [(rows[:6], rows[6:]), (rows[6:], rows[:6])]
        self.assertEqual(len(trials), len(spark.paramGrid))
        scores = [
            np.mean([roc_auc_score(held["label"], predict_with_peer(trial, train, held)) for train, held in folds])
            for trial in trials
        ]
        assert_close([trial["metrics"]["auc"]["mean"] for trial in trials], scores)
        assert_close(scores[0], max(scores))
        found = self.predict(result, test)
        assert_close(found["probability"], predict_with_peer(trials[0], rows, test))
        assert_close(found["prediction"], collect(spark.selected)["prediction"])

    def test_model_selection_random_hyperparameters_example(self):
        """The pyspark package lacks this example, so scikit-learn repeats each trial of a random search."""
        rows = load_regression_rows()
        rows["fold"] = rows.index % 3
        space = {"train.l2": {"log": [0.01, 1]}}
        tune = {"search": "random", "trials": 5, "folds": 3, "metric": "rmse", "prune": False, "space": space}
        columns = {"target": "label", "group": "fold"}
        result = self.fit(rows, "linear_regression", {"standardization": False}, columns=columns, tune=tune)

        def fit_peer(l2, train):
            return Ridge(l2 * len(train)).fit(select_features(train), train["label"])

        errors = {}
        for trial in result["tune"]["trials"]:
            l2, scores = trial["settings"]["train.l2"], []
            for _, held in rows.groupby("fold"):
                predictions = fit_peer(l2, rows.drop(held.index)).predict(select_features(held))
                scores.append(root_mean_squared_error(held["label"], predictions))
            assert_close(sorted(trial["metrics"]["rmse"]["values"]), sorted(scores))
            errors[l2] = np.mean(scores)
        self.assertEqual([0.01 <= l2 <= 1 for l2 in errors], [True] * 5)
        best = fit_peer(min(errors, key=errors.get), rows)
        self.assert_coefficients(result, best.coef_, best.intercept_)

    # Trees, networks and factorization machines

    def assert_test_error(self, spark, algorithm, train, peer=None, **sections):
        """Asserts that the test RMSE, of the classes for a classifier, is within the range of the references.

        Many splits of the example's rows are equally good, so ten seeds of a scikit-learn `peer` join Spark's result.
        """
        rows, test = expand(spark.trainingData), expand(spark.testData)
        errors = [spark.rmse if train["task"] == "regression" else np.sqrt(1 - spark.accuracy)]
        for seed in range(0 if peer is None else 10):
            peer.set_params(random_state=seed).fit(select_features(rows), rows["label"])
            errors.append(root_mean_squared_error(test["label"], peer.predict(select_features(test))))
        found = self.predict(self.fit(rows, algorithm, train, **sections), test)["prediction"]
        self.assertLessEqual(root_mean_squared_error(test["label"], found), max(errors) + 1e-6, errors)

    def assert_same_tree(self, estimator, task):
        """Compares the leaves on rows without tied splits, whose values all get their own bin."""
        rows = load_regression_rows().round(1)
        if task == BINARY:
            rows["label"] = (rows["label"] > 0) * 1.0
        frame = self.to_spark(rows)
        output = type(estimator)(maxDepth=3).fit(frame).transform(frame)
        result = self.fit(rows, "decision_tree", task | {"max_depth": 3})
        assert_close(self.predict(result, rows)["prediction"], collect(output)["prediction"])

    def test_decision_tree_classification_example(self):
        spark, peer = self.run_example(), tree.DecisionTreeClassifier(max_depth=5)
        self.assert_test_error(spark, "decision_tree", BINARY | {"max_depth": 5}, peer)
        self.assert_same_tree(spark.dt, BINARY)

    def test_decision_tree_regression_example(self):
        spark, peer = self.run_example(), tree.DecisionTreeRegressor(max_depth=5)
        self.assert_test_error(spark, "decision_tree", REGRESSION | {"max_depth": 5}, peer)
        self.assert_same_tree(spark.dt, REGRESSION)

    def test_random_forest_classifier_example(self):
        peer = ensemble.RandomForestClassifier(10, max_depth=5)
        self.assert_test_error(self.run_example(), "random_forest", BINARY | {"trees": 10, "max_depth": 5}, peer)

    def test_random_forest_regressor_example(self):
        peer = ensemble.RandomForestRegressor(20, max_depth=5, max_features=1 / 3)
        train = REGRESSION | {"trees": 20, "max_depth": 5, "colsample_bynode": 1 / 3}
        self.assert_test_error(self.run_example(), "random_forest", train, peer)

    def assert_same_boosting(self, spark, task, peer):
        """Compares the test scores with scikit-learn's, because Spark does not shrink its first tree.

        Dozens of pixels give equally good splits, so both get only those that Spark's first tree chose.
        """
        names = [f"x{index:03}" for index in spark.gbtModel.trees[0].featureImportances.indices]
        rows, test = expand(spark.trainingData), expand(spark.testData)
        peer.set_params(n_estimators=10, max_depth=5, random_state=0).fit(rows[names], rows["label"])
        found = self.predict(self.fit(rows, "gradient_boosting", task | BOOSTING, features=[{"keep": names}]), test)
        assert_close(found["prediction"], peer.predict(test[names]))
        if task == BINARY:
            assert_close(found["probability"], peer.predict_proba(test[names])[:, 1])

    def test_gradient_boosted_tree_classifier_example(self):
        self.assert_same_boosting(self.run_example(), BINARY, ensemble.GradientBoostingClassifier())

    def test_gradient_boosted_tree_regressor_example(self):
        self.assert_same_boosting(self.run_example(), REGRESSION, ensemble.GradientBoostingRegressor())

    def test_fm_classifier_example(self):
        train = BINARY | SPARK_FM_DEFAULTS
        self.assert_test_error(self.run_example(), "factorization_machine", train, features=[{"min_max": "*"}])

    def test_fm_regressor_example(self):
        train = REGRESSION | SPARK_FM_DEFAULTS
        self.assert_test_error(self.run_example(), "factorization_machine", train, features=[{"min_max": "*"}])

    def test_multilayer_perceptron_classification(self):
        spark = self.run_example()
        train = MULTICLASS | {"hidden": spark.layers[1:-1], "activation": "tanh", "epochs": 100, "learning_rate": 0.03}
        found = self.fit(expand(spark.train), "mlp", train, expand(spark.test))["metrics"]["test"]["accuracy"]
        self.assertGreaterEqual(found, spark.evaluator.evaluate(spark.result) - 1e-12)
