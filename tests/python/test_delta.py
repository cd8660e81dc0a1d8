"""Delta tables, compared with deltalake and with the Delta protocol."""

import datetime as dt
import json
import math
import shutil
from decimal import Decimal
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from delta_peer import DeltaCase, RandomHistory, column, comparable
from deltalake import DeltaTable, write_deltalake

ID = column("id", "long")
FIXTURES = Path(__file__).parents[2] / "tests/slt/files/kept"


class RandomHistories(DeltaCase):
    maxDiff = None

    def test_both_read_the_same_rows_after_every_step_in_full_tier(self):
        for seed in range(3):
            with self.subTest(seed=seed):
                RandomHistory(self, seed).run(steps=6)


class DirectoriesWithALog(DeltaCase):
    def count(self, path, codes=(0,)):
        done = self.sheaf(f"sql SELECT(count(*))FROM(t) --table t={path} --workers 1 -o csv", codes)
        return done.stdout.decode().split()[-1:], done.stderr.decode()

    def test_a_path_inside_or_above_a_table_is_rejected(self):
        orders = self.folder / "lake/orders"
        write_deltalake(orders, pa.table({"day": [1, 1, 2], "x": [1, 2, 3]}), partition_by=["day"])
        DeltaTable(orders).update({"x": "x + 10"}, predicate="day = 1")
        self.assertEqual(self.count("lake/orders")[0], ["3"])
        for path in ["lake/orders/day=1", "lake"]:
            self.assertRegex(self.count(path, [2])[1], "the Delta table .*lake/orders.*without its log")
        # A glob or a file is a deliberate choice of files.
        for path in ["lake/orders/day=1/*.parquet", next(orders.glob("day=1/*.parquet"))]:
            self.assertRegex(self.count(path)[1], "warning.*the Delta table .*lake/orders without its log")

    def test_spark_streams_and_hive_tables_are_rejected(self):
        for file in ["stream/day=1/a.parquet", "hive/base_0000002/a.parquet"]:
            (self.folder / file).parent.mkdir(parents=True)
            pq.write_table(pa.table({"x": [1]}), self.folder / file)
        (self.folder / "stream/_spark_metadata").mkdir()
        (self.folder / "stream/_spark_metadata/0").write_text("v1")
        for path, name in [("stream", "Spark stream"), ("stream/day=1", "Spark stream"), ("hive", "Hive")]:
            self.assertIn(name, self.count(path, [2])[1])

    def test_an_empty_commit_is_damage(self):
        for _ in range(2):
            write_deltalake(self.folder / "cut", pa.table({"x": [1]}), mode="append")
        (self.folder / f"cut/_delta_log/{1:020}.json").write_text("")
        self.assertRegex(self.count("cut", [1, 2])[1], "log is damaged: .*01.json is empty")


class Ownership(DeltaCase):
    def test_the_default_mode_replaces_only_rows_of_the_same_job(self):
        self.sheaf_writes("own", {"id": [1, 2]}, format="delta")
        DeltaTable(self.folder / "own").create_checkpoint()
        self.sheaf_writes("own", {"id": [3]})
        self.assertEqual(self.peer_reads("own"), [{"id": 3}])
        other = self.job("own", {"id": [4]}, name="other")
        self.assert_rejected("own", "written by `prepared of job writer`.*mode: overwrite", "plan", other)
        write_deltalake(self.folder / "own", pa.table({"id": [5]}), mode="append")
        self.assert_rejected("own", "not marked as written.*mode: append", "plan", self.job("own", {"id": [6]}))
        self.sheaf_writes("own", {"id": [7]}, mode="overwrite")
        self.assertEqual(self.peer_reads("own"), [{"id": 7}])

    def test_predictions_are_checked_before_training_and_before_scoring(self):
        rows = pd.DataFrame({"id": range(30), "x": [i / 2 for i in range(30)], "y": [float(i) for i in range(30)]})
        job = {"columns": {"target": "y", "key": "id"}, "train": {"algorithm": "linear_regression"}}
        self.train("line", rows, **job)
        self.create("texts", [ID, column("prediction", "string")])
        predict = ["predict", "line@latest", "--table", "rows=line.parquet", "--to"]
        mismatch = "`prediction` is float64 in the new rows and string"
        self.write("trains", tables={"rows": "line.parquet"}, predict={"to": "texts"}, **job)
        self.write("scores", model="line@latest", predict={"to": "texts"})
        for arguments in (["plan", "trains.yaml"], ["plan", "scores.yaml"], [*predict, "texts"]):
            self.assert_rejected("texts", mismatch, *arguments)
        theirs = pa.table({"id": pa.array([99], pa.int32()), "prediction": [0.5]})
        write_deltalake(self.folder / "theirs", theirs)
        self.assert_rejected("theirs", "--mode append", *predict, "theirs")
        self.succeed(*predict, "theirs", "--mode", "overwrite")
        self.succeed(*predict, "theirs")
        self.assertEqual([row["id"] for row in self.peer_reads("theirs")], list(range(30)))


