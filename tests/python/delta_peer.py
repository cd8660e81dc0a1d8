"""Helpers that let Sheaf and deltalake work on the same Delta tables, and random histories of such a table."""

import datetime as dt
import json
import math
import random
import subprocess
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable, QueryBuilder, write_deltalake
from program import PROGRAM, Case

START = dt.datetime(2026, 3, 28, 23, 59, 59, 999_000)
WORDS = ["", "a", "a b", "Zürich", "x/y=%", "m" * 70 + "a", "m" * 70 + "b", "zebra"]


def random_time(rng):
    return START + dt.timedelta(hours=rng.randrange(90), microseconds=rng.randrange(2000))


# Each Delta type with its Arrow type, the other Arrow types that Sheaf is given for it, and a generator of values.
TYPES = {
    "long": (pa.int64(), [pa.int32(), pa.uint32()], lambda rng: rng.randrange(10**6)),
    "integer": (pa.int32(), [pa.int64(), pa.uint8()], lambda rng: rng.randrange(256)),
    "double": (pa.float64(), [pa.float32()], lambda rng: rng.randrange(-40, 40) / 4),
    "string": (pa.string(), [pa.large_string()], lambda rng: rng.choice(WORDS)),
    "boolean": (pa.bool_(), [], lambda rng: rng.random() < 0.5),
    "date": (pa.date32(), [], lambda rng: random_time(rng).date()),
    "decimal(12,2)": (pa.decimal128(12, 2), [pa.decimal128(7, 2)], lambda rng: Decimal(rng.randrange(-999, 999)) / 100),
    "timestamp": (
        pa.timestamp("us", "UTC"),
        [pa.timestamp("ns", "Europe/Berlin")],
        lambda rng: random_time(rng).replace(tzinfo=dt.timezone.utc),
    ),
    "timestamp_ntz": (pa.timestamp("us"), [pa.timestamp("ns")], random_time),
}


def column(name, kind, nullable=True, **metadata):
    return {"name": name, "type": kind, "nullable": nullable, "metadata": metadata}


def comparable(rows):
    """Returns the rows ordered by id, with timestamps as naive UTC and NaN as text."""

    def cell(value):
        if isinstance(value, dt.datetime) and value.tzinfo:
            return value.astimezone(dt.timezone.utc).replace(tzinfo=None)
        return "NaN" if isinstance(value, float) and math.isnan(value) else value

    return sorted(({name: cell(value) for name, value in row.items()} for row in rows), key=lambda row: row["id"])


class DeltaCase(Case):
    def call(self, *arguments):
        return subprocess.run(
            [PROGRAM, *arguments], cwd=self.folder, capture_output=True, text=True, timeout=300, check=False
        )

    def succeed(self, *arguments):
        done = self.call(*arguments)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done

    def job(self, table, rows, name="writer", **options):
        """Writes the file of a job that writes the rows to the table, and returns its name."""
        pq.write_table(pa.table(rows), self.folder / "input.parquet")
        self.write(name, tables={"rows": "input.parquet"}, write={"prepared": table, **options})
        return f"{name}.yaml"

    def sheaf_writes(self, table, rows, **options):
        self.succeed("run", self.job(table, rows, **options), "--workers", "1")

    def assert_rejected(self, table, pattern, *arguments):
        """Asserts that a command fails with a matching message, and leaves the table's folder as it was."""
        before = sorted((self.folder / table).rglob("*"))
        done = self.call(*arguments)
        self.assertNotEqual(done.returncode, 0, done.stdout)
        self.assertRegex(" ".join(done.stderr.split()), pattern)
        self.assertEqual(sorted((self.folder / table).rglob("*")), before)

    def sheaf_reads(self, table, sql="SELECT * FROM t"):
        """Returns the result of a query in which both `t` and `u` name the table."""
        tables = ["--table", f"t={table}", *["--table", f"u={table}"] * ("FROM u" in sql)]
        (self.folder / "result.parquet").unlink(missing_ok=True)
        self.succeed("sql", sql, *tables, "--workers", "1", "--to", "result.parquet")
        result = pq.read_table(self.folder / "result.parquet")
        if sql == "SELECT * FROM t" and (metadata := self.actions(table, "metaData")):
            declared = [field["name"] for field in json.loads(metadata[-1]["schemaString"])["fields"]]
            self.assertEqual(result.column_names, declared)
        return comparable(result.to_pylist())

    def peer_reads(self, table, sql="SELECT * FROM t"):
        opened = DeltaTable(self.folder / table)
        result = QueryBuilder().register("t", opened).register("u", opened).execute(sql).read_all()
        return comparable(pa.table(result).to_pylist())

    def actions(self, table, kind):
        """Returns the actions of one kind from all commits, the oldest first."""
        commits = sorted((self.folder / table / "_delta_log").glob("*.json"))
        lines = [json.loads(line) for commit in commits for line in commit.read_text().splitlines()]
        return [line[kind] for line in lines if kind in line]

    def commit(self, table, *actions):
        """Writes the next commit directly, for changes that deltalake cannot make."""
        log = self.folder / table / "_delta_log"
        log.mkdir(parents=True, exist_ok=True)
        version = max((int(commit.stem) for commit in log.glob("*.json")), default=-1) + 1
        (log / f"{version:020}.json").write_text("".join(json.dumps(action) + "\n" for action in actions))

    def create(self, table, columns, writer=2, reader=1, features=None, settings=None, partitions=(), more=()):
        protocol = {"minReaderVersion": reader, "minWriterVersion": writer}
        if features is not None:
            protocol |= {"minWriterVersion": 7, "writerFeatures": features}
            for_readers = [name for name in features if name in ("columnMapping", "deletionVectors", "timestampNtz")]
            protocol |= {"minReaderVersion": 3, "readerFeatures": for_readers} if for_readers else {}
        metadata = {
            "id": "5f0c1d52-7d0e-4c4e-9a51-3d1c6a0b7e11",
            "format": {"provider": "parquet", "options": {}},
            "schemaString": json.dumps({"type": "struct", "fields": columns}),
            "partitionColumns": list(partitions),
            "configuration": settings or {},
            "createdTime": 1,
        }
        self.commit(table, *more, {"protocol": protocol}, {"metaData": metadata})


