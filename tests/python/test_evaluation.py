"""Metrics, decision thresholds, slices, intervals and explanations, compared with scikit-learn, Fairlearn and SciPy."""

import numpy as np
from fairlearn import metrics as fair
from loans import ROWS, X, job, part, run
from numpy.testing import assert_allclose
from package_case import Case
from scipy import stats
from sklearn import metrics
from sklearn.calibration import CalibratedClassifierCV
from sklearn.frozen import FrozenEstimator
from sklearn.inspection import partial_dependence, permutation_importance
from sklearn.isotonic import IsotonicRegression
from test_tuning import logistic

import sheaf

TEST, VALIDATION = part("test"), part("validation")
PROFIT = "sum(CASE WHEN prediction AND target THEN amount WHEN prediction THEN -5 ELSE 0 END)"


def scored(found, rows=TEST):
    return rows.join(found.model.predict(rows))


def profit(rows, flagged):
    return np.where(rows["bad"], rows["amount"], -5)[flagged].sum()


def same(ours, theirs):
    for name, value in theirs.items():
        assert_allclose(ours[name], value, rtol=1e-10, err_msg=name)


class Metrics(Case):
    def test_regression_metrics(self):
        known = {
            "mape": metrics.mean_absolute_percentage_error,
            "rmsle": metrics.root_mean_squared_log_error,
            "poisson_deviance": metrics.mean_poisson_deviance,
            "gamma_deviance": metrics.mean_gamma_deviance,
            "tweedie_deviance": lambda y, f, **w: metrics.mean_tweedie_deviance(y, f, power=1.5, **w),
            "tweedie_deviance@1.2": lambda y, f, **w: metrics.mean_tweedie_deviance(y, f, power=1.2, **w),
            "tweedie_deviance@1.9": lambda y, f, **w: metrics.mean_tweedie_deviance(y, f, power=1.9, **w),
            "quantile_loss@90": lambda y, f, **w: metrics.mean_pinball_loss(y, f, alpha=0.9, **w),
            "wape": lambda y, f, sample_weight: (sample_weight * abs(y - f)).sum() / (sample_weight * y).sum(),
        }
        own = {
            "worst": "max(abs(prediction - target))",
            "root": "sqrt(avg(power(prediction - amount, 2)))",
            "placed": "count(region) / count(*)",
        }
        found = run(
            "amount",
            {"weight": "weight"},
            train={"algorithm": "linear_regression"},
            evaluate={"metrics": [*known, own]},
        )
        y, f = TEST["amount"], scored(found)["prediction"]
        same(found.metrics.test, {name: of(y, f, sample_weight=TEST["weight"]) for name, of in known.items()})
        same(
            found.metrics.test,
            {
                "worst": metrics.max_error(y, f),
                "root": metrics.root_mean_squared_error(y, f),
                "placed": TEST["region"].notna().mean(),
            },
        )

    def test_binary_metrics_with_ties(self):
        names = ["mcc", "ks", "balanced_accuracy", "gains@10", "lift@20", "calibration_error"]
        found = run(train={"algorithm": "decision_tree", "task": "binary", "max_depth": 4}, evaluate={"metrics": names})
        rows = scored(found)
        y, p = rows["bad"], rows["probability"]
        alarms, hits, _ = metrics.roc_curve(y, p)
        taken = hits * y.mean() + alarms * (1 - y.mean())
        theirs = [
            metrics.matthews_corrcoef(y, rows["prediction"]),
            stats.ks_2samp(p[y], p[~y]).statistic,
            metrics.balanced_accuracy_score(y, rows["prediction"]),
            np.interp(0.1, taken, hits),
            np.interp(0.2, taken, hits) / 0.2,
            (p - y).groupby(np.minimum(np.floor(p * 10), 9)).sum().abs().sum() / len(p),
        ]
        same(found.metrics.test, dict(zip(names, theirs, strict=True)))

    def test_multiclass_metrics(self):
        evaluate = {"metrics": ["mcc", "top_2_accuracy", {"off": "avg(abs(prediction - target))"}], "slices": "sex"}
        found = run("grade", train={"algorithm": "logistic_regression", "task": "multiclass"}, evaluate=evaluate)
        for ours, rows in ((found.metrics.test, TEST), (found.slices.to_pylist()[0], TEST[TEST["sex"] == "f"])):
            rows = scored(found, rows)
            y, f, p = rows["grade"], rows["prediction"], rows.filter(like="probability_")
            same(
                ours,
                {
                    "mcc": metrics.matthews_corrcoef(y, f),
                    "accuracy@2": metrics.top_k_accuracy_score(y, p, k=2),
                    "off": abs(y - f).mean(),
                },
            )

    def test_invalid_evaluation_settings_are_rejected_at_planning(self):
        for evaluate, message in (
            ({"metrics": {"x": "amount * 2"}}, "not an arithmetic expression over aggregates"),
            ({"metrics": {"x": "count(DISTINCT sex)"}}, "without DISTINCT"),
            ({"metrics": {"x": "sum(amuont)"}}, "did you mean `amount`"),
            ({"metrics": {"x": "max(sex)"}}, "can only aggregate numbers"),
            ({"slices": "regoin"}, "did you mean `region`"),
            ({"limits": {"test.auc": {"not_below": "nobody@1"}}}, "not found"),
        ):
            with self.assertRaisesRegex(sheaf.InvalidJob, message):
                job(evaluate=evaluate).plan()


