"""Seeded synthetic datasets.

A table has the features `x0`, `x1` and so on, the split column `part`, and `label` unless it is unsupervised. The table
of a recommender has `user` and `item` instead of features, and that of a text model has `text`.
"""

import math
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import numpy as np
import polars as pl
import pyarrow.parquet as pq
from numpy.random import Generator
from numpy.typing import NDArray

Array = NDArray[Any]
SEED = 7
CLASSES = 10
MIN_ROWS = 2_000
MAX_ROW_GROUP = 131_072
# The number of levels in each categorical column of `claims`.
RATING_FACTORS = {"fuel": 2, "area": 6, "brand": 11, "power": 12, "region": 22, "occupation": 40}
TASTE_RANK = 8
TEST_USERS = 3_000
PARTITIONS = 8
SMALL_FILE_ROWS = 100
CUSTOMERS = 50_000
# The number of values in each string column of `clicks`.
CLICK_CATEGORIES = {f"x{13 + index}": round(size) for index, size in enumerate(np.geomspace(10, 100_000, 26))}


@dataclass(frozen=True)
class Dataset:
    generator: Callable[[Generator, int], pl.DataFrame]
    train_rows: int
    format: str = "parquet"
    # One file, or a directory with the Hive partitions `day=N` or with files of `SMALL_FILE_ROWS` rows.
    layout: Literal["file", "partitions", "small-files"] = "file"
    # Generates a table of fixed size, which is joined to the rows on its first column.
    lookup: Callable[[], pl.DataFrame] | None = None
    has_test_rows: bool = True

    def count_rows(self, scale: float) -> int:
        """Returns the number of all rows. Every tenth one is a test row, unless the generator writes `part`."""
        rows = max(MIN_ROWS, round(self.train_rows * scale))
        # The two ranks of DistributedDataParallel need the same number of rows.
        return rows * 10 // 9 if self.has_test_rows else rows - rows % 2

    def file_name(self, scale: float) -> str:
        stem = f"{self.generator.__name__}-{self.count_rows(scale)}"
        return f"{stem}.{self.format}" if self.layout == "file" else f"{stem}-{self.format}-{self.layout}"

    def generate(self, directory: Path, scale: float) -> None:
        """Writes the file or directory atomically, unless it exists."""
        path, rows = directory / self.file_name(scale), self.count_rows(scale)
        if path.exists():
            return
        part = pl.when(pl.int_range(rows) % 10 == 9).then(pl.lit("test")).otherwise(pl.lit("train"))
        table = self.generator(np.random.default_rng(SEED), rows)
        if self.has_test_rows and "part" not in table:
            table = table.with_columns(part=part)
        if self.lookup:
            self.write_file(self.lookup(), locate_lookup(path))
        partial = path.with_suffix(".partial")
        if self.layout == "file":
            self.write_file(table, partial)
        else:
            self.write_directory(table, partial)
        partial.rename(path)

    def write_file(self, table: pl.DataFrame, path: Path) -> None:
        if self.format == "csv":
            table.write_csv(path)
        else:
            discrete = [name for name, dtype in table.schema.items() if not dtype.is_float() and name != "id"]
            pq.write_table(table.to_arrow(), path, row_group_size=MAX_ROW_GROUP, use_dictionary=discrete)

    def write_directory(self, table: pl.DataFrame, directory: Path) -> None:
        if directory.exists():
            shutil.rmtree(directory)
        is_partitioned = self.layout == "partitions"
        file_rows = math.ceil(len(table) / PARTITIONS) if is_partitioned else SMALL_FILE_ROWS
        for index, rows in enumerate(table.iter_slices(file_rows)):
            parent = directory / f"day={index}" if is_partitioned else directory
            parent.mkdir(parents=True, exist_ok=True)
            self.write_file(rows, parent / f"{index:06}.{self.format}")


def locate_lookup(rows: Path) -> Path:
    return rows.with_stem(f"{rows.stem}-lookup")


def to_frame(columns: Array) -> pl.DataFrame:
    return pl.DataFrame({f"x{index}": column for index, column in enumerate(columns)})


def sample_labels(random: Generator, log_odds: Array) -> pl.Series:
    return pl.Series((random.logistic(size=len(log_odds)) < log_odds).astype(np.int8))


