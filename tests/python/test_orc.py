"""ORC files are read as pyarrow reads them, and damaged ones give errors."""

import datetime
import decimal
import random
import zlib

import numpy as np
import pyarrow as pa
from pyarrow import orc
from test_file_formats import FormatCase


def make_table(rng, first, rows):
    def column(draw, kind):
        return pa.array([None if rng.random() < 0.2 else draw() for _ in range(rows)], kind)

    def integers(bits):
        # Rare outliers make the writer choose the patched encoding.
        return lambda: rng.choice([-(2**bits), 2**bits - 1]) if rng.random() < 0.02 else rng.randrange(-9, 99)

    def time():
        fraction = rng.choice([0, 1, 1000, 500_000, rng.randrange(10**6)])
        return datetime.datetime(rng.choice([1, 1500, 1969, 1970, 2026, 9999]), 7, 4, 1, 2, 3, fraction)

    def vector():
        return [0.5] * (300 if rng.random() < 0.02 else rng.randrange(4))

    return pa.table(
        {
            "id": range(first, first + rows),
            **{f"i{bits}": column(integers(bits - 1), f"int{bits}") for bits in (8, 16, 32, 64)},
            "x": column(rng.random, pa.float64()),
            "flag": column(lambda: rng.random() < 0.5, pa.bool_()),
            "text": column(lambda: "é" * rng.randrange(9), pa.string()),
            "price": column(lambda: decimal.Decimal(rng.randrange(-(10**20), 10**20)) / 100, pa.decimal128(24, 2)),
            "day": column(lambda: time().date(), pa.date32()),
            "local": column(time, pa.timestamp("us")),
            "instant": column(time, pa.timestamp("us", "UTC")),
            "vector": column(vector, pa.list_(pa.float64())),
        }
    )


class OrcFiles(FormatCase):
    def test_all_codecs_and_versions_in_a_partitioned_directory(self):
        rng, expected = random.Random(49), []
        for number, codec in enumerate(["uncompressed", "zlib", "snappy", "lz4", "zstd"]):
            table = make_table(rng, len(expected), 700)
            options = {"file_version": ["0.12", "0.11"][number % 2], "dictionary_key_size_threshold": number / 4}
            path = self.put(f"parts/codec={codec}/part.orc", b"")
            orc.write_table(table, path, compression=codec, stripe_size=1, batch_size=300, **options)
            expected += [row | {"codec": codec} for row in table.to_pylist()]
        orc.write_table(table.slice(0, 0), self.put("parts/codec=zlib/empty.orc", b""))
        self.put("parts/notes.xlsx", b"PK")
        self.assertEqual(self.query("SELECT * FROM t ORDER BY id", "parts")[0], expected)
        self.assertEqual(self.query("SELECT count(*) AS n FROM t WHERE codec = 'zlib'", "parts")[0], [{"n": 700}])

    def test_timestamps_within_nested_columns(self):
        times = [datetime.datetime(1960 + 9 * n, 1, 2, 3, 4, 5, 1001 * n) for n in range(4)]
        table = pa.table(
            {
                "id": range(4),
                "visit": [{"at": times[1]}, None, {"at": None}, {"at": times[2]}],
                "times": [times, [], None, [None, times[3]]],
                "seen": pa.array([None, [("a", times[1])], [], [("b", None)]], pa.map_(pa.utf8(), pa.timestamp("us"))),
            }
        )
        orc.write_table(table, self.folder / "nested.orc")
        self.assertEqual(self.query("SELECT * FROM t ORDER BY id", "nested.orc")[0], table.to_pylist())

    def test_tasks_share_the_stripes_of_a_file(self):
        rows = 30_000
        table = pa.table({"id": np.arange(rows), "padding": ["x" * 500] * rows})
        orc.write_table(table, self.folder / "large.orc", stripe_size=1 << 20)
        line, query = "sql --table t=large.orc --workers 1 --threads 3", b"SELECT count(id), sum(id) FROM t"
        self.assertIn(b"3 groups", self.sheaf(f"{line} --explain", given=query).stdout)
        answer = self.sheaf(f"{line} -o csv", given=query).stdout.decode()
        self.assertEqual(answer.split()[-1], f"{rows},{sum(range(rows))}")

    def test_a_chunk_may_not_expand_beyond_the_largest_block(self):
        zeros = bytes(9 << 20)
        for codec, chunk in [(1, zlib.compress(zeros, wbits=-15)), (5, pa.compress(zeros, "zstd", asbytes=True))]:
            footer = (2 * len(chunk)).to_bytes(3, "little") + chunk
            postscript = bytes([0x08, len(footer) % 128 + 128, len(footer) // 128, 0x10, codec])
            self.put("expanding.orc", b"ORC" + footer + postscript + bytes([len(postscript)]))
            self.assertIn("compressed stream is damaged", self.error("data schema expanding.orc"))

    def test_damage_is_an_error(self):
        path = self.folder / "damaged.orc"
        orc.write_table(pa.table({"v": [[1.0] * length for length in (1, 3, 2, 200, 5, 170, 9)]}), path)
        whole, lengths = path.read_bytes(), bytes([0x4E, 6, 1, 3, 2, 200, 5, 170, 9])
        for content, message in [
            (whole[: len(whole) // 2], "not readable as ORC"),
            (b"a,b\n1,2\n", "footer is missing"),
            # The list becomes its own element type.
            (whole.replace(b"\x08\x0a\x12\x01\x02", b"\x08\x0a\x12\x01\x01"), "do not form a tree"),
            # The lengths become seven times 2 ** 40.
            (whole.replace(lengths, b"\x3c" + (2**40).to_bytes(8, "big")), "elements in one ORC stripe"),
        ]:
            with self.subTest(message):
                self.assertNotEqual(content, whole)
                path.write_bytes(content)
                self.assertIn(message, self.error("data head damaged.orc"))
