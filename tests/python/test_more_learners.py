"""Naive Bayes, linear SVMs, robust and isotonic regression, one-vs-rest and factorization machines on generated data.

The reference implementations are scikit-learn and, for the hinge, pinball and Huber losses, the conic solver Clarabel.
"""

import io
import itertools
import json
import urllib.request

import clarabel
import numpy as np
import onnxruntime
import pandas as pd
import pyarrow as pa
from numpy.testing import assert_allclose, assert_array_equal
from program import Case, stream
from scipy import optimize, sparse, special
from sklearn import naive_bayes
from sklearn.feature_extraction.text import CountVectorizer
from sklearn.isotonic import IsotonicRegression
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import log_loss
from sklearn.preprocessing import StandardScaler

BAYES, SVM = {"algorithm": "naive_bayes"}, {"algorithm": "linear_svm"}
HUBER, QUANTILE = {"algorithm": "huber_regression"}, {"algorithm": "quantile_regression"}
ONE_VS_REST, ISOTONIC = {"algorithm": "one_vs_rest"}, {"algorithm": "isotonic_regression"}
FM, SQUARED_SVM = {"algorithm": "factorization_machine"}, SVM | {"loss": "squared_hinge"}
MODEL_TYPES = ("multinomial", "bernoulli", "complement", "gaussian")
# Every table has the target `y`. The other roles, the split column `part` and the column `text` are optional.
ROLES = {"target": "y", "weight": "w", "event": "event"}


def generate(seed, classes=0, size=200):
    """Returns weighted rows with features of different scales and a heavy-tailed target, or classes cut from it."""
    random = np.random.default_rng(seed)
    x = random.normal(size=(size, 4))
    y = x @ [1.5, -1, 0.5, 0] + random.standard_t(2, size)
    if classes:
        y = np.digitize(y, np.quantile(y, np.linspace(0, 1, classes + 1)[1:-1] ** 0.5))
    rows = pd.DataFrame(x * [1, 20, 0.05, 1] + [0, 50, 0, -3], columns=list("abcd"))
    return rows.assign(y=y, w=random.choice([0, 0.25, 1, 2, 3.5], size))


def generate_texts(seed, classes=2, size=150, words=60):
    """Returns weighted texts, some of them empty, whose word frequencies depend on the class."""
    random = np.random.default_rng(seed)
    frequencies, y = random.dirichlet(np.ones(words), classes), random.integers(classes, size=size)
    vocabulary = [f"word{number}" for number in range(words)]
    texts = [" ".join(random.choice(vocabulary, random.integers(12), p=frequencies[label])) for label in y]
    return pd.DataFrame({"text": texts, "y": y, "w": random.choice([0.5, 1, 2], size)})


def select_features(rows):
    return rows.drop(columns=[*ROLES.values(), "part"], errors="ignore")


def to_arrays(rows):
    """Returns the features, the targets and the weights. A text becomes its word counts."""
    x = CountVectorizer().fit_transform(rows["text"]).toarray() if "text" in rows else select_features(rows)
    return np.array(x, float), rows["y"].to_numpy(float), np.array(rows.get("w", np.ones(len(rows))), float)


def select_numbered(scored, prefix):
    """Returns the columns `prefix_0`, `prefix_1` and so on as a matrix."""
    return scored[[f"{prefix}_{label}" for label in range(scored.filter(like=f"{prefix}_").shape[1])]].to_numpy()