class Decisions(Case):
    def test_no_threshold_is_better_than_the_chosen_one_in_full_tier(self):
        y = VALIDATION["bad"].to_numpy()
        for rule, worth in (
            ({"maximize": "f1"}, lambda flagged: 2 * y[flagged].sum() / (y.sum() + flagged.sum())),
            ({"maximize": "profit"}, lambda flagged: profit(VALIDATION, flagged)),
            ({"precision": 0.8}, lambda flagged: y[flagged].sum() * (y[flagged].mean() >= 0.8)),
            (
                {"costs": {"false_positive": 1, "false_negative": 7}},
                lambda flagged: -(flagged & ~y).sum() - 7 * y[~flagged].sum(),
            ),
        ):
            found = run(evaluate={"metrics": ["f1", {"profit": PROFIT}], "threshold": rule})
            rows, test = scored(found, VALIDATION), scored(found)
            p = rows["probability"].to_numpy()
            assert_allclose(worth(rows["prediction"].to_numpy()), max(worth(p >= cut) for cut in p), err_msg=str(rule))
            self.assertTrue((test["prediction"] == (test["probability"] >= found.result.decision.threshold)).all())
            same(
                found.metrics.test,
                {"f1": metrics.f1_score(test["bad"], test["prediction"]), "profit": profit(test, test["prediction"])},
            )

    def test_calibrations(self):
        model = logistic(part("train"), 0.1)
        before, held_out = (model.predict_proba(rows[X])[:, 1] for rows in (TEST, VALIDATION))
        isotonic = IsotonicRegression(out_of_bounds="clip").fit(held_out, VALIDATION["bad"]).predict(before)
        platt = (
            CalibratedClassifierCV(FrozenEstimator(model))
            .fit(VALIDATION[X], VALIDATION["bad"])
            .predict_proba(TEST[X])[:, 1]
        )
        for method, theirs in (("isotonic", isotonic), ("platt", platt)):
            found = run(evaluate={"calibrate": method})
            assert_allclose(scored(found)["probability"], theirs, atol=1e-6)
            assert_allclose(found.metrics.test.brier, metrics.brier_score_loss(TEST["bad"], theirs), atol=1e-7)


