"""`Word2Vec`, which is trained by Sheaf's feature step of the same name."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from pyspark.ml.linalg import DenseVector, VectorUDT
from pyspark.sql.types import DoubleType, StringType

from .._frame import Column, Frame
from ._lookup import attach, distinct_values
from ._moments import invert
from ._operator import ESTIMATORS, Attributes, Model, Operator, register
from ._sql import array
from ._terms import read_words
from ._training import run_training
from ._vectors import vector_column


@dataclass
class WordVectors(Model):
    """The model of `Word2Vec`."""

    words: list[str]
    vectors: list[list[float]]

    def _to_frame(self, op: Operator) -> Frame:
        rows = zip(self.words, map(DenseVector, self.vectors), strict=True)
        return op.create_frame(rows, word=StringType(), vector=VectorUDT())

    def transform(self, op: Operator, frame: Frame) -> Frame:
        size = len(self.vectors[0])
        words = read_words(op, frame, op["inputCol"])
        texts, text = distinct_values(frame, words)
        tokens, _, word = texts.explode(text)
        tokens, vector = attach(tokens, word, self._to_frame(op))
        # As in Spark, an unknown word counts as a vector of zeros.
        means = array(f"avg(coalesce({vector}.values[{index}], 0D))" for index in range(size))
        frame, mean = attach(frame, words, tokens.aggregate([Column("text", text)], [Column("mean", means)]))
        sql = f"if(size({words}) = 0, ml_sparse({size}, array(), array()), ml_dense({mean}))"
        return op.append(frame, vector_column(op["outputCol"], sql, size))

    def _find_synonyms(self, op: Operator, query: Any, count: int) -> Frame:
        word = query if isinstance(query, str) else None
        op.check(word is None or word in self.words, f"{word} is not in the vocabulary")
        vectors = np.array(self.vectors)
        target = query.toArray() if word is None else vectors[self.words.index(word)]
        cosines = vectors @ target * invert(np.linalg.norm(vectors, axis=1) * np.linalg.norm(target))
        rows = [
            (self.words[i], float(cosines[i])) for i in np.argsort(-cosines, kind="stable") if self.words[i] != word
        ]
        return op.create_frame(rows[:count], word=StringType(), similarity=DoubleType())

    def attributes(self, op: Operator) -> Attributes:
        return {
            "getVectors": lambda: self._to_frame(op),
            "findSynonyms": lambda query, count: self._find_synonyms(op, query, count),
        }


@register(ESTIMATORS, "Word2Vec")
def _fit_word2vec(op: Operator, frame: Frame) -> Model:
    op.ignore("maxSentenceLength", reason="Sheaf does not divide sentences")
    # In hexadecimal, a word passes through the step's tokenizer unchanged.
    text = f"array_join(transform({read_words(op, frame, op['inputCol'])}, word -> concat('w', hex(word))), ' ')"
    step = {"columns": "text", "vector_size": op["vectorSize"], "window": op["windowSize"], "sample": 0}
    step |= {"min_count": op["minCount"], "epochs": op["maxIter"], "learning_rate": op["stepSize"]}
    # A job stores its fitted steps only with a model, and this is the cheapest one.
    learner = {"algorithm": "kmeans", "k": 1, "max_iterations": 1}
    trained = run_training(op, frame, {"text": text}, features=[{"word2vec": step}], train=learner)
    fitted = trained.artifact["pipeline"]["steps"][0]["ops"][0]["embed"]["vectors"]
    vectors = np.frombuffer(bytes.fromhex(fitted["bits"]), ">f4").reshape(-1, op["vectorSize"])
    return WordVectors([bytes.fromhex(word[1:]).decode() for word in fitted["words"]], vectors.tolist())
