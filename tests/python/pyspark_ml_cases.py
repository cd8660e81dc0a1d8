"""Programs for `pyspark.ml` whose results on Sheaf must equal those on Spark.

`python tests/python/pyspark_ml_cases.py [NAME...]` records Spark's results, and needs Java.
"""

import functools
import json
import math
import random
import sys
from pathlib import Path

import numpy as np
from pyspark.ml import Pipeline, clustering, fpm, stat
from pyspark.ml import classification as c
from pyspark.ml import evaluation as e
from pyspark.ml import feature as f
from pyspark.ml import regression as r
from pyspark.ml.functions import array_to_vector, vector_to_array
from pyspark.ml.linalg import SparseVector, Vectors
from pyspark.ml.recommendation import ALS
from pyspark.ml.tuning import CrossValidator, ParamGridBuilder
from pyspark.sql import DataFrame, SparkSession

RECORDED = Path(__file__).with_name("pyspark_ml") / "cases.jsonl"
CONVERGED = {"maxIter": 500, "tol": 1e-10}
TOWNS = ["Bath", "York", "O'Neil \\ $x {}", "Łódź"]
TEXTS = ["The cat  sat ", "", " a dog and A cat", "naïve bäume, THE end", "   ", "cat cat dog"]
CASES = {}
# Spark's solvers for these stop further from the optimum, and its LDA samples documents with replacement.
TOLERANCES = {"factorization_machines": 0.01, "als": 0.01, "svm": 0.02, "separated_topics": 0.05}


def make_rows(spark, count=120):
    draw = random.Random(1).random
    rows = []
    for index in range(count):
        a, b, town = int(draw() * 16) / 4, int(draw() * 12), int(draw() ** 2 * 4)
        y = math.exp(0.3 * a - 0.1 * b + 0.2 * town + draw())
        labels = (y, float(y > 2), min(int(y / 1.5), 2), int(y))
        gap = [None, math.nan, a, -a, b / 2][index % 5]
        rows.append((index, a, b, TOWNS[town], *labels, 0.5 + index % 3, gap, TEXTS[index % 6]))
    schema = "id int, a double, b int, town string, y double, label double, kind int, n int, w double, gap double"
    return spark.createDataFrame(rows, f"{schema}, text string")


def encoders():
    return [
        f.StringIndexer(inputCol="town", outputCol="index"),
        f.OneHotEncoder(inputCol="index", outputCol="hot"),
        f.VectorAssembler(inputCols=["a", "hot", "b"], outputCol="features"),
    ]


def apply(rows, *stages):
    return Pipeline(stages=list(stages)).fit(rows).transform(rows)


def to_plain(value):
    """Converts a result to JSON values. A sparse vector stays distinct from a dense one."""
    if isinstance(value, DataFrame):
        return [value.columns, to_plain(value.head(6))]
    if isinstance(value, SparseVector):
        return ["sparse", value.size, value.indices.tolist(), to_plain(value.values)]
    if hasattr(value, "toArray"):  # Spark returns some vectors and matrices as those of `pyspark.mllib`.
        return to_plain(value.toArray())
    if isinstance(value, dict):
        return {str(name): to_plain(item) for name, item in value.items()}
    if isinstance(value, list | tuple | np.ndarray):
        return [to_plain(item) for item in value]
    return float(f"{value:.8g}") if isinstance(value, float) else value


def list_differences(actual, expected, tolerance=1e-5, path=""):
    """Compares plain results, with a tolerance for Spark's solvers."""
    if isinstance(actual, dict) and isinstance(expected, dict) and actual.keys() == expected.keys():
        return [
            found
            for key in actual
            for found in list_differences(actual[key], expected[key], tolerance, f"{path}/{key}")
        ]
    if isinstance(actual, list) and isinstance(expected, list) and len(actual) == len(expected):
        return list_differences(dict(enumerate(actual)), dict(enumerate(expected)), tolerance, path)
    are_floats = isinstance(actual, float) and isinstance(expected, float)
    is_equal = np.isclose(actual, expected, 1e-4, tolerance, equal_nan=True) if are_floats else actual == expected
    return [] if is_equal else [f"{path}: {actual}, but Spark has {expected}"]


def read(source, names):
    return {name: getattr(source, name) for name in names.split()}


