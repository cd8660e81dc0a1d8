"""Every model type of CREATE MODEL scores in SQL as in `sheaf predict`, and a model keeps the models that it calls."""

import numpy as np
import pandas as pd
import pyarrow as pa
from numpy.testing import assert_allclose
from program import Case, stream
from query_cluster import start_cluster
from sklearn.utils import murmurhash3_32

# The options of each model, and the columns that it is trained on.
MODELS = [
    ("'logistic_reg', l2_reg = 0.1, auto_class_weights = TRUE", "x, flag, city AS label"),
    ("'boosted_tree_classifier', max_iterations = 3, max_tree_depth = 2", "x, city, flag AS label"),
    ("'boosted_tree_regressor', max_iterations = 3, learn_rate = 0.5", "x, city, flag, y AS label"),
    ("'random_forest_classifier', max_iterations = 3", "x, city, id % 3 AS label"),
    ("'dnn_regressor', hidden_units = [3], activation_fn = 'RELU', max_iterations = 2", "x, city, y AS label"),
    ("'kmeans', num_clusters = 3", "x, y, city"),
    ("'matrix_factorization', num_factors = 2, max_iterations = 2", 'id % 20 AS "user", id / 20 AS item, y AS rating'),
]


class SqlModelLifecycle(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        random = np.random.default_rng(49)
        rows = pd.DataFrame({"id": range(200), "x": random.normal(size=200), "city": random.choice(list("abc"), 200)})
        rows["y"] = rows["x"] + random.normal(size=200)
        cls.rows = rows.assign(flag=rows["y"] > 0)
        cls.rows.to_parquet(cls.folder / "t.parquet", index=False)

    def test_model_types(self):
        with start_cluster(self.folder, 2, 1, "1GiB") as cluster:
            for number, (options, columns) in enumerate(MODELS):
                name, query, table = f"m{number}", f"SELECT {columns} FROM t", "--table=t=t.parquet"
                with self.subTest(options):
                    cluster.query(f"CREATE MODEL {name} OPTIONS (model_type = {options}) AS {query}", table)
                    scoring = f"SELECT * FROM ML.PREDICT(MODEL {name}, (SELECT id, {columns} FROM t)) ORDER BY id"
                    line = f"predict {name} --store {cluster.root}/store --table t=- --to -"
                    piped = pa.ipc.open_stream(self.sheaf(line, given=stream(self.rows)).stdout).read_all()
                    expected = piped["cluster" if "kmeans" in options else "prediction"]
                    self.assertEqual(cluster.query(scoring, table)[0].to_pylist(), expected.to_pylist())
                    evaluated = cluster.query(f"SELECT * FROM ML.EVALUATE(MODEL {name}, ({query}))", table)
                    self.assertNotIn(None, evaluated.to_pylist()[0].values())
            calls = " + ".join(["predict('m2', *)"] * 101)
            self.assertIn("more than 100", cluster.run(f'sql "SELECT {calls} FROM t" {table}', code=2).stderr)

    def test_a_spark_model_scores_lists_at_their_training_width(self):
        codes = pa.array([[number] for number in range(200)], pa.list_(pa.int32()))
        rows = pa.table({"codes": codes, "y": self.rows["y"]})
        # Spark's `hash` of an INT differs from that of a BIGINT.
        prepare = "SELECT pmod(hash(codes[0]), 10) AS bucket, y FROM rows"
        linear = {"columns": {"target": "y"}, "train": {"algorithm": "linear"}}
        buckets = [murmurhash3_32(number, seed=42) % 10 for number in range(200)]
        expected = np.polyval(np.polyfit(buckets, self.rows["y"], 1), buckets)
        # A LIMIT makes the query engine read the file.
        for name, suffix in [("engine", " ORDER BY y LIMIT 200"), ("direct", "")]:
            self.train(name, rows.to_pandas(), dialect="spark", prepare=prepare + suffix, **linear)
            self.sheaf(f"predict {name} --table rows={name}.parquet --to {name}")
            assert_allclose(sorted(pd.read_parquet(self.folder / name)["prediction"]), sorted(expected), atol=1e-5)
        piped = self.sheaf("predict direct --table rows=- --to -", given=stream(rows)).stdout
        assert_allclose(pa.ipc.open_stream(piped).read_all()["prediction"], expected, atol=1e-5)

    def test_called_models_are_previewed_reproduced_and_exported(self):
        linear = {"columns": {"target": "y"}, "train": {"algorithm": "linear"}}
        self.train("base", self.rows[["x", "y"]], **linear)
        self.train("stack", self.rows, prepare="SELECT predict('base@production', x) AS score, y FROM rows", **linear)
        expected = np.polyval(np.polyfit(self.rows["x"], self.rows["y"], 1), self.rows["x"])
        preview = pa.ipc.open_stream(
            self.sheaf("data head stack.yaml --after prepare -n 200 -o arrow").stdout
        ).read_pandas()
        assert_allclose(sorted(preview["score"]), sorted(expected), atol=1e-5)
        self.train("base", self.rows[["x", "y"]][:20], **linear)
        self.sheaf("models reproduce stack@1 --workers 1")
        self.sheaf("models export stack@1 --format sheaf --out stack.sheaf")
        self.sheaf("models import stack.sheaf --store other")
        for to, options in [("local", ""), ("cluster", "--workers 2")]:
            self.sheaf(f"predict stack@1 --store other --table rows=t.parquet --to {to} {options}")
            assert_allclose(sorted(pd.read_parquet(self.folder / to)["prediction"]), sorted(expected), atol=1e-5)
