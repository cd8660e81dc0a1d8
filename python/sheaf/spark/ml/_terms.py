"""Tokenizers, stop words, n-grams, and vectors of counted or hashed terms."""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql.types import ArrayType, BooleanType, NumericType, StringType

from .._errors import UnsupportedError
from .._frame import Column, Frame
from .._text import string
from ._lookup import look_up_each
from ._operator import ESTIMATORS, HELPERS, TRANSFORMERS, Attributes, Model, Operator, register
from ._sql import array, constant_lookup, number
from ._vectors import vector_column

# The Snowball project's English stop words, in the selection and order that Spark uses.
_ENGLISH_STOP_WORDS = """
i me my myself we our ours ourselves you your yours yourself yourselves he him his himself she her hers herself it
its itself they them their theirs themselves what which who whom this that these those am is are was were be been
being have has had having do does did doing a an the and but if or because as until while of at by for with about
against between into through during before after above below to from up down in out on off over under again further
then once here there when where why how all any both each few more most other some such no nor not only own same so
than too very s t can will just don should now i'll you'll he'll she'll we'll they'll i'd you'd he'd she'd we'd
they'd i'm you're he's she's it's we're they're i've we've you've they've isn't aren't wasn't weren't haven't
hasn't hadn't don't doesn't didn't won't wouldn't shan't shouldn't mustn't can't couldn't cannot could here's how's
let's ought that's there's what's when's where's who's why's would
"""

_WORDS = ArrayType(StringType())


def read_words(op: Operator, frame: Frame, name: str) -> str:
    """Returns a column that must be an array of strings."""
    column = op.column(frame, name)
    is_valid = isinstance(column.type, ArrayType) and isinstance(column.type.elementType, StringType)
    op.check(is_valid, f"the column {name} must be an array of strings")
    return column.sql


def _split(frame: Frame, text: str, pattern: str) -> tuple[Frame, str]:
    """Splits as Java's `String.split` does, which drops the empty strings at the end."""
    frame, (pieces,) = frame.compute([f"split({text}, {string(pattern)})"])
    length = f"array_max(transform({pieces}, (word, i) -> if(word = '', 0, i + 1)))"
    return frame, f"if(size({pieces}) = 1, {pieces}, slice({pieces}, 1, {length}))"


@register(TRANSFORMERS, "Tokenizer")
def _tokenize(op: Operator, frame: Frame) -> Frame:
    frame, words = _split(frame, f"lower({op.column(frame, op['inputCol'], StringType).sql})", r"\s")
    return op.append(frame, Column(op["outputCol"], words, _WORDS))


@register(TRANSFORMERS, "RegexTokenizer")
def _tokenize_by_pattern(op: Operator, frame: Frame) -> Frame:
    text = op.column(frame, op["inputCol"], StringType).sql
    text = f"lower({text})" if op["toLowercase"] else text
    if op["gaps"]:
        frame, words = _split(frame, text, op["pattern"])
    else:
        words = f"regexp_extract_all({text}, {string(op['pattern'])}, 0)"
    sql = f"filter({words}, word -> length(word) >= {number(op['minTokenLength'])})"
    return op.append(frame, Column(op["outputCol"], sql, _WORDS))


@register(HELPERS, "stopWordsRemoverGetDefaultOrUS")
def _default_locale(op: Operator) -> str:
    return "en_US"


@register(HELPERS, "stopWordsRemoverLoadDefaultStopWords")
def _load_stop_words(op: Operator, language: str) -> list[str]:
    if language != "english":
        raise UnsupportedError(f"the default stop words for {language}", "pass your own list as stopWords")
    return _ENGLISH_STOP_WORDS.split()


@register(TRANSFORMERS, "StopWordsRemover")
def _remove_stop_words(op: Operator, frame: Frame) -> Frame:
    if op["locale"][:2] in ("tr", "az", "lt"):  # These languages have their own rules for lower case.
        op.reject("locale")
    words = op.params.get("stopWords", _ENGLISH_STOP_WORDS.split())
    words, key = (words, "word") if op["caseSensitive"] else (map(str.lower, words), "lower(word)")
    keep = f"word -> {constant_lookup(dict.fromkeys(words, 1), key)} IS NULL"
    outputs = [Column(out, f"filter({read_words(op, frame, name)}, {keep})", _WORDS) for name, out in op.column_pairs()]
    return op.append(frame, *outputs)


