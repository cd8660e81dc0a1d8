"""Group folds, encoders, power transforms, Unicode text and silhouettes, compared with scikit-learn and SciPy."""

import unicodedata

import numpy as np
import pandas as pd
from program import Case
from scipy import optimize, special, stats
from sklearn.feature_extraction.text import CountVectorizer
from sklearn.linear_model import LinearRegression
from sklearn.metrics import pairwise_distances, silhouette_score
from sklearn.model_selection import GroupKFold, cross_val_score
from sklearn.preprocessing import PowerTransformer, TargetEncoder

LINEAR = {"algorithm": "linear_regression", "l2": 0}


class FeatureCase(Case):
    def run_job(self, rows, codes=(0,), workers=1, **sections):
        rows.rename_axis("id").reset_index().to_parquet(self.folder / "rows.parquet", row_group_size=100)
        sections["columns"] = {"key": "id", **sections.get("columns", {})}
        self.write("job", tables={"rows": "rows.parquet"}, shard_rows=128, **sections)
        line = f"run job.yaml --workers {workers}"
        return self.ask(line) if codes == (0,) else self.sheaf(line, codes).stderr.decode()

    def read(self, folder):
        return pd.read_parquet(self.folder / folder).set_index("id").sort_index()


class GroupFolds(FeatureCase):
    @staticmethod
    def draw_sites(seed, count):
        draw = np.random.default_rng(seed)
        site = draw.permutation(np.repeat(np.arange(count), draw.choice(np.arange(5, 90), count, replace=False)))
        x = draw.normal(size=len(site))
        return pd.DataFrame({"site": site, "x": x, "y": x + site % 3 + draw.normal(size=len(site))})

    def test_folds_and_their_scores_match_group_k_fold(self):
        for seed, count, folds in [(1, 4, 4), (2, 11, 5), (3, 7, 3)]:
            with self.subTest(seed=seed):
                rows = self.draw_sites(seed, count)
                splits = list(GroupKFold(folds).split(rows, groups=rows["site"]))
                scoring = "neg_root_mean_squared_error"
                errors = -cross_val_score(LinearRegression(), rows[["x"]], rows["y"], cv=splits, scoring=scoring)
                split = {"folds": folds}
                if seed == 2:
                    # Rows without a group are one group.
                    rows["site"] = rows["site"].astype(str).mask(rows["site"] == 0)
                if seed == 3:
                    # Only training rows count.
                    rows = pd.concat([rows.assign(part="train"), rows.assign(part="test", site=1)], ignore_index=True)
                    split |= {"by": "column", "column": "part"}
                columns = {"target": "y", "group": "site"}
                found = self.run_job(rows, workers=1 + seed % 2, columns=columns, split=split, train=LINEAR)["folds"]
                self.assertEqual(found["rows"], [len(held_out) for _, held_out in splits])
                np.testing.assert_allclose(found["metrics"]["rmse"]["values"], errors, rtol=1e-5)

    def test_too_few_groups_or_rows_are_reported(self):
        rows, columns = self.draw_sites(4, 3), {"target": "y", "group": "site"}
        error = self.run_job(rows, [1, 2], columns=columns, split={"folds": 4}, train=LINEAR)
        self.assertIn("4 folds need at least 4 groups, but `site` has only 3", error)
        result = self.run_job(rows[["x", "y"]].head(7), columns={"target": "y"}, split={"folds": 8}, train=LINEAR)
        self.assertIn("no rows are held out", " ".join(result["warnings"]))


class CrossFitting(FeatureCase):
    def test_no_row_is_encoded_by_its_own_group(self):
        draw = np.random.default_rng(5)
        person = draw.permutation(np.repeat(np.arange(90), 6))
        rows = pd.DataFrame({"person": person, "device": person.astype(str), "town": draw.choice(list("abcd"), 540)})
        rows["card"] = rows["device"]
        rows["y"] = (draw.random(90) < 0.4).astype(int)[person]
        steps = [{"target_encode": {"columns": ["device", "town"], "smoothing": 3, "folds": 4}}, {"woe": "card"}]
        job = {"columns": {"target": "y", "group": "person"}, "features": steps, "write": {"features": "out"}}
        job["train"] = {"algorithm": "logistic_regression", "l2": 0.1}
        for split in [{}, {"split": {"test": 0.25}}]:
            model = self.run_job(rows, **job, **split)["model"]["sha256"]
            found = self.read("out")
            trains = found["segment"] == "train" if split else np.full(len(rows), True)
            found, training = found[trains], rows[trains]
            # A device has one owner, so the other folds have not seen it: it gets their mean, and no evidence.
            self.assertTrue((found["card"] == 0).all())
            folds = found["device"]
            self.assertEqual(folds.nunique(), 4)
            self.assertEqual(folds.groupby(training["person"]).nunique().max(), 1)
            for fold in folds.unique():
                own, others = training[folds == fold], training[folds != fold]
                encoder = TargetEncoder(smooth=3.0).fit(others[["device", "town"]], others["y"])
                expected = encoder.transform(own[["device", "town"]])
                np.testing.assert_allclose(found.loc[own.index, ["device", "town"]], expected, rtol=1e-6)
        self.assertEqual(self.run_job(rows, workers=2, **job, **split)["model"]["sha256"], model)