class ConvexProblem:
    """The objective that a `train` section defines for an SVM, a Huber regression or a quantile regression."""

    def __init__(self, rows, train):
        self.x, self.y, weights = to_arrays(rows)
        self.weights, self.is_svm = weights / weights.sum(), train["algorithm"] == "linear_svm"
        self.loss = train.get("loss", "hinge") if self.is_svm else train["algorithm"].removesuffix("_regression")
        self.l1, self.l2 = train.get("l1", 0), train.get("l2", self.is_svm / weights.sum())
        self.quantile, self.epsilon = train.get("quantile", 0.5), train.get("epsilon", 1.35)
        self.has_intercept = train.get("fit_intercept", True)
        self.scaler = StandardScaler(with_mean=self.has_intercept).fit(self.x, sample_weight=weights)
        self.penalty_scales = self.scaler.scale_ if train.get("standardization", "text" not in rows) else 1

    def evaluate(self, coefficients, intercept):
        margins = self.x @ coefficients + intercept
        residuals, penalized = self.y - margins, coefficients * self.penalty_scales
        if self.is_svm:
            loss = self.weights @ np.maximum(0, 1 - (2 * self.y - 1) * margins) ** (1 if self.loss == "hinge" else 2)
        elif self.loss == "quantile":
            loss = self.weights @ (residuals * (self.quantile - (residuals < 0)))
        else:
            loss = optimize.minimize_scalar(
                lambda log: np.exp(log) * (0.5 + self.weights @ special.huber(self.epsilon, residuals / np.exp(log))),
                bounds=(-60, 40),
                options={"xatol": 1e-10},
            ).fun
        return loss + self.l1 * np.abs(penalized).sum() + self.l2 / 2 * penalized @ penalized

    def solve(self):
        """Returns the optimal coefficients and intercept. Clarabel gets scaled features and targets."""
        used, unit = self.weights > 0, 1 if self.is_svm else np.abs(self.y - np.median(self.y)).mean()
        x, y, weights = self.scaler.transform(self.x[used]), self.y[used] / unit, self.weights[used]
        (n, p), scales = x.shape, self.penalty_scales / self.scaler.scale_
        # Each variable is a matrix that selects it from the vector of all unknowns.
        is_huber = int(self.loss == "huber")
        ends = np.cumsum([0, p, 1, p * (self.l1 > 0), n, n * is_huber, n * is_huber, is_huber])
        identity = sparse.eye_array(ends[-1], format="csr")
        beta, bias, size, slack, inlier, square, sigma = (identity[a:b] for a, b in itertools.pairwise(ends))
        margin = sparse.csr_array(x) @ beta + bias[[0] * n] * float(self.has_intercept)
        linear, quadratic = weights @ slack, self.l2 * unit * scales**2 @ beta
        # A pair (A, b) is the constraint A·z ≤ b.
        if self.is_svm:
            constraints = [(-sparse.diags_array(2 * y - 1) @ margin - slack, -np.ones(n))]
            if self.loss == "hinge":
                constraints.append((-slack, np.zeros(n)))
            else:
                linear, quadratic = 0 * linear, quadratic + 2 * linear
        elif is_huber:
            constraints = [(sign * (margin + inlier) - slack, sign * y) for sign in (1, -1)]
            linear = self.epsilon * linear + (weights @ square + np.ones(1) @ sigma) / 2
        else:
            constraints = [(-slope * margin - slack, -slope * y) for slope in (self.quantile, self.quantile - 1)]
        if self.l1:
            constraints += [(sign * beta - size, np.zeros(p)) for sign in (1, -1)]
            linear = linear + self.l1 * scales @ size
        cones = [clarabel.NonnegativeConeT(sum(len(bound) for _, bound in constraints))]
        if is_huber:
            # One second-order cone per row states that inlier² ≤ square · sigma.
            parts = sparse.vstack([square + sigma[[0] * n], square - sigma[[0] * n], 2 * inlier], format="csr")
            constraints.append((-parts[np.arange(3 * n).reshape(3, n).T.ravel()], np.zeros(3 * n)))
            cones += [clarabel.SecondOrderConeT(3)] * n
        settings = clarabel.DefaultSettings()
        settings.verbose, settings.max_threads = False, 1
        if self.loss == "squared_hinge":
            settings.max_step_fraction = 0.9  # With longer steps, Clarabel can stall before the optimum.
        settings.tol_gap_abs = settings.tol_gap_rel = settings.tol_feas = 1e-13
        matrices, bounds = zip(*constraints, strict=True)
        hessian, matrix = sparse.diags_array(n * quadratic, format="csc"), sparse.vstack(matrices, format="csc")
        solution = clarabel.DefaultSolver(hessian, n * linear, matrix, np.concatenate(bounds), cones, settings).solve()
        coefficients = unit * np.array(solution.x[:p]) / self.scaler.scale_
        intercept = unit * solution.x[p] - self.scaler.mean_ @ coefficients if self.has_intercept else 0
        # The dual objective is a lower bound, so this proves both the formulation and the optimality.
        assert_allclose(self.evaluate(coefficients, intercept), solution.obj_val_dual * unit / n, 1e-7, 0, True, "peer")
        return coefficients, intercept


