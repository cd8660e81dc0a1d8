"""Tables, jobs and an independent super learner for the tests of stacking and AutoML."""

import json
import urllib.request

import numpy as np
import pandas as pd
import pyarrow as pa
from loans import X, loans
from numpy.testing import assert_allclose
from program import Case, stream
from scipy.optimize import minimize
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.preprocessing import StandardScaler

ROWS = loans(900)
TARGETS = {"regression": "amount", "binary": "bad", "multiclass": "grade"}

# A custom metric that encodes which of the 40 branches are in a fold, one bit per branch.
BRANCHES = {"branches": "sum(power(2.0, branch)) FILTER (WHERE id < 40)"}

# The columns of each learner. None sees all the useful ones, so a mixture beats each of them. The last is useless.
MEMBERS = [["debt"], ["income", "years"], ["noise"]]
L2 = 0.001


def stacking_job(task, weighted=False, **changes):
    """Returns the sections of a job that stacks a linear model for each entry of `MEMBERS`."""
    learner = {"algorithm": "linear_regression"}
    if task != "regression":
        learner = {"algorithm": "logistic_regression", "task": task}
    roles = {"target": TARGETS[task], "key": "id"} | ({"weight": "weight"} if weighted else {})
    sections = {
        "shard_rows": 256,
        "split": {"by": "group", "column": "branch", "folds": 3},
        "train": [learner | {"l2": L2, "features": [{"keep": columns}]} for columns in MEMBERS],
        "tune": {"stack": True, "metric": "rmse" if task == "regression" else "log_loss"},
        "evaluate": {"metrics": [BRANCHES]},
    } | changes
    used = [*X, *roles.values(), sections["split"].get("column")]
    return sections | {"columns": roles | {"ignore": [name for name in ROWS if name not in used]}}


def predict_members(task, train, rows, weights):
    """Fits the members with scikit-learn, and returns their predictions with the shape (rows, outputs, members)."""
    predictions = []
    for columns in MEMBERS:
        scale, penalty = StandardScaler().fit(train[columns], sample_weight=weights).transform, L2 * weights.sum()
        logistic = LogisticRegression(C=1 / penalty, solver="newton-cholesky", tol=1e-12)
        model = Ridge(penalty) if task == "regression" else logistic
        model.fit(scale(train[columns]), train[TARGETS[task]], sample_weight=weights)
        predict = model.predict if task == "regression" else model.predict_proba
        predictions.append(predict(scale(rows[columns])).reshape(len(rows), -1))
    return np.stack(predictions, axis=-1)


def predict_out_of_fold(task, result, weights):
    """Returns `predict_members` for the held-out rows of the job's folds, in the order of `ROWS`."""
    encoded = result["tune"]["trials"][0]["metrics"]["branches"]["values"]
    folds = [(int(bits) >> ROWS["branch"].to_numpy()) & 1 == 1 for bits in encoded]
    assert (sum(folds) == 1).all()
    return sum(predict_members(task, ROWS[~fold], ROWS, weights[~fold]) * fold[:, None, None] for fold in folds)


def solve_super_learner(task, predictions, rows, weights):
    """Returns the convex combination of the members that has the least squared error."""
    target = rows[TARGETS[task]]
    truth = (target.to_frame() if task == "regression" else pd.get_dummies(target)).to_numpy(float)
    count = predictions.shape[-1]
    solution = minimize(
        lambda shares: np.average(((predictions @ shares - truth) ** 2).sum(axis=1), weights=weights),
        np.full(count, 1 / count),
        method="SLSQP",
        jac="3-point",
        bounds=[(0, 1)] * count,
        constraints={"type": "eq", "fun": lambda shares: shares.sum() - 1},
        tol=1e-13,
    )
    assert solution.success, solution
    return solution.x


def messy_table(rows, seed=0):
    """Returns a table whose target `y` has five equal parts, each in a column that needs different preprocessing."""
    random = np.random.default_rng(seed)
    amount, shop, day = random.normal(size=rows), random.integers(0, 60, rows), random.integers(0, 700, rows)
    color, is_pleased = random.choice(["red", "grün", "it's"], rows), random.random(rows) < 0.5
    seen = pd.Series(pd.Timestamp("2024-01-01") + pd.to_timedelta(day, unit="D"))
    filler = random.choice([f"word{letter}" for letter in "abcdefghijklmnopqrst"], (rows, 7))
    review = [" ".join(words) for words in np.column_stack([filler, np.where(is_pleased, "superb", "awful")])]
    frame = pd.DataFrame(
        {
            'Amount ("$net")': amount,
            "-color": color,
            "shop*": [f"s{number}" for number in shop],
            "seen.at": seen,
            "free text": review,
            "select": pd.array(random.random(rows) < 0.5, dtype="boolean"),
            "größe": pd.array(random.integers(0, 5, rows), dtype="Int64"),
            "born": seen.sample(frac=1, random_state=seed).dt.date.to_numpy(),
        }
    )
    frame = frame.mask(random.random(frame.shape) < 0.03)
    frame["no_numbers"], frame["no_strings"] = np.nan, pd.array([None] * rows, dtype="string")
    frame["constant"], frame["code"] = 1, [f"c{seed}-{number}" for number in range(rows)]
    parts = [amount, color == "red", shop % 2, seen.dt.day_of_week.to_numpy(), is_pleased]
    return frame.assign(id=np.arange(rows), y=sum((part - part.mean()) / part.std() for part in parts))


