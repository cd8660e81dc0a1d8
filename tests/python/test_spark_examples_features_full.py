"""Spark's examples of feature transformers and statistics, as transform jobs and queries."""

import itertools
import shutil

import numpy as np
import pandas as pd
from pyspark.ml.feature import CountVectorizer
from pyspark.ml.stat import Summarizer
from sklearn.feature_extraction import FeatureHasher
from sklearn.preprocessing import RobustScaler
from spark_example_case import SPARK_HOME, SparkExampleCase, assert_close, collect, collect_matrix, expand


def join_words(frame, column):
    return pd.DataFrame({"text": collect(frame)[column].str.join(" ")})


def densify_words(column, vocabulary):
    rows = pd.DataFrame({entry["word"]: entry["value"] for entry in row} for row in column)
    assert sorted(rows) == sorted(vocabulary), list(rows)
    return rows[vocabulary].fillna(0)


class Features(SparkExampleCase):
    def assert_step(self, step, output, column, source="features"):
        """Asserts that a step turns the vector `source` of Spark's output into the vector `column`."""
        assert_close(self.transform(expand(output.select(source), source), step), collect_matrix(output, column))

    def assert_words(self, expression, rows, expected):
        sql = f"SELECT id, array_to_string({expression}, '|') AS words FROM t"
        found = self.query(sql, t=rows.assign(id=rows.index)).sort_values("id")["words"]
        self.assertEqual(found.str.split("|").tolist(), expected.tolist())

    # Scaling and discretization

    def test_binarizer_example(self):
        spark = self.run_example()
        rows = collect(spark.binarizedDataFrame)
        step = {"binarize": {"columns": "feature", "threshold": spark.binarizer.getThreshold()}}
        assert_close(self.transform(rows[["feature"]], step), rows[["binarized_feature"]])

    def test_bucketizer_example(self):
        spark = self.run_example()
        rows, step = collect(spark.bucketedData), {"bucketize": {"columns": "*", "edges": spark.splits[1:-1]}}
        assert_close(self.transform(rows[["features"]], step), rows[["bucketedFeatures"]])

    def test_quantile_discretizer_example(self):
        rows = collect(self.run_example().result)
        step = {"quantile_bins": {"columns": "hour", "bins": 3, "method": "observed"}}
        assert_close(self.transform(rows[["hour"]], step), rows[["result"]])

    def test_imputer_example(self):
        spark = self.run_example()
        rows = collect(spark.model.transform(spark.df))
        assert_close(self.transform(rows[["a", "b"]], {"impute": "*"}), rows[["out_a", "out_b"]])

    def test_max_abs_scaler_example(self):
        self.assert_step({"max_abs": "*"}, self.run_example().scaledData, "scaledFeatures")

    def test_min_max_scaler_example(self):
        self.assert_step({"min_max": "*"}, self.run_example().scaledData, "scaledFeatures")

    def test_normalizer_example(self):
        spark = self.run_example()
        for norm, output in (("l1", spark.l1NormData), ("max", spark.lInfNormData)):
            self.assert_step({"normalize": {"columns": "*", "norm": norm}}, output, "normFeatures")

    def test_standard_scaler_example(self):
        """Spark divides by the sample standard deviation, and Sheaf by the population standard deviation."""
        output = self.run_example().scaledData
        found = self.transform(expand(output.select("features")), {"standardize": {"columns": "*", "center": False}})
        assert_close(found * np.sqrt(1 - 1 / len(found)), collect_matrix(output, "scaledFeatures"))

    def test_robust_scaler_example(self):
        """Spark's quartiles are observed values. Sheaf interpolates them, as scikit-learn does."""
        rows = expand(self.run_example().dataFrame.select("features"))
        found = self.transform(rows, {"robust": {"columns": "*", "center": False}})
        assert_close(found, RobustScaler(with_centering=False).fit_transform(rows))

    # Categories

    def test_string_indexer_example(self):
        rows = collect(self.run_example().indexed)
        found = self.transform(rows[["category"]], {"ordinal": {"columns": "category", "order": "frequency"}})
        assert_close(found, rows[["categoryIndex"]])

    def test_index_to_string_example(self):
        spark = self.run_example()
        rows = collect(spark.converted)
        found = self.transform(
            rows[["category"]],
            {"ordinal": {"columns": "category", "order": "frequency"}},
            {"index_to_string": {"columns": "category", "categories": spark.model.labels}},
            {"one_hot": "category"},
        )
        self.assertEqual(found["category"].tolist(), rows["originalCategory"].tolist())

    def test_onehot_encoder_example(self):
        """Spark drops the last category and Sheaf the first, so the job reverses the codes."""
        spark = self.run_example()
        rows = 2 - collect(spark.df).astype(int)
        found = self.transform(rows, {"one_hot": {"columns": "*", "drop": "first"}}, columns={"categorical": [*rows]})
        for source, output in zip(rows, spark.encoder.getOutputCols(), strict=True):
            assert_close(pd.get_dummies(found[source]).iloc[:, ::-1], collect_matrix(spark.encoded, output))

    def test_rformula_example(self):
        spark = self.run_example()
        steps = {"keep": ["country", "hour"]}, {"one_hot": "country"}
        found = self.transform(collect(spark.dataset), *steps, columns={"target": "clicked"})
        # Spark drops the last category.
        design = pd.get_dummies(found["country"]).iloc[:, :-1].join(found[["hour", "clicked"]])
        assert_close(design, expand(spark.output.select("features", "label")))

    def test_target_encoder_example(self):
        """Sheaf cross-fits the training rows, so Spark's encoding is that of a copy in the test split."""
        spark = self.run_example()
        inputs, rows = spark.encoder.getInputCols(), collect(spark.df).astype(int)
        rows = pd.concat([rows.assign(part="train"), rows.assign(part="test")])
        for kind in ("binary", "continuous"):
            encoder = spark.encoder.copy().setLabelCol(f"{kind}Label").setTargetType(kind)
            expected = collect(encoder.fit(spark.df).transform(spark.df))[encoder.getOutputCols()]
            step = {"target_encode": {"columns": inputs, "smoothing": 0}}
            columns = {"target": f"{kind}Label", "categorical": inputs}
            found = self.transform(rows, step, columns=columns, split={"column": "part"})
            assert_close(found.query("segment == 'test'")[inputs], expected)

    def test_vector_indexer_example(self):
        spark = self.run_example()
        rows = expand(spark.data.select("features"))
        found = self.transform(rows, {"categorize": {"columns": "*", "max_categories": 10}})[rows.columns]
        categorical = list(found.select_dtypes(exclude="number"))
        self.assertEqual(categorical, list(rows.columns[sorted(spark.categoricalFeatures)]))
        found[categorical] = found[categorical].astype(float).rank(method="dense") - 1
        assert_close(found, collect_matrix(spark.indexedData, "indexed"))

    def test_feature_hasher_example(self):
        """The buckets and signs are scikit-learn's. Inner products do not depend on them, and equal Spark's."""
        spark = self.run_example()
        rows = collect(spark.dataset).astype({"bool": str})
        names, size = ["bool", "stringNum", "string"], spark.hasher.getNumFeatures()
        found = self.transform(rows, {"hash": {"columns": names, "size": size}})
        hashed = np.zeros((len(rows), size))
        for row, entries in enumerate(found["hash"]):
            for entry in entries:
                hashed[row, entry["slot"]] += entry["value"]
        assert_close(hashed, FeatureHasher(size).transform(rows[names].to_dict("records")).toarray())
        ours, theirs = np.column_stack([hashed, found["real"]]), collect_matrix(spark.featurized, "features")
        assert_close(ours @ ours.T, theirs @ theirs.T)

    # Derived features and vectors

    def test_dct_example(self):
        """Sheaf has no step for the discrete cosine transform, so the query spells out its definition."""
        output = self.run_example().dctDf
        sql = """
            SELECT id, k.i, sqrt(CASE k.i WHEN 0 THEN 1.0 ELSE 2.0 END / 4)
                * sum(features[n.i + 1] * cos(pi() * (n.i + 0.5) * k.i / 4)) AS value
            FROM t CROSS JOIN positions k CROSS JOIN positions n GROUP BY id, k.i"""
        rows = collect(output.select("features")).reset_index(names="id")
        found = self.query(sql, t=rows, positions=pd.DataFrame({"i": range(4)}))
        assert_close(found.pivot(index="id", columns="i"), collect_matrix(output, "featuresDCT"))

    def test_elementwise_product_example(self):
        spark = self.run_example()
        products = {f"p{i}": f"x{i:03} * {weight}" for i, weight in enumerate(spark.transformer.getScalingVec())}
        found = self.transform(expand(spark.df, "vector"), {"sql": products}, {"keep": "p*"})
        assert_close(found, collect_matrix(spark.transformer.transform(spark.df), "transformedVector"))

    def test_interaction_example(self):
        spark = self.run_example()
        pairs = itertools.product(spark.assembler1.getInputCols(), spark.assembler2.getInputCols())
        products = {f"p_{a}_{b}": f"id1 * {a} * {b}" for a, b in pairs}
        found = self.transform(collect(spark.df), {"sql": products}, {"keep": "p_*"})
        assert_close(found, collect_matrix(spark.interacted, "interactedCol"))

    def test_polynomial_expansion_example(self):
        spark = self.run_example()
        found = self.transform(expand(spark.df), {"polynomial": {"columns": "*", "degree": 3}})
        # The columns are in a different order.
        self.assertCountEqual(found.to_numpy().T.tolist(), collect_matrix(spark.polyDF, "polyFeatures").T.tolist())

    def test_pca_example(self):
        """Spark does not center the scores, and the sign of a component is arbitrary."""
        spark = self.run_example()
        found = self.transform(expand(spark.df), {"pca": {"columns": "*", "components": 3}}).to_numpy()
        expected = collect_matrix(spark.result, "pcaFeatures")
        expected -= expected.mean(axis=0)
        assert_close(found * np.copysign(1, found[0] * expected[0]), expected)

    def test_sql_transformer(self):
        spark = self.run_example()
        found = self.query(spark.sqlTrans.getStatement().replace("__THIS__", "t"), t=collect(spark.df))
        assert_close(found.sort_values("id"), collect(spark.sqlTrans.transform(spark.df)))

    def assert_assembled(self, spark, **sections):
        found = self.transform(collect(spark.dataset), {"keep": spark.assembler.getInputCols()}, **sections)
        assert_close([np.hstack(row) for row in found.to_numpy()], collect_matrix(spark.output, "features"))

    def test_vector_assembler_example(self):
        self.assert_assembled(self.run_example())

    def test_vector_size_hint_example(self):
        self.assert_assembled(self.run_example(), prepare='SELECT * FROM t WHERE array_length("userFeatures") = 3')

    def test_vector_slicer_example(self):
        spark = self.run_example()
        found = self.transform(collect(spark.df), {"sql": {"second": '"userFeatures"[2]'}}, {"keep": "second"})
        assert_close(found, collect_matrix(spark.output, "features"))

    # Feature selection

    def test_chisq_selector_example(self):
        spark = self.run_example()
        steps = {"select": {"columns": "*", "top": 1}}, {"one_hot": "*"}
        found = self.transform(expand(spark.df).astype(str), *steps, columns={"target": "clicked"})
        assert_close(found.drop(columns="clicked"), collect_matrix(spark.result, "selectedFeatures"))

    def test_univariate_feature_selector_example(self):
        spark = self.run_example()
        step = {"select": {"columns": "*", "top": 1, "target_type": "categorical"}}
        found = self.transform(expand(spark.df), step, columns={"target": "label"})
        assert_close(found.drop(columns="label"), collect_matrix(spark.result, "selectedFeatures"))

    def test_variance_threshold_selector_example(self):
        """The job converts Spark's threshold for the sample variance of six rows to the population variance."""
        step = {"select": {"columns": "*", "by": "variance", "above": 8 * 5 / 6}}
        self.assert_step(step, self.run_example().result, "selectedFeatures")

    # Text

    def test_tokenizer_example(self):
        spark = self.run_example()
        for pattern, rows in ((r"\S+", collect(spark.tokenized)), (r"\w+", collect(spark.regexTokenized))):
            self.assert_words(f"tokenize(sentence, '{pattern}')", rows[["sentence"]], rows["words"])

    def test_n_gram_example(self):
        output = self.run_example().ngramDataFrame
        rows = join_words(output, "words")
        self.assert_words("ngrams(string_to_array(text, ' '), 2)", rows, collect(output)["ngrams"])

    def test_stopwords_remover_example(self):
        spark = self.run_example()
        rows, output = join_words(spark.sentenceData, "raw"), collect(spark.remover.transform(spark.sentenceData))
        self.assert_words("remove_stop_words(string_to_array(text, ' '), 'english')", rows, output["filtered"])

    def test_count_vectorizer_example(self):
        spark = self.run_example()
        step = {"count_words": {"columns": "text", "max_terms": 3, "min_texts": 2}}
        found = self.transform(join_words(spark.df, "words"), step)["text"]
        assert_close(densify_words(found, spark.model.vocabulary), collect_matrix(spark.result, "features"))

    def test_tf_idf_example(self):
        """`tf_idf` has a vocabulary, so Spark gets one too, instead of the example's twenty hash buckets."""
        spark = self.run_example()
        counter = CountVectorizer(inputCol="words", outputCol="rawFeatures").fit(spark.wordsData)
        counts = counter.transform(spark.wordsData)
        step = {"tf_idf": {"columns": "sentence", "idf": "spark", "norm": "none"}}
        found = densify_words(self.transform(collect(spark.sentenceData), step)["sentence"], counter.vocabulary)
        assert_close(found, collect_matrix(spark.idf.fit(counts).transform(counts), "features"))

    def test_word2vec_example(self):
        """Three sentences leave the embeddings random, so this compares how both combine them into a text's vector."""
        spark = self.run_example()
        texts, words = join_words(spark.documentDF, "text"), collect(spark.model.getVectors())
        rows = pd.concat([texts.assign(part="train"), pd.DataFrame({"text": words["word"], "part": "test"})])
        step = {"word2vec": {"columns": "text", "vector_size": 3, "min_count": 0}}
        found = self.transform(rows, step, split={"column": "part"}).filter(like="text_").to_numpy()
        self.assertEqual(np.unique(found, axis=0).shape, (len(rows), 3))
        shares = np.array([words["word"].isin(text) / len(text) for text in texts["text"].str.split()])
        assert_close(collect_matrix(spark.result, "result"), shares @ np.stack(words["vector"]))
        assert_close(found[: len(texts)], shares @ found[len(texts) :])

    # Locality-sensitive hashing

    def assert_similarity_search(self, spark, learner, buckets, distance, threshold, encode):
        """Compares the join and the nearest neighbors.

        Which pairs a few hash tables miss depends on the hash functions, so both sides get 64 tables.
        """
        model = learner.copy().setNumHashTables(64).fit(spark.dfA)
        sql = f"""
            WITH x AS (SELECT id, unnest({buckets}) AS bucket FROM a),
                y AS (SELECT id, unnest({buckets}) AS bucket FROM b),
                candidates AS (SELECT DISTINCT x.id AS i, y.id AS j FROM x JOIN y USING (bucket)),
                pairs AS (
                    SELECT i, j, {distance}(a.features, b.features) AS distance
                    FROM candidates JOIN a ON a.id = i JOIN b ON b.id = j)
            SELECT * FROM pairs"""
        tables = collect(spark.dfA), collect(spark.dfB), pd.DataFrame({"id": [0], "features": [spark.key.toArray()]})
        a, b, key = (rows.assign(features=rows["features"].map(encode)) for rows in tables)
        pairs = model.approxSimilarityJoin(spark.dfA, spark.dfB, threshold)
        expected = sorted(pairs.select("datasetA.id", "datasetB.id", "distCol").collect())
        assert_close(self.query(f"{sql} WHERE distance < {threshold}", a=a, b=b).sort_values(["i", "j"]), expected)
        expected = sorted(model.approxNearestNeighbors(spark.dfA, spark.key, 2).select("id", "distCol").collect())
        found = self.query(f"{sql} ORDER BY distance, i, j LIMIT 2", a=a, b=key)
        assert_close(found.sort_values("i")[["i", "distance"]], expected)

    def test_bucketed_random_projection_lsh_example(self):
        spark, buckets = self.run_example(), "random_projection_buckets(features, 2.0, 64)"
        self.assert_similarity_search(spark, spark.brp, buckets, "euclidean_distance", 1.5, list)

    def test_min_hash_lsh_example(self):
        spark, buckets = self.run_example(), "minhash_buckets(features, 64)"
        self.assert_similarity_search(spark, spark.mh, buckets, "jaccard_distance", 0.6, np.flatnonzero)

    # Statistics

    def aggregate(self, rows, expressions):
        columns = ", ".join(f"{expression} AS v{i}" for i, expression in enumerate(expressions))
        return self.query(f"SELECT {columns} FROM t", t=rows).iloc[0]

    def test_chi_square_test_example(self):
        spark = self.run_example()
        calls = "chi_squared(label, {})", "chi_squared_p(label, {})"
        found = self.aggregate(expand(spark.df), [call.format(x) for call in calls for x in ("x000", "x001")])
        assert_close(found, [*spark.r.statistics, *spark.r.pValues])

    def test_correlation_example(self):
        spark = self.run_example()
        rows = expand(spark.df)
        for function, (matrix,) in (("corr", spark.r1), ("spearman", spark.r2)):
            found = self.aggregate(rows, [f"{function}({a}, {b})" for a, b in itertools.combinations(rows, 2)])
            assert_close(found, matrix.toArray()[np.triu_indices(4, 1)])

    def test_summarizer_example(self):
        spark = self.run_example()
        rows, summarize = spark.df, Summarizer.metrics("mean", "count").summary
        weighted, plain = rows.select(summarize(rows.features, rows.weight), summarize(rows.features)).head()
        for expected, mean, count in (
            (weighted, "sum(weight * features[{}]) / sum(weight)", "count(*) FILTER (WHERE weight > 0)"),
            (plain, "avg(features[{}])", "count(*)"),
        ):
            found = self.aggregate(collect(rows), [*map(mean.format, (1, 2, 3)), count])
            assert_close(found, [*expected["mean"], expected["count"]])

    def test_dataframe_example(self):
        spark = self.run_example()
        shutil.copy(SPARK_HOME / spark.input_path, self.folder / "sample.libsvm")
        self.write("convert", tables={"t": "sample.libsvm"}, write={"prepared": "converted"})
        self.sheaf("run convert.yaml --workers 1")
        rows, means = pd.read_parquet(self.folder / "converted"), spark.summary.mean()
        # Sheaf has columns only for the indices that occur in the file.
        dense = rows.reindex(columns=[*(f"f{i + 1}" for i in range(len(means))), "label"], fill_value=0)
        assert_close(sorted(dense.to_numpy().tolist()), sorted(expand(spark.df).to_numpy().tolist()))
        labels = collect(spark.labelSummary)
        assert_close(self.aggregate(rows, labels["summary"] + "(label)"), labels["label"])
        assert_close(self.aggregate(rows, [f"avg(f{i + 1})" for i in np.flatnonzero(means)]), means[means != 0])
