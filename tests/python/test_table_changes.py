"""MERGE, UPDATE, DELETE, OPTIMIZE, partial overwrites and schema evolution, compared with deltalake."""

import datetime as dt
import json
import math
import os
import shlex
import shutil
import sys
from decimal import Decimal
from pathlib import Path
from unittest import mock

import pyarrow as pa
import pyarrow.parquet as pq
from delta_changes import KINDS, ChangeCase, RandomChanges, hold_workers, read_rows
from delta_features import FeatureChanges
from delta_peer import DeltaCase, column
from deltalake import DeltaTable, write_deltalake
from directory_bucket import DirectoryBucket
from mock_server import mock_server
from query_cluster import QueryCluster
from standing_cluster import StandingCluster, wait_for

FIXTURES = Path(__file__).parents[2] / "tests/slt/files/kept"
UPSERT = "MERGE INTO t USING s ON t.id = s.id WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
DAYS = {"id": [1, 2, 3], "day": [1, 2, 2], "n": [10, 20, 30]}


def describe(table):
    table.alter.set_table_description("new")


class Changes(ChangeCase):
    def create_days(self, table, **options):
        write_deltalake(self.folder / table, pa.table(DAYS), partition_by=["day"], **options)

    def read_column(self, table, name="n"):
        return [row[name] for row in self.peer_reads(table)]

    def test_each_kind_of_change_matches_deltalake(self):
        changes = RandomChanges(self, self.cluster, 0)
        for kind in KINDS:
            changes.run(kind)
        changes.check_history()
        expected = [(entry["version"], entry["operation"]) for entry in DeltaTable(changes.table).history(8)]
        history = self.sql("DESCRIBE HISTORY t LIMIT 8", t=changes.name)
        self.assertEqual([(row["version"], row["operation"]) for row in history], expected)
        self.assertEqual(history[0]["operationParameters"], [("mode", "Overwrite")])

    def test_random_sequences_match_deltalake_in_full_tier(self):
        for seed in range(1, 5):
            with self.subTest(seed=seed):
                changes = RandomChanges(self, self.cluster, seed)
                for kind in [None, "merge"] * 6:
                    changes.run(kind)
                changes.check_history()

    def has_conflict(self, job):
        """Returns whether a job, which must succeed, has computed its rows again."""
        return [phase["name"] for phase in self.cluster.finish(job)["result"]["phases"]].count("plan") > 1

    def test_two_writers_are_serializable_in_full_tier(self):
        changes = RandomChanges(self, self.cluster, 10)
        outcomes = set()
        for step in range(12):
            first, second = changes.draw(), changes.draw()
            with hold_workers(self.cluster):
                jobs = {changes.submit(first): first}
                if step % 2:
                    jobs[changes.submit(second)] = second
                # A write without rows needs no worker, so the test could not tell whether it came first.
                elif "prepare" in first.job:
                    second.apply_with_peer(changes.table)
                    changes.expect(second)
            repeated = {job for job in jobs if self.has_conflict(job)}
            self.assertLessEqual(len(repeated), 1)
            changes.expect(*(jobs[job] for job in changes.list_commits() if job in jobs))
            outcomes.add(bool(repeated))
        self.assertEqual(outcomes, {False, True})
        changes.check_history()

    def check_conflict(self, table, job, interfere, expected, *, repeats=False, **settings):
        """`expected` is the column `n` after both writes."""
        self.create_days(table, **settings)
        self.write(table, tables={"t": table}, **job)
        with hold_workers(self.cluster):
            submitted = self.cluster.submit(f"{table}.yaml")
            interfere(DeltaTable(self.folder / table))
        self.assertEqual((self.has_conflict(submitted), self.read_column(table)), (repeats, expected), table)

    def test_only_a_change_of_a_partition_that_was_read_conflicts(self):
        job = {"prepare": "UPDATE t SET n = n + 1 WHERE day = 2"}
        self.check_conflict("apart", job, lambda table: table.delete("day = 1"), [21, 31])
        self.check_conflict(
            "phantom", job, lambda table: table.update({"day": "2"}, predicate="day = 1"), [11, 21, 31], repeats=True
        )
        self.assertEqual(len(list(self.folder.glob("phantom/run-*/**/*.parquet"))), 1)

    def test_conflicts_follow_the_protocol_in_full_tier(self):
        def append(table):
            write_deltalake(table, pa.table({"id": [4], "day": [2], "n": [40]}), mode="append")

        def append_blindly(table):
            append(table)
            commit = self.folder / f"relaxed/_delta_log/{1:020}.json"
            commit.write_text(commit.read_text().replace('"commitInfo":{', '"commitInfo":{"isBlindAppend":true,'))

        self.check_conflict("other_key", {"prepare": "DELETE FROM t WHERE id = 2"}, append, [10, 30, 40])
        delete = {"prepare": "DELETE FROM t WHERE id IN (2, 4)"}
        self.check_conflict("strict", delete, append, [10, 30], repeats=True)
        relaxed = {"delta.isolationLevel": "WriteSerializable"}
        self.check_conflict("relaxed", delete, append_blindly, [10, 30, 40], configuration=relaxed)
        self.check_conflict("moved", delete, lambda table: table.optimize.z_order(["n"]), [10, 30], repeats=True)
        self.check_conflict("altered", delete, describe, [10, 30], repeats=True)
        subquery = {"prepare": "UPDATE t SET n = (SELECT max(n) FROM t) WHERE day = 1"}
        self.check_conflict("subquery", subquery, append, [40, 20, 30, 40], repeats=True)
        for table, source, expected in [("own", "t", [*DAYS["n"], 40]), ("restored", "t VERSION AS OF 0", DAYS["n"])]:
            job = {"prepare": f"SELECT * FROM {source}", "write": {"prepared": table, "mode": "overwrite"}}
            self.check_conflict(table, job, append, expected, repeats=table == "own")

    def test_conflicts_of_compaction_and_of_blind_writes_in_full_tier(self):
        optimize = {"prepare": "OPTIMIZE t"}
        for table, interfere, expected in [
            ("grown", lambda table: write_deltalake(table, pa.table(DAYS), mode="append"), DAYS["n"] * 3),
            ("shrunk", lambda table: table.delete("id = 1"), [20, 30] * 2),
            ("described", describe, DAYS["n"] * 2),
        ]:
            self.create_days(table)
            self.check_conflict(table, optimize, interfere, sorted(expected), repeats=table != "grown", mode="append")
        blind = {"prepare": "SELECT 4 AS id, 1 AS day, 40 AS n", "write": {"prepared": "blind", "mode": "append"}}
        self.check_conflict("blind", blind, lambda table: table.delete("day = 2"), [10, 40])

    def test_features_reject_only_some_statements_in_full_tier(self):
        columns = [column("id", "long"), column("n", "long", CURRENT_DEFAULT="5")]
        features = ["appendOnly", "changeDataFeed", "rowTracking", "domainMetadata", "allowColumnDefaults"]
        settings = {f"delta.{key}": "true" for key in ["appendOnly", "enableChangeDataFeed", "enableRowTracking"]}
        self.create("ledger", columns, features=features, settings=settings)
        merge = "MERGE INTO t USING (SELECT 1 AS id) s ON t.id = s.id WHEN NOT MATCHED BY TARGET THEN INSERT"
        self.assertIn("`allowColumnDefaults`", self.sql(f"{merge} (id) VALUES (s.id)", t="ledger", code=2))
        for _ in range(2):
            self.run_job(tables={"t": "ledger"}, params={"n": 7}, prepare=f"{merge} VALUES (s.id, $n)")
            self.assertEqual((self.read_column("ledger"), DeltaTable(self.folder / "ledger").version()), ([7], 1))

        self.create("clustered", columns[:1], features=["clustering", "domainMetadata"])
        self.assertIn("`clustering`", self.sql("OPTIMIZE t ZORDER BY (id)", t="clustered", code=2))
        output = {"prepared": "clustered", "mode": "overwrite", "schema_mode": "overwrite"}
        self.assertIn("`clustering`", self.run_job(2, tables={"t": "ledger"}, write=output))

    def test_a_change_of_a_table_whose_log_is_removed_fails_in_full_tier(self):
        write_deltalake(self.folder / "gone", pa.table(DAYS))
        self.write(
            "gone",
            tables={"t": "gone"},
            prepare="SELECT * FROM t WHERE id > 1",
            write={"prepared": "gone", "mode": "append"},
        )
        with hold_workers(self.cluster) as wait_for_task:
            job = self.cluster.submit("gone.yaml")
            wait_for_task()
            shutil.rmtree(self.folder / "gone/_delta_log")
        self.assertIn("not a Delta table", self.cluster.finish(job, "failed")["error"])

    def check_upsert(self, files, rows):
        table = f"files-{files}"
        self.create(table, [column("id", "long"), column("n", "long")])
        adds = []
        for number in range(files):
            path = self.folder / table / f"{number}.parquet"
            pq.write_table(pa.table({"id": range(number, 10 * files, files), "n": [0] * 10}), path)
            add = {"path": path.name, "size": path.stat().st_size, "modificationTime": 1, "dataChange": True}
            adds.append({"add": add | {"partitionValues": {}}})
        self.commit(table, *adds)
        keys = range(0, 70 * rows, 70)
        pq.write_table(pa.table({"id": [-1, *keys], "n": [1] * (rows + 1)}), self.folder / "source.parquet")

        (counts,) = self.sql(UPSERT, t=table, s="source.parquet")
        holders = {f"{key % files}.parquet" for key in keys}
        self.assertCountEqual([action["path"] for action in self.actions(table, "remove")], holders)
        self.assertEqual(list(counts.values()), [rows + 1, rows, 0, 1, len(holders)])
        self.assertEqual(self.read_column(table), [1, *(int(key in keys) for key in range(10 * files))])

    def test_a_merge_rewrites_only_the_files_of_its_rows(self):
        self.check_upsert(files=20, rows=3)

    def test_a_merge_of_100_rows_into_1000_files_in_full_tier(self):
        self.check_upsert(files=1000, rows=100)

    def test_copied_values_keep_their_bits_and_types_in_full_tier(self):
        time = dt.datetime(9999, 12, 31, 1, 2, 3, 456789)
        columns = {
            "id": [1, 2, 3],
            "Unit price": [-0.0, math.nan, None],
            "big": [2**62 + 1, None, 0],
            "amount": pa.array([Decimal("1.10"), None, Decimal(0)], pa.decimal128(38, 2)),
            "local": [time, None, time],
            "bytes": [b"\xff", b"", None],
            "ascii": [b"a", b"b", None],
            "list": pa.array([[1, None], [], None], pa.list_(pa.int16())),
            "map": pa.array([[("k", 1)], None, []], pa.map_(pa.string(), pa.int32())),
            "address": [{"city": "a", "zip code": 1}, None, {"city": "c", "zip code": 3}],
        }
        rows = pa.table(columns)
        expected = rows.to_pylist()
        expected[2] |= {"big": 5, "address": {"city": "new", "zip code": 3}}
        write_deltalake(self.folder / "expected", pa.Table.from_pylist(expected, rows.schema))
        for dialect in ["default", "spark"]:
            write_deltalake(self.folder / dialect, rows)
            update = "UPDATE t AS x SET x.BIG = 5 * (2 / (id - 1)), address.city = 'new'"
            update += " WHERE id IN (SELECT max(id) FROM t)"
            # The window makes the source materialized.
            sources = ["SELECT * FROM t WHERE id < 3", "SELECT *, count(*) OVER () AS n FROM t"]
            for statement in [update, *(UPSERT.replace("USING s", f"USING ({source}) s") for source in sources)]:
                self.sql(statement, f"--dialect={dialect}", t=dialect)
                self.assertEqual(read_rows(self.folder / dialect), read_rows(self.folder / "expected"))

    def test_values_are_converted_as_in_spark_in_full_tier(self):
        write_deltalake(self.folder / "cast", pa.table({"id": [1], "n": pa.array([0], pa.int8()), "text": [""]}))
        # The second source row does not fit, but is not written.
        merge = "MERGE INTO t USING (SELECT * FROM VALUES (1, 1.9, 1e10), (2, 300, 0) v(id, n, text)) s ON t.id = s.id"
        self.sql(f"{merge} WHEN MATCHED THEN UPDATE SET *", "--dialect=spark", t="cast")
        self.assertIn("CAST the value", self.sql("UPDATE t SET n = '01'", t="cast", code=2))
        self.sql("UPDATE t SET n = '01'", "--dialect=spark", t="cast")
        self.assertIn("one", self.sql("UPDATE t SET n = concat('one', text)", "--dialect=spark", t="cast", code=1))
        self.assertIn("300", self.sql(f"{merge} WHEN NOT MATCHED THEN INSERT *", "--dialect=spark", t="cast", code=1))
        self.assertEqual(self.peer_reads("cast"), [{"id": 1, "n": 1, "text": "1.0E10"}])

    def test_a_merge_opens_only_the_files_that_may_have_its_keys_in_full_tier(self):
        table, twin = self.folder / "keyed", self.folder / "keyed-twin"
        rows = pa.table({"id": range(30), "day": [key // 3 for key in range(30)], "n": [0] * 30})
        rows = rows.append_column("word", pa.array(f"{99 - key}{'z' * 70}" for key in range(30)))
        source = rows.take([3, None, 26]).set_column(2, "n", pa.array([1, 2, 3]))
        pq.write_table(source.set_column(0, "id", source["id"].cast(pa.int8())), self.folder / "source.parquet")
        for on, has_keys in [
            ("t.id = s.id", True),
            ("t.id BETWEEN 0 AND 99 AND (s.word = t.word)", True),
            ("t.day = s.day", True),
            ("t.word = s.word AND t.id = s.id", True),
            ("t.id = s.id AND s.n = 1 OR t.id = 15 AND s.n = 3", False),
            ("t.id = s.id + 3", False),
        ]:
            # The cluster also sees a new table at the same path each time.
            for path in (table, twin):
                shutil.rmtree(path, ignore_errors=True)
                write_deltalake(path, rows, partition_by=["day"])
            hidden = {file: file.read_bytes() for file in table.glob("day=[!18]/*") if has_keys}
            for file in hidden:
                file.unlink()
            self.sql(UPSERT.replace("t.id = s.id", on), t="keyed", s="source.parquet")
            for file, content in hidden.items():
                file.write_bytes(content)
            merger = DeltaTable(twin).merge(source, on, "s", "t")
            merger.when_matched_update_all().when_not_matched_insert_all().execute()
            self.assertEqual(read_rows(table), read_rows(twin), on)

    def test_a_row_is_changed_by_at_most_one_source_row_in_full_tier(self):
        self.create_days("twice")
        merge = "MERGE INTO t USING (VALUES (2, 1), (2, 2), (3, 1), (3, 1)) AS s(id, n) ON t.id = s.id WHEN MATCHED"
        self.assertIn("2 source rows match", self.sql(f"{merge} THEN UPDATE SET n = s.n", t="twice", code=2))
        self.sql(f"{merge} AND s.n = 2 THEN UPDATE SET n = CASE WHEN s.n > 0 THEN s.n END", t="twice")
        self.assertEqual(self.read_column("twice"), [10, 2, 30])
        self.assertEqual(self.sql(f"{merge} THEN DELETE", t="twice")[0]["num_deleted_rows"], 2)
        self.assertEqual(self.read_column("twice"), [10])

    def test_schemas_evolve_as_in_deltalake_in_full_tier(self):
        table, twin = self.folder / "evolved", self.folder / "evolved-twin"
        for path in (table, twin):
            write_deltalake(path, pa.table({"id": [1, 2], "s": [{"a": 1}, None]}))
        for mode, schema_mode, columns in [
            ("append", "merge", {"x": [1.5], "id": [3], "s": [{"a": 2, "b": "new"}]}),
            (None, None, {"id": [1, 4], "y": ["u", "v"]}),
            ("overwrite", "overwrite", {"id": ["text"], "z": [b"\xff"]}),
        ]:
            pq.write_table(pa.table(columns), self.folder / "source.parquet")
            if mode:
                output = {"prepared": "evolved", "mode": mode, "schema_mode": schema_mode}
                self.run_job(tables={"s": "source.parquet"}, write=output)
                write_deltalake(twin, pa.table(columns), mode=mode, schema_mode=schema_mode)
            else:
                self.sql(UPSERT.replace("INTO", "WITH SCHEMA EVOLUTION INTO"), t="evolved", s="source.parquet")
                merger = DeltaTable(twin).merge(pa.table(columns), "t.id = s.id", "s", "t", merge_schema=True)
                merger.when_matched_update_all().when_not_matched_insert_all().execute()
            self.assertEqual(DeltaTable(table).schema(), DeltaTable(twin).schema())
            self.assertEqual(read_rows(table), read_rows(twin))

    def test_deletion_vectors_and_mapped_columns_are_rewritten_in_full_tier(self):
        for table, key in [("delta_deleted", "id"), ("delta_renamed", '"Order ID"')]:
            shutil.copytree(FIXTURES / table, self.folder / table)
            query = "SELECT * FROM t" if key == "id" else f"SELECT {key} AS id, * FROM t"
            rows = self.peer_reads(table, query)
            self.sql(
                f"MERGE WITH SCHEMA EVOLUTION INTO t USING (SELECT {rows[0]['id']} AS id) s ON t.{key} = s.id "
                "WHEN MATCHED THEN UPDATE SET added = 'new'",
                t=table,
            )
            self.sql("OPTIMIZE t", t=table)
            expected = [row | {"added": "new" if row is rows[0] else None} for row in rows]
            self.assertEqual(self.peer_reads(table, query), expected)

    def test_optimize_compacts_the_selected_partitions_of_a_named_table_in_full_tier(self):
        self.create_days("small")
        self.create_days("small", mode="append")
        self.sql(f"CREATE TABLE small USING delta LOCATION '{self.folder}/small'; OPTIMIZE small WHERE day = 2")
        self.assertEqual(self.sql("OPTIMIZE small WHERE day > 1")[0]["num_removed_files"], 0)
        actions = self.actions("small", "remove") + self.actions("small", "add")[4:]
        self.assertEqual(
            [(file["partitionValues"], file["dataChange"]) for file in actions], [({"day": "2"}, False)] * 3
        )
        self.assertEqual(read_rows(self.folder / "small"), read_rows(self.folder / "small", 1))
        self.sql("DELETE FROM small")
        self.assertEqual(self.peer_reads("small"), [])
        self.assertEqual([row["operation"] for row in self.sql("DESCRIBE HISTORY small")[:2]], ["DELETE", "OPTIMIZE"])

    def test_each_statement_stores_other_uuids(self):
        write_deltalake(self.folder / "keys", pa.table({"id": [1], "key": ["first"]}))
        insert = "INSERT INTO t SELECT 2, uuid()"
        through_view = "CREATE TEMP VIEW v AS SELECT 3, uuid(); INSERT INTO t SELECT * FROM v"
        seen = set()
        for statement in [insert, through_view, "UPDATE t SET key = uuid() WHERE id = 1"] * 2:
            self.sql(statement, "--dialect=spark", t="keys")
            self.assertEqual(len(set(self.read_column("keys", "key")) - seen - {"first"}), 1, statement)
            seen.update(self.read_column("keys", "key"))

    def test_schema_evolution_warns_of_a_column_that_the_source_lacks(self):
        write_deltalake(self.folder / "priced", pa.table({"id": [1], "price": [10]}))
        merge = "MERGE WITH SCHEMA EVOLUTION INTO t USING (SELECT 1 AS id, 11 AS price, 2 AS tax) s ON t.ID = s.Id"
        statement = f"{merge} WHEN MATCHED THEN UPDATE SET pirce = s.PRICE, tax = s.tax, Price = t.Price + 5"
        line = shlex.join(["sql", statement, "--table=t=priced"])
        warnings = " ".join(self.cluster.run(line).stderr.split())
        self.assertRegex(warnings, "adds `pirce`, which neither .* did you mean `price`")
        self.assertNotIn("`tax`", warnings)
        self.assertEqual(self.peer_reads("priced"), [{"id": 1, "price": 15, "pirce": 11, "tax": 2}])

    def test_a_quotient_of_decimals_equals_its_exact_value(self):
        prices = [Decimal(cents * 11).scaleb(-2) for cents in range(10, 400, 10)] + [Decimal("3.31")]
        rows = pa.table({"id": range(len(prices)), "price": pa.array(prices, pa.decimal128(10, 2))})
        write_deltalake(self.folder / "gross", rows)
        self.sql("DELETE FROM t WHERE price / 1.1 = 3", t="gross")
        self.assertEqual(DeltaTable(self.folder / "gross").to_pyarrow_table().num_rows, len(prices) - 1)
        self.sql("DELETE FROM t WHERE price / 1.1 = id + 1", t="gross")
        self.assertEqual(self.read_column("gross", "id"), [len(prices) - 1])

    def test_mistakes_and_unsupported_features_are_named(self):
        write_deltalake(self.folder / "kept", pa.table({"id": [1], "s": [{"a": 1}]}))
        for statement, message in [
            ("DELETE FROM t WHERE id = 2) OR (true", r"near `\) OR"),
            ("UPDATE t SET idd = 1", "no column `idd`"),
            ("UPDATE t SET s = NULL, s.a = 1", "`s.a` is assigned twice"),
            ("UPDATE t SET s = {a: 1, b: 2}", "a field that the table lacks"),
            ("UPDATE t SET id = '01067'", "`id` is int64 in the table, but its new value is utf8"),
            ("UPDATE t SET s.a = 1.9", "`s.a` is int64 in the table"),
            (UPSERT.replace("USING s", "USING (SELECT 1 AS id, {a: '01'} AS s) s"), "`s` is struct.* in the table"),
            ("UPDATE t SET id = count(*) OVER ()", "cannot use a window function"),
            ("DELETE FROM t WHERE rand() < 0.5", "cannot call a random function"),
            ("OPTIMIZE t ZORDER BY (s)", "for which files have no bounds"),
            ("OPTIMIZE t WHERE id = 1", "`id` is not a partition column"),
        ]:
            self.assertRegex(self.sql(statement, t="kept", code=2), message)
        # Delta Lake rejects this with DELTA_NON_DETERMINISTIC_FUNCTION_NOT_SUPPORTED.
        for dialect in ["default", "spark"]:
            error = self.sql("DELETE FROM t WHERE `rand`() < 0.1", f"--dialect={dialect}", t="kept", code=2)
            self.assertIn("is nondeterministic", error)
        self.assertEqual(DeltaTable(self.folder / "kept").version(), 0)
        self.create("ledger", [column("id", "long")], features=["appendOnly"], settings={"delta.appendOnly": "true"})
        self.assertIn("feature `appendOnly`", self.sql("DELETE FROM t", t="ledger", code=2))

    def check_partial_overwrites(self, form, read):
        def write(query, code=0, **options):
            output = {"prepared": form, "format": form, "partition_by": ["day"], "mode": "overwrite"} | options
            tables = {"t": form if (self.folder / form).exists() else {"sql": "SELECT 1"}}
            result = self.run_job(code, tables=tables, params={"day": 9}, prepare=query, write=output)
            return result if code else sorted(read())

        write("SELECT * FROM (VALUES (1, 2), (2, 10), (3, NULL)) AS v(id, day)")
        self.assertEqual(write("SELECT id + 1 AS id, day FROM t WHERE id = 3", mode="overwrite_partitions"), [1, 2, 4])
        self.assertIn("do not satisfy `replace_where`", write("SELECT * FROM t", 2, replace_where="day > $day"))
        if form != "delta":
            self.assertIn("`id` is not a partition column", write("SELECT * FROM t", 2, replace_where="id = 1"))
        self.assertEqual(write("SELECT * FROM t WHERE false", replace_where="day > $day"), [1, 4])
        self.assertEqual(write("SELECT * FROM t WHERE id = 1"), [1])

    def test_partitions_of_a_directory_are_replaced(self):
        files = self.folder / "parquet"
        self.check_partial_overwrites("parquet", lambda: pq.read_table(files, partitioning=None)["id"].to_pylist())

    def test_partitions_of_a_delta_table_are_replaced_in_full_tier(self):
        self.check_partial_overwrites("delta", lambda: self.read_column("delta", "id"))

    def test_an_overwrite_of_a_directory_that_was_read_loses_no_append_in_full_tier(self):
        for table, values, mode, day, expected in [
            ("whole", "(1, 1)", "overwrite", 2, None),
            ("same", "(1, 1)", "overwrite_partitions", 1, None),
            ("other", "(1, 1)", "overwrite_partitions", 2, [2, 9]),
            ("unfilled", None, "overwrite", 1, None),
        ]:
            path = self.folder / table
            self.sql(f"CREATE TABLE {table} (n BIGINT, day INT) USING parquet PARTITIONED BY (day) LOCATION '{path}'")
            if values:
                self.sql(f"INSERT INTO {table} VALUES {values}")
            query = f"SELECT count(*) + 1 AS n, CAST(1 AS INT) AS day FROM {table}"
            self.write(table, prepare=query, write={"prepared": f"table://{table}", "mode": mode})
            with hold_workers(self.cluster) as wait_for_task:
                job = self.cluster.submit(f"{table}.yaml")
                wait_for_task()
                pq.write_to_dataset(pa.table({"n": [9], "day": [day]}), path, ["day"])
                before = pq.read_table(path)["n"].to_pylist()
            summary = self.cluster.finish(job, "succeeded" if expected else "failed")
            if not expected:
                self.assertRegex(str(summary["error"]), "conflict with another writer.*nothing was published")
            self.assertCountEqual(pq.read_table(path)["n"].to_pylist(), expected or before)

    def test_predictions_replace_one_day_in_full_tier(self):
        pq.write_table(pa.table(DAYS), self.folder / "days.parquet")
        job = {"tables": {"s": "days.parquet"}, "columns": {"key": ["id"], "target": "n"}}
        job["train"] = {"algorithm": "linear_regression"}
        for form in ["delta", "parquet"]:
            output = {"to": f"scores-{form}", "format": form, "keep": ["day"], "partition_by": ["day"]}
            for options, expected in [
                ({}, [1, 2, 3]),
                ({"where": "id = 3", "mode": "overwrite_partitions"}, [1, 3]),
                ({"where": "id > 3", "mode": "overwrite", "replace_where": "day = 1"}, [3]),
            ]:
                self.run_job(**job, predict=output | options)
                path = self.folder / output["to"]
                rows = self.peer_reads(path) if form == "delta" else pq.read_table(path).to_pylist()
                self.assertCountEqual([row["id"] for row in rows], expected)

    def test_scoring_in_one_process_records_the_version_that_it_read_in_full_tier(self):
        self.enterContext(mock.patch.dict(os.environ, SHEAF_CONFIG_DIR=str(self.folder / "config")))
        write_deltalake(self.folder / "scored", pa.table(DAYS | {"prediction": [0.0] * 3}))
        train = {"algorithm": "linear_regression", "target": "n"}
        self.write("m", tables={"t": "scored"}, prepare="SELECT id, n FROM t", train=train, publish={"alias": "best"})
        self.succeed("run", "m.yaml", "--workers=1")
        self.succeed("predict", "m@best", "--table=t=scored", "--to=scored", "--mode=append", "--keep=id")
        commit = self.actions("scored", "commitInfo")[-1]
        self.assertEqual((commit["readVersion"], commit["isBlindAppend"]), (0, False))

    def test_an_output_without_rows_keeps_its_columns(self):
        pq.write_table(pa.table(DAYS), self.folder / "days.parquet")
        job = {"tables": {"s": "days.parquet"}, "prepare": "SELECT * FROM s WHERE id > 3"}
        self.assertIn("returns no rows", self.run_job(2, **job, write={"prepared": "empty"}))
        self.run_job(**job, write={"prepared": "empty", "mode": "overwrite"})
        self.assertEqual(pq.read_table(self.folder / "empty"), pa.table(DAYS).slice(3))
        self.run_job(**job, write={"prepared": "new", "mode": "append", "format": "delta"})
        self.assertEqual(pa.schema(DeltaTable(self.folder / "new").schema()), pa.table(DAYS).schema)
        self.assertEqual(self.peer_reads("new"), [])


class Faults(DeltaCase):
    maxDiff = None

    def test_a_source_that_calls_python_is_materialized_in_full_tier(self):
        write_deltalake(self.folder / "drawn", pa.table({"id": range(1000), "n": [0] * 1000}))
        (self.folder / "src").mkdir()
        (self.folder / "src/calls.py").write_text("def shift(x): return x + 1")
        merge = UPSERT.replace("USING s", "USING (SELECT shift(id) AS id, 1 AS n FROM t WHERE id = 5) s")
        functions = {"shift": {"call": "calls:shift", "returns": "int64"}}
        self.write("drawn", tables={"t": "drawn"}, python={"code": "src"}, functions=functions, prepare=merge)
        with StandingCluster(self.folder) as cluster:
            cluster.add_worker()
            phases = cluster.finish(cluster.submit("drawn.yaml"))["result"]["phases"]
        self.assertIn("prepare source", [phase["name"] for phase in phases])
        self.assertEqual(self.peer_reads("drawn", "SELECT id FROM t WHERE n = 1"), [{"id": 6}])

    def test_scoring_that_overwrites_its_input_loses_no_append_in_full_tier(self):
        self.enterContext(mock.patch.dict(os.environ, SHEAF_CONFIG_DIR=str(self.folder / "config")))
        self.enterContext(mock.patch.dict(os.environ, SHEAF_WORKER_PYTHON=sys.executable))
        pq.write_table(pa.table(DAYS), self.folder / "days.parquet")
        (self.folder / "code").mkdir()
        (self.folder / "code/racing.py").write_text(
            "from pathlib import Path\n"
            "def append(x):\n"
            f"    for file in Path({str(self.folder)!r}).glob('late/*'):\n"
            "        file.rename(file.parents[1] / 'own' / file.name)\n"
            "    return x\n"
        )
        job = {"python": {"code": "code"}, "functions": {"append": {"call": "racing:append", "returns": "int64"}}}
        job |= {"train": {"algorithm": "linear_regression", "target": "n"}, "publish": {"alias": "best"}}
        self.write("m", tables={"t": "days.parquet"}, prepare="SELECT append(id) AS id, n FROM t", **job)
        self.succeed("run", "m.yaml", "--workers=1")
        predict = "predict m@1 --keep id --keep n"
        self.sheaf(f"{predict} --table t=days.parquet --to own")
        for options, code, message in [("", 2, b"conflict with another writer"), ("--workers 1", 1, b"input changed")]:
            self.sheaf(f"{predict} --table t=own --to own {options}")
            # The model's function moves this commit into the directory while it is scored.
            self.sheaf(f"{predict} --table t=days.parquet --to late --mode append")
            failed = self.sheaf(f"{predict} --table t=own --to own {options}", [code])
            self.assertIn(message, failed.stderr)
        self.assertEqual(len(pq.read_table(self.folder / "own")), 9)

    def test_a_killed_worker_in_full_tier(self):
        with QueryCluster(self.folder) as cluster:
            worker = cluster.add_worker("")
            changes = FeatureChanges(self, cluster, 20, "row_tracking")
            for kind in ["merge", "update", "delete"]:
                change = changes.draw(kind)
                with hold_workers(cluster) as wait_for_task:
                    job = changes.submit(change)
                    wait_for_task()
                    cluster.kill(worker)
                worker = cluster.add_worker("")
                cluster.finish(job)
                changes.expect(change)
                changes.run()
            changes.check_history()

    def test_a_failover_in_full_tier(self):
        with QueryCluster(self.folder, coordinators=3) as cluster:
            cluster.add_worker("")
            changes = FeatureChanges(self, cluster, 21, "vectors")
            for kind in ["merge", "update"]:
                change = changes.draw(kind)
                leader = cluster.ask("cluster members list")["leader"]
                with hold_workers(cluster) as wait_for_task:
                    job = changes.submit(change)
                    wait_for_task()
                    cluster.kill(cluster.coordinators[leader])
                self.assertGreater(cluster.finish(job)["restarts"], 0)
                changes.expect(change)
                cluster.start_coordinator(leader)
                changes.run()
            changes.check_history()

    def test_a_crash_at_each_step_applies_a_change_once_in_full_tier(self):
        def run_through_crash(name, point, meanwhile=lambda: None, state="succeeded"):
            cluster.kill(cluster.coordinators[1])
            cluster.environment["SHEAF_CRASH_AT"] = point
            cluster.start_coordinator(1)
            del cluster.environment["SHEAF_CRASH_AT"]
            wait_for(lambda: cluster.run("cluster status", None).returncode == 0, "a leader")
            job = cluster.submit(f"{name}.yaml")
            cluster.coordinators[1].wait(120)
            meanwhile()
            cluster.start_coordinator(1)
            wait_for(lambda: cluster.run("cluster status", None).returncode == 0, "a leader")
            return cluster.finish(job, state)

        write_deltalake(self.folder / "counter", pa.table({"id": [1, 2], "n": [0, 0]}))
        merge = (
            "MERGE INTO t USING (SELECT min(id) AS id FROM t) s ON t.id = s.id WHEN MATCHED THEN UPDATE SET n = n + 1"
        )
        self.write("counter", tables={"t": "counter"}, prepare=merge)
        self.sheaf_writes("plain", {"n": [0]})
        output = {"prepared": "plain", "mode": "overwrite"}
        self.write("writer", tables={"t": "plain"}, prepare="SELECT n + 1 AS n FROM t", write=output)
        with StandingCluster(self.folder) as cluster:
            cluster.add_worker("")
            for count, point in enumerate(["after-journal#3", "after-journal#4", "after-decision", "after-output"], 1):
                self.assertEqual(run_through_crash("counter", point)["result"]["changes"]["num_updated_rows"], 1)
                self.assertEqual(self.peer_reads("counter"), [{"id": 1, "n": count}, {"id": 2, "n": 0}])
            run_through_crash("writer", "after-output")
            self.assertEqual(pq.read_table(self.folder / "plain").to_pylist(), [{"n": 1}])

            # A paused leader could still make a decided commit, so only a conflict may prevent that.
            write_deltalake(self.folder / "decided", pa.table(DAYS), partition_by=["day"])
            merge = "MERGE INTO t USING s ON t.id = s.id AND t.day = 1 WHEN MATCHED THEN UPDATE SET n = t.n + 1"
            self.write("decided", tables={"t": "decided", "s": "source.parquet"}, prepare=merge)
            for day, state, outcome in [(2, "succeeded", "'num_updated_rows': 1"), (1, "failed", "conflict with")]:

                def interfere(day=day):
                    (self.folder / "source.parquet").unlink()
                    write_deltalake(
                        self.folder / "decided", pa.table({"id": [0, 9], "day": [day] * 2, "n": [0, 0]}), mode="append"
                    )

                pq.write_table(pa.table({"id": [1]}), self.folder / "source.parquet")
                self.assertIn(outcome, str(run_through_crash("decided", "after-decision", interfere, state)))
                self.assertEqual([row["n"] for row in self.peer_reads("decided") if row["id"] == 1], [11])

    def test_lost_replies_in_full_tier(self):
        bucket = DirectoryBucket(self.folder)
        with mock_server(bucket) as (url, _), QueryCluster(self.folder) as cluster:
            store = {"prefix": "s3://lake", "endpoint": url, "allow_http": True, "region": "us-east-1"}
            cluster.environment["SHEAF_STORES"] = json.dumps([store | {"access_key": "dummy", "secret_key": "dummy"}])
            cluster.kill(cluster.coordinators[1])
            cluster.start_coordinator(1)
            wait_for(lambda: cluster.run("cluster status", None).returncode == 0, "a leader")
            cluster.add_worker("")
            changes = FeatureChanges(self, cluster, 22, "feed", "s3://lake/")
            for kind in KINDS:
                changes.run(kind)
            changes.check_history()
            version = DeltaTable(changes.table).version()
            rows = read_rows(changes.table, 1)
            script = "RESTORE t VERSION AS OF 1; ALTER TABLE t SET TBLPROPERTIES "
            script += "(delta.deletedFileRetentionDuration = '0 days'); VACUUM t"
            cluster.run(f'sql "{script}" --table=t=s3://lake/{changes.name}')
        peer = DeltaTable(changes.table)
        self.assertEqual((peer.version(), read_rows(changes.table)), (version + 3, rows))
        operations = [commit["operation"] for commit in peer.history(3)]
        self.assertEqual(operations, ["VACUUM START", "SET TBLPROPERTIES", "RESTORE"])
        self.assertEqual(len(list(changes.table.rglob("part-*.parquet"))), len(peer.file_uris()))
        self.assertEqual(bucket.lost_replies, len(changes.list_commits()))