def dense(random: Generator, rows: int) -> pl.DataFrame:
    """Returns 28 floats that, like those of the HIGGS data, are partly correlated and partly skewed."""
    # The weights are drawn first, so that tables of all sizes have the same distribution.
    weights = random.normal(0, 0.25, 28).astype(np.float32)
    x = random.standard_normal((28, rows), dtype=np.float32)
    x[21:] = 0.52 * (x[:7] + x[7:14] + x[14:21]) + 0.43 * x[21:]
    x[::3] = np.exp(0.5 * x[::3])
    log_odds = weights @ x + 0.5 * x[1] * x[2] + 0.5 * np.sin(2 * x[4])
    return to_frame(x).with_columns(label=sample_labels(random, log_odds))


def keyed(random: Generator, rows: int) -> pl.DataFrame:
    """Returns the rows of `dense` with the key `id`."""
    return dense(random, rows).with_columns(id=pl.int_range(rows))


def validated(random: Generator, rows: int) -> pl.DataFrame:
    """Returns the rows of `dense`, of which a tenth are validation rows."""
    parts = np.array(["train"] * 8 + ["validation", "test"])
    return dense(random, rows).with_columns(part=pl.Series(parts[np.arange(rows) % 10]))


def sample(random: Generator, rows: int) -> pl.DataFrame:
    """Returns 20 features of `dense`. At any scale, the first 1,000 rows are training rows and the others test rows."""
    part = pl.Series(np.where(np.arange(rows) < 1_000, "train", "test"))
    return dense(random, rows).select(*(f"x{index}" for index in range(20)), "label", part=part)


def wide(random: Generator, rows: int) -> pl.DataFrame:
    """Returns 500 floats, of which 23 are informative."""
    weights = random.normal(0, 0.4, 20)
    x = random.standard_normal((500, rows), dtype=np.float32)
    log_odds = weights @ x[:20] + x[20] * x[21] + np.sin(2 * x[22])
    return to_frame(x).with_columns(label=sample_labels(random, log_odds))


def sample_categories(random: Generator, rows: int, columns: int, cardinality: int) -> tuple[Array, pl.Series]:
    """Returns category codes with power-law frequencies, and labels."""
    effects = random.normal(0, 0.35, (columns, cardinality))
    frequency = np.arange(1, cardinality + 1) ** -0.6
    codes = random.choice(cardinality, (columns, rows), p=frequency / frequency.sum()).astype(np.int32)
    return codes, sample_labels(random, np.take_along_axis(effects, codes, axis=1).sum(axis=0))


def categories(random: Generator, rows: int) -> pl.DataFrame:
    """Returns ten columns with the integer codes of 1,000 categories each."""
    codes, labels = sample_categories(random, rows, 10, 1_000)
    return to_frame(codes).with_columns(label=labels)


def one_hot(random: Generator, rows: int) -> pl.DataFrame:
    """Returns 500 indicator columns for ten variables with 50 categories each, so 2% of the values are 1."""
    codes, labels = sample_categories(random, rows, 10, 50)
    indicators = np.array([column == code for column in codes for code in range(50)], dtype=np.int8)
    return to_frame(indicators).with_columns(label=labels)


def sample_strings(random: Generator, rows: int, cardinality: int, exponent: float = 0.6) -> pl.Series:
    """Returns strings of eight characters with power-law frequencies."""
    values = pl.Series([f"v{number:07x}" for number in random.choice(16**7, cardinality, replace=False)])
    frequency = np.arange(1, cardinality + 1) ** -exponent
    return values.gather(random.choice(cardinality, rows, p=frequency / frequency.sum()))


def sample_log_odds(random: Generator, features: pl.DataFrame, deviation: float) -> Array:
    """Returns the sum of a random effect of each string and a random multiple of each number."""
    log_odds = np.zeros(len(features))
    for column in features:
        if column.dtype == pl.String:
            log_odds += random.normal(0, deviation, column.n_unique())[column.rank("dense").to_numpy() - 1]
        else:
            log_odds += random.normal(0, deviation) * column.to_numpy()
    return log_odds


def customers() -> pl.DataFrame:
    """Returns the unique string key `customer`, two floats, and strings with 300 and 2,000 values."""
    random = np.random.default_rng(SEED + 1)
    keys = [f"customer-{number:09}" for number in random.choice(10**9, CUSTOMERS, replace=False)]
    floats = {name: random.standard_normal(CUSTOMERS, dtype=np.float32) for name in ("x8", "x9")}
    strings = {name: sample_strings(random, CUSTOMERS, size) for name, size in (("x10", 300), ("x11", 2_000))}
    return pl.DataFrame({"customer": keys} | floats | strings)


