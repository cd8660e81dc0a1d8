"""Tables whose files come from different writers. The expected values are those that were written."""

import datetime as dt
import json
import os
import random
import shlex
from decimal import Decimal

import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import write_deltalake
from program import Case
from pyarrow import feather
from query_cluster import start_cluster

SEEDS = range(int(os.environ.get("PROPTEST_CASES", "3")))
COLUMNS = ("id", "part", "amount", "day", "note")
# Each filter, with the same test in Python.
FILTERS = {
    "part = 2": lambda row: row["part"] == 2,
    "part IN (0, 3)": lambda row: row["part"] in (0, 3),
    "part >= 2 AND id > 7": lambda row: row["part"] >= 2 and row["id"] > 7,
    "part <> 0 AND 7 % part = 1": lambda row: row["part"] in (2, 3),
    "id >= 3 AND 7 % part = 0": lambda row: row["part"] == 1,
    "part < 1": lambda row: row["part"] < 1,
}


def encode_avro(fields, records):
    """Returns an Avro file. Each record is a list of the integers that encode it."""

    def varint(number):
        rest, encoded = number * 2, []
        while rest >= 128:
            encoded.append(rest % 128 + 128)
            rest //= 128
        return bytes([*encoded, rest])

    def sized(content):
        return varint(len(content)) + content

    schema = {"type": "record", "name": "r", "fields": [{"name": name, "type": kind} for name, kind in fields.items()]}
    header = b"Obj\x01" + varint(1) + sized(b"avro.schema") + sized(json.dumps(schema).encode()) + varint(0)
    block = varint(len(records)) + sized(b"".join(varint(number) for record in records for number in record))
    return header + b"s" * 16 + block + b"s" * 16


def normalize(value):
    if isinstance(value, dt.datetime):
        return value.replace(tzinfo=None)
    return dt.datetime.combine(value, dt.time()) if isinstance(value, dt.date) else value


