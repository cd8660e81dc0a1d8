"""A model over every column type, and the same new rows in every format, for every way of scoring them."""

import io
import itertools
import json
import struct
from decimal import Decimal

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.feather
import pyarrow.parquet as pq
import requests
from program import Case, stream
from sklearn.linear_model import LinearRegression

# Integer division and the date functions give other results, or fail, unless the columns have their training types.
PREPARE = """
    SELECT * EXCLUDE (items, day, at, price), items / 4 AS packs, dayofyear(day) AS yearday, hour(at) AS hour,
        CAST(price AS DOUBLE) AS cost
    FROM rows
"""
FEATURES = [{"impute": {"columns": ["packs", "weight"], "strategy": "constant", "fill_value": 0}}]
FEATURES += [{"one_hot": {"columns": "shop", "drop": "first"}}]
SCHEMA = pa.schema(
    {
        "id": pa.int64(),
        "member": pa.bool_(),
        "floor": pa.int8(),
        "visits": pa.uint32(),
        "items": pa.int64(),
        "ratio": pa.float32(),
        "weight": pa.float64(),
        "price": pa.decimal128(9, 2),
        "shop": pa.string(),
        "day": pa.date32(),
        "at": pa.timestamp("us", "UTC"),
    }
)
ARROW = {"Content-Type": "application/vnd.apache.arrow.stream", "Accept": "application/json"}


def generate(rows, seed):
    """Returns rows with the types that pandas gives them, so `ratio` has more digits than a float32."""
    random = np.random.default_rng(seed)
    start = pd.Timestamp("2026-01-01", tz="UTC")
    frame = pd.DataFrame(
        {
            "id": np.arange(rows),
            "member": random.random(rows) < 0.5,
            "floor": random.integers(-3, 9, rows),
            "visits": random.integers(0, 500, rows),
            "items": random.integers(0, 40, rows).astype(float),
            "ratio": random.random(rows).round(9),
            "weight": random.normal(size=rows).round(9),
            "price": random.integers(1, 9999, rows) / 100,
            "shop": random.choice(["01067", "10115", "A7"], rows),
            "day": start.tz_localize(None) + pd.to_timedelta(random.integers(0, 300, rows), "D"),
            "at": start + pd.to_timedelta(random.integers(0, 10**7, rows), "s"),
        }
    )
    frame.loc[1::5, "items"] = np.nan
    frame.loc[2::7, "weight"] = np.nan
    return frame


