"""ORC files from Spark have Spark's dates and times in any time zone, and random damage never ends the process."""

import random

import test_orc
from pyarrow import orc
from pyspark.sql import SparkSession
from test_file_formats import FormatCase

DAYS = ["0001-01-01", "1000-03-01", "1582-10-04", "1582-10-15", "1850-07-01", "1969-07-20", "2026-07-01", "9999-07-31"]


class OrcFiles(FormatCase):
    def test_dates_and_times_from_spark(self):
        builder = SparkSession.builder.master("local[1]").config("spark.ui.enabled", "false")
        spark = builder.config("spark.driver.host", "127.0.0.1").getOrCreate()
        self.addCleanup(spark.stop)
        times, zones = [f"{day} 12:34:56.789012" for day in DAYS], spark._jvm.java.util.TimeZone
        values = ", ".join(f"(DATE '{time[:10]}', TIMESTAMP '{time}', TIMESTAMP_NTZ '{time}')" for time in times)
        for zone, codec in [("UTC", "zstd"), ("America/Los_Angeles", "lzo"), ("GMT+08:00", "snappy")]:
            with self.subTest(zone):
                zones.setDefault(zones.getTimeZone(zone))
                spark.conf.set("spark.sql.session.timeZone", zone)
                spark.sql(f"VALUES {values} AS t (d, local, ntz)").write.orc(
                    str(self.folder / codec), compression=codec
                )
                rows, _ = self.query("SELECT * FROM t ORDER BY d", codec)
                self.assertEqual([list(map(str, row.values())) for row in rows], [[t[:10], t, t] for t in times])

    def test_random_damage(self):
        rng, path = random.Random(49), self.folder / "damaged.orc"
        for codec in ["uncompressed", "zlib", "snappy", "lz4", "zstd"]:
            orc.write_table(test_orc.make_table(rng, 0, 20), path, compression=codec, dictionary_key_size_threshold=1)
            whole = path.read_bytes()
            for _ in range(60):
                content = bytearray(whole)
                content[rng.randrange(len(whole))] = rng.randrange(256)
                path.write_bytes(content)
                # ORC has no checksums, so some damage only changes a value.
                self.sheaf("data head damaged.orc", codes=(0, 1, 2, 3))
