"""Maps each of Spark's 72 Python ML examples to the test that compares Sheaf's equivalent with a reference.

The results are compared as follows:

* Linear, logistic, isotonic and AFT regression, GLM, naive Bayes, one-vs-rest: within 1e-6 of Spark, which is run to
  convergence. The GLM summary is compared without a penalty, and one-vs-rest with one.
* Transformers, statistics, clustering, frequent patterns, validation split: within 1e-6 of Spark, after converting
  conventions such as centering. TF-IDF uses a vocabulary, and LSH uses 64 hash tables.
* Linear SVM, robust scaling, cross-validation, random search, boosting: within 1e-6 of scikit-learn. Boosting uses only
  the features of Spark's first tree, to avoid tied splits.
* Trees, forests, neural network, factorization machines, ALS, LDA: the test error or the perplexity is compared with
  that of Spark or scikit-learn.
* Word2Vec: a text's vector is the mean of its word vectors, as in Spark. The embeddings are not compared.
"""

import ast
import unittest
from pathlib import Path

from spark_example_case import EXAMPLES

# The test of the example NAME.py is the method `test_NAME` of its class.
EXAMPLES_BY_CLASS = {
    "test_spark_examples_features_full.Features": [
        "binarizer_example",
        "bucketed_random_projection_lsh_example",
        "bucketizer_example",
        "chi_square_test_example",
        "chisq_selector_example",
        "correlation_example",
        "count_vectorizer_example",
        "dataframe_example",
        "dct_example",
        "elementwise_product_example",
        "feature_hasher_example",
        "imputer_example",
        "index_to_string_example",
        "interaction_example",
        "max_abs_scaler_example",
        "min_hash_lsh_example",
        "min_max_scaler_example",
        "n_gram_example",
        "normalizer_example",
        "onehot_encoder_example",
        "pca_example",
        "polynomial_expansion_example",
        "quantile_discretizer_example",
        "rformula_example",
        "robust_scaler_example",
        "sql_transformer",
        "standard_scaler_example",
        "stopwords_remover_example",
        "string_indexer_example",
        "summarizer_example",
        "target_encoder_example",
        "tf_idf_example",
        "tokenizer_example",
        "univariate_feature_selector_example",
        "variance_threshold_selector_example",
        "vector_assembler_example",
        "vector_indexer_example",
        "vector_size_hint_example",
        "vector_slicer_example",
        "word2vec_example",
    ],
    "test_spark_examples_supervised_full.Supervised": [
        "aft_survival_regression",
        "cross_validator",
        "decision_tree_classification_example",
        "decision_tree_regression_example",
        "estimator_transformer_param_example",
        "fm_classifier_example",
        "fm_regressor_example",
        "generalized_linear_regression_example",
        "gradient_boosted_tree_classifier_example",
        "gradient_boosted_tree_regressor_example",
        "isotonic_regression_example",
        "linear_regression_with_elastic_net",
        "linearsvc",
        "logistic_regression_summary_example",
        "logistic_regression_with_elastic_net",
        "model_selection_random_hyperparameters_example",
        "multiclass_logistic_regression_with_elastic_net",
        "multilayer_perceptron_classification",
        "naive_bayes_example",
        "one_vs_rest_example",
        "pipeline_example",
        "random_forest_classifier_example",
        "random_forest_regressor_example",
        "train_validation_split",
    ],
    "test_spark_examples_unsupervised_full.Unsupervised": [
        "bisecting_k_means_example",
        "fpgrowth_example",
        "gaussian_mixture_example",
        "kmeans_example",
        "lda_example",
        "power_iteration_clustering_example",
        "prefixspan_example",
    ],
}
INDEX = {name: f"{case}.test_{name}" for case, names in EXAMPLES_BY_CLASS.items() for name in names}
INDEX["als_example"] = "test_recommender_full.Spark.test_the_als_example"
NOT_IN_PYSPARK = {"model_selection_random_hyperparameters_example"}


class Index(unittest.TestCase):
    def test_index_covers_every_example(self):
        self.assertEqual(set(INDEX), {script.stem for script in EXAMPLES.glob("*.py")} | NOT_IN_PYSPARK)
        self.assertEqual(len(INDEX), 72)

    def test_every_named_test_exists_and_is_not_skipped(self):
        for example, test in INDEX.items():
            with self.subTest(example):
                module, *names = test.split(".")
                node = ast.parse(Path(__file__).with_name(f"{module}.py").read_text())
                for name in names:
                    node = {getattr(child, "name", None): child for child in node.body}[name]
                    self.assertEqual(node.decorator_list, [])