def case(function):
    CASES[function.__name__] = function


def add_model(name, estimator, attributes="", summary="", **params):
    def fit(rows):
        model = estimator(**params).fit(rows)
        result = read(model, attributes) | {"rows": model.transform(rows).drop(*rows.columns)}
        return result | (read(model.summary, summary) if summary else {})

    CASES[name] = fit


TERMS = "coefficients intercept"
TESTS = "coefficientStandardErrors pValues"
logistic = functools.partial(c.LogisticRegression, **CONVERGED)
linear = functools.partial(r.LinearRegression, labelCol="y", **CONVERGED)
glm = functools.partial(r.GeneralizedLinearRegression, linkPredictionCol="link", tol=1e-9)
add_model("logistic", logistic, TERMS, "areaUnderROC pr recallByLabel", regParam=0.05, threshold=0.7)
add_model("logistic_elastic_net", logistic, TERMS, regParam=0.05, elasticNetParam=0.5, weightCol="w")
add_model("logistic_no_intercept", logistic, TERMS, regParam=0.1, fitIntercept=False)
add_model("logistic_unscaled", logistic, TERMS, regParam=0.1, standardization=False)
add_model("multinomial", logistic, "coefficientMatrix interceptVector", labelCol="kind", regParam=0.1)
add_model("multinomial_thresholds", logistic, "coefficientMatrix", labelCol="kind", thresholds=[0.1, 0.8, 0.1])
add_model("ridge", linear, TERMS, f"{TESTS} r2adj explainedVariance devianceResiduals", regParam=0.2, weightCol="w")
add_model("linear_no_intercept", linear, TERMS, f"{TESTS} r2 r2adj", fitIntercept=False)
add_model("linear_lbfgs", linear, TERMS, regParam=0.2, elasticNetParam=0.3, solver="l-bfgs")
add_model("huber", linear, TERMS, regParam=0.1, loss="huber")
FIT = f"{TESTS} deviance nullDeviance dispersion"
add_model("poisson", glm, TERMS, f"{FIT} aic", family="poisson", labelCol="n", offsetCol="w", regParam=0.1)
add_model("probit", glm, TERMS, f"{FIT} aic", family="binomial", link="probit", regParam=0.02)
add_model("gamma", glm, TERMS, "aic", family="gamma", link="log", labelCol="y", weightCol="w")
add_model("tweedie", glm, TERMS, "deviance dispersion", family="tweedie", variancePower=1.5, linkPower=0, labelCol="n")
for kind in ("multinomial", "complement", "gaussian"):
    add_model(f"bayes_{kind}", c.NaiveBayes, "pi theta sigma", modelType=kind, labelCol="kind", weightCol="w")
# With few distinct values and no tied splits, both systems grow the same trees.
SHAPE = "depth numNodes featureImportances"
add_model("tree", c.DecisionTreeClassifier, SHAPE, labelCol="kind", maxDepth=2, leafCol="leaf", pruneTree=False)
add_model("boosting", r.GBTRegressor, "treeWeights totalNumNodes", labelCol="y", maxDepth=2, maxIter=4)
add_model("formula", f.RFormula, formula="text ~ a * town + b - 1", featuresCol="x", labelCol="z")
add_model("target_encoder", f.TargetEncoder, inputCol="index", outputCol="x", smoothing=5.0)
add_model("vector_indexer", f.VectorIndexer, "categoryMaps", inputCol="features", outputCol="x", maxCategories=12)
add_model("svm", c.LinearSVC, TERMS, regParam=0.5, weightCol="w", threshold=0.2, maxIter=100, tol=1e-9)
add_model(
    "survival",
    r.AFTSurvivalRegression,
    f"{TERMS} scale",
    labelCol="y",
    censorCol="label",
    quantilesCol="q",
    **CONVERGED,
)
add_model(
    "isotonic",
    r.IsotonicRegression,
    "boundaries predictions",
    labelCol="y",
    featureIndex=4,
    isotonic=False,
    weightCol="w",
)
add_model("bayes_bernoulli", c.NaiveBayes, "pi theta", modelType="bernoulli", featuresCol="hot", smoothing=0.5)
add_model("bayes_many_classes", c.NaiveBayes, "pi theta", labelCol="b")
add_model("multinomial_many_classes", logistic, "interceptVector", labelCol="b", regParam=1.0)
add_model("regression_tree", r.DecisionTreeRegressor, SHAPE, labelCol="y", maxDepth=3, weightCol="w")
add_model(
    "robust_scaler",
    f.RobustScaler,
    "median range",
    inputCol="features",
    outputCol="x",
    withCentering=True,
    relativeError=0,
)
add_model("chi_squared_selector", f.ChiSqSelector, "selectedFeatures", outputCol="x", numTopFeatures=3)
add_model("variance_selector", f.VarianceThresholdSelector, "selectedFeatures", outputCol="x", varianceThreshold=0.2)
add_model("mode_imputer", f.Imputer, "surrogateDF", inputCols=["gap", "w"], outputCols=["g", "h"], strategy="mode")