class Types(DeltaCase):
    def test_a_new_table_has_the_lowest_protocol_and_holds_every_value(self):
        rows = {
            "id": [1, 2],
            **{f"u{bits}": pa.array([2**bits - 1, 0], f"uint{bits}") for bits in (8, 16, 32, 64)},
            "mean (radius), cm=": [0.25, None],
            "at": pa.array([dt.datetime(1, 1, 1), dt.datetime(9999, 12, 31, 1, 2, 3, 4)]),
            "vector": [[1.5, None], None],
        }
        self.sheaf_writes("new", rows, format="delta")
        expected = comparable(pa.table(rows).to_pylist())
        self.assertEqual(self.peer_reads("new"), expected)
        self.assertEqual(self.sheaf_reads("new"), expected)
        self.assertEqual(self.actions("new", "protocol"), [{"minReaderVersion": 1, "minWriterVersion": 1}])
        twins = self.job("twins", {"id": [1], "ID": [2]}, format="delta")
        self.assert_rejected("twins", "`id` and `ID` differ only in case", "plan", twins)

    def test_values_that_do_not_fit_are_rejected_and_leave_no_files(self):
        elements = {"type": "array", "elementType": "long", "containsNull": False}
        columns = [column("id", "short", nullable=False), column("x", "double"), column("at", "timestamp")]
        columns += [column("items", elements), column("town", "string", nullable=False)]
        self.create("strict", columns, partitions=["town"])
        for rows, pattern in [
            ({"id": [1, None]}, "`id` .* NOT NULL"),
            ({"id": [1, 40_000]}, "`id` has the value 40000.*short"),
            ({"x": [1, 2**53 + 1]}, "`x` has the value 9007199254740993"),
            ({"at": pa.array([0, 1], pa.timestamp("ns"))}, "`at` has the value.*date_trunc"),
            ({"items": [[1], [None]]}, "`items.element` .* NOT NULL"),
            ({"town": ["Ulm", ""]}, "`town`.*empty string"),
        ]:
            job = self.job("strict", {"id": [1, 2], "town": ["Ulm", "Bonn"]} | rows, mode="append")
            self.assert_rejected("strict", pattern, "run", job, "--workers", "1")
        for rows, pattern in [
            ({"id": [1.5], "town": ["Ulm"]}, "`id` is float64 in the new rows and short.*CAST"),
            ({"town": ["Ulm"]}, "`id` of this Delta table is NOT NULL"),
            ({"id": [1]}, "partitioned by `town`"),
            ({"id": [1], "town": ["Ulm"], "more": [1]}, "has no column `more`"),
        ]:
            self.assert_rejected("strict", pattern, "plan", self.job("strict", rows, mode="append"))

    def test_a_failure_in_a_later_file_removes_the_earlier_files(self):
        self.create("late", [column("id", "byte")])
        pq.write_table(pa.table({"id": range(130)}), self.folder / "groups.parquet", row_group_size=10)
        self.write("late", tables={"rows": "groups.parquet"}, shard_rows=10, write={"prepared": "late"})
        self.assert_rejected("late", "`id` has the value 128", "run", "late.yaml", "--workers", "1", "--threads", "1")

    def test_omitted_columns_get_their_defaults(self):
        defaults = [
            column("n", "integer", nullable=False, CURRENT_DEFAULT="-7"),
            column("word", "string", CURRENT_DEFAULT="'none'"),
            column("day", "date", CURRENT_DEFAULT="DATE '2026-02-01'"),
            column("at", "timestamp", CURRENT_DEFAULT="current_timestamp()"),
        ]
        self.create("defaults", [ID, *defaults], features=["allowColumnDefaults"], partitions=["day"])
        job = self.job("defaults", {"id": [1]}, mode="append")
        self.assert_rejected("defaults", "`at`.*current_timestamp.*allowColumnDefaults", "plan", job)
        self.sheaf_writes("defaults", {"id": [1], "at": pa.array([None], pa.timestamp("us"))}, mode="append")
        expected = {"id": 1, "n": -7, "word": "none", "day": dt.date(2026, 2, 1), "at": None}
        self.assertEqual(self.peer_reads("defaults"), [expected])


