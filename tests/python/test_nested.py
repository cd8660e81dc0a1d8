"""Lists, maps and structs are read, written and encoded as pyarrow, DuckDB, deltalake and scikit-learn do it."""

import datetime as dt
import json
import random
from decimal import Decimal

import duckdb
import numpy as np
import polars as pl
import pyarrow as pa
import pyarrow.feather
import pyarrow.parquet as pq
from delta_peer import DeltaCase, column
from deltalake import write_deltalake
from program import stream
from scoring_matrix import ARROW, ScoringCase
from sklearn.feature_extraction import FeatureHasher
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LinearRegression
from sklearn.preprocessing import MultiLabelBinarizer

TAGS = ["red", "Red", "new york", "a,b", 'größe "9"', "NA"]
SCHEMA = pa.schema(
    {
        "id": pa.int64(),
        "person": pa.struct({"id": pa.int64(), "age": pa.int32(), "Home Town": pa.struct({"since": pa.date32()})}),
        # Flattening would give `person.id` this name.
        "person_id": pa.int64(),
        "tags": pa.list_(pa.string()),
        "bought": pa.list_(pa.struct({"sku": pa.string(), "price": pa.decimal128(9, 2)})),
        "counts": pa.map_(pa.string(), pa.int64()),
    }
)
DECLARED = {
    "person": 'struct(id int64, age int32, "Home Town" struct(since date))',
    "tags": "list(utf8)",
    "bought": "list(struct(sku utf8, price decimal(9,2)))",
    "counts": "map(utf8, int64)",
}


def generate(rows, seed):
    """Returns rows with nulls and empty values at every level."""
    rng = random.Random(seed)

    def maybe(value):
        return None if rng.random() < 0.15 else value

    def create_row(number):
        home = {"since": maybe(dt.date(rng.randrange(1900, 2100), 2, 28))}
        person = {"id": 2**62 + number, "age": maybe(rng.randrange(5)), "Home Town": maybe(home)}
        item = {"sku": maybe(rng.choice(["", "x", "null"])), "price": Decimal(rng.randrange(-999, 999)) / 100}
        return {
            "id": number,
            "person": maybe(person),
            "person_id": rng.randrange(4),
            "tags": maybe([maybe(rng.choice(TAGS)) for _ in range(rng.randrange(5))]),
            "bought": maybe([maybe(item) for _ in range(rng.randrange(3))]),
            "counts": maybe([(key, maybe(rng.randrange(9))) for key in ["a", "b"] if rng.random() < 0.6]),
        }

    return pa.Table.from_pylist([create_row(number) for number in range(rows)], SCHEMA)


def to_records(table):
    return json.loads(json.dumps(table.to_pylist(maps_as_pydicts="strict"), default=str))


def write_json(table, path):
    path.write_text("".join(json.dumps(record) + "\n" for record in to_records(table)))