def assemble(rows, *expressions):
    """Replaces the features."""
    names = [f"x{index}" for index in range(len(expressions))]
    rows = rows.drop("features").selectExpr("*", *map("{} AS {}".format, expressions, names))
    return f.VectorAssembler(inputCols=names, outputCol="features").transform(rows)


@case
def tree_with_a_separable_class(rows):
    rows = rows.selectExpr("features", "if(a < 1.5, 0, 1 + label) AS label")
    model = c.DecisionTreeClassifier(maxDepth=2, leafCol="leaf", pruneTree=False).fit(rows)
    leaves = model.transform(rows).drop(*rows.columns).distinct().orderBy("leaf")
    return read(model, SHAPE), model.toDebugString.splitlines()[1:], leaves


@case
def random_learners(rows):
    """The classes are so far apart that every bootstrap sample and every start gives the same predictions."""
    rows = assemble(rows, "label * 2 - 1")
    exact = [c.RandomForestClassifier(numTrees=3, seed=1), r.RandomForestRegressor(numTrees=3, seed=1)]
    others = [c.GBTClassifier(maxIter=2), c.MultilayerPerceptronClassifier(layers=[1, 3, 2], maxIter=30, seed=1)]
    results = [apply(rows, learner).drop(*rows.columns) for learner in exact]
    return results + [apply(rows, learner).where("prediction = label").count() for learner in others]


@case
def factorization_machines(rows):
    """With two features, the model is linear in them and in their product, so the optimum is unique."""
    rows = assemble(rows, "a - 2", "(b - 6) / 3").withColumn("label", (rows.y + rows.w > 3.5).cast("double"))
    settings = {"factorSize": 2, "stepSize": 0.1, "maxIter": 200, "tol": 0, "seed": 1}
    models = [r.FMRegressor(labelCol="y", **settings).fit(rows), c.FMClassifier(**settings).fit(rows)]
    return [
        (read(model, "intercept linear"), np.dot(*model.factors.toArray()), model.transform(rows).drop(*rows.columns))
        for model in models
    ]


@case
def als(rows):
    rows = rows.groupBy("w", "index").avg("y").selectExpr("int(w) user", "index item", "`avg(y)` rating")
    rows = rows.where("user != item").orderBy("user", "item").cache()
    settings = {"rank": 2, "regParam": 1.0, "maxIter": 10, "numUserBlocks": 1, "numItemBlocks": 1, "seed": 1}
    models = [ALS(implicitPrefs=implicit, **settings).fit(rows) for implicit in (False, True)]
    scored = [model.transform(rows).orderBy("user", "item") for model in models]
    return scored, models[0].recommendForAllUsers(2).orderBy("user")


@case
def separated_clusters(rows):
    rows = assemble(rows, "a + 100 * label", "7", "b")
    results = []
    for learner in (clustering.KMeans, clustering.BisectingKMeans):
        model = learner(k=2, weightCol="w", seed=1).fit(rows)
        centers = sorted(map(list, model.clusterCenters()))
        results.append((centers, sorted(model.summary.clusterSizes), model.summary.trainingCost))
    return results


@case
def gaussian_mixture(rows):
    model = clustering.GaussianMixture(tol=1e-9, seed=1).fit(assemble(rows, "a + 20 * label", "b + 50 * label", "y"))
    return sorted(zip(model.weights, model.gaussiansDF.collect(), strict=True)), model.summary.logLikelihood


