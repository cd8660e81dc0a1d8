"""Helpers that fit generalized linear models and compare their summaries with those of R and statsmodels."""

import itertools
import json
import warnings
from pathlib import Path

import numpy as np
import onnxruntime
import pandas as pd
import statsmodels.api as sm
from scipy import special
from scoring_matrix import ScoringCase
from sklearn.metrics import log_loss, root_mean_squared_error

ROOT = Path(__file__).parents[2]
# make_glm_reference.R and make_glm_penalized_reference.py in tests/reference write these files.
ROWS = pd.read_csv(ROOT / "tests/reference/glm.csv")
R_FITS, PENALIZED_FITS = (
    {fit["name"]: fit for fit in map(json.loads, (ROOT / "tests/reference" / file).read_text().splitlines())}
    for file in ("glm.jsonl", "glm_penalized.jsonl")
)

GLM = {"algorithm": "generalized_linear_model"}
POISSON = {"family": "poisson"}
DROP_FIRST = [{"one_hot": {"columns": "g", "drop": "first"}}]
INTERCEPT = "(intercept)"
INVERSE_LINKS = {
    "identity": lambda eta: eta,
    "log": np.exp,
    "logit": special.expit,
    "probit": special.ndtr,
    "cloglog": lambda eta: -np.expm1(-np.exp(eta)),
    "inverse": np.reciprocal,
    "sqrt": np.square,
}


def select_rows(target, features=("a", "b", "g")):
    return ROWS[list(features)].assign(y=ROWS[target])


def build_design(features):
    return pd.get_dummies(features, prefix_sep="=", drop_first=True).assign(**{INTERCEPT: 1}).astype(float)


def read_terms(summary):
    """Returns the terms that have an estimate."""
    terms = pd.DataFrame(summary["terms"]).set_index("name").dropna(subset="estimate")
    terms[["lower", "upper"]] = terms.pop("confidence_interval").tolist()
    return terms


def summarize_with_statsmodels(rows, family, offset=None, warm_start=False):
    """Returns the terms and statistics of the model of `y` on all other columns, as far as they are defined as in R."""
    design = build_design(rows.drop(columns="y"))
    has_dispersion = isinstance(family, sm.families.Gaussian | sm.families.Gamma | sm.families.Tweedie)
    with warnings.catch_warnings(action="ignore"):
        model = sm.GLM(rows["y"], design, family, offset=offset)
        # The IRLS of statsmodels has no line search, and diverges on heavy tails unless it starts near the optimum.
        start = model.fit(method="bfgs", max_start_irls=0).params if warm_start else None
        fit = model.fit(start, use_t=has_dispersion, tol_criterion="params", atol=0, rtol=1e-11, wls_method="qr")
        statistics = {"deviance": fit.deviance, "null_deviance": fit.null_deviance, "dispersion": fit.scale}
    statistics |= {"residual_df": fit.df_resid} | ({} if has_dispersion else {"aic": fit.aic})
    # statsmodels' own HC0 uses the observed information, whereas R uses the expected information.
    influence = model.score_obs(fit.params, scale=fit.scale) @ fit.cov_params().to_numpy()
    terms = {"name": design.columns, "estimate": fit.params, "standard_error": fit.bse, "statistic": fit.tvalues}
    terms |= {"p_value": fit.pvalues, "lower": fit.conf_int()[0], "upper": fit.conf_int()[1]}
    return {"terms": terms | {"robust_standard_error": np.linalg.norm(influence, axis=0)}, "statistics": statistics}


