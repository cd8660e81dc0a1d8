"""Accelerated failure time and Cox models on generated data, compared with lifelines, statsmodels and SciPy."""

import warnings

import lifelines
import numpy as np
import pandas as pd
from lifelines.utils import concordance_index
from numpy.testing import assert_allclose
from scipy import stats
from sklearn.preprocessing import StandardScaler
from statsmodels.duration.hazard_regression import PHReg
from statsmodels.tools.numdiff import approx_fprime
from test_more_learners import LearnerCase, generate_texts, select_features, to_arrays

AFT, COX = {"algorithm": "aft"}, {"algorithm": "cox"}
# The fitter, its location and scale parameters, the sign of the log scale, and the distribution of the residuals.
DISTRIBUTIONS = {
    "weibull": (lifelines.WeibullAFTFitter, "lambda_", "rho_", -1, stats.gumbel_l),
    "lognormal": (lifelines.LogNormalAFTFitter, "mu_", "sigma_", 1, stats.norm),
    "loglogistic": (lifelines.LogLogisticAFTFitter, "alpha_", "beta_", -1, stats.logistic),
}


def generate(seed, size=150, weighted=False):
    """Returns censored Weibull times, rounded up so that many are tied."""
    random = np.random.default_rng(seed)
    rows = pd.DataFrame({"a": random.normal(size=size), "b": random.normal(50, 10, size)})
    rows["c"] = random.integers(2, size=size)
    times = np.exp(rows.eval("3 + 0.6 * a - 0.02 * b + 0.5 * c")) * random.weibull(1.5, size)
    limits = random.exponential(25, size)
    rows = rows.assign(y=np.ceil(np.minimum(times, limits)), event=times <= limits)
    return rows.assign(w=random.choice([0, 0.5, 1, 3], size)) if weighted else rows


def read_events(rows):
    return np.array(rows.get("event", np.ones(len(rows))), bool)


def fit_lifelines(fitter, rows, **options):
    rows = rows.assign(w=rows.get("w", 1), event=read_events(rows)).query("w > 0").astype(float)
    with warnings.catch_warnings(action="ignore"):
        return fitter.fit(rows, "y", "event", weights_col="w", fit_options=options)


def compute_aft_gradient(rows, distribution, parameters):
    """Returns the gradient of the mean negative log-likelihood in the coefficients, intercept and log scale."""
    (x, times, weights), events, noise = to_arrays(rows), read_events(rows), DISTRIBUTIONS[distribution][-1]

    def compute_loss(point):
        z = (np.log(times) - x @ point[:-2] - point[-2]) / np.exp(point[-1])
        return -np.average(np.where(events, noise.logpdf(z) - point[-1], noise.logsf(z)), weights=weights)

    return approx_fprime(parameters, compute_loss, 1e-6, centered=True)


def fit_aft(rows, distribution):
    """Returns the coefficients, intercept and log scale, and their standard errors."""
    fitter, location, scale, sign, _ = DISTRIBUTIONS[distribution]
    # lifelines reaches full precision only on standardized features, so its estimates are transformed back.
    x = select_features(rows)
    scaled = rows.assign(**(x - x.mean()) / x.std())
    peer = fitter()
    peer._scipy_fit_method = "SLSQP"  # The log-normal default, BFGS, fails at tight tolerances.
    fit_lifelines(peer, scaled, ftol=1e-17, maxiter=500)
    order = [*((location, name) for name in x), (location, "Intercept"), (scale, "Intercept")]
    transform = np.diag([*1 / x.std(), 1, sign])
    transform[-2, :-2] = -x.mean() / x.std()
    estimates, covariance = peer.params_[order].to_numpy(), peer.variance_matrix_.loc[order, order].to_numpy()
    gradient = compute_aft_gradient(scaled, distribution, estimates * np.sign(np.diag(transform)))
    assert_allclose(gradient, 0, atol=2e-7, err_msg="lifelines has not converged")
    return transform @ estimates, np.sqrt(np.diag(transform @ covariance @ transform.T))


