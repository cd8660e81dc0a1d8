"""The ALS recommender, compared with NumPy and SciPy: training, queries, evaluation and the life cycle of a model."""

import datetime
import os
import re
import subprocess
import time
from decimal import Decimal

import numpy as np
import package_case
import pandas as pd
import polars
import program
import pyarrow as pa
import requests
from numpy.testing import assert_allclose
from ratings import (
    ROWS,
    TEST,
    TRAIN,
    compute_user_metrics,
    create_job,
    list_rankings,
    predict_pairs,
    read_factors,
    run_job,
    score_unseen,
    solve_users,
)

import sheaf

USERS, MOVIES = TRAIN[["person"]].drop_duplicates(), TRAIN[["movie"]].drop_duplicates()
POPULAR = TRAIN.movie.value_counts().index[:5].tolist()
RANKING = {"implicit": True, "cold_start": "drop"}


def compute_rmse(predictions, rows=TEST):
    return np.sqrt(np.nanmean((predictions - rows.stars) ** 2))


def assert_top_k(found, scores, top):
    """Checks a frame of keys, results and scores against all scores. Tied results may come in any order."""
    assert len(found) > 0
    for key, results, result_scores in found.itertuples(index=False):
        own = scores.loc[key].to_numpy()
        assert len(set(results)) == len(results)
        assert_allclose(result_scores, -np.sort(-own[~np.isnan(own)])[:top], atol=1e-6)
        assert_allclose(result_scores, own[[scores.columns.get_loc(result) for result in results]], atol=1e-12)


class RecommenderCase(package_case.Case, program.Case):
    """The Python package and the command line share one directory and store."""