class NestedTables(DeltaCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.rows = generate(200, 1)
        pq.write_table(cls.rows, cls.folder / "rows.parquet", row_group_size=37)

    def head(self, source):
        done = self.sheaf(f"data head {source} -n 1000 -o arrow")
        return sorted(pa.ipc.open_stream(done.stdout).read_all().to_pylist(), key=lambda row: row["id"])

    def test_typed_formats(self):
        pyarrow.feather.write_feather(self.rows, self.folder / "rows.arrow")
        write_deltalake(self.folder / "lake", self.rows)
        for source in ["rows.parquet", "rows.arrow", "lake"]:
            self.assertEqual(self.head(source), self.rows.to_pylist(), source)
        frame = pl.from_arrow(self.rows.drop_columns("counts"))
        frame.write_parquet(self.folder / "polars.parquet")
        self.assertEqual(self.head("polars.parquet"), frame.to_dicts())
        frame = pl.DataFrame({"id": [1, 2], "s": [{"tags": ["a", None]}, {"tags": None}]})
        frame.write_avro(self.folder / "rows.avro", name="row")
        self.assertEqual(self.head("rows.avro"), frame.to_dicts())

    def test_declared_json_is_materialized(self):
        write_json(self.rows, self.folder / "rows.jsonl")
        self.write("copy", tables={"t": {"path": "rows.jsonl", "schema": DECLARED}}, write={"prepared": "copy"})
        self.sheaf("run copy.yaml --workers 2")
        self.assertEqual(pq.read_table(self.folder / "copy").sort_by("id").to_pylist(), self.rows.to_pylist())

    def test_struct_fields_are_merged_by_name(self):
        (self.folder / "evolved").mkdir()
        for number, item in enumerate([{"a": 1, "b": 2}, {"c": 3, "a": 0.5}]):
            pl.DataFrame({"id": [number], "items": [[item]]}).write_parquet(self.folder / f"evolved/{number}.parquet")
        peer = duckdb.read_parquet(str(self.folder / "evolved/*.parquet"), union_by_name=True).order("id")
        self.assertEqual(self.head("evolved"), pa.table(peer).to_pylist())

    def test_nested_int96_timestamps_do_not_wrap(self):
        rows = pa.table({"id": [1], "s": [{"n": 1, "times": [dt.datetime(9999, 12, 31), None]}]})
        pq.write_table(rows, self.folder / "int96.parquet", use_deprecated_int96_timestamps=True, store_schema=False)
        self.assertEqual(self.head("int96.parquet"), rows.to_pylist())

    def test_shuffles_match_duckdb(self):
        sql = """
            SELECT a.id, b.person, b.counts, b.bought[1]['price'] AS price, g.n
            FROM t AS a JOIN t AS b ON a.person['age'] = b.id
            JOIN (SELECT tags, min(id) AS id, count(*) AS n FROM t GROUP BY tags) AS g ON g.id = a.id
            ORDER BY a.id
        """
        expected = pa.table(duckdb.from_arrow(self.rows).query("t", sql)).to_pylist()
        self.assertEqual(self.sheaf_reads("rows.parquet", sql), expected)

    def test_nested_zeros_are_equal_as_in_duckdb(self):
        values = [0.0, -0.0, -0.0, 1.5, np.nan, -np.nan]
        zeros = pa.table({"id": range(6), "s": [{"x": x, "deep": [x]} for x in values], "l": [[x] for x in values]})
        pq.write_table(zeros, self.folder / "zeros.parquet", row_group_size=2)
        queries = [
            "SELECT @ FROM zeros GROUP BY @",
            "SELECT @, grouping(@) AS g FROM zeros GROUP BY ROLLUP (@)",
            "SELECT DISTINCT @ FROM zeros",
            "SELECT DISTINCT ON (@) id FROM zeros ORDER BY @, id",
            "SELECT 1 FROM zeros HAVING count(DISTINCT @) = 3",
            "SELECT id FROM zeros QUALIFY count(*) OVER (PARTITION BY @) = 3",
            "SELECT id FROM zeros JOIN (SELECT DISTINCT @ FROM zeros) AS d USING (@)",
            "SELECT id FROM zeros WHERE @ IN (SELECT @ FROM zeros WHERE id = 1)",
        ]
        for operator in ["UNION", "INTERSECT", "EXCEPT", "EXCEPT ALL"]:
            queries.append(f"SELECT @ FROM zeros WHERE id <> 1 {operator} SELECT @ FROM zeros WHERE id IN (1, 2)")
        counts = " UNION ALL ".join(f"SELECT {n} AS n, count(*) AS c FROM ({query})" for n, query in enumerate(queries))
        for name in "sl":
            query = counts.replace("@", name) + " ORDER BY n"
            done = self.sheaf("sql - --table zeros=zeros.parquet --workers 2 -o arrow", given=query.encode())
            found = pa.ipc.open_stream(done.stdout).read_all()["c"].to_pylist()
            self.assertEqual(found, [count for _, count in duckdb.sql(query).fetchall()], name)

    def test_map_keys_can_be_computed_or_of_another_width(self):
        names = pa.array([[(1, "a"), (0, "b")], [(1, None)], None, []] * 50, pa.map_(pa.int8(), pa.string()))
        rows = self.rows.append_column("names", names)
        pq.write_table(rows, self.folder / "maps.parquet")
        sql = "SELECT id, names[1] AS a, names[id * 64] AS b, counts[names[person_id]] AS c FROM t ORDER BY id"
        expected = pa.table(duckdb.from_arrow(rows).query("t", sql)).to_pylist()
        self.assertEqual(self.sheaf_reads("maps.parquet", sql), expected)

    def test_lists_of_integers_keep_their_width_in_sparks_dialect(self):
        rows = pa.table({"a": pa.array([[7, None]], pa.list_(pa.int32()))})
        pq.write_table(rows, self.folder / "narrow.parquet")
        pyarrow.feather.write_feather(rows, self.folder / "narrow.arrow")
        write_deltalake(self.folder / "narrow", rows)
        tables = "--table p=narrow.parquet --table f=narrow.arrow --table d=narrow"
        for dialect, element in [("spark", pa.int32()), ("default", pa.int64())]:
            query = b"SELECT p.a AS p, f.a AS f, d.a AS d FROM p CROSS JOIN f CROSS JOIN d"
            done = self.sheaf(f"sql - {tables} --dialect {dialect} --workers 1 -o arrow", given=query)
            for values in pa.ipc.open_stream(done.stdout).read_all().columns:
                self.assertEqual((values.type.value_type, values.to_pylist()), (element, [[7, None]]))

    def test_delta_writes(self):
        self.sheaf_writes("written", self.rows, format="delta")
        self.assertEqual(self.peer_reads("written"), self.rows.to_pylist())

    def test_delta_column_mapping_of_nested_fields(self):
        def mapped(name, kind, physical_name, number):
            mapping = {"delta.columnMapping.physicalName": physical_name, "delta.columnMapping.id": number}
            return column(name, kind, **mapping)

        # The two fields have swapped their names.
        struct = {"type": "struct", "fields": [mapped("a", "long", "b", 3), mapped("b", "long", "a", 4)]}
        settings = {"delta.columnMapping.mode": "name", "delta.columnMapping.maxColumnId": "4"}
        self.create("mapped", [mapped("id", "long", "id", 1), mapped("s", struct, "s", 2)], 5, 2, settings=settings)
        file = self.folder / "mapped/part.parquet"
        pq.write_table(pa.table({"id": [1], "s": [{"a": 10, "dropped": 0, "b": 20}]}), file)
        add = {"path": file.name, "size": file.stat().st_size, "modificationTime": 0, "dataChange": True}
        self.commit("mapped", {"add": {**add, "partitionValues": {}}})
        self.assertEqual(self.head("mapped"), [{"id": 1, "s": {"a": 20, "b": 10}}])

    def test_profiles_cover_fields_and_lengths(self):
        missing = {entry["name"]: entry["missing"] for entry in self.ask("data profile rows.parquet")["columns"]}
        self.assertEqual(missing["person.age"], self.rows.flatten()["person.age"].null_count)
        self.assertEqual(missing["length(tags)"], self.rows["tags"].null_count)


def list_tags(table):
    return [[tag for tag in tags or [] if tag] for tags in table["tags"].to_pylist()]


class NestedModels(ScoringCase):
    def check_step(self, name, step, encode):
        """Trains a linear model on encoded tags and nested scalars, and compares it with scikit-learn's."""
        scalars = "coalesce(person['age'], 0) AS age, coalesce(counts['a'], 0) AS a, person_id"
        rows = generate(150, 2)
        rows = rows.append_column("y", [np.random.default_rng(3).normal(size=len(rows))])
        pq.write_table(rows, self.folder / "train.parquet")
        self.write(
            name,
            tables={"rows": "train.parquet"},
            prepare=f"SELECT id, y, tags, {scalars} FROM rows",
            columns={"target": "y", "key": "id"},
            features=[step],
            train={"algorithm": "linear_regression", "l2": 1e-9, "tolerance": 1e-10},
            publish={"model": name},
        )
        self.sheaf(f"run {name}.yaml --workers 1")
        numbers = duckdb.from_arrow(rows).query("t", f"SELECT {scalars} FROM t ORDER BY id").fetchall()
        design = np.column_stack([encode(list_tags(rows)), numbers])
        predictions = self.predict(name, "train.parquet")
        expected = LinearRegression().fit(design, rows["y"].to_numpy()).predict(design)
        np.testing.assert_allclose(predictions, expected, atol=1e-3)
        return rows.drop_columns("y"), predictions

    def test_tf_idf(self):
        vectorizer = TfidfVectorizer(analyzer=lambda tags: [tag.lower() for tag in tags])
        # Like a null text, a null list does not count as a document.
        vectorizer.fit(list_tags(generate(150, 2).select(["tags"]).drop_null()))
        self.check_step("weighted", {"tf_idf": "tags"}, lambda lists: vectorizer.transform(lists).toarray())

    def test_hash(self):
        def encode(lists):
            strings = [[f"tags={tag}" for tag in tags] for tags in lists]
            return FeatureHasher(3, input_type="string").transform(strings).toarray()

        self.check_step("hashed", {"hash": {"columns": "tags", "size": 3}}, encode)

    def test_multi_hot_at_every_entry_point(self):
        rows, expected = self.check_step("tagged", {"multi_hot": "tags"}, MultiLabelBinarizer().fit_transform)
        write_json(rows, self.folder / "new.jsonl")
        np.testing.assert_array_equal(self.predict("tagged", "new.jsonl"), expected)
        np.testing.assert_array_equal(self.pipe("tagged", rows), expected)
        records = to_records(rows)
        np.testing.assert_array_equal(self.pipe("tagged", pa.Table.from_pylist(records)), expected)
        with self.served("tagged") as url:
            np.testing.assert_array_equal(self.invoke(url, "tagged", json={"dataframe_records": records}), expected)
            np.testing.assert_array_equal(self.invoke(url, "tagged", data=stream(rows), headers=ARROW), expected)
            texts = {name: [json.dumps(record[name]) for record in records] for name in records[0]}
            csv = {"data": pl.DataFrame(texts).write_csv(), "headers": {"Content-Type": "text/csv"}}
            np.testing.assert_array_equal(self.invoke(url, "tagged", **csv), expected)
            for person, message in [({"agee": 3}, "`agee` but no `age`"), ({"age": 0.5}, "row 2"), ([], "row 2")]:
                body = {"dataframe_records": [records[0], {**records[1], "person": person}]}
                self.assertIn(message, self.post(f"{url}/models/tagged/invocations", 400, json=body).text)
