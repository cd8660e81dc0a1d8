"""Seeded changes of Delta tables with each optional feature, compared with deltalake and read by DuckDB."""

from pathlib import Path

import duckdb
import duckdb_extension_delta
from delta_changes import ChangeCase
from delta_features import FEATURES, FeatureChanges


class Sequences(ChangeCase):
    def test_each_feature(self):
        (extension,) = Path(duckdb_extension_delta.__file__).parent.rglob("delta.duckdb_extension")
        connection = self.enterContext(duckdb.connect(config={"autoinstall_known_extensions": False}))
        connection.load_extension(str(extension))

        def read_with_duckdb(path, version):
            connection.execute(f"ATTACH '{path}' AS t (TYPE delta, VERSION {version})")
            rows = connection.execute("SELECT id, day, n, word FROM t").to_arrow_table().to_pylist()
            connection.execute("DETACH t")
            return sorted(map(str, rows))

        for seed, feature in enumerate(FEATURES, 100):
            with self.subTest(feature):
                changes = FeatureChanges(self, self.cluster, seed, feature)
                changes.run_in_turns([*changes.kinds, "merge", "update", "delete", "merge", "optimize", "merge"])
                for version, twin_version in changes.twin_versions.items():
                    expected = read_with_duckdb(changes.twin, twin_version)
                    self.assertEqual(read_with_duckdb(changes.table, version), expected, version)