class Partitions(DeltaCase):
    def write_on(self, workers, table, rows, group_rows):
        pq.write_table(rows, self.folder / "rows.parquet", row_group_size=group_rows)
        write = {"prepared": table, "mode": "append"}
        self.write("parts", tables={"rows": "rows.parquet"}, shard_rows=min(group_rows, 1000), write=write)
        self.succeed("run", "parts.yaml", "--workers", str(workers), "--threads", "1")
        return self.actions(table, "add")

    def test_workers_write_the_files_and_statistics_that_deltalake_writes(self):
        rng = np.random.default_rng(1)
        towns = rng.choice(np.array(["Ulm", "x/y=%", None]), 120)
        x = pa.array(rng.normal(size=120), mask=rng.random(120) < 0.2)
        rows = pa.table({"id": range(120), "x": x, "town": pa.array(towns), "flag": rng.random(120) < 0.5})
        columns = [ID, column("x", "double"), column("town", "string"), column("flag", "boolean")]
        for table in ("one", "three", "peer"):
            self.create(table, columns, partitions=["town", "flag"])
        write_deltalake(self.folder / "peer", rows, mode="append")

        def describe(adds):
            return [(add["partitionValues"], json.loads(add["stats"])) for add in adds]

        contents = []
        for table, workers in (("one", 1), ("three", 3)):
            adds = self.write_on(workers, table, rows, group_rows=40)
            self.assertCountEqual(describe(adds), describe(self.actions("peer", "add")))
            files = [self.folder / table / add["path"] for add in adds]
            self.assertCountEqual((self.folder / table).glob("run-*/*"), files)
            self.assertEqual([add["size"] for add in adds], [file.stat().st_size for file in files])
            contents.append([file.read_bytes() for file in files])
        self.assertEqual(contents[0], contents[1])
        self.assertEqual(self.peer_reads("three"), rows.to_pylist())

    def test_a_large_row_group_is_written_in_several_rounds(self):
        # The 60 MB of strings exceed the 48 MiB that a task buffers.
        rows = pa.table({"id": range(10_000), "part": np.arange(10_000) % 2, "text": ["z" * 6000] * 10_000})
        self.create("large", [ID, column("part", "long"), column("text", "string")], partitions=["part"])
        adds = self.write_on(1, "large", rows, group_rows=10_000)
        self.assertEqual([add["partitionValues"]["part"] for add in adds], ["0", "1"])
        footer = pq.read_metadata(self.folder / "large" / adds[0]["path"])
        self.assertEqual([footer.row_group(n).num_rows for n in range(footer.num_row_groups)], [2250, 2250, 500])
        found = self.peer_reads("large", "SELECT id, part FROM t WHERE length(text) = 6000")
        self.assertEqual(found, rows.select(["id", "part"]).to_pylist())