class Training(RecommenderCase):
    def test_user_factors_solve_the_normal_equations(self):
        for train, is_weighted in [
            ({"rank": 1, "epochs": 1, "blocks": 1}, False),
            ({"rank": 35, "l2": 0.02}, True),
            ({"rank": 16, "implicit": True, "alpha": 7}, True),
            ({"rank": 10, "nonnegative": True}, False),
            ({"rank": 17, "nonnegative": True, "implicit": True}, False),
        ]:
            with self.subTest(**train):
                # The targets include zeros and negative values.
                rows = TRAIN.assign(stars=TRAIN.stars - 2, weight=TRAIN.weight if is_weighted else 1.0)
                run = run_job(rows, train=train, columns={"weight": is_weighted and "weight"}, split=None)
                rows = rows[rows.weight > 0]
                users, items = read_factors(run.model, rows)
                self.assertEqual(np.linalg.matrix_rank(items), train["rank"])
                assert_allclose(users.sort_index(), solve_users(rows, items, **train), rtol=1e-6, atol=1e-7)

    def test_item_factors_are_solved_from_the_users_of_the_previous_epoch_in_full_tier(self):
        transposed = TRAIN.assign(person=TRAIN.movie, movie=TRAIN.person, weight=1.0)
        (users, _), (_, items) = (read_factors(run_job(train=RANKING | {"epochs": n}).model) for n in (1, 2))
        assert_allclose(items.sort_index(), solve_users(transposed, users, implicit=True), rtol=1e-6, atol=1e-7)

    def test_users_and_items_are_balanced_after_few_epochs(self):
        # Both sides have the same penalty at the optimum. ALS approaches it slowly from factors of the wrong scale.
        users, items = read_factors(run_job(ROWS.assign(stars=ROWS.stars + 20)).model)
        assert_allclose(np.linalg.norm(users.loc[TRAIN.person]), np.linalg.norm(items.loc[TRAIN.movie]), rtol=0.2)

    def test_keys_keep_their_values_in_full_tier(self):
        start = datetime.datetime(1969, 12, 31, tzinfo=datetime.UTC)
        for pair in [
            (pa.array([2**53, 2**53 + 1, -(2**63)]), pa.array([2**64 - 1, 2**64 - 2, 0], pa.uint64())),
            (pa.array([Decimal(10**37 + n) for n in range(3)]), pa.array(["", " ", "映画🎬"])),
            (
                pa.array([start.date() + datetime.timedelta(n) for n in range(3)]),
                pa.array([start + datetime.timedelta(microseconds=n) for n in range(3)]),
            ),
            (pa.array([0.1 + 0.2, 0.3, 1e300]), pa.array([0.1, 2.0, -3e38], pa.float32())),
        ]:
            with self.subTest(types=[str(keys.type) for keys in pair]):
                # Each user has rated all items but the one at the same position.
                rows = {"person": pair[0].take([0, 0, 1, 1, 2, 2]), "movie": pair[1].take([1, 2, 0, 2, 0, 1])}
                model = run_job(pa.table(rows | {"stars": [1, 2, 3, 4, 5, 1]}), split=None, train={"epochs": 1}).model
                users, items = (keys.to_pylist() for keys in pair)
                self.assertEqual(model.recommend_items(users)["recommendations"].to_pylist(), [[key] for key in items])
                self.assertEqual(model.recommend_users(items)["recommendations"].to_pylist(), [[key] for key in users])

    def test_invalid_rows_are_rejected(self):
        for column, value, message in [
            ("person", None, "no user"),
            ("movie", None, "no item"),
            ("movie", "x" * 70_000, "65,535 bytes"),
            ("stars", None, "target"),
            ("stars", 1e30, "target"),
            ("weight", -1, "weight"),
        ]:
            rows = TRAIN.head(20).copy()
            rows.loc[rows.index[:2], column] = value
            with self.subTest(message), self.assertRaisesRegex(sheaf.SheafError, message):
                run_job(rows, columns={"weight": "weight"}, split=None)

    def test_invalid_jobs_are_rejected_at_planning(self):
        for sections, message in [
            ({"columns": {"user": None}}, "needs the user"),
            ({"columns": {"item": "person"}}, "the same column"),
            ({"columns": {"item": "movei"}}, "did you mean `movie`"),
            ({"train": {"alpha": 40}}, "implicit: true"),
            ({"features": [{"one_hot": "device"}]}, "does not support `features`"),
            ({"evaluate": {"limits": {"test.ndcg@10": {"min": 0.1}}}}, "task: recommendation"),
            ({"train": RANKING, "evaluate": {"metrics": [{"mean": "avg(prediction)"}]}}, "custom metrics"),
            ({"predict": {"to": "out", "top": 3}}, "`top` applies only"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(sheaf.InvalidJob, message):
                create_job(**sections).plan()

    def test_the_model_and_its_metrics_are_the_same_on_any_cluster(self):
        create_job(train={"implicit": True, "blocks": 5}).save("shapes.yaml")
        shapes = ["--workers 1 --threads 3", "--workers 2 --memory 128MiB", "--workers 3 --threads 1"]
        first, *others = (self.ask(f"run shapes.yaml {shape}") for shape in shapes)
        for other in others:
            self.assertEqual((other["model"]["sha256"], other["metrics"]), (first["model"]["sha256"], first["metrics"]))


class Queries(RecommenderCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.trained = run_job(
            views={"people": {"sql": "SELECT DISTINCT person FROM ratings WHERE part = 'train'"}},
            prepare="SELECT * FROM ratings",
            publish={"alias": "production"},
            predict={"from": "people", "recommend": "items", "top": 3, "to": str(cls.folder / "best")},
        )
        cls.model = cls.trained.model
        cls.users, cls.items = read_factors(cls.model)
        cls.scores = score_unseen(cls.users, cls.items)
        cls.predictions = np.nan_to_num(predict_pairs(cls.users, cls.items, TEST), nan=TRAIN.stars.mean())
        USERS.to_parquet("users.parquet", index=False)
        TEST.to_parquet("test.parquet", index=False)

    def test_predictions_are_dot_products_or_the_mean(self):
        assert_allclose(self.model.predict(TEST[["person", "movie"]]).prediction, self.predictions)
        assert_allclose(self.trained.metrics.test.rmse, compute_rmse(self.predictions))

    def test_recommendations_match_brute_force(self):
        for top in (1, 1000):
            assert_top_k(self.model.recommend_items(USERS, top), self.scores, top)
        assert_top_k(self.model.recommend_users(MOVIES), self.scores.T, 10)

    def test_neighbors_match_brute_force(self):
        for factors, find in ((self.users, self.model.similar_users), (self.items, self.model.similar_items)):
            unit = factors.div(np.linalg.norm(factors, axis=1), axis=0)
            assert_top_k(find(factors, 7), (unit @ unit.T).mask(np.eye(len(unit), dtype=bool)), 7)

    def test_unknown_keys_get_popular_items_but_no_neighbors_or_factors(self):
        expected = {"person": [-1, None], "recommendations": [POPULAR] * 2, "scores": [[None] * 5] * 2}
        self.assertEqual(self.model.recommend_items([-1, None], 5).to_pydict(), expected)
        self.assertEqual(self.model.similar_items(["new"])["similar"].to_pylist(), [None])
        self.assertEqual(self.model.item_factors(["new"])["factors"].to_pylist(), [None])

    def test_python_accepts_keys_in_any_container(self):
        keys = [7, 3, 7]
        for given, result_type in [
            (np.array(keys, float), pa.Table),
            (pd.Index(keys), pa.Table),
            (pa.chunked_array([keys]), pa.Table),
            (pd.Series(keys, index=list("abc")), pd.DataFrame),
            (polars.Series("other", keys), polars.DataFrame),
            (polars.DataFrame({"other": 1, "person": keys}), polars.DataFrame),
        ]:
            found = self.model.user_factors(given)
            self.assertIsInstance(found, result_type)
            assert_allclose(pa.table(found)["factors"].to_pylist(), self.users.loc[keys])
        self.assertEqual(self.model.recommend_items([]).shape, (0, 3))
        self.assertRaisesRegex(TypeError, "for one key", self.model.similar_items, "m1")
        self.assertRaisesRegex(ValueError, "no column 'person'", self.model.recommend_items, MOVIES)
        self.assertRaisesRegex(sheaf.SheafError, "from 1 to 1000", self.model.recommend_items, keys, 0)

    def test_jobs_and_the_command_write_recommendations(self):
        query = {"from": "people", "recommend": "items", "top": 3, "to": "again"}
        ROWS.to_parquet("all.parquet")
        self.write("again", model="movies@1", tables={"ratings": "all.parquet"}, predict=query)
        self.sheaf("run again.yaml --workers 1")
        self.sheaf("predict movies@1 --input users.parquet --recommend items --top 3 --to local")
        for folder in ("best", "again", "local"):
            found = pd.read_parquet(folder)
            self.assertCountEqual(found.person, USERS.person)
            assert_top_k(found, self.scores, 3)

    def test_the_server_predicts_and_recommends(self):
        with self.served("movies@production") as url:

            def post(query, rows, status=200):
                body = {"dataframe_records": rows.to_dict("records")}
                response = requests.post(f"{url}/invocations{query}", json=body, timeout=120)
                self.assertEqual(response.status_code, status, response.text)
                return response.json()

            assert_allclose(post("", TEST[["person", "movie"]])["predictions"], self.predictions)
            found = pd.DataFrame(post("?recommend=items&top=5", USERS)["predictions"])
            assert_top_k(found[["person", "recommendations", "scores"]], self.scores, 5)
            assert_allclose([row["factors"] for row in post("?factors=items", MOVIES)["predictions"]], self.items, 1e-6)
            for query in ("?recommend=movies", "?top=3", "?recommend=items&similar=users", "?recommend=users"):
                post(query, USERS, 400)

    def test_an_exported_model_works_in_another_store_in_full_tier(self):
        self.model.export("movies.sheaf")
        self.sheaf("models import movies.sheaf --store other")
        self.sheaf("store clean --min-age 1ms --store other")
        assert_top_k(sheaf.Model("movies@1", store="other").recommend_items(USERS), self.scores, 10)
        self.assertRaisesRegex(sheaf.SheafError, "ONNX", self.model.export, "movies.onnx")

    def test_reports_show_the_test_error(self):
        commands = ["models show movies@1", "models compare movies@1 --input test.parquet"]
        for text in (
            self.trained.report(),
            self.model.card(),
            *(self.sheaf(line).stdout.decode() for line in commands),
        ):
            numbers = np.array(re.findall(r"\d+\.\d+", text), dtype=float)
            self.assertLess(abs(numbers - compute_rmse(self.predictions)).min(), 5e-4)

    def test_keys_are_not_monitored_as_quantities(self):
        self.model.monitor(TRAIN[TRAIN.person > 30])

    def start(self, line):
        environment = os.environ | {"SHEAF_LOG": "error"}
        process = subprocess.Popen([program.PROGRAM, *line.split()], env=environment, stdout=subprocess.DEVNULL)
        self.addCleanup(self.enterContext(process).terminate)

    def test_a_remote_cluster_without_reduce_scatter_trains_the_same_model_in_full_tier(self):
        self.start(
            "coordinator --listen 127.0.0.1:0 --state state --store remote --address-file at --reduce-scatter never"
        )
        file, deadline = self.folder / "at", time.monotonic() + 120
        while not (address := file.exists() and file.read_text().strip()):
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.02)
        self.start(f"worker --join {address} --threads 1 --memory 512MiB")
        self.sheaf("namespaces create red")
        self.sheaf("roles grant rita editor --namespace red")
        token = self.folder / "token"
        token.touch(mode=0o600)
        token.write_text(self.ask("tokens create --user rita")["token"])
        cluster = sheaf.cluster(address=address, api_token_file=token, namespace="red")
        run = create_job(prepare="SELECT * FROM ratings", publish={"model": "movies"}).run(on=cluster, quiet=True)
        self.assertEqual(run.result.model.sha256, self.trained.result.model.sha256)
        for model in (run.model, run.model.publish("copy")):
            assert_top_k(model.recommend_items(USERS), self.scores, 10)
        remote = f"--addr {address} --api-token-file token --namespace red"
        self.sheaf(f"predict copy@1 --input users.parquet --recommend items --to fetched {remote}")
        assert_top_k(pd.read_parquet("fetched"), self.scores, 10)
        self.sheaf(f"models compare movies@1 copy@1 --input test.parquet --replicates 0 {remote}")


class Evaluation(RecommenderCase):
    def test_ranking_metrics_slices_and_intervals(self):
        for train, k, relevant, fallback in [
            (RANKING, 20, TEST, None),
            ({"task": "recommendation", "min_relevant": 4}, 5, TEST[TEST.stars >= 4], POPULAR),
        ]:
            names = [f"{name}@{k}" for name in ("ndcg", "map", "precision", "recall", "hit_rate")]
            run = run_job(train=train, evaluate={"metrics": names, "slices": "device", "confidence": True})
            scores = score_unseen(*read_factors(run.model))
            expected = compute_user_metrics(list_rankings(scores, relevant, fallback), k)
            on_tv = compute_user_metrics(list_rankings(scores, relevant[relevant.device == "tv"], fallback), k)
            for name in names:
                mean, error = expected[name].mean(), expected[name].sem()
                assert_allclose([run.metrics.test[name], run.slices[name][1].as_py()], [mean, on_tv[name].mean()])
                interval = [mean - 1.96 * error, mean + 1.96 * error]
                assert_allclose(run.result.intervals.metrics[name], interval, atol=0.7 * error)
            self.assertIn(names[0], run.report())
        again = sheaf.Job(model=run.id, tables={"ratings": TEST}, evaluate={"metrics": names}).run(quiet=True)
        assert_allclose([again.metrics.test[name] for name in names], expected.mean())

    def test_one_job_reports_the_error_and_the_ranking(self):
        for task in ("regression", "recommendation"):
            evaluate = {"metrics": ["ndcg@10", "rmse"], "slices": "device"}
            run = run_job(train={"task": task, "cold_start": "drop"}, evaluate=evaluate)
            factors = read_factors(run.model)
            ndcg = compute_user_metrics(list_rankings(score_unseen(*factors), TEST), 10)["ndcg@10"].mean()
            found = [run.metrics.test["rmse"], run.metrics.test["ndcg@10"]]
            assert_allclose(found, [compute_rmse(predict_pairs(*factors, TEST)), ndcg])
            self.assertRegex(run.report(), "(?s)ndcg@10.*rmse|rmse.*ndcg@10")

    def test_dropped_rows_are_null_and_left_out_of_the_metrics(self):
        metrics = ["rmse", {"root": "sqrt(avg(power(prediction - target, 2)))"}]
        run = run_job(
            train={"cold_start": "drop"}, evaluate={"metrics": metrics, "slices": "device", "confidence": True}
        )
        expected, on_tv = predict_pairs(*read_factors(run.model), TEST), TEST.device == "tv"
        self.assertEqual(run.model.predict(pa.table(TEST))["prediction"].null_count, np.isnan(expected).sum())
        self.assertEqual(run.model.recommend_items([-1])["recommendations"].to_pylist(), [None])
        for name in ("rmse", "root"):
            assert_allclose(run.metrics.test[name], compute_rmse(expected))
            assert_allclose(run.slices[name][1].as_py(), compute_rmse(expected[on_tv], TEST[on_tv]))
        TEST.to_parquet("test.parquet")
        (compared,) = self.ask(f"models compare {run.id} --input test.parquet")["models"]
        assert_allclose(compared["metrics"]["rmse"], compute_rmse(expected))

    def test_trials_are_evaluated_on_the_validation_rows_in_full_tier(self):
        rows, tune = ROWS.replace({"part": {"test": "validation"}}), {"space": {"train.rank": [1, 6]}, "refit": False}
        run = run_job(rows, train=RANKING, tune=tune)
        rankings = list_rankings(score_unseen(*read_factors(run.model)), TEST)
        best, other = run.leaderboard["ndcg@10"].to_pylist()
        assert_allclose(best, compute_user_metrics(rankings, 10)["ndcg@10"].mean())
        self.assertGreater(best, other)

    def test_only_a_better_model_is_promoted_in_full_tier(self):
        # Popularity alone decides which movies are rated, so a high rank overfits.
        for rank, version in ((24, 1), (1, 2), (20, 2)):
            run_job(train=RANKING | {"rank": rank, "l2": 0.001}, publish={"promote": "production"})
            self.assertEqual(sheaf.model("movies@production").record["version"], version)


class Storage(RecommenderCase):
    def count_blobs(self):
        files = [path for path in (self.folder / ".sheaf").rglob("*") if path.is_file()]
        return sum(b"\0" in path.read_bytes()[:16] for path in files)

    def test_the_store_keeps_only_the_blobs_of_models_in_full_tier(self):
        tune = {"folds": 2, "space": {"train.l2": [0.1, 100]}}
        sections = {
            "split": {"by": "random", "test": 0.2},
            "evaluate": {"metrics": ["rmse", {"mean": "avg(prediction)"}]},
        }
        create_job(tune=tune, publish={"model": "movies"}, **sections).save("tuned.yaml")
        create_job().save("unpublished.yaml")
        trials = self.ask("run tuned.yaml")["tune"]["trials"]
        # The large penalty makes all factors vanish.
        assert_allclose(trials[1]["metrics"]["rmse"]["values"], compute_rmse(0, ROWS), rtol=0.03)
        unpublished = self.ask("run unpublished.yaml")["job"]
        # A model has factors and seen pairs for each of three blocks on two sides.
        self.assertEqual(self.count_blobs(), 24)
        for options, reference, blobs in (("", unpublished, 24), ("--keep-jobs 1ms", "movies@1", 12)):
            self.sheaf(f"store clean --min-age 1ms {options}")
            self.assertEqual(self.count_blobs(), blobs)
            self.assertEqual(len(sheaf.model(reference).recommend_items([1])["scores"][0]), 10)