def orders(random: Generator, rows: int) -> pl.DataFrame:
    """Returns six floats, strings with 1,000 and 20,000 values, and the key of one of the `customers`."""
    buyers = customers()[random.integers(CUSTOMERS, size=rows)]
    features = to_frame(random.standard_normal((6, rows), dtype=np.float32)).with_columns(
        x6=sample_strings(random, rows, 1_000), x7=sample_strings(random, rows, 20_000)
    )
    log_odds = sample_log_odds(random, features.hstack(buyers.drop("customer")), 0.35)
    return features.with_columns(buyers["customer"], label=sample_labels(random, log_odds))


def order_updates(random: Generator, rows: int) -> pl.DataFrame:
    """Returns versions of orders over 30 days, each at its own time. About a fifth are replaced by a later one."""
    start = np.datetime64("2026-01-01", "ms")
    columns = {
        "order_id": random.integers(2 * rows, size=rows),
        "updated": start + random.permutation(rows) * np.timedelta64(30 * 86_400_000 // rows, "ms"),
        "customer": customers()["customer"].gather(random.integers(CUSTOMERS, size=rows)),
        "product": sample_strings(random, rows, 20_000),
        "quantity": random.integers(1, 20, size=rows),
        "amount": random.integers(100_000, size=rows) / 100,
        "note": pl.Series(["gift", "call, then ring", None]).gather(random.integers(3, size=rows)),
    }
    return pl.DataFrame(columns)


def clicks(random: Generator, rows: int) -> pl.DataFrame:
    """Returns 13 floats and the 26 strings of `CLICK_CATEGORIES`."""
    strings = {name: sample_strings(random, rows, size, 1.1) for name, size in CLICK_CATEGORIES.items()}
    features = to_frame(random.standard_normal((13, rows), dtype=np.float32)).with_columns(**strings)
    return features.with_columns(label=sample_labels(random, sample_log_odds(random, features, 0.25)))


def multiclass(random: Generator, rows: int) -> pl.DataFrame:
    """Returns the features of `dense` with ten classes."""
    weights = random.normal(0, 0.25, (CLASSES, 28))
    features = dense(random, rows).drop("label")
    x = features.to_numpy().T
    scores = weights @ x + 0.3 * x[:CLASSES] * x[CLASSES : 2 * CLASSES] + random.gumbel(size=(CLASSES, rows))
    return features.with_columns(label=pl.Series(scores.argmax(axis=0).astype(np.int8)))


def signals(random: Generator, rows: int) -> pl.DataFrame:
    """Returns 256 floats, of which the first ten are the logits of the classes."""
    x = random.standard_normal((256, rows), dtype=np.float32)
    scores = x[:CLASSES] + random.gumbel(size=(CLASSES, rows))
    return to_frame(x).with_columns(label=pl.Series(scores.argmax(axis=0)))


def blobs(random: Generator, rows: int) -> pl.DataFrame:
    """Returns 32 floats around 100 centers. The clusters overlap, so that k-means does not converge early."""
    centers = random.normal(0, 0.7, (32, 100)).astype(np.float32)
    return to_frame(centers[:, random.integers(100, size=rows)] + random.standard_normal((32, rows), dtype=np.float32))


def heavy_tails(random: Generator, rows: int) -> pl.DataFrame:
    """Returns the features of `dense` with a linear target, whose noise is Student's t with two degrees of freedom."""
    weights = random.normal(0, 0.5, 28).astype(np.float32)
    features = dense(random, rows).drop("label")
    target = features.to_numpy() @ weights + random.standard_t(2, rows)
    return features.with_columns(label=pl.Series(target.astype(np.float32)))


def monotone(random: Generator, rows: int) -> pl.DataFrame:
    """Returns one float, and a noisy target that increases with it at a varying rate."""
    x, noise = random.standard_normal((2, rows), dtype=np.float32)
    return pl.DataFrame({"x0": x, "label": x + np.sin(3 * x) / 3 + 0.5 * noise})


def documents(random: Generator, rows: int) -> pl.DataFrame:
    """Returns texts of about 100 words, each a mixture of a few of 20 topics over 2,000 terms."""
    topics, terms = 20, np.array([f"w{index}" for index in range(2_000)])
    frequencies = random.dirichlet(np.full(len(terms), 0.1), topics)
    mixtures = random.dirichlet(np.full(topics, 0.1), rows)
    texts = [" ".join(random.choice(terms, random.poisson(100), p=mixture @ frequencies)) for mixture in mixtures]
    return pl.DataFrame({"text": texts})


def reviews(random: Generator, rows: int) -> pl.DataFrame:
    """Returns texts of 60 words out of 50,000, whose frequencies follow Zipf's law. Each word affects the label."""
    terms = pl.Series([f"w{index}" for index in range(50_000)])
    effects, frequency = random.normal(0, 0.25, len(terms)), 1 / np.arange(1, len(terms) + 1)
    words = random.choice(len(terms), (rows, 60), p=frequency / frequency.sum())
    log_odds = effects[words].sum(axis=1)
    texts = terms.gather(words.ravel()).reshape(words.shape).arr.join(" ")
    return pl.DataFrame({"text": texts, "label": sample_labels(random, log_odds - log_odds.mean())})


def claims(random: Generator, rows: int) -> pl.DataFrame:
    """Returns insurance policies with ten floats, the codes of `RATING_FACTORS`, `log_exposure` and claim counts."""
    weights = random.normal(0, 0.12, 10)
    effects = {name: random.normal(0, 0.2, levels) for name, levels in RATING_FACTORS.items()}
    x = random.standard_normal((10, rows), dtype=np.float32)
    x[5:] = 0.6 * x[:5] + 0.8 * x[5:]
    x[::3] = np.exp(0.5 * x[::3])
    codes = {}
    for name, levels in RATING_FACTORS.items():
        frequency = np.arange(1, levels + 1) ** -0.8
        codes[name] = random.choice(levels, rows, p=frequency / frequency.sum()).astype(np.int32)
    log_exposure = np.log(np.minimum(random.uniform(0.02, 1.4, rows), 1)).astype(np.float32)
    log_rate = weights @ x + sum(effects[name][codes[name]] for name in codes) - 1.8
    counts = random.poisson(np.exp(log_rate + log_exposure)).astype(np.int32)
    return to_frame(x).hstack(pl.DataFrame(codes | {"log_exposure": log_exposure, "label": counts}))


def sample_interactions(random: Generator, rows: int) -> tuple[pl.DataFrame, Array]:
    """Returns distinct pairs of `user` and `item` in random order, and how much the user likes the item.

    There is a user for every 80 rows and an item for every 400. User activity is log-normal, item popularity follows a
    power law, and users tend to choose items that they like. The IDs are not consecutive.
    """
    users, items, candidates = max(200, rows // 80), max(1_000, rows // 400), 5 * rows
    activity, popularity = random.lognormal(0, 0.9, users), 1 / (np.arange(items) + 20)
    user = np.repeat(np.arange(users, dtype=np.int32), random.multinomial(candidates, activity / activity.sum()))
    item = random.choice(items, candidates, p=popularity / popularity.sum()).astype(np.int32)
    affinity = np.zeros(candidates, dtype=np.float32)
    for _ in range(TASTE_RANK):
        taste, trait = (random.standard_normal(size, dtype=np.float32) for size in (users, items))
        affinity += taste[user] * trait[item] / TASTE_RANK**0.5
    chosen = np.flatnonzero(random.logistic(size=candidates) < 3 * affinity - 1.5)
    _, distinct = np.unique(user[chosen].astype(np.int64) * items + item[chosen], return_index=True)
    chosen = random.choice(chosen[distinct], rows, replace=False)
    # Spark needs IDs that fit in 32 bits.
    user_ids, item_ids = (random.choice(2**31 - 1, size, replace=False).astype(np.int32) for size in (users, items))
    return pl.DataFrame({"user": user_ids[user[chosen]], "item": item_ids[item[chosen]]}), affinity[chosen]


def ratings(random: Generator, rows: int) -> pl.DataFrame:
    """Returns ratings from 0.5 to 5 in steps of 0.5."""
    pairs, affinity = sample_interactions(random, rows)
    stars = np.round(2 * (2.5 + affinity + random.normal(0, 0.5, rows))) / 2
    return pairs.with_columns(label=pl.Series(stars.clip(0.5, 5).astype(np.float32)))


def plays(random: Generator, rows: int) -> pl.DataFrame:
    """Returns play counts. Only `TEST_USERS` users keep their test rows, so that training takes most of the time."""
    pairs, affinity = sample_interactions(random, rows)
    counts = pl.Series(1 + random.poisson(np.logaddexp(0, affinity)).astype(np.int32))
    is_train = pl.int_range(pl.len()) % 10 != 9
    table = pairs.with_columns(label=counts, part=pl.when(is_train).then(pl.lit("train")).otherwise(pl.lit("test")))
    # The IDs are random, so the smallest ones are a sample.
    return table.filter(is_train | (pl.col("user").rank("dense") <= TEST_USERS))
