"""Exact ranks and the `unique` check on enough rows to need several spans, and several passes on small workers."""

from test_ranks import RanksCase, find_phase, generate_rows


class LargeData(RanksCase):
    def test_rows_do_not_reach_the_coordinator_of_any_cluster(self):
        rows = generate_rows(2_500_000, seed=2)
        self.write_jobs(rows, 65_536)
        merged = self.run_jobs(["plain", "weighted"], "never", 2)
        self.assert_matches_references(rows, *merged)
        for workers, memory in ((1, "4GiB"), (3, "256MiB")):
            with self.subTest(workers=workers):
                results = self.run_jobs(["plain", "weighted"], "auto", workers, memory)
                self.assert_same_bits(results, merged)
                for name in ("check", "evaluate"):
                    self.assertLess(find_phase(results[0], name)["bytes_sent"], len(rows) / 4, name)
                if workers == 1:
                    self.assertLessEqual(find_phase(results[0], "evaluate")["steps"]["count"], 4)