def fit_naive_bayes(rows, train):
    x, y, weights = to_arrays(rows)
    totals, alpha = np.bincount(y.astype(int), weights), train.get("smoothing", 1)
    prior = {"empirical": totals, "smoothed": totals + alpha, "uniform": totals**0}[train.get("prior", "empirical")]
    options = {"alpha": alpha, "class_prior": prior / prior.sum()}
    if train.get("model_type") == "gaussian":
        # The `var_smoothing` of scikit-learn ignores weights, so it gets repeated rows. Weights are multiples of 1/4.
        repeats = (4 * weights).astype(int)
        x, y, weights = x.repeat(repeats, axis=0), y.repeat(repeats), None
    return {
        "multinomial": naive_bayes.MultinomialNB(**options),
        "bernoulli": naive_bayes.BernoulliNB(binarize=train.get("binarize", 0), **options),
        "complement": naive_bayes.ComplementNB(**options),
        "gaussian": naive_bayes.GaussianNB(priors=prior / prior.sum(), var_smoothing=train.get("var_smoothing", 1e-9)),
    }[train.get("model_type", "multinomial")].fit(x, y, weights)


def predict_one_vs_rest(rows, l2, new):
    """Returns the normalized probabilities of one logistic regression per class."""
    x, y, weights = to_arrays(rows)
    scale = StandardScaler(with_std="text" not in rows).fit(x, sample_weight=weights).transform
    peer = LogisticRegression(C=1 / (l2 * weights.sum()), solver="newton-cholesky", tol=1e-12)
    new = scale(to_arrays(new)[0])
    scores = np.array([peer.fit(scale(x), y == label, weights).predict_proba(new)[:, 1] for label in np.unique(y)])
    return (scores / scores.sum(axis=0)).T