def design(frame):
    """Returns the feature matrix, computed by pandas."""
    columns = [frame[name] for name in ["member", "floor", "visits", "price"]]
    columns += [frame["ratio"].astype("float32"), frame["weight"].fillna(0), (frame["items"] // 4).fillna(0)]
    columns += [frame["day"].dt.day_of_year, frame["at"].dt.hour, frame["shop"] == "10115", frame["shop"] == "A7"]
    return np.column_stack(columns).astype(float)


def with_training_types(frame):
    exact = frame.assign(price=frame["price"].map(lambda price: Decimal(str(price))), day=frame["day"].dt.date)
    return pa.Table.from_pandas(exact, preserve_index=False).cast(SCHEMA, safe=False).replace_schema_metadata()


def as_json_values(frame):
    return frame.assign(day=frame["day"].dt.strftime("%Y-%m-%d"), at=frame["at"].map(pd.Timestamp.isoformat))


def records(frame):
    """Returns the rows as dictionaries that leave out null fields, as Spark writes them."""
    rows = as_json_values(frame).to_dict("records")
    return [{name: value for name, value in row.items() if not pd.isna(value)} for row in rows]


def arrow_variants(frame):
    """Returns the rows as Arrow tables, with the types that different programs give them."""
    other = frame.assign(member=frame["member"].astype(int), shop=frame["shop"].astype("category"))
    other["at"] = other["at"].dt.tz_convert("Asia/Tokyo").dt.as_unit("ms")
    text = pd.read_csv(io.StringIO(frame.to_csv(index=False, na_rep=" ")), dtype=str).assign(id=frame["id"])
    frames = {"pandas": frame, "recoded": other, "text": text}
    tables = {name: pa.Table.from_pandas(rows, preserve_index=False) for name, rows in frames.items()}
    return {"exact": with_training_types(frame), **tables}


def binary_request(frame):
    """Returns the body and headers of an Open Inference request with binary tensors."""
    inputs, raw = [], b""
    for name, column in as_json_values(frame).items():
        datatype = {"b": "BOOL", "i": "INT64", "f": "FP64"}.get(column.dtype.kind, "BYTES")
        if datatype == "BYTES":
            data = b"".join(struct.pack("<I", len(text)) + text.encode() for text in column)
        else:
            data = column.to_numpy().tobytes()
        parameters = {"binary_data_size": len(data)}
        inputs.append({"name": name, "shape": [len(column)], "datatype": datatype, "parameters": parameters})
        raw += data
    header = json.dumps({"inputs": inputs, "parameters": {"binary_data_output": True}}).encode()
    return header + raw, {"Inference-Header-Content-Length": str(len(header))}


class ScoringCase(Case):
    """Helpers that return the predictions of one entry point, ordered by `id`."""

    folders = itertools.count()

    @classmethod
    def read_scored(cls, folder, column="prediction"):
        return pd.read_parquet(cls.folder / folder).sort_values("id")[column].to_numpy()

    @classmethod
    def predict(cls, model, file, options="", column="prediction"):
        folder = f"scored{next(cls.folders)}"
        source = f"--input {file}" if options == "--input" else f"--table rows={file} {options}"
        cls.sheaf(f"predict {model} {source} --to {folder}")
        return cls.read_scored(folder, column)

    @classmethod
    def pipe(cls, model, table, source="--table rows=-", column="prediction"):
        done = cls.sheaf(f"predict {model} {source} --to -", given=stream(table))
        return pa.ipc.open_stream(done.stdout).read_all()[column].to_numpy()

    @classmethod
    def predict_in_job(cls, model, file):
        name = f"job{next(cls.folders)}"
        cls.write(name, model=model, tables={"rows": file}, predict={"to": name})
        cls.sheaf(f"run {name}.yaml --workers 1")
        return cls.read_scored(name)

    def post(self, url, status=200, **request):
        answer = requests.post(url, timeout=120, **request)
        self.assertEqual(answer.status_code, status, answer.text[:500])
        return answer

    def invoke(self, url, model, **request):
        return np.array(self.post(f"{url}/models/{model}/invocations", **request).json()["predictions"], float)


class TypeMatrixCase(ScoringCase):
    """Trains the model `types`, and writes the new rows to `files` in every format."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rows, cls.new = generate(300, 1), generate(120, 2)
        target = design(rows) @ np.linspace(-2, 3, 11) + np.random.default_rng(3).normal(size=len(rows))
        cls.expected = LinearRegression().fit(design(rows), target).predict(design(cls.new))
        pq.write_table(with_training_types(rows).append_column("y", [target]), cls.folder / "train.parquet")
        cls.job = {
            "tables": {"rows": "train.parquet"},
            "prepare": PREPARE,
            "columns": {"target": "y", "key": "id"},
            "features": FEATURES,
            "train": {"algorithm": "linear_regression"},
        }
        cls.write("types", publish={"model": "types"}, **cls.job)
        cls.sheaf("run types.yaml --workers 1")

        cls.tables = arrow_variants(cls.new)
        for name, table in cls.tables.items():
            pq.write_table(table, cls.folder / f"{name}.parquet")
        pyarrow.feather.write_feather(cls.tables["pandas"], cls.folder / "new.arrow", compression="uncompressed")
        cls.new.to_csv(cls.folder / "new.csv", index=False)
        (cls.folder / "new.jsonl").write_text("".join(json.dumps(row) + "\n" for row in records(cls.new)))
        cls.files = [*(f"{name}.parquet" for name in cls.tables), "new.arrow", "new.csv", "new.jsonl"]
        cls.bits = cls.predict("types", "exact.parquet")

    def check(self, predictions):
        """Asserts that predictions match scikit-learn and are bit-for-bit identical for every entry point."""
        np.testing.assert_allclose(predictions, self.expected, rtol=1e-6, atol=1e-6)
        np.testing.assert_array_equal(predictions, self.bits)

    def monitored(self, file):
        seen = self.ask(f"monitor types --table rows={file} --workers 1", codes=(0, 8))["monitor"]
        self.assertEqual(seen["rows"], len(self.new))
        # Means depend on the order of the rows in their last digits, and that order depends on the format.
        return {
            (column, name): f"{value:.9g}" for column, own in seen["figures"].items() for name, value in own.items()
        }
