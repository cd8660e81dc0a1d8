"""Seeded random changes of a Delta table, which a cluster applies to one table and deltalake to its twin."""

import contextlib
import json
import random
import shlex
from collections.abc import Callable
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.parquet as pq
from delta_peer import DeltaCase
from deltalake import DeltaTable, QueryBuilder, write_deltalake
from query_cluster import start_cluster

SCHEMA = pa.schema({"id": pa.int64(), "day": pa.int32(), "n": pa.int32(), "word": pa.string()})
CONDITIONS = ["{}n > 4", "{}n IS NULL", "{}word <> 'a'", "{}day = 1", "{}id % 3 = 0", "{}day IS NULL", "{}id > 30"]
KINDS = ["append", "merge", "update", "delete", "partitions", "replace_where", "optimize", "overwrite"]


def read_rows(path, version=None):
    """Returns the rows that deltalake reads, as sorted text, which tells -0.0 from 0.0 and compares NaN."""
    rows = QueryBuilder().register("t", DeltaTable(path, version=version)).execute("SELECT * FROM t").read_all()
    return sorted(str(sorted(row.items())) for row in pa.table(rows).to_pylist())


@dataclass
class Change:
    job: dict
    apply_with_peer: Callable


class RandomChanges:
    partition_by = ("day",)

    def __init__(self, case, cluster, seed, prefix=""):
        """`prefix` is the location at which the cluster finds the case's folder."""
        self.case, self.cluster, self.rng = case, cluster, random.Random(seed)
        self.name = f"random-{seed}"
        self.location = prefix + self.name
        self.table, self.twin = case.folder / self.name, case.folder / f"twin-{seed}"
        self.jobs = 0
        self.versions = {}
        self.create()

    def create(self):
        for _ in range(3):
            self.append_with_peer()

    def append_with_peer(self):
        rows = self.draw_rows(12)
        for path in (self.table, self.twin):
            write_deltalake(path, rows, mode="append", partition_by=list(self.partition_by))

    def draw_rows(self, count, days=(0, 1, 2, None)):
        choose = self.rng.choice
        rows = [
            {"id": key, "day": choose(days), "n": choose([None, *range(9)]), "word": choose([None, "", "a", "ü'"])}
            for key in self.rng.sample([None, *range(40)], count)
        ]
        return pa.Table.from_pylist(rows, SCHEMA)

    def draw_condition(self, *aliases):
        terms = [self.rng.choice(CONDITIONS).format(self.rng.choice(aliases)) for _ in range(self.rng.randint(1, 2))]
        return self.rng.choice([" AND ", " OR "]).join(terms)

    def draw(self, kind=None):
        kind = kind or self.rng.choice([*KINDS, "merge", "merge"])
        self.jobs += 1
        # Most changes of a nearly empty table would have no effect.
        while len(read_rows(self.twin)) < 24:
            self.append_with_peer()
        job = {"name": f"{self.name}-{self.jobs}", "dialect": self.rng.choice(["default", "spark"])}
        job["tables"] = {"t": self.location}
        where = self.draw_condition("")
        if kind == "optimize":
            return Change(job | {"prepare": "OPTIMIZE t"}, lambda path: DeltaTable(path).optimize.compact())
        if kind == "delete":
            return Change(
                job | {"prepare": f"DELETE FROM t WHERE {where}"}, lambda path: DeltaTable(path).delete(where)
            )
        if kind == "update":
            values = {"n": "n + 1"} | self.rng.choice([{}, {"day": "n % 3"}, {"word": "upper(word)"}])
            job["prepare"] = f"UPDATE t SET {format_values(values)} WHERE {where}"
            return Change(job, lambda path: DeltaTable(path).update(values, predicate=where))

        days = self.rng.sample([0, 1, 2], 2) + [None] * (kind in ("append", "merge", "overwrite"))
        rows = self.draw_rows(self.rng.choice([0, 1, 15, 15, 25]), days)
        job["tables"]["s"] = f"{job['name']}.parquet"
        pq.write_table(rows, self.case.folder / job["tables"]["s"])
        if kind == "merge":
            return self.draw_merge(job, rows)
        mode = "append" if kind == "append" else "overwrite"
        job["write"] = {"prepared": self.location, "mode": mode}
        predicate = None
        if kind == "partitions":
            job["write"]["mode"] = "overwrite_partitions"
            predicate = " OR ".join(f"day = {day}" for day in {-1, *rows["day"].to_pylist()})
        elif kind == "replace_where":
            predicate = job["write"]["replace_where"] = f"day IN ({days[0]}, {days[1]})"
        return Change(job, lambda path: write_deltalake(path, rows, mode=mode, predicate=predicate))

    def draw_merge(self, job, rows):
        on = self.rng.choice(["t.id = s.id", "t.id = s.id AND t.day = s.day", "t.id = s.id AND t.day > 0"])
        added, aged = {"n": "t.n + s.n", "day": "s.day"}, {"n": "t.n + 1"}
        # Each action is its SQL, the method of deltalake, and the arguments.
        groups = {
            ("MATCHED", "t.", "s."): [
                ("DELETE", "when_matched_delete"),
                ("UPDATE SET *", "when_matched_update_all"),
                (f"UPDATE SET {format_values(added)}", "when_matched_update", added),
            ],
            ("NOT MATCHED", "s."): [
                ("INSERT *", "when_not_matched_insert_all"),
                ("INSERT (id, n) VALUES (s.id, 7)", "when_not_matched_insert", {"id": "s.id", "n": "7"}),
            ],
            ("NOT MATCHED BY SOURCE", "t."): [
                ("DELETE", "when_not_matched_by_source_delete"),
                (f"UPDATE SET {format_values(aged)}", "when_not_matched_by_source_update", aged),
            ],
        }
        source = self.rng.choice(["s", "s", "(SELECT DISTINCT * FROM s) AS s"])
        job["prepare"], calls = f"MERGE INTO t USING {source} ON {on}", []
        for (group, *aliases), choices in sorted(self.rng.sample(list(groups.items()), self.rng.randint(1, 3))):
            actions = self.rng.sample(choices, self.rng.randint(1, 2))
            for action in actions:
                condition = (
                    self.draw_condition(*aliases) if action is not actions[-1] or self.rng.random() < 0.4 else None
                )
                job["prepare"] += f" WHEN {group} {f'AND {condition}' if condition else ''} THEN {action[0]}"
                calls.append((action[1], action[2:], condition))

        def merge(path):
            merger = DeltaTable(path).merge(rows, on, source_alias="s", target_alias="t")
            for method, arguments, condition in calls:
                merger = getattr(merger, method)(*arguments, predicate=condition)
            merger.execute()

        return Change(job, merge)

    def submit(self, change):
        self.case.write(**change.job)
        return self.cluster.submit(f"{change.job['name']}.yaml")

    def run(self, kind=None):
        change = self.draw(kind)
        self.cluster.finish(self.submit(change))
        self.expect(change)

    def expect(self, *changes):
        """Asserts that the table has had exactly these changes since the last call."""
        for change in changes:
            change.apply_with_peer(self.twin)
        expected = self.versions[DeltaTable(self.table).version()] = read_rows(self.twin)
        self.case.assertEqual(read_rows(self.table), expected, [change.job for change in changes])

    def list_commits(self):
        writers = [action["appId"].removeprefix("sheaf-") for action in self.case.actions(self.name, "txn")]
        # The commit of a `VACUUM` has a second action, with the time up to which it deletes files.
        return [writer for writer in writers if writer != "vacuum"]

    def check_history(self):
        for version in range(3, DeltaTable(self.table).version() + 1):
            rows = read_rows(self.table, version)
            if version in self.versions:
                self.case.assertEqual(rows, self.versions[version])
        self.case.assertCountEqual(self.list_commits(), set(self.list_commits()))