class LearnerCase(Case):
    numbers = itertools.count()

    def write_job(self, rows, train, **sections):
        name = f"model{next(self.numbers)}"
        rows.to_parquet(self.folder / f"{name}.parquet", index=False)
        defaults = {"tables": {"rows": f"{name}.parquet"}, "publish": {"model": name}}
        defaults["columns"] = {role: column for role, column in ROLES.items() if column in rows}
        if "text" in rows:
            defaults["features"] = [{"count_words": "text"}]
        if "part" in rows:
            defaults["split"] = {"by": "column", "column": "part"}
        self.write(name, train=train, **defaults | sections)
        return name

    def fit(self, rows, train, **sections):
        return self.ask(f"run {self.write_job(rows, train, **sections)}.yaml --workers 1 --threads 1")

    def tune(self, rows, train, metric, key, values):
        """Runs a grid search. Returns the training rows, the validation rows and the metric for each value."""
        rows = rows.assign(part=np.resize(["train", "train", "validation"], len(rows)))
        result = self.fit(rows, train, tune={"metric": metric, "search": "grid", "space": {key: values}})
        found = {trial["settings"][key]: trial["metrics"][metric]["mean"] for trial in result["tune"]["trials"]}
        self.assertCountEqual(found, values)
        best = (max if metric == "concordance" else min)(found.values())
        self.assertAlmostEqual(result["metrics"]["validation"][metric], best, 6)
        return rows.query("part == 'train'"), rows.query("part == 'validation'"), found

    def predict(self, result, rows, options=""):
        """Scores the rows without their target, event and weight columns."""
        line = f"predict {result['name']}@latest --table rows=- --to - --threads 1 {options}"
        return pa.ipc.open_stream(self.sheaf(line, given=stream(select_features(rows))).stdout).read_pandas()

    def read_table(self, result, table):
        done = self.sheaf(f"models table {result['name']}@latest {table} -o json")
        return pd.DataFrame(map(json.loads, io.BytesIO(done.stdout)))

    def read_coefficients(self, result, rows):
        if "text" in rows:
            texts = pd.DataFrame({"text": ["", *CountVectorizer().fit(rows["text"]).get_feature_names_out()]})
            margins = self.predict(result, texts, "--margins")["margin"].to_numpy()
            return margins[1:] - margins[0], margins[0]
        model = self.ask(f"models show {result['name']}@latest")
        return np.array([model["coefficients"][name] for name in select_features(rows)]), model["intercept"]

    def assert_rejected(self, pattern, rows, train, **sections):
        done = self.sheaf(f"run {self.write_job(rows, train, **sections)}.yaml --workers 1 --threads 1", codes=(1, 2))
        # An error quotes the job file, which must not count as a match.
        lines = [line for line in done.stderr.decode().splitlines() if '": ' not in line]
        self.assertRegex(" ".join(" ".join(lines).split()), pattern)
        self.assertNotIn("panicked", done.stderr.decode())

    def assert_optimal(self, rows, train, tolerance=1e-6):
        """Compares the objective with Clarabel's, and also the coefficients if an L2 penalty makes them unique."""
        problem = ConvexProblem(rows, train)
        expected = problem.solve()
        result = self.fit(rows, train)
        found = self.read_coefficients(result, rows)
        assert_allclose(problem.evaluate(*found), problem.evaluate(*expected), tolerance, err_msg="objective")
        if problem.l2 and tolerance <= 1e-6:
            ours, theirs = (coefficients * problem.scaler.scale_ for coefficients, _ in (found, expected))
            assert_allclose(ours, theirs, 0, tolerance * max(1, np.abs(theirs).max()), err_msg="coefficients")
        self.assertNotIn("converge", str(result["warnings"]))
        return result

    def assert_matches_naive_bayes(self, rows, **train):
        peer = fit_naive_bayes(rows, train)
        expected, is_binary = peer.predict_proba(to_arrays(rows)[0]), len(peer.classes_) == 2
        result = self.fit(rows, BAYES | train | ({} if is_binary else {"task": "multiclass"}))
        scored = self.predict(result, rows)
        found = scored["probability"] if is_binary else select_numbered(scored, "probability")
        assert_allclose(found, expected[:, 1] if is_binary else expected, 0, 1e-6)
        return result, peer

    def assert_matches_one_vs_rest(self, rows, l2, **classifier):
        expected = predict_one_vs_rest(rows, l2, rows)
        classifier |= {"algorithm": "logistic_regression", "l2": l2}
        result = self.fit(rows, ONE_VS_REST | {"classifier": classifier})
        assert_allclose(select_numbered(self.predict(result, rows), "probability"), expected, 0, 1e-6)

    def assert_each_class_is_optimal(self, rows, train, svm):
        problems = {label: ConvexProblem(rows.assign(y=rows["y"] == label), svm) for label in set(rows["y"])}
        optima = {label: problem.evaluate(*problem.solve()) for label, problem in problems.items()}
        result = self.fit(rows, train)
        named = self.ask(f"models show {result['name']}@latest")["coefficients"]
        origin = self.predict(result, rows[:1] * 0, "--margins").iloc[0]
        for label, problem in problems.items():
            coefficients = np.array([named[f"{name} ({label})"] for name in select_features(rows)])
            assert_allclose(problem.evaluate(coefficients, origin[f"margin_{label}"]), optima[label], 1e-6)

    def assert_matches_isotonic(self, rows, increasing=True):
        x, y, weights = to_arrays(rows)
        peer = IsotonicRegression(increasing=increasing, out_of_bounds="clip").fit(x, y, weights)
        new = np.r_[x[:, 0], np.linspace(x.min() - 1, x.max() + 1, 101)]
        result = self.fit(rows, ISOTONIC | {"increasing": increasing})
        found = self.predict(result, pd.DataFrame(new, columns=select_features(rows).columns))["prediction"]
        assert_allclose(found, peer.predict(new), 1e-6, 1e-12)
        knots = self.read_table(result, "knots")
        assert_allclose(np.interp(new, knots["boundary"], knots["prediction"]), peer.predict(new), 1e-6, 1e-12)

    def assert_serves_like_predict(self, jobs):
        results = [self.fit(rows, train) for rows, train in jobs]
        with self.served(" ".join(f"{result['name']}@latest" for result in results)) as url:
            for result, (rows, train) in zip(results, jobs, strict=True):
                body = json.dumps(select_features(rows[:20]).to_dict("records")).encode()
                address = f"{url}/models/{result['name']}/invocations"
                request = urllib.request.Request(address, body, {"Content-Type": "application/json"})
                with self.subTest(train), urllib.request.urlopen(request, timeout=120) as response:
                    served = pd.DataFrame(json.load(response)["predictions"]).rename(columns={0: "prediction"})
                    self.assertEqual(served.to_dict("list"), self.predict(result, rows[:20]).to_dict("list"))

    def assert_independent_of_workers(self, rows, train):
        first = self.fit(rows, train, shard_rows=32)
        again = self.ask(f"run {first['name']}.yaml --workers 3 --threads 1 --store other --report report.html")
        self.assertEqual((again["model"]["sha256"], again["metrics"]), (first["model"]["sha256"], first["metrics"]))
        self.assertIn(f"<title>{first['name']}</title>", (self.folder / "report.html").read_text())