@case
def separated_topics(rows):
    rows = assemble(rows.limit(12), "3 * label", "b % 3 * label", "4 * (1 - label)", "1 - label")
    batch = {"subsamplingRate": 1.0, "learningDecay": 1e-9, "optimizeDocConcentration": False}
    model = clustering.LDA(k=2, docConcentration=[0.5], topicConcentration=0.1, seed=2, **batch).fit(rows)
    shares = sorted(model.transform(rows).head().topicDistribution)
    return sorted(row[1:] for row in model.describeTopics(2).collect()), shares, model.logPerplexity(rows)


@case
def graph_clusters(rows):
    groups = (range(3), range(3, 8))
    edges = [(a, b, 1.0) for group in groups for a in group for b in group if a < b] + [(0, 7, 0.01)]
    learner = clustering.PowerIterationClustering(maxIter=3, initMode="degree", weightCol="w")
    found = dict(learner.assignClusters(rows.sparkSession.createDataFrame(edges, ["src", "dst", "w"])).collect())
    return [found[vertex] == found[0] for vertex in range(8)]


@case
def patterns(rows):
    rows = rows.selectExpr("array(kind, 10 + b % 2) items", "array(array(kind), array(n, 9)) sequence")
    model = fpm.FPGrowth(minSupport=0.1, minConfidence=0.4).fit(rows)
    sequences = fpm.PrefixSpan(minSupport=0.3).findFrequentSequentialPatterns(rows).collect()
    return (
        sorted(model.freqItemsets.collect()),
        sorted(model.associationRules.collect()),
        model.transform(rows).selectExpr("sort_array(prediction) AS p"),
        sorted((list(map(sorted, sequence)), count) for sequence, count in sequences),
    )


@case
def neighbors(rows):
    """With this many tables, all close pairs share a bucket."""
    rows = rows.select("id", "features").limit(12)
    results = []
    for hashing, limit in ((f.MinHashLSH(), 0.4), (f.BucketedRandomProjectionLSH(bucketLength=50), 2.0)):
        model = hashing.setParams(inputCol="features", outputCol="hashes", numHashTables=12, seed=1).fit(rows)
        pairs = model.approxSimilarityJoin(rows, rows, limit).select("datasetA.id", "datasetB.id", "distCol")
        nearest = model.approxNearestNeighbors(rows, Vectors.dense(1, 0, 1, 0, 5), 3).select("distCol")
        results.append((sorted(pair for pair in pairs.collect() if pair[0] < pair[1]), nearest))
    return results


@case
def vocabularies(rows):
    rows = rows.selectExpr("split(concat(town, ' x ', town, ' ', id), ' ') AS words").where("size(words) = 4")
    counts = f.CountVectorizer(inputCol="words", outputCol="x", minDF=2, maxDF=0.9, binary=True).fit(rows)
    model = f.Word2Vec(vectorSize=3, inputCol="words", outputCol="x", seed=1).fit(rows)
    vectors = dict(model.getVectors().collect())
    row = model.transform(rows).head()
    divisors = np.sum([vectors[word].toArray() for word in row.words[:3]], axis=0) / row.x.toArray()
    return counts.vocabulary, counts.transform(rows), sorted(vectors), divisors


@case
def stateless_transformers(rows):
    return apply(
        rows,
        f.Bucketizer(splits=[-math.inf, 0, 1, 6], inputCol="gap", outputCol="bucket", handleInvalid="keep"),
        f.DCT(inputCol="features", outputCol="cosines", inverse=True),
        f.ElementwiseProduct(scalingVec=Vectors.dense(2, 0, -1), inputCol="hot", outputCol="product"),
        f.FeatureHasher(inputCols=["a", "b", "town", "gap"], categoricalCols=["a"], numFeatures=8, outputCol="hashed"),
        f.IndexToString(inputCol="index", outputCol="name"),
        f.Interaction(inputCols=["index", "a", "features"], outputCol="pairs"),
        f.VectorSizeHint(inputCol="features", size=5),
        f.VectorSlicer(inputCol="features", outputCol="slice", indices=[4, 1], names=["a"]),
        f.SQLTransformer(statement="SELECT *, a / w AS ratio FROM __THIS__ WHERE b > 1"),
    ).drop(*rows.columns)


