"""The Spark dialect on three workers, against a running Spark."""

import random

from spark_harness import SparkComparison, SparkPeer, list_topics, parse_cases, read_cases

SCALAR_TOPICS = ["mathematics", "strings", "regular_expressions", "encodings", "dates"]


def generate_regex(generator, depth=0):
    def atom():
        if depth < 2 and generator.random() < 0.25:
            return f"({generate_regex(generator, depth + 1)}|{generate_regex(generator, depth + 1)})"
        return generator.choice(["a", "l", ",", ".", r"\d", r"\w", r"\W", r"\s", "[a-l]", "[^a,]", r"\p{L}", "(?i:o)"])

    return atom() + generator.choice(["", "+", "+?", "{1,2}"]) + atom() + generator.choice(["", "?", "*", "*?"])


def generate_cases(generator):
    for _ in range(200):
        regex = generator.choice(["", "", "^"]) + generate_regex(generator) + generator.choice(["", "", "$"])
        yield f"regexp_replace(replace(s, '😀'), r'{regex}', '<$0>')"
        fields = generator.sample(["yyyy", "yy", "M", "MM", "MMM", "d", "dd", "HH", "h", "a", "mm", "s", "SSS"], 4)
        pattern = "".join(field + generator.choice("-/: ") for field in fields)
        yield f"try_to_timestamp(date_format(ts, '{pattern}'), '{pattern}')"
        number = f"{generator.randint(-99999, 99999)}5e{generator.randint(-7, 2)}"
        yield f"{generator.choice(['round', 'bround', 'format_number'])}({number}, {generator.randint(-2, 6)})"


class LiveComparison(SparkComparison):
    workers = 3

    def start_spark(self):
        peer = SparkPeer(self.folder)
        self.addCleanup(peer.session.stop)
        return peer


class CaseFiles(LiveComparison):
    def test_cases_match_spark(self):
        cases = [case for topic in list_topics() for case in read_cases(topic)]
        self.compare(cases, self.start_spark().answer(cases))

    def test_generated_patterns_and_numbers_match_spark(self):
        cases = parse_cases("\n".join(generate_cases(random.Random(1))))
        self.compare(cases, self.start_spark().answer(cases))


class RandomRows(LiveComparison):
    seed = 1

    def test_scalar_functions_match_spark(self):
        cases = [case for topic in SCALAR_TOPICS for case in read_cases(topic) if not case.must_fail]
        answers = self.start_spark().answer(cases)
        # Some cases fail on the additional rows, and must then fail in Sheaf too.
        for case in cases:
            if "error" in answers[case.line]:
                case.flags["error"] = None
        self.compare(cases, answers)