class NaiveBayes(LearnerCase):
    def test_weighted_word_counts_match_scikit_learn(self):
        for seed, model_type in enumerate(MODEL_TYPES[:3]):
            with self.subTest(model_type):
                self.assert_matches_naive_bayes(generate_texts(seed, 2 + seed), model_type=model_type, smoothing=0.3)

    def test_gaussian_model_with_a_constant_column_and_a_large_mean(self):
        rows = generate(1, 3).eval("a = a + 1e6").assign(same=2.0)
        result, peer = self.assert_matches_naive_bayes(rows, model_type="gaussian")
        assert_allclose(self.read_table(result, "classes")["prior"], peer.class_prior_, 1e-6)
        features = self.read_table(result, "features").pivot(index="class", columns="feature")
        assert_allclose(features["mean"], peer.theta_, 1e-6)
        assert_allclose(features["variance"], peer.var_, 1e-6)


class LinearModels(LearnerCase):
    def test_weighted_fits_are_optimal(self):
        for seed, train in enumerate([SQUARED_SVM, HUBER | {"l2": 0.05}, QUANTILE | {"quantile": 0.8, "l1": 0.02}]):
            with self.subTest(train):
                self.assert_optimal(generate(seed, 2 * (train == SQUARED_SVM)), train)

    def test_collinear_and_constant_columns_keep_the_optimum(self):
        for train in (HUBER, QUANTILE):
            with self.subTest(train):
                self.assert_optimal(generate(3).eval("total = a + 2 * b").assign(same=3.0), train)

    def test_svm_on_word_counts_is_optimal(self):
        self.assert_optimal(generate_texts(4), SVM | {"l2": 0.02, "solver": "newton", "tolerance": 1e-9})

    def test_svm_that_starts_from_a_sample_is_optimal_in_full_tier(self):
        rows, train = generate(19, 2, size=25_000).drop(columns=["c", "d"]), SVM | {"l2": 1e-3}
        cases = {
            "representative": rows,
            "one class": rows.sort_values("y"),
            "no weight": rows.sort_values("w"),
            "missing feature": rows.assign(b=(rows.index > 24_990) * 1.0),
        }
        for sample, case in cases.items():
            with self.subTest(sample):
                self.assert_optimal(case, train)
        self.assert_independent_of_workers(rows, train | {"tolerance": 1e-3})

    def test_svm_probabilities_follow_platt(self):
        rows = generate(5, 2).drop(columns="w")
        scored = self.predict(self.assert_optimal(rows, SVM), rows, "--margins")
        coefficients, intercept = ConvexProblem(rows, SVM).solve()
        x, y, _ = to_arrays(rows)
        margins, targets = x @ coefficients + intercept, np.where(y, 1 - 1 / (y.sum() + 2), 1 / ((1 - y).sum() + 2))
        slope = optimize.brentq(lambda slope: margins @ (special.expit(slope * margins) - targets), 0, 100)
        assert_allclose(scored["margin"], margins, 0, 1e-6)
        assert_allclose(scored["probability"], special.expit(slope * margins), 0, 1e-6)
        assert_array_equal(scored["prediction"], margins > 0)


