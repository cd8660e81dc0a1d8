"""All 99 TPC-DS queries agree with DuckDB, on workers with much and with little memory per thread.

`SHEAF_TPCDS_SCALE` sets the scale factor. The default is small enough for a debug build; `bench/suite` makes the same
comparison at scale 1.
"""

import os

import tpcds
from program import Case
from query_cluster import start_cluster


class TpcDs(Case):
    def test_results_match_duckdb(self):
        tables, queries = tpcds.prepare(self.folder, os.environ.get("SHEAF_TPCDS_SCALE", "0.1"))
        self.assertEqual(len(queries), 99)
        with tpcds.connect_duckdb(tables) as peer:
            expected = {number: peer.sql(query).fetchall() for number, query in queries.items()}
        for shape in [(2, 1, "2GiB"), (3, 4, "256MiB")]:
            with start_cluster(self.folder, *shape) as cluster:
                for number, query in queries.items():
                    with self.subTest(query=number, shape=shape):
                        result = cluster.query(query, *tpcds.list_table_flags(tables, query))
                        self.assertIsNone(tpcds.find_difference(result, expected[number]))
