"""More and longer random histories of Delta tables that Sheaf and deltalake write in turns."""

from delta_peer import DeltaCase, RandomHistory


class LongHistories(DeltaCase):
    maxDiff = None

    def test_both_read_the_same_rows_after_every_step(self):
        for seed in range(12, 24):
            with self.subTest(seed=seed):
                RandomHistory(self, seed).run(steps=12)