class OneVsRest(LearnerCase):
    def test_weighted_logistic_regressions_match_scikit_learn(self):
        self.assert_matches_one_vs_rest(generate(6, 4), 0.02)

    def test_a_job_exports_linear_classifiers_and_rejects_others_before_training(self):
        rows, publish = generate(6, 3), {"model": "exported", "export": ["onnx"]}
        classifier = {"algorithm": "logistic_regression", "l2": 0.02, "tolerance": 1e-9}
        self.fit(rows, ONE_VS_REST | {"classifier": classifier}, publish=publish)
        [file] = self.folder.rglob("*.onnx")
        session = onnxruntime.InferenceSession(file)
        inputs = {"features": select_features(rows).to_numpy()}
        assert_allclose(session.run(["probabilities"], inputs)[0], predict_one_vs_rest(rows, 0.02, rows), 0, 1e-4)
        for key in ["classifier", "estimator"]:
            self.assert_rejected("`factorization_machine` models", rows, ONE_VS_REST | {key: FM}, publish=publish)

    def test_each_svm_is_optimal(self):
        self.assert_each_class_is_optimal(generate(7, 3), ONE_VS_REST | {"classifier": SVM}, SVM)

    def test_tuning_trials_match_scikit_learn(self):
        train = ONE_VS_REST | {"classifier": {"algorithm": "logistic_regression"}}
        rows, held, found = self.tune(generate(8, 3), train, "log_loss", "train.classifier.l2", [0.01, 1.0])
        for l2, loss in found.items():
            expected = log_loss(held["y"], predict_one_vs_rest(rows, l2, held), sample_weight=held["w"])
            self.assertAlmostEqual(loss, expected, 6)


class Isotonic(LearnerCase):
    def test_weighted_fit_with_ties_matches_scikit_learn(self):
        rows = generate(9).round({"a": 1})
        self.assert_matches_isotonic(rows[["a", "y", "w"]])
        self.assert_matches_isotonic(rows[["b", "y", "w"]], increasing=False)


class FactorizationMachines(LearnerCase):
    def test_interactions_are_recovered_and_weights_average_the_targets(self):
        rows = pd.DataFrame(np.random.default_rng(10).normal(size=(250, 4)), columns=list("abcd"))
        rows = rows.eval("y = 1 + a + 2 * a * b - c * d")
        weighted = pd.concat([rows[:200].assign(y=rows["y"] + shift, w=w) for shift, w in ((1, 3), (-3, 1), (99, 0))])
        result = self.fit(weighted, FM | {"task": "regression", "l2": 0, "factor_l2": 0})
        assert_allclose(self.predict(result, rows[200:])["prediction"], rows["y"][200:], 0, 0.01)


def list_jobs():
    """Returns rows and a `train` section for each learner."""
    return [
        (generate_texts(11, 3), BAYES | {"task": "multiclass"}),
        (generate(12, 2), SVM),
        (generate(13), HUBER),
        (generate(14), QUANTILE),
        (generate(15, 3), ONE_VS_REST),
        (generate(16)[["a", "y"]], ISOTONIC),
        (generate_texts(17), FM | {"task": "binary", "epochs": 10}),
    ]


class Usage(LearnerCase):
    def test_serve_matches_predict_in_full_tier(self):
        self.assert_serves_like_predict(list_jobs())

    def test_invalid_parameters_and_data_are_rejected(self):
        numbers, classes = generate(18), generate(18, 2)
        for pattern, rows, train in [
            ("negative", classes, BAYES),
            ("gaussian", classes, BAYES | {"model_type": "gausian"}),
            ("multiclass", generate(18, 3), SVM),
            ("one_hot", classes.assign(a="p"), SVM),
            ("epsilon", numbers, HUBER | {"epsilon": 0.5}),
            ("impute", numbers.assign(a=numbers["a"].shift()), HUBER),
            ("quantile.*1", numbers, QUANTILE | {"quantile": 1.5}),
            ("linear_svm", classes, ONE_VS_REST | {"classifier": {"algorithm": "kmeans"}}),
            ("one (numeric )?feature", numbers, ISOTONIC),
            ("task", numbers, FM),
        ]:
            with self.subTest(pattern, **train):
                self.assert_rejected(pattern, rows, train)