def standardized_box_cox(values):
    """Returns SciPy's Box-Cox transform for the best exponent from -5 to 5, which is the same at every scale."""
    scaled = values / stats.gmean(values)
    search = {"bounds": (-5, 5), "method": "bounded", "options": {"xatol": 1e-9}}
    best = optimize.minimize_scalar(lambda exponent: -stats.boxcox_llf(exponent, scaled), **search)
    return stats.zscore(special.boxcox(scaled, best.x))


class PowerTransform(FeatureCase):
    def transform(self, rows, **options):
        result = self.run_job(rows, features=[{"power": {"columns": list(rows), **options}}], write={"features": "out"})
        return self.read("out"), " ".join(result["warnings"])

    def test_values_far_from_zero_keep_their_differences(self):
        draw = np.random.default_rng(6)
        skewed = draw.gamma(2, size=400)
        rows = pd.DataFrame({"year": 1990 + np.round(3 * skewed), "epoch": 1.7e9 + 1e6 * skewed, "plain": skewed})
        rows["inverse"] = 1e7 * (1 + skewed / 10) ** 2
        found, _ = self.transform(rows.assign(debt=-rows["inverse"], mixed=skewed - 1))
        for column in rows:
            np.testing.assert_allclose(found[column], standardized_box_cox(rows[column] + 1), atol=1e-4, err_msg=column)
        np.testing.assert_allclose(found["debt"], -found["inverse"], atol=1e-4)
        np.testing.assert_allclose(found[["mixed"]], PowerTransformer().fit_transform(rows[["plain"]] - 1), atol=1e-4)
        rows["tiny"] = 1e-12 * (30 - skewed)
        found, _ = self.transform(rows, method="box-cox")
        for column in rows:
            np.testing.assert_allclose(found[column], standardized_box_cox(rows[column]), atol=1e-4, err_msg=column)
        found, warnings = self.transform(rows[["year", "plain"]], standardize=False)
        np.testing.assert_allclose(found["plain"], stats.yeojohnson(rows["plain"])[0], rtol=1e-4)
        np.testing.assert_allclose(stats.zscore(found["year"]), standardized_box_cox(rows["year"] + 1), atol=1e-4)
        self.assertIn("`year` would be nearly constant", warnings)
        self.assertNotIn("`plain`", warnings)


class UnicodeText(FeatureCase):
    def test_both_spellings_of_a_word_are_one_term(self):
        draw = np.random.default_rng(7)
        words = ["Übung", "señor", "Việt", "한국어", "ελληνικά", "Ångström", "йод", "déjà", "plain"]
        spell = lambda word: unicodedata.normalize(str(draw.choice(["NFC", "NFD"])), word)  # noqa: E731
        texts = [" ".join(spell(str(word)) for word in draw.choice(words, 4)) for _ in range(200)]
        normalize = lambda text: unicodedata.normalize("NFC", text.lower())  # noqa: E731
        counts = CountVectorizer(preprocessor=normalize, stop_words=["déjà"]).fit_transform(texts).toarray()
        rows = pd.DataFrame({"text": texts, "y": counts @ draw.normal(size=8) + draw.normal(size=200)})
        steps = [{"count_words": {"columns": "text", "stop_words": unicodedata.normalize("NFD", "déjà")}}]
        self.run_job(rows, columns={"target": "y"}, features=steps, train=LINEAR, predict={"to": "out"})
        expected = LinearRegression().fit(counts, rows["y"]).predict(counts)
        np.testing.assert_allclose(self.read("out")["prediction"], expected, atol=1e-3)


class WeightedSilhouette(FeatureCase):
    def silhouette(self, rows):
        job = {"columns": {"weight": "w"}, "train": {"algorithm": "kmeans", "k": 3}, "predict": {"to": "out"}}
        value = self.run_job(rows, **job)["metrics"]["train"]["silhouette"]
        return value, self.read("out")["cluster"].to_numpy()

    def test_rows_count_by_their_weight(self):
        draw = np.random.default_rng(8)
        points = draw.normal(size=(300, 2)) + 5 * draw.integers(0, 3, (300, 1))
        counted = draw.random(300) < 0.6
        points[~counted] = draw.uniform(-5, 15, (np.sum(~counted), 2))
        rows = pd.DataFrame(points, columns=["a", "b"])
        value, labels = self.silhouette(rows.assign(w=2.5 * counted))
        self.assertAlmostEqual(value, silhouette_score(points[counted], labels[counted], metric="sqeuclidean"), 9)

        # scikit-learn has no weights here, so unequal ones are compared with the definition over all pairs of rows.
        weights = draw.gamma(1, size=300)
        value, labels = self.silhouette(rows.assign(w=weights))
        members = (labels[:, None] == np.arange(3)) * weights[:, None]
        means = pairwise_distances(points, metric="sqeuclidean") @ members / (members.sum(axis=0) - members)
        within, nearest = means[members > 0], np.where(members > 0, np.inf, means).min(axis=1)
        self.assertAlmostEqual(value, np.average((nearest - within) / np.maximum(nearest, within), weights=weights), 9)