class Features(DeltaCase):
    def test_unsupported_features_are_named_at_planning(self):
        identity = column("number", "long", **{"delta.identity.start": 1, "delta.identity.step": 1})
        for feature, columns, options in [
            ("identityColumns", [ID, identity], {"writer": 6}),
            ("someFutureFeature", [ID], {"features": ["someFutureFeature"]}),
        ]:
            self.create(feature, columns, **options)
            self.assert_rejected(feature, f"feature `{feature}`", "plan", self.job(feature, {"id": [1]}, mode="append"))
        write_deltalake(self.folder / "log", pa.table({"id": [1]}), configuration={"delta.appendOnly": "true"})
        self.assert_rejected("log", "`appendOnly`", "plan", self.job("log", {"id": [2]}, mode="overwrite"))

    def test_the_change_data_feed_shows_appends_and_overwrites(self):
        settings = {"delta.enableChangeDataFeed": "true", "delta.checkpointInterval": "2"}
        write_deltalake(self.folder / "feed", pa.table({"id": [1]}), configuration=settings)
        self.sheaf_writes("feed", {"id": [2]}, mode="append")
        self.sheaf_writes("feed", {"id": [3]}, mode="overwrite")
        changes = pa.table(DeltaTable(self.folder / "feed").load_cdf(starting_version=1).read_all()).to_pylist()
        found = sorted((row["_commit_version"], row["_change_type"], row["id"]) for row in changes)
        self.assertEqual(found, [(1, "insert", 2), (2, "delete", 1), (2, "delete", 2), (2, "insert", 3)])
        # The checkpoint alone describes the table, with its own protocol.
        protocol = DeltaTable(self.folder / "feed").protocol()
        for version in (0, 1):
            (self.folder / f"feed/_delta_log/{version:020}.json").unlink()
        self.assertEqual(DeltaTable(self.folder / "feed").protocol(), protocol)
        self.assertEqual((self.peer_reads("feed"), self.sheaf_reads("feed")), ([{"id": 3}], [{"id": 3}]))

    def test_row_ids_commit_times_and_clustering_statistics(self):
        future = 4_000_000_000_000
        clustering = {"domain": "delta.clustering", "configuration": '{"clusteringColumns":[["x"]]}', "removed": False}
        self.create(
            "tracked",
            [ID, column("x", "long")],
            features=["rowTracking", "domainMetadata", "inCommitTimestamp", "clustering", "checkConstraints"],
            settings={"delta.enableInCommitTimestamps": "true", "delta.dataSkippingNumIndexedCols": "0"},
            more=[{"commitInfo": {"inCommitTimestamp": future}}, {"domainMetadata": clustering}],
        )
        self.sheaf_writes("tracked", {"id": [1, 2, 3], "x": [5, None, 4]}, mode="append")
        self.sheaf_writes("tracked", {"id": [4, 5], "x": [1, 1]}, mode="overwrite")
        adds = self.actions("tracked", "add")
        self.assertEqual([(add["baseRowId"], add["defaultRowCommitVersion"]) for add in adds], [(0, 1), (3, 2)])
        domain = self.actions("tracked", "domainMetadata")[-1]
        self.assertEqual(json.loads(domain["configuration"]), {"rowIdHighWaterMark": 4})
        times = [info["inCommitTimestamp"] for info in self.actions("tracked", "commitInfo")]
        self.assertEqual(times, [future, future + 1, future + 2])
        statistics = {"numRecords": 3, "minValues": {"x": 4}, "maxValues": {"x": 5}, "nullCount": {"x": 1}}
        self.assertEqual(json.loads(adds[0]["stats"]), statistics)
        self.assertEqual([row["id"] for row in self.peer_reads("tracked")], [4, 5])

    def test_overwrite_removes_files_with_deletion_vectors(self):
        shutil.copytree(FIXTURES / "delta_deleted", self.folder / "vectors")
        self.sheaf_writes("vectors", {"id": [1]}, mode="overwrite")
        self.assertEqual((self.peer_reads("vectors"), self.sheaf_reads("vectors")), ([{"id": 1}], [{"id": 1}]))

    def test_id_mode_ignores_the_names_in_files(self):
        def mapped(name, number):
            metadata = {"delta.columnMapping.id": number, "delta.columnMapping.physicalName": f"col-{number}"}
            return column(name, "long", **metadata)

        def add(name, fields, values):
            path = self.folder / "ids" / name
            pq.write_table(pa.table(values, schema=pa.schema(fields)), path)
            action = {"path": name, "partitionValues": {}, "size": path.stat().st_size, "modificationTime": 1}
            self.commit("ids", {"add": action | {"dataChange": True}})

        def field(name, number, kind="int64"):
            return pa.field(name, kind, metadata={"PARQUET:field_id": str(number)})

        settings = {"delta.columnMapping.mode": "id", "delta.columnMapping.maxColumnId": "3"}
        self.create("ids", [mapped("id", 1), mapped("x", 2)], reader=2, writer=5, settings=settings)
        add("a.parquet", [field("col-2", 1), field("col-1", 2)], [[1], [10]])
        add("b.parquet", [field("key", 1), field("x", 3, "string")], [[2], ["dropped"]])
        self.assertEqual(self.sheaf_reads("ids"), [{"id": 1, "x": 10}, {"id": 2, "x": None}])
        add("c.parquet", [("id", pa.int64())], [[3]])
        self.assert_rejected("ids", "c.parquet.*no Parquet field ids", "data", "schema", "ids")