class AutoMLCase(Case):
    def predict(self, name, rows, flags=""):
        output = self.sheaf(f"predict {name}@latest --input - --to - {flags}", given=stream(rows)).stdout
        return pa.ipc.open_stream(output).read_pandas()

    def assert_is_super_learner(self, name, result, task, weighted=False):
        """Compares the weights and the predictions of a `stacking_job` with those of scikit-learn and SciPy."""
        weights = ROWS["weight"].to_numpy() if weighted else np.ones(len(ROWS))
        in_sample = predict_members(task, ROWS, ROWS, weights)
        out_of_fold = predict_out_of_fold(task, result, weights)
        self.assert_ensemble(name, result, task, solve_super_learner(task, out_of_fold, ROWS, weights), in_sample)

    def assert_contributions_are_integrated_gradients(self, name, result, task):
        """Integrates the slopes of scikit-learn's members along the line from the mean row to some rows."""
        steps, rows, means = 200, ROWS[:20], ROWS[X].mean()
        path = pd.concat([means + (rows[X] - means) * (step + 0.5) / steps for step in range(steps)], ignore_index=True)
        weights = [member["weight"] for member in result["tune"]["ensemble"]["members"]] + [0]
        scored = self.predict(name, rows, "--explain")
        for column in ("debt", "income", "years"):
            half_step = np.tile(rows[column] - means[column], steps) / steps / 2
            ends = pd.concat([path.assign(**{column: path[column] + sign * half_step}) for sign in (1, -1)])
            after, before = np.split(predict_members(task, ROWS, ends, np.ones(len(ROWS))) @ weights, 2)
            expected = (after - before).reshape(steps, len(rows), -1).sum(axis=0)
            found = scored.filter(regex=f"^contribution_.*{column}$")
            # Sheaf integrates over several classes in 16 steps.
            assert_allclose(found, expected[:, -found.shape[1] :], atol=2e-3 if task == "multiclass" else 2e-5)

    def assert_ensemble(self, name, result, task, expected_weights, member_predictions):
        self.assertEqual((expected_weights > 0.01).tolist(), [True, True, False], "a bound must be active")
        self.assertTrue(result["tune"]["ensemble"]["selected"])
        weights = np.zeros(len(MEMBERS))
        for member in result["tune"]["ensemble"]["members"]:
            weights[member["trial"] - 1] = member["weight"]
        assert_allclose(weights, expected_weights, atol=1e-5)
        assert_allclose(weights.sum(), 1, atol=1e-12)

        scored, expected = self.predict(name, ROWS), member_predictions @ expected_weights
        found = scored.filter(like="prediction" if task == "regression" else "probability")
        assert_allclose(found, expected[:, 1:] if task == "binary" else expected, atol=2e-5)
        if task != "regression":
            self.assertEqual(scored["prediction"].tolist(), expected.argmax(axis=1).tolist())

    def assert_winner_has_the_same_hash(self, name, result):
        (self.folder / "winner.yaml").write_bytes(self.sheaf(f"models winner {name}@latest {name}.yaml").stdout)
        again = self.ask("run winner.yaml --workers 1")
        self.assertEqual(again["model"]["sha256"], result["model"]["sha256"])
        return again

    def assert_three_workers_give_the_same_hash(self, name, result):
        again = self.ask(f"run {name}.yaml --workers 3 --store {name}-store")
        self.assertEqual(again["model"]["sha256"], result["model"]["sha256"])

    def assert_serve_equals_predict(self, name, rows):
        with self.served(f"{name}@production") as url:
            headers = {"Content-Type": "application/vnd.apache.arrow.stream", "Accept": "application/json"}
            with urllib.request.urlopen(urllib.request.Request(f"{url}/invocations", stream(rows), headers)) as reply:
                served = json.load(reply)["predictions"]
        scored = self.predict(name, rows).drop(columns="id")
        self.assertEqual(served, scored.to_dict("records") if scored.shape[1] > 1 else scored["prediction"].tolist())
