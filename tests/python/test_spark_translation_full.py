"""Generated queries in the Spark dialect on three workers, against a running Spark."""

from spark_harness import SparkComparison, SparkPeer, parse_cases
from spark_query_generator import generate_queries

CAST_AND_CLOCK_FUNCTIONS = """
each: {bigint(m)|binary(s)|boolean(n)|float(m)|smallint(num)|tinyint(n)|timestamp(d)|decimal(m)}
each: typeof({curdate()|current_date()|current_timestamp()|localtimestamp()})
"""


class GeneratedQueries(SparkComparison):
    workers = 3
    seed = 2

    def test_results_match_spark(self):
        peer = SparkPeer(self.folder)
        self.addCleanup(peer.session.stop)
        cases = parse_cases(generate_queries(self.seed, 400) + CAST_AND_CLOCK_FUNCTIONS)
        answers = peer.answer(cases)
        # Whether an overflow is reached depends on the plan, so only queries that Spark answers are compared.
        answered = [case for case in cases if "error" not in answers[case.line]]
        self.assertGreater(len(answered), 0.9 * len(cases))
        self.compare(answered, answers)