def fit_cox(rows, ties="efron"):
    """Returns the coefficients and their standard errors. Only lifelines has weights, and only with Efron's ties."""
    if "w" in rows:
        peer = fit_lifelines(lifelines.CoxPHFitter(), rows, precision=1e-12, r_precision=1e-18, step_size=1)
        return peer.params_.to_numpy(), peer.standard_errors_.to_numpy()
    x, times, _ = to_arrays(rows)
    peer = PHReg(times, stats.zscore(x), read_events(rows), ties=ties).fit(tol=1e-12)
    return peer.params / x.std(axis=0), peer.bse / x.std(axis=0)


class SurvivalCase(LearnerCase):
    def assert_terms(self, result, names, estimates, errors):
        terms = self.read_table(result, "coefficients").set_index("term").loc[names]
        # A coefficient near zero is compared on the scale of its standard error.
        assert_allclose(terms["coefficient"] / errors, estimates / errors, 1e-6, 1e-6)
        assert_allclose(terms["standard_error"], errors, 1e-6)
        assert_allclose(terms["z"], estimates / errors, 1e-6, 1e-6)
        assert_allclose(terms["p_value"], 2 * stats.norm.sf(np.abs(estimates / errors)), 0, 1e-6)
        self.assertNotIn("converge", str(result["warnings"]))

    def assert_concordance(self, result, rows, risks):
        if "w" not in rows:
            expected = concordance_index(rows["y"], -risks, read_events(rows))
            self.assertAlmostEqual(result["metrics"]["train"]["concordance"], expected, 6)

    def assert_matches_aft(self, rows, distribution="weibull"):
        estimates, errors = fit_aft(rows, distribution)
        result = self.fit(rows, AFT | {"distribution": distribution, "quantiles": [0.1, 0.5]})
        self.assert_terms(result, [*select_features(rows), "(intercept)", "(log scale)"], estimates, errors)
        scored, log_times = (
            self.predict(result, rows),
            (to_arrays(rows)[0] * estimates[:-2]).sum(axis=1) + estimates[-2],
        )
        assert_allclose(scored["predicted_time"], np.exp(log_times), 1e-6)
        assert_allclose(scored["prediction"], -log_times, 0, 1e-6)
        for quantile in (0.1, 0.5):
            shift = np.exp(estimates[-1]) * DISTRIBUTIONS[distribution][-1].ppf(quantile)
            assert_allclose(scored[f"time_quantile_{quantile}"], np.exp(log_times + shift), 1e-6)
        self.assert_concordance(result, rows, -log_times)

    def assert_matches_cox(self, rows, ties="efron"):
        (estimates, errors), (x, times, weights) = fit_cox(rows, ties), to_arrays(rows)
        risks, deaths = ((x - np.average(x, 0, weights)) * estimates).sum(axis=1), weights * read_events(rows)
        event_times, horizon = np.unique(times[deaths > 0]), int(np.ceil(np.median(times)))
        hazards = np.array([deaths @ (times == t) / (weights * np.exp(risks) @ (times >= t)) for t in event_times])
        result = self.fit(rows, COX | {"ties": ties, "times": [horizon]})
        self.assert_terms(result, list(select_features(rows)), estimates, errors)
        scored, baseline = self.predict(result, rows), self.read_table(result, "baseline")
        assert_allclose(baseline["time"], event_times, 1e-12)
        assert_allclose(baseline["cumulative_hazard"], hazards.cumsum(), 1e-6)
        assert_allclose(baseline["survival"], np.exp(-hazards.cumsum()), 0, 1e-6)
        assert_allclose(scored["prediction"], risks, 0, 1e-6)
        assert_allclose(scored["hazard_ratio"], np.exp(risks), 1e-6)
        survival = np.exp(-hazards[event_times <= horizon].sum() * np.exp(risks))
        assert_allclose(scored[f"survival_{horizon}"], survival, 0, 1e-6)
        self.assert_concordance(result, rows, risks)

    def assert_stationary(self, rows, train):
        """Checks the optimality conditions of a fit with the gradient from SciPy's or statsmodels' likelihood."""
        x, times, weights = to_arrays(rows)
        result = self.fit(rows, train)
        if "text" in rows:
            names = [f"text={word}" for word in sorted(set(" ".join(rows["text"]).split()))]
        else:
            names = list(select_features(rows))
        terms = self.read_table(result, "coefficients").set_index("term")["coefficient"]
        coefficients = terms[names].to_numpy()
        if train["algorithm"] == "cox":
            gradient = -PHReg(times, x, read_events(rows), ties="efron").score(coefficients) / len(rows)
        else:
            parameters = terms[[*names, "(intercept)", "(log scale)"]].to_numpy()
            gradient, unpenalized = np.split(compute_aft_gradient(rows, "weibull", parameters), [-2])
            assert_allclose(unpenalized, 0, atol=1e-6)
        deviations = StandardScaler().fit(x, sample_weight=weights).scale_
        scales = deviations if train.get("standardization", "text" not in rows) else 1
        gradient, l1 = gradient + train.get("l2", 0) * scales**2 * coefficients, train.get("l1", 0) * scales
        violations = gradient + np.where(coefficients == 0, -gradient.clip(-l1, l1), l1 * np.sign(coefficients))
        assert_allclose(violations / deviations, 0, atol=1e-6)


