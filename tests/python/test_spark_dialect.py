"""The Spark dialect against answers that were recorded from Spark."""

import re
import unittest
from pathlib import Path

from spark_harness import SparkComparison, encode_value, is_close, list_topics, read_answers, read_cases

SOURCES = Path(__file__).parents[2] / "crates/sql-functions/src"
# Only the translator and the planner write calls of these.
INTERNAL_FUNCTIONS = {"subscript", "sort_key", "ordered_list", "ordered_listagg", "number_to_char"}
# Spark has these only inside its ML operators, so the tests of `pyspark.ml` cover them.
INTERNAL_FUNCTIONS |= {"ml_assemble", "ml_dense", "ml_sparse", "ml_term_hash", "ml_to_array"}
# Spark lacks this alias of `rlike`, so the tests of BigQuery's tutorials cover it.
INTERNAL_FUNCTIONS |= {"regexp_contains"}


def list_functions():
    """Returns the names and aliases in the crate's function tables."""
    sources = "".join(path.read_text("utf-8") for path in SOURCES.rglob("*.rs"))
    tables = "".join(re.findall(r"\bFUNCTIONS: &\[(?:Scalar|Function)Entry.*?\];$", sources, re.DOTALL | re.MULTILINE))
    aliases = re.findall(r"\w+", " ".join(re.findall(r"\.aliased\(&\[(.*?)\]", tables, re.DOTALL)))
    return {*re.findall(r'"(\w+)\([^"]*\)"', tables), *aliases} - INTERNAL_FUNCTIONS


class CaseFiles(unittest.TestCase):
    def test_every_function_has_a_case(self):
        cases = [case.sql for topic in list_topics() for case in read_cases(topic) if "rejected" not in case.flags]
        functions = list_functions()
        self.assertGreater(len(functions), 200)
        self.assertEqual(functions - set(re.findall(r"(\w+)\(", " ".join(cases).lower())), set())

    def test_recorded_answers_fit_the_cases(self):
        for topic in list_topics():
            with self.subTest(topic):
                expected = {(case.line, case.must_fail) for case in read_cases(topic) if "rejected" not in case.flags}
                self.assertEqual({(line, "error" in answer) for line, answer in read_answers(topic).items()}, expected)

    def test_comparison_tolerates_only_rounding(self):
        self.assertTrue(is_close({"values": [[0.1 + 0.2]]}, {"values": [[0.3]]}))
        for left, right in [([1.0], [1.000000001]), ([None], [0.0]), ([1], [1, 1]), ({"error": ""}, {"rows": []})]:
            self.assertFalse(is_close(left, right))


class RecordedAnswers(SparkComparison):
    def test_cases_match_spark(self):
        for topic in list_topics():
            with self.subTest(topic):
                self.compare(read_cases(topic), read_answers(topic))

    def test_distinct_counts_are_corrected_for_bias(self):
        # Spark's estimates. It takes the bias from a table, and Sheaf computes it.
        for count, expected in [(44000, 44102), (56000, 55831), (74000, 73718)]:
            found = self.run_in_sheaf(f"SELECT approx_count_distinct(id, 0.01) FROM range({count})")[0][0].as_py()
            self.assertAlmostEqual(found / expected, 1, delta=0.002)

    def test_default_dialect_has_the_functions_whose_names_are_free(self):
        calls = {"mathematics": "hypot(x, y)", "strings": "soundex(s)", "encodings": "hash(s)", "dates": "weekday(d)"}
        table = self.cluster.query(f"SELECT {', '.join(calls.values())} FROM t ORDER BY id", "--table=t=t.parquet")
        for (topic, call), column in zip(calls.items(), table.columns, strict=True):
            self.assertTrue(is_close(encode_value(column.to_pylist()), read_answers(topic)[call]["values"]), call)

    def test_default_dialect_rejects_what_the_functions_would_ignore(self):
        calls = {"dayofweek(ts AT TIME ZONE 'Asia/Tokyo')": "in UTC", "max_by(s, id) IGNORE NULLS OVER ()": "FILTER"}
        for call, message in calls.items():
            with self.assertRaisesRegex(AssertionError, message):
                self.cluster.query(f"SELECT {call} FROM t", "--table=t=t.parquet")
