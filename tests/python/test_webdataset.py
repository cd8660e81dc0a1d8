"""Tar shards as tables, compared with the files that Python's `tarfile` wrote."""

import gzip
import io
import json
import random
import shutil
import tarfile

import pyarrow as pa
import pyarrow.parquet as pq
from program import Case


def pack(files, format=tarfile.PAX_FORMAT):
    """Returns an archive of pairs of a name and a content. A content of `None` is a link."""
    with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w", format=format) as archive:
        for name, content in files:
            member = tarfile.TarInfo(name)
            if content is None:
                member.type, member.linkname = tarfile.SYMTYPE, "elsewhere"
            member.size = len(content or b"")
            archive.addfile(member, io.BytesIO(content or b""))
    return buffer.getvalue()


class Shards(Case):
    def write_shards(self, shards):
        shutil.rmtree(self.folder / "shards", ignore_errors=True)
        (self.folder / "shards").mkdir()
        for name, content in shards.items():
            (self.folder / "shards" / name).write_bytes(content)
        tables = {"t": {"path": "shards", "format": "webdataset"}}
        self.write("job", tables=tables, prepare="SELECT * FROM t", write={"prepared": "out", "mode": "overwrite"})

    def read(self):
        """Returns the rows in the order of their keys, and the warnings."""
        shutil.rmtree(self.folder / "out", ignore_errors=True)
        warnings = self.sheaf("run job.yaml").stderr.decode()
        return pq.read_table(self.folder / "out").sort_by("__key__").to_pylist(), warnings

    def test_files_with_one_key_form_a_row(self):
        generator = random.Random(1)
        # The rows fill several batches, and some names are too long for a plain header.
        expected = [
            {
                "__key__": f"v1.0/{index:04}" + "é" * (index % 7 == 0) * 90,
                "jpg": generator.randbytes(generator.choice([0, 511, 512, 513, 400_000])),
                "cls": index % 10,
                "json": json.dumps({"index": index}),
                "seg.png": generator.randbytes(9) if index % 3 == 2 else None,
            }
            for index in range(600)
        ]

        def list_files(rows):
            for row in rows:
                yield f"{row['__key__']}.JPG", row["jpg"]
                yield f"v1.0/._{row['cls']}.jpg", b"added by macOS"
                yield f"{row['__key__']}.cls", b"%d\n" % row["cls"]
                yield f"{row['__key__']}.json", row["json"].encode()
                if row["seg.png"]:
                    yield f"{row['__key__']}.seg.png", row["seg.png"]

        shards = {
            "0.tar": pack(list_files(expected[:400])),
            "1.tar.gz": gzip.compress(pack(list_files(expected[400:450]), tarfile.GNU_FORMAT), 1),
            "2.tar.zst": pa.compress(pack(list_files(expected[450:500])), "zstd", asbytes=True),
            "3.tar": pack(list_files(expected[500:550])) + pack(list_files(expected[550:])),
            "4.tar": pack([]),
            "0_stats.json": b"{}",
        }
        self.write_shards(shards)
        self.assertEqual(self.read()[0], expected)

    def test_skipped_and_separated_files_are_reported(self):
        files = [("a.txt", b"one"), ("b.txt", b"two"), ("c.txt", None), ("a.cls", b"cat")]
        self.write_shards({"0.tar": pack(files)})
        rows, warnings = self.read()
        found = {tuple(row.values()) for row in rows}
        self.assertEqual(found, {("a", "one", None), ("b", "two", None), ("a", None, "cat")})
        self.assertIn("are skipped, such as `c.txt`", warnings)
        self.assertIn("such as `a` are not adjacent", warnings)

    def test_a_bad_shard_is_named(self):
        whole = pack([("a.jpg", bytes(range(256)) * 8), ("b.jpg", b"x")], tarfile.GNU_FORMAT)
        for content, message in [
            *((whole[:length], "truncated") for length in (100, 1000, 2560, 3073)),
            (gzip.compress(whole)[:-9], "truncated"),
            (b"id,x\n1,2\n" * 100, "not readable as a tar archive"),
            (pack([("a.jpg", b"1"), ("a.JPG", b"2")]), "the row `a` has two values for `jpg`"),
            (pack([("a.txt", b"\xff")]), "`a.txt` is not UTF-8"),
            (pack((f"image.{index}.jpg", b"") for index in range(300)), "replace the dots within keys"),
        ]:
            with self.subTest(message=message, length=len(content)):
                self.write_shards({"0.tar": content})
                error = self.sheaf("run job.yaml", codes=(1, 2, 3)).stderr.decode()
                self.assertIn(message, " ".join(error.split()))
                self.assertIn("0.tar", error)

    def test_the_format_is_not_inferred(self):
        self.write_shards({"0.tar": pack([("a.txt", b"one")])})
        self.write("job", tables={"t": "shards"}, write={"prepared": "out"})
        self.assertIn(b"format: webdataset", self.sheaf("run job.yaml", codes=(2,)).stderr)