@case
def principal_components(rows):
    wide = apply(rows, f.PolynomialExpansion(inputCol="features", outputCol="wide"))
    models = [f.PCA(k=2, inputCol=name, outputCol="x").fit(wide) for name in ("features", "wide")]
    return [(m.explainedVariance, abs(m.pc.toArray()), abs(m.transform(wide).head().x.toArray())) for m in models]


@case
def rank_correlation(rows):
    return stat.Correlation.corr(rows, "features", "spearman")


@case
def constant_features(rows):
    rows = assemble(rows, "a", "3", "0", "b")
    learners = [linear(regParam=0.1), logistic(regParam=0.1), logistic(regParam=0.1, fitIntercept=False)]
    return [read(learner.fit(rows), TERMS) for learner in learners], c.NaiveBayes().fit(rows).theta


@case
def large_offsets(rows):
    """Times in seconds need more digits than a 32-bit float has."""
    rows = assemble(rows, "1700000000 + b", "a")
    learners = [logistic(regParam=0.1), r.DecisionTreeRegressor(labelCol="y", maxDepth=2)]
    return [apply(rows, learner).drop(*rows.columns) for learner in learners]


@case
def one_vs_rest(rows):
    return apply(rows, c.OneVsRest(classifier=logistic(regParam=0.1), labelCol="kind")).drop(*rows.columns)


@case
def failures(rows):
    def fails(action):
        try:
            action()
        except Exception:
            return True
        return False

    with_nan = assemble(rows.where("gap IS NOT NULL"), "gap", "a")
    return {
        "assembled NaN": fails(with_nan.collect),
        "NaN feature": fails(lambda: r.DecisionTreeRegressor(maxDepth=1).fit(with_nan)),
        "missing label": fails(lambda: linear(labelCol="gap").fit(rows)),
        "negative count": fails(lambda: c.NaiveBayes().fit(assemble(rows, "-a"))),
        "not binary": fails(lambda: c.NaiveBayes(modelType="bernoulli").fit(rows)),
    }


@case
def invalid_values(rows):
    indexer = f.StringIndexer(inputCol="town", outputCol="i", handleInvalid="keep").fit(rows.where("town != 'Bath'"))
    result = apply(
        rows,
        indexer,
        f.OneHotEncoder(inputCol="i", outputCol="o", handleInvalid="keep", dropLast=False),
        f.QuantileDiscretizer(inputCol="gap", outputCol="q", numBuckets=4, relativeError=0, handleInvalid="keep"),
        f.Imputer(inputCols=["gap", "b"], outputCols=["g", "h"], missingValue=0, strategy="median", relativeError=0),
        f.Binarizer(inputCol="gap", outputCol="positive"),
        f.VectorAssembler(inputCols=["gap", "o", "i"], outputCol="v", handleInvalid="keep"),
    ).drop(*rows.columns)
    skipped = f.VectorAssembler(inputCols=["gap", "hot"], handleInvalid="skip").transform(rows).count()
    return result, result.schema["v"].metadata, skipped


@case
def chained_scalers(rows):
    scalers = [
        f.StandardScaler(),
        f.MaxAbsScaler(),
        f.Normalizer(p=3),
        f.MinMaxScaler(),
        f.StandardScaler(withMean=True),
    ]
    names = ["features", "s1", "s2", "s3", "s4", "s5"]
    stages = [scaler.setInputCol(names[i]).setOutputCol(names[i + 1]) for i, scaler in enumerate(scalers)]
    return apply(rows, *stages, linear(featuresCol="s2", standardization=False, regParam=0.1)).drop(*rows.columns)


@case
def text(rows):
    return apply(
        rows,
        f.Tokenizer(inputCol="text", outputCol="words"),
        f.RegexTokenizer(inputCol="text", outputCol="letters", pattern=""),
        f.StopWordsRemover(inputCol="words", outputCol="kept"),
        f.NGram(n=3, inputCol="words", outputCol="grams"),
        f.HashingTF(inputCol="kept", outputCol="counts", numFeatures=1000),
        f.IDF(inputCol="counts", outputCol="weights", minDocFreq=21),
        f.VectorAssembler(inputCols=["a", "weights", "hot"], outputCol="all"),
        logistic(featuresCol="all", regParam=0.1),
    ).drop(*rows.columns)


