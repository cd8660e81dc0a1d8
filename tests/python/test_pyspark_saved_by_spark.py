"""Pipelines that Spark has saved give its recorded results, also after Sheaf has saved or published them."""

import json
import shutil
import tarfile
from pathlib import Path

import pyarrow.parquet as pq
import test_pyspark_ml
from pyspark.errors import PySparkException
from pyspark.ml import PipelineModel
from pyspark.ml.feature import Word2VecModel
from pyspark_ml_cases import list_differences
from pyspark_saved_cases import ARCHIVE, list_pipelines, make_inputs, score

from sheaf.spark.ml import publish


class SavedBySpark(test_pyspark_ml.SessionCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        with tarfile.open(ARCHIVE) as archive:
            archive.extractall(filter="data")
        cls.results = json.loads(Path("saved/results.json").read_text())
        cls.inputs = make_inputs(cls.spark, 160)

    def assert_recorded(self, name, model):
        self.assertEqual(list_differences(score(model, self.inputs), self.results[name], 1e-6), [])

    def test_published_pipelines_predict_as_spark(self):
        self.inputs.drop("label", "kind").write.parquet("inputs")
        for name in ("forest", "logistic"):
            model = PipelineModel.load(f"saved/{name}")
            self.assert_recorded(name, model)
            self.sheaf(f"predict {publish(model, name, self.inputs, key='id')} --table input=inputs --to {name}")
            found = pq.read_table(name).sort_by("id")["prediction"].to_pylist()
            self.assertEqual(found, [row[-1] for row in self.results[name][1]])

    def test_other_stages_of_the_same_learner_are_another_version_in_full_tier(self):
        model = PipelineModel.load("saved/logistic")
        references = []
        for rule in ("error", "skip", "skip", "error"):
            model.stages[0].setHandleInvalid(rule)
            references.append(publish(model, "stages", self.inputs))
        self.assertEqual(references, ["stages@1", "stages@2", "stages@2", "stages@1"])

    def test_all_pipelines_survive_another_save_in_full_tier(self):
        for name in list_pipelines():
            with self.subTest(name):
                model = PipelineModel.load(f"saved/{name}")
                self.assert_recorded(name, model)
                model.save(f"again/{name}")
                self.assert_recorded(name, PipelineModel.load(f"again/{name}"))

    def test_unsupported_and_incomplete_models_are_rejected(self):
        self.assertRaisesRegex(PySparkException, "BisectingKMeansModel", PipelineModel.load, "saved/unsupported")
        shutil.copytree("saved/forest", "partial")
        for file in Path("partial").glob("stages/3_*/data/part-*"):
            pq.write_table(pq.read_table(file)[:-1], file)
        self.assertRaisesRegex(PySparkException, "lacks some nodes", PipelineModel.load, "partial")

    def test_a_missing_part_of_word_vectors_is_noticed(self):
        stage = shutil.copytree(next(Path("saved").glob("*/stages/*Word2Vec*")), "words")
        [part] = Path(stage).glob("data/part-*")
        for name in ("part-00002-a.parquet", ".part-00001-a.parquet.crc"):
            evidence = shutil.copy(part, part.with_name(name))
            self.assertRaisesRegex(PySparkException, "lacks some words", Word2VecModel.load, stage)
            evidence.unlink()
        self.assertEqual(Word2VecModel.load(stage).getVectors().count(), len(pq.read_table(part)))