def format_values(values):
    return ", ".join(f"{name} = {value}" for name, value in values.items())


@contextlib.contextmanager
def hold_workers(cluster):
    """Keeps workers from finishing any task. Yields a function that waits until one is held."""
    hold, reached = cluster.root / "hold", cluster.root / "hold.reached"
    reached.unlink(missing_ok=True)
    hold.write_text("task 0\nfetch 0")
    try:
        yield lambda: cluster.wait_until(reached.exists, "a task to start")
    finally:
        hold.unlink()


class ChangeCase(DeltaCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster = cls.enterClassContext(start_cluster(cls.folder, workers=2, threads=1, memory="1GiB"))

    def sql(self, statement, *options, code=0, **tables):
        """Returns the rows of a statement's result, or its error if it is expected to fail."""
        flags = [f"--table={name}={self.folder / path}" for name, path in tables.items()]
        if code:
            return " ".join(self.cluster.run(shlex.join(["sql", statement, *flags, *options]), code).stderr.split())
        return self.cluster.query(statement, *flags, *options).to_pylist()

    def run_job(self, code=0, **sections):
        self.write("writer", **sections)
        done = self.cluster.run("submit writer.yaml --watch -o json", code)
        return " ".join((done.stdout + done.stderr).split()) if code else json.loads(done.stdout)