@register(TRANSFORMERS, "NGram")
def _make_ngrams(op: Operator, frame: Frame) -> Frame:
    op.check(op["n"] >= 1, "n must be at least 1")
    words = read_words(op, frame, op["inputCol"])
    count = f"greatest(size({words}) - {op['n'] - 1}, 0)"
    sql = f"slice({words}, 1, {count})"
    for start in range(2, op["n"] + 1):
        sql = f"zip_with({sql}, slice({words}, {start}, {count}), (head, word) -> concat(head, ' ', word))"
    return op.append(frame, Column(op["outputCol"], sql, _WORDS))


def _count_terms(op: Operator, frame: Frame, indices: str, size: int, minimum: str | None = None) -> Frame:
    """Adds a sparse vector of how often each index occurs, without the counts below `minimum`."""
    sql = f"ml_sparse({size}, {indices}, transform({indices}, i -> 1D))"
    if minimum or op["binary"]:
        frame, (counts, minimum) = frame.compute([sql, minimum or "1D"])
        kept = f"zip_with({counts}.indices, {counts}.values, (i, x) -> if(x >= {minimum}, i, NULL))"
        sql = f"ml_sparse({size}, {kept}, transform({counts}.values, x -> {'1D' if op['binary'] else 'x'}))"
    return op.append(frame, vector_column(op["outputCol"], sql, size))


@register(TRANSFORMERS, "HashingTF")
def _hash_terms(op: Operator, frame: Frame) -> Frame:
    column = op.column(frame, op["inputCol"], ArrayType)
    assert isinstance(column.type, ArrayType)
    hashed = "coalesce(ml_term_hash(term), 42)" if isinstance(column.type.elementType, StringType) else "hash(term)"
    frame, (indices,) = frame.compute([f"transform({column.sql}, term -> pmod({hashed}, {op['numFeatures']}))"])
    return _count_terms(op, frame, indices, op["numFeatures"])


@register(TRANSFORMERS, "FeatureHasher")
def _hash_features(op: Operator, frame: Frame) -> Frame:
    terms, values = [], []
    for name in op["inputCols"]:
        column = op.column(frame, name, NumericType, StringType, BooleanType)
        if isinstance(column.type, NumericType) and name not in (op.get("categoricalCols") or []):
            terms.append(f"if({column.sql} IS NULL, NULL, {string(name)})")
            values.append(f"coalesce(double({column.sql}), 0D)")
        else:
            terms.append(f"concat({string(name + '=')}, string({column.sql}))")
            values.append("1D")
    size = op["numFeatures"]
    indices = array(f"pmod(ml_term_hash({term}), {size})" for term in terms)
    return op.append(frame, vector_column(op["outputCol"], f"ml_sparse({size}, {indices}, {array(values)})", size))


@dataclass
class Vocabulary(Model):
    """The model of `CountVectorizer`."""

    terms: list[str]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        words = read_words(op, frame, op["inputCol"])
        frame, indices = look_up_each(op, frame, {term: index for index, term in enumerate(self.terms)}, words)
        minimum = number(op["minTF"]) + (f" * size({words})" if op["minTF"] < 1 else "")
        return _count_terms(op, frame, indices, len(self.terms), None if op["minTF"] == 1 else minimum)

    def attributes(self, op: Operator) -> Attributes:
        return {"vocabulary": self.terms}


@register(ESTIMATORS, "CountVectorizer")
def _fit_vocabulary(op: Operator, frame: Frame) -> Model:
    words = read_words(op, frame, op["inputCol"])
    (documents,) = op.aggregate(frame, ["count(*)"])
    low, high = (op[name] * (documents if op[name] < 1 else 1) for name in ("minDF", "maxDF"))
    op.check(low <= high, "maxDF must be at least minDF")
    # The words of a document are followed by its distinct words, which count the documents.
    frame, (length,) = frame.compute([f"size({words})"])
    frame, position, word = frame.explode(f"concat({words}, array_distinct({words}))")
    clauses = (
        f"WHERE {word} IS NOT NULL GROUP BY 1 HAVING count_if({position} >= {length}) "
        f"BETWEEN {number(low)} AND {number(high)} ORDER BY 2 DESC, 1 LIMIT {op['vocabSize']}"
    )
    return Vocabulary([term for term, _ in op.query(frame, [word, f"count_if({position} < {length})"], clauses)])


@register(HELPERS, "countVectorizerModelFromVocabulary")
def _use_vocabulary(op: Operator, uid: str, terms: list[str]) -> tuple[Operator, Model]:
    return Operator(op.session, "org.apache.spark.ml.feature.CountVectorizer", uid), Vocabulary(terms)
