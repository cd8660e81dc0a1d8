"""Random changes of Delta tables with optional features. deltalake changes a twin that has only the feed."""

import datetime as dt
from collections import Counter
from decimal import Decimal

import pyarrow as pa
from delta_changes import KINDS, RandomChanges, read_rows
from delta_peer import column
from deltalake import DeltaTable, write_deltalake

FEED = {"delta.enableChangeDataFeed": "true"}
TIME = dt.datetime(2026, 3, 29, 1, 2, 3, tzinfo=dt.UTC)
# The type of a second partition column, and its values.
PARTITIONS = {
    "timestamp": (pa.timestamp("us", "UTC"), [TIME, TIME.replace(microsecond=120), None]),
    "decimal": (pa.decimal128(5, 2), [Decimal("0.50"), Decimal("12.00"), None]),
    "double": (pa.float64(), [0.1, -2.0, None]),
}
FEATURES = ["feed", "vectors", "row_tracking", "constraint", *PARTITIONS]
SIGNS = {"insert": 1, "update_postimage": 1, "delete": -1, "update_preimage": -1}


def count_changes(rows):
    """Returns how often each row was added, less how often it was removed, separately for updates.

    deltalake leaves out an update that changes no value, and Delta Lake does not.
    """
    counts = Counter()
    for row in pa.table(rows).drop_columns(["_commit_version", "_commit_timestamp"]).to_pylist():
        kind = row.pop("_change_type")
        row |= {name: value.timestamp() for name, value in row.items() if isinstance(value, dt.datetime)}
        counts[kind.startswith("update"), str(sorted(row.items()))] += SIGNS[kind]
    return {key: count for key, count in counts.items() if count}


def read_feed(path, first):
    table = DeltaTable(path)
    return count_changes(table.load_cdf(starting_version=first).read_all()) if first <= table.version() else {}


class FeatureChanges(RandomChanges):
    def __init__(self, case, cluster, seed, feature, prefix=""):
        self.feature = feature
        self.partition_by = ("day", "part") if feature in PARTITIONS else ("day",)
        self.kinds = [kind for kind in KINDS if kind != "partitions" or feature not in PARTITIONS]
        # deltalake writes neither deletion vectors nor row IDs.
        self.takes_turns = feature not in ("vectors", "row_tracking")
        self.twin_versions = {}
        super().__init__(case, cluster, seed, prefix)

    def create(self):
        schema = self.draw_rows(0).schema
        options = {"partition_by": list(self.partition_by), "configuration": FEED}
        DeltaTable.create(self.twin, schema, **options)
        if self.takes_turns:
            DeltaTable.create(self.table, schema, **options)
        else:
            features = ["changeDataFeed", "deletionVectors"]
            settings = FEED | {"delta.enableDeletionVectors": "true"}
            if self.feature == "row_tracking":
                features += ["rowTracking", "domainMetadata"]
                settings |= {
                    "delta.enableRowTracking": "true",
                    "delta.rowTracking.materializedRowIdColumnName": "_row-id-col",
                    "delta.rowTracking.materializedRowCommitVersionColumnName": "_row-commit-version-col",
                }
            columns = map(column, schema.names, ["long", "integer", "integer", "string"])
            self.case.create(self.name, list(columns), features=features, settings=settings, partitions=["day"])
        if self.feature == "constraint":
            DeltaTable(self.table).alter.add_constraint({"small": "n IS NULL OR n < 1000"})
        self.append_with_peer()

    def draw_rows(self, count, days=(0, 1, 2, None)):
        rows = super().draw_rows(count, days)
        if self.feature not in PARTITIONS:
            return rows
        kind, values = PARTITIONS[self.feature]
        return rows.append_column("part", pa.array(self.rng.choices(values, k=count), kind))

    def append_with_peer(self):
        rows = self.draw_rows(25)
        write_deltalake(self.twin, rows, mode="append")
        if self.takes_turns:
            write_deltalake(self.table, rows, mode="append")
        else:
            job = self.case.job(self.location, rows, name=self.name, mode="append")
            self.cluster.finish(self.cluster.submit(job))
        self.remember_versions()

    def remember_versions(self):
        self.checked = {path: DeltaTable(path).version() for path in (self.table, self.twin)}
        self.twin_versions[self.checked[self.table]] = self.checked[self.twin]

    def expect(self, *changes):
        super().expect(*changes)
        expected = read_feed(self.twin, self.checked[self.twin] + 1)
        first, jobs = self.checked[self.table] + 1, [change.job for change in changes]
        found = {}
        if first <= DeltaTable(self.table).version():
            query = f"SELECT * FROM table_changes('t', {first})"
            found = count_changes(self.cluster.query(query, f"--table=t={self.table}"))
        self.case.assertEqual(found, expected, jobs)
        if self.takes_turns:
            self.case.assertEqual(read_feed(self.table, first), expected, jobs)
        self.remember_versions()

    def run_in_turns(self, kinds):
        for kind in kinds:
            self.run(kind)
            if self.takes_turns:
                change = self.draw(self.rng.choice(["merge", "update", "delete"]))
                change.apply_with_peer(self.table)
                self.expect(change)
        self.case.assertEqual(read_rows(self.table), read_rows(self.twin))
