"""Iceberg tables in files and in a real REST catalog, compared with pyiceberg."""

import json
import math
import shutil

import pyarrow as pa
import pyarrow.parquet as pq
from iceberg_peer import (
    KEYS,
    SECRET,
    IcebergCase,
    comparable,
    delete_by_vector,
    delete_positions,
    edit_avro,
    edit_metadata,
    list_data_files,
    local_path,
    training_rows,
)
from iceberg_server import connect_peer, start_seaweedfs


class Tables(IcebergCase):
    @classmethod
    def start_servers(cls):
        endpoint, uri = cls.enterClassContext(start_seaweedfs(cls.folder / "weed"))
        cls.lake = connect_peer(endpoint, uri)

        connection = {"name": "lake", "driver": "iceberg", "uri": uri, "prefix": "lake", "allow_http": True}
        return {
            "SHEAF_CONNECTIONS": json.dumps([connection | {"sigv4": KEYS | {"service": "s3"}}]),
            "SHEAF_STORES": json.dumps([{"prefix": "s3://lake", "endpoint": endpoint, "allow_http": True} | KEYS]),
        }

    def test_a_table_of_a_real_catalog(self):
        table = self.lake.create_table("sales.orders", training_rows(0, 1).schema)
        table.append(training_rows(0, 60))
        first = table.metadata.current_snapshot_id
        source = {"connection": "lake", "table": "sales.orders"}
        recorded = self.train("orders", source)["model"]["sha256"]
        table.append(training_rows(60, 70))
        table.delete("x < 5")

        found = self.cluster.query("SELECT * FROM lake.sales.orders")
        self.assertEqual(comparable(found), comparable(table.scan().to_arrow()))
        self.assert_same(table, "connection://lake/sales.orders", snapshot=first)
        self.assertEqual(json.loads(self.reproduce("orders").stdout)["found"], recorded)
        plan = self.cluster.run(f"plan {self.write_job('old', source | {'version': first})} -o json")
        self.assertNotIn(SECRET, plan.stdout + plan.stderr)
        self.assertEqual(self.cluster.query("SHOW TABLES IN lake.sales")[1].to_pylist(), ["orders"])
        self.assert_rejected("connection://lake/sales.missing", "no table `sales.missing`")
        self.assert_no_stored_secret()

    def test_a_name_mapping_must_match_the_schema(self):
        rows = pa.table({"s": [{"a": 1}], "b": [2]})
        table = self.catalog.create_table("sales.migrated", rows.schema)
        pq.write_table(rows, self.folder / "migrated.parquet")
        table.add_files([str(self.folder / "migrated.parquet")])
        self.assert_same(table)
        # Hive numbers the fields of the mapping depth first, and those of the schema by level.
        s, a, b = ({"field-id": number, "names": [name]} for number, name in enumerate("sab", 1))
        with edit_metadata(table) as metadata:
            metadata["properties"]["schema.name-mapping.default"] = json.dumps([s | {"fields": [a]}, b])
        self.assert_rejected(table.metadata_location, "name mapping", "SELECT b FROM t")

    def test_a_partition_value_precedes_the_name_mapping(self):
        # The expected rows are those of "Column Projection" in the specification.
        rows = pa.table({"id": [1, 2], "region": ["eu"] * 2, "address": [{"zip": 7, "land": "de"}] * 2})
        table = self.create("projected", rows, ["region", "address.land"])
        [(_, file)] = list_data_files(table)
        path = local_path(file["file_path"])
        schema = pq.read_schema(path)
        with edit_metadata(table) as metadata:
            metadata["properties"]["schema.name-mapping.default"] = table.schema().name_mapping.model_dump_json()

        only_zip = pa.struct([schema.field("address").type.field("zip")])
        without_land = pa.schema([*list(schema)[:2], schema.field("address").with_type(only_zip)])
        migrated = {"id": [1, 2], "region": ["EU", None], "address": [{"land": "DE", "zip": 7}] * 2}
        for stored in [pa.table(migrated), pa.Table.from_pylist(rows.to_pylist(), without_land)]:
            pq.write_table(stored, path)
            found = self.read(table.metadata_location, "SELECT * FROM t WHERE region = 'eu' AND address.land = 'de'")
            self.assertCountEqual(found.to_pylist(), rows.to_pylist())

        flat = self.create("flat", rows.drop_columns("address"), ["region"])
        with edit_metadata(flat) as metadata:
            metadata["properties"]["schema.name-mapping.default"] = flat.schema().name_mapping.model_dump_json()
        pq.write_table(pa.table(migrated), local_path(list_data_files(flat)[0][1]["file_path"]))
        found = self.read(flat.metadata_location, "SELECT region FROM t WHERE region = 'eu'")
        self.assertEqual(found["region"].to_pylist(), ["eu", "eu"])

    def test_deletes_apply_by_file_and_sequence_number(self):
        table = self.create("deletes", training_rows(0, 10))
        table.append(training_rows(10, 20))
        new, old = list_data_files(table)
        delete_positions(table, [old, new], [0, 3])
        delete_positions(table, [old], [3, 9], lower_bounds=None, upper_bounds=None)
        for target in (old, new):
            delete_positions(table, [target], [5], sequence_number=1)
        self.assert_same(table)
        delete_by_vector(table, new, [0, 1, 3])
        self.assert_same(table)
        self.assert_same(table, where="x > 8")
        count = self.read(table.metadata_location, "SELECT count(*) FROM t")[0][0].as_py()
        self.assertEqual([count, len(table.scan().to_arrow())], [13, 13])

    def test_skipped_files_and_manifests_are_not_opened(self):
        table = self.create("skipped", pa.table({"g": [0, 0], "x": [1, 2], "f": [1.0, math.nan]}), partition_by=["g"])
        table.append(pa.table({"g": [1], "x": [7], "f": [9.0]}))
        # NaN is above every number, but not within the bounds.
        self.assertEqual(len(self.read(table.metadata_location, "SELECT * FROM t WHERE f > 5")), 2)
        shutil.rmtree(local_path(table.location()) / "data/g=0")
        self.assert_same(table, where="x > 2")
        local_path(list_data_files(table)[-1][0]["manifest_path"]).unlink()
        for where in ["g = 1", "g IS NULL"]:
            self.assert_same(table, where=where)
        self.assert_rejected(table.metadata_location, f"version {table.metadata.current_snapshot_id} .*not available")

    def test_a_time_never_selects_the_predecessor_of_an_expired_snapshot(self):
        for version in (1, 2):
            table = self.create(f"times{version}", training_rows(0, 1), **{"format-version": version})
            for x in (1, 2):
                table.append(training_rows(x, x + 1))
            statement = self.select_after(table, 1)
            self.assertEqual(len(self.read(table.metadata_location, statement)), 2)
            table.maintenance.expire_snapshots().by_id(table.snapshots()[1].snapshot_id).commit()
            self.assert_rejected(table.metadata_location, f"expired.*{table.metadata.current_snapshot_id}", statement)

    def test_equality_deletes_affect_only_their_partition(self):
        table = self.create("scoped", pa.table({"g": [256, 511, None]}), partition_by=["g"])
        for target in list_data_files(table):
            if target[1]["partition"]["g"] != 256:
                delete_positions(table, [target], [0], content=2, equality_ids=[1])
        self.assertEqual(self.read(table.metadata_location, "SELECT * FROM t WHERE g < 300").to_pydict(), {"g": [256]})
        self.assert_rejected(table.metadata_location, "equality deletes", "SELECT * FROM t WHERE g = 511")

    def test_no_metadata_reaches_outside_the_namespace(self):
        other = self.create("other", training_rows(0, 3))
        [(other_manifest, other_file)] = list_data_files(other)
        table = self.create("own", training_rows(3, 6))
        [(manifest, file)] = list_data_files(table)
        directory = local_path(table.location())
        (directory / "link").symlink_to(local_path(other_file["file_path"]))
        self.cluster.run(f"namespaces create red --allow {directory}")
        self.assertEqual(len(self.read(table.metadata_location, "FROM t", "--namespace", "red")), 3)

        def check(message="outside the allowed"):
            self.assert_rejected(table.metadata_location, message, options="--namespace red")

        relative = other_file["file_path"].replace("/other/", "/own/../other/")
        for path in [other_file["file_path"], f"{directory}/link", relative, file["file_path"]]:
            with edit_avro(manifest["manifest_path"]) as entries:
                entries[0]["data_file"]["file_path"] = path
            if path != file["file_path"]:
                check("`..` is not allowed" if path == relative else "outside the allowed")
        delete_positions(table, [(manifest, file)], [0], directory=other.location())
        check("deletes.parquet.*outside the allowed")
        with edit_avro(table.current_snapshot().manifest_list) as manifests:
            manifests[:] = [other_manifest]
        check("m0.avro.*outside the allowed")
        with edit_metadata(table) as metadata:
            metadata["snapshots"][-1]["manifest-list"] = other.current_snapshot().manifest_list
        check("snap-.*outside the allowed")
        self.assert_same(other, table.metadata_location)
