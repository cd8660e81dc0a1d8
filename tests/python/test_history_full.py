"""More random histories compared with polars, on one and two workers."""

from test_history import HistoryCase


class ManyHistories(HistoryCase):
    def test_random_histories_match_polars(self):
        for seed in range(5, 42):
            with self.subTest(seed=seed):
                self.compare_with_polars(seed, workers=1 + seed % 2)
