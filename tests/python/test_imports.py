"""`import_model` compared with XGBoost, LightGBM and scikit-learn: a grid sample, the probe check, and metadata."""

import json
import subprocess
from pathlib import Path

import lightgbm
import numpy as np
import pandas as pd
import xgboost
from import_grid import NUMBERS, ROWS, TARGETS, ImportCase, list_cases
from sklearn.compose import make_column_transformer
from sklearn.decomposition import PCA
from sklearn.ensemble import RandomForestClassifier
from sklearn.linear_model import LogisticRegression, PoissonRegressor, Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler
from sklearn.tree import DecisionTreeRegressor

import sheaf

SAMPLE = [
    "xgboost binary:logitraw binary gbtree",
    "xgboost missing=-999",
    "xgboost linear three",
    "xgboost missing=0 with categories",
    "xgboost categories beyond ASCII",
    "lightgbm quantile reg_sqrt=True",
    "lightgbm multiclass gbdt",
    "lightgbm categories idle+city",
    "lightgbm categories size+city",
    "lightgbm categories rate",
    "lightgbm shop categorical among shop+city",
    "lightgbm shop+city categorical among city+shop",
    "standard scaler before tree",
    "imputer with indicator before forest",
    "imputed one-hot encoder by name before logistic regression",
    "reordered, dropped and negated columns before histogram boosting",
    "sparse matrix before xgboost",
    "ordinal codes as histogram categories",
    "RandomForestRegressor(n_estimators=4, random_state=1) for number",
    "HistGradientBoostingRegressor(loss='poisson', max_iter=5, min_samples_leaf=5) for positive",
]
NUMBER = TARGETS["number"]
SMALL_LIGHTGBM = {"n_estimators": 5, "n_jobs": 1, "verbose": -1}


class GridSample(ImportCase):
    def test_imports_predict_what_their_libraries_predict_in_full_tier(self):
        cases = {case.name: case for case in list_cases()}
        self.check_cases(cases[name] for name in SAMPLE)


class ProbeCheck(ImportCase):
    def assert_rejected(self, estimator, message="differs from the original on .* probe rows"):
        with self.assertRaisesRegex(sheaf.InvalidJob, message):
            sheaf.import_model(estimator, "m")
        self.assertFalse((Path(self.folder) / "store").exists())

    def test_a_difference_only_at_a_threshold_is_found(self):
        class ShiftedTree(DecisionTreeRegressor):
            def predict(self, rows):
                return super().predict(np.nextafter(np.asarray(rows, dtype=np.float32), np.inf))

        self.assert_rejected(ShiftedTree(max_depth=3).fit(ROWS[["price"]], NUMBER))

    def test_a_difference_only_for_missing_values_is_found(self):
        class FillingBooster(xgboost.XGBRegressor):
            def predict(self, rows, **options):
                return super().predict(np.nan_to_num(rows, nan=-3.0), **options)

        self.assert_rejected(FillingBooster(n_estimators=5, n_jobs=1).fit(ROWS[NUMBERS], NUMBER))

    def test_a_difference_only_for_one_of_many_categories_is_found(self):
        rows = ROWS[["price"]].assign(code=[f"c{number % 400}" for number in range(len(ROWS))])
        pipeline = make_pipeline(make_column_transformer((OneHotEncoder(), ["code"])), Ridge()).fit(rows, NUMBER)
        predict = pipeline.predict
        pipeline.predict = lambda rows: predict(rows.replace({"code": {"c317": "c1"}}))
        self.assert_rejected(pipeline, "code='c317'")

    def test_another_decision_threshold_is_found(self):
        class CautiousClassifier(LogisticRegression):
            def predict(self, rows):
                return (self.predict_proba(rows)[:, 1] > 0.9).astype(int)

        self.assert_rejected(
            make_pipeline(StandardScaler(), CautiousClassifier()).fit(ROWS[["price"]], ROWS["price"] > 50)
        )

    def test_unsupported_steps_are_named(self):
        rows = ROWS[["price", "visits"]]
        self.assert_rejected(make_pipeline(PCA(), Ridge()).fit(rows, NUMBER), "^PCA cannot be imported")
        self.assert_rejected(PoissonRegressor().fit(rows, TARGETS["positive"]), "PoissonRegressor with a log link")
        self.assert_rejected(Ridge().fit(rows, rows), "Ridge with several targets")