class MixedTables(Case):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster = cls.enterClassContext(start_cluster(cls.folder, 1, 1, "1GiB"))

    def place(self, path):
        (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
        return self.folder / path

    def query(self, table, sql="SELECT * FROM t"):
        return self.cluster.query(sql, "--table", f"t={table}")

    def messages(self, table, sql="SELECT * FROM t", code=0):
        return self.cluster.run(f"sql {shlex.quote(sql)} --table t={table}", code).stderr

    def write_parquet(self, rng, path, rows):
        amounts = [pa.float32(), pa.float64(), pa.decimal128(7, 2), pa.decimal128(12, 3)]
        types = {
            "id": [pa.int8(), pa.uint32(), pa.int64()],
            "part": [pa.int32(), pa.int64()],
            "amount": amounts + [pa.int64()] * all(row["amount"] % 1 == 0 for row in rows),
            "day": [pa.date32(), pa.timestamp("ms"), pa.timestamp("us"), pa.timestamp("ns")],
            "note": [pa.string(), pa.large_string()],
        }
        table = pa.Table.from_pylist(rows)
        table = table.cast(pa.schema({name: rng.choice(types[name]) for name in table.column_names}))
        if rng.random() < 0.5:
            pl.from_arrow(table).write_parquet(path)
        else:
            pq.write_table(table, path, row_group_size=2, write_statistics=rng.random() < 0.7)

    def write_random_table(self, rng, table, kind):
        """Writes four partitions. Only the last one is sure to settle the formats of numbers and dates."""
        is_german = rng.random() < 0.6

        def spell(value):
            if isinstance(value, dt.datetime):
                return value.strftime("%d/%m/%Y" if is_german and kind == "csv" else "%Y-%m-%d")
            if isinstance(value, float):
                text = f"{value:,}".removesuffix(".0")
                return text.translate(str.maketrans(",.", ".,")) if is_german else text.replace(",", "")
            return str(value)

        written = []
        for part in range(4):
            is_decisive = part == 3 or rng.random() < 0.3
            is_outside = part == 2 and rng.random() < 0.25
            names = ["id", "amount", "day"] + ["note"] * (is_decisive or rng.random() < 0.7)
            names += ["part"] * (kind == "delta" or is_outside or rng.random() < 0.3)
            rng.shuffle(names)
            rows = []
            for row in range(3):
                amount = rng.randrange(1000, 9000) + rng.choice([0.25, 0.5]) * is_decisive
                day = dt.datetime(2024, rng.randint(1, 12), rng.randint(1, 12) + 12 * is_decisive)
                note = rng.choice(["a b", "ü"]) if "note" in names else None
                written.append(dict(zip(COLUMNS, (3 * part + row, part, amount, day, note), strict=True)))
                rows.append({name: written[-1][name] for name in names})

            if kind == "delta":
                options = {"partition_by": ["part"], "mode": "append", "schema_mode": "merge"}
                write_deltalake(self.folder / table, pa.Table.from_pylist(rows), **options)
                continue
            path = self.place(f"{table}/{'old' if is_outside else f'part={part}'}/a.{kind}")
            if kind == "parquet":
                self.write_parquet(rng, path, rows)
            elif kind == "csv":
                path.write_text("".join(";".join(map(spell, line)) + "\n" for line in [names, *map(dict.values, rows)]))
            else:
                path.write_text("".join(json.dumps(row, default=spell).replace(".0", "") + "\n" for row in rows))
        return written

    def test_runs_of_files_with_nearly_equal_footers_keep_their_own_schemas(self):
        # The first three differ only at the end of the Parquet schema. The last two differ only in the Arrow schema.
        kinds = [("a", pa.int32()), ("b", pa.int32()), ("b", pa.uint32()), ("c", pa.int64()), ("c", pa.duration("s"))]
        for number, (name, kind) in enumerate(kinds):
            value = 2**32 - 1 if kind == pa.uint32() else -1
            for part in range(6):
                rows = pa.table({name: pa.array([value] * (1 + part // 4), kind)})
                path = self.place(f"{'hints' if name == 'c' else 'names'}/{number}{part}.parquet")
                pq.write_table(rows, path, store_schema=name == "c")
        sums = self.query("names", "SELECT sum(a) a, sum(b) b FROM t")
        self.assertEqual(sums.to_pylist(), [{"a": -8, "b": 8 * (2**32 - 2)}])
        self.assertIn("duration", self.messages("hints", code=1))

    def test_pruning_changes_no_value(self):
        select = f"SELECT {', '.join(COLUMNS)} FROM t"
        for kind in ["parquet", "csv", "jsonl", "delta"]:
            for seed in SEEDS:
                table = f"random-{kind}-{seed}"
                rng = random.Random(table)
                written = self.write_random_table(rng, table, kind)
                for condition, keeps in [("true", lambda _: True), *rng.sample(list(FILTERS.items()), 3)]:
                    with self.subTest(table=table, condition=condition):
                        rows = self.query(table, f"{select} WHERE {condition}").to_pylist()
                        found = [{name: normalize(value) for name, value in row.items()} for row in rows]
                        self.assertCountEqual(found, list(filter(keeps, written)))

    def test_pruning_changes_no_stored_type(self):
        for kind, write in [("parquet", pq.write_table), ("arrow", feather.write_feather)]:
            for month, value in [(1, 7), (2, 2.5)]:
                write(pa.table({"v": [value]}), self.place(f"typed-{kind}/m={month}/a.{kind}"))
            found = self.query(f"typed-{kind}", "SELECT CAST(v AS VARCHAR) AS v FROM t WHERE m = 1")
            self.assertEqual(found.to_pydict(), {"v": ["7.0"]})

    def test_json_warnings_suggest_declarations_that_work(self):
        rows = [
            {"ids": [2**53 + 1, None], "small": [2**53], "at": "1/30/2024 9:30 PM"},
            {"ids": [2.0], "small": [0.12345678901234568], "at": "2/1/2024 8:00 AM"},
        ]
        self.place("events.json").write_text(json.dumps(rows, indent=1))
        messages = self.messages("events.json")
        self.assertIn("{ids: list(int64)}", messages)
        self.assertIn("{at: timestamp}", messages)
        self.assertNotIn("`small`", messages)

        table = {"path": "events.json", "schema": {"ids": "list(int64)", "at": "timestamp"}}
        self.write("events", tables={"t": table}, prepare="SELECT * FROM t", write={"prepared": "events/"})
        found = self.cluster.query("SELECT * FROM t ORDER BY at", "--job", "events.yaml").to_pydict()
        self.assertEqual(found["ids"], [[2**53 + 1, None], [2]])
        self.assertEqual(normalize(found["at"][1]), dt.datetime(2024, 2, 1, 8))

    def test_a_partition_column_that_only_some_files_store(self):
        for kind in ["parquet", "csv"]:
            table = f"some-{kind}"
            for day, rows in [("01", {"day": ["01", "01"], "v": [1, 2]}), ("02", {"v": [10, 20]})]:
                getattr(pl.DataFrame(rows), f"write_{kind}")(self.place(f"{table}/day={day}/a.{kind}"))
            self.assertEqual(self.query(table, "SELECT sum(v) AS v FROM t WHERE day >= 1").to_pydict(), {"v": [33]})
            second = self.query(table, "SELECT * FROM t WHERE day = 2 ORDER BY v")
            self.assertEqual(second.to_pydict(), {"day": [2, 2], "v": [10, 20]})
            self.assertNotIn("null", self.messages(table))

            prepare = "SELECT day, v FROM t WHERE day + v > 2"
            train = {"algorithm": "linear_regression", "target": "v"}
            self.write("some", tables={"t": table}, prepare=prepare, train=train)
            self.assertEqual(self.cluster.ask("submit some.yaml --wait")["rows"]["train"], 3)
        self.assertIn("1 of 2 files were skipped", self.messages("some-parquet", "SELECT v FROM t WHERE day = 2"))

    def test_widening_loses_nothing_or_warns(self):
        far, near = dt.datetime(9999, 12, 31), dt.datetime(2024, 1, 1)
        exact = {
            "small": ([7], [0.5]),
            "money": ([Decimal("10.125")], [Decimal("1000.00")]),
            "whole": ([2**60 + 1], [Decimal("0.5")]),
            "time": (pa.array([far], pa.timestamp("us")), pa.array([near], pa.timestamp("ms"))),
        }
        lossy = {
            "id": ([2**60 + 1], [5.0]),
            "unsigned": (pa.array([2**64 - 1], pa.uint64()), [5.0]),
            "nested": ([{"a": [-(2**60) - 1]}], [{"a": [0.5]}]),
            "digits": ([Decimal("1.00000000000000001")], [0.5]),
            "nanos": (pa.array([far], pa.timestamp("us")), pa.array([near], pa.timestamp("ns"))),
        }
        files = [pa.table({name: pair[side] for name, pair in (exact | lossy).items()}) for side in range(2)]
        for side, rows in enumerate(files):
            pq.write_table(rows, self.place(f"wide/{side}.parquet"))
            feather.write_feather(rows.drop(["nanos"]), self.place(f"wide-arrow/{side}.arrow"))
        for table, names in [("wide", [*exact, "nanos"]), ("wide-arrow", list(exact))]:
            found = self.query(table)
            for name in names:
                self.assertCountEqual(
                    map(normalize, found[name].to_pylist()), [rows[name][0].as_py() for rows in files]
                )
        warnings = self.messages("wide")
        self.assertEqual([name for name in exact | lossy if f"`{name}`" in warnings], list(lossy))
        self.assertRegex(self.messages("wide-arrow"), "`id`.*float64, which rounds")

    def test_bytes_are_text_only_if_they_are_valid(self):
        rows = pa.table({"raw": [b"a", b"b\xff", b"c"], "words": [b"a", b"b", b"c"]})
        for has_statistics in [False, True]:
            path = f"bytes-{has_statistics}.parquet"
            pq.write_table(rows, self.folder / path, write_statistics=has_statistics)
            found = self.query(path, "SELECT count(DISTINCT raw) AS n, max(raw) AS raw, max(words) AS words FROM t")
            self.assertEqual(found.to_pylist(), [{"n": 3, "raw": b"c", "words": "c"}])

    def test_avro_records_without_fields_and_inexact_unions(self):
        empty = {"type": "record", "name": "e", "fields": []}
        fields = {"marker": ["null", empty], "id": "long", "n": ["long", "double"]}
        self.place("odd.avro").write_bytes(encode_avro(fields, [[1, 7, 0, 2**60], [0, 8, 0, 1]]))
        self.assertEqual(self.query("odd.avro").to_pydict(), {"id": [7, 8], "n": [2**60, 1]})
        self.assertRegex(self.messages("odd.avro"), "(?s)`marker` is left out.*`n` is a union")
        self.place("none.avro").write_bytes(encode_avro({}, [[]]))
        self.assertIn("has no columns", self.messages("none.avro", code=None))

    def test_iceberg_and_hudi_tables_are_found_above_and_below_a_path(self):
        for name, log in [("Iceberg", "metadata/00002-a.metadata.json"), ("Hudi", ".hoodie/hoodie.properties")]:
            self.place(f"{name}/t/{log}").write_text("{}")
            pq.write_table(pa.table({"x": [1]}), self.place(f"{name}/t/data/day=1/a.parquet"))
            for path in ["", "/t", "/t/data", "/t/data/day=1"]:
                self.assertIn(f"Apache {name} table", self.messages(name + path, code=2))
            for path in ["/**/*.parquet", "/t/data/*/*.parquet", "/t/data/day=1/a.parquet"]:
                self.assertRegex(self.messages(name + path), f"warning.*Apache {name} table")
        for name in ["sales", "2024_sales", "2024-01-31"]:
            self.place(f"plain/metadata/{name}.metadata.json").write_text("{}")
        pq.write_table(pa.table({"x": [1]}), self.place("plain/data/a.parquet"))
        self.assertNotIn("warning", self.messages("plain/data"))

    def test_delta_columns_have_the_order_of_the_log(self):
        rows = pa.table({"year": [2024], "store": [7], "town": ["Ulm"], "nothing": pa.nulls(1), "units": [3]})
        write_deltalake(self.folder / "parted", rows.drop(["nothing"]), partition_by=["town", "year"])
        commit = next(self.folder.glob("parted/_delta_log/*.json"))
        void = json.dumps({"name": "nothing", "type": "void", "nullable": True, "metadata": {}}).replace('"', r"\"")
        commit.write_text(commit.read_text().replace(r"{\"name\":\"units", void + r",{\"name\":\"units"))
        self.assertEqual(list(self.query("parted").to_pydict().items()), list(rows.to_pydict().items()))

    def test_models_keep_the_column_order_of_their_training(self):
        rows = pa.table({"p": [1, 2, 3], "q": [50, 70, 60], "y": [2.0, 4.0, 6.0]})
        write_deltalake(self.folder / "ordered", rows, partition_by=["p"])
        self.place("jobs/order.yaml").write_text(
            "version: 1\nname: order\ntables: {t: missing}\nprepare: SELECT a, c FROM t AS r (a, b, c)\n"
            "train: {algorithm: linear_regression, target: c}\npublish: {model: new}\n"
        )
        # The table is outside the job's directory, so only `--table` allows it.
        for command in ["plan", "data profile", "run --workers 1"]:
            self.sheaf(f"{command} jobs/order.yaml --table t=ordered")

        # Under version 2 of the read rules, the first column is `q`.
        self.sheaf("models export new --format sheaf --out model.json")
        model = json.loads((self.folder / "model.json").read_text())
        model["record"]["job"]["tables"][0]["rules"] = model["record"]["tables"][0]["reading"] = 2
        (self.folder / "model.json").write_text(json.dumps(model))
        self.sheaf("models import model.json --name old")
        for name, first in [("new", "p"), ("old", "q")]:
            self.sheaf(f"predict {name} --table t=ordered --to scores-{name}")
            found = pq.read_table(self.folder / f"scores-{name}")["prediction"].to_pylist()
            self.assertCountEqual([round(value / 2, 6) for value in found], rows[first].to_pylist())