class Statistics(DeltaCase):
    @staticmethod
    def day(number):
        start = dt.datetime(2026, 5, number, tzinfo=dt.timezone.utc)
        return {
            "id": [number * 10, number * 10 + 1],
            "day": [start.date()] * 2,
            "at": [start, start + dt.timedelta(hours=1, microseconds=999)],
            "word": [f"w{number}", f"w{number}" + "z" * 80],
            "price": pa.array([Decimal(number), Decimal(number) + Decimal("0.05")], pa.decimal128(9, 2)),
            "note": pa.array([None, None if number != 2 else "checked"], pa.string()),
        }

    def test_files_that_the_statistics_exclude_are_not_opened(self):
        for writer in ("sheaf", "deltalake"):
            for number in (1, 2, 3):
                if writer == "sheaf":
                    self.sheaf_writes(writer, self.day(number), mode="append", format="delta")
                else:
                    write_deltalake(self.folder / writer, pa.table(self.day(number)), mode="append")
            conditions = [
                "id BETWEEN 15 AND 25",
                "id IN (20, 21)",
                "day = '2026-05-02'",
                "at >= '2026-05-02 01:00:00.000999' AND at < '2026-05-02 12:00:00'",
                "at >= DATE '2026-05-02' AND at < DATE '2026-05-03'",
                "id > 20.5 AND id < 29.5",
                "word LIKE 'w2z%'",
                "price = 2.05",
                "note IS NOT NULL",
            ]
            selects = [f"SELECT {at} AS number, * FROM t WHERE {each}" for at, each in enumerate(conditions)]
            sql = " UNION ALL ".join(selects)
            expected = self.peer_reads(writer, sql)
            self.assertEqual(len(expected), 13)
            for add in self.actions(writer, "add")[::2]:
                (self.folder / writer / add["path"]).write_text("not Parquet")
            self.assertCountEqual(self.sheaf_reads(writer, sql), expected)

    def test_statistics_equal_those_of_deltalake(self):
        rows = {name: values for name, values in self.day(2).items() if name not in ("word", "at")} | {"x": [0.1, -3.0]}
        self.sheaf_writes("ours", rows, format="delta")
        write_deltalake(self.folder / "peers", pa.table(rows))
        ours, peers = (json.loads(self.actions(table, "add")[0]["stats"]) for table in ("ours", "peers"))
        self.assertEqual(ours, peers)

    def test_a_cast_that_changes_the_order_skips_no_file(self):
        for ids in ([-1, 0, 1], [2, 10, 3]):
            write_deltalake(self.folder / "casts", pa.table({"id": ids}), mode="append")
        sql = "SELECT id FROM t WHERE NOT CAST(id AS BOOLEAN) UNION ALL SELECT id FROM u WHERE CAST(id AS TEXT) = '3'"
        self.assertEqual(self.sheaf_reads("casts", sql), [{"id": 0}, {"id": 3}])

    def test_nan_is_not_skipped(self):
        self.sheaf_writes("nan", {"id": [1, 2], "x": [1.0, math.nan]}, format="delta")
        self.sheaf_writes("nan", {"id": [3], "x": [9.0]}, mode="append")
        write_deltalake(self.folder / "nan", pa.table({"id": [4, 5], "x": [math.nan, 2.0]}), mode="append")
        self.assertEqual(self.sheaf_reads("nan", "SELECT id FROM t WHERE x > 5.0"), [{"id": 2}, {"id": 3}, {"id": 4}])
