"""The tables of the comparisons with Spark. After changing them, record all answers again."""

import random
from datetime import date, datetime
from decimal import Decimal
from math import inf, nan

import pyarrow as pa
import pyarrow.parquet as pq

DAYS = "2024-01-31 2024-02-29 1969-12-31 2021-01-03 2018-12-31 1900-03-01 2023-11-30"
# The second time is skipped in New York, and the third occurs twice in Berlin.
TIMES = """2024-01-31T12:34:56.789012 2024-03-10T02:30:00 2023-10-29T02:30:00.500 1969-12-31T23:59:59.999999
           2021-01-03T00:00:00 2150-07-01T18:05:09.010 2024-02-29T12:34:56"""
TABLES = ["t", "u", "nans"]
ZONES = "UTC America/New_York Europe/Berlin +05:30 Australia/Lord_Howe PST GMT-3"
DOCUMENTS = ['{"a":1,"b":{"c":"x"},"d":[1,2]}', "{}", '{"a":null}', '[{"a":2}]', "{bad", '{"a":"é","d":[]}', ""]
MAPS = [{"a": 1, "b": 2}, {}, {"a": None}, {"z": -1, "a": 0}, {"": 5}, {"b": 7}, {"é": 3}]
STRUCTS = [(1, "a"), (None, None), (1, None), (-2, ""), (None, "b"), (1, "a"), (3, "é")]


def create_columns():
    """Returns the type and seven values of each column of `t`. The eighth row is null."""
    days, times = list(map(date.fromisoformat, DAYS.split())), list(map(datetime.fromisoformat, TIMES.split()))
    decimals = list(map(Decimal, ["1.005", "-2.5", "0", "9999999.999", "0.125", "-0.004", "15"]))
    words = [["b", "a"], [], [None], ["a", None, "a"], [""], ["é", "Z"], ["x y"]]
    return {
        "k": (pa.int32(), [1, 1, 1, 2, 2, 3, None]),
        "i": (pa.int32(), [7, -7, 0, 25, -1250, 65, 40000]),
        "n": (pa.int32(), [2, -1, 0, 1, -3, 5, 3]),
        "l": (pa.int64(), [1700000000, -1, 0, 255, -2500000000, 86399, 4294967297]),
        "x": (pa.float64(), [0.5, -2.5, -0.0, nan, inf, 1234.5678, -1.0]),
        "y": (pa.float64(), [2.675, -0.5, 0.0, 1.0, 0.125, -1234567.891, 1e-5]),
        "f": (pa.float32(), [1.5, -0.1, 0.0, 2.675, 100.0, -3.5, 0.25]),
        "m": (pa.decimal128(10, 3), decimals),
        "s": (pa.string(), ["Hello wORLD", "", "  a,b,,c, ", "ßé日本😀x", "a1-22\tb333\n", "aaaa", "Tymczak o'neil"]),
        "p": (pa.string(), ["l", "", ",", "本", None, "aa", ""]),
        "num": (pa.string(), ["1", "-2", "0", " 12 ", "007", "+3", "100"]),
        "b": (pa.bool_(), [True, False, True, None, False, True, False]),
        "bin": (pa.binary(), [b"Spark", b"", b"\x00\x01", b"\xff\xfe\x80", b"abcd", b"x" * 61, "é".encode()]),
        "d": (pa.date32(), days),
        "e": (pa.date32(), days[1:] + days[:1]),
        "ts": (pa.timestamp("us", "UTC"), times),
        "ts2": (pa.timestamp("us", "UTC"), times[-1:] + times[:-1]),
        "ntz": (pa.timestamp("us"), times),
        "zone": (pa.string(), ZONES.split()),
        "a": (pa.list_(pa.int32()), [[3, 1, 2], [], [None], [1, None, 1], [-5], [0, 7, 7, 2], [2, 3]]),
        "words": (pa.list_(pa.string()), words),
        "mp": (pa.map_(pa.string(), pa.int32()), [list(entries.items()) for entries in MAPS]),
        "st": (pa.struct({"x": pa.int32(), "y": pa.string()}), STRUCTS),
        "js": (pa.string(), DOCUMENTS),
    }


def write_tables(folder, seed=None):
    """Writes `t`, `u` and `nans`. With a seed, `t` gets 200 more rows, which combine its values at random."""
    extra, generator = 0 if seed is None else 200, random.Random(seed)
    t = {"id": pa.array(range(1, 9 + extra), pa.int32())}
    for name, (kind, values) in create_columns().items():
        t[name] = pa.array([*values, None, *generator.choices([*values, None], k=extra)], kind)
    u = {
        "k": pa.array([1, 1, 2, 4, None], pa.int32()),
        "v": pa.array([10, 20, None, -40, 50], pa.int32()),
        "name": ["a", "b", "a", None, ""],
    }
    pq.write_table(pa.table(t), folder / "t.parquet")
    pq.write_table(pa.table(u), folder / "u.parquet")
    nans = {"x": [nan, -nan, 0.0, -0.0, 1.0, None], "y": [-nan, nan, -0.0, 2.0, nan, 1.0], "id": range(6)}
    pq.write_table(pa.table(nans), folder / "nans.parquet", use_dictionary=False)
