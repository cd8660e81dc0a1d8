"""The kinds of statements in BigQuery ML's introductory tutorials, on generated tables.

pandas and scikit-learn compute the expected values.
"""

import shlex

import numpy as np
import pandas as pd
from numpy.testing import assert_allclose
from program import Case
from query_cluster import start_cluster
from sklearn import metrics
from sklearn.linear_model import LinearRegression, LogisticRegression

VISITS = "public-data.web.visits_*"
TABLES = [f"--table={VISITS}=store/visits_*.parquet", "--table=public-data.city.trips=store/trips.parquet"]


class BigQueryTutorials(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        (cls.folder / "store").mkdir()
        cls.cluster = cls.enterClassContext(start_cluster(cls.folder, 2, 1, "1GiB"))
        random = np.random.default_rng(74)
        visits = pd.DataFrame({"pages": random.integers(0, 9, 300), "os": random.choice(["a", "it's", None], 300)})
        visits["label"] = (visits["pages"] + random.normal(0, 2, 300) > 5).astype(int)
        visits["totals"] = [{"pageViews": row.pages, "orders": row.label or None} for row in visits.itertuples()]
        visits["day"] = np.repeat(["0629", "0630", "0701"], 100)
        for day, rows in visits.groupby("day"):
            rows[["totals", "os"]].to_parquet(cls.folder / f"store/visits_{day}.parquet", index=False)
        cls.visits = visits.fillna({"os": ""})
        trips = pd.DataFrame({"id": range(300), "station": random.choice([f"Gate {n}" for n in range(25)], 300)})
        trips["began"] = pd.date_range("2015-01-01", periods=300)
        trips["km"] = random.uniform(1, 9, 300)
        trips["minutes"] = 4 * trips["km"] + random.normal(size=300)
        trips.to_parquet(cls.folder / "store/trips.parquet", index=False)
        cls.trips = trips

    def query(self, sql, dialect="spark"):
        return self.cluster.query(sql, *TABLES, f"--dialect={dialect}").to_pandas()

    def test_purchases_from_a_wildcard_table(self):
        rows = f"""SELECT IF(totals.orders IS NULL, 0, 1) AS label, IFNULL(os, "") AS os, totals.pageViews AS pages
                   FROM `{VISITS}` WHERE _TABLE_SUFFIX BETWEEN"""
        create = f"""#standardSQL
            CREATE OR REPLACE MODEL `course.buys` OPTIONS(model_type='logistic_reg', data_split_method='NO_SPLIT')
            AS {rows} '0601' AND '0630'"""
        log = self.cluster.run(shlex.join(["sql", create, "--dialect=spark", *TABLES])).stderr
        self.assertEqual(log.count("collinear"), 1, log)
        x, y = pd.get_dummies(self.visits[["pages", "os"]], drop_first=True), self.visits["label"]
        predicted = LogisticRegression(C=1e12, tol=1e-10).fit(x[:200], y[:200]).predict(x)
        july = f"(MODEL `course.buys`, ({rows} '0701' AND '0801'))"
        assert_allclose(self.query(f"SELECT * FROM ML.EVALUATE{july}")["accuracy"], (predicted == y)[200:].mean())
        for arguments, part in [(july, slice(200, None)), ("(MODEL course.buys)", slice(200))]:
            matrix = self.query(f"SELECT * FROM ML.CONFUSION_MATRIX{arguments} ORDER BY expected_label")
            assert_allclose(matrix[["_0", "_1"]], metrics.confusion_matrix(y[part], predicted[part]))
        totals = self.query(
            f"SELECT os, SUM(predicted_label) AS n FROM ML.PREDICT{july} GROUP BY os ORDER BY n DESC LIMIT 10"
        )
        self.assertEqual(dict(totals.values), dict(self.visits.assign(n=predicted)[200:].groupby("os")["n"].sum()))

    def test_the_suffix_is_a_pseudocolumn(self):
        for dialect in ["default", "spark"]:
            for star in ["*", "v.*"]:
                query = f"SELECT {star}, _TABLE_SUFFIX AS day FROM `{VISITS}` v WHERE _TABLE_SUFFIX > '0629'"
                rows = self.query(query, dialect)
                self.assertEqual(list(rows), ["totals", "os", "day"])
                self.assertCountEqual(rows["day"], self.visits["day"][100:])
        with self.assertRaisesRegex(AssertionError, "`trips.parquet` does not match"):
            self.cluster.query("SELECT * FROM `visits_*`", "--table=visits_*=store/*.parquet")

    def test_clusters_of_stations(self):
        stations = """WITH stations AS (
            SELECT station, IF(EXTRACT(DAYOFWEEK FROM began) IN (1, 7), "weekend", "weekday") AS kind,
                   AVG(minutes) AS minutes, COUNT(*) AS trips
            FROM `public-data.city.trips` WHERE began >= CAST('2015-01-01 00:00:00' AS TIMESTAMP)
            GROUP BY station, kind)"""
        rows = self.query(f"""
            CREATE MODEL course.stations OPTIONS(model_type='kmeans', num_clusters=4, tolerance=0)
            AS {stations} SELECT * EXCEPT(station) FROM stations;
            {stations} SELECT * EXCEPT(nearest_centroids_distance)
            FROM ML.PREDICT(MODEL course.stations, (SELECT * FROM stations WHERE REGEXP_CONTAINS(station, 'ate')))""")
        numbers, kinds, ids = rows[["minutes", "trips"]], pd.get_dummies(rows["kind"], dtype=float), rows["centroid_id"]
        centroids = self.query("SELECT * FROM ML.CENTROIDS(MODEL course.stations) ORDER BY centroid_id")
        centroids = centroids.pivot(index="centroid_id", columns="feature")
        assert_allclose(centroids["numerical_value"][list(numbers)], numbers.groupby(ids).mean(), rtol=1e-5)
        shares = [{e["category"]: e["value"] for e in entries} for entries in centroids["categorical_value"]["kind"]]
        assert_allclose(pd.DataFrame(shares)[list(kinds)], kinds.groupby(ids).mean(), atol=1e-5)
        x = kinds.join((numbers - numbers.mean()) / numbers.std(ddof=0))
        found = self.query("SELECT * FROM ML.EVALUATE(MODEL course.stations)")
        assert_allclose(found["davies_bouldin_index"], metrics.davies_bouldin_score(x, ids), rtol=1e-5)
        squares = ((x - x.groupby(ids).transform("mean")) ** 2).sum(axis=1)
        assert_allclose(found["mean_squared_distance"], squares.mean(), rtol=1e-5)

    def test_regression_on_a_view_with_explanations_in_full_tier(self):
        view = """CREATE OR REPLACE VIEW course.input AS
            SELECT km, minutes, CASE WHEN MOD(id, 10) < 8 THEN "training" ELSE "evaluation" END AS part
            FROM `public-data.city.trips`;"""
        evaluated = self.query(f"""{view}
            CREATE MODEL course.times OPTIONS(model_type='LINEAR_REG', input_label_cols=['minutes'],
                                              data_split_method='NO_SPLIT', enable_global_explain=TRUE)
            AS SELECT * EXCEPT(part) FROM course.input WHERE part = "training";
            SELECT * FROM ML.EVALUATE(MODEL course.times, TABLE course.input)""")
        training = self.trips[self.trips["id"] % 10 < 8]
        peer = LinearRegression().fit(training[["km"]], training["minutes"])
        assert_allclose(evaluated["r2_score"], peer.score(self.trips[["km"]], self.trips["minutes"]), rtol=1e-5)
        rows = self.query(f"""{view} SELECT *
            FROM ML.EXPLAIN_PREDICT(MODEL course.times, (SELECT * FROM course.input), STRUCT(3 AS top_k_features))""")
        assert_allclose(rows["prediction_value"], peer.predict(rows[["km"]]), rtol=1e-5)
        overall = self.query("SELECT * FROM ML.GLOBAL_EXPLAIN(MODEL course.times)")
        deviation = (training["km"] - training["km"].mean()).abs().mean()
        assert_allclose(overall["attribution"], peer.coef_ * deviation, rtol=1e-5)
