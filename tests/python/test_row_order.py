"""Row positions, and ordered and partitioned output, which PyArrow and delta-rs read back."""

import deltalake
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
from numpy.testing import assert_array_equal
from program import Case

CITIES = ["a/b", "x=1%", "北京 ", None, ".."]


class RowOrder(Case):
    def query(self, table, sql, workers=1):
        self.write("catalog", tables={"t": {"path": table, "row_position": "n"}})
        done = self.sheaf(f"sql - --job catalog.yaml --workers {workers} -o arrow", given=sql.encode())
        return pa.ipc.open_stream(done.stdout).read_pandas()

    def save(self, name, table, prepare, workers=1, codes=(0,), **options):
        tables = {"t": {"path": table, "row_position": "n"}}
        self.write(name, tables=tables, prepare=prepare, write={"prepared": name, **options})
        return self.sheaf(f"run {name}.yaml --workers {workers}", codes)

    def read(self, name):
        return pd.concat(map(pd.read_parquet, sorted((self.folder / name).glob("*.parquet"))))

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.rows = pd.DataFrame({"id": range(300), "city": CITIES * 60})
        for part in range(3):
            rows = cls.rows[100 * part : 100 * (part + 1)]
            for name in ["parquet", "csv", "json"]:
                (cls.folder / name / f"p={part}").mkdir(parents=True)
            rows.to_parquet(cls.folder / f"parquet/p={part}/t.parquet", index=False, row_group_size=16)
            rows.to_csv(cls.folder / f"csv/p={part}/t.csv", index=False)
            rows.to_json(cls.folder / f"json/p={part}/t.jsonl", orient="records", lines=True)

    def test_filters_and_workers_do_not_change_positions(self):
        sql = "SELECT id, n FROM t WHERE p > 0 AND id >= 150"
        expected = [[i, (i // 100 << 33) + i % 100] for i in range(150, 300)]
        for table, workers in [("parquet", 1), ("parquet", 3), ("csv", 1), ("json", 1)]:
            with self.subTest(table=table, workers=workers):
                self.assertCountEqual(self.query(table, sql, workers).values.tolist(), expected)
        for table in ["parquet", "csv"]:
            with self.subTest(job=table):
                self.save(f"from_{table}", table, sql)
                self.assertCountEqual(self.read(f"from_{table}").values.tolist(), expected)

    def test_ordered_output(self):
        self.save("sorted", "parquet", "SELECT id FROM t ORDER BY n DESC", workers=2, ordered=True)
        self.assertEqual(self.read("sorted").to_dict("list"), {"id": list(range(299, -1, -1))})
        self.assertIn(
            b"ORDER BY", self.save("unsorted", "parquet", "SELECT id FROM t", codes=(2,), ordered=True).stderr
        )

    def test_partitioned_output(self):
        for predicate, mode in [("id >= 0", "overwrite"), ("id < 3", "overwrite"), ("id >= 3", "append")]:
            self.save(
                "cities", "parquet", f"SELECT id, city FROM t WHERE {predicate}", partition_by=["city"], mode=mode
            )
        written = ds.dataset(self.folder / "cities", partitioning="hive").to_table()
        self.assertEqual(written.sort_by("id")["city"].to_pylist(), CITIES * 60)
        pd.testing.assert_frame_equal(self.query("cities", "SELECT id, city FROM t ORDER BY id"), self.rows)

    def test_text_output(self):
        text = {"extension": "csv.gz", "header": "id,p"}
        self.save("lines", "parquet", "SELECT concat(id, ',', p) AS line FROM t ORDER BY n", ordered=True, text=text)
        rows = pd.concat(map(pd.read_csv, sorted((self.folder / "lines").glob("*.csv.gz"))))
        self.assertEqual(rows.values.tolist(), [[i, i // 100] for i in range(300)])
        self.assertIn(b"one column", self.save("wide", "parquet", "SELECT * FROM t", codes=(2,), text=text).stderr)

    def test_a_new_delta_table_is_partitioned(self):
        self.save("lake", "parquet", "SELECT id, city FROM t", partition_by=["city"], format="delta")
        table = deltalake.DeltaTable(self.folder / "lake")
        self.assertEqual(table.metadata().partition_columns, ["city"])
        self.assertEqual(table.to_pyarrow_table().sort_by("id")["city"].to_pylist(), CITIES * 60)
        self.assertEqual(self.query("lake", "SELECT n FROM t")["n"].nunique(), 300)

    def test_files_of_several_tasks_in_full_tier(self):
        ids = np.arange(1_200_000)
        rows = pd.DataFrame({"id": ids, "x": np.random.default_rng(1).random(len(ids))})
        rows.to_csv(self.folder / "large.csv", index=False)
        pq.write_table(pa.table(rows), self.folder / "large.parquet", row_group_size=100_000)
        for table in ["large.csv", "large.parquet"]:
            one, three = (self.query(table, "SELECT id, n FROM t WHERE id % 999 = 0 ORDER BY n", n) for n in (1, 3))
            pd.testing.assert_frame_equal(one, three)
            assert_array_equal(one["id"], ids[::999])
        self.save("reversed", "large.parquet", "SELECT id FROM t ORDER BY n DESC", workers=2, ordered=True)
        assert_array_equal(self.read("reversed")["id"], ids[::-1])