class Metadata(ImportCase):
    def test_a_tied_vote_of_a_forest_is_the_negative_class(self):
        rows = ROWS[NUMBERS]
        forest = RandomForestClassifier(20, random_state=0).fit(rows[:100], TARGETS["binary"][:100])
        self.assertGreater((forest.predict_proba(rows)[:, 1] == 0.5).sum(), 5)
        self.assert_same_predictions(sheaf.import_model(forest, "m"), forest, rows)

    def test_column_names_with_spaces_and_commas(self):
        rows = ROWS[["price", "visits", "city"]].set_axis(["net price", "site_visits", "home town"], axis=1)
        booster = lightgbm.LGBMRegressor(**SMALL_LIGHTGBM).fit(rows, NUMBER)
        self.assert_same_predictions(sheaf.import_model(booster, "m", rows=rows), booster, rows)
        imported = sheaf.import_model(booster, "underscores")
        self.assert_same_predictions(imported, booster, rows)
        file, scored = Path(self.folder) / "rows.parquet", Path(self.folder) / "scored"
        rows.assign(id=rows.index, label=NUMBER).to_parquet(file)
        command = [sheaf.program(), "predict", imported.reference, "--input", file, "--keep", "id", "--to", scored]
        subprocess.run(command, check=True, capture_output=True, timeout=300)
        np.testing.assert_allclose(pd.read_parquet(scored).sort_values("id")["prediction"], booster.predict(rows))
        metrics = sheaf.compare([imported], file, target="label").metrics[imported.reference]
        self.assertAlmostEqual(metrics["mae"], np.abs(booster.predict(rows) - NUMBER).mean())
        rows = ROWS[["price", "gauge"]].set_axis(['price, "net"', "Gauge.1"], axis=1)
        booster = xgboost.XGBRegressor(n_estimators=3, missing=-999, n_jobs=1).fit(rows, NUMBER)
        self.assert_same_predictions(sheaf.import_model(booster, "m"), booster, rows, 1e-6)

    def test_ambiguous_pandas_categories_are_rejected_until_they_are_named(self):
        rows = ROWS[["size"]].assign(level=ROWS["shop"] % 3)
        booster = lightgbm.LGBMRegressor(**SMALL_LIGHTGBM).fit(rows, NUMBER)
        with self.assertRaisesRegex(sheaf.InvalidJob, "--categories COLUMN=S,M,L"):
            sheaf.import_model(booster, "m")
        for options in ({"categories": {"size": list("SML")}}, {"rows": rows[:5]}):
            self.assert_same_predictions(sheaf.import_model(booster, "m", **options), booster, rows)

    def test_numeric_pandas_categories_that_a_named_integer_column_could_hold_are_rejected(self):
        level = ROWS["shop"] % 4
        for categories in ([10, 20, 30, 40], [10, 20, 30, 40, 50], ["10", "20", "30", "40"]):
            with self.subTest(categories):
                rate = pd.Categorical.from_codes(np.arange(len(ROWS)) % 4, categories)
                rows = pd.DataFrame({"level": level, "rate": rate})
                target = NUMBER + 3 * rate.codes + 5 * (level == 2)
                booster = lightgbm.LGBMRegressor(**SMALL_LIGHTGBM).fit(rows, target, categorical_feature=["level"])
                with self.assertRaisesRegex(sheaf.InvalidJob, "--categories COLUMN=10,20,30,40"):
                    sheaf.import_model(booster, "m")
                self.assert_same_predictions(sheaf.import_model(booster, "m", rows=rows[:5]), booster, rows)

    def test_pandas_categories_that_equal_their_codes_need_no_name(self):
        rows = pd.DataFrame({"flag": ROWS["member"].astype(int), "odd": pd.Categorical(ROWS["shop"] % 2)})
        booster = lightgbm.LGBMRegressor(**SMALL_LIGHTGBM).fit(rows, NUMBER)
        self.assert_same_predictions(sheaf.import_model(booster, "m"), booster, rows)

    def test_boosters_and_arrays_take_names_categories_and_missing(self):
        rows = ROWS[["gauge", "town"]]
        towns = sorted(set(rows["town"]))
        matrix = np.column_stack([rows["gauge"], rows["town"].map(towns.index)]).astype(float)
        options = {"columns": list(rows), "categories": {"town": towns}}
        data = xgboost.DMatrix(matrix, NUMBER, missing=-999, feature_types=["q", "c"], enable_categorical=True)
        booster = xgboost.train({"nthread": 1}, data, 5)
        imported = sheaf.import_model(booster, "xgboost", missing=-999, **options)
        np.testing.assert_array_equal(imported.predict(rows)["prediction"], booster.predict(data))
        for other in (
            lightgbm.train({"verbose": -1, "num_threads": 1}, lightgbm.Dataset(matrix, NUMBER), 5),
            DecisionTreeRegressor(max_depth=5).fit(matrix, NUMBER),
        ):
            imported = sheaf.import_model(other, "other", **options)
            np.testing.assert_allclose(imported.predict(rows)["prediction"], other.predict(matrix), rtol=1e-12)

    def test_the_same_file_with_other_options_is_another_version(self):
        file = Path(self.folder) / "booster.json"
        xgboost.XGBRegressor(n_estimators=2, n_jobs=1).fit(ROWS[["gauge"]], NUMBER).save_model(file)
        references = [sheaf.import_model(file, missing=missing).reference for missing in (None, -999, None)]
        self.assertEqual(references, ["booster@1", "booster@2", "booster@1"])

    def test_estimator_files_of_xgboost_1_keep_early_stopping_and_missing(self):
        rows, labels = ROWS[["price", "gauge"]], TARGETS["three"]
        estimator = xgboost.XGBClassifier(early_stopping_rounds=3, num_parallel_tree=2, missing=-999, n_jobs=1)
        estimator.fit(rows[:300], labels[:300], eval_set=[(rows[300:], labels[300:])], verbose=False)
        content = json.loads(estimator.get_booster().save_raw("json"))
        # Version 1 has no list of rounds, and stores the estimator's parameters, with NaN for absent numbers.
        del content["learner"]["gradient_booster"]["model"]["iteration_indptr"]
        content["learner"]["attributes"]["scikit_learn"] = json.dumps({"missing": -999, "gamma": np.nan})
        file = Path(self.folder) / "old.json"
        file.write_text(json.dumps(content | {"version": [1, 7, 6]}))
        self.assert_same_predictions(sheaf.import_model(file), estimator, rows, 1e-6)