class Fits(SurvivalCase):
    def test_aft_matches_lifelines(self):
        for seed, distribution in enumerate(DISTRIBUTIONS):
            with self.subTest(distribution):
                self.assert_matches_aft(generate(seed, weighted=seed > 0), distribution)

    def test_cox_with_tied_times_matches_statsmodels(self):
        for ties in ("efron", "breslow"):
            with self.subTest(ties):
                self.assert_matches_cox(generate(3), ties)

    def test_weighted_cox_matches_lifelines(self):
        self.assert_matches_cox(generate(4, weighted=True))

    def test_times_are_uncensored_without_an_event_column(self):
        self.assert_matches_cox(generate(5).drop(columns="event"))

    def test_elastic_net_with_collinear_and_constant_columns_is_optimal(self):
        for train in (AFT, COX):
            with self.subTest(train):
                rows = generate(6).eval("total = a + c").assign(same=2.0)
                self.assert_stationary(rows, train | {"l1": 0.08, "l2": 0.05})

    def test_fits_on_word_counts_are_optimal(self):
        rows = generate(7)[["y", "event"]].assign(text=generate_texts(7, words=20)["text"])
        for train in (AFT, COX):
            with self.subTest(train):
                self.assert_stationary(rows, train | {"l2": 0.1, "tolerance": 1e-9})


class Usage(SurvivalCase):
    def test_tuning_trials_match_lifelines_in_full_tier(self):
        rows, held, found = self.tune(generate(8), AFT, "concordance", "train.distribution", ["weibull", "lognormal"])
        for distribution, concordance in found.items():
            log_times = to_arrays(held)[0] @ fit_aft(rows.drop(columns="part"), distribution)[0][:-2]
            self.assertAlmostEqual(concordance, concordance_index(held["y"], log_times, held["event"]), 6)

    def test_serve_matches_predict(self):
        self.assert_serves_like_predict([(generate(9), AFT), (generate(9), COX | {"times": [2.5, 10]})])

    def test_prepare_needs_no_label_columns_for_prediction(self):
        rows = generate(10)
        x, coefficients = to_arrays(rows)[0], fit_cox(rows)[0]
        prepare = "SELECT a, b, c, y * 7 AS days, CAST(event AS INT) AS died FROM rows"
        result = self.fit(rows, COX, prepare=prepare, columns={"target": "days", "event": "died"})
        assert_allclose(self.predict(result, rows)["prediction"], (x - x.mean(axis=0)) @ coefficients, 0, 1e-6)

    def test_invalid_parameters_and_data_are_rejected(self):
        rows = generate(11)
        for pattern, table, train in [
            ("positive|above 0|0 or below", rows.eval("y = y - 1"), AFT),
            ("event.*0.*1", rows.assign(event=rows["event"] + 1), COX),
            ("censored|no event", rows.assign(event=0), COX),
            ("censored|no event", rows.assign(event=0), AFT),
            ("impute", rows.assign(a=rows["a"].shift()), COX),
            ("quantiles", rows, AFT | {"quantiles": [1.5]}),
            ("efron", rows, COX | {"ties": "exact"}),
            ("event", rows, {"algorithm": "linear_regression"}),
        ]:
            with self.subTest(pattern, **train):
                self.assert_rejected(pattern, table, train)