class RandomHistory:
    """A table that Sheaf and deltalake write in turns, with a list of the rows that it must contain."""

    NAMES = ("a", "b", "c", "unit price", "x,y", "Größe")

    def __init__(self, case, seed):
        self.case, self.rng, self.table = case, random.Random(seed), f"history-{seed}"
        self.path = case.folder / self.table
        self.mapping = ("none", "name", "id")[seed % 3]
        self.rows, self.columns, self.last_row, self.last_column = [], [], 0, 0
        # Table features allow `timestamp_ntz`; the other tables have a legacy writer version.
        has_features = seed % 2 == 1
        self.kinds = [kind for kind in TYPES if has_features or kind != "timestamp_ntz"]
        self.partitions = ["part"] if self.rng.random() < 0.4 else []
        self.add_column("id", "long", nullable=False)
        for name in self.partitions:
            self.add_column(name, self.rng.choice(["integer", "date", "boolean"]))
        for name in self.rng.sample(self.NAMES, 4):
            self.add_column(name, self.rng.choice(self.kinds))
        is_mapped = self.mapping != "none"
        self.settings = {"delta.checkpointInterval": "4", "delta.enableChangeDataFeed": str(seed % 4 < 2).lower()}
        self.settings |= {"delta.columnMapping.mode": self.mapping} if is_mapped else {}
        features = ["changeDataFeed", "timestampNtz", *["columnMapping"] * is_mapped] if has_features else None
        versions = {"reader": 2, "writer": 5} if is_mapped else {"writer": 4}
        settings = self.configuration()
        case.create(
            self.table, self.columns, **versions, features=features, settings=settings, partitions=self.partitions
        )

    def configuration(self):
        last_id = {"delta.columnMapping.maxColumnId": str(self.last_column)}
        return self.settings | (last_id if self.mapping != "none" else {})

    def add_column(self, name, kind, nullable=True):
        self.last_column += 1
        # The first columns are stored under their own names, as in a table that got column mapping later.
        physical = name if self.last_column <= 4 else f"col-{self.last_column}"
        mapped = {"delta.columnMapping.id": self.last_column, "delta.columnMapping.physicalName": physical}
        self.columns.append(column(name, kind, nullable, **(mapped if self.mapping != "none" else {})))
        for row in self.rows:
            row[name] = None

    def change_schema(self):
        free = [each for each in self.columns if each["name"] in self.NAMES]
        unused = [name for name in self.NAMES if all(each["name"] != name for each in free)]
        change = self.rng.choice(["add", "add again", "swap", "replace"]) if self.mapping != "none" else "add"
        first, second = self.rng.sample(free, 2)
        a, b = first["name"], second["name"]
        if change == "add" and unused:
            self.add_column(self.rng.choice(unused), self.rng.choice(self.kinds))
        elif change == "add again":
            self.columns.remove(first)
            self.add_column(a, self.rng.choice(self.kinds))
        elif change != "add":
            first["name"], second["name"] = b, a
            for row in self.rows:
                row[a], row[b] = row[b], row[a]
            if change == "replace" and len(free) > 2:
                self.columns.remove(first)
                for row in self.rows:
                    del row[b]
        schema = json.dumps({"type": "struct", "fields": self.columns})
        metadata = self.case.actions(self.table, "metaData")[-1]
        self.case.commit(
            self.table, {"metaData": metadata | {"schemaString": schema, "configuration": self.configuration()}}
        )

    def new_rows(self, for_sheaf):
        """Returns random rows. Those for Sheaf have other types and another column order, and omit some columns."""
        count, fields, arrays = self.rng.randrange(1, 7), [], []
        for each in self.rng.sample(self.columns, len(self.columns)) if for_sheaf else self.columns:
            if for_sheaf and each["name"] in self.NAMES and self.rng.random() < 0.2:
                continue
            own, others, generate = TYPES[each["type"]]
            nulls = self.rng.choice([0, 0, 0.3, 1])
            values = [None if self.rng.random() < nulls else generate(self.rng) for _ in range(count)]
            if each["name"] == "id":
                values = range(self.last_row, self.last_row + count)
            arrays.append(pa.array(values, own).cast(self.rng.choice([own, *others]) if for_sheaf else own))
            fields.append(pa.field(each["name"], arrays[-1].type, each["nullable"]))
        self.last_row += count
        return pa.table(arrays, schema=pa.schema(fields))

    def write(self, by_sheaf):
        rows, mode = self.new_rows(by_sheaf), "overwrite" if self.rng.random() < 0.2 else "append"
        if by_sheaf:
            self.case.sheaf_writes(self.table, rows, mode=mode)
            log = self.path / "_delta_log"
            checkpoint = max((int(file.name[:20]) for file in log.glob("*.checkpoint.parquet")), default=0)
            self.case.assertLess(max(int(file.stem) for file in log.glob("*.json")) - checkpoint, 4)
        else:
            write_deltalake(self.path, rows, mode=mode)
        empty = {each["name"]: None for each in self.columns}
        self.rows = (self.rows if mode == "append" else []) + [empty | row for row in rows.to_pylist()]

    def maintain(self):
        if self.rng.random() < 0.6:
            remainder = self.rng.randrange(3)
            DeltaTable(self.path).delete(f"id % 3 = {remainder}")
            self.rows = [row for row in self.rows if row["id"] % 3 != remainder]
        else:
            DeltaTable(self.path).create_checkpoint()

    def predicate(self):
        """Returns a random predicate on a value of the table, as SQL and as a function of a row."""
        each = self.rng.choice(self.columns)
        name, kind = each["name"], each["type"]
        values = [row[name] for row in comparable(self.rows) if row[name] is not None]
        if not values or self.rng.random() < 0.15:
            return f'"{name}" IS NULL', lambda row: row[name] is None
        value = self.rng.choice(values)
        literal = f"'{value}'" if kind in ("string", "date", "timestamp", "timestamp_ntz") else str(value)
        # deltalake would compare a decimal with a plain literal as a double.
        literal = f"CAST('{value}' AS {kind})" if kind.startswith("decimal") else literal
        operator, method = self.rng.choice([("=", "__eq__"), (">=", "__ge__"), ("<=", "__le__"), ("<>", "__ne__")])
        return f'"{name}" {operator} {literal}', lambda row: row[name] is not None and getattr(row[name], method)(value)

    def compare(self, step):
        condition, holds = self.predicate()
        sql = f"SELECT 0 AS filtered, * FROM t UNION ALL SELECT 1 AS filtered, * FROM u WHERE {condition}"
        rows = comparable(self.rows)
        expected = [row | {"filtered": 0} for row in rows] + [row | {"filtered": 1} for row in rows if holds(row)]
        for reader in (self.case.peer_reads, self.case.sheaf_reads):
            found = sorted(reader(self.table, sql), key=lambda row: row["filtered"])
            self.case.assertEqual(found, expected, f"{self.table}, step {step}, {reader.__name__}, {condition}")

    def run(self, steps):
        for step in range(steps):
            if step % 3 == 2:
                self.rng.choice([self.change_schema, self.change_schema, self.maintain])()
            else:
                self.write(by_sheaf=step % 3 == 1)
            self.compare(step)
