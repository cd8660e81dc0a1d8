"""Sheaf's own splits, random numbers and model hashes for PySpark programs, which a change of the server must keep.

`python pyspark_baseline.py` writes `pyspark_baseline.json`. It imports nothing from this directory, so `PYTHONPATH` and
`SHEAF_PROGRAM` can name the package and the executable of an earlier commit.
"""

import contextlib
import hashlib
import json
import os
import random
import tempfile
from pathlib import Path

import pandas as pd
from pyspark.ml import classification, clustering, feature, regression
from pyspark.sql import functions as F

import sheaf.spark

RECORDED = Path(__file__).resolve().with_suffix(".json")
SCHEMA = "id long, a double, b long, label long"
FRAMES = {
    "parquet": "t",
    "partitioned": "spark.read.parquet('by_b')",
    "glob": "spark.read.parquet('parquet/*.parquet')",
    "two paths": "spark.read.parquet('parquet/2.parquet', 'parquet/0.parquet')",
    "csv": "spark.read.csv('csv', header=True, inferSchema=True)",
    "csv with a schema": "spark.read.csv('csv/0.csv', SCHEMA, header=True)",
    "irregular csv": "spark.read.csv('ragged.csv', SCHEMA)",
    "csv without malformed rows": "spark.read.csv('malformed.csv', SCHEMA, mode='DROPMALFORMED')",
    "json with gaps and arrays": "spark.read.json('gaps.json')",
    "json": "spark.read.json('json')",
    "json document": "spark.read.json('document.json', multiLine=True)",
    "text": "spark.read.text('json').select(F.from_json('value', SCHEMA).alias('r')).select('r.*')",
    "written": "t.write.parquet('written') or spark.read.parquet('written')",
    "delta": "t.write.save('delta', 'delta') or spark.read.load('delta', 'delta')",
    "table": "t.write.saveAsTable('kept') or spark.table('kept')",
    "local": "spark.createDataFrame(t.collect())",
    "range": "spark.range(90).selectExpr('id', 'id / 7 AS a', 'id % 5 AS b', 'id % 2 AS label')",
    "filter": "t.where('b > 0')",
    "limit": "t.withColumn('a', t.a * 2).limit(70)",
    "join": "t.drop('a').join(t.select('id', 'a'), 'id')",
    "union": "t.union(t).union(t)",
    "distinct": "t.union(t).distinct()",
    "explode": "t.withColumn('b', F.explode(F.array('b', 'id')))",
    "random": "t.withColumn('a', F.randn(3) + F.expr('rand()'))",
    "udf": "t.withColumn('a', F.udf(lambda a: a + 1, 'double')('a'))",
    "cache": "t.where('b < 4').cache()",
    "equal to a cache": "t.where('b < 4')",
    "checkpoint": "t.where('b < 3').localCheckpoint()",
    "sql projection": "spark.sql('SELECT id, a + 1 AS a, b, label FROM t WHERE b != 1')",
    "sql aggregate": "spark.sql('SELECT id, sum(a) AS a, b, label FROM t GROUP BY ALL')",
    "sql join": "spark.sql('SELECT x.* FROM t x JOIN t y ON x.id = y.id ORDER BY x.a')",
    "sql cte": "spark.sql('WITH u AS (SELECT * FROM t WHERE b > 0) SELECT * FROM u')",
    "sql union": "spark.sql('SELECT * FROM t UNION ALL SELECT * FROM t')",
    "checkpoint of a join": "t.drop('a').join(t.select('id', 'a'), 'id').localCheckpoint()",
    "join of wide sql": "spark.sql(f\"SELECT DISTINCT *{', id + 1' * 70} FROM t\").join(t.select('id'), 'id')",
}
UNORDERED = ("sql cte", "sql union")
"""Release 0.4.0 sorted the rows of these queries by value, unlike Spark. Only the members of their splits must stay."""


def write_files():
    draw = random.Random(1).random
    values = [(n * 37 % 90, int(draw() * 640) / 64, int(draw() * 5), int(draw() * 2)) for n in range(90)]
    rows = pd.DataFrame(values, columns=["id", "a", "b", "label"])
    for name in ("parquet", "csv", "json"):
        os.mkdir(name)
    for number in range(3):
        part = rows[30 * number : 30 * (number + 1)]
        part.to_parquet(f"parquet/{number}.parquet", index=False, row_group_size=20)
        part.to_csv(f"csv/{number}.csv", index=False)
        part.to_json(f"json/{number}.json", orient="records", lines=True)
    rows.to_parquet("by_b", partition_cols=["b"], basename_template="{i}.parquet", index=False)
    rows.to_json("document.json", orient="records", indent=1)
    Path("malformed.csv").write_text(rows.to_csv(index=False))
    Path("gaps.json").write_text("\n\n".join(part.to_json(orient="records") for part in (rows[:40], rows[40:])))
    Path("ragged.csv").write_text("90,1.5,1,0,more\n\n" + rows.to_csv(header=False, index=False))


def hash_rows(frame):
    return hashlib.sha256(repr(list(map(tuple, frame.collect()))).encode()).hexdigest()[:16]


def hash_model(learner, frame):
    model = learner.fit(feature.VectorAssembler(inputCols=["a", "b"], outputCol="features").transform(frame))
    with tempfile.TemporaryDirectory() as folder:
        model.save(f"{folder}/saved")
        [file] = Path(folder).rglob("model.sheaf")
        return json.loads(file.read_bytes())["record"]["sha256"]


def measure(spark, *, has_models):
    """Yields the name and the hash of each result. The session must be new, and its directory empty."""
    write_files()
    rows = spark.read.parquet("parquet")
    rows.createOrReplaceTempView("t")
    for name, program in FRAMES.items():
        frame = eval(program, {"spark": spark, "F": F, "t": rows, "SCHEMA": SCHEMA})
        train, _ = frame.randomSplit([0.7, 0.3], 42)
        split = train.select("id", "a", F.rand(42))
        yield f"{name}: split", hash_rows(split.orderBy(split.columns) if name in UNORDERED else split)
        if has_models:
            # Bagging depends on the order of the rows.
            forest = classification.RandomForestClassifier(numTrees=2, maxDepth=3, seed=1)
            yield f"{name}: model", hash_model(forest, frame)
            yield f"{name}: model of the split", hash_model(forest, train)
    yield "sample", hash_rows(rows.sample(fraction=0.5, seed=1).sampleBy("label", {0: 0.5, 1: 0.9}, 1))
    if has_models:
        yield "logistic", hash_model(classification.LogisticRegression(), rows)
        yield "boosting", hash_model(regression.GBTRegressor(maxIter=3, seed=1), rows)
        yield "k-means", hash_model(clustering.KMeans(seed=1), rows)


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory() as directory,
        contextlib.chdir(directory),
        sheaf.cluster(workers=1, threads=1),
        sheaf.spark.session() as session,
    ):
        RECORDED.write_text(json.dumps(dict(measure(session, has_models=True)), indent=0) + "\n")