class Groups(Case):
    def test_slices_and_fairness(self):
        for favorable in (True, False):
            fairness = {"columns": ["sex", ["sex", "region"]], "favorable": favorable}
            found = run(roles={"weight": "weight"}, evaluate={"fairness": fairness, "threshold": 0.4})
            rows = scored(found).fillna({"region": "null"})
            for name in ("sex", "sex,region"):
                groups = rows[name.split(",")].agg(",".join, axis=1)
                theirs = {
                    "disparate_impact": fair.demographic_parity_ratio,
                    "statistical_parity": fair.demographic_parity_difference,
                    "equal_opportunity": fair.equal_opportunity_difference,
                    "equalized_odds": fair.equalized_odds_difference,
                }
                y, f, weights = (
                    rows["bad"] == favorable,
                    rows["prediction"] == favorable,
                    {"sample_weight": rows["weight"]},
                )
                same(
                    found.result.fairness.test[name],
                    {key: of(y, f, sensitive_features=groups, **weights) for key, of in theirs.items()},
                )
                areas = fair.MetricFrame(
                    metrics=metrics.roc_auc_score,
                    y_true=rows["bad"],
                    y_pred=rows["probability"],
                    sensitive_features=groups,
                    sample_params=weights,
                )
                ours = found.slices.to_pandas().set_index("value").groupby("column").get_group(name)
                same(ours["auc"], areas.by_group)
                same(found.result.fairness.test[name], {"calibration_within_groups": ours["calibration_error"].max()})

    def test_a_violated_limit_names_its_slice_and_nothing_is_published(self):
        limits = {"test.auc[region]": {"min": 0.99}, "test.disparate_impact[sex]": {"min": 0.99}}
        with self.assertRaisesRegex(sheaf.CheckFailedError, r"(?s)test.auc\[region=north\].*disparate_impact\[sex\]"):
            run(evaluate={"fairness": "sex", "limits": limits}, publish={"model": "unfair"})
        with self.assertRaises(sheaf.NotFound):
            _ = sheaf.model("unfair").record
        with self.assertRaisesRegex(sheaf.SheafError, "`id` has more than 2000 slices"):
            run(split={"test": 0.9}, evaluate={"slices": "id"})

    def test_the_production_model_is_evaluated_on_the_same_rows(self):
        gated = job(
            evaluate={"confidence": True, "limits": {"test.auc": {"not_below": "production"}}},
            publish={"alias": "production"},
        )
        first = gated.run(quiet=True)
        self.assertIn("baseline model loans@production does not exist yet", " ".join(first.result.warnings))
        with self.assertRaisesRegex(sheaf.CheckFailedError, "based on loans@1") as worse:
            gated.run({"features": [{"drop": "debt"}]}, quiet=True)
        self.assertEqual(worse.exception.run.result.limits[0]["min"], first.metrics.test.auc)
        self.assertLess(worse.exception.run.result.baselines.production.differences.auc.interval[1], 0)
        self.assertEqual(gated.run(quiet=True).result.model.version, 1)

    def test_slices_and_fairness_are_compared_with_a_baseline_within_a_margin(self):
        first = run(evaluate={"slices": "region", "fairness": "sex"}, publish={"model": "held", "alias": "production"})
        limits = {
            "test.auc[region]": {"not_below": {"model": "held@1", "by": 0.01}},
            "test.equalized_odds[sex]": {"not_above": {"model": "held@1", "by": 0.02}},
        }
        again = run(evaluate={"slices": "region", "fairness": "sex", "limits": limits})
        told = {limit["name"]: limit for limit in again.result.limits}
        north, odds = told["test.auc[region=north]"], told["test.equalized_odds[sex]"]
        self.assertAlmostEqual(north["min"], north["value"] - 0.01)
        self.assertAlmostEqual(odds["max"], first.result.fairness.test["sex"]["equalized_odds"] + 0.02)
        with self.assertRaisesRegex(sheaf.CheckFailedError, r"test.auc\[region=north\].*based on held@1"):
            run(features=[{"drop": "debt"}], evaluate={"slices": "region", "fairness": "sex", "limits": limits})

    def test_limits_skip_small_slices(self):
        slices = run(evaluate={"slices": "region"}).slices.to_pandas()
        most = int(slices["rows"].max())
        found = run(evaluate={"limits": {"test.auc[region]": {"min": 0.5, "min_rows": most}}})
        largest = slices[slices["rows"] == most]["value"]
        self.assertLess(len(largest), len(slices))
        self.assertEqual(
            [limit["name"] for limit in found.result.limits], [f"test.auc[region={name}]" for name in largest]
        )


