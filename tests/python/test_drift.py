"""Drift of columns with many categories or one dominant value, compared with SciPy over bins that NumPy counts."""

import numpy as np
import pandas as pd
from program import Case
from scipy.spatial.distance import jensenshannon
from scipy.special import rel_entr

ROWS = 6000
COLUMNS = ["shop", "code", "refund", "tail", "customer"]


def draw_rows(seed):
    draw = np.random.default_rng(seed)
    return pd.DataFrame(
        {
            "shop": [f"s{number:03}" for number in draw.permutation(ROWS) % 150],
            "code": 2 * (draw.permutation(ROWS) % 60),
            "refund": np.where(draw.permutation(ROWS) < 600, draw.lognormal(size=ROWS), 0.0),
            # A tail of which every sample has new values, and more categories than a model keeps.
            "tail": draw.zipf(1.5, ROWS).astype(str),
            "customer": draw.integers(0, 2500, ROWS).astype(str),
            "y": draw.normal(size=ROWS),
        }
    )


class Drift(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.training = draw_rows(1)
        cls.train(
            "m",
            cls.training,
            columns={"target": "y", "categorical": "code"},
            features=[{"hash": {"columns": ["shop", "code", "tail", "customer"], "size": 64, "as": "hashed"}}],
            train={"algorithm": "linear_regression", "l2": 1000},
            monitor={"drift": {"metric": "psi", "max": 0.2}},
        )

    def monitor(self, rows, code):
        rows.to_parquet(self.folder / "new.parquet")
        return self.ask("monitor m --table rows=new.parquet --workers 1", [code])["monitor"]["figures"]

    def assert_distances(self, figures, then, now):
        """Compares the drift metrics of a column with SciPy's, given the bin of each row in training and now."""
        p, q = (np.bincount(bins, minlength=11) / len(bins) for bins in (then, now))
        self.assertAlmostEqual(figures["jensen_shannon"], jensenshannon(p, q), 12)
        p, q = (np.where(shares > 0, shares, 1e-4) for shares in (p, q))
        self.assertAlmostEqual(figures["psi"], np.sum(rel_entr(p, q) + rel_entr(q, p)), 12)
        self.assertGreater(figures["psi"], 0.2)

    def test_rows_of_the_same_source_do_not_drift(self):
        figures = self.monitor(draw_rows(2), 0)
        for column in COLUMNS:
            self.assertLess(figures[column]["psi"], 0.03, column)

    def test_the_training_rows_do_not_drift(self):
        # Their rare categories all recur, unlike those of an independent sample.
        figures = self.monitor(self.training, 0)
        for column in COLUMNS:
            self.assertEqual(figures[column]["psi"], 0, column)

    def test_rare_values_are_pooled_into_ten_bins(self):
        then, now = self.training, draw_rows(3)
        now["shop"] = now["shop"].where(now["shop"] < "s040", "s007")
        now["refund"] *= 50
        now["customer"] = "7"
        figures = self.monitor(now, 8)
        self.assert_distances(figures["shop"], *(rows["shop"].str[1:].astype(int) // 15 for rows in (then, now)))
        deciles = np.quantile(then["refund"][then["refund"] > 0], np.arange(1, 10) / 10, method="inverted_cdf")
        self.assert_distances(figures["refund"], *(np.searchsorted([0, *deciles], r["refund"]) for r in (then, now)))
        self.assertGreater(figures["customer"]["psi"], 1)

    def test_unseen_categories_have_their_own_bin(self):
        then, now = self.training, draw_rows(4)
        renamed = np.arange(ROWS) % 4 == 0
        shops, codes = now["shop"].str[1:].astype(int) // 15, now["code"] // 12
        now.loc[renamed, "shop"] += "x"
        now.loc[renamed, "code"] += 1
        now["tail"] += "x"
        figures = self.monitor(now, 8)
        self.assert_distances(figures["shop"], then["shop"].str[1:].astype(int) // 15, shops.mask(renamed, 10))
        self.assert_distances(figures["code"], then["code"] // 12, codes.mask(renamed, 10))
        self.assertGreater(figures["tail"]["psi"], 1)