class GlmCase(ScoringCase):
    numbers = itertools.count()

    def write_job(self, rows, train, **sections):
        """Writes a job and returns its name. By default, the target is `y` and strings are one-hot encoded."""
        name = f"glm{next(self.numbers)}"
        rows.to_parquet(self.folder / f"{name}.parquet", index=False)
        defaults = {"tables": {"rows": f"{name}.parquet"}, "columns": {"target": "y"}, "publish": {"model": name}}
        if strings := [column for column in rows.select_dtypes(exclude="number") if column != "part"]:
            defaults["features"] = [{"one_hot": strings}]
        self.write(name, train=GLM | train, **defaults | sections)
        return name

    def fit(self, rows, train, **sections):
        return self.ask(f"run {self.write_job(rows, train, **sections)}.yaml --workers 1")

    def read_coefficients(self, result):
        model = self.ask(f"models show {result['name']}@latest")
        return pd.Series(model["coefficients"] | {INTERCEPT: model["intercept"]})

    def assert_rejected(self, message, rows, train, **sections):
        done = self.sheaf(f"run {self.write_job(rows, train, **sections)}.yaml --workers 1", codes=(1, 2))
        self.assertIn(message, " ".join(done.stderr.decode().split()))

    def assert_warns_about(self, result, pattern):
        self.assertRegex("\n".join(result["warnings"]), pattern)

    def assert_summary(self, result, expected):
        summary, terms = result["summary"], pd.DataFrame(expected["terms"]).set_index("name")
        found = read_terms(summary)
        self.assertCountEqual(found.index, terms.index)
        for column, values in terms.items():
            # A value near zero is compared on the scale of its standard error. A p-value amplifies errors by z².
            scale = {"statistic": 1, "p_value": values * terms["statistic"] ** 2 + 1e-290}.get(
                column, terms["standard_error"]
            )
            errors = (found[column] - values).abs() / np.maximum(values.abs(), scale)
            self.assertLess(errors.max(skipna=False), 1e-6, f"{column}:\n{errors}")
        for key, value in expected["statistics"].items():
            if isinstance(value, float):
                np.testing.assert_allclose(summary[key], value, rtol=1e-6, err_msg=key)
            else:
                self.assertEqual(summary[key], value, key)
        self.assertNotIn("converge", str(result["warnings"] + summary["warnings"]))

    def assert_matches_r(self, name, train=None, **sections):
        """Repeats one of R's fits, by default with its own `train` section, and returns the job result."""
        expected = R_FITS[name]
        columns = expected["columns"]
        rows = ROWS[["a", "b", "g", *columns.values()]]
        if "weight" in columns:
            # Rows without weight must have no effect, even where the mean is outside the family's range.
            rows = pd.concat([rows[:4].assign(w=0, a=[-40.0, 40.0, 0.0, 1.0]), rows])
        rows = rows.assign(id=range(len(rows)))
        result = self.fit(rows, train or expected["train"], columns=columns | {"key": "id"}, **sections)
        self.assert_summary(result, expected)
        return result

    def assert_matches_penalized(self, name, **train):
        fit = PENALIZED_FITS[name]
        result = self.fit(
            ROWS[[*fit["features"], *fit["columns"].values()]], fit["train"] | train, columns=fit["columns"]
        )
        self.assertNotIn("summary", result)
        expected = pd.Series(fit["coefficients"])
        # There is no absolute tolerance, so the coefficients that the L1 penalty removes must be exactly 0.
        np.testing.assert_allclose(self.read_coefficients(result)[expected.index], expected, rtol=1e-6)

    def assert_scores_match_r(self, name):
        """Checks the metric, `predict`, the ONNX export and `serve` against the means that R's coefficients give."""
        fit, result = R_FITS[name], self.assert_matches_r(name)
        model, target = result["name"], fit["columns"]["target"]
        new = ROWS[["a", "b", "g", "o"]].assign(id=ROWS.index)
        margins = build_design(new)[fit["terms"]["name"]] @ fit["terms"]["estimate"] + new["o"]
        means, is_binary = INVERSE_LINKS[fit["train"]["link"]](margins), target == "event"
        metric, compute = ("log_loss", log_loss) if is_binary else ("rmse", root_mean_squared_error)
        self.assertAlmostEqual(
            result["metrics"]["train"][metric], compute(ROWS[target], means, sample_weight=ROWS["w"]), 6
        )

        column = "probability" if is_binary else "prediction"
        new.to_parquet(self.folder / "new.parquet")
        np.testing.assert_allclose(self.predict(f"{model}@latest", "new.parquet", column=column), means, rtol=1e-6)

        self.sheaf(f"models export {model}@latest --out {model}.onnx")
        session = onnxruntime.InferenceSession(self.folder / f"{model}.onnx")
        order = [one["name"] for one in json.loads(session.get_modelmeta().custom_metadata_map["sheaf.features"])]
        features = new.assign(g=pd.Categorical(new["g"]).codes)[order].to_numpy()
        exported = session.run(None, {"features": features, "offset": new[["o"]].to_numpy()})[-1][:, -1]
        np.testing.assert_allclose(exported, means, rtol=1e-6, atol=1e-7)

        with self.served(f"{model}@latest") as url:
            served = self.post(f"{url}/models/{model}/invocations", json=new.to_dict("records")).json()
        np.testing.assert_allclose(
            [row[column] if is_binary else row for row in served["predictions"]], means, rtol=1e-6
        )

    def assert_independent_of_workers(self, name):
        first = self.assert_matches_r(name, shard_rows=16)
        for workers in (2, 3):
            again = self.ask(f"run {first['name']}.yaml --workers {workers} --store store{workers}")
            self.assertEqual(again["model"]["sha256"], first["model"]["sha256"])
            self.assertEqual(again["summary"], first["summary"])