@case
def large_vocabularies(rows):
    filler = [f"word{index}" for index in range(6000)]
    return apply(
        rows,
        f.Tokenizer(inputCol="text", outputCol="words"),
        f.CountVectorizerModel.from_vocabulary([*filler, "dog", "cat"], "words", "counts", minTF=0.2),
        f.StringIndexerModel.from_labels(filler + TOWNS, "town", "i"),
    ).select("counts", "i")


@case
def vectors_without_blocks(rows):
    model = logistic(regParam=0.1).fit(rows)
    plain = rows.select(array_to_vector(vector_to_array("features")).alias("features"))
    return model.transform(plain), model.predictProbability(plain.head().features)


@case
def evaluators(rows):
    scored = apply(rows, logistic(labelCol="kind", regParam=0.1))
    names = ["f1", "weightedFalsePositiveRate", "fMeasureByLabel", "logLoss"]
    return [
        evaluator.setWeightCol("w").evaluate(scored)
        for evaluator in [
            *(e.MulticlassClassificationEvaluator(labelCol="kind", metricName=name, beta=2) for name in names),
            e.BinaryClassificationEvaluator(rawPredictionCol="a", metricName="areaUnderPR", numBins=5),
            e.RegressionEvaluator(labelCol="y", metricName="var"),
            e.ClusteringEvaluator(),
            e.ClusteringEvaluator(distanceMeasure="cosine", predictionCol="kind", featuresCol="probability"),
        ]
    ]


@case
def list_evaluators(rows):
    lists = "cast(sequence(b, 2) AS array<double>) prediction", "cast(sequence(kind, n + 2) AS array<double>) label"
    ranking = ["meanAveragePrecisionAtK", "ndcgAtK", "recallAtK"]
    multilabel = ["subsetAccuracy", "hammingLoss", "precision", "f1MeasureByLabel", "microF1Measure"]
    evaluators = [e.RankingEvaluator(metricName=name, k=3) for name in ranking]
    evaluators += [e.MultilabelClassificationEvaluator(metricName=name, metricLabel=3) for name in multilabel]
    return [evaluator.evaluate(rows.selectExpr(*lists)) for evaluator in evaluators]


@case
def statistics(rows):
    wide = apply(rows, f.PolynomialExpansion(inputCol="features", outputCol="wide"))
    selector = f.UnivariateFeatureSelector(featuresCol="wide", selectionMode="fdr", labelCol="kind")
    selector.setFeatureType("continuous")
    return (
        stat.ChiSquareTest.test(rows, "features", "kind", True).orderBy("featureIndex"),
        stat.Correlation.corr(wide, "wide").head()[0].toArray()[2],
        [selector.setLabelType(kind).fit(wide).selectedFeatures for kind in ("continuous", "categorical")],
        rows.select(stat.Summarizer.metrics("std", "max", "normL2").summary(rows.features, rows.w)),
    )


@case
def cross_validation(rows):
    learner = linear()
    grid = ParamGridBuilder().addGrid(learner.regParam, [0.0, 1.0]).build()
    search = CrossValidator(estimator=learner, estimatorParamMaps=grid, evaluator=e.RegressionEvaluator(labelCol="y"))
    return (
        search.setNumFolds(2).setFoldCol("fold").setParallelism(2).fit(rows.withColumn("fold", rows.id % 2)).avgMetrics
    )


def start_spark():
    settings = {"spark.ui.enabled": "false", "spark.sql.shuffle.partitions": "1", "spark.driver.host": "127.0.0.1"}
    # The lineage of ALS overflows the default stack.
    settings["spark.driver.extraJavaOptions"] = "-Xss32m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
    return SparkSession.builder.master("local[1]").config(map=settings).getOrCreate()


def read_recorded():
    return dict(map(json.loads, RECORDED.read_text().splitlines()))


if __name__ == "__main__":
    encoded = apply(make_rows(start_spark()).cache(), *encoders())
    results = read_recorded()
    for selected in sys.argv[1:] or CASES:
        results[selected] = to_plain(CASES[selected](encoded))
        RECORDED.write_text("".join(json.dumps(entry) + "\n" for entry in results.items()))