class Certainty(Case):
    def bootstrap(self, statistic, *columns):
        found = stats.bootstrap(
            columns, statistic, paired=True, vectorized=False, n_resamples=2000, method="percentile", rng=1
        )
        return found.confidence_interval, found.standard_error

    def test_intervals_in_full_tier(self):
        found = run(evaluate={"metrics": ["auc", "brier"], "confidence": {"replicates": 2000}})
        rows = scored(found)
        for name, of in (("auc", metrics.roc_auc_score), ("brier", lambda y, p: np.mean((y - p) ** 2))):
            interval, error = self.bootstrap(of, rows["bad"], rows["probability"])
            # The endpoints of each bootstrap interval are typically off by 0.06 standard errors.
            assert_allclose(found.result.intervals.metrics[name], interval, atol=0.3 * error)

    def test_significance_of_the_difference_between_two_models(self):
        weak, strong = run(features=[{"drop": "income"}], seed=1), run()
        tests = sheaf.compare([weak.model, strong.model], TEST).tests[strong.id]
        self.assertEqual(
            [(tests[name]["test"], tests[name]["verdict"]) for name in ("auc", "brier")],
            [("delong", "better"), ("bootstrap", "better")],
        )
        assert_allclose(tests["auc"]["difference"], strong.metrics.test.auc - weak.metrics.test.auc)
        first, second = ((scored(found)["probability"] - TEST["bad"]) ** 2 for found in (weak, strong))
        interval, error = self.bootstrap(np.mean, second - first)
        assert_allclose(tests["brier"]["interval"], interval, atol=0.7 * error)


class Explanations(Case):
    def test_importance_and_dependence_with_rows_sorted_by_a_feature(self):
        found = run(rows=ROWS.sort_values("debt"), evaluate={"explain": {"repeats": 40}}).result.explanation
        model = logistic(part("train"), 0.1)
        theirs = permutation_importance(model, TEST[X], TEST["bad"], scoring="roc_auc", n_repeats=40, random_state=0)
        ours = {feature["feature"]: feature["mean"] for feature in found.importance}
        assert_allclose([ours[name] for name in X], theirs.importances_mean, atol=0.012)
        self.assertEqual([curve["feature"] for curve in found.dependence], ["debt", "income", "years", "noise"])
        for curve in found.dependence:
            name = curve["feature"]
            assert_allclose(
                curve["means"],
                partial_dependence(model, TEST[X], [name], custom_values={name: curve["values"]}).average,
                atol=1e-7,
            )

    def test_contributions_of_a_linear_model(self):
        model = logistic(part("train"), 0.1)
        ours = run(evaluate={"threshold": 0.3}).model.predict(TEST, explain=True)
        assert_allclose(
            ours[[f"contribution_{name}" for name in X]], model[0].transform(TEST[X]) * model[1].coef_, atol=1e-7
        )
        assert_allclose(ours["base_value"], model.decision_function(part("train")[X]).mean(), atol=1e-7)

    def test_contributions_of_categories_and_hashes_add_up_for_every_class(self):
        rows = ROWS[["income", "sex", "part", "grade"]]
        train = {"algorithm": "logistic_regression", "task": "multiclass"}
        features = [{"one_hot": "sex"}, {"hash": {"columns": "part", "size": 16}}]
        found = sheaf.Job(tables={"rows": rows}, columns={"target": "grade"}, features=features, train=train).run(
            quiet=True
        )
        ours = found.model.predict(rows, explain=True)
        odds = np.exp(
            [ours.filter(regex=f"contribution_{grade}_|base_value_{grade}").sum(axis=1) for grade in range(4)]
        )
        assert_allclose((odds / odds.sum(axis=0)).T, ours.filter(like="probability_"), atol=1e-12)
        assert_allclose(ours.filter(like="contribution_").mean(), 0, atol=1e-12)
