"""The rest of the matrix of test_scoring.py: every format on a cluster, and more shapes of SQL around the label."""

import numpy as np
import pandas as pd
import test_scoring
from scoring_matrix import TypeMatrixCase
from sklearn.linear_model import LinearRegression


class ClusterMatrix(TypeMatrixCase):
    def test_every_file(self):
        figures = self.monitored("exact.parquet")
        for file in self.files:
            with self.subTest(file):
                self.check(self.predict("types", file, "--workers 2"))
                self.check(self.predict_in_job("types", file))
                self.assertEqual(self.monitored(file), figures)

    def test_predict_section_of_a_training_job(self):
        self.write("both", predict={"tables": {"rows": "new.jsonl"}, "to": "both"}, **self.job)
        self.sheaf("run both.yaml --workers 1")
        self.check(self.read_scored("both"))


class LabelQueries(test_scoring.LabelCase):
    def test_row_wise_queries(self):
        star = "SELECT *, ln(price) AS y FROM rows WHERE price > 0 AND area > 40"
        common = "WITH s AS (SELECT *, price / area AS unit FROM rows) SELECT id, area, age, ln(price) AS y FROM s"
        outer = "SELECT * FROM (SELECT id, area, age, ln(nullif(price, 0)) AS y FROM rows) WHERE (y IS NOT NULL)"
        self.check_query("ignored", star, "y", columns={"ignore": "price"})
        self.check_query("dropped", star, "y", features=[{"drop": "price"}])
        self.check_query("common", f"{common} WHERE unit > 0 AND area > 40", "y")
        self.check_query("outer", f"{outer} AND area > 40", "y")

    def test_window_and_aggregate(self):
        rows = "FROM rows WHERE price > 0 AND area > 40"
        window = f"SELECT id, max(area) OVER (PARTITION BY id) AS area, age, ln(price) AS y {rows}"
        grouped = f"SELECT id, max(area) AS area, avg(age) AS age, ln(max(price)) AS y {rows} GROUP BY id"
        self.check_query("windowed", window, "y", row_wise=False)
        self.check_query("grouped", grouped, "y", row_wise=False)

    def test_forecast_scores_the_last_row(self):
        series = pd.DataFrame({"id": range(50), "sales": np.random.default_rng(9).normal(size=50).cumsum()})
        query = "SELECT * FROM (SELECT *, lead(sales) OVER (ORDER BY id) AS y FROM rows) WHERE y IS NOT NULL"
        self.train("next", series, prepare=query, columns={"target": "y", "key": "id"}, train=test_scoring.LINEAR)
        fitted = LinearRegression().fit(series[["sales"]][:-1], series["sales"][1:])
        np.testing.assert_allclose(self.predict("next", "next.parquet"), fitted.predict(series[["sales"]]), rtol=1e-7)

    def test_dropped_filters_prune_no_files(self):
        rows = self.new.assign(grade=np.resize([1, 2, 3], len(self.new)))
        query = "SELECT id, area, age, grade AS y FROM rows WHERE grade > 0"
        self.train("graded", rows, prepare=query, columns={"target": "y", "key": "id"}, train=test_scoring.LINEAR)
        rows.assign(grade=rows["grade"] - 1).to_parquet(self.folder / "parts", partition_cols=["grade"])
        expected = LinearRegression().fit(rows[["area", "age"]], rows["grade"]).predict(rows[["area", "age"]])
        np.testing.assert_allclose(self.predict("graded", "parts"), expected, rtol=1e-7)

    def test_files_keep_types_that_the_query_can_read(self):
        rows = self.new.assign(age=self.new["age"].map("{:.3f} ".format).str.strip())
        query = "SELECT id, ln(area) AS size, CAST(age AS DOUBLE) AS years, price FROM rows"
        self.train("own", rows, prepare=query, columns={"target": "price", "key": "id"}, train=test_scoring.LINEAR)
        new = rows.assign(area=rows["area"] + 0.5, age=rows["age"].astype(float))
        new.to_parquet(self.folder / "fractions.parquet")
        fitted = LinearRegression().fit(np.c_[np.log(rows["area"]), new["age"]], rows["price"])
        expected = fitted.predict(np.c_[np.log(new["area"]), new["age"]])
        np.testing.assert_allclose(self.predict("own", "fractions.parquet"), expected, rtol=1e-7)

    def test_conditions_of_the_predict_section_stay(self):
        query = "SELECT id, area, age, price AS y FROM rows WHERE price IS NOT NULL"
        self.train("plain", self.rows, prepare=query, columns={"target": "y", "key": "id"}, train=test_scoring.LINEAR)
        self.write("open", model="plain", predict={"where": "y IS NULL", "to": "open"})
        self.sheaf("run open.yaml --workers 1")
        np.testing.assert_array_equal(self.read_scored("open", "id"), self.rows["id"][self.rows["price"].isna()])
